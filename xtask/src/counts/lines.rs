//! Number of cache lines that a write finds in no cache, where each write goes to another region.
//!
//! Times do not show it: they depend on other users of the machine's caches. A trace of all memory
//! accesses of the bench `rounds` does, and is the same every time.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

/// Bytes that a cache keeps together.
const LINE: u64 = 64;

/// Regions that have their turns, and the rounds of the shorter run.
const REGIONS: &str = "256";
const ROUNDS: u64 = 8;

/// Writes of a round of the bench.
const WRITES: u64 = 64;

/// Instructions after which an untouched line counts as evicted: more than an iteration has, and
/// less than there are until a region has its next turn.
const APART: u64 = 800_000;

/// Lines that one write finds gone. `program` is the bench.
pub(super) fn gone_per_write(program: &Path) -> Result<f64> {
    let of = |rounds: u64| -> Result<u64> {
        let mut traced = Command::new("valgrind")
            .args(["--tool=lackey", "--trace-mem=yes"])
            .arg(program)
            .args(["fixed", REGIONS, &rounds.to_string()])
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let trace = traced.stderr.take().context("the trace is piped")?;
        let gone = gone(BufReader::new(trace), APART)?;
        let status = traced.wait()?;
        ensure!(status.success(), "{} under lackey: {status}", program.display());
        Ok(gone)
    };
    let once = of(ROUNDS)?;
    let twice = of(2 * ROUNDS)?;
    ensure!(twice > once, "lackey has traced nothing");
    Ok((twice - once) as f64 / (ROUNDS * WRITES) as f64)
}

/// Counts accesses to lines that had been left alone for more than `apart` instructions.
///
/// `I  04001060,3` is an instruction of three bytes; ` L 1ffefff980,8` is a read, `S` a write, and
/// `M` both.
fn gone(mut trace: impl BufRead, apart: u64) -> Result<u64> {
    let mut touched = BTreeMap::new();
    let mut now = 0;
    let mut count = 0;
    let mut text = Vec::new();
    while trace.read_until(b'\n', &mut text)? > 0 {
        match text.as_slice() {
            [b'I', ..] => now += 1,
            [b' ', b'L' | b'S' | b'M', b' ', access @ ..] => {
                let address = access.split(|byte| *byte == b',').next().unwrap_or_default();
                let address = u64::from_str_radix(std::str::from_utf8(address)?, 16)?;
                let last = touched.insert(address / LINE, now);
                count += u64::from(last.is_some_and(|last| now - last > apart));
            }
            _ => {}
        }
        text.clear();
    }
    Ok(count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_gone_when_it_was_left_alone_for_long() {
        let trace = "==7== Lackey\nI  0401,3\n L 1000,8\nI  0404,3\n S 1038,8\nI  0407,3\n\
                     I  040a,3\n M 1008,4\nI  040d,3\n L 2000,8\n";
        let gone = |apart| gone(trace.as_bytes(), apart).expect("it is a trace");
        assert_eq!(gone(2), 0);
        assert_eq!(gone(1), 1, "the third access comes two instructions after the second");
        assert_eq!(gone(0), 2, "what is touched for the first time was nowhere before");
    }
}
