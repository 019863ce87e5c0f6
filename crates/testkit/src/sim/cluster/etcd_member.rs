//! Members of etcd's group on the simulated stores: the region holds its data.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kiva_base::clock::{BoxFuture, with_timeout};
use kiva_base::{Clock, ClusterId, IgnorePoison, StoreId};
use kiva_etcd::pb::watch_request::RequestUnion;
use kiva_etcd::pb::{
    Caller, Command, Operation, OperationResult, RangeResponse, Reply, WatchResponse,
};
use kiva_etcd::watch::WatchStream;
use kiva_etcd::{EtcdError, EtcdMember, EtcdResult, ForwardError, LeaderPort, Options};
use kiva_raftstore::router::Router;
use prost::Message;

use super::message::{RequestBody, StoreReply, StoreRequest};
use crate::sim::calls::RpcCalls;
use crate::sim::{Host, SimSpawner};
use crate::workload::etcd::{EtcdCall, EtcdReply};
use crate::workload::follow::FollowWorkload;

/// Time after which a connection without an answer counts as broken.
const CALL_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Longest wait for a response of a watch stream.
const WATCH_WAIT: Duration = Duration::from_millis(200);
/// Most responses of a watch stream in one reply: the window of its connection.
const WATCH_WINDOW: usize = 6;

/// Connection of a host to the members.
#[derive(Clone)]
pub(super) struct EtcdConnection {
    pub(super) host: Host,
    pub(super) calls: RpcCalls<StoreRequest, StoreReply>,
    pub(super) clock: Arc<dyn Clock>,
}

impl EtcdConnection {
    pub(super) async fn call(&self, member: Host, call: EtcdCall) -> EtcdResult<EtcdReply> {
        let body = RequestBody::Etcd(Box::new(call));
        let reply =
            self.calls.call(self.host, member, StoreRequest { target: Default::default(), body });
        match with_timeout(&*self.clock, CALL_TIMEOUT, reply).await {
            Some(StoreReply::Etcd(reply)) => *reply,
            _ => Err(EtcdError::TIMEOUT),
        }
    }
}

impl LeaderPort for EtcdConnection {
    fn forward(
        &self,
        leader: StoreId,
        commands: Vec<Command>,
    ) -> BoxFuture<'_, Result<Vec<Reply>, ForwardError>> {
        Box::pin(async move {
            match self.call(Host::Store(leader), EtcdCall::Forward(commands)).await {
                Ok(EtcdReply::Commands(replies)) => Ok(replies),
                _ => Err(ForwardError::Lost),
            }
        })
    }
}

/// Member with its watch streams. Those of clients that have left stay, and are never read.
#[derive(Clone)]
pub(super) struct SimEtcdMember {
    pub(super) member: Arc<EtcdMember>,
    /// Migration that the group begins with.
    pub(super) followed: Option<FollowWorkload>,
    /// True if the disks get faults for which a call may fail.
    pub(super) may_be_unreadable: bool,
    clock: Arc<dyn Clock>,
    streams: Arc<Mutex<BTreeMap<usize, WatchStream>>>,
}

impl SimEtcdMember {
    pub(super) fn open(router: Router, clock: Arc<dyn Clock>, options: Options) -> Self {
        let cluster = ClusterId::new(7).expect("not zero");
        let member = EtcdMember::open(cluster, router, clock.clone(), options);
        Self { member, followed: None, may_be_unreadable: false, clock, streams: Arc::default() }
    }

    /// Starts the work of the member, until its process ends.
    pub(super) fn start(&self, spawner: &SimSpawner, connection: EtcdConnection) {
        let member = self.member.clone();
        spawner.start("etcd member", async move { member.run(&connection).await });
    }

    pub(super) async fn serve(&self, call: EtcdCall) -> EtcdResult<EtcdReply> {
        match self.execute(call).await {
            // Clients try another member, as after a timeout.
            Err(error) if self.may_be_unreadable && error == EtcdError::CORRUPT => {
                Err(EtcdError::TIMEOUT)
            }
            answer => answer,
        }
    }

    async fn execute(&self, call: EtcdCall) -> EtcdResult<EtcdReply> {
        let member = &self.member;
        let caller = &Caller::default();
        let (header, result) = match call {
            EtcdCall::Kv(Operation::RequestRange(it)) => {
                let response = if it.range_end.is_empty() {
                    member.range(caller, it).await?
                } else {
                    let parts = Vec::from_iter(member.range_encoded(caller, it).await?);
                    RangeResponse::decode(&parts.concat()[..])?
                };
                (response.header, OperationResult::ResponseRange(response))
            }
            EtcdCall::Kv(Operation::RequestPut(it)) => member
                .put(caller, it)
                .await
                .map(|it| (it.header, OperationResult::ResponsePut(it)))?,
            EtcdCall::Kv(Operation::RequestDeleteRange(it)) => {
                let response = member.delete_range(caller, it).await?;
                (response.header, OperationResult::ResponseDeleteRange(response))
            }
            EtcdCall::Kv(Operation::RequestTxn(it)) => member
                .txn(caller, it)
                .await
                .map(|it| (it.header, OperationResult::ResponseTxn(it)))?,
            EtcdCall::Command(op) => {
                return Ok(EtcdReply::Commands(vec![member.execute(caller, op).await?]));
            }
            EtcdCall::Forward(commands) => {
                return Ok(EtcdReply::Commands(member.execute_forwarded(commands).await));
            }
            EtcdCall::Takeover(number) => {
                let followed = self.followed.as_ref().ok_or(EtcdError::NOT_CAPABLE)?;
                return followed.serve(member, self.clock.clone(), number).await;
            }
            EtcdCall::Watch { stream, is_new, requests } => {
                return self.watch(stream, is_new, requests).await.map(EtcdReply::Watch);
            }
        };
        Ok(EtcdReply::Kv(header.unwrap_or_default(), result))
    }

    async fn watch(
        &self,
        number: usize,
        is_new: bool,
        requests: Vec<RequestUnion>,
    ) -> EtcdResult<Vec<WatchResponse>> {
        let mut stream = if is_new {
            WatchStream::new(self.member.clone())
        } else {
            self.streams().remove(&number).ok_or(EtcdError::STOPPED)?
        };
        for request in requests {
            match request {
                RequestUnion::CreateRequest(it) => {
                    self.member.serializable_view().await?;
                    stream.create(Ok(Caller::default()), it)?;
                }
                RequestUnion::CancelRequest(it) => stream.cancel(it.watch_id)?,
                RequestUnion::ProgressRequest(_) => stream.request_progress(),
            }
        }
        let mut responses = Vec::new();
        while responses.len() < WATCH_WINDOW {
            let wait = if responses.is_empty() { WATCH_WAIT } else { WATCH_WAIT / 20 };
            match with_timeout(&*self.clock, wait, stream.next_response()).await {
                Some(response) => responses.push(response?),
                None => break,
            }
        }
        self.streams().insert(number, stream);
        Ok(responses)
    }

    fn streams(&self) -> MutexGuard<'_, BTreeMap<usize, WatchStream>> {
        self.streams.lock().ignore_poison()
    }
}
