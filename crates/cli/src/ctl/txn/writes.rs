//! Writes, which are both commands of `kiva ctl txn` and statements of `kiva ctl txn run`.

use bytes::Bytes;
use clap::{Args, Subcommand};
use kiva_base::Key;
use kiva_client::{KvPair, Transaction};
use kiva_console::encoding::Encoding;
use kiva_console::exit::CliError;

/// Write whose value the store calculates at the commit.
#[derive(Debug, Subcommand)]
pub(super) enum AtomicCommand {
    /// Add to the number in a key; an absent key counts as 0
    Add(OperandArgs),
    /// Lower the number in a key to at most NUMBER; an absent key gets NUMBER
    Min(OperandArgs),
    /// Raise the number in a key to at least NUMBER; an absent key gets NUMBER
    Max(OperandArgs),
    /// Write the commit timestamp to a key, in decimal
    PutCommitTs {
        /// Key to write
        #[arg(allow_negative_numbers = true)]
        key: String,
    },
}

/// Arguments of an operation on a number.
#[derive(Debug, Args)]
pub(super) struct OperandArgs {
    /// Key whose value is a number in decimal, such as 42 or -7
    #[arg(allow_negative_numbers = true)]
    key: String,
    /// Signed 64-bit number, in decimal under every encoding
    #[arg(allow_negative_numbers = true)]
    number: i64,
}

impl AtomicCommand {
    /// Returns the write.
    pub(super) fn parse(&self, encoding: Encoding) -> Result<KeyWrite, CliError> {
        let (key, operation) = match self {
            Self::Add(args) => (&args.key, WriteOperation::Add(args.number)),
            Self::Min(args) => (&args.key, WriteOperation::Min(args.number)),
            Self::Max(args) => (&args.key, WriteOperation::Max(args.number)),
            Self::PutCommitTs { key } => (key, WriteOperation::PutCommitTs),
        };
        Ok(KeyWrite { key: Key(encoding.parse(key).map_err(CliError::usage)?), operation })
    }
}

/// Write of one key, which can be applied to each attempt of a transaction.
pub(super) struct KeyWrite {
    key: Key,
    operation: WriteOperation,
}

enum WriteOperation {
    Put(Bytes),
    Delete,
    Add(i64),
    Min(i64),
    Max(i64),
    PutCommitTs,
}

impl KeyWrite {
    /// Returns a put for each pair.
    pub(super) fn puts(pairs: Vec<KvPair>) -> Vec<Self> {
        let put = |KvPair { key, value }| Self { key, operation: WriteOperation::Put(value) };
        pairs.into_iter().map(put).collect()
    }

    /// Returns a deletion for each key.
    pub(super) fn deletes(keys: Vec<Key>) -> Vec<Self> {
        keys.into_iter().map(|key| Self { key, operation: WriteOperation::Delete }).collect()
    }

    /// Returns the written key.
    pub(super) fn key(&self) -> &Key {
        &self.key
    }

    /// Adds the write to a transaction.
    pub(super) fn apply(&self, txn: &mut Transaction) {
        let key = self.key.clone();
        match &self.operation {
            WriteOperation::Put(value) => txn.put(key, value.clone()),
            WriteOperation::Delete => txn.delete(key),
            WriteOperation::Add(number) => txn.add(key, *number),
            WriteOperation::Min(number) => txn.min(key, *number),
            WriteOperation::Max(number) => txn.max(key, *number),
            WriteOperation::PutCommitTs => txn.put_commit_ts(key),
        }
    }
}
