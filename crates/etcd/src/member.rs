//! One member of the group: the entrance for all requests.

mod deadlines;

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use futures_channel::oneshot;
use futures_util::future::{join_all, join3};
use kiva_base::{Clock, ClusterId, IgnorePoison, RegionId, StoreId};
use kiva_engine::{EngineSnapshot, without_disk_reads};
use kiva_raftstore::observer::RegionObserver;
use kiva_raftstore::read_delegate::PeerInfo;
use kiva_raftstore::router::{Replica, RequestContext, Router};

use crate::auth::{Rights, TokenExpiry, TokenUse};
use crate::count::CountIndex;
use crate::draft::Draft;
use crate::error::{EtcdError, EtcdResult};
use crate::flaw::{EtcdFlaw, EtcdFlaws};
use crate::follow::rules::check_serving;
use crate::forward::LeaderPort;
use crate::lease::LeaseTable;
use crate::limits::{self, COUNT_INDEX_SIZE_MAX, FORWARDS_MAX, RETRY_INTERVAL, TICK};
use crate::pb::*;
use crate::queue::CommandQueue;
use crate::range::EncodedList;
use crate::validate::{any, refuse_if, validate};
use crate::view::MvccView;
use crate::watch::WatchHub;

/// Id of the group's only region.
pub const REGION: RegionId = RegionId::new(1).expect("not zero");

/// Settings of a member. The defaults are those of etcd, without its quota.
#[derive(Clone, Debug)]
pub struct Options {
    /// Largest write request in bytes.
    pub request_size_max: usize,
    /// Most operations in a branch of a transaction.
    pub txn_ops_max: usize,
    /// Size of the data at which the alarm `NOSPACE` is raised.
    pub quota_bytes: Option<i64>,
    /// Interval of progress notifications for idle watches.
    pub progress_interval: Duration,
    /// Time after which a token expires.
    pub token_ttl: Duration,
    /// Event from which that time counts.
    pub token_expiry: TokenExpiry,
    /// Number of concurrent callers from which a batch waits a moment for them, up to
    /// [`limits::GATHERED_MAX`].
    pub gather_from: usize,
    /// Latency from which batches are pipelined, and the least time between two such batches.
    pub pipeline_delay: Duration,
    /// Size of log entries, at most [`limits::ENTRY_SIZE`].
    pub entry_size: usize,
    /// Memory of the ring of recent events.
    pub ring_size: usize,
    /// Bytes of events that a watch stream takes at a time.
    pub watch_step_size: usize,
    /// Keys of a counted block, at least one.
    pub count_block_keys: i64,
    /// Bytes of keys and values that a migration compares at a time, at least one.
    pub compare_page_size: usize,
    /// Starts a read of many keys where it may block.
    pub run_blocking: fn(Box<dyn FnOnce() + Send>),
    /// Seeded bugs.
    pub flaws: EtcdFlaws,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            request_size_max: 1_572_864,
            txn_ops_max: 128,
            quota_bytes: None,
            progress_interval: Duration::from_secs(600),
            token_ttl: Duration::from_secs(300),
            token_expiry: TokenExpiry::default(),
            gather_from: 8,
            pipeline_delay: Duration::from_millis(5),
            entry_size: limits::ENTRY_SIZE,
            ring_size: limits::RING_SIZE,
            watch_step_size: limits::WATCH_STEP_SIZE,
            count_block_keys: limits::COUNT_BLOCK_KEYS,
            compare_page_size: limits::COMPARE_PAGE_SIZE,
            run_blocking: |read| read(),
            flaws: EtcdFlaws::NONE,
        }
    }
}

/// Member of the group. Serves reads and watches itself, and passes writes to the leader.
pub struct EtcdMember {
    cluster: ClusterId,
    pub(crate) router: Router,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) options: Options,
    pub(crate) hub: Arc<WatchHub>,
    /// Commands for the sequencer of this member.
    pub(crate) local: CommandQueue,
    /// Commands for the leader.
    pub(crate) remote: CommandQueue,
    /// Renewals of leases for the leader, which must not wait behind those commands.
    remote_renewals: CommandQueue,
    pub(crate) leases: Mutex<LeaseTable>,
    pub(crate) tokens: TokenUse,
    /// Users and roles, with the batch that has written them.
    auth: RwLock<Option<(u64, Arc<AuthState>)>>,
    counts: Arc<CountIndex>,
    /// True after the first linearizable read since the start.
    has_caught_up: AtomicBool,
    /// Last batch whose replies this member has passed on from the leader.
    pub(crate) acknowledged: AtomicU64,
    /// Free space of the disk, as last reported.
    free_bytes: AtomicU64,
    allows_large_values: AtomicBool,
    /// Number of commands that have timed out or lost their leader.
    pub failed_commands: AtomicU64,
}

impl EtcdMember {
    /// Opens a member on replicas that do not run yet. They have to report to [`Self::observer`].
    pub fn open(
        cluster: ClusterId,
        router: Router,
        clock: Arc<dyn Clock>,
        options: Options,
    ) -> Arc<Self> {
        // A damaged member has to run for its repair, after which it catches up as after a
        // snapshot.
        let view = MvccView::open(router.engine().snapshot());
        let state = view.map_or_else(|_| crate::records::initial_state(), |view| view.state);
        Arc::new(Self {
            cluster,
            router,
            clock,
            hub: Arc::new(WatchHub::new(&state, options.ring_size, options.flaws)),
            counts: Arc::new(CountIndex::new(options.count_block_keys, COUNT_INDEX_SIZE_MAX)),
            options,
            local: CommandQueue::default(),
            remote: CommandQueue::default(),
            remote_renewals: CommandQueue::default(),
            leases: Mutex::default(),
            tokens: TokenUse::default(),
            auth: RwLock::default(),
            has_caught_up: AtomicBool::new(false),
            acknowledged: AtomicU64::new(0),
            free_bytes: AtomicU64::new(u64::MAX),
            allows_large_values: AtomicBool::new(false),
            failed_commands: AtomicU64::new(0),
        })
    }

    /// Returns the receiver of applied batches.
    pub fn observer(&self) -> Arc<dyn RegionObserver> {
        self.hub.clone()
    }

    /// Executes and forwards commands, and expires leases. Never returns.
    pub async fn run(&self, port: &dyn LeaderPort) {
        let ticks = async {
            loop {
                self.local.tick();
                // A snapshot is not reported. All other data that the engine has now has been
                // reported by the next tick.
                let stored = self.local_view().map(|view| view.state);
                self.clock.sleep(TICK).await;
                if let Ok(state) = &stored {
                    self.hub.skip_to(state);
                }
            }
        };
        let queues = [[&self.remote, &self.remote_renewals]; FORWARDS_MAX].into_iter().flatten();
        let forwarding = join_all(queues.map(|queue| self.run_forwarding(queue, port)));
        join3(crate::sequencer::run(self), forwarding, ticks).await;
    }

    /// Refuses all requests that need the group, after [`Self::run`] was dropped.
    pub fn close(&self) {
        self.local.close();
        self.remote.close();
        self.remote_renewals.close();
    }

    /// Allows values up to [`limits::VALUE_SIZE_MAX`], once all members can replicate them.
    pub fn allow_large_values(&self) {
        self.allows_large_values.store(true, Ordering::Relaxed);
    }

    /// Reports the free space of the disk.
    pub fn set_free_bytes(&self, bytes: u64) {
        self.free_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Returns the most bytes that one request may delete. They are written again, to the log and
    /// to the history, and a disk that runs full stops the member.
    pub(crate) fn room_for_deletes(&self) -> usize {
        let room = usize::try_from(self.free_bytes.load(Ordering::Relaxed) / 4);
        room.unwrap_or(usize::MAX).max(limits::VALUE_SIZE_MAX + limits::ENTRY_SIZE)
    }

    /// Returns the id of this member.
    pub fn id(&self) -> StoreId {
        self.router.store()
    }

    /// Returns the settings.
    pub fn options(&self) -> &Options {
        &self.options
    }

    /// Returns the router to the replica.
    pub fn router(&self) -> &Router {
        &self.router
    }

    /// Returns the state of the replica; `None` before the member is added and after its removal.
    pub fn peer(&self) -> Option<Arc<PeerInfo>> {
        Some(self.router.read_delegate(REGION)?.info())
    }

    /// Returns the leader as known here.
    pub fn leader(&self) -> Option<StoreId> {
        Some(self.peer()?.leader?.store)
    }

    /// Returns the header of a response.
    pub fn header(&self, revision: i64) -> Option<ResponseHeader> {
        let raft_term = self.peer().map_or(0, |peer| peer.term.0);
        Some(ResponseHeader {
            cluster_id: self.cluster.get(),
            member_id: self.id().get(),
            revision,
            raft_term,
        })
    }

    /// Returns a view of the data applied here, which may be behind.
    pub fn local_view(&self) -> EtcdResult<MvccView> {
        self.open_view(self.router.engine().snapshot())
    }

    /// Returns the data applied here, which is never older than an earlier response of this member.
    ///
    /// That needs a leader only just after a forwarded write, and for the first call: a new member
    /// is empty, and after a crash the engine is behind what it has served.
    pub async fn serializable_view(&self) -> EtcdResult<MvccView> {
        if self.has_caught_up.load(Ordering::Acquire)
            || self.options.flaws.has(EtcdFlaw::ServedBeforeCatchUp)
        {
            let floor = self.acknowledged.load(Ordering::Acquire);
            let view = self.local_view()?;
            // The peer is checked after the read: the data of a removed member is deleted.
            if view.state.sequence >= floor && self.peer().is_some() {
                return Ok(view);
            }
        }
        self.linearizable_view().await
    }

    /// Returns a view with every write that was acknowledged before the call.
    pub async fn linearizable_view(&self) -> EtcdResult<MvccView> {
        if self.options.flaws.has(EtcdFlaw::LocalLinearizableRead) {
            return self.local_view();
        }
        let attempts = async {
            let mut first_failure = None;
            loop {
                if let Ok(replica) = self.replica(true)
                    && let Ok(view) = replica.read_view().await
                {
                    // Every read passes here, and writing each time would make the cores fight for
                    // the cache line.
                    if !self.has_caught_up.load(Ordering::Relaxed) {
                        self.has_caught_up.store(true, Ordering::Release);
                    }
                    return self.open_view(view.snapshot);
                }
                refuse_if(self.local.is_closed(), EtcdError::STOPPED)?;
                self.before_retry(&mut first_failure).await?;
            }
        };
        self.with_timeout(pin!(attempts)).await?
    }

    fn open_view(&self, applied: Arc<dyn EngineSnapshot>) -> EtcdResult<MvccView> {
        Ok(MvccView::open(applied)?.with_counts(self.counts.clone()))
    }

    /// Returns the users and roles of a view.
    pub fn auth(&self, view: &MvccView) -> EtcdResult<Arc<AuthState>> {
        if let Some((sequence, cached)) = self.auth.read().ignore_poison().clone()
            && sequence == view.state.auth_sequence
        {
            return Ok(cached);
        }
        let auth = Arc::new(view.auth()?);
        *self.auth.write().ignore_poison() = Some((view.state.auth_sequence, auth.clone()));
        Ok(auth)
    }

    /// Reads a key or a range.
    pub async fn range(&self, caller: &Caller, request: RangeRequest) -> EtcdResult<RangeResponse> {
        match self.read(caller, Operation::RequestRange(request)).await? {
            (revision, OperationResult::ResponseRange(it)) => {
                Ok(RangeResponse { header: self.header(revision), ..it })
            }
            _ => Err(EtcdError::NOT_CAPABLE),
        }
    }

    /// Like [`Self::range`], with a response that is encoded part by part.
    pub async fn range_encoded(
        &self,
        caller: &Caller,
        request: RangeRequest,
    ) -> EtcdResult<EncodedList> {
        let view = self.view_for(caller, &Operation::RequestRange(request.clone())).await?;
        let header = self.header(view.state.revision);
        let short = || {
            let read = || view.range_encoded(&request, header);
            view.is_short(&request)?.then(read).transpose()
        };
        match without_disk_reads(short).transpose()?.flatten() {
            Some(list) => Ok(list),
            None => self.blocking(move || view.range_encoded(&request, header)).await,
        }
    }

    /// Writes a key.
    pub async fn put(&self, caller: &Caller, request: PutRequest) -> EtcdResult<PutResponse> {
        match self.write(caller, Operation::RequestPut(request)).await? {
            (revision, OperationResult::ResponsePut(it)) => {
                Ok(PutResponse { header: self.header(revision), ..it })
            }
            _ => Err(EtcdError::NOT_CAPABLE),
        }
    }

    /// Deletes a key or a range.
    pub async fn delete_range(
        &self,
        caller: &Caller,
        request: DeleteRangeRequest,
    ) -> EtcdResult<DeleteRangeResponse> {
        match self.write(caller, Operation::RequestDeleteRange(request)).await? {
            (revision, OperationResult::ResponseDeleteRange(it)) => {
                Ok(DeleteRangeResponse { header: self.header(revision), ..it })
            }
            _ => Err(EtcdError::NOT_CAPABLE),
        }
    }

    /// Executes a transaction.
    pub async fn txn(&self, caller: &Caller, request: TxnRequest) -> EtcdResult<TxnResponse> {
        match self.read_or_write(caller, Operation::RequestTxn(request)).await? {
            (revision, OperationResult::ResponseTxn(it)) => {
                Ok(TxnResponse { header: self.header(revision), ..it })
            }
            _ => Err(EtcdError::NOT_CAPABLE),
        }
    }

    /// Discards the history below a revision.
    pub async fn compact(
        &self,
        caller: &Caller,
        request: CompactionRequest,
    ) -> EtcdResult<CompactionResponse> {
        let reply = self.execute(caller, Op::Compact(request.revision)).await?;
        while request.physical && self.linearizable_view().await?.state.swept < request.revision {
            self.clock.sleep(RETRY_INTERVAL).await;
        }
        Ok(CompactionResponse { header: self.header(reply.revision) })
    }

    /// Executes a command on the leader, at most once. Waits for an election.
    pub async fn execute(&self, caller: &Caller, op: Op) -> EtcdResult<Reply> {
        let is_idempotent =
            matches!(op, Op::LeaseKeepAlive(_) | Op::LeaseTimeToLive(_) | Op::LeaseLeases(_))
                || self.options.flaws.has(EtcdFlaw::UnknownWriteRetried);
        let is_renewal = matches!(op, Op::LeaseKeepAlive(_));
        let remote = if is_renewal { &self.remote_renewals } else { &self.remote };
        let command = Command { caller: Some(caller.clone()), op: Some(op) };
        let attempts = async {
            let mut first_failure = None;
            loop {
                let result = if self.leader() == Some(self.id()) {
                    self.execute_here(command.clone()).await
                } else {
                    remote.push(command.clone()).await
                };
                // A command is sent again only if it was certainly not executed, or if a second
                // execution does no harm. A repeated put would take a second revision.
                match result {
                    Err(error)
                        if error == EtcdError::NOT_LEADER
                            || is_idempotent && error.is_unknown() =>
                    {
                        self.before_retry(&mut first_failure).await?
                    }
                    result => return result,
                }
            }
        };
        let result = self.with_timeout(pin!(attempts)).await.flatten();
        if result.as_ref().is_err_and(EtcdError::is_unknown) {
            self.failed_commands.fetch_add(1, Ordering::Relaxed);
        }
        result
    }

    /// Runs a read of many keys, or from the disk, where it holds up no other request.
    pub async fn blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> EtcdResult<T> + Send + 'static,
    ) -> EtcdResult<T> {
        let (sender, result) = oneshot::channel();
        (self.options.run_blocking)(Box::new(move || {
            if !sender.is_canceled() {
                let _ = sender.send(read());
            }
        }));
        result.await.unwrap_or(Err(EtcdError::STOPPED))
    }

    async fn read_or_write(
        &self,
        caller: &Caller,
        operation: Operation,
    ) -> EtcdResult<(i64, OperationResult)> {
        let has_writes = any(&operation, &mut |it| {
            matches!(it, Operation::RequestPut(_) | Operation::RequestDeleteRange(_))
        });
        if has_writes {
            self.write(caller, operation).await
        } else {
            self.read(caller, operation).await
        }
    }

    async fn write(
        &self,
        caller: &Caller,
        operation: Operation,
    ) -> EtcdResult<(i64, OperationResult)> {
        // Checked before it is queued: an invalid one may take a hundred times its size in memory.
        validate(&operation, self.options.txn_ops_max)?;
        refuse_if(request_size(&operation) > self.options.request_size_max, EtcdError::TOO_LARGE)?;
        if !self.allows_large_values.load(Ordering::Relaxed) {
            let is_large = |put: &PutRequest| put.value.len() > limits::EARLIER_VALUE_SIZE_MAX;
            let mut is_large = |it: &_| matches!(it, Operation::RequestPut(put) if is_large(put));
            refuse_if(any(&operation, &mut is_large), EtcdError::TOO_LARGE)?;
        }
        let reply = self.execute(caller, Op::Kv(RequestOp { request: Some(operation) })).await?;
        match reply.outcome {
            Some(Outcome::Kv(ResponseOp { response: Some(result) })) => {
                Ok((reply.revision, result))
            }
            _ => Err(EtcdError::NOT_CAPABLE),
        }
    }

    /// Checks a read, and returns its view.
    pub(crate) async fn view_for(
        &self,
        caller: &Caller,
        operation: &Operation,
    ) -> EtcdResult<MvccView> {
        validate(operation, self.options.txn_ops_max)?;
        let has_range = |serializable| {
            let is_so = |range: &RangeRequest| range.serializable == serializable;
            any(operation, &mut |it| matches!(it, Operation::RequestRange(it) if is_so(it)))
        };
        // As in etcd, a transaction is serializable only if all its ranges are.
        let view = if has_range(true) && !has_range(false) {
            self.serializable_view().await?
        } else {
            loop {
                let view = self.linearizable_view().await?;
                match check_serving(&view.state) {
                    Err(error) if error == EtcdError::NOT_LEADER => {
                        self.clock.sleep(RETRY_INTERVAL).await
                    }
                    checked => break checked.map(|()| view)?,
                }
            }
        };
        refuse_if(view.has_alarm(AlarmType::Corrupt), EtcdError::CORRUPT)?;
        Rights::of(&*self.auth(&view)?, caller)?.check_operation(operation)?;
        Ok(view)
    }

    async fn read(
        &self,
        caller: &Caller,
        operation: Operation,
    ) -> EtcdResult<(i64, OperationResult)> {
        let view = self.view_for(caller, &operation).await?;
        let revision = view.state.revision;
        let result = match operation {
            Operation::RequestRange(get) if get.range_end.is_empty() => {
                OperationResult::ResponseRange(match without_disk_reads(|| view.range(&get)) {
                    Some(found) => found?,
                    None => self.blocking(move || view.range(&get)).await?,
                })
            }
            other => {
                self.blocking(move || Draft::new(view, EtcdFlaws::NONE).execute(&other, &|_| false))
                    .await?
            }
        };
        Ok((revision, result))
    }

    /// Returns the local replica; unless `replica_read`, only that of the leader.
    pub(crate) fn replica(&self, replica_read: bool) -> EtcdResult<Replica> {
        local_replica(&self.router, replica_read).ok_or(EtcdError::NOT_LEADER)
    }
}

/// Returns the replica of a member's only region; unless `replica_read`, only that of the leader.
pub fn local_replica(router: &Router, replica_read: bool) -> Option<Replica> {
    let peer = router.read_delegate(REGION)?.info();
    let context = RequestContext { replica_read, ..RequestContext::to(&peer) };
    router.replica(&context).ok()
}

/// Returns the size of the message that the client has sent.
fn request_size(operation: &Operation) -> usize {
    use prost::Message;
    match operation {
        Operation::RequestRange(it) => it.encoded_len(),
        Operation::RequestPut(it) => it.encoded_len(),
        Operation::RequestDeleteRange(it) => it.encoded_len(),
        Operation::RequestTxn(it) => it.encoded_len(),
    }
}

#[cfg(test)]
mod tests;
