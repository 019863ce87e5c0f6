//! Guarantees of watches.

use std::collections::BTreeMap;

use kiva_etcd::pb::watch_create_request::FilterType;
use kiva_etcd::pb::{Event, EventType, WatchCreateRequest, WatchResponse};
use kiva_etcd::watch::NO_WATCH;

use super::{Checked, EtcdHistory, model, revision_of};

/// Messages of one watch stream.
///
/// Each response must have all events of its watch from the previous one up to a whole revision.
/// That covers order, uniqueness, atomicity and the lack of gaps; a resumed watch is a new one with
/// a start. A progress response must follow all events up to its revision, and precede all others.
#[derive(Default)]
pub struct StreamLog {
    /// Requests by the id of their watch.
    pub watches: BTreeMap<i64, WatchCreateRequest>,
    /// Responses, with their fragments joined.
    pub responses: Vec<WatchResponse>,
}

impl StreamLog {
    pub(super) fn check(&self, history: &EtcdHistory) -> Checked {
        // First revision that each open watch has not got.
        let mut positions = BTreeMap::new();
        let mut seen = 1;
        for response in &self.responses {
            self.check_response(history, response, &mut positions, seen)
                .map_err(|violation| format!("{violation}: {response:?} of {:?}", self.watches))?;
            seen = seen.max(response.header.unwrap_or_default().revision);
        }
        Ok(())
    }

    fn check_response(
        &self,
        history: &EtcdHistory,
        response: &WatchResponse,
        positions: &mut BTreeMap<i64, i64>,
        seen: i64,
    ) -> Checked {
        let id = response.watch_id;
        let revision = response.header.ok_or("no header")?.revision;
        if response.created {
            let start = self.watches.get(&id).ok_or("a refused watch")?.start_revision;
            positions.insert(id, if start == 0 { revision + 1 } else { start });
            return Ok(());
        }
        if id != NO_WATCH && !positions.contains_key(&id) {
            return Err("a response for no open watch".to_owned());
        }
        if response.canceled {
            let position = positions.remove(&id);
            let compacted = response.compact_revision;
            let is_right = position < Some(compacted) && compacted <= history.compaction_requested;
            return if is_right || compacted == 0 {
                Ok(())
            } else {
                Err("wrong cancel".to_owned())
            };
        }
        let last = response.events.last().map_or(revision, revision_of);
        if last > revision || (response.events.is_empty() && revision < seen) {
            return Err(format!("the revision is too low after {seen}"));
        }
        for (id, position) in positions.iter_mut().filter(|it| id == NO_WATCH || *it.0 == id) {
            let request = &self.watches[id];
            let all = (*position..=last).flat_map(|revision| history.events(revision));
            let expected: Vec<_> = all.filter(|event| is_watched(request, event)).collect();
            let is_same = |(expected, found): (&&Event, &Event)| {
                let previous = expected.prev_kv.as_ref().filter(|_| request.prev_kv);
                let is_compacted = revision_of(found) <= history.compaction_requested;
                (expected.r#type, &expected.kv) == (found.r#type, &found.kv)
                    && (found.prev_kv.as_ref() == previous
                        || (found.prev_kv.is_none() && is_compacted))
            };
            if expected.len() != response.events.len()
                || !expected.iter().zip(&response.events).all(is_same)
            {
                let revisions: Vec<_> = expected.into_iter().map(revision_of).collect();
                return Err(format!("watch {id} at {position} expects events of {revisions:?}"));
            }
            *position = (last + 1).max(*position);
        }
        Ok(())
    }
}

fn is_watched(request: &WatchCreateRequest, event: &Event) -> bool {
    let filter = match event.r#type() {
        EventType::Put => FilterType::Noput,
        EventType::Delete => FilterType::Nodelete,
    };
    !request.filters.contains(&filter.into())
        && event.kv.iter().all(|it| model::covers(&request.key, &request.range_end, &it.key))
}
