//! Workload of reads and writes on a few keys; every key must be linearizable.
//!
//! Covers INV-linearizable and INV-durable for single keys, and INV-at-most-once: a write that is
//! applied twice restores an old value, which has no explanation because every value is written
//! once.

use std::error::Error;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kiva_base::Key;

use super::{ClientTask, OpError, Workload, WorkloadClient};
use crate::check::{KvOp, ObservedReply, OpHistory, OpOutcome, Value, linearizable};

/// Options of the workload.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Options {
    /// Number of clients.
    pub clients: u64,
    /// Number of keys; few, so that operations conflict.
    pub keys: u64,
    /// Maximum number of operations per client.
    pub operations_max: u64,
    /// Pause between two operations.
    pub pause: Range<Duration>,
    /// Relative frequency of each kind of operation.
    pub mix: OperationMix,
}

/// Relative frequency of each kind of operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OperationMix {
    /// Weight of gets.
    pub get: u64,
    /// Weight of puts.
    pub put: u64,
    /// Weight of deletes.
    pub delete: u64,
    /// Weight of compare-and-swaps; most expect the value that the client saw last.
    pub compare_and_swap: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            clients: 5,
            keys: 4,
            operations_max: 10_000,
            pause: Duration::ZERO..Duration::from_millis(40),
            mix: OperationMix { get: 40, put: 30, delete: 8, compare_and_swap: 22 },
        }
    }
}

/// Workload of operations on single keys.
pub struct Register {
    options: Options,
    history: OpHistory,
    is_stopped: Arc<AtomicBool>,
}

impl Register {
    /// Creates the workload.
    pub fn new(options: Options) -> Self {
        Self { options, history: OpHistory::new(), is_stopped: Arc::default() }
    }

    /// Returns the history recorded so far.
    pub fn history(&self) -> &OpHistory {
        &self.history
    }

    fn new_client(&self, client: WorkloadClient) -> RegisterClient {
        let keys = self.options.keys as usize;
        RegisterClient {
            client,
            history: self.history.clone(),
            last_values: vec![None; keys],
            written: 0,
        }
    }
}

impl Workload for Register {
    fn name(&self) -> &'static str {
        "register"
    }

    fn clients(&self) -> u64 {
        self.options.clients
    }

    fn client(&self, client: WorkloadClient) -> ClientTask {
        let mut register_client = self.new_client(client);
        let options = self.options.clone();
        let is_stopped = Arc::clone(&self.is_stopped);
        Box::pin(async move {
            for _ in 0..options.operations_max {
                if is_stopped.load(Ordering::Relaxed) {
                    return;
                }
                register_client.run_operation(&options).await;
                let pause = register_client.client.rng.duration(&options.pause);
                register_client.client.clock.sleep(pause).await;
            }
        })
    }

    fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    /// Returns false: only the complete history can be checked.
    fn has_failed(&self) -> bool {
        false
    }

    fn verify(&self, client: WorkloadClient) -> ClientTask {
        let mut register_client = self.new_client(client);
        Box::pin(async move {
            for key in 0..register_client.last_values.len() {
                while !register_client.execute(key, KvOp::Get).await {
                    register_client.client.clock.sleep(super::RETRY_PAUSE).await;
                }
            }
        })
    }

    fn verdict(&self) -> Result<String, Box<dyn Error>> {
        let operations = self.history.operations();
        let checked = linearizable(&operations)?;
        let unknown = operations.iter().filter(|o| o.outcome == OpOutcome::Unknown).count();
        let refused = operations.iter().filter(|o| o.outcome == OpOutcome::Refused).count();
        Ok(format!("{checked}, {unknown} unknown, {refused} refused"))
    }
}

/// Client of the registers.
struct RegisterClient {
    client: WorkloadClient,
    history: OpHistory,
    /// Last known value of each key.
    last_values: Vec<Option<Value>>,
    written: u64,
}

impl RegisterClient {
    async fn run_operation(&mut self, options: &Options) {
        let key = self.client.rng.index(self.last_values.len());
        let OperationMix { get, put, delete, compare_and_swap } = options.mix;
        let roll = self.client.rng.number(0..get + put + delete + compare_and_swap);
        let op = if roll < get {
            KvOp::Get
        } else if roll < get + put {
            KvOp::Put(self.new_value())
        } else if roll < get + put + delete {
            KvOp::Delete
        } else {
            KvOp::CompareAndSwap { expected: self.last_values[key].clone(), new: self.new_value() }
        };
        self.execute(key, op).await;
    }

    /// Returns a value that is written only once.
    fn new_value(&mut self) -> Value {
        self.written += 1;
        Value::from(format!("{}.{}", self.client.number, self.written))
    }

    /// Executes and records an operation. Returns true when a reply arrived.
    async fn execute(&mut self, position: usize, op: KvOp) -> bool {
        let WorkloadClient { number, kv, clock, .. } = &self.client;
        let key = Key::from(format!("register-{position}"));
        let pending = self.history.invoke(*number, clock.now(), key.clone(), op.clone());
        let reply = match op.clone() {
            KvOp::Get => kv.get(key).await.map(ObservedReply::Got),
            KvOp::Put(value) => kv.put(key, value).await.map(|()| ObservedReply::Done),
            KvOp::Delete => kv.delete(key).await.map(|()| ObservedReply::Done),
            KvOp::CompareAndSwap { expected, new } => {
                let swap = kv.compare_and_swap(key, expected, new).await;
                swap.map(|swap| ObservedReply::Compared {
                    swapped: swap.swapped,
                    previous: swap.previous,
                })
            }
        };
        let observed = match (&reply, op) {
            (Ok(ObservedReply::Got(value)), _) => Some(value.clone()),
            (Ok(ObservedReply::Compared { swapped: false, previous }), _) => Some(previous.clone()),
            (Ok(_), KvOp::Put(value) | KvOp::CompareAndSwap { new: value, .. }) => {
                Some(Some(value))
            }
            (Ok(_), KvOp::Delete) => Some(None),
            (Ok(_), KvOp::Get) | (Err(_), _) => None,
        };
        if let Some(observed) = observed {
            self.last_values[position] = observed;
        }
        let has_reply = reply.is_ok();
        let outcome = match reply {
            Ok(reply) => OpOutcome::Replied(reply),
            Err(OpError::Refused) => OpOutcome::Refused,
            Err(OpError::Unknown) => OpOutcome::Unknown,
        };
        self.history.complete(pending, self.client.clock.now(), outcome);
        has_reply
    }
}
