//! Keys that are tuples, in FoundationDB's encoding. They sort element by element, and have the
//! same bytes as in the clients for Python and TypeScript.
//!
//! ```
//! use kiva_client::tuple::{Subspace, Tuple};
//!
//! let orders = Subspace::new(("orders",));
//! let key = orders.pack(("ann", 10));
//! assert!(orders.pack(("ann", 9)) < key);
//! assert!(orders.at("ann").range().contains(key.as_bytes()));
//! assert_eq!(orders.unpack(key.as_bytes()), Ok(Tuple::from(("ann", 10))));
//! ```

mod encoding;

use bytes::Bytes;
use kiva_base::{Key, KeyRange};

/// Sequence of elements. Rust's tuples convert to it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Tuple(pub Vec<Element>);

/// Part of a tuple. Different types sort in this order.
#[derive(Debug, Clone, PartialEq)]
pub enum Element {
    /// Absence of a value.
    Null,
    /// Byte string.
    Bytes(Vec<u8>),
    /// Text, which sorts by code points.
    Text(String),
    /// Tuple within a tuple, at most [`Tuple::DEPTH_MAX`] deep.
    Nested(Tuple),
    /// Integer.
    Int(i128),
    /// Number with single precision.
    Float32(f32),
    /// Number with double precision.
    Float64(f64),
    /// Truth value.
    Bool(bool),
    /// UUID, in network byte order.
    Uuid([u8; 16]),
    /// Bytes that FoundationDB has filled in. Kiva only keeps them.
    Versionstamp([u8; 12]),
}

/// Reason why a key cannot be unpacked.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TupleError {
    /// Bytes in another encoding.
    #[error("the key is no tuple: {0}")]
    Malformed(&'static str),
    /// Integer that only Python and TypeScript can read.
    #[error("an integer in the key has more than 128 bits")]
    IntTooLarge,
    /// Key with another prefix.
    #[error("the key is not in this subspace")]
    OutsideSubspace,
}

/// The tuples that begin with the same elements.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Subspace(Key);

impl Tuple {
    /// Deepest nesting that is unpacked, which bounds the stack.
    pub const DEPTH_MAX: usize = 64;

    /// Returns its key.
    pub fn pack(&self) -> Key {
        encoding::encode(self).into()
    }

    /// Returns the tuple in a key.
    pub fn unpack(key: &[u8]) -> Result<Self, TupleError> {
        encoding::decode(key)
    }
}

impl Subspace {
    /// Creates the subspace of these first elements.
    pub fn new(elements: impl Into<Tuple>) -> Self {
        Self(elements.into().pack())
    }

    /// Creates the subspace of all tuples behind some bytes, such as the prefix of a grant.
    pub fn from_raw_prefix(prefix: impl Into<Key>) -> Self {
        Self(prefix.into())
    }

    /// Returns the subspace of one further element.
    #[must_use]
    pub fn at(&self, element: impl Into<Element>) -> Self {
        Self(self.pack((element,)))
    }

    /// Returns the key of these further elements.
    pub fn pack(&self, elements: impl Into<Tuple>) -> Key {
        Key(self.followed_by(&encoding::encode(&elements.into())))
    }

    /// Returns the further elements of a key.
    pub fn unpack(&self, key: &[u8]) -> Result<Tuple, TupleError> {
        Tuple::unpack(key.strip_prefix(self.0.as_bytes()).ok_or(TupleError::OutsideSubspace)?)
    }

    /// Returns the range of the keys with further elements.
    pub fn range(&self) -> KeyRange {
        KeyRange::new(self.followed_by(&[0]), self.followed_by(&[0xFF])).expect("the bounds ascend")
    }

    fn followed_by(&self, rest: &[u8]) -> Bytes {
        [self.0.as_bytes(), rest].concat().into()
    }
}

macro_rules! elements_from {
    ($($variant:ident: $($type:ty),+;)*) => {$($(
        impl From<$type> for Element {
            fn from(value: $type) -> Self {
                Self::$variant(value.into())
            }
        }
    )+)*};
}

elements_from! {
    Bytes: Vec<u8>, &[u8];
    Text: String, &str;
    Nested: Tuple;
    Int: i8, i16, i32, i64, i128, u8, u16, u32, u64;
    Float32: f32;
    Float64: f64;
    Bool: bool;
}

macro_rules! tuples_from {
    ($(($($type:ident $at:tt),*))*) => {$(
        impl<$($type: Into<Element>),*> From<($($type,)*)> for Tuple {
            fn from(elements: ($($type,)*)) -> Self {
                Self(vec![$(elements.$at.into()),*])
            }
        }
    )*};
}

tuples_from! {
    (A 0)
    (A 0, B 1)
    (A 0, B 1, C 2)
    (A 0, B 1, C 2, D 3)
    (A 0, B 1, C 2, D 3, E 4)
    (A 0, B 1, C 2, D 3, E 4, F 5)
}
