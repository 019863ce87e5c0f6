//! Latest lines of the log of this process, for debug bundles.

use std::collections::VecDeque;
use std::io;
use std::sync::Mutex;

use kiva_base::IgnorePoison;

use crate::limits::RECENT_LOG_BYTES;

static TEXT: Mutex<VecDeque<u8>> = Mutex::new(VecDeque::new());

/// Writer to which the program that sets up the log copies its lines.
pub struct RecentLog;

impl io::Write for RecentLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        append(&mut TEXT.lock().ignore_poison(), line, RECENT_LOG_BYTES);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns the lines.
pub(super) fn text() -> String {
    String::from_utf8_lossy(TEXT.lock().ignore_poison().make_contiguous()).into_owned()
}

/// Appends a line without its colours, and drops the oldest ones beyond a size.
fn append(text: &mut VecDeque<u8>, line: &[u8], size_max: usize) {
    let mut parts = line.split(|byte| *byte == 0x1b);
    text.extend(parts.next().unwrap_or_default());
    text.extend(parts.flat_map(|part| part.iter().skip_while(|byte| **byte != b'm').skip(1)));
    if let Some(excess) = text.len().checked_sub(size_max + 1) {
        let rest = text.range(excess..).position(|byte| *byte == b'\n');
        text.drain(..rest.map_or(text.len(), |rest| excess + rest + 1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_lines_are_kept_without_colours() {
        let mut text = VecDeque::new();
        for line in ["first\n", "\x1b[2msecond\x1b[0m m\n", "third\n"] {
            append(&mut text, line.as_bytes(), 15);
        }
        assert_eq!(text, b"second m\nthird\n");
        append(&mut text, &[b'x'; 16], 15);
        assert!(text.is_empty());
    }
}
