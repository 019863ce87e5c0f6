//! Sort keys of single characters.

use std::cmp::Ordering;

/// Sort key of one character: up to 16 bytes, held in a number so that it needs no loop.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct CharacterKey {
    /// Bytes from the most significant one on, followed by zeros.
    bytes: u128,
    size: u32,
}

impl CharacterKey {
    /// Creates a key of the last bytes of a number, between one and four.
    pub(super) fn new(number: u32, size: u32) -> Self {
        Self { bytes: u128::from(number) << (128 - 8 * size), size }
    }

    /// Creates a key of a number without its leading zero bytes.
    pub(super) fn of_code(code: u32) -> Self {
        Self::new(code, (code | 1).ilog2() / 8 + 1)
    }

    pub(super) fn of_weight(weight: u16) -> Self {
        Self::new(weight.into(), 2)
    }

    pub(super) fn size(self) -> usize {
        self.size as usize
    }

    pub(super) fn followed_by(self, next: Self) -> Self {
        Self { bytes: self.bytes | next.bytes >> (8 * self.size), size: self.size + next.size }
    }

    pub(super) fn bytes(self) -> impl Iterator<Item = u8> {
        self.bytes.to_be_bytes().into_iter().take(self.size())
    }

    pub(super) fn append_to(self, key: &mut Vec<u8>) {
        // A copy of constant size is a single instruction.
        let end = key.len() + self.size();
        key.extend_from_slice(&self.bytes.to_be_bytes());
        key.truncate(end);
    }

    /// Compares two keys; `None` if one is a proper prefix of the other.
    pub(super) fn compare(self, other: Self) -> Option<Ordering> {
        let common = (self.bytes ^ other.bytes).leading_zeros() / 8;
        let is_decided = self.size == other.size || common < self.size.min(other.size);
        is_decided.then(|| self.bytes.cmp(&other.bytes))
    }
}
