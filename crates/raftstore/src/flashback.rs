//! Flashback: deterministic transitions of the region record.
//!
//! While the layer above resets the data of a region, the record has the start timestamp of that
//! flashback. So the state survives restarts and leader changes, and is part of snapshots. The
//! region neither splits nor merges meanwhile; its members may change.
//!
//! Both steps raise the version of the range. A write that was decided before a step has no effect
//! after it, and a request that has passed the check of the epoch has seen the current state.

use kiva_base::codec::DecodeError;
use kiva_base::{Epoch, RegionError, Timestamp};

use crate::merge::check_can_split_or_merge;
use crate::meta::{FieldReader, RegionRecord};

const PREPARE: u8 = 1;
const FINISH: u8 = 2;

/// Step of the flashback with this start timestamp.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlashbackStep {
    /// Begins the flashback. It replaces an older one, whose client may be gone.
    Prepare(Timestamp),
    /// Ends the flashback.
    Finish(Timestamp),
}

/// Returns the record after a step that was proposed at `epoch`, or the reason why the step has no
/// effect.
pub(crate) fn apply_flashback_step(
    record: &RegionRecord,
    epoch: Epoch,
    step: FlashbackStep,
) -> Result<RegionRecord, RegionError> {
    if epoch != record.region.epoch {
        return Err(RegionError::EpochNotMatch { current: vec![record.region.clone()] });
    }
    let mut next = record.clone();
    match step {
        FlashbackStep::Prepare(start_ts) => {
            next.flashback.take_if(|older| *older < start_ts);
            check_can_split_or_merge(&next)?;
            next.flashback = Some(start_ts);
        }
        FlashbackStep::Finish(start_ts) if record.flashback == Some(start_ts) => {
            next.flashback = None;
        }
        FlashbackStep::Finish(_) => {
            return Err(RegionError::FlashbackNotPrepared { region: record.region.id });
        }
    }
    next.region.epoch.version += 1;
    Ok(next)
}

/// Appends a step: kind, epoch and start timestamp.
pub(crate) fn encode_step(epoch: Epoch, step: FlashbackStep, bytes: &mut Vec<u8>) {
    let (kind, start_ts) = match step {
        FlashbackStep::Prepare(start_ts) => (PREPARE, start_ts),
        FlashbackStep::Finish(start_ts) => (FINISH, start_ts),
    };
    bytes.push(kind);
    bytes
        .extend([epoch.conf_ver, epoch.version, start_ts.0].into_iter().flat_map(u64::to_be_bytes));
}

/// Reads a step with its epoch.
pub(crate) fn decode_step(
    reader: &mut FieldReader<'_>,
) -> Result<(Epoch, FlashbackStep), DecodeError> {
    let step = match reader.byte()? {
        PREPARE => FlashbackStep::Prepare,
        FINISH => FlashbackStep::Finish,
        _ => return Err(DecodeError::Malformed("a flashback step")),
    };
    let epoch = Epoch { conf_ver: reader.number()?, version: reader.number()? };
    Ok((epoch, step(Timestamp(reader.number()?))))
}
