//! Rules of each command.

use std::collections::BTreeSet;

use prost::Message;

use super::Sequencer;
use crate::auth::{self, Rights};
use crate::draft::Draft;
use crate::error::{EtcdError, EtcdResult};
use crate::follow::rules::check_serving;
use crate::lease::lease_outcome;
use crate::limits::{LEASE_TTL_MAX, LEASE_TTL_MIN};
use crate::pb::alarm_request::AlarmAction;
use crate::pb::permission::Type;
use crate::pb::*;
use crate::records::{AUTH_KEY, META, lease_key, member_key};
use crate::validate::{any, refuse_if, validate};
use crate::view::has_alarm;

/// Returns true if a command reads data for which a batch has no overlay.
pub(super) fn must_be_first(command: &Command) -> bool {
    match &command.op {
        Some(Op::Kv(RequestOp { request: Some(operation) })) => {
            any(operation, &mut |it| matches!(it, Operation::RequestRange(it) if it.revision > 0))
        }
        Some(Op::Publish(_) | Op::SetLearner(_)) => true,
        _ => false,
    }
}

impl Sequencer<'_> {
    /// Adds the effects of a command to the batch.
    pub(super) fn decide(
        &mut self,
        draft: &mut Draft,
        command: Command,
    ) -> EtcdResult<Option<Outcome>> {
        let op = command.op.ok_or(EtcdError::NOT_CAPABLE)?;
        self.authorize(draft, &command.caller.unwrap_or_default(), &op)?;
        let is_membership = matches!(op, Op::Alarm(_) | Op::Publish(_) | Op::SetLearner(_));
        let reads_leases = matches!(op, Op::LeaseTimeToLive(_) | Op::LeaseLeases(_));
        // Alarms must stay within reach, or nobody could disarm the one that refuses all else.
        if !is_membership && !reads_leases {
            let is_corrupt = has_alarm(&draft.state, AlarmType::Corrupt);
            refuse_if(is_corrupt && !matches!(op, Op::Auth(_)), EtcdError::CORRUPT)?;
            if !matches!(op, Op::Follow(_) | Op::Compact(_)) {
                check_serving(&draft.state)?;
            }
        }
        match op {
            Op::Kv(operation) => return self.execute(draft, operation).map(Some),
            Op::LeaseGrant(request) => return self.grant(draft, request).map(Some),
            Op::LeaseKeepAlive(lease) => {
                return Ok(Some(lease_outcome(lease, self.member.renew(lease).unwrap_or(0))));
            }
            Op::LeaseTimeToLive(request) => return self.time_to_live(draft, request).map(Some),
            Op::LeaseLeases(_) => {
                let ids = self.member.leases().ids();
                let leases = ids.into_iter().map(|id| LeaseStatus { id }).collect();
                return Ok(Some(Outcome::Leases(LeaseLeasesResponse { header: None, leases })));
            }
            Op::Alarm(request) => return Ok(Some(alarm(&mut draft.state.alarms, request))),
            Op::LeaseRevoke(lease) => self.revoke(draft, lease)?,
            Op::Compact(revision) => {
                refuse_if(revision <= draft.state.compacted, EtcdError::COMPACTED)?;
                refuse_if(revision > draft.state.revision, EtcdError::FUTURE_REVISION)?;
                draft.state.compacted = revision;
                draft.state.sweep_cursor.clear();
            }
            Op::Auth(change) => self.set_auth(draft, auth::changed(&self.auth, change)?),
            Op::Follow(step) => self.follow(draft, *step)?,
            Op::Import(import) => draft.import(import)?,
            Op::Publish(new) => {
                update_member(draft, new.id, |old| Member { is_learner: old.is_learner, ..new })?
            }
            Op::SetLearner(new) => {
                update_member(draft, new.id, |old| Member { is_learner: new.is_learner, ..old })?
            }
        }
        Ok(None)
    }

    pub(super) fn set_auth(&mut self, draft: &mut Draft, auth: AuthState) {
        draft.records.put(META, AUTH_KEY, &auth.encode_to_vec());
        // The number of this batch, by which each member sees that its cached users are outdated.
        draft.state.auth_sequence = draft.state.sequence + 1;
        self.auth = auth;
    }

    fn authorize(&self, draft: &Draft, caller: &Caller, op: &Op) -> EtcdResult<()> {
        let rights = Rights::of(&self.auth, caller)?;
        if rights.has_all_keys() {
            return Ok(());
        }
        let on_lease = |lease, access| rights.check_lease(access, || draft.lease_keys(lease));
        match op {
            Op::Kv(RequestOp { request: Some(operation) }) => {
                rights.check_operation(operation)?;
                // A key may join a lease only if the caller may write all others on it, as in etcd.
                // Each lease is checked once, since that reads its keys.
                let mut seen = BTreeSet::new();
                let mut is_foreign = |it: &Operation| {
                    let Operation::RequestPut(put) = it else { return false };
                    put.lease != 0
                        && seen.insert(put.lease)
                        && on_lease(put.lease, Type::Write).is_err()
                };
                refuse_if(!rights.is_root() && any(operation, &mut is_foreign), EtcdError::DENIED)
            }
            Op::LeaseRevoke(lease) | Op::LeaseKeepAlive(lease) => on_lease(*lease, Type::Write),
            Op::LeaseTimeToLive(request) if request.keys => on_lease(request.id, Type::Read),
            // It removes the history of the reserved keys too.
            Op::Compact(_) if caller.is_restricted => Err(EtcdError::DENIED),
            _ if rights.is_root() => Ok(()),
            Op::LeaseLeases(_) => {
                let ids = self.member.leases().ids();
                ids.into_iter().try_for_each(|lease| on_lease(lease, Type::Read))
            }
            Op::LeaseGrant(_) | Op::LeaseTimeToLive(_) => Ok(()),
            Op::Alarm(request) if request.action() == AlarmAction::Get => Ok(()),
            _ => Err(EtcdError::DENIED),
        }
    }

    fn execute(&self, draft: &mut Draft, operation: RequestOp) -> EtcdResult<Outcome> {
        let operation = operation.request.ok_or(EtcdError::KEY_NOT_FOUND)?;
        validate(&operation, self.member.options.txn_ops_max)?;
        // Deletes stay possible without space: they are the way to free some.
        if any(&operation, &mut |it| matches!(it, Operation::RequestPut(_))) {
            self.check_space(draft, operation.encoded_len())?;
        }
        let response =
            draft.execute(&operation, &|lease| self.member.leases().get(lease).is_some())?;
        Ok(Outcome::Kv(ResponseOp { response: Some(response) }))
    }

    /// Refuses more data on a full disk, and under an alarm, which an exceeded quota raises.
    fn check_space(&self, draft: &mut Draft, more: usize) -> EtcdResult<()> {
        let state = &mut draft.state;
        refuse_if(has_alarm(state, AlarmType::Nospace), EtcdError::NO_SPACE)?;
        if self.member.options.quota_bytes.is_some_and(|quota| state.size + more as i64 > quota) {
            state.alarms.push(AlarmMember {
                member_id: self.member.id().get(),
                alarm: AlarmType::Nospace.into(),
            });
            return Err(EtcdError::NO_SPACE);
        }
        self.member.router.check_disk_space().map_err(|_| EtcdError::NO_SPACE)
    }

    fn grant(&mut self, draft: &mut Draft, request: LeaseGrantRequest) -> EtcdResult<Outcome> {
        refuse_if(request.ttl > LEASE_TTL_MAX, EtcdError::TTL_TOO_LARGE)?;
        refuse_if(self.member.leases().get(request.id).is_some(), EtcdError::LEASE_EXISTS)?;
        self.check_space(draft, 0)?;
        let mut id = request.id;
        let ttl = request.ttl.max(LEASE_TTL_MIN);
        while id == 0 || self.member.leases().get(id).is_some() {
            self.last_lease += 1;
            id = self.last_lease;
        }
        draft.records.put(META, &lease_key(id), &LeaseRecord { id, ttl }.encode_to_vec());
        self.member.leases().start(id, ttl, self.member.clock.now());
        Ok(lease_outcome(id, ttl))
    }

    fn revoke(&self, draft: &mut Draft, lease: i64) -> EtcdResult<()> {
        self.member.leases().get(lease).ok_or(EtcdError::LEASE_NOT_FOUND)?;
        self.delete_lease(draft, lease)?;
        self.member.leases().remove(lease);
        Ok(())
    }

    fn time_to_live(&self, draft: &Draft, request: LeaseTimeToLiveRequest) -> EtcdResult<Outcome> {
        let id = request.id;
        let Some((granted_ttl, deadline)) = self.member.leases().get(id) else {
            return Ok(lease_outcome(id, -1));
        };
        let ttl = deadline.since(self.member.clock.now()).as_secs() as i64;
        let keys = if request.keys { Vec::from_iter(draft.lease_keys(id)?) } else { Vec::new() };
        Ok(Outcome::Lease(LeaseTimeToLiveResponse { header: None, id, ttl, granted_ttl, keys }))
    }
}

fn alarm(active: &mut Vec<AlarmMember>, request: AlarmRequest) -> Outcome {
    /// Bounds the state, which every batch writes.
    const ALARMS_MAX: usize = 64;
    let named = AlarmMember { member_id: request.member_id, alarm: request.alarm };
    let is_any = request.alarm() == AlarmType::None;
    let alarms = match request.action() {
        AlarmAction::Get => {
            active.iter().filter(|it| is_any || it.alarm == named.alarm).copied().collect()
        }
        AlarmAction::Activate if is_any || active.len() >= ALARMS_MAX => Vec::new(),
        AlarmAction::Activate => {
            active.retain(|it| *it != named);
            active.push(named);
            vec![named]
        }
        AlarmAction::Deactivate => active.extract_if(.., |it| *it == named).collect(),
    };
    Outcome::Alarms(AlarmResponse { header: None, alarms })
}

fn update_member(
    draft: &mut Draft,
    id: u64,
    change: impl FnOnce(Member) -> Member,
) -> EtcdResult<()> {
    let old = draft.view.members()?.into_iter().find(|member| member.id == id);
    let new = change(old.unwrap_or(Member { id, ..Default::default() }));
    draft.records.put(META, &member_key(id), &new.encode_to_vec());
    Ok(())
}
