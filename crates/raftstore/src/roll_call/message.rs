//! Messages of a roll call, and their encoding.

use kiva_base::codec::{DecodeError, encode_varint};
use kiva_base::{RegionId, Timestamp};
use kiva_raft::EntryId;
use kiva_raftlog::codec::{self, Input};

const CALL: u8 = 0;
const ANSWER: u8 = 1;
const LAST_ANSWER: u8 = 2;
const SAFE_TS: u8 = 3;

const WHAT: &str = "a roll call";

/// Position in a store's log of the followers that hibernate with the leaders of another one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogPosition {
    /// Id of the log. A store begins a new one when it restarts; zero for none.
    pub log: u64,
    /// Number of its changes.
    pub version: u64,
}

impl LogPosition {
    /// Returns true if `other` is in the same log, and not later.
    pub(super) fn includes(self, other: Self) -> bool {
        self.log == other.log && self.version >= other.version
    }
}

/// Message between the store of hibernating leaders and one of their followers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RollCallMsg {
    /// Asks for the followers that have changed.
    Call {
        /// Id of the call.
        id: u64,
        /// Part of the log that the sender has.
        known: LogPosition,
    },
    /// Lists them.
    Answer {
        /// Id of the call.
        id: u64,
        /// Version after which the changes begin.
        after: u64,
        /// Position at which they end.
        until: LogPosition,
        /// True if that is the end of the log.
        is_complete: bool,
        /// Regions, each with the last entry of its follower; `None` if that has woken.
        changes: Vec<(RegionId, Option<EntryId>)>,
    },
    /// Sets the safe timestamp of the followers that have hibernated since `known`.
    SafeTs {
        /// The safe timestamp.
        ts: Timestamp,
        /// Part of the log that the sender has.
        known: LogPosition,
        /// Regions to which it does not apply.
        except: Vec<RegionId>,
    },
}

impl RollCallMsg {
    /// Returns the number of regions that the message names.
    pub(crate) fn regions(&self) -> usize {
        match self {
            Self::Call { .. } => 0,
            Self::Answer { changes, .. } => changes.len(),
            Self::SafeTs { except, .. } => except.len(),
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let (kind, number, position) = match self {
            Self::Call { id, known } => (CALL, *id, known),
            Self::Answer { id, until, is_complete: false, .. } => (ANSWER, *id, until),
            Self::Answer { id, until, .. } => (LAST_ANSWER, *id, until),
            Self::SafeTs { ts, known, .. } => (SAFE_TS, ts.0, known),
        };
        out.push(kind);
        for number in [number, position.log, position.version, self.regions() as u64] {
            encode_varint(number, out);
        }
        match self {
            Self::Call { .. } => {}
            Self::Answer { after, changes, .. } => {
                for (region, last) in changes {
                    encode_varint(region.get(), out);
                    out.push(last.is_some().into());
                    if let Some(last) = last {
                        codec::encode_entry_id(*last, out);
                    }
                }
                encode_varint(*after, out);
            }
            Self::SafeTs { except, .. } => {
                for region in except {
                    encode_varint(region.get(), out);
                }
            }
        }
    }

    pub(crate) fn decode(input: &mut Input) -> Result<Self, DecodeError> {
        let kind = input.byte(WHAT)?;
        let id = input.varint()?;
        let known = LogPosition { log: input.varint()?, version: input.varint()? };
        let count = input.count(1, WHAT)?;
        let region = |input: &mut Input| {
            RegionId::new(input.varint()?).ok_or(DecodeError::Malformed("the id of a region"))
        };
        match kind {
            CALL if count == 0 => Ok(Self::Call { id, known }),
            ANSWER | LAST_ANSWER => {
                let change = |_| match (region(input)?, input.byte(WHAT)?) {
                    (region, 0) => Ok((region, None)),
                    (region, 1) => Ok((region, Some(codec::decode_entry_id(input)?))),
                    _ => Err(DecodeError::Malformed(WHAT)),
                };
                let changes = (0..count).map(change).collect::<Result<_, _>>()?;
                let is_complete = kind == LAST_ANSWER;
                Ok(Self::Answer { id, after: input.varint()?, until: known, is_complete, changes })
            }
            SAFE_TS => {
                let except = (0..count).map(|_| region(input)).collect::<Result<_, _>>()?;
                Ok(Self::SafeTs { ts: Timestamp(id), known, except })
            }
            _ => Err(DecodeError::Malformed(WHAT)),
        }
    }
}
