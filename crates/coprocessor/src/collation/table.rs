//! Tables of weights, which are read in place. `data/README.md` describes their format and sources.

const PAGE: usize = 256;

/// Map from code points to 16-bit entries, with data that the entries refer to.
pub(super) struct WeightTable {
    directory: &'static [[u8; 2]],
    pages: &'static [[u8; 2]],
    pub(super) tail: &'static [u8],
}

impl WeightTable {
    pub(super) const fn new(file: &'static [u8]) -> Self {
        let (header, words) = file.as_chunks().0.split_at(2);
        let (directory, words) = words.split_at(u16::from_be_bytes(header[0]) as usize);
        let (pages, tail) = words.split_at(u16::from_be_bytes(header[1]) as usize * PAGE);
        Self { directory, pages, tail: tail.as_flattened() }
    }

    pub(super) fn get(&self, point: u32) -> Option<u16> {
        let number = u16::from_be_bytes(*self.directory.get(point as usize / PAGE)?);
        let page = usize::from(number).checked_sub(1)?;
        let entry = u16::from_be_bytes(self.pages[page * PAGE + point as usize % PAGE]);
        (entry != 0).then_some(entry)
    }
}
