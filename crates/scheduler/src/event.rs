//! Latest events of the cluster, for an operator who wants to know what has happened.
//!
//! The event of a change is saved in one batch with the change. No event has keys, values or
//! secrets.

mod describe;

use std::collections::{BTreeSet, VecDeque};

pub(crate) use describe::{describe, name_of};

use crate::limits::{EVENT_MERGE_MS, EVENT_TEXT_MAX, EVENTS_MAX};

/// Something that has happened.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterEvent {
    /// Sequence number. A new record overwrites the oldest one.
    pub number: u64,
    /// Cluster time in Unix milliseconds.
    pub time_ms: u64,
    /// Stable name for scripts, such as `node_lost`.
    pub kind: String,
    /// Node, setting or other thing that it concerns, such as `store 3`.
    pub subject: String,
    /// Description, which continues the subject.
    pub text: String,
    /// Number of equal events in a row, of which the time is that of the first.
    pub count: u64,
}

impl ClusterEvent {
    /// Creates an event that has yet to get its number and time.
    pub(crate) fn new(kind: &str, subject: &str, text: &str) -> Self {
        let cut = |text: &str| text.chars().take(EVENT_TEXT_MAX).collect();
        let kind = kind.to_owned();
        Self { number: 0, time_ms: 0, kind, subject: cut(subject), text: cut(text), count: 1 }
    }

    fn is_repeated_by(&self, other: &Self, time_ms: u64) -> bool {
        (&self.kind, &self.subject, &self.text) == (&other.kind, &other.subject, &other.text)
            && time_ms.saturating_sub(self.time_ms) < EVENT_MERGE_MS
    }
}

/// State of a node whose beginning and end are events, each with its kind and its text.
pub(crate) struct NodeTrouble {
    pub(crate) begin: [&'static str; 2],
    pub(crate) end: [&'static str; 2],
}

/// Latest events, the oldest first.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct EventLog(VecDeque<ClusterEvent>);

impl EventLog {
    /// Inserts or replaces an event, in any order.
    pub fn put(&mut self, event: ClusterEvent) {
        match self.0.binary_search_by_key(&event.number, |it| it.number) {
            Ok(place) => self.0[place] = event,
            Err(place) => self.0.insert(place, event),
        }
        if self.0.len() as u64 > EVENTS_MAX {
            self.0.pop_front();
        }
    }

    /// Iterates over the events, the oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &ClusterEvent> {
        self.0.iter()
    }

    /// Returns the records that add events to the log. A repetition only counts.
    pub(crate) fn records_for(&self, events: Vec<ClusterEvent>, time_ms: u64) -> Vec<ClusterEvent> {
        let mut records = Vec::<ClusterEvent>::new();
        for event in events {
            let last = records.last().or(self.0.back());
            let record = match last.filter(|it| it.is_repeated_by(&event, time_ms)) {
                Some(last) => ClusterEvent { count: last.count + event.count, ..last.clone() },
                None => {
                    ClusterEvent { number: last.map_or(0, |it| it.number + 1), time_ms, ..event }
                }
            };
            records.pop_if(|it| it.number == record.number);
            records.push(record);
        }
        records
    }

    /// Returns the subjects for which a trouble has begun and not ended.
    pub(crate) fn subjects_in(&self, trouble: &NodeTrouble) -> BTreeSet<&str> {
        let mut subjects = BTreeSet::new();
        for event in &self.0 {
            if event.kind == trouble.begin[0] {
                subjects.insert(event.subject.as_str());
            } else if event.kind == trouble.end[0] {
                subjects.remove(event.subject.as_str());
            }
        }
        subjects
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(log: &mut EventLog, texts: &[&str], time_ms: u64) {
        let events = texts.iter().map(|text| ClusterEvent::new("kind", "subject", text));
        for record in log.records_for(events.collect(), time_ms) {
            log.put(record);
        }
    }

    #[test]
    fn repetitions_are_counted_for_a_while() {
        let mut log = EventLog::default();
        add(&mut log, &["a", "a", "b"], 0);
        add(&mut log, &["b", "b"], EVENT_MERGE_MS - 1);
        add(&mut log, &["b"], EVENT_MERGE_MS);
        let found = Vec::from_iter(log.iter().map(|it| (it.number, it.text.as_str(), it.count)));
        assert_eq!(found, [(0, "a", 2), (1, "b", 3), (2, "b", 1)]);
    }

    #[test]
    fn the_oldest_events_make_room() {
        let mut log = EventLog::default();
        for _ in 0..EVENTS_MAX {
            add(&mut log, &["a", "b"], 0);
        }
        assert!(log.iter().map(|it| it.number).eq(EVENTS_MAX..2 * EVENTS_MAX));
    }
}
