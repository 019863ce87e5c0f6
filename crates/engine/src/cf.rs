//! Column families, and the byte that prefixes their keys in the one LSM tree.

/// A column family: a key space of its own. The discriminant prefixes every stored key, so it is
/// part of the stored format.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
#[repr(u8)]
pub enum Cf {
    /// Raw values with keys that would collide with transactional ones in `default`.
    RawDefault = b'D',
    /// Raw pairs of the client's family `lock`, in clusters that also have transactions.
    RawLock = b'L',
    /// Raw pairs of the client's family `write`, in clusters that also have transactions.
    RawWrite = b'W',
    /// Raw values, and long transactional values written by earlier versions.
    Default = b'd',
    /// Locks of running transactions.
    Lock = b'l',
    /// Transactional values too long to be stored inside a lock or write record.
    Value = b'v',
    /// Commit and rollback records.
    Write = b'w',
    /// Kiva's own metadata, invisible to clients.
    Local = b'z',
}

impl Cf {
    /// All families, ordered by their prefix byte.
    pub const ALL: [Self; 8] = [
        Self::RawDefault,
        Self::RawLock,
        Self::RawWrite,
        Self::Default,
        Self::Lock,
        Self::Value,
        Self::Write,
        Self::Local,
    ];

    /// Families with data of clients, ordered by their prefix byte: all but `local`.
    pub const OF_CLIENTS: [Self; 7] = [
        Self::RawDefault,
        Self::RawLock,
        Self::RawWrite,
        Self::Default,
        Self::Lock,
        Self::Value,
        Self::Write,
    ];

    /// The byte that prefixes the keys of the family.
    pub const fn byte(self) -> u8 {
        self as u8
    }

    /// The family with this prefix byte.
    pub const fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            b'D' => Some(Self::RawDefault),
            b'L' => Some(Self::RawLock),
            b'W' => Some(Self::RawWrite),
            b'd' => Some(Self::Default),
            b'l' => Some(Self::Lock),
            b'v' => Some(Self::Value),
            b'w' => Some(Self::Write),
            b'z' => Some(Self::Local),
            _ => None,
        }
    }

    /// Position in [`ALL`](Self::ALL).
    pub const fn index(self) -> usize {
        match self {
            Self::RawDefault => 0,
            Self::RawLock => 1,
            Self::RawWrite => 2,
            Self::Default => 3,
            Self::Lock => 4,
            Self::Value => 5,
            Self::Write => 6,
            Self::Local => 7,
        }
    }

    /// Name on the wire and in scripts.
    pub const fn name(self) -> &'static str {
        match self {
            Self::RawDefault => "raw-default",
            Self::RawLock => "raw-lock",
            Self::RawWrite => "raw-write",
            Self::Default => "default",
            Self::Lock => "lock",
            Self::Value => "value",
            Self::Write => "write",
            Self::Local => "local",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn families_ascend_by_their_bytes_and_are_found_by_them() {
        assert!(Cf::ALL.is_sorted());
        assert_eq!([&Cf::OF_CLIENTS[..], &[Cf::Local]].concat(), Cf::ALL);
        for (place, cf) in Cf::ALL.into_iter().enumerate() {
            assert_eq!((Cf::from_byte(cf.byte()), cf.index()), (Some(cf), place));
        }
        let known = (0..=u8::MAX).filter_map(Cf::from_byte).count();
        assert_eq!(known, Cf::ALL.len());
    }
}
