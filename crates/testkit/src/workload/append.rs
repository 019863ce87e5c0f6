//! Workload in which each client writes a list of its own, key by key, and reads it back.
//!
//! With equal probability a client writes its next key, retrying until it is acknowledged, or reads
//! its whole list. The list must be exactly as written: no key missing, duplicated or out of order,
//! and no old value. At the end all lists are read once more and deleted.
//!
//! Covers INV-durable, and INV-linearizable for range reads: while a region splits or moves, a scan
//! of a list is complete or refused, never truncated.

use std::error::Error;
use std::fmt;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kiva_base::{IgnorePoison, Key};

use super::{ClientTask, OpError, Workload, WorkloadClient};
use crate::check::Value;
use crate::script::format_bytes;
use crate::sim::Probability;

/// Options of the workload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// Number of clients.
    pub clients: u64,
    /// Maximum number of keys per client.
    pub keys_max: u64,
    /// Number of the first key. Must differ between iterations on the same cluster: a delayed
    /// duplicate of an earlier iteration must not appear in a later list.
    pub first: u64,
    /// Pause between two operations.
    pub pause: Range<Duration>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            clients: 5,
            keys_max: 10_000,
            first: 0,
            pause: Duration::ZERO..Duration::from_millis(40),
        }
    }
}

/// Workload of clients that append to their own lists.
pub struct Append {
    options: Options,
    shared: Arc<Shared>,
}

struct Shared {
    is_stopped: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    lists: Vec<ClientList>,
    reads: u64,
    failure: Option<ListMismatch>,
}

/// Expected state of one client's list.
#[derive(Clone, Default)]
struct ClientList {
    /// Acknowledged pairs, in order.
    written: Vec<KeyValue>,
    /// Pair of an unacknowledged write; may exist.
    undetermined: Option<KeyValue>,
    /// Keys written more than once: a delayed attempt may restore the key after its deletion.
    retried: Vec<Key>,
}

type KeyValue = (Key, Value);

impl Append {
    /// Creates the workload.
    pub fn new(options: Options) -> Self {
        let lists = vec![ClientList::default(); options.clients as usize];
        let state = Mutex::new(State { lists, ..State::default() });
        Self { options, shared: Arc::new(Shared { is_stopped: AtomicBool::new(false), state }) }
    }

    fn range(&self, client: u64) -> Range<Key> {
        // In ASCII the dot follows the dash, so the range contains all numbers.
        key(client, self.options.first)..Key::from(format!("append-{client}."))
    }
}

fn key(client: u64, number: u64) -> Key {
    Key::from(format!("append-{client}-{number:08}"))
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().ignore_poison()
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Compares a scan with the expected list of a client.
    fn check_read(&self, client: u64, found: &[KeyValue]) {
        let mut state = self.lock();
        state.reads += 1;
        let list = &state.lists[client as usize];
        let mismatch =
            difference(&list.written, list.undetermined.as_ref(), found).map(|position| {
                let written = list.written.get(position).cloned();
                ListMismatch { client, position, written, found: found.get(position).cloned() }
            });
        self.fail(&mut state, mismatch);
    }

    fn fail(&self, state: &mut State, mismatch: Option<ListMismatch>) {
        if let (None, Some(mismatch)) = (&state.failure, mismatch) {
            state.failure = Some(mismatch);
            self.is_stopped.store(true, Ordering::Relaxed);
        }
    }
}

/// Returns the first position at which a list differs from the expected one.
fn difference(
    written: &[KeyValue],
    undetermined: Option<&KeyValue>,
    found: &[KeyValue],
) -> Option<usize> {
    let known = written.iter().zip(found).position(|(written, found)| written != found);
    known.or_else(|| match found.get(written.len()..) {
        None => Some(found.len()),
        Some([]) => None,
        Some([only]) if Some(only) == undetermined => None,
        Some(_) => Some(written.len()),
    })
}

impl Workload for Append {
    fn name(&self) -> &'static str {
        "append"
    }

    fn clients(&self) -> u64 {
        self.options.clients
    }

    fn client(&self, mut client: WorkloadClient) -> ClientTask {
        let shared = Arc::clone(&self.shared);
        let options = self.options.clone();
        let range = self.range(client.number);
        Box::pin(async move {
            let mut next = options.first;
            while next < options.first + options.keys_max && !shared.is_stopped() {
                if client.rng.happens(Probability::percent(50)) {
                    write(&client, &shared, next).await;
                    next += 1;
                } else if let Ok(found) = client.kv.scan(range.clone(), usize::MAX).await {
                    shared.check_read(client.number, &found);
                }
                let pause = client.rng.duration(&options.pause);
                client.clock.sleep(pause).await;
            }
        })
    }

    fn stop(&self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
    }

    fn has_failed(&self) -> bool {
        self.shared.lock().failure.is_some()
    }

    fn verify(&self, client: WorkloadClient) -> ClientTask {
        let shared = Arc::clone(&self.shared);
        let ranges: Vec<_> = (0..self.options.clients).map(|number| self.range(number)).collect();
        Box::pin(async move {
            for (number, range) in ranges.into_iter().enumerate() {
                verify(&client, &shared, number as u64, range).await;
            }
        })
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        let state = self.shared.lock();
        if let Some(mismatch) = &state.failure {
            return Err(Box::new(mismatch.clone()));
        }
        let keys: usize = state.lists.iter().map(|list| list.written.len()).sum();
        let retried: usize = state.lists.iter().map(|list| list.retried.len()).sum();
        Ok(format!("complete: {keys} keys, {retried} retried, {} reads", state.reads))
    }
}

/// Writes one key, retrying until it is acknowledged or the workload stops.
async fn write(client: &WorkloadClient, shared: &Shared, number: u64) {
    let index = client.number as usize;
    let key = key(client.number, number);
    let pair = (key.clone(), Value::from(format!("x {} {number} y", client.number)));
    let mut is_first = true;
    // The write counts as undetermined from now on, even if this future is dropped.
    shared.lock().lists[index].undetermined = Some(pair.clone());
    loop {
        match client.kv.put(key.clone(), pair.1.clone()).await {
            Ok(()) => {
                let list = &mut shared.lock().lists[index];
                list.undetermined = None;
                list.written.push(pair);
                return;
            }
            // A refused attempt has no effect; only earlier attempts may have.
            Err(OpError::Refused) => {}
            Err(OpError::Unknown) if is_first => {
                is_first = false;
                shared.lock().lists[index].retried.push(key.clone());
            }
            Err(OpError::Unknown) => {}
        }
        if shared.is_stopped() {
            if is_first {
                shared.lock().lists[index].undetermined = None;
            }
            return;
        }
        client.clock.sleep(super::RETRY_PAUSE).await;
    }
}

/// Reads a list back, deletes it, and checks that it is gone.
async fn verify(client: &WorkloadClient, shared: &Shared, number: u64, range: Range<Key>) {
    let scan = || client.kv.scan(range.clone(), usize::MAX);
    let found = client.retry(scan).await;
    shared.check_read(number, &found);
    for (key, _) in found {
        client.retry(|| client.kv.delete(key.clone())).await;
    }
    let left = client.retry(scan).await;
    let mut state = shared.lock();
    let ClientList { undetermined, retried, .. } = &state.lists[number as usize];
    let may_reappear = |key: &Key| {
        retried.contains(key)
            || undetermined.as_ref().is_some_and(|(undetermined_key, _)| undetermined_key == key)
    };
    let unexpected = left.into_iter().find(|(key, _)| !may_reappear(key));
    let mismatch = unexpected.map(|found| ListMismatch {
        client: number,
        position: 0,
        written: None,
        found: Some(found),
    });
    shared.fail(&mut state, mismatch);
}

/// Difference between a list and the writes of its client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListMismatch {
    /// Client that owns the list.
    pub client: u64,
    /// Position in the list, from zero.
    pub position: usize,
    /// Expected pair.
    pub written: Option<(Key, Value)>,
    /// Pair found.
    pub found: Option<(Key, Value)>,
}

impl fmt::Display for ListMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let format_pair = |pair: &Option<KeyValue>| match pair {
            Some((key, value)) => {
                format!("{} = {}", format_bytes(key.as_bytes()), format_bytes(value))
            }
            None => "no key".into(),
        };
        let Self { client, position, written, found } = self;
        write!(
            f,
            "the list of client {client} has {} at position {position}, expected {}",
            format_pair(found),
            format_pair(written)
        )
    }
}

impl Error for ListMismatch {}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(numbers: &[u64]) -> Vec<KeyValue> {
        numbers.iter().map(|&number| (key(1, number), Value::from(number.to_string()))).collect()
    }

    #[test]
    fn a_list_must_match_its_writes() {
        let written = list(&[0, 1, 2]);
        let undetermined = list(&[3]);
        let position = |found: &[u64]| difference(&written, undetermined.first(), &list(found));
        assert_eq!(position(&[0, 1, 2]), None);
        assert_eq!(position(&[0, 1, 2, 3]), None, "an unacknowledged write may exist");
        assert_eq!(position(&[0, 1]), Some(2), "the last key is missing");
        assert_eq!(position(&[0, 2]), Some(1), "a key is missing in the middle");
        assert_eq!(position(&[1, 0, 2]), Some(0), "two keys are out of order");
        assert_eq!(position(&[0, 1, 1, 2]), Some(2), "a key is duplicated");
        assert_eq!(position(&[0, 1, 2, 4]), Some(3), "an unknown key follows");
        assert_eq!(
            position(&[0, 1, 2, 3, 4]),
            Some(3),
            "two keys follow, and one write is unacknowledged"
        );
        assert_eq!(position(&[]), Some(0), "all keys are missing");
    }
}
