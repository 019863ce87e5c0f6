//! `meta_storagepb.MetaStorage`: the keys of etcd's API under other messages, as on PD.
//!
//! TiKV's clients send no header, so it is checked only if present. They send no token either, and
//! count as anonymous clients of etcd.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{Stream, TryStreamExt, stream};
use kiva_etcd::limits::REQUEST_TIMEOUT;
use kiva_etcd::pb::{self as etcd, Caller};
use kiva_etcd::watch::WatchStream;
use kiva_etcd::{EtcdError, EtcdMember, EtcdResult};
use kiva_proto::meta_storagepb::meta_storage_server::MetaStorage;
use kiva_proto::meta_storagepb::*;
use kiva_server_etcd::status;
use kiva_server_rpc::grpc::Served;
use tokio::time::timeout;
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Response, Status};

use super::SchedulerService;
use super::resource_groups::CONTROLLER_KEY;
use super::stream::not_leader;

/// Returns the first key of a request. etcd's API has no empty key.
fn start(key: Bytes, end: &Bytes) -> Bytes {
    if key.is_empty() && !end.is_empty() { Bytes::from_static(&[0]) } else { key }
}

/// Returns the revision of a response.
pub(super) fn revision(header: Option<etcd::ResponseHeader>) -> i64 {
    header.unwrap_or_default().revision
}

/// Separates a refusal, which a response carries, from a failure, after which clients try again.
pub(super) fn or_refusal<T>(result: EtcdResult<T>) -> Result<EtcdResult<T>, Status> {
    match result {
        Err(error) if Code::from(error.code) == Code::Unavailable => Err(status(error)),
        other => Ok(other),
    }
}

fn pair(pair: etcd::KeyValue) -> KeyValue {
    let etcd::KeyValue { key, create_revision, mod_revision, version, value, lease } = pair;
    KeyValue { key, create_revision, mod_revision, version, value, lease }
}

fn event(event: etcd::Event) -> Event {
    Event { r#type: event.r#type, kv: event.kv.map(pair), prev_kv: event.prev_kv.map(pair) }
}

impl SchedulerService {
    /// Returns the member of etcd's group, once it has all pairs.
    pub(super) async fn pairs(&self) -> Result<&Arc<EtcdMember>, Status> {
        // Clients know this code from schedulers without the service.
        if let Some(disabled) = self.etcd.awaits_upgrade() {
            return Err(Status::unimplemented(disabled.to_string()));
        }
        let group = timeout(REQUEST_TIMEOUT, self.etcd.with_all_pairs()).await;
        Ok(&group.map_err(|_| status(EtcdError::NO_LEADER))?.member)
    }

    /// Streams the responses of one watch with events, and the one that cancels it.
    pub(super) async fn watch_pairs(
        &self,
        request: etcd::WatchCreateRequest,
    ) -> Result<impl Stream<Item = Result<etcd::WatchResponse, Status>> + use<>, Status> {
        let member = self.pairs().await?;
        member.linearizable_view().await.map_err(status)?;
        let mut watch = WatchStream::new(member.clone());
        watch.create(Ok(Caller::default()), request).map_err(status)?;
        let responses = stream::try_unfold(Some((watch, self.shutdown.clone())), async |state| {
            let Some((mut watch, mut shutdown)) = state else { return Ok(None) };
            let response = tokio::select! {
                biased;
                () = shutdown.requested() => return Err(not_leader()),
                response = watch.next_response() => response.map_err(status)?,
            };
            let state = (!response.canceled).then_some((watch, shutdown));
            Ok(Some((response, state)))
        });
        Ok(responses.try_filter(|it| std::future::ready(it.canceled || !it.events.is_empty())))
    }

    fn storage_check(&self, header: Option<RequestHeader>) -> Result<(), Status> {
        match header.map_or(0, |header| header.cluster_id) {
            0 => Ok(()),
            cluster_id => self
                .check(&Some(kiva_proto::pdpb::RequestHeader { cluster_id, ..Default::default() })),
        }
    }

    fn storage_header(&self, served: Option<etcd::ResponseHeader>) -> Option<ResponseHeader> {
        let cluster_id = self.scheduler.cluster_id().get();
        Some(ResponseHeader { cluster_id, error: None, revision: revision(served) })
    }

    fn storage_refusal(&self, member: &EtcdMember, error: EtcdError) -> Option<ResponseHeader> {
        let kind = if error == EtcdError::COMPACTED {
            ErrorType::DataCompacted
        } else {
            ErrorType::Unknown
        };
        Some(ResponseHeader {
            cluster_id: self.scheduler.cluster_id().get(),
            error: Some(Error { r#type: kind.into(), message: error.to_string() }),
            revision: member.local_view().map_or(0, |view| view.state.revision),
        })
    }
}

#[tonic::async_trait]
impl MetaStorage for SchedulerService {
    async fn get(&self, request: Request<GetRequest>) -> Served<GetResponse> {
        let GetRequest { header, key, range_end, limit, revision } = request.into_inner();
        self.storage_check(header)?;
        if key == CONTROLLER_KEY {
            self.on_database_start().await?;
        }
        let member = self.pairs().await?;
        let key = start(key, &range_end);
        let range = etcd::RangeRequest { key, range_end, limit, revision, ..Default::default() };
        Ok(Response::new(match or_refusal(member.range(&Caller::default(), range).await)? {
            Ok(found) => GetResponse {
                header: self.storage_header(found.header),
                kvs: found.kvs.into_iter().map(pair).collect(),
                more: found.more,
                count: found.count,
            },
            Err(error) => {
                GetResponse { header: self.storage_refusal(member, error), ..Default::default() }
            }
        }))
    }

    async fn put(&self, request: Request<PutRequest>) -> Served<PutResponse> {
        let PutRequest { header, key, value, lease, prev_kv } = request.into_inner();
        self.storage_check(header)?;
        let member = self.pairs().await?;
        let sizes = (key.len(), value.len());
        let put = etcd::PutRequest { key, value, lease, prev_kv, ..Default::default() };
        Ok(Response::new(match or_refusal(member.put(&Caller::default(), put).await)? {
            Ok(put) => PutResponse {
                header: self.storage_header(put.header),
                prev_kv: put.prev_kv.map(pair),
            },
            Err(mut error) => {
                if error == EtcdError::TOO_LARGE {
                    let (key, value) = sizes;
                    error.text =
                        format!("{error}: a key of {key} and a value of {value} bytes").into();
                }
                PutResponse { header: self.storage_refusal(member, error), prev_kv: None }
            }
        }))
    }

    async fn delete(&self, request: Request<DeleteRequest>) -> Served<DeleteResponse> {
        let DeleteRequest { header, key, range_end, prev_kv } = request.into_inner();
        self.storage_check(header)?;
        let member = self.pairs().await?;
        let key = start(key, &range_end);
        let delete = etcd::DeleteRangeRequest { key, range_end, prev_kv };
        let deleted = or_refusal(member.delete_range(&Caller::default(), delete).await)?;
        Ok(Response::new(match deleted {
            Ok(deleted) => DeleteResponse {
                header: self.storage_header(deleted.header),
                deleted: deleted.deleted,
                prev_kvs: deleted.prev_kvs.into_iter().map(pair).collect(),
            },
            Err(error) => {
                DeleteResponse { header: self.storage_refusal(member, error), ..Default::default() }
            }
        }))
    }

    async fn watch(&self, request: Request<WatchRequest>) -> Served<BoxStream<WatchResponse>> {
        let WatchRequest { header, key, range_end, start_revision, prev_kv } = request.into_inner();
        self.storage_check(header)?;
        let watch = etcd::WatchCreateRequest {
            key,
            range_end,
            start_revision: start_revision.max(0),
            prev_kv,
            ..Default::default()
        };
        let service = self.clone();
        let member = self.pairs().await?.clone();
        let responses = self.watch_pairs(watch).await?.map_ok(move |response| WatchResponse {
            header: match (response.canceled, response.compact_revision) {
                (false, _) => service.storage_header(response.header),
                (true, 0) => {
                    service.storage_refusal(&member, EtcdError::other(response.cancel_reason))
                }
                (true, _) => service.storage_refusal(&member, EtcdError::COMPACTED),
            },
            compact_revision: response.compact_revision,
            events: response.events.into_iter().map(event).collect(),
        });
        Ok(Response::new(Box::pin(responses)))
    }
}
