//! Work that each batch takes along. A failed read is tried again later, and fails no command.

use kiva_base::Moment;

use super::Sequencer;
use crate::draft::Draft;
use crate::error::EtcdResult;
use crate::follow::rules::check_serving;
use crate::limits::{BATCH_SIZE, UNREADABLE_PAUSE};
use crate::member::REGION;
use crate::pb::AlarmType;
use crate::records::{LATEST, META, lease_key};
use crate::view::has_alarm;

impl Sequencer<'_> {
    /// Revokes expired leases and deletes compacted history, a part at a time.
    pub(super) fn add_background_work(&mut self, draft: &mut Draft) {
        let member = self.member;
        let now = member.clock.now();
        let at = member.leases().expiry_time(now);
        // Before a takeover, and after one by another cluster, revisions are created elsewhere.
        let is_frozen =
            check_serving(&draft.state).is_err() || has_alarm(&draft.state, AlarmType::Corrupt);
        let at = if is_frozen { Moment::default() } else { at };
        // Many leases may expire at once, and must not hold up the commands for long.
        let size_max = draft.size() + BATCH_SIZE / 8;
        // Under one lock, because a renewal may arrive at any time.
        let take_expired = || member.leases().take_expired(at);
        while draft.size() < size_max
            && let Some((lease, ttl)) = take_expired()
        {
            if self.delete_lease(draft, lease).is_err() {
                member.leases().insert(lease, ttl, now + UNREADABLE_PAUSE);
            }
        }
        // A compaction of this batch may include changes that the snapshot lacks.
        let compacted = draft.state.compacted;
        if self.is_sweep_due(draft, now)
            && compacted == draft.view.state.compacted
            && draft.sweep().is_err()
        {
            self.next_sweep = now + UNREADABLE_PAUSE;
        }
        // The rest goes into the next batch, which thus starts even without a command.
        if self.is_sweep_due(draft, now) || member.leases().first_expired(at).is_some() {
            member.local.tick();
        }
    }

    fn is_sweep_due(&self, draft: &Draft, now: Moment) -> bool {
        draft.state.swept < draft.state.compacted && now >= self.next_sweep
    }

    /// Deletes a lease with its keys. A key without any good copy stays, and holds up no other.
    pub(super) fn delete_lease(&self, draft: &mut Draft, lease: i64) -> EtcdResult<()> {
        let mut keys = draft.lease_keys(lease)?;
        let router = &self.member.router;
        if router.read_delegate(REGION).is_some_and(|it| it.is_beyond_repair()) {
            keys.retain(|key| {
                !draft.view.snapshot.get(LATEST, key).is_err_and(|it| it.is_damage())
            });
        }
        draft.delete_keys(&keys)?;
        draft.records.delete(META, &lease_key(lease));
        Ok(())
    }
}
