//! Transactions on lists, and their records.
//!
//! Each value is a list of transaction ids, separated by spaces. A transaction reads some lists
//! from its snapshot, and appends its id to some. So the final lists show the order of all writes.

use std::collections::BTreeMap;
use std::time::Instant;

pub type TxnId = u64;

/// Lists by key. A key without a value has an empty list.
pub type Lists = BTreeMap<String, Vec<TxnId>>;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Client {
    #[default]
    Rust,
    Go,
}

/// Client and its commit options.
#[derive(Clone, Copy, Debug, Default)]
pub struct Mode {
    pub client: Client,
    pub pessimistic: bool,
    pub async_commit: bool,
    pub one_pc: bool,
}

impl Mode {
    pub fn all() -> impl Iterator<Item = Self> {
        (0..16).map(|bits| Self {
            client: if bits & 1 == 0 { Client::Rust } else { Client::Go },
            pessimistic: bits & 2 != 0,
            async_commit: bits & 4 != 0,
            one_pc: bits & 8 != 0,
        })
    }
}

/// Steps of a transaction, in their order.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub id: TxnId,
    pub mode: Mode,
    pub reads: Vec<String>,
    /// Keys to append to, and the checked key. The first is the Rust client's primary.
    pub writes: Vec<String>,
    /// Key that is inserted and deleted: `CheckNotExists` in an optimistic transaction.
    pub checked: Option<String>,
}

impl Plan {
    pub fn is_checked(&self, key: &str) -> bool {
        self.checked.as_deref() == Some(key)
    }

    pub fn appends(&self) -> impl Iterator<Item = &String> {
        self.writes.iter().filter(|key| !self.is_checked(key))
    }
}

/// End of a transaction as its client reports it, with the error.
#[derive(Clone, Debug, PartialEq)]
pub enum Outcome {
    Committed,
    /// Failure before the commit, or a write conflict.
    Refused(String),
    /// Any other failure of the commit.
    Unknown(String),
}

/// Transaction that has ended.
#[derive(Clone, Debug)]
pub struct Record {
    pub plan: Plan,
    pub began: Instant,
    pub ended: Instant,
    /// Result of the reads; empty if they failed.
    pub snapshot: Lists,
    pub outcome: Outcome,
}

pub fn decode_list(value: &str) -> Vec<TxnId> {
    value.split_whitespace().map(|id| id.parse().expect("a list has only ids")).collect()
}
