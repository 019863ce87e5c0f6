//! Workload of requests to the scheduler: it must never repeat or revoke a reply.
//!
//! Answers are ordered in real time: each request must respect all answers received before it was
//! sent.
//!
//! | request | invariant |
//! |---|---|
//! | timestamps | unique, and larger than all received before |
//! | ids | unique |
//! | safe point | never behind one received before |
//! | regions | at the end as reported by their leaders, despite delayed reports |
//!
//! Covers 3C-tso, 3C-id and 3C-leader-change while members crash, pause and are partitioned.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kiva_base::IgnorePoison;

use super::{ClientTask, Workload, WorkloadClient};

/// Request to the scheduler.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SchedulerCall {
    /// Allocates this many timestamps.
    Timestamps(u32),
    /// Shortens the window of timestamps, as a leader does before a transfer.
    PrepareTransfer,
    /// Allocates this many ids.
    Ids(u32),
    /// Advances the safe point to at least this timestamp.
    AdvanceSafePoint(u64),
    /// Reports the region of all keys in this version.
    ReportRegion(u64),
    /// Asks for the version of that region.
    GetRegion,
}

/// Reply of the scheduler.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SchedulerReply {
    /// Last of the allocated timestamps or ids.
    Last(u64),
    /// Reply without a value.
    Done,
    /// Current safe point.
    SafePoint(u64),
    /// Version of the region, if known.
    Version(Option<u64>),
}

/// Pause between two requests.
const PAUSE: Range<Duration> = Duration::ZERO..Duration::from_millis(30);

/// Workload of requests to the scheduler.
#[derive(Default)]
pub struct SchedulerWorkload {
    observations: Arc<Mutex<SchedulerObservations>>,
    is_stopped: Arc<AtomicBool>,
}

/// Answers received so far.
#[derive(Default)]
struct SchedulerObservations {
    /// Allocated timestamps, by the first of each batch; `ids` likewise.
    timestamps: AllocatedRanges,
    ids: AllocatedRanges,
    safe_point: u64,
    /// Last reported version of the region.
    version: u64,
    answers: u64,
    violation: Option<String>,
}

/// Ranges of numbers that must not overlap.
#[derive(Default)]
struct AllocatedRanges {
    batches: BTreeMap<u64, u64>,
}

impl AllocatedRanges {
    /// Returns the largest allocated number.
    fn last(&self) -> u64 {
        self.batches.last_key_value().map_or(0, |(_, last)| *last)
    }

    /// Adds a batch that ends with `last`. Returns the violation if it overlaps an earlier one, or
    /// is not above `floor`, the largest number received before the request.
    fn add(&mut self, last: u64, count: u32, floor: u64) -> Option<String> {
        let first = (last + 1).saturating_sub(u64::from(count));
        let before = self.batches.range(..=last).next_back();
        let twice = before.filter(|(_, end)| **end >= first).map(|(start, end)| (*start, *end));
        self.batches.insert(first, last);
        if let Some((start, end)) = twice {
            return Some(format!("{first} to {last} were allocated, and {start} to {end} before"));
        }
        (first <= floor).then(|| format!("{first} was allocated after {floor}"))
    }
}

impl SchedulerWorkload {
    fn observations(&self) -> MutexGuard<'_, SchedulerObservations> {
        self.observations.lock().ignore_poison()
    }
}

/// Sends a request, and checks the reply.
async fn send(
    client: &WorkloadClient,
    observations: &Mutex<SchedulerObservations>,
    request: SchedulerCall,
) -> Option<SchedulerReply> {
    let lock = || observations.lock().ignore_poison();
    let (timestamps, safe_point) = {
        let observations = lock();
        (observations.timestamps.last(), observations.safe_point)
    };
    let reply = client.kv.call_scheduler(request).await.ok()?;
    let mut observations = lock();
    observations.answers += 1;
    let violation = match (request, reply) {
        (SchedulerCall::Timestamps(count), SchedulerReply::Last(last)) => {
            observations.timestamps.add(last, count, timestamps)
        }
        // Ids need not be ordered.
        (SchedulerCall::Ids(count), SchedulerReply::Last(last)) => {
            observations.ids.add(last, count, 0)
        }
        (SchedulerCall::AdvanceSafePoint(to), SchedulerReply::SafePoint(at)) => {
            let floor = safe_point.max(to);
            observations.safe_point = observations.safe_point.max(at);
            (at < floor).then(|| format!("the safe point went back from {floor} to {at}"))
        }
        _ => None,
    };
    observations.violation = observations.violation.take().or(violation);
    Some(reply)
}

impl Workload for SchedulerWorkload {
    fn name(&self) -> &'static str {
        "schedule"
    }

    fn clients(&self) -> u64 {
        5
    }

    fn client(&self, mut client: WorkloadClient) -> ClientTask {
        let observations = self.observations.clone();
        let is_stopped = self.is_stopped.clone();
        Box::pin(async move {
            while !is_stopped.load(Ordering::Relaxed) {
                let roll = client.rng.number(0..100);
                let request = match roll {
                    0 if client.rng.index(16) == 0 => SchedulerCall::PrepareTransfer,
                    0..70 => SchedulerCall::Timestamps(1 + client.rng.number(0..100) as u32),
                    70..80 => SchedulerCall::Ids(1 + client.rng.number(0..400) as u32),
                    80..90 => {
                        let before = observations.lock().ignore_poison().safe_point;
                        // Also earlier timestamps, which must have no effect.
                        SchedulerCall::AdvanceSafePoint(
                            (before + client.rng.number(0..20)).saturating_sub(5),
                        )
                    }
                    _ => {
                        let mut observations = observations.lock().ignore_poison();
                        observations.version += 1;
                        SchedulerCall::ReportRegion(observations.version)
                    }
                };
                send(&client, &observations, request).await;
                let pause = client.rng.duration(&PAUSE);
                client.clock.sleep(pause).await;
            }
        })
    }

    fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    fn has_failed(&self) -> bool {
        self.observations().violation.is_some()
    }

    /// Reports the newest version of the region, followed by a delayed report of the previous one.
    fn verify(&self, client: WorkloadClient) -> ClientTask {
        let observations = self.observations.clone();
        Box::pin(async move {
            let newest = observations.lock().ignore_poison().version + 1;
            let retry = async |request: SchedulerCall| loop {
                if let Some(reply) = send(&client, &observations, request).await {
                    return reply;
                }
                client.clock.sleep(super::RETRY_PAUSE).await;
            };
            for request in [
                SchedulerCall::Timestamps(1),
                SchedulerCall::Ids(1),
                SchedulerCall::AdvanceSafePoint(0),
            ] {
                retry(request).await;
            }
            loop {
                retry(SchedulerCall::ReportRegion(newest)).await;
                retry(SchedulerCall::ReportRegion(newest - 1)).await;
                match retry(SchedulerCall::GetRegion).await {
                    SchedulerReply::Version(Some(found)) if found == newest => return,
                    // Another member leads now and has not received a report yet.
                    SchedulerReply::Version(None) => {}
                    found => {
                        let violation = format!(
                            "the scheduler returned {found:?} instead of region version {newest}"
                        );
                        let mut observations = observations.lock().ignore_poison();
                        observations.violation = Some(violation);
                        return;
                    }
                }
            }
        })
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        let observations = self.observations();
        match &observations.violation {
            Some(violation) => Err(violation.clone().into()),
            None => Ok(format!(
                "{} answers, {} batches of timestamps and {} of ids",
                observations.answers,
                observations.timestamps.batches.len(),
                observations.ids.batches.len()
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_or_late_numbers_are_detected() {
        let mut ranges = AllocatedRanges::default();
        assert_eq!(ranges.add(10, 5, 0), None);
        assert_eq!(ranges.add(20, 5, 10), None);
        assert_eq!(
            ranges.add(5, 5, 0),
            None,
            "the request was sent before the other batch was received"
        );
        assert!(ranges.add(12, 3, 0).is_some_and(|violation| violation.contains("6 to 10 before")));
        assert!(ranges.add(15, 3, 20).is_some_and(|violation| violation.contains("after 20")));
        assert!(
            ranges.add(30, 12, 20).is_some_and(|violation| violation.contains("16 to 20 before"))
        );
    }
}
