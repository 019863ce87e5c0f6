//! Handover: a store that has lost the scheduler finds the stores that have not.
//!
//! Its leaders keep their majorities, but can neither acknowledge commits nor report their regions.
//! It cannot tell its own broken link from a failed scheduler, and in that case a leader transfer
//! would only add a pause. So it asks:
//!
//! ```text
//!   store without the scheduler ── Request ──▶ store that shares a region
//!                               ◀── Offer ──── if it reaches the scheduler
//! ```
//!
//! An offer has a timestamp of the scheduler, which confirms the commits that are written already.

use std::collections::BTreeMap;

use kiva_base::{IgnorePoison, StoreId, Timestamp};

use crate::sync::{Mutex, MutexGuard};

/// Message of a handover.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HandoverMsg {
    /// Asks for an offer.
    Request,
    /// Offers to lead, with the newest timestamp that the sender has from the scheduler.
    Offer(Timestamp),
}

/// Offer of this store, and those of others.
#[derive(Default)]
pub struct HandoverOffers(Mutex<State>);

#[derive(Default)]
struct State {
    own: Option<Timestamp>,
    received: BTreeMap<StoreId, Timestamp>,
}

impl HandoverOffers {
    /// Sets the answer to requests; `None` leaves them unanswered.
    pub fn set_own(&self, offer: Option<Timestamp>) {
        self.state().own = offer;
    }

    /// Takes the offers that have arrived since the last call.
    pub fn take_received(&self) -> BTreeMap<StoreId, Timestamp> {
        std::mem::take(&mut self.state().received)
    }

    /// Handles a message of another store, and returns the reply.
    pub(crate) fn on_message(&self, from: StoreId, message: HandoverMsg) -> Option<HandoverMsg> {
        match message {
            HandoverMsg::Request => self.state().own.map(HandoverMsg::Offer),
            HandoverMsg::Offer(newest) => {
                self.state().received.insert(from, newest);
                None
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().ignore_poison()
    }
}
