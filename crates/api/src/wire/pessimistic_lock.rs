//! Locks of pessimistic transactions.

use kiva_base::{Key, KeyError, Timestamp};
use kiva_proto::kvrpcpb::{self, *};

use super::error::{decode_key_error, encode_assertion, encode_key_error};
use super::prewrite::unknown;
use super::response::ReplyMessage;
use super::{decode_keys, encode_keys};
use crate::store::{KeyResult, LockedKey, PessimisticLock, PessimisticRollback};

impl PessimisticLock {
    /// Encodes the request. `wait_timeout_ms` is the longest wait for another transaction's lock:
    /// negative for none, zero for the default of the store.
    pub fn encode(&self, wait_timeout_ms: i64, context: Context) -> PessimisticLockRequest {
        let op = if self.is_shared {
            kvrpcpb::Op::SharedPessimisticLock
        } else {
            kvrpcpb::Op::PessimisticLock
        };
        let mutations = self.keys.iter().map(|(key, assertion)| kvrpcpb::Mutation {
            op: op.into(),
            key: key.0.clone(),
            assertion: encode_assertion(*assertion),
            ..Default::default()
        });
        let wake_up_mode = if self.is_forced {
            PessimisticLockWakeUpMode::WakeUpModeForceLock
        } else {
            PessimisticLockWakeUpMode::WakeUpModeNormal
        };
        PessimisticLockRequest {
            context: Some(Context { resource_group_tag: self.tag.clone(), ..context }),
            mutations: mutations.collect(),
            primary_lock: self.primary.0.clone(),
            start_version: self.start_ts.0,
            lock_ttl: self.ttl_ms,
            for_update_ts: self.for_update_ts.0,
            wait_timeout: wait_timeout_ms,
            return_values: self.returns_values,
            min_commit_ts: self.min_commit_ts.0,
            check_existence: self.checks_existence,
            lock_only_if_exists: self.locks_only_existing,
            wake_up_mode: wake_up_mode.into(),
            ..Default::default()
        }
    }

    /// Decodes the request, or refuses one with unknown operations.
    pub fn decode(request: PessimisticLockRequest) -> KeyResult<Self> {
        let first = request.mutations.first().map(|mutation| mutation.op);
        let is_shared = first == Some(kvrpcpb::Op::SharedPessimisticLock.into());
        let key = |mutation: kvrpcpb::Mutation| match kvrpcpb::Op::try_from(mutation.op) {
            Ok(kvrpcpb::Op::PessimisticLock | kvrpcpb::Op::SharedPessimisticLock)
                if Some(mutation.op) == first =>
            {
                let assertion = super::error::decode_assertion(mutation.assertion)
                    .ok_or(unknown("assertion", mutation.assertion))?;
                Ok((Key(mutation.key), assertion))
            }
            _ => Err(unknown("operation of a pessimistic lock:", mutation.op)),
        };
        let force_lock = PessimisticLockWakeUpMode::WakeUpModeForceLock as i32;
        Ok(Self {
            keys: request.mutations.into_iter().map(key).collect::<Result<_, _>>()?,
            primary: Key(request.primary_lock),
            start_ts: Timestamp(request.start_version),
            ttl_ms: request.lock_ttl,
            for_update_ts: Timestamp(request.for_update_ts),
            min_commit_ts: Timestamp(request.min_commit_ts),
            returns_values: request.return_values,
            checks_existence: request.check_existence,
            locks_only_existing: request.lock_only_if_exists,
            is_forced: request.wake_up_mode == force_lock,
            is_shared,
            tag: request.context.map(|context| context.resource_group_tag).unwrap_or_default(),
        })
    }
}

/// Form of the reply, which the request chooses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LockReplyForm {
    /// Result with a value for the only key, which was locked by force.
    Forced,
    /// Values of the keys.
    Values,
    /// Existence of values.
    Existence,
    /// Acknowledgement.
    Empty,
}

impl LockReplyForm {
    /// Returns the form for a request.
    pub fn of(request: &PessimisticLock) -> Self {
        match request {
            PessimisticLock { is_forced: true, .. } => Self::Forced,
            PessimisticLock { returns_values: true, .. } => Self::Values,
            PessimisticLock { checks_existence: true, .. } => Self::Existence,
            _ => Self::Empty,
        }
    }
}

/// Encodes the reply to a [`PessimisticLock`]. A failed lock by force is reported in two fields:
/// clients differ in which one they check.
pub fn encode_locked_keys(
    form: LockReplyForm,
    reply: KeyResult<Vec<LockedKey>>,
) -> PessimisticLockResponse {
    let mut response = PessimisticLockResponse::default();
    match (reply, form) {
        (Ok(locked), LockReplyForm::Forced) => {
            response.results = locked.into_iter().map(encode_forced_result).collect();
        }
        (Ok(locked), LockReplyForm::Values) => {
            response.not_founds = locked.iter().map(|key| !key.exists).collect();
            response.values = locked.into_iter().map(|k| k.value.unwrap_or_default()).collect();
        }
        (Ok(locked), LockReplyForm::Existence) => {
            response.not_founds = locked.iter().map(|key| !key.exists).collect();
        }
        (Ok(_), LockReplyForm::Empty) => {}
        (Err(error), form) => {
            response.errors = vec![encode_key_error(error)];
            if form == LockReplyForm::Forced {
                response.results = vec![PessimisticLockKeyResult {
                    r#type: PessimisticLockKeyResultType::LockResultFailed.into(),
                    ..Default::default()
                }];
            }
        }
    }
    response
}

/// Decodes the reply to a [`PessimisticLock`] that returns values. Older stores answer a lock by
/// force in the form for several keys.
pub fn decode_locked_keys(mut response: PessimisticLockResponse) -> KeyResult<Vec<LockedKey>> {
    if let Some(error) = response.errors.pop() {
        return Err(decode_key_error(error));
    }
    let key = |exists: bool, value, conflict_ts| LockedKey {
        value: exists.then_some(value),
        exists,
        conflict_ts: Timestamp(conflict_ts),
    };
    if response.results.is_empty() {
        let pairs = response.not_founds.into_iter().zip(response.values);
        return Ok(pairs.map(|(not_found, value)| key(!not_found, value, 0)).collect());
    }
    let results = response.results.into_iter();
    Ok(results.map(|it| key(it.existence, it.value, it.locked_with_conflict_ts)).collect())
}

fn encode_forced_result(key: LockedKey) -> PessimisticLockKeyResult {
    let kind = if key.conflict_ts.is_zero() {
        PessimisticLockKeyResultType::LockResultNormal
    } else {
        PessimisticLockKeyResultType::LockResultLockedWithConflict
    };
    PessimisticLockKeyResult {
        r#type: kind.into(),
        value: key.value.unwrap_or_default(),
        existence: key.exists,
        locked_with_conflict_ts: key.conflict_ts.0,
        ..Default::default()
    }
}

impl PessimisticRollback {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> PessimisticRollbackRequest {
        PessimisticRollbackRequest {
            context: Some(context),
            start_version: self.start_ts.0,
            for_update_ts: self.for_update_ts.0,
            keys: encode_keys(&self.keys),
        }
    }

    /// Decodes the request.
    pub fn decode(request: PessimisticRollbackRequest) -> Self {
        Self {
            keys: decode_keys(request.keys),
            start_ts: Timestamp(request.start_version),
            for_update_ts: Timestamp(request.for_update_ts),
        }
    }
}

impl ReplyMessage for PessimisticRollbackResponse {
    type Reply = KeyResult<()>;

    fn from_reply(reply: Self::Reply) -> Self {
        let errors = reply.err().into_iter().map(encode_key_error).collect();
        Self { errors, ..Default::default() }
    }

    fn into_reply(self) -> Self::Reply {
        let error: Option<KeyError> = self.errors.into_iter().next().map(decode_key_error);
        error.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::error::tests::reply;
    use crate::wire::tests::{Samples, for_each_seed};

    fn locked_key(samples: &mut Samples, is_forced: bool) -> LockedKey {
        let value = samples.maybe(Samples::bytes);
        let conflict_ts = if is_forced { samples.timestamp() } else { Timestamp::ZERO };
        LockedKey { exists: value.is_some(), value, conflict_ts }
    }

    #[test]
    fn encoded_locks_decode_to_themselves() {
        for_each_seed(|samples| {
            let lock = PessimisticLock {
                keys: vec![(samples.key(), samples.assertion()); samples.below(3) + 1],
                primary: samples.key(),
                start_ts: samples.timestamp(),
                ttl_ms: samples.number(),
                for_update_ts: samples.timestamp(),
                min_commit_ts: samples.timestamp(),
                returns_values: samples.flag(),
                checks_existence: samples.flag(),
                locks_only_existing: samples.flag(),
                is_forced: samples.flag(),
                is_shared: samples.flag(),
                tag: samples.bytes(),
            };
            assert_eq!(PessimisticLock::decode(lock.encode(0, Context::default())), Ok(lock));
            let forced = reply(samples, |samples| vec![locked_key(samples, true)]);
            let response = encode_locked_keys(LockReplyForm::Forced, forced.clone());
            assert_eq!(decode_locked_keys(response), forced);
            let several = reply(samples, |samples| samples.list(|it| locked_key(it, false)));
            let response = encode_locked_keys(LockReplyForm::Values, several.clone());
            assert_eq!(decode_locked_keys(response), several);
        });
    }

    #[test]
    fn locked_keys_have_two_forms() {
        let key = |value: Option<&'static str>, conflict_ts| LockedKey {
            exists: value.is_some(),
            value: value.map(Into::into),
            conflict_ts: Timestamp(conflict_ts),
        };
        let several = PessimisticLockResponse {
            values: vec!["v".into(), "".into()],
            not_founds: vec![false, true],
            ..Default::default()
        };
        assert_eq!(decode_locked_keys(several), Ok(vec![key(Some("v"), 0), key(None, 0)]));
        let result = PessimisticLockKeyResult {
            value: "v".into(),
            existence: true,
            locked_with_conflict_ts: 7,
            ..Default::default()
        };
        let alone = PessimisticLockResponse { results: vec![result], ..Default::default() };
        assert_eq!(decode_locked_keys(alone), Ok(vec![key(Some("v"), 7)]));
    }

    #[test]
    fn encoded_rollbacks_of_pessimistic_locks_decode_to_themselves() {
        for_each_seed(|samples| {
            let rollback = PessimisticRollback {
                keys: samples.list(Samples::key),
                start_ts: samples.timestamp(),
                for_update_ts: samples.timestamp(),
            };
            let encoded = rollback.encode(Context::default());
            assert_eq!(PessimisticRollback::decode(encoded), rollback);
            let reply = reply(samples, |_| ());
            assert_eq!(PessimisticRollbackResponse::from_reply(reply.clone()).into_reply(), reply);
        });
    }
}
