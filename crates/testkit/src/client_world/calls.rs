//! Calls to stores: their faults, and their lines in the trace.

use std::time::Duration;

use futures_channel::oneshot;
use kiva_api::store::{
    BatchGet, BufferBatchGet, ChangePage, CheckSecondaries, CheckStatus, Commit, CommitMode,
    ExtensionReply, ExtensionRequest, Get, Heartbeat, KeyResult, KvReply, KvRequest,
    PessimisticRollback, PutPair, RawBatchDelete, RawBatchGet, RawBatchPut, RawCompareAndSwap,
    RawDelete, RawDeleteRange, RawGet, RawGetTtl, RawPut, ResolveLocks, Rollback, Scan,
    ScanChanges, ScanLock,
};
use kiva_base::{Clock, Key, RegionError, StoreId};
use kiva_client::ReadFrom;
use kiva_client::rpc::{CallError, Context};
use kiva_kv::{CommandContext, Error, Executor};

use super::World;
use crate::sim::Host;
use crate::store_service::{call_error, execute, execute_extension, target};

/// Fault name for calls to followers.
pub const FOLLOWER: &str = "follower";

/// Fault of a call.
pub enum CallFault {
    /// Refused, not executed.
    Refuse(RegionError),
    /// Not executed, without an answer.
    LoseBefore,
    /// Executed, without an answer.
    LoseAfter,
    /// Not sent.
    Unsent,
    /// Not known to the store, as on those of other vendors.
    Unserved,
    /// Answered by this reply, not executed.
    Answer(KvReply),
    /// Executed after a change of the cluster.
    First(Box<dyn FnOnce(&World)>),
}

/// Command that has arrived at a store.
pub(super) struct StoreCall<C> {
    pub(super) store: StoreId,
    pub(super) context: Context,
    pub(super) command: C,
    pub(super) timeout: Duration,
}

/// Request of either kind that a client sends to a store.
pub(super) trait StoreCommand: Send + 'static {
    type Reply: Send + 'static;

    fn name(&self) -> &'static str;
    /// Returns its line in the trace: name, region, keys.
    fn line(&self, context: &Context) -> String;
    /// Converts the reply of a [`CallFault::Answer`].
    fn scripted(reply: KvReply) -> Self::Reply;
    async fn execute(
        self,
        executor: &Executor,
        target: &CommandContext,
        context: &Context,
    ) -> Result<Self::Reply, Error>;
}

impl StoreCommand for KvRequest {
    type Reply = KvReply;

    fn name(&self) -> &'static str {
        Self::name(self)
    }

    fn line(&self, context: &Context) -> String {
        line(context, self)
    }

    fn scripted(reply: KvReply) -> KvReply {
        reply
    }

    async fn execute(
        self,
        executor: &Executor,
        target: &CommandContext,
        context: &Context,
    ) -> Result<KvReply, Error> {
        execute(executor, target, &context.resolved_locks, self).await
    }
}

impl StoreCommand for ExtensionRequest {
    type Reply = ExtensionReply;

    fn name(&self) -> &'static str {
        Self::name(self)
    }

    fn line(&self, context: &Context) -> String {
        let keys: Vec<_> = match self {
            Self::AtomicCommit(commit) => commit.keys().map(Key::escaped).collect(),
            Self::StampLocks(stamp) => stamp.keys.iter().map(Key::escaped).collect(),
            _ => Vec::new(),
        };
        format!("{} r{} {}", self.name(), context.region, keys.join(" ")).trim_end().to_string()
    }

    fn scripted(_: KvReply) -> ExtensionReply {
        panic!("an extension has no such reply")
    }

    async fn execute(
        self,
        executor: &Executor,
        target: &CommandContext,
        _: &Context,
    ) -> Result<ExtensionReply, Error> {
        execute_extension(executor, target, self).await
    }
}

impl StoreCommand for ScanChanges {
    type Reply = KeyResult<ChangePage>;

    fn name(&self) -> &'static str {
        "scan_changes"
    }

    fn line(&self, context: &Context) -> String {
        format!("{} r{}", self.name(), context.region)
    }

    fn scripted(_: KvReply) -> Self::Reply {
        panic!("a scan of changes has no such reply")
    }

    async fn execute(
        self,
        executor: &Executor,
        target: &CommandContext,
        context: &Context,
    ) -> Result<Self::Reply, Error> {
        let mut target = target.clone();
        target.rules.resolved_locks.extend(&context.resolved_locks);
        executor.scan_changes(&target, self).await
    }
}

impl World {
    /// Answers a call as its fault says, or starts its execution on the store.
    pub(super) fn serve<C: StoreCommand>(
        &self,
        call: StoreCall<C>,
        sender: oneshot::Sender<Result<C::Reply, CallError>>,
    ) {
        let fault = self.take_fault(&call);
        let StoreCall { store, context, command, timeout } = call;
        let line = format!("s{store} {}{}", command.line(&context), read_mode(&context));
        let state = self.state.clone();
        let answer = move |outcome: &str, result| {
            state.borrow_mut().trace.push(line + outcome);
            // The caller may have given up.
            let _ = sender.send(result);
        };
        let lost = || Err(CallError::Lost("connection reset".into()));
        let loses_answer = matches!(fault, Some(CallFault::LoseAfter));
        match fault {
            Some(CallFault::Refuse(error)) => return answer(": refused", Err(error.into())),
            Some(CallFault::LoseBefore) => return answer(": lost", lost()),
            Some(CallFault::Unsent) => {
                let refused = CallError::Unsent("connection refused".into());
                return answer(": unreachable", Err(refused));
            }
            Some(CallFault::Unserved) => {
                return answer(": unserved", Err(CallError::Unserved(command.name())));
            }
            Some(CallFault::Answer(reply)) => return answer(": answered", Ok(C::scripted(reply))),
            Some(CallFault::First(change)) => change(self),
            Some(CallFault::LoseAfter) | None => {}
        }

        let executor = self.stores().executor(store.get());
        // The client tells both to a store over gRPC.
        let deadline = Some(self.clock.now() + timeout);
        let mut target = CommandContext { deadline, ..target(&context) };
        target.client.awaits_commit_ts = true;
        // A task, because the command may wait for another one: for its lock, for example.
        self.tasks.borrow_mut().start(Host::Store(store), "command", async move {
            let result = command.execute(&executor, &target, &context).await;
            match result.map_err(call_error) {
                Ok(_) if loses_answer => answer(": answer lost", lost()),
                Ok(reply) => answer("", Ok(reply)),
                Err(error) => answer(refusal(&error), Err(error)),
            }
        });
    }

    fn take_fault(&self, call: &StoreCall<impl StoreCommand>) -> Option<CallFault> {
        let mut state = self.state();
        if state.down.contains(&call.store.get()) {
            return Some(CallFault::Unsent);
        }
        let (name, _) = state.faults.front()?;
        let is_follower = || {
            let leader = self.stores().leader_of(call.context.region);
            leader.is_some_and(|leader| leader.peer.store != call.store)
        };
        if *name == call.command.name() || *name == FOLLOWER && is_follower() {
            state.faults.pop_front().map(|(_, fault)| fault)
        } else {
            None
        }
    }
}

/// Suffix of the trace line for the refusal by a store.
fn refusal(error: &CallError) -> &'static str {
    match error {
        CallError::Region(RegionError::NotLeader { .. }) => ": not leader",
        CallError::Region(RegionError::EpochNotMatch { .. }) => ": epoch",
        _ => ": refused",
    }
}

/// Suffix of the trace line for follower reads and stale reads.
fn read_mode(context: &Context) -> &'static str {
    match context.read_from {
        ReadFrom::Leader => "",
        ReadFrom::AnyReplica => " any replica",
        ReadFrom::StaleReplica => " stale read",
    }
}

/// Trace line of a command: name, region, keys.
fn line(context: &Context, command: &KvRequest) -> String {
    let one = Key::escaped;
    let join = |keys: &[Key]| keys.iter().map(one).collect::<Vec<_>>().join(" ");
    let range = |start: &Key, end: &Key| format!("{}..{}", one(start), one(end));
    let target = match command {
        KvRequest::RawGet(RawGet { key, .. })
        | KvRequest::RawGetTtl(RawGetTtl { key, .. })
        | KvRequest::RawPut(RawPut { pair: PutPair { key, .. }, .. })
        | KvRequest::RawDelete(RawDelete { key, .. })
        | KvRequest::RawCompareAndSwap(RawCompareAndSwap { key, .. })
        | KvRequest::Get(Get { key, .. }) => one(key),
        KvRequest::RawBatchGet(RawBatchGet { keys, .. })
        | KvRequest::RawBatchDelete(RawBatchDelete { keys, .. })
        | KvRequest::BatchGet(BatchGet { keys, .. })
        | KvRequest::Commit(Commit { keys, .. })
        | KvRequest::Rollback(Rollback { keys, .. })
        | KvRequest::PessimisticRollback(PessimisticRollback { keys, .. })
        | KvRequest::CheckSecondaries(CheckSecondaries { keys, .. })
        | KvRequest::BufferBatchGet(BufferBatchGet { keys, .. })
        | KvRequest::ResolveLocks(ResolveLocks { keys, .. }) => join(keys),
        KvRequest::RawBatchPut(RawBatchPut { pairs, .. }) => {
            join(&pairs.iter().map(|pair| pair.key.clone()).collect::<Vec<_>>())
        }
        KvRequest::PessimisticLock(lock) => {
            let keys: Vec<Key> = lock.keys.iter().map(|(key, _)| key.clone()).collect();
            format!("{} primary={}", join(&keys), one(&lock.primary))
        }
        KvRequest::Prewrite(prewrite) => {
            let keys: Vec<Key> = prewrite.mutations.iter().map(|m| m.key.clone()).collect();
            let mode = match prewrite.mode {
                CommitMode::TwoPhases => "",
                CommitMode::Async { .. } => " async",
                CommitMode::OnePhase => " one phase",
                CommitMode::Large { generation } => &format!(" part {generation}"),
            };
            format!("{} primary={}{mode}", join(&keys), one(&prewrite.primary))
        }
        KvRequest::RawScan(scan) => {
            let (lower, upper) = scan.order.orient(&scan.start, &scan.end);
            range(lower, upper)
        }
        KvRequest::RawChecksum(sum) => range(&sum.ranges[0].0, &sum.ranges[0].1),
        KvRequest::RawDeleteRange(RawDeleteRange { start, end, .. })
        | KvRequest::Scan(Scan { start, end, .. })
        | KvRequest::ScanLock(ScanLock { start, end, .. }) => range(start, end),
        KvRequest::CheckStatus(CheckStatus { primary, .. })
        | KvRequest::Heartbeat(Heartbeat { primary, .. }) => one(primary),
    };
    format!("{} r{} {target}", command.name(), context.region).trim_end().to_string()
}
