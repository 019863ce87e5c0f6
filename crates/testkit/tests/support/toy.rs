//! Register on three stores, replicated by `kiva_raft`: the smallest cluster that needs every part
//! of the simulator. A test of those parts, and an example of a simulated system.
//!
//! Each store has one Raft node, a log that loses unsynced writes, and a map that is rebuilt from
//! the log at every start. Clients send requests over the network, follow leader hints, and time
//! out after a second.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use kiva_base::clock::BoxFuture;
use kiva_base::{Clock, Key, Moment};
use kiva_raft::{
    Config, EntryId, Index, LogWrite, Membership, MemoryLogStore, Message, Node, NodeId, Payload,
    Proposed, ReadMode, ReadOutcome, Rng as RaftRng, Term,
};
use kiva_testkit::check::{KvOp, ObservedReply, Value};
use kiva_testkit::sim::calls::{CallId, RpcCall, RpcCalls, with_timeout};
use kiva_testkit::sim::{
    Delivery, Fault, Host, LinkConditions, LocalClock, Probability, SimContext, SimNetwork, SimRng,
    StopMode, SystemUnderTest,
};
use kiva_testkit::workload::{CasResult, KvClient, OpError};

const STORES: u64 = 3;
const TICK: Duration = Duration::from_millis(50);
/// Duration of a log write.
const SYNC: std::ops::Range<Duration> = Duration::from_micros(100)..Duration::from_millis(5);
/// Timeout of one request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);
const ATTEMPTS_MAX: usize = 20;

/// Seeded bug, to verify that the checks find it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Bug {
    /// No bug.
    None,
    /// Leaders serve reads without confirming their leadership.
    ReadUnconfirmed,
    /// Writes are acknowledged when they are proposed.
    AcknowledgeEarly,
    /// A client gets the result of any entry applied at the index of its own.
    ReplyByIndex,
    /// After a leader change, writes that are in the log are reported as refused.
    RejectAppended,
    /// Synced data is lost on a power failure.
    LostSync,
    /// Replies are lost after an election.
    LostReplies,
}

#[derive(Clone, Debug)]
enum ToyRequest {
    Op(Key, KvOp),
    Scan(Key, Key),
}

#[derive(Clone, Debug)]
enum ToyReply {
    Answer(ObservedReply),
    Pairs(Vec<(Key, Value)>),
    /// Rejected, with the presumed leader.
    NotLeader(Option<Host>),
}

#[derive(Clone, Debug)]
enum ToyMessage {
    Raft(Box<Message>),
    Request(CallId, ToyRequest),
    Reply(CallId, ToyReply),
}

/// Client that waits for an entry or a read.
#[derive(Clone, Copy)]
struct ToyWaiter {
    client: Host,
    call: CallId,
}

struct ToyStore {
    host: Host,
    id: NodeId,
    clock: LocalClock,
    log: MemoryLogStore,
    rng: SimRng,
    starts: u64,
    is_paused: bool,
    process: Option<ToyProcess>,
}

/// State that a crash destroys.
struct ToyProcess {
    node: Node,
    next_tick: Moment,
    inbox: VecDeque<(Host, ToyMessage)>,
    writes: VecDeque<(Moment, LogWrite)>,
    map: BTreeMap<Key, Value>,
    pending_writes: BTreeMap<EntryId, ToyWaiter>,
    /// Reads with an unconfirmed read index, by read context.
    pending_reads: BTreeMap<Bytes, (ToyWaiter, ToyRequest)>,
    confirmed_reads: Vec<(Index, ToyWaiter, ToyRequest)>,
}

/// Cluster of three stores.
pub(crate) struct ToyCluster {
    bug: Bug,
    rng: SimRng,
    time: kiva_testkit::sim::SimTime,
    network: SimNetwork<ToyMessage>,
    /// Requests and replies of clients. Connections lose and delay messages, but do not duplicate
    /// them: a duplicate request would be executed twice.
    rpc_net: SimNetwork<ToyMessage>,
    stores: Vec<ToyStore>,
    calls: RpcCalls<ToyRequest, ToyReply>,
    /// Operations, to which log entries refer by index.
    commands: Vec<KvOp>,
    keys: Vec<Key>,
    leaders: BTreeMap<Term, Host>,
    failure: Option<String>,
}

/// Possible step of the cluster.
enum ToyStep {
    Send,
    Deliver,
    DeliverRpc,
    Tick(usize),
    Receive(usize),
    Synced(usize),
}

impl ToyCluster {
    pub(crate) fn new(sim: &SimContext, bug: Bug) -> Self {
        let id = |number| NodeId::new(number).expect("not zero");
        let members = Membership::new((1..=STORES).map(id), []);
        let mut toy = Self {
            bug,
            rng: sim.rng.stream("toy"),
            time: sim.time.clone(),
            network: SimNetwork::new(sim.rng.stream("network"), LinkConditions::GOOD),
            rpc_net: SimNetwork::new(sim.rng.stream("door"), LinkConditions::GOOD),
            stores: Vec::new(),
            calls: RpcCalls::default(),
            commands: Vec::new(),
            keys: Vec::new(),
            leaders: BTreeMap::new(),
            failure: None,
        };
        for number in 1..=STORES {
            toy.stores.push(ToyStore {
                host: Host::store(number),
                id: id(number),
                clock: sim.time.clock(),
                log: MemoryLogStore::new(members.clone()),
                rng: sim.rng.numbered_stream("store", number),
                starts: 0,
                is_paused: false,
                process: None,
            });
        }
        toy.stores.iter_mut().for_each(ToyStore::start);
        toy
    }

    fn position(host: Host) -> Option<usize> {
        match host {
            Host::Store(id) => Some(id.get() as usize - 1),
            _ => None,
        }
    }

    fn store(&mut self, host: Host) -> &mut ToyStore {
        let position = Self::position(host).expect("only stores have faults");
        &mut self.stores[position]
    }

    fn steps(&self, now: Moment) -> Vec<ToyStep> {
        let mut steps = Vec::new();
        if self.calls.has_requests() {
            steps.push(ToyStep::Send);
        }
        if self.network.next_at().is_some_and(|at| at <= now) {
            steps.push(ToyStep::Deliver);
        }
        if self.rpc_net.next_at().is_some_and(|at| at <= now) {
            steps.push(ToyStep::DeliverRpc);
        }
        for (position, store) in self.stores.iter().enumerate() {
            let Some(process) = store.running() else { continue };
            if store.clock.now() >= process.next_tick {
                steps.push(ToyStep::Tick(position));
            }
            if !process.inbox.is_empty() {
                steps.push(ToyStep::Receive(position));
            }
            if process.writes.front().is_some_and(|(due, _)| *due <= now) {
                steps.push(ToyStep::Synced(position));
            }
        }
        steps
    }

    fn deliver(&mut self, delivery: Option<Delivery<ToyMessage>>) {
        let Some(delivery) = delivery else { return };
        match (Self::position(delivery.to), delivery.message) {
            (Some(position), message) => {
                if let Some(process) = &mut self.stores[position].process {
                    process.inbox.push_back((delivery.from, message));
                }
            }
            (None, ToyMessage::Reply(call, reply)) => self.calls.reply(call, reply),
            (None, message) => panic!("unexpected message to a client: {message:?}"),
        }
    }

    /// Handles one event of a store and all its consequences.
    fn iterate(
        &mut self,
        position: usize,
        sim: &SimContext,
        event: impl FnOnce(&mut ToyIteration<'_>),
    ) {
        let store = &mut self.stores[position];
        let process = store.process.as_mut().expect("only running stores iterate");
        let mut iteration = ToyIteration {
            bug: self.bug,
            host: store.host,
            now: self.time.now(),
            process,
            log: &store.log,
            rng: &mut store.rng,
            commands: &mut self.commands,
            keys: &mut self.keys,
            leaders: &mut self.leaders,
            failure: &mut self.failure,
            sim,
            outbox: Vec::new(),
        };
        event(&mut iteration);
        iteration.process_ready();
        let (outbox, host, now) = (iteration.outbox, store.host, self.time.now());
        for (to, message) in outbox {
            let network = if to.is_client() { &mut self.rpc_net } else { &mut self.network };
            network.send(now, host, to, message);
        }
    }
}

impl ToyStore {
    fn running(&self) -> Option<&ToyProcess> {
        self.process.as_ref().filter(|_| !self.is_paused)
    }

    fn start(&mut self) {
        let mut config = Config::new(self.id);
        config.reads = ReadMode::Lease { ticks: 8 };
        config.is_first_start = self.starts == 0;
        self.starts += 1;
        let seed = RaftRng::seeded(self.rng.next_u64());
        let node = Node::open(config, seed, Box::new(self.log.clone()));
        self.process = Some(ToyProcess {
            node: node.expect("the log is intact"),
            next_tick: self.clock.now() + TICK,
            inbox: VecDeque::new(),
            writes: VecDeque::new(),
            map: BTreeMap::new(),
            pending_writes: BTreeMap::new(),
            pending_reads: BTreeMap::new(),
            confirmed_reads: Vec::new(),
        });
    }

    fn stop(&mut self, stop: StopMode, bug: Bug) {
        let Some(process) = self.process.take() else { return };
        // Unsynced writes: all of them survive, or a random prefix.
        let survivors = match stop {
            StopMode::Graceful | StopMode::Killed => process.writes.len(),
            StopMode::PowerLoss | StopMode::DiskLoss => self.rng.index(process.writes.len() + 1),
        };
        process.writes.iter().take(survivors).for_each(|(_, write)| self.log.write(write));
        if bug == Bug::LostSync && stop == StopMode::PowerLoss {
            self.log = MemoryLogStore::new(process.node.membership().clone());
        }
        self.is_paused = false;
    }
}

/// Iteration of a store.
struct ToyIteration<'a> {
    bug: Bug,
    host: Host,
    now: Moment,
    process: &'a mut ToyProcess,
    log: &'a MemoryLogStore,
    rng: &'a mut SimRng,
    commands: &'a mut Vec<KvOp>,
    keys: &'a mut Vec<Key>,
    leaders: &'a mut BTreeMap<Term, Host>,
    failure: &'a mut Option<String>,
    sim: &'a SimContext,
    outbox: Vec<(Host, ToyMessage)>,
}

impl ToyIteration<'_> {
    fn send(&mut self, messages: Vec<Message>) {
        for message in messages {
            let to = Host::store(message.to.get());
            self.outbox.push((to, ToyMessage::Raft(Box::new(message))));
        }
    }

    fn reply(&mut self, waiter: ToyWaiter, reply: ToyReply) {
        self.outbox.push((waiter.client, ToyMessage::Reply(waiter.call, reply)));
    }

    fn reject(&mut self, waiter: ToyWaiter) {
        let leader = self.process.node.leader().map(|id| Host::store(id.get()));
        self.reply(waiter, ToyReply::NotLeader(leader));
    }

    fn receive(&mut self) {
        let Some((from, message)) = self.process.inbox.pop_front() else { return };
        match message {
            // A rejected message would only be logged.
            ToyMessage::Raft(message) => drop(self.process.node.step(*message)),
            ToyMessage::Request(call, request) => {
                self.handle_request(ToyWaiter { client: from, call }, request)
            }
            ToyMessage::Reply(..) => panic!("stores send no requests"),
        }
    }

    fn handle_request(&mut self, waiter: ToyWaiter, request: ToyRequest) {
        if !self.process.node.is_leader() {
            return self.reject(waiter);
        }
        let is_read = matches!(request, ToyRequest::Scan(..) | ToyRequest::Op(_, KvOp::Get));
        if is_read && self.bug == Bug::ReadUnconfirmed {
            let reply = self.read(&request);
            return self.reply(waiter, reply);
        }
        match request {
            ToyRequest::Op(key, op) if !is_read => self.propose(waiter, key, op),
            request => {
                let context = Bytes::from(format!("{:?}", waiter.call));
                match self.process.node.read_index(context.clone()) {
                    Ok(()) => drop(self.process.pending_reads.insert(context, (waiter, request))),
                    Err(_) => self.reject(waiter),
                }
            }
        }
    }

    fn propose(&mut self, waiter: ToyWaiter, key: Key, op: KvOp) {
        let number = self.commands.len() as u64;
        let command = Bytes::copy_from_slice(&number.to_be_bytes());
        let Ok(Proposed::Appended(entry)) = self.process.node.propose(command) else {
            return self.reject(waiter);
        };
        self.commands.push(op.clone());
        self.keys.push(key);
        if self.bug == Bug::AcknowledgeEarly && matches!(op, KvOp::Put(_)) {
            self.reply(waiter, ToyReply::Answer(ObservedReply::Done));
        }
        self.process.pending_writes.insert(entry, waiter);
    }

    fn read(&self, request: &ToyRequest) -> ToyReply {
        let map = &self.process.map;
        match request {
            ToyRequest::Op(key, _) => ToyReply::Answer(ObservedReply::Got(map.get(key).cloned())),
            ToyRequest::Scan(start, end) => {
                let pairs = map.range(start.clone()..end.clone());
                ToyReply::Pairs(pairs.map(|(key, value)| (key.clone(), value.clone())).collect())
            }
        }
    }

    /// Processes all output of the Raft node.
    fn process_ready(&mut self) {
        while let Some(ready) = self.process.node.ready() {
            if let Some(change) = ready.change {
                self.on_change(change);
            }
            self.send(ready.messages);
            if let Some(write) = ready.write {
                let last = self.process.writes.back().map_or(self.now, |(due, _)| *due);
                let due = last.max(self.now + self.rng.duration(&SYNC));
                self.process.writes.push_back((due, write));
            }
            for outcome in ready.reads {
                self.on_read(outcome);
            }
            for entry in &ready.committed {
                if let Payload::Command(command) = &entry.payload {
                    self.apply(EntryId { term: entry.term, index: entry.index }, command);
                }
            }
            if let Some(last) = ready.committed.last() {
                self.process.node.on_applied(last.index);
            }
            self.serve_reads();
        }
    }

    fn on_change(&mut self, change: kiva_raft::RoleChange) {
        let term = self.process.node.term();
        self.sim.trace.record(self.now, self.host, format_args!("{:?} in {term}", change.role));
        if !self.process.node.is_leader() {
            if self.bug == Bug::RejectAppended {
                let waiters = std::mem::take(&mut self.process.pending_writes);
                waiters.into_values().for_each(|waiter| self.reject(waiter));
            }
            return;
        }
        let other = *self.leaders.entry(term).or_insert(self.host);
        if other != self.host {
            *self.failure = Some(format!("{other} and {} both lead in term {term}", self.host));
        }
    }

    fn on_read(&mut self, outcome: ReadOutcome) {
        match outcome {
            ReadOutcome::Confirmed { context, index } => {
                if let Some((waiter, request)) = self.process.pending_reads.remove(&context) {
                    self.process.confirmed_reads.push((index, waiter, request));
                }
            }
            ReadOutcome::Refused { context } => {
                if let Some((waiter, _)) = self.process.pending_reads.remove(&context) {
                    self.reject(waiter);
                }
            }
        }
    }

    fn serve_reads(&mut self) {
        let applied = self.process.node.applied();
        let (due, rest) = std::mem::take(&mut self.process.confirmed_reads)
            .into_iter()
            .partition(|(index, ..)| *index <= applied);
        self.process.confirmed_reads = rest;
        let due: Vec<_> = due;
        for (_, waiter, request) in due {
            let reply = self.read(&request);
            self.reply(waiter, reply);
        }
    }

    fn apply(&mut self, entry: EntryId, command: &[u8]) {
        let number = command.try_into().map(u64::from_be_bytes).expect("eight bytes") as usize;
        let key = self.keys[number].clone();
        let reply = perform(&mut self.process.map, key, &self.commands[number]);
        // A client that waits for this index in another term proposed a different entry, which was
        // not committed and never will be.
        let waiting: Vec<_> = self
            .process
            .pending_writes
            .keys()
            .filter(|other| other.index == entry.index)
            .copied()
            .collect();
        for other in waiting {
            let Some(waiter) = self.process.pending_writes.remove(&other) else { continue };
            if other == entry || self.bug == Bug::ReplyByIndex {
                if self.bug != Bug::LostReplies || entry.term.0 < 3 {
                    self.reply(waiter, ToyReply::Answer(reply.clone()));
                }
            } else {
                self.reject(waiter);
            }
        }
    }
}

fn perform(map: &mut BTreeMap<Key, Value>, key: Key, op: &KvOp) -> ObservedReply {
    match op {
        KvOp::Get => ObservedReply::Got(map.get(&key).cloned()),
        KvOp::Put(value) => {
            map.insert(key, value.clone());
            ObservedReply::Done
        }
        KvOp::Delete => {
            map.remove(&key);
            ObservedReply::Done
        }
        KvOp::CompareAndSwap { expected, new } => {
            let previous = map.get(&key).cloned();
            let swapped = previous == *expected;
            if swapped {
                map.insert(key, new.clone());
            }
            ObservedReply::Compared { swapped, previous }
        }
    }
}

impl SystemUnderTest for ToyCluster {
    fn hosts(&self) -> Vec<Host> {
        self.stores.iter().map(|store| store.host).collect()
    }

    fn client(&mut self, number: u64) -> (Arc<dyn KvClient>, Arc<dyn Clock>) {
        let clock = self.time.clock();
        let client = ToyClient {
            host: Host::Client(number),
            hosts: self.hosts(),
            calls: self.calls.clone(),
            clock: clock.clone(),
            requests: AtomicUsize::new(number as usize),
        };
        (Arc::new(client), Arc::new(clock))
    }

    fn can_step(&self, now: Moment) -> bool {
        !self.steps(now).is_empty()
    }

    fn step(&mut self, sim: &mut SimContext) {
        let now = sim.time.now();
        let mut steps = self.steps(now);
        let choice = self.rng.index(steps.len());
        match steps.swap_remove(choice) {
            ToyStep::Send => {
                while let Some(RpcCall { id, from, to, request }) = self.calls.next_request() {
                    self.rpc_net.send(now, from, to, ToyMessage::Request(id, request));
                }
            }
            ToyStep::Deliver => {
                let delivery = self.network.deliver(now);
                self.deliver(delivery);
            }
            ToyStep::DeliverRpc => {
                let delivery = self.rpc_net.deliver(now);
                self.deliver(delivery);
            }
            ToyStep::Tick(position) => {
                let clock = self.stores[position].clock.clone();
                self.iterate(position, sim, |iteration| {
                    // Catches up on missed ticks.
                    while iteration.process.next_tick <= clock.now() {
                        iteration.process.next_tick = iteration.process.next_tick + TICK;
                        iteration.process.node.tick();
                    }
                });
            }
            ToyStep::Receive(position) => {
                self.iterate(position, sim, |iteration| iteration.receive())
            }
            ToyStep::Synced(position) => self.iterate(position, sim, |iteration| {
                let Some((_, write)) = iteration.process.writes.pop_front() else { return };
                iteration.log.write(&write);
                let messages = iteration.process.node.on_synced(write.synced());
                iteration.send(messages);
            }),
        }
    }

    fn next_at(&self) -> Option<Moment> {
        let stores = self.stores.iter().filter_map(|store| {
            let process = store.running()?;
            let tick = store.clock.true_time_of(process.next_tick);
            Some(process.writes.front().map_or(tick, |(due, _)| tick.min(*due)))
        });
        stores.chain(self.network.next_at()).chain(self.rpc_net.next_at()).min()
    }

    fn inject(&mut self, fault: &Fault, sim: &mut SimContext) {
        let bug = self.bug;
        match fault {
            Fault::StopProcess(host, stop) => {
                self.store(*host).stop(*stop, bug);
                self.network.drop_messages_to(*host);
                self.rpc_net.drop_messages_to(*host);
                sim.executor.drop_tasks_of(*host);
            }
            Fault::StartProcess(host) => self.store(*host).start(),
            Fault::PauseProcess(host) => self.store(*host).is_paused = true,
            Fault::ResumeProcess(host) => self.store(*host).is_paused = false,
            Fault::Partition(one, other) => {
                self.network.heal();
                self.network.partition(one, other);
            }
            Fault::OneWayPartition(from, to) => self.network.block(*from, *to),
            Fault::Heal => self.network.heal(),
            Fault::SetLinks(link) => {
                self.network.set_default_conditions(link.clone());
                self.rpc_net.set_default_conditions(LinkConditions {
                    duplication: Probability::NEVER,
                    ..link.clone()
                });
            }
            Fault::ClockJump(host, by) => self.store(*host).clock.jump_wall(*by),
            Fault::ClockDrift(host, millionths) => self.store(*host).clock.set_drift(*millionths),
            // The toy's disk has a latency and no faults.
            Fault::Disk(..) | Fault::DiskRecovers(_) => {}
            Fault::ChangePlacement(seed) => {
                let position = (seed % STORES) as usize;
                let target = self.stores[((seed >> 32) % STORES) as usize].id;
                if self.stores[position].running().is_some() {
                    self.iterate(position, sim, |iteration| {
                        // Rejected unless this node leads.
                        let _ = iteration.process.node.transfer_leadership(target);
                    });
                }
            }
            Fault::RecoverAll => {
                self.network.heal();
                self.network.set_default_conditions(LinkConditions::GOOD);
                self.rpc_net.set_default_conditions(LinkConditions::GOOD);
                for store in &mut self.stores {
                    store.is_paused = false;
                    store.clock.set_drift(0);
                    if store.process.is_none() {
                        store.start();
                    }
                }
            }
        }
    }

    fn check_invariants(&self) -> Result<(), String> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    fn check_settled(&self) -> Result<(), String> {
        let processes = self.stores.iter().filter_map(|store| store.process.as_ref());
        let newest = processes.clone().max_by_key(|process| process.node.applied());
        let differs = |process: &&ToyProcess| {
            let same_index = newest.is_some_and(|n| n.node.applied() == process.node.applied());
            same_index && newest.is_some_and(|newest| newest.map != process.map)
        };
        match processes.clone().find(differs) {
            Some(process) => Err(format!("replicas differ at index {}", process.node.applied())),
            None => Ok(()),
        }
    }

    fn describe(&self) -> String {
        let describe = |store: &ToyStore| match &store.process {
            Some(process) => format!("{} {:?}\n", store.host, process.node.status()),
            None => format!("{} is down\n", store.host),
        };
        self.stores.iter().map(describe).collect()
    }
}

/// Client that tries the stores in turn until it finds the leader.
struct ToyClient {
    host: Host,
    hosts: Vec<Host>,
    calls: RpcCalls<ToyRequest, ToyReply>,
    clock: LocalClock,
    requests: AtomicUsize,
}

impl ToyClient {
    async fn request(&self, request: ToyRequest) -> Result<ToyReply, OpError> {
        let is_read = matches!(request, ToyRequest::Scan(..) | ToyRequest::Op(_, KvOp::Get));
        // A different store each time, so that a partitioned node that believes it leads is tested
        // too.
        let number = self.requests.fetch_add(1, Ordering::Relaxed);
        let mut to = self.hosts[number % self.hosts.len()];
        for attempt in 0..ATTEMPTS_MAX {
            let reply = self.calls.call(self.host, to, request.clone());
            match with_timeout(&self.clock, REQUEST_TIMEOUT, reply).await {
                Some(ToyReply::NotLeader(Some(leader))) if leader != to => to = leader,
                Some(ToyReply::NotLeader(_)) => {
                    to = self.hosts[attempt % self.hosts.len()];
                    self.clock.sleep(TICK).await;
                }
                Some(reply) => return Ok(reply),
                // The outcome is unknown, and only a read may be retried.
                None if is_read => to = self.hosts[attempt % self.hosts.len()],
                None => return Err(OpError::Unknown),
            }
        }
        Err(OpError::Refused)
    }

    async fn execute(&self, key: Key, op: KvOp) -> Result<ObservedReply, OpError> {
        match self.request(ToyRequest::Op(key, op)).await? {
            ToyReply::Answer(reply) => Ok(reply),
            reply => panic!("unexpected reply to an operation: {reply:?}"),
        }
    }
}

impl KvClient for ToyClient {
    fn get(&self, key: Key) -> BoxFuture<'_, Result<Option<Value>, OpError>> {
        Box::pin(async move {
            match self.execute(key, KvOp::Get).await? {
                ObservedReply::Got(value) => Ok(value),
                reply => panic!("unexpected reply to a get: {reply:?}"),
            }
        })
    }

    fn put(&self, key: Key, value: Value) -> BoxFuture<'_, Result<(), OpError>> {
        Box::pin(async move { self.execute(key, KvOp::Put(value)).await.map(drop) })
    }

    fn delete(&self, key: Key) -> BoxFuture<'_, Result<(), OpError>> {
        Box::pin(async move { self.execute(key, KvOp::Delete).await.map(drop) })
    }

    fn compare_and_swap(
        &self,
        key: Key,
        expected: Option<Value>,
        new: Value,
    ) -> BoxFuture<'_, Result<CasResult, OpError>> {
        Box::pin(async move {
            match self.execute(key, KvOp::CompareAndSwap { expected, new }).await? {
                ObservedReply::Compared { swapped, previous } => {
                    Ok(CasResult { swapped, previous })
                }
                // Caused by the bug that replies by index.
                _ => Err(OpError::Unknown),
            }
        })
    }

    fn scan(
        &self,
        range: std::ops::Range<Key>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<(Key, Value)>, OpError>> {
        Box::pin(async move {
            match self.request(ToyRequest::Scan(range.start, range.end)).await? {
                ToyReply::Pairs(mut pairs) => {
                    pairs.truncate(limit);
                    Ok(pairs)
                }
                reply => panic!("unexpected reply to a scan: {reply:?}"),
            }
        })
    }
}
