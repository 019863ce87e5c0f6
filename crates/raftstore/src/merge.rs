//! Region merge: deterministic transitions of the region record.
//!
//! ```text
//!   source  ├── a to m ──┤ prepared: no reads, no writes ── durable on all stores? ─┐     gone
//!   target               ├── m to z ──┤                               committed: ├─ a to z ─┤
//! ```
//!
//! Two adjacent regions become one group. No data moves: on every store the peer of the *target*
//! takes over the data of the *source*'s peer, so both must have their peers on the same stores.
//!
//! 1. The source's log has [`MergeStep::Prepare`]: every replica that applies it stops serving the
//!    region, and reports when that is durable in `data`.
//! 2. After the reports of all replicas, the source's leader asks the target to take it over.
//! 3. The target's log has [`MergeStep::Commit`], once all replicas of the target have data, too.
//!    Every replica that applies it has all data of the source on its own disk, and no replica
//!    serves the source any more. One batch extends the range and removes the source's record.
//! 4. Each store destroys its peer of the source and writes a tombstone. Once a majority is
//!    destroyed the target may change its members, and once all are, it may split and merge again.
//!
//! **A single log decides.** The prepared source names the epoch of the target, and the target
//! accepts it at that epoch only. Any other change of the target, be it a split, a membership
//! change or a [`MergeStep::Refuse`], rules the merge out for good, and every replica of the target
//! that has applied the change can confirm that. Only then does the source roll back
//! ([`MergeStep::Rollback`]). The source itself requests a refusal when the merge takes too long: a
//! replica may be down, and all are needed.
//!
//! **Reason for the restrictions in step 4.** A peer of the source that is told that the target no
//! longer covers the source's keys rolls back. If the target committed the merge and then gave the
//! same keys away, that would look the same. By then the source has lost its quorum and cannot
//! continue.

use kiva_base::codec::DecodeError;
use kiva_base::{Epoch, Region, RegionError, RegionId};

use crate::meta::{FieldReader, MergeState, RegionRecord, decode_named, encode_named};

/// A merge step in the log. It has no effect if the region has another epoch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MergeStep {
    /// Source: starts the merge into `target`, which must not have changed by then.
    Prepare {
        /// Epoch of the source.
        epoch: Epoch,
        /// The target.
        target: Region,
    },
    /// Target: takes over the keys of `source`.
    Commit {
        /// Epoch of the target, as named by the source.
        epoch: Epoch,
        /// The prepared source.
        source: Region,
    },
    /// Target: rules out all merges prepared for this epoch.
    Refuse {
        /// Epoch of the target, as named by the source.
        epoch: Epoch,
    },
    /// Source: resumes service.
    Rollback {
        /// Epoch since the preparation.
        epoch: Epoch,
    },
    /// Target: peers of the source are destroyed.
    Finish {
        /// The source.
        source: RegionId,
        /// True if all of them are, and false if only the quorum is lost.
        all_destroyed: bool,
    },
}

/// Returns the record after `step`, or the reason why the step has no effect.
pub(crate) fn apply_merge_step(
    record: &RegionRecord,
    step: &MergeStep,
) -> Result<RegionRecord, RegionError> {
    let region = &record.region;
    let id = region.id;
    let refuse = |reason: String| Err(RegionError::Other(reason));
    let mut next = record.clone();
    let epoch = match step {
        MergeStep::Prepare { epoch, .. }
        | MergeStep::Commit { epoch, .. }
        | MergeStep::Refuse { epoch }
        | MergeStep::Rollback { epoch } => *epoch,
        MergeStep::Finish { source, all_destroyed: is_over } => {
            match &mut next.merge {
                Some(MergeState::From { source: known, .. }) if known.id != *source => {
                    return refuse(format!("region {id} has taken over region {}", known.id));
                }
                Some(MergeState::From { .. }) if *is_over => next.merge = None,
                Some(MergeState::From { source_lost_quorum: is_safe, .. }) => *is_safe = true,
                _ => return refuse(format!("region {id} has not taken over a region")),
            }
            return Ok(next);
        }
    };
    if epoch != region.epoch {
        return Err(RegionError::EpochNotMatch { current: vec![region.clone()] });
    }
    let mut version = region.epoch.version;
    match step {
        MergeStep::Prepare { target, .. } => {
            check_can_split_or_merge(record)?;
            check_adjacent(region, target)?;
            next.merge = Some(MergeState::Into(target.clone()));
        }
        MergeStep::Commit { source, .. } => {
            check_can_split_or_merge(record)?;
            let Some(range) = region.range.merge(&source.range) else {
                return refuse(format!("region {id} is not adjacent to region {}", source.id));
            };
            next.region.range = range;
            next.merge =
                Some(MergeState::From { source: source.clone(), source_lost_quorum: false });
            // Above both, or the scheduler and clients would keep the source as the newer owner of
            // its keys.
            version = version.max(source.epoch.version);
        }
        MergeStep::Rollback { .. } if matches!(record.merge, Some(MergeState::Into(_))) => {
            next.merge = None
        }
        MergeStep::Rollback { .. } => return refuse(format!("region {id} is not merging")),
        // A merge source accepts no other source at this epoch, and its own target knows the epoch.
        MergeStep::Refuse { .. } if matches!(record.merge, Some(MergeState::Into(_))) => {
            check_can_split_or_merge(record)?
        }
        MergeStep::Refuse { .. } | MergeStep::Finish { .. } => {}
    }
    // Raises both numbers: earlier requests, about keys or members, refer to a different region.
    next.region.epoch = Epoch { conf_ver: region.epoch.conf_ver + 1, version: version + 1 };
    Ok(next)
}

/// Returns an error if the region cannot be split or merged now.
pub(crate) fn check_can_split_or_merge(record: &RegionRecord) -> Result<(), RegionError> {
    let id = record.region.id;
    if let Some(start_ts) = record.flashback {
        return Err(RegionError::FlashbackInProgress { region: id, start_ts });
    }
    match &record.merge {
        _ if record.membership.is_joint() => {
            Err(RegionError::Other(format!("region {id} is changing its members")))
        }
        Some(MergeState::Into(_)) => Err(RegionError::Merging { region: id }),
        Some(MergeState::From { source, .. }) => Err(RegionError::Other(format!(
            "region {id} has merged with region {} a moment ago, and not all stores have finished",
            source.id
        ))),
        None => Ok(()),
    }
}

/// Returns an error if the members of the region cannot be changed now.
pub(crate) fn check_can_change_members(record: &RegionRecord) -> Result<(), RegionError> {
    match record.merge {
        None | Some(MergeState::From { source_lost_quorum: true, .. }) => Ok(()),
        _ => check_can_split_or_merge(record),
    }
}

/// Returns an error unless the regions are adjacent and have peers with the same roles on the same
/// stores.
fn check_adjacent(region: &Region, target: &Region) -> Result<(), RegionError> {
    let id = region.id;
    let other = target.id;
    let refuse = |reason: String| Err(RegionError::Other(reason));
    if id == other || region.range.merge(&target.range).is_none() {
        return refuse(format!("region {other} is not adjacent to region {id}"));
    }
    if !region.has_same_placement(target) {
        return refuse(format!(
            "regions {id} and {other} do not have their peers on the same stores"
        ));
    }
    Ok(())
}

const PREPARE: u8 = 1;
const COMMIT: u8 = 2;
const REFUSE: u8 = 3;
const ROLLBACK: u8 = 4;
const FINISH: u8 = 5;

/// Appends a step: kind, epoch and arguments.
pub(crate) fn encode_step(step: &MergeStep, bytes: &mut Vec<u8>) {
    let (kind, epoch, region) = match step {
        MergeStep::Prepare { epoch, target } => (PREPARE, epoch, Some(target)),
        MergeStep::Commit { epoch, source } => (COMMIT, epoch, Some(source)),
        MergeStep::Refuse { epoch } => (REFUSE, epoch, None),
        MergeStep::Rollback { epoch } => (ROLLBACK, epoch, None),
        MergeStep::Finish { source, all_destroyed: is_over } => {
            bytes.push(FINISH);
            bytes.extend_from_slice(&source.get().to_be_bytes());
            bytes.push(u8::from(*is_over));
            return;
        }
    };
    bytes.push(kind);
    bytes.extend_from_slice(&epoch.conf_ver.to_be_bytes());
    bytes.extend_from_slice(&epoch.version.to_be_bytes());
    if let Some(region) = region {
        encode_named(region, bytes);
    }
}

/// Reads a step.
pub(crate) fn decode_step(reader: &mut FieldReader<'_>) -> Result<MergeStep, DecodeError> {
    const WHAT: DecodeError = DecodeError::Malformed("a merge step");
    let kind = reader.byte()?;
    if kind == FINISH {
        let source = RegionId::new(reader.number()?).ok_or(WHAT)?;
        let is_over = match reader.byte()? {
            0 => false,
            1 => true,
            _ => return Err(WHAT),
        };
        return Ok(MergeStep::Finish { source, all_destroyed: is_over });
    }
    let epoch = Epoch { conf_ver: reader.number()?, version: reader.number()? };
    match kind {
        PREPARE => Ok(MergeStep::Prepare { epoch, target: decode_named(reader)? }),
        COMMIT => Ok(MergeStep::Commit { epoch, source: decode_named(reader)? }),
        REFUSE => Ok(MergeStep::Refuse { epoch }),
        ROLLBACK => Ok(MergeStep::Rollback { epoch }),
        _ => Err(WHAT),
    }
}

#[cfg(test)]
mod tests {
    use kiva_base::{KeyRange, PeerRole, StoreId, fixtures};

    use super::*;
    use crate::meta::{decode_region, encode_region};

    fn region(id: u64, start: &'static str, end: &'static str, version: u64) -> Region {
        let peer = |store: u64| fixtures::voter(id * 10 + store, store);
        Region {
            id: RegionId::new(id).unwrap(),
            range: KeyRange::new(start, end).unwrap(),
            epoch: Epoch { conf_ver: id, version },
            peers: vec![peer(1), peer(2), peer(3)],
        }
    }

    fn step(record: &RegionRecord, step: &MergeStep) -> RegionRecord {
        apply_merge_step(record, step).unwrap()
    }

    #[test]
    fn each_merge_step_is_applied_once() {
        let source = region(1, "a", "m", 9);
        let target = region(2, "m", "", 4);
        let left = RegionRecord::new(source);
        let right = RegionRecord::new(target.clone());
        let prepare = MergeStep::Prepare { epoch: left.region.epoch, target: target.clone() };
        let still = step(&left, &prepare);
        assert_eq!(still.region.epoch, Epoch { conf_ver: 2, version: 10 });
        assert!(apply_merge_step(&still, &prepare).is_err());
        assert!(
            check_can_split_or_merge(&still).is_err() && check_can_change_members(&still).is_err()
        );

        let commit = MergeStep::Commit { epoch: target.epoch, source: still.region.clone() };
        let both = step(&right, &commit);
        assert_eq!(both.region.range, KeyRange::new("a", "").unwrap());
        assert_eq!(both.region.epoch, Epoch { conf_ver: 3, version: 11 }, "newer than either");
        assert!(apply_merge_step(&both, &commit).is_err());
        assert!(
            check_can_split_or_merge(&both).is_err() && check_can_change_members(&both).is_err()
        );

        let safe = step(&both, &MergeStep::Finish { source: left.region.id, all_destroyed: false });
        assert!(
            check_can_split_or_merge(&safe).is_err() && check_can_change_members(&safe).is_ok()
        );
        let over = step(&safe, &MergeStep::Finish { source: left.region.id, all_destroyed: true });
        assert_eq!((over.region.epoch, over.merge), (both.region.epoch, None));
    }

    /// Region 1 prepares a merge at version 9 and rolls back to 10. Then it takes over region 9:
    /// replicas that finished a step of the first merge have not finished one of the second. Seed
    /// 174 of the simulator's `merges`.
    #[test]
    fn merges_of_a_region_have_distinct_ids() {
        let region = region(1, "a", "m", 9);
        let into = MergeState::Into(region.clone());
        let source = self::region(9, "m", "z", 4);
        let from = MergeState::From { source, source_lost_quorum: false };
        assert_ne!(into.id(&region), from.id(&region));
    }

    #[test]
    fn a_target_that_refused_rejects_the_commit() {
        let source = region(1, "m", "z", 4);
        let target = region(2, "a", "m", 4);
        let refused =
            step(&RegionRecord::new(target.clone()), &MergeStep::Refuse { epoch: target.epoch });
        let commit = MergeStep::Commit { epoch: target.epoch, source: source.clone() };
        let error = apply_merge_step(&refused, &commit).unwrap_err();
        assert!(matches!(error, RegionError::EpochNotMatch { .. }), "{error}");
        let record = RegionRecord::new(source);
        let epoch = record.region.epoch;
        assert!(
            apply_merge_step(&record, &MergeStep::Rollback { epoch }).is_err(),
            "the region was not merging"
        );
        let still = step(&record, &MergeStep::Prepare { epoch, target });
        let again = step(&still, &MergeStep::Rollback { epoch: still.region.epoch });
        assert_eq!((again.merge, again.region.epoch.version), (None, 6));
    }

    /// The middle one of three regions merges to the right, and is itself the target of the left
    /// one.
    #[test]
    fn a_merge_source_accepts_no_other_merge_step() {
        let middle = region(1, "g", "m", 4);
        let right = region(2, "m", "z", 4);
        let prepare = MergeStep::Prepare { epoch: middle.epoch, target: right };
        let still = step(&RegionRecord::new(middle), &prepare);
        let epoch = still.region.epoch;
        let left = region(3, "a", "g", 4);
        assert!(apply_merge_step(&still, &MergeStep::Commit { epoch, source: left }).is_err());
        assert!(apply_merge_step(&still, &MergeStep::Refuse { epoch }).is_err());
    }

    #[test]
    fn only_adjacent_regions_on_the_same_stores_are_merged() {
        let source = RegionRecord::new(region(1, "c", "m", 4));
        let refused = |target: Region| {
            let prepare = MergeStep::Prepare { epoch: source.region.epoch, target };
            apply_merge_step(&source, &prepare).unwrap_err().to_string()
        };
        for (start, end) in [("n", "z"), ("a", "b"), ("a", "d")] {
            let error = refused(region(2, start, end, 4));
            assert!(error.contains("not adjacent"), "{error}");
        }
        assert!(refused(source.region.clone()).contains("not adjacent"));
        let mut moved = region(2, "m", "z", 4);
        moved.peers[2].store = StoreId::new(4).unwrap();
        assert!(refused(moved.clone()).contains("same stores"));
        moved.peers.pop();
        assert!(refused(moved).contains("same stores"));
        let mut learner = region(2, "m", "z", 4);
        learner.peers[0].role = PeerRole::Learner;
        assert!(refused(learner).contains("same stores"));
    }

    #[test]
    fn merge_steps_survive_encoding() {
        let one = region(1, "a", "m", 9);
        let other = region(2, "m", "", 4);
        let epoch = one.epoch;
        for step in [
            MergeStep::Prepare { epoch, target: other.clone() },
            MergeStep::Commit { epoch, source: one.clone() },
            MergeStep::Refuse { epoch },
            MergeStep::Rollback { epoch },
            MergeStep::Finish { source: one.id, all_destroyed: true },
        ] {
            let mut bytes = Vec::new();
            encode_step(&step, &mut bytes);
            assert_eq!(decode_step(&mut FieldReader(&bytes)), Ok(step));
            for size in 0..bytes.len() {
                assert!(
                    decode_step(&mut FieldReader(&bytes[..size])).is_err(),
                    "truncated to {size} bytes"
                );
            }
        }
        for merge in [
            MergeState::Into(other),
            MergeState::From { source: one.clone(), source_lost_quorum: false },
            MergeState::From { source: one.clone(), source_lost_quorum: true },
        ] {
            let record = RegionRecord { merge: Some(merge), ..RegionRecord::new(one.clone()) };
            assert_eq!(decode_region(one.id, &encode_region(&record).into()), Ok(record));
        }
    }
}
