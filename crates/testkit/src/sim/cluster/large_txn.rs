//! Requests of large transactions: routing to the regions of their keys, and execution on a store.

use std::collections::VecDeque;

use kiva_base::KeyError;
use kiva_kv::{CommandContext, Dispatch, Error, Executor, KeyMode};

use super::client::SimClient;
use super::keys;
use super::message::{self, RequestBody, StoreRequest};
use crate::sim::Host;
use crate::workload::OpError;
use crate::workload::manual_large_txn::{LargeTxnReply, LargeTxnRequest, LargeTxnResult};

impl SimClient {
    /// Sends a request to every region that has keys of it, one after the other.
    pub(super) async fn send_large_txn(
        &self,
        mut request: LargeTxnRequest,
    ) -> Result<LargeTxnResult, OpError> {
        if let LargeTxnRequest::BroadcastStatus(..) = request {
            self.broadcast(&request);
            return Ok(Ok(LargeTxnReply::Done));
        }
        for key in request.keys_mut() {
            *key = keys::wire(self.ports.api, KeyMode::Txn, key);
        }
        let mut requests = VecDeque::from([request]);
        let mut all = LargeTxnReply::Done;
        while let Some(mut request) = requests.pop_front() {
            let first =
                request.keys().first().map(|key| key.encode()).expect("the request has keys");
            let body = RequestBody::LargeTxn(first.clone(), Box::new(request.clone()));
            match self.request(body.clone()).await {
                Ok(message::StoreReply::LargeTxn(Ok(reply))) => match (&mut all, reply) {
                    (LargeTxnReply::Writes(writes), LargeTxnReply::Writes(others)) => {
                        writes.extend(others)
                    }
                    (all, reply) => *all = reply,
                },
                Ok(message::StoreReply::LargeTxn(Err(errors))) => return Ok(Err(errors)),
                Ok(reply) => panic!("unexpected reply to a large transaction: {reply:?}"),
                Err(error) => {
                    let region = self.region(first.as_bytes()).await;
                    let is_split = region.is_some_and(|it| !body.fits_region(&it.region));
                    let Some(other) = request.split_off_half().filter(|_| is_split) else {
                        return Err(error);
                    };
                    requests.push_front(other);
                    requests.push_front(request);
                }
            }
        }
        if let LargeTxnReply::Writes(writes) = &mut all {
            for (key, _) in writes {
                *key = keys::user(self.ports.api, KeyMode::Txn, key);
            }
        }
        Ok(Ok(all))
    }

    /// Sends a request to every store without waiting for replies.
    fn broadcast(&self, request: &LargeTxnRequest) {
        for store in 1..=self.stores {
            let body = RequestBody::LargeTxn(Default::default(), Box::new(request.clone()));
            let request = StoreRequest { target: CommandContext::default(), body };
            drop(self.calls.call(self.host, Host::store(store), request));
        }
    }
}

/// Executes a request on a store.
pub(super) async fn execute(
    request: LargeTxnRequest,
    executor: &Executor,
    target: &CommandContext,
) -> Result<message::StoreReply, Error> {
    let one = |error: KeyError| vec![error];
    Ok(message::StoreReply::LargeTxn(match request {
        LargeTxnRequest::Flush(part) => {
            part.dispatch(executor, target).await?.map(|_| LargeTxnReply::Done)
        }
        LargeTxnRequest::ReadBack(request) => {
            executor.read(target, request).await?.map(LargeTxnReply::Writes).map_err(one)
        }
        LargeTxnRequest::Heartbeat(request) => {
            request.dispatch(executor, target).await?.map(|_| LargeTxnReply::Done).map_err(one)
        }
        LargeTxnRequest::Commit(request) => {
            request.dispatch(executor, target).await?.map(LargeTxnReply::Committed).map_err(one)
        }
        LargeTxnRequest::ResolveLocks(_, find) => {
            let finished = executor.resolve_region(target, find).await?;
            finished.map(|()| LargeTxnReply::Done).map_err(one)
        }
        LargeTxnRequest::BroadcastStatus(start_ts, appears_from) => {
            let promises = executor.concurrency_manager().txn_status_cache();
            match appears_from {
                Some(appears_from) => promises.update(start_ts, appears_from),
                None => promises.remove(start_ts),
            }
            Ok(LargeTxnReply::Done)
        }
    }))
}
