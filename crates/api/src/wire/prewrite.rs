//! Prewrites. Large transactions have a message of their own, which the protocol calls a flush.

use std::num::NonZeroU64;

use bytes::Bytes;
use kiva_base::{Key, KeyError, KeyRange, Timestamp};
use kiva_proto::kvrpcpb::{self, Context, FlushRequest, FlushResponse};
use kiva_proto::kvrpcpb::{PrewriteRequest, PrewriteResponse, prewrite_request};

use super::error::{decode_assertion, decode_key_error, encode_assertion, encode_key_error};
use super::response::ReplyMessage;
use super::{decode_keys, encode_keys};
use crate::store::{
    AssertionLevel, CommitMode, KeyResult, Mutation, MutationOp, PessimisticAction, Prewrite,
    PrewriteReply, SerializablePrewrite,
};

impl Prewrite {
    /// Encodes a prewrite of any mode but [`CommitMode::Large`].
    pub fn encode(&self, context: Context) -> PrewriteRequest {
        PrewriteRequest {
            context: Some(context),
            mutations: self.mutations.iter().map(encode_mutation).collect(),
            primary_lock: self.primary.0.clone(),
            start_version: self.start_ts.0,
            lock_ttl: self.lock_ttl_ms,
            skip_constraint_check: self.skip_constraint_check,
            pessimistic_actions: self.pessimistic_actions.iter().map(encode_action).collect(),
            txn_size: self.txn_size,
            for_update_ts: self.for_update_ts.0,
            min_commit_ts: self.min_commit_ts.0,
            use_async_commit: matches!(self.mode, CommitMode::Async { .. }),
            secondaries: match &self.mode {
                CommitMode::Async { secondaries } => encode_keys(secondaries),
                _ => Vec::new(),
            },
            try_one_pc: self.mode == CommitMode::OnePhase,
            max_commit_ts: self.max_commit_ts.0,
            assertion_level: encode_assertion_level(self.assertion_level),
            one_pc_if_unchanged: None,
            for_update_ts_constraints: (self.expected_for_update.iter())
                .map(|(position, expected)| prewrite_request::ForUpdateTsConstraint {
                    index: *position as u32,
                    expected_for_update_ts: expected.0,
                })
                .collect(),
        }
    }

    /// Decodes a prewrite, or refuses one with unknown operations.
    pub fn decode(request: PrewriteRequest) -> KeyResult<Self> {
        let mutations: Result<_, _> = request.mutations.into_iter().map(decode_mutation).collect();
        let actions = request.pessimistic_actions.into_iter().map(decode_action);
        Ok(Self {
            mutations: mutations?,
            primary: Key(request.primary_lock),
            start_ts: Timestamp(request.start_version),
            lock_ttl_ms: request.lock_ttl,
            txn_size: request.txn_size,
            min_commit_ts: Timestamp(request.min_commit_ts),
            assertion_level: decode_assertion_level(request.assertion_level),
            skip_constraint_check: request.skip_constraint_check,
            for_update_ts: Timestamp(request.for_update_ts),
            pessimistic_actions: actions.collect::<Result<_, _>>()?,
            expected_for_update: (request.for_update_ts_constraints.iter())
                .map(|it| (it.index as usize, Timestamp(it.expected_for_update_ts)))
                .collect(),
            mode: match (request.try_one_pc, request.use_async_commit) {
                (true, _) => CommitMode::OnePhase,
                (false, true) => {
                    CommitMode::Async { secondaries: decode_keys(request.secondaries) }
                }
                (false, false) => CommitMode::TwoPhases,
            },
            max_commit_ts: Timestamp(request.max_commit_ts),
        })
    }

    /// Encodes one generation of a large transaction.
    pub fn encode_flush(&self, generation: NonZeroU64, context: Context) -> FlushRequest {
        FlushRequest {
            context: Some(context),
            mutations: self.mutations.iter().map(encode_mutation).collect(),
            primary_key: self.primary.0.clone(),
            start_ts: self.start_ts.0,
            min_commit_ts: self.min_commit_ts.0,
            generation: generation.get(),
            lock_ttl: self.lock_ttl_ms,
            assertion_level: encode_assertion_level(self.assertion_level),
        }
    }

    /// Decodes one generation of a large transaction, or refuses an invalid one.
    pub fn decode_flush(request: FlushRequest) -> KeyResult<Self> {
        let Some(generation) = NonZeroU64::new(request.generation) else {
            return Err(KeyError::Abort("the generations of a transaction start at 1".to_owned()));
        };
        let mutations: Result<_, _> = request.mutations.into_iter().map(decode_mutation).collect();
        let start_ts = Timestamp(request.start_ts);
        Ok(Self {
            mutations: mutations?,
            primary: Key(request.primary_key),
            start_ts,
            lock_ttl_ms: request.lock_ttl,
            // The size is not known yet. Clients resolve the locks of small transactions key by
            // key.
            txn_size: u64::MAX,
            // Readers can always raise it later.
            min_commit_ts: Timestamp(request.min_commit_ts).max(start_ts.next()),
            assertion_level: decode_assertion_level(request.assertion_level),
            skip_constraint_check: false,
            for_update_ts: Timestamp::ZERO,
            pessimistic_actions: Vec::new(),
            expected_for_update: Default::default(),
            mode: CommitMode::Large { generation },
            max_commit_ts: Timestamp::ZERO,
        })
    }
}

impl SerializablePrewrite {
    /// Encodes a request that other stores take for a two-phase prewrite.
    pub fn encode(self, context: Context) -> PrewriteRequest {
        let encode = |range: &KeyRange| kvrpcpb::KeyRange {
            start_key: range.start().clone(),
            end_key: range.end().clone(),
        };
        let one_pc_if_unchanged = Some(Box::new(kvrpcpb::ReadValidation {
            ranges: self.reads.iter().map(encode).collect(),
            min_commit_ts: self.prewrite.min_commit_ts.0,
        }));
        PrewriteRequest { one_pc_if_unchanged, ..self.into_two_phases().encode(context) }
    }

    /// Adds its condition to a decoded prewrite. An inverted range has no keys.
    pub fn decode(prewrite: Prewrite, condition: kvrpcpb::ReadValidation) -> Self {
        let decode = |it: kvrpcpb::KeyRange| KeyRange::new(it.start_key, it.end_key);
        let min_commit_ts = Timestamp(condition.min_commit_ts);
        Self {
            prewrite: Prewrite { mode: CommitMode::OnePhase, min_commit_ts, ..prewrite },
            reads: condition.ranges.into_iter().filter_map(decode).collect(),
        }
    }
}

impl ReplyMessage for PrewriteResponse {
    type Reply = Result<PrewriteReply, Vec<KeyError>>;

    fn from_reply(reply: Self::Reply) -> Self {
        match reply {
            Ok(reply) => Self {
                min_commit_ts: reply.min_commit_ts.0,
                one_pc_commit_ts: reply.one_pc_commit_ts.0,
                ..Default::default()
            },
            Err(errors) => Self {
                errors: errors.into_iter().map(encode_key_error).collect(),
                ..Default::default()
            },
        }
    }

    fn into_reply(self) -> Self::Reply {
        if self.errors.is_empty() {
            Ok(PrewriteReply {
                min_commit_ts: Timestamp(self.min_commit_ts),
                one_pc_commit_ts: Timestamp(self.one_pc_commit_ts),
            })
        } else {
            Err(self.errors.into_iter().map(decode_key_error).collect())
        }
    }
}

/// Has no timestamps: a large transaction commits in two phases.
impl ReplyMessage for FlushResponse {
    type Reply = Result<PrewriteReply, Vec<KeyError>>;

    fn from_reply(reply: Self::Reply) -> Self {
        let errors = reply.err().into_iter().flatten().map(encode_key_error).collect();
        Self { errors, ..Default::default() }
    }

    fn into_reply(self) -> Self::Reply {
        if self.errors.is_empty() {
            Ok(PrewriteReply::default())
        } else {
            Err(self.errors.into_iter().map(decode_key_error).collect())
        }
    }
}

pub(super) fn encode_mutation(mutation: &Mutation) -> kvrpcpb::Mutation {
    let (op, value) = match &mutation.op {
        MutationOp::Put(value) => (kvrpcpb::Op::Put, value.clone()),
        MutationOp::Delete => (kvrpcpb::Op::Del, Bytes::new()),
        MutationOp::Lock => (kvrpcpb::Op::Lock, Bytes::new()),
        MutationOp::SharedLock => (kvrpcpb::Op::SharedLock, Bytes::new()),
        MutationOp::Insert(value) => (kvrpcpb::Op::Insert, value.clone()),
        MutationOp::CheckNotExists => (kvrpcpb::Op::CheckNotExists, Bytes::new()),
    };
    let assertion = encode_assertion(mutation.assertion);
    kvrpcpb::Mutation { op: op.into(), key: mutation.key.0.clone(), value, assertion }
}

pub(super) fn decode_mutation(mutation: kvrpcpb::Mutation) -> KeyResult<Mutation> {
    let op = match kvrpcpb::Op::try_from(mutation.op) {
        Ok(kvrpcpb::Op::Put) => MutationOp::Put(mutation.value),
        Ok(kvrpcpb::Op::Del) => MutationOp::Delete,
        Ok(kvrpcpb::Op::Lock) => MutationOp::Lock,
        Ok(kvrpcpb::Op::SharedLock) => MutationOp::SharedLock,
        Ok(kvrpcpb::Op::Insert) => MutationOp::Insert(mutation.value),
        Ok(kvrpcpb::Op::CheckNotExists) => MutationOp::CheckNotExists,
        _ => return Err(unknown("operation of a prewrite:", mutation.op)),
    };
    let assertion =
        decode_assertion(mutation.assertion).ok_or(unknown("assertion", mutation.assertion))?;
    Ok(Mutation { key: Key(mutation.key), op, assertion })
}

/// Refusal of a number that this version does not know.
pub(super) fn unknown(what: &str, number: i32) -> KeyError {
    KeyError::Abort(format!("unknown {what} {number}"))
}

fn encode_action(action: &PessimisticAction) -> i32 {
    let action = match action {
        PessimisticAction::Skip => prewrite_request::PessimisticAction::SkipPessimisticCheck,
        PessimisticAction::PessimisticCheck => {
            prewrite_request::PessimisticAction::DoPessimisticCheck
        }
        PessimisticAction::ConstraintCheck => {
            prewrite_request::PessimisticAction::DoConstraintCheck
        }
    };
    action.into()
}

fn decode_action(action: i32) -> KeyResult<PessimisticAction> {
    match prewrite_request::PessimisticAction::try_from(action) {
        Ok(prewrite_request::PessimisticAction::SkipPessimisticCheck) => {
            Ok(PessimisticAction::Skip)
        }
        Ok(prewrite_request::PessimisticAction::DoPessimisticCheck) => {
            Ok(PessimisticAction::PessimisticCheck)
        }
        Ok(prewrite_request::PessimisticAction::DoConstraintCheck) => {
            Ok(PessimisticAction::ConstraintCheck)
        }
        Err(_) => Err(unknown("pessimistic action", action)),
    }
}

fn encode_assertion_level(level: AssertionLevel) -> i32 {
    let level = match level {
        AssertionLevel::Off => kvrpcpb::AssertionLevel::Off,
        AssertionLevel::Fast => kvrpcpb::AssertionLevel::Fast,
        AssertionLevel::Strict => kvrpcpb::AssertionLevel::Strict,
    };
    level.into()
}

fn decode_assertion_level(number: i32) -> AssertionLevel {
    match kvrpcpb::AssertionLevel::try_from(number) {
        Ok(kvrpcpb::AssertionLevel::Off) => AssertionLevel::Off,
        Ok(kvrpcpb::AssertionLevel::Fast) => AssertionLevel::Fast,
        // The strictest level for unknown values.
        Ok(kvrpcpb::AssertionLevel::Strict) | Err(_) => AssertionLevel::Strict,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::error::tests::key_error;
    use crate::wire::tests::{Samples, for_each_seed};

    fn mutation(samples: &mut Samples) -> Mutation {
        let value = samples.bytes();
        let ops = [
            MutationOp::Put(value.clone()),
            MutationOp::Delete,
            MutationOp::Lock,
            MutationOp::SharedLock,
            MutationOp::Insert(value),
            MutationOp::CheckNotExists,
        ];
        Mutation { key: samples.key(), op: samples.choice(&ops), assertion: samples.assertion() }
    }

    fn reply(samples: &mut Samples, reply: PrewriteReply) -> Result<PrewriteReply, Vec<KeyError>> {
        let errors = samples.list(key_error);
        if errors.is_empty() { Ok(reply) } else { Err(errors) }
    }

    fn prewrite(samples: &mut Samples) -> Prewrite {
        let levels = [AssertionLevel::Off, AssertionLevel::Fast, AssertionLevel::Strict];
        let actions = [
            PessimisticAction::Skip,
            PessimisticAction::PessimisticCheck,
            PessimisticAction::ConstraintCheck,
        ];
        let modes = [
            CommitMode::TwoPhases,
            CommitMode::OnePhase,
            CommitMode::Async { secondaries: samples.list(Samples::key) },
        ];
        Prewrite {
            mutations: samples.list(mutation),
            primary: samples.key(),
            start_ts: samples.timestamp(),
            lock_ttl_ms: samples.number(),
            txn_size: samples.number(),
            min_commit_ts: samples.timestamp(),
            assertion_level: samples.choice(&levels),
            skip_constraint_check: samples.flag(),
            for_update_ts: samples.timestamp(),
            pessimistic_actions: samples.list(|samples| samples.choice(&actions)),
            expected_for_update: (samples.list(|samples| (samples.below(9), samples.timestamp())))
                .into_iter()
                .collect(),
            mode: samples.choice(&modes),
            max_commit_ts: samples.timestamp(),
        }
    }

    #[test]
    fn encoded_prewrites_decode_to_themselves() {
        for_each_seed(|samples| {
            let prewrite = prewrite(samples);
            let decoded = Prewrite::decode(prewrite.encode(Context::default()));
            assert_eq!(decoded, Ok(prewrite));
            let timestamps = PrewriteReply {
                min_commit_ts: samples.timestamp(),
                one_pc_commit_ts: samples.timestamp(),
            };
            let reply = reply(samples, timestamps);
            assert_eq!(PrewriteResponse::from_reply(reply.clone()).into_reply(), reply);
        });
    }

    #[test]
    fn encoded_flushes_decode_to_themselves() {
        for_each_seed(|samples| {
            let generation = NonZeroU64::new(samples.positive()).expect("not zero");
            let start_ts = Timestamp(samples.below(1_000) as u64);
            let flush = Prewrite {
                start_ts,
                txn_size: u64::MAX,
                min_commit_ts: Timestamp(start_ts.0 + samples.below(9) as u64 + 1),
                skip_constraint_check: false,
                for_update_ts: Timestamp::ZERO,
                pessimistic_actions: Vec::new(),
                expected_for_update: Default::default(),
                mode: CommitMode::Large { generation },
                max_commit_ts: Timestamp::ZERO,
                ..prewrite(samples)
            };
            let encoded = flush.encode_flush(generation, Context::default());
            assert_eq!(Prewrite::decode_flush(encoded), Ok(flush));
            let reply = reply(samples, PrewriteReply::default());
            assert_eq!(FlushResponse::from_reply(reply.clone()).into_reply(), reply);
        });
    }

    #[test]
    fn unknown_operations_are_refused() {
        let mutation = kvrpcpb::Mutation { op: 99, ..Default::default() };
        let request = PrewriteRequest { mutations: vec![mutation], ..Default::default() };
        let refusal = Prewrite::decode(request).expect_err("99 is no operation");
        assert_eq!(refusal, KeyError::Abort("unknown operation of a prewrite: 99".into()));
    }
}
