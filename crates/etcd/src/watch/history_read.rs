//! One step of unsynced watches through the history, which can run on any thread.

use std::collections::BTreeSet;
use std::sync::Arc;

use prost::Message;

use super::index::RangeIndex;
use crate::error::EtcdResult;
use crate::flaw::EtcdFlaw;
use crate::limits::ITEM_OVERHEAD;
use crate::member::Options;
use crate::pb::Event;
use crate::view::MvccView;

/// Read of the events from a revision on.
pub(super) struct HistoryRead {
    pub(super) view: MvccView,
    pub(super) from: i64,
    pub(super) with_previous: bool,
}

/// Watched events of some revisions.
pub(super) struct PastEvents {
    pub(super) events: Vec<Arc<Event>>,
    /// The last of these revisions.
    pub(super) last: i64,
    /// Revision of the view.
    pub(super) revision: i64,
}

impl HistoryRead {
    /// Reads the events of the `unsynced` watches among those of an index.
    pub(super) fn run(
        &self,
        index: &mut RangeIndex<BTreeSet<i64>>,
        unsynced: &BTreeSet<i64>,
        options: &Options,
    ) -> EtcdResult<PastEvents> {
        let revision = self.view.state.revision;
        let mut events = Vec::new();
        let mut size = 0;
        let mut current = self.from;
        let mut last = revision;
        self.view.changes(self.from, |change| {
            let may_end =
                change.revision > current || options.flaws.has(EtcdFlaw::RevisionSplitInCatchUp);
            if size >= options.watch_step_size && may_end {
                last = current;
                return Ok(false);
            }
            current = change.revision;
            size += change.encoded_len();
            if index.containing(&change.key).any(|ids| !ids.is_disjoint(unsynced)) {
                let event = self.view.event(&change, self.with_previous)?;
                size += event.encoded_len() + ITEM_OVERHEAD;
                events.push(Arc::new(event));
            }
            Ok(true)
        })?;
        Ok(PastEvents { events, last, revision })
    }
}
