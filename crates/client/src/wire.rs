//! Parts of messages that only a client interprets: its context, and the outcome of a call.
//!
//! A malformed *refusal* is still a refusal, because a command that was not executed must not count
//! as possibly executed.

use std::time::Duration;

use kiva_api::wire::{ResponseError, decode_region_error, encode_epoch};
use kiva_base::RegionError;
use kiva_base::api_version::ApiVersion;
use kiva_base::codec::DecodeError;
use kiva_proto::{errorpb, kvrpcpb as kv, metapb, pdpb};

use crate::options::ReadFrom;
use crate::rpc::{CallError, Context, SchedulerCallError};

/// Encodes a context. `timeout` tells the store when the execution becomes useless.
pub(crate) fn encode_context(context: &Context, timeout: Duration) -> kv::Context {
    kv::Context {
        region_id: context.region.get(),
        region_epoch: Some(encode_epoch(context.epoch)),
        peer: Some(metapb::Peer {
            id: context.peer.id.get(),
            store_id: context.peer.store.get(),
            ..Default::default()
        }),
        resolved_locks: context.resolved_locks.iter().map(|ts| ts.0).collect(),
        max_execution_duration_ms: timeout.as_millis() as u64,
        is_retry_request: context.is_retry,
        replica_read: context.read_from == ReadFrom::AnyReplica,
        stale_read: context.read_from == ReadFrom::StaleReplica,
        api_version: match context.api_version {
            // Stores with TTL expect requests of the first version as well.
            ApiVersion::V1 | ApiVersion::V1Ttl => kv::ApiVersion::V1,
            ApiVersion::V2 => kv::ApiVersion::V2,
        } as i32,
        asks_for_less: true,
        awaits_commit_ts: true,
        ..Default::default()
    }
}

impl From<ResponseError> for CallError {
    fn from(error: ResponseError) -> Self {
        match error {
            ResponseError::Region(error) => region_error(*error),
            ResponseError::Unsupported => Self::Unserved("a command of a batch"),
            ResponseError::UnexpectedKind => malformed("the kind of a response"),
        }
    }
}

/// Decodes a region error. An undetermined result counts as a lost answer, and an entry that is too
/// large as an error of the command, because another region would refuse it as well.
fn region_error(error: errorpb::Error) -> CallError {
    if let Some(undetermined) = error.undetermined_result {
        return CallError::Lost(undetermined.message);
    }
    if let Some(too_large) = &error.raft_entry_too_large {
        // Region 0 stands for a reply that is too large.
        if too_large.region_id == 0 {
            return CallError::Region(RegionError::ResponseTooLarge {
                limit: too_large.entry_size,
            });
        }
        // The limit has no field, but stores include it in the text.
        let size = too_large.entry_size;
        return CallError::TurnedAway(format!("{} ({size} bytes)", error.message));
    }
    CallError::Region(decode_region_error(error))
}

/// Error for a response with a missing or invalid part.
pub(crate) fn malformed(what: &'static str) -> CallError {
    CallError::Malformed(DecodeError::Malformed(what))
}

/// Checks the header of a response for an error.
pub(crate) fn header(header: Option<pdpb::ResponseHeader>) -> Result<(), SchedulerCallError> {
    let header = header.ok_or(DecodeError::Malformed("an answer without a header"))?;
    let Some(error) = header.error else {
        return Ok(());
    };
    match pdpb::ErrorType::try_from(error.r#type) {
        // Temporary: the first store has not joined yet.
        Ok(pdpb::ErrorType::NotBootstrapped) => Err(SchedulerCallError::Unreachable(error.message)),
        _ => Err(SchedulerCallError::Refused(error.message)),
    }
}

#[cfg(test)]
mod tests {
    use kiva_api::wire::{ReplyMessage, decode_key_error};
    use kiva_base::{Epoch, KeyError, Peer, PeerId, PeerRole, RegionId, StoreId};

    use super::*;

    #[test]
    fn a_read_says_whether_a_follower_may_answer_it_and_how() {
        let store = StoreId::new(3).expect("not zero");
        let peer = Peer { id: PeerId::new(2).expect("not zero"), store, role: PeerRole::Voter };
        let flags = |read_from| {
            let context = Context {
                region: RegionId::new(1).expect("not zero"),
                epoch: Epoch::FIRST,
                peer,
                api_version: ApiVersion::V1,
                read_from,
                resolved_locks: Vec::new(),
                is_retry: false,
            };
            let sent = encode_context(&context, Duration::ZERO);
            (sent.replica_read, sent.stale_read)
        };
        assert_eq!(flags(ReadFrom::Leader), (false, false));
        assert_eq!(flags(ReadFrom::AnyReplica), (true, false));
        assert_eq!(flags(ReadFrom::StaleReplica), (false, true));
    }

    #[test]
    fn a_garbled_refusal_is_still_a_refusal() {
        let error = errorpb::Error {
            message: "not leader".into(),
            not_leader: Some(errorpb::NotLeader { region_id: 0, leader: None }),
            ..Default::default()
        };
        assert_eq!(region_error(error), CallError::Region(RegionError::Other("not leader".into())));
        let error = errorpb::Error {
            epoch_not_match: Some(errorpb::EpochNotMatch {
                current_regions: vec![Default::default()],
            }),
            ..Default::default()
        };
        let current = vec![];
        assert_eq!(region_error(error), CallError::Region(RegionError::EpochNotMatch { current }));
    }

    #[test]
    fn an_undetermined_result_is_a_lost_answer() {
        let error = errorpb::Error {
            undetermined_result: Some(errorpb::UndeterminedResult { message: "gone".into() }),
            ..Default::default()
        };
        assert_eq!(region_error(error), CallError::Lost("gone".into()));
    }

    #[test]
    fn a_retryable_commit_means_that_its_lock_is_gone() {
        let error = kv::KeyError { retryable: "lock not found".into(), ..Default::default() };
        let response =
            kv::CommitResponse { error: Some(error.clone().into()), ..Default::default() };
        assert!(matches!(response.into_reply(), Err(KeyError::TxnLockNotFound { .. })));
        assert_eq!(decode_key_error(error), KeyError::Abort("lock not found".into()));
    }

    #[test]
    fn a_cluster_without_stores_is_worth_waiting_for() {
        let answer = |kind: pdpb::ErrorType| {
            header(Some(pdpb::ResponseHeader {
                cluster_id: 1,
                error: Some(pdpb::Error { r#type: kind as i32, message: "no".into() }),
            }))
        };
        assert!(matches!(
            answer(pdpb::ErrorType::NotBootstrapped),
            Err(SchedulerCallError::Unreachable(_))
        ));
        assert!(matches!(answer(pdpb::ErrorType::Unknown), Err(SchedulerCallError::Refused(_))));
        assert!(header(None).is_err());
    }

    #[test]
    fn a_response_to_a_command_we_never_send_is_refused() {
        use kiva_proto::tikvpb::batch_commands_response::response::Cmd;
        let reply = crate::rpc::KvReply::decode(Cmd::Gc(kv::GcResponse::default()));
        assert!(matches!(reply.map_err(CallError::from), Err(CallError::Malformed(_))));
    }
}
