//! Order in which streams get their turn when the socket or the peer's window is the bottleneck.
//!
//! Bulk transfers take turns. A small message, such as the renewal of a lease, overtakes them:
//! behind a hundred of them it would wait for seconds on a slow link.

use std::collections::VecDeque;

use crate::limits::SMALL_TURNS_MAX;

/// Ids of blocked streams. They may be stale.
#[derive(Default)]
pub(crate) struct SendQueue {
    small: VecDeque<u32>,
    bulk: VecDeque<u32>,
    /// Turns of small messages since the last one of a bulk transfer.
    small_turns: u32,
}

impl SendQueue {
    pub(crate) fn len(&self) -> usize {
        self.small.len() + self.bulk.len()
    }

    pub(crate) fn push_small(&mut self, id: u32) {
        self.small.push_back(id);
    }

    pub(crate) fn push_bulk(&mut self, id: u32) {
        self.bulk.push_back(id);
    }

    pub(crate) fn pop(&mut self) -> Option<u32> {
        if !self.small.is_empty() && (self.small_turns < SMALL_TURNS_MAX || self.bulk.is_empty()) {
            self.small_turns = self.small_turns.saturating_add(1);
            return self.small.pop_front();
        }
        self.small_turns = 0;
        self.bulk.pop_front()
    }

    pub(crate) fn retain(&mut self, is_open: impl Fn(&u32) -> bool) {
        self.small.retain(&is_open);
        self.bulk.retain(&is_open);
    }
}
