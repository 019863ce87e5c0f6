//! Five nodes on five threads, 100 proposals, and a leader that is killed half-way.
//!
//! ```sh
//! cargo run -p kiva-raft --example five_nodes
//! ```
//!
//! The example prints its progress and checks the result: every node has applied every proposal
//! once, in the same order. It has everything that a driver needs: a thread that owns the node, an
//! inbox, a clock for the ticks, and the loop in [`Driver::work`].

#![expect(clippy::disallowed_methods, reason = "the example uses threads and sleeps")]
#![expect(clippy::print_stdout, reason = "the example prints its progress")]

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use bytes::Bytes;
use kiva_raft::{
    Config, Index, Membership, MemoryLogStore, Message, Node, NodeId, Payload, Rng, RoleName, Term,
};

const NODES: u64 = 5;
const PROPOSALS: u64 = 100;
/// Number of proposals before the leader is killed.
const KILL_AFTER: u64 = 50;
/// Short, for a fast example. Real groups use 50 ms.
const TICK: Duration = Duration::from_millis(5);
/// Time without a response after which a request is repeated.
const RETRY: Duration = Duration::from_millis(500);
/// Retries after which the example fails.
const RETRIES: u32 = 60;

/// Event for a node's thread.
enum Event {
    Tick,
    Message(Message),
    Propose(u64),
    Kill,
}

/// Message from a node's thread to the main thread.
enum Notification {
    Leads { node: NodeId, term: Term },
    Applied { node: NodeId, number: u64, index: Index },
}

/// Result of a node's thread: the applied numbers, and its inbox.
type Ended = (Vec<u64>, Receiver<Event>);

/// A node with its log, state machine and connections.
struct Driver {
    node: Node,
    log: MemoryLogStore,
    outboxes: BTreeMap<NodeId, Sender<Event>>,
    notifications: Sender<Notification>,
    /// State machine: the numbers in the order they were first applied. A client may repeat a
    /// proposal after a lost response, so duplicates are skipped (Raft §8).
    applied: Vec<u64>,
}

impl Driver {
    /// Runs until the node is killed. Returns the applied numbers.
    fn run(mut self, inbox: &Receiver<Event>) -> Vec<u64> {
        for event in inbox {
            match event {
                Event::Tick => self.node.tick(),
                // Errors need no reaction. A real driver logs them.
                Event::Message(message) => {
                    let _ = self.node.step(message);
                }
                // Not the leader: the client retries at another node.
                Event::Propose(number) => {
                    let command = Bytes::copy_from_slice(&number.to_be_bytes());
                    let _ = self.node.propose(command);
                }
                Event::Kill => break,
            }
            self.work();
        }
        self.applied
    }

    /// Does the pending work of the node.
    fn work(&mut self) {
        while let Some(ready) = self.node.ready() {
            if let Some(change) = ready.change
                && change.role == RoleName::Leader
            {
                let notification =
                    Notification::Leads { node: self.node.id(), term: self.node.term() };
                self.notify(notification);
            }
            // Messages that do not depend on the write.
            self.send(ready.messages);
            if let Some(write) = ready.write {
                self.log.write(&write);
                // Messages that depend on the write are returned for its receipt only.
                let durable = self.node.on_synced(write.synced());
                self.send(durable);
            }
            for entry in &ready.committed {
                match &entry.payload {
                    Payload::Command(command) => self.apply(entry.index, command),
                    Payload::Empty | Payload::Membership(_) => {}
                }
            }
            if let Some(last) = ready.committed.last() {
                self.node.on_applied(last.index);
            }
        }
    }

    fn apply(&mut self, index: Index, command: &Bytes) {
        let number = <[u8; 8]>::try_from(&command[..]).map(u64::from_be_bytes);
        let number = number.expect("commands are numbers");
        if !self.applied.contains(&number) {
            self.applied.push(number);
        }
        self.notify(Notification::Applied { node: self.node.id(), number, index });
    }

    fn send(&self, messages: Vec<Message>) {
        for message in messages {
            if let Some(outbox) = self.outboxes.get(&message.to) {
                // The receiver was killed: the message is lost, as on any network.
                drop(outbox.send(Event::Message(message)));
            }
        }
    }

    fn notify(&self, notification: Notification) {
        // The main thread stops receiving at the end of the example.
        drop(self.notifications.send(notification));
    }
}

/// The five threads, as seen by the main thread.
struct Cluster {
    inboxes: BTreeMap<NodeId, Sender<Event>>,
    /// Inboxes of killed nodes, for their restart.
    receivers: BTreeMap<NodeId, Receiver<Event>>,
    logs: BTreeMap<NodeId, MemoryLogStore>,
    threads: BTreeMap<NodeId, JoinHandle<Ended>>,
    notify: Sender<Notification>,
    notifications: Receiver<Notification>,
    leader: Option<(Term, NodeId)>,
    /// Index at which each node has applied each number.
    progress: BTreeMap<NodeId, BTreeMap<u64, Index>>,
}

impl Cluster {
    fn new() -> Self {
        let ids: Vec<NodeId> = (1..=NODES).filter_map(NodeId::new).collect();
        let members = Membership::new(ids.iter().copied(), []);
        let (notify, notifications) = channel();
        let mut inboxes = BTreeMap::new();
        let mut receivers = BTreeMap::new();
        for &id in &ids {
            let (sender, receiver) = channel();
            inboxes.insert(id, sender);
            receivers.insert(id, receiver);
        }
        let logs = ids.iter().map(|&id| (id, MemoryLogStore::new(members.clone()))).collect();
        Self {
            inboxes,
            receivers,
            logs,
            threads: BTreeMap::new(),
            notify,
            notifications,
            leader: None,
            progress: BTreeMap::new(),
        }
    }

    /// Starts a node from its log. The state machine is in memory and begins empty, so every
    /// committed entry is applied again.
    fn start(&mut self, id: NodeId) {
        let log = self.logs[&id].clone();
        let node = Node::open(Config::new(id), Rng::seeded(2_026), Box::new(log.clone()))
            .expect("the log can be read");
        let driver = Driver {
            node,
            log,
            outboxes: self.inboxes.clone(),
            notifications: self.notify.clone(),
            applied: Vec::new(),
        };
        let inbox = self.receivers.remove(&id).expect("the node is not running");
        // Messages sent while the node was down are lost.
        while inbox.try_recv().is_ok() {}
        let run = move || {
            let applied = driver.run(&inbox);
            (applied, inbox)
        };
        self.threads.insert(id, std::thread::spawn(run));
    }

    /// Ends a node's thread. Its log survives, its memory does not.
    fn kill(&mut self, id: NodeId) -> Vec<u64> {
        self.send(id, Event::Kill);
        let thread = self.threads.remove(&id).expect("the node is running");
        let (applied, inbox) = thread.join().expect("nodes do not panic");
        self.receivers.insert(id, inbox);
        applied
    }

    fn send(&self, id: NodeId, event: Event) {
        // A killed node receives nothing.
        drop(self.inboxes[&id].send(event));
    }

    /// Receives one event. Returns false after a timeout.
    fn receive(&mut self) -> bool {
        let Ok(notification) = self.notifications.recv_timeout(RETRY) else { return false };
        match notification {
            Notification::Leads { node, term } => {
                println!("node {node} is leader of term {term}");
                self.leader = self.leader.max(Some((term, node)));
            }
            Notification::Applied { node, number, index } => {
                self.progress.entry(node).or_default().insert(number, index);
            }
        }
        true
    }

    /// Receives events until `condition` holds. Calls `on_timeout` after each timeout.
    fn wait_until(&mut self, condition: impl Fn(&Self) -> bool, on_timeout: impl Fn(&Self)) {
        let mut retries = 0;
        while !condition(self) {
            if !self.receive() {
                retries += 1;
                assert!(retries < RETRIES, "no progress");
                on_timeout(self);
            }
        }
    }

    /// Makes one proposal and waits until the leader has applied it. Repeats it after a timeout.
    fn propose(&mut self, number: u64) {
        let request = |cluster: &Self| {
            if let Some((_, leader)) = cluster.leader {
                cluster.send(leader, Event::Propose(number));
            }
        };
        request(self);
        self.wait_until(
            |cluster| cluster.progress.values().any(|done| done.contains_key(&number)),
            request,
        );
        if number.is_multiple_of(10) {
            let (_, leader) = self.leader.expect("a leader has applied it");
            let index = self.progress.values().find_map(|done| done.get(&number));
            println!(
                "proposal {number} is applied at index {}, leader {leader}",
                index.expect("it was applied")
            );
        }
    }
}

fn main() {
    let mut cluster = Cluster::new();
    let ids: Vec<NodeId> = cluster.inboxes.keys().copied().collect();
    for &id in &ids {
        cluster.start(id);
    }
    println!("{NODES} nodes start as followers, without a leader");

    let clocks = cluster.inboxes.clone();
    let (stop, stopped) = channel::<()>();
    let clock = std::thread::spawn(move || {
        while let Err(RecvTimeoutError::Timeout) = stopped.recv_timeout(TICK) {
            for inbox in clocks.values() {
                let _ = inbox.send(Event::Tick);
            }
        }
    });

    cluster.wait_until(|cluster| cluster.leader.is_some(), |_| ());
    for number in 1..=KILL_AFTER {
        cluster.propose(number);
    }
    let (term, killed) = cluster.leader.take().expect("a leader is elected");
    cluster.kill(killed);
    cluster.progress.remove(&killed);
    println!("node {killed}, the leader of term {term}, is killed");
    cluster.wait_until(|cluster| cluster.leader.is_some_and(|(newer, _)| newer > term), |_| ());
    for number in KILL_AFTER + 1..=PROPOSALS {
        cluster.propose(number);
    }

    println!("node {killed} restarts with its log and an empty state machine");
    cluster.start(killed);
    let is_complete = |done: &BTreeMap<u64, Index>| done.len() as u64 == PROPOSALS;
    let all_applied = |cluster: &Cluster| {
        cluster.progress.len() as u64 == NODES && cluster.progress.values().all(is_complete)
    };
    cluster.wait_until(all_applied, |_| ());

    drop(stop);
    let expected: Vec<u64> = (1..=PROPOSALS).collect();
    for id in ids {
        let applied = cluster.kill(id);
        assert_eq!(applied, expected, "node {id} applied every proposal once, in order");
        println!("node {id} has applied {} proposals, each once", applied.len());
    }
    clock.join().expect("the clock does not panic");
}
