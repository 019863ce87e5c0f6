//! Reads past the page cache, which hides damage on the device and may keep wrong bytes.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

/// Alignment of the offset, length and memory of a direct read: the largest usual sector.
const ALIGN: usize = 4096;

/// File that is read from its device, where the file system can do that. Its reads leave the page
/// cache as it is.
pub struct DeviceFile(File);

impl DeviceFile {
    /// Opens a file for reading.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = Self(File::open(path)?);
        file.set_direct(true);
        Ok(file)
    }

    /// Reads a whole file.
    pub fn read(path: &Path) -> io::Result<Vec<u8>> {
        let file = Self::open(path)?;
        let mut bytes = vec![0; file.0.metadata()?.len() as usize];
        file.read_exact_at(&mut bytes, 0).map(|()| bytes)
    }

    /// Fills the buffer. Fails with `UnexpectedEof` if the file is too short.
    pub fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let skipped = (offset % ALIGN as u64) as usize;
        let wanted = skipped + buffer.len();
        let len = wanted.next_multiple_of(ALIGN);
        let mut memory = vec![0; len + ALIGN];
        let start = memory.as_ptr().addr().wrapping_neg() % ALIGN;
        let sectors = &mut memory[start..start + len];
        let mut filled = 0;
        while filled < wanted {
            match self.0.read_at(&mut sectors[filled..], offset - skipped as u64 + filled as u64) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(read) => filled += read,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // The device has larger sectors, or the end of the file has cut a read short.
                Err(error) if error.kind() == ErrorKind::InvalidInput => {
                    self.set_direct(false);
                    return self.0.read_exact_at(buffer, offset);
                }
                Err(error) => return Err(error),
            }
        }
        buffer.copy_from_slice(&sectors[skipped..wanted]);
        Ok(())
    }

    /// Drops the file from the page cache, so that other readers get its bytes from the device too.
    pub fn evict(&self) {
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(&self.0, 0, None, rustix::fs::Advice::DontNeed);
    }

    /// A file system that refuses this, such as an older tmpfs, is read as usual.
    fn set_direct(&self, is_direct: bool) {
        #[cfg(target_os = "linux")]
        {
            use rustix::fs::OFlags;
            let flags = if is_direct { OFlags::DIRECT } else { OFlags::empty() };
            let _ = rustix::fs::fcntl_setfl(&self.0, flags);
        }
        #[cfg(target_os = "macos")]
        let _ = rustix::fs::fcntl_nocache(&self.0, is_direct);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The target directory is on a disk more often than the temporary one.
    fn file_with(bytes: &[u8]) -> tempfile::NamedTempFile {
        let program = std::env::current_exe().unwrap();
        let file = tempfile::NamedTempFile::new_in(program.parent().unwrap()).unwrap();
        file.as_file().write_all_at(bytes, 0).unwrap();
        file.as_file().sync_all().unwrap();
        file
    }

    #[test]
    fn any_part_of_a_file_can_be_read_and_nothing_beyond_it() {
        let bytes = Vec::from_iter((0..2 * ALIGN + 100).map(|it| (it % 251) as u8));
        let stored = file_with(&bytes);
        assert_eq!(DeviceFile::read(stored.path()).unwrap(), bytes);
        let bounds = [0, 1, ALIGN - 1, ALIGN, ALIGN + 1, 2 * ALIGN, bytes.len(), bytes.len() + 1];
        for (position, &start) in bounds.iter().enumerate() {
            for &end in &bounds[position + 1..] {
                let mut part = vec![0; end - start];
                let file = DeviceFile::open(stored.path()).unwrap();
                let read = file.read_exact_at(&mut part, start as u64).map_err(|it| it.kind());
                let expected = bytes.get(start..end).ok_or(ErrorKind::UnexpectedEof);
                assert_eq!(read.map(|()| &*part), expected, "{start}..{end}");
            }
        }
    }
}
