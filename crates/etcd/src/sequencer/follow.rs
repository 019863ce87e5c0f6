//! Steps of a [migration](crate::follow).

use prost::Message;

use super::Sequencer;
use crate::draft::Draft;
use crate::error::{EtcdError, EtcdResult};
use crate::follow::rules::{advance, revision_of};
use crate::limits::{AUTH_SIZE_MAX, LEASE_TTL_MAX};
use crate::pb::*;
use crate::records::{META, lease_key};
use crate::validate::{check_version, refuse_if};

impl Sequencer<'_> {
    pub(super) fn follow(&mut self, draft: &mut Draft, step: FollowStep) -> EtcdResult<()> {
        let state = draft.state.follow.as_ref().ok_or(EtcdError::FOLLOW_STAGE)?;
        draft.state.follow = Some(advance(state, draft.state.revision, &step)?);
        let now = self.member.clock.now();
        if step.to() == FollowStage::TakenOver {
            // The source has had the renewals.
            let ids = self.member.leases().ids();
            for id in ids {
                _ = self.member.renew(id);
            }
        }
        step.events.iter().flat_map(|event| &event.kv).try_for_each(check_version)?;
        for events in step.events.chunk_by(|one, next| revision_of(one) == revision_of(next)) {
            let revision = revision_of(&events[0]);
            if revision > draft.state.revision + 1 {
                return Err(EtcdError::other("the watch of etcd has skipped a revision"));
            }
            if revision > draft.state.revision {
                for event in events {
                    let is_delete = event.r#type() == EventType::Delete;
                    draft.replay(event.kv.clone().unwrap_or_default(), is_delete)?;
                }
            }
        }
        for LeaseRecord { id, ttl } in step.leases {
            if (1..=LEASE_TTL_MAX).contains(&ttl) {
                draft.records.put(META, &lease_key(id), &LeaseRecord { id, ttl }.encode_to_vec());
                self.member.leases().start(id, ttl, now);
            } else if draft.lease_keys(id)?.is_empty() {
                // Otherwise it stays until their deletion has arrived, or expires after a takeover.
                draft.records.delete(META, &lease_key(id));
                self.member.leases().remove(id);
            }
        }
        if let Some(auth) = step.auth {
            refuse_if(auth.encoded_len() > AUTH_SIZE_MAX, EtcdError::TOO_LARGE)?;
            self.set_auth(draft, AuthState { token_key: self.auth.token_key.clone(), ..auth });
        }
        Ok(())
    }
}
