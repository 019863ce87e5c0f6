//! Apply queue during a write stall of the engine.
//!
//! A stalled engine blocks its writers, and a blocked loop misses its ticks: its leaders are
//! replaced by stores under the same load. So applying pauses before the engine stalls, and
//! everything else continues. The queue is durable and bounded: regions share a budget for entries
//! that are not applied yet, and the rest stays in the log.

use std::collections::VecDeque;

use kiva_engine::Health;

use crate::knobs::APPLY_HEALTH_CHECK_BYTES;
use crate::message::{ApplyMsg, BackgroundTask};

/// Queue of engine work, in order.
#[derive(Default)]
pub(crate) struct ApplyQueue {
    waiting: VecDeque<EngineWork>,
}

/// An item of the queue.
pub(crate) enum EngineWork {
    /// Messages for [`super::ApplyLoop::handle`].
    Apply(Vec<ApplyMsg>),
    /// A background task, to start after all earlier items are applied.
    Task(BackgroundTask),
}

impl ApplyQueue {
    /// Adds the work of an iteration.
    pub(crate) fn push(&mut self, apply: Vec<ApplyMsg>, tasks: Vec<BackgroundTask>) {
        if !apply.is_empty() {
            self.waiting.push_back(EngineWork::Apply(apply));
        }
        self.waiting.extend(tasks.into_iter().map(EngineWork::Task));
    }

    /// Returns true if the queue is empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the next item, small enough for an engine of this health, or `None` if the queue is
    /// empty or the engine is about to stall. The health has to be checked again for every item.
    pub(crate) fn next(&mut self, health: Health) -> Option<EngineWork> {
        // A failed engine reports its error on the next write.
        if health == Health::Slowdown {
            return None;
        }
        let mut next = self.waiting.pop_front()?;
        if let EngineWork::Apply(messages) = &mut next {
            let mut size = 0;
            let is_full = |message: &ApplyMsg| {
                let is_first = size == 0;
                size += size_of(message).max(1);
                !is_first && APPLY_HEALTH_CHECK_BYTES.is_exceeded(size)
            };
            if let Some(end) = messages.iter().position(is_full) {
                let rest = messages.split_off(end);
                self.waiting.push_front(EngineWork::Apply(rest));
            }
        }
        Some(next)
    }
}

fn size_of(message: &ApplyMsg) -> usize {
    match message {
        ApplyMsg::Entries { entries, .. } => entries.size(),
        // It causes a flush, however small it is.
        ApplyMsg::Patch(..) => APPLY_HEALTH_CHECK_BYTES.get(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use kiva_base::RegionId;
    use kiva_raft::{Entries, Entry, Index, Payload, Term};

    use super::*;
    use crate::message::EntryCompletions;

    fn entries(region: u64, size: usize) -> ApplyMsg {
        let payload = Payload::Command(Bytes::from(vec![0; size]));
        let entry = Entry { index: Index(1), term: Term(1), payload };
        let entries: Entries = [entry].into_iter().collect();
        let region = RegionId::new(region).expect("not zero");
        ApplyMsg::Entries { region, entries, completions: EntryCompletions::new() }
    }

    fn regions(work: Option<EngineWork>) -> Vec<u64> {
        let Some(EngineWork::Apply(messages)) = work else { return Vec::new() };
        let region = |message: &ApplyMsg| match message {
            ApplyMsg::Entries { region, .. } | ApplyMsg::Remove(region) => region.get(),
            _ => 0,
        };
        messages.iter().map(region).collect()
    }

    #[test]
    fn a_large_batch_is_applied_in_parts_and_in_order() {
        let half = APPLY_HEALTH_CHECK_BYTES.get() / 2;
        let mut queue = ApplyQueue::default();
        let last = ApplyMsg::Remove(RegionId::new(4).expect("not zero"));
        queue.push(vec![entries(1, half), entries(2, half + 1), entries(3, 9), last], vec![]);
        queue.push(vec![entries(5, 3 * half)], vec![]);
        assert_eq!(regions(queue.next(Health::Good)), [1]);
        assert!(regions(queue.next(Health::Slowdown)).is_empty());
        assert_eq!(regions(queue.next(Health::Good)), [2, 3, 4]);
        assert_eq!(regions(queue.next(Health::Poisoned)), [5]);
        assert!(queue.next(Health::Good).is_none());
    }
}
