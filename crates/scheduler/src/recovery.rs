//! Records for a scheduler that has lost its majority, or all of its members.
//!
//! The lost members may have used ids, timestamps and versions of the users that the survivor does
//! not know. All continue after a gap. The range journal is complete only from there on: they may
//! also have recorded imports and range deletions.

use std::time::Duration;

use kiva_auth::AuthPolicy;
use kiva_base::{ClusterVersion, Feature, StoreId, Timestamp};
use kiva_engine::{Cf, WriteBatch};

use crate::config::ScheduleConfig;
use crate::flaw::{SchedulerFlaw, SchedulerFlaws};
use crate::limits::{RECOVERY_ID_GAP, RECOVERY_TIMESTAMP_GAP};
use crate::members::Member;
use crate::range_journal::RangeJournal;
use crate::replica::create_cluster;
use crate::state::{ClusterMeta, State, StateCommand, bootstrapped_record};
use crate::upgrade::VersionRecord;

/// Key of the cluster whose nodes have shown that a member's directory is the wrong one. Only a
/// recovery makes it the right one.
pub const REFUSED_BY: (Cf, &[u8]) = (Cf::Local, b"c");

/// Facts about a lost scheduler, from the directory of a store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoreEvidence {
    /// Id and settings of the cluster.
    pub meta: ClusterMeta,
    /// Cluster version.
    pub version: ClusterVersion,
    /// Largest id of a store, a region or a peer.
    pub id_max: u64,
    /// Largest timestamp of a commit.
    pub timestamp_max: Timestamp,
    /// Timestamp below which old versions may be gone.
    pub safe_point: Timestamp,
}

/// Returns the records that leave `survivor` as the only member of the scheduler with this state,
/// and with the newest users that it [knows](crate::state::load_known_policy).
pub fn records_of_last_member(
    state: &State,
    users: Option<AuthPolicy>,
    survivor: StoreId,
    wall_ms: u64,
) -> WriteBatch {
    let latest_ms = state.window_end_ms().max(wall_ms);
    let mut batch = skip_lost_records(state.upgrade().record().version, state.ids_end(), latest_ms);
    batch.append(&recovered_users(users, latest_ms, SchedulerFlaws::NONE));
    for member in state.members().all() {
        // The survivor may be an older copy, and is the right directory from now on.
        let mut member =
            Member { is_removed: member.id != survivor, generation: 0, ..member.clone() };
        member.attributes.is_learner = false;
        batch.append(&StateCommand::PutMember(member).records());
    }
    batch.delete(REFUSED_BY.0, REFUSED_BY.1);
    batch
}

/// Returns the first data of a new scheduler for existing stores, which tell it their regions.
///
/// Garbage collection is off: barriers and the lifetime of old versions are unknown.
pub fn records_for_stores(evidence: StoreEvidence, first: &Member, wall_ms: u64) -> WriteBatch {
    let StoreEvidence { meta, version, id_max, timestamp_max, safe_point } = evidence;
    let mut batch = WriteBatch::new();
    create_cluster(meta, first, &mut batch);
    batch.append(&bootstrapped_record());
    let latest_ms = timestamp_max.physical_ms().max(wall_ms);
    batch.append(&skip_lost_records(version, id_max, latest_ms));
    batch.append(&recovered_users(None, latest_ms, SchedulerFlaws::NONE));
    let commands = [
        StateCommand::PutVersion(VersionRecord { version, is_held: false }),
        StateCommand::AdvanceSafePoint(safe_point),
        StateCommand::PutConfig(ScheduleConfig { gc_life: Duration::ZERO, ..Default::default() }),
    ];
    for command in &commands {
        batch.append(&command.records());
    }
    batch
}

/// Returns the record of the users, with a version that no lost member has used: running stores may
/// have any of those. Changes are rarer than milliseconds, so the time is above them all.
pub fn recovered_users(
    users: Option<AuthPolicy>,
    latest_ms: u64,
    flaws: SchedulerFlaws,
) -> WriteBatch {
    let mut policy = users.unwrap_or_default();
    if !flaws.has(SchedulerFlaw::RecoveryKeepsPolicyVersion) {
        policy.version = latest_ms.max(policy.version + 1);
    }
    StateCommand::PutAuthPolicy(policy).records()
}

fn skip_lost_records(version: ClusterVersion, id_max: u64, latest_ms: u64) -> WriteBatch {
    let end_ms = latest_ms + RECOVERY_TIMESTAMP_GAP.as_secs() * 1_000;
    let mut batch = StateCommand::ReserveIds { end: id_max + RECOVERY_ID_GAP }.records();
    batch.append(&StateCommand::SetTimestampWindow { end_ms }.records());
    if version.allows(Feature::RangeJournal) {
        let gap = RangeJournal::default().record_gap(Timestamp::new(end_ms, 0).prev());
        batch.append(&StateCommand::PatchRangeJournal(gap).records());
    }
    batch
}
