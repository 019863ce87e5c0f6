//! Follower reads, and their effect on async commit and 1PC.
//!
//! The leader calculates the commit timestamp of such a transaction. It must be above every
//! timestamp at which the keys were read, or a finished read has missed the write. The leader's own
//! reads are known to the store. A follower asks its leader for a read index anyway, and adds the
//! timestamp of the read. From then on
//!
//! - a write with a commit timestamp at or below it that is not in the log yet is refused as *too
//!   small*: its timestamp is calculated again;
//! - a write that is in the log already is applied first, and the read index covers it.
//!
//! Reads of earlier terms are covered by the crate above: before it calculates timestamps in a term
//! it has fetched one that is newer than all of those reads.

use bytes::Bytes;
use kiva_base::{Epoch, Peer, Timestamp};
use kiva_raft::{Body, Index, Message};

use super::PeerFsm;
use crate::flaw::StoreFlaw;
use crate::knobs::PENDING_READ_INDEX_MAX;
use crate::observer::{RegionEvent, RegionObserver};
use crate::proposal::{ProposalError, WriteProposal};

/// A leader's knowledge of reads on its followers.
///
/// Hot fields come first.
#[derive(Default)]
#[repr(C)]
pub(super) struct FollowerReads {
    /// ReadIndex requests, each with the `last_async_commit` of its arrival, which has to be
    /// applied first.
    delayed: Vec<(Index, Peer, Epoch, Message)>,
    /// Largest timestamp read at on any follower.
    read_ts: Timestamp,
    /// Index of the last entry that holds a write with a calculated commit timestamp.
    last_async_commit: Index,
}

impl FollowerReads {
    /// Returns true if ReadIndex requests are delayed.
    pub(super) fn has_delayed(&self) -> bool {
        !self.delayed.is_empty()
    }
}

/// Encodes the context of a follower's ReadIndex request: its number, and the largest timestamp of
/// its reads.
pub(super) fn encode_read_context(number: u64, read_ts: Timestamp) -> Bytes {
    [number.to_be_bytes(), read_ts.0.to_be_bytes()].concat().into()
}

/// Decodes number and timestamp of a ReadIndex request; `None` if the context is malformed.
pub(super) fn decode_read_context(context: &[u8]) -> Option<(u64, Timestamp)> {
    let (number, read_ts) = context.split_first_chunk()?;
    let read_ts = read_ts.try_into().ok()?;
    Some((u64::from_be_bytes(*number), Timestamp(u64::from_be_bytes(read_ts))))
}

impl PeerFsm {
    /// Handles a Raft message of another member. The observer learns the timestamps of follower
    /// reads.
    pub(crate) fn on_raft_message(
        &mut self,
        from: Peer,
        epoch: Epoch,
        message: Message,
        observer: Option<&dyn RegionObserver>,
    ) {
        let context = match &message.body {
            Body::ReadIndex { .. } if self.flaws.has(StoreFlaw::FollowerReadTsLost) => None,
            Body::ReadIndex { context } if self.node.is_leader() => decode_read_context(context),
            _ => None,
        };
        let Some((_, read_ts)) = context.filter(|(_, read_ts)| !read_ts.is_zero()) else {
            self.step(from, epoch, message);
            return;
        };
        if let Some(observer) = observer {
            observer.on_event(&RegionEvent::FollowerRead { region: self.region, read_ts });
        }
        self.follower_reads.read_ts = self.follower_reads.read_ts.max(read_ts);
        if self.follower_reads.last_async_commit <= self.hot.state.applied.index {
            self.step(from, epoch, message);
        } else if !PENDING_READ_INDEX_MAX.is_reached(self.follower_reads.delayed.len()) {
            // Above the limit the request is dropped: the follower retries.
            self.follower_reads.delayed.push((
                self.follower_reads.last_async_commit,
                from,
                epoch,
                message,
            ));
        }
    }

    /// Steps the delayed requests whose entry is applied, or all of them if this peer no longer
    /// leads and has to refuse them.
    pub(super) fn resume_delayed_reads(&mut self) {
        if self.follower_reads.delayed.is_empty() {
            return;
        }
        let applied = if self.node.is_leader() { self.hot.state.applied.index } else { Index::MAX };
        let due: Vec<_> =
            self.follower_reads.delayed.extract_if(.., |(index, ..)| *index <= applied).collect();
        for (_, from, epoch, message) in due {
            self.step(from, epoch, message);
        }
    }

    /// Refuses pending writes with a commit timestamp at or below that of a follower read.
    pub(super) fn refuse_below_read_ts(&mut self) {
        let read_ts = self.follower_reads.read_ts;
        let is_overtaken =
            |write: &mut WriteProposal| write.min_commit_ts.is_some_and(|ts| ts <= read_ts);
        for write in self.hot.pending_writes.extract_if(.., is_overtaken) {
            write.into_completion().complete(Err(ProposalError::CommitTsTooSmall { read_ts }));
        }
    }

    /// Notes that the entry at `index` holds a write with a calculated commit timestamp.
    pub(super) fn note_async_commit(&mut self, index: Index) {
        self.follower_reads.last_async_commit = index;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_context_survives_encoding_and_garbage_is_rejected() {
        assert_eq!(
            decode_read_context(&encode_read_context(7, Timestamp(9))),
            Some((7, Timestamp(9)))
        );
        for wrong in [0, 7, 8, 15, 17] {
            assert_eq!(decode_read_context(&vec![1; wrong]), None, "{wrong} bytes");
        }
    }
}
