//! Limit on the incoming connections of a process, so that its engines keep their file descriptors.
//!
//! A connection starts as a newcomer, and gets its place by its first call:
//!
//! | first call | place |
//! |---|---|
//! | none yet, a probe, or any without a certificate | none: the oldest makes room for others |
//! | of a client | one of the clients' places; without a free one its calls are refused |
//! | of a node | one of the reserve, which clients cannot take |
//!
//! So idle connections lock nobody out, and a store reaches its peers however many clients they
//! have.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};

use kiva_base::IgnorePoison;
use tokio::sync::Notify;

use crate::limits::{ANONYMOUS_CONNECTIONS_MAX, CONNECTIONS_MAX};
use crate::resources;

/// Open connections of all ports of this process.
pub(super) static PROCESS: LazyLock<Arc<ConnectionTable>> =
    LazyLock::new(|| ConnectionTable::new(resources::client_connections_max));

/// Open connections by their place.
pub(super) struct ConnectionTable {
    /// Source of the most places that clients can have. The limit of open files may change at any
    /// time.
    clients_max: fn() -> usize,
    /// Setting for the number of these places.
    configured: AtomicU32,
    places: Mutex<ConnectionPlaces>,
}

#[derive(Default)]
struct ConnectionPlaces {
    open: usize,
    clients: usize,
    next_number: u64,
    /// Connections without a place, the oldest first, each with the signal that closes it.
    newcomers: BTreeMap<u64, Arc<Notify>>,
    /// The same for those without a certificate.
    anonymous: BTreeMap<u64, Arc<Notify>>,
}

/// Sender of a call, as far as it determines the place of its connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CallerKind {
    Probe,
    Client,
    Node,
}

/// Entry of one connection, removed on drop.
pub(super) struct ConnectionSlot {
    table: Arc<ConnectionTable>,
    number: u64,
    eviction: Arc<Notify>,
    has_place: AtomicBool,
    is_client: AtomicBool,
}

impl ConnectionTable {
    pub(super) fn new(clients_max: fn() -> usize) -> Arc<Self> {
        Arc::new(Self { clients_max, configured: CONNECTIONS_MAX.into(), places: Mutex::default() })
    }

    /// Sets the number of the clients' places. Warns if the limit of open files allows fewer than
    /// an operator has asked for.
    pub(super) fn configure(&self, places: u32) {
        let is_new = self.configured.swap(places, Ordering::Relaxed) != places;
        if is_new && self.clients_max() < places as usize {
            tracing::warn!(
                "`max-connections` is {places}, but the limit of open files leaves room for {}: \
                 raise it (`ulimit -n`, or `LimitNOFILE` of systemd)",
                self.clients_max()
            );
        }
    }

    /// Returns the number of the clients' places.
    pub(super) fn clients_max(&self) -> usize {
        (self.clients_max)().min(self.configured.load(Ordering::Relaxed) as usize)
    }

    /// Enters a new connection; `None` if there is no room for it.
    pub(super) fn open(self: &Arc<Self>) -> Option<ConnectionSlot> {
        let clients_max = self.clients_max();
        let mut places = self.places();
        // A closed connection keeps its descriptor for a moment, so room is made ahead of time.
        if places.open >= clients_max + clients_max / 8
            && let Some((_, oldest)) =
                places.anonymous.pop_first().or_else(|| places.newcomers.pop_first())
        {
            oldest.notify_one();
        }
        if places.open >= clients_max + clients_max / 4 {
            return None;
        }
        let number = places.next_number;
        let eviction = Arc::<Notify>::default();
        places.next_number += 1;
        places.open += 1;
        places.newcomers.insert(number, eviction.clone());
        let has_place = AtomicBool::new(false);
        let is_client = AtomicBool::new(false);
        Some(ConnectionSlot { table: self.clone(), number, eviction, has_place, is_client })
    }

    fn places(&self) -> MutexGuard<'_, ConnectionPlaces> {
        self.places.lock().ignore_poison()
    }
}

impl ConnectionSlot {
    /// Notes that the peer has no certificate, and closes the oldest such connection if there are
    /// too many.
    pub(super) fn mark_anonymous(&self) {
        let mut places = self.table.places();
        if let Some(eviction) = places.newcomers.remove(&self.number) {
            places.anonymous.insert(self.number, eviction);
        }
        if places.anonymous.len() > ANONYMOUS_CONNECTIONS_MAX
            && let Some((_, oldest)) = places.anonymous.pop_first()
        {
            oldest.notify_one();
        }
    }

    /// Gives the connection the place that a call needs. Fails with the number of the clients'
    /// places if all are taken.
    pub(super) fn on_call(&self, caller: impl FnOnce() -> CallerKind) -> Result<(), usize> {
        if self.has_place.load(Ordering::Relaxed) {
            return Ok(());
        }
        let caller = caller();
        if caller == CallerKind::Probe {
            return Ok(());
        }
        let clients_max = self.table.clients_max();
        let mut places = self.table.places();
        if caller == CallerKind::Client {
            if places.clients >= clients_max {
                return Err(clients_max);
            }
            places.clients += 1;
            self.is_client.store(true, Ordering::Relaxed);
        }
        places.newcomers.remove(&self.number);
        self.has_place.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Resolves when a connection has to make room for another one.
pub(super) async fn evicted(slot: Option<&ConnectionSlot>) {
    match slot {
        Some(slot) => slot.eviction.notified().await,
        None => pending().await,
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let mut places = self.table.places();
        places.open -= 1;
        places.clients -= usize::from(*self.is_client.get_mut());
        places.newcomers.remove(&self.number);
        places.anonymous.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn is_evicted(slot: &ConnectionSlot) -> bool {
        evicted(Some(slot)).now_or_never().is_some()
    }

    #[test]
    fn clients_leave_room_for_nodes_and_probes() {
        let table = ConnectionTable::new(|| 16);
        let mut clients: Vec<_> = (0..16).map(|_| table.open().unwrap()).collect();
        assert!(clients.iter().all(|slot| slot.on_call(|| CallerKind::Client).is_ok()));
        let late = table.open().unwrap();
        assert_eq!(late.on_call(|| CallerKind::Client), Err(16));
        assert_eq!(late.on_call(|| CallerKind::Probe), Ok(()));
        let node = table.open().unwrap();
        assert_eq!(node.on_call(|| CallerKind::Node), Ok(()));
        clients.pop();
        assert_eq!(late.on_call(|| CallerKind::Client), Ok(()));
    }

    #[test]
    fn the_oldest_connection_without_a_call_makes_room() {
        let table = ConnectionTable::new(|| 16);
        let mut all: Vec<_> = (0..18).map(|_| table.open().unwrap()).collect();
        all[0].on_call(|| CallerKind::Client).unwrap();
        all[1].on_call(|| CallerKind::Node).unwrap();
        all.extend([table.open().unwrap(), table.open().unwrap()]);
        let closed: Vec<_> = (0..all.len()).filter(|&at| is_evicted(&all[at])).collect();
        assert_eq!(closed, [2, 3]);
        assert!(table.open().is_none(), "they still have their descriptors");
        all.remove(2);
        assert!(table.open().is_some());
    }

    #[test]
    fn connections_without_a_certificate_displace_each_other() {
        let table = ConnectionTable::new(|| 10_000);
        let idle = table.open().unwrap();
        let all: Vec<_> = (0..=ANONYMOUS_CONNECTIONS_MAX).map(|_| table.open().unwrap()).collect();
        for slot in &all {
            slot.mark_anonymous();
        }
        let closed: Vec<_> = (0..all.len()).filter(|&at| is_evicted(&all[at])).collect();
        assert_eq!((closed, is_evicted(&idle)), (vec![0], false));
    }
}
