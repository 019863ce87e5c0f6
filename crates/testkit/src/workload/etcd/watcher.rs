//! Client of watches. After a failure it resumes them on another member, as etcd's clients do.

use std::collections::BTreeMap;
use std::time::Duration;

use kiva_etcd::pb::watch_request::RequestUnion;
use kiva_etcd::pb::*;
use kiva_etcd::watch::NO_WATCH;

use super::{EtcdCall, EtcdReply, EtcdWorkload, requests};
use crate::check::etcd::{StreamLog, revision_of};
use crate::sim::Probability;
use crate::workload::{RETRY_PAUSE, WorkloadClient};

/// Most watches of a client.
const WATCHES_MAX: usize = 4;

/// Client with one stream at a time.
pub(super) struct Watcher {
    workload: EtcdWorkload,
    client: WorkloadClient,
    /// True for the client that collects all events.
    is_audit: bool,
    /// Requests that resume the watches, by id.
    watches: BTreeMap<i64, WatchCreateRequest>,
    last_id: i64,
}

impl Watcher {
    /// Creates a client with changing watches, which is slow at times.
    pub(super) fn random(workload: EtcdWorkload, client: WorkloadClient) -> Self {
        Self { workload, client, is_audit: false, watches: BTreeMap::new(), last_id: 0 }
    }

    /// Creates the client that continues the audit.
    pub(super) fn audit(workload: EtcdWorkload, client: WorkloadClient) -> Self {
        let all = WatchCreateRequest {
            range_end: "\0".into(),
            start_revision: workload.history().audited_revision() + 1,
            prev_kv: true,
            watch_id: 1,
            ..Default::default()
        };
        Self { is_audit: true, watches: [(1, all)].into(), ..Self::random(workload, client) }
    }

    /// Runs until the workload is stopped and all watches have reached the last revision.
    pub(super) async fn run(mut self) {
        while !self.is_done() {
            self.run_stream().await;
            self.client.clock.sleep(RETRY_PAUSE).await;
        }
    }

    fn is_done(&self) -> bool {
        let last = self.workload.history().seen.revision;
        self.workload.is_stopped() && self.watches.values().all(|it| it.start_revision > last)
    }

    /// Uses a stream until it breaks.
    async fn run_stream(&mut self) {
        let stream = {
            let streams = &mut self.workload.history().streams;
            streams.push(StreamLog::default());
            streams.len() - 1
        };
        let member = self.client.rng.next_u64();
        let mut requests =
            Vec::from_iter(self.watches.values().cloned().map(RequestUnion::CreateRequest));
        let mut fragments = Vec::new();
        let mut created = Vec::new();
        // A member that is cut off never fails a stream, so the client moves on by itself.
        for call in 0..self.client.rng.number(1..60) {
            requests.extend(self.next_request());
            for request in &requests {
                if let RequestUnion::CreateRequest(it) = request {
                    self.workload.history().streams[stream].watches.insert(it.watch_id, it.clone());
                }
            }
            let is_new = call == 0;
            let requests = std::mem::take(&mut requests);
            let call =
                self.client.kv.call_etcd(member, EtcdCall::Watch { stream, is_new, requests });
            let Ok(EtcdReply::Watch(responses)) = call.await else { return };
            for mut response in responses {
                fragments.append(&mut response.events);
                if !response.fragment {
                    response.events = std::mem::take(&mut fragments);
                    self.on_response(&response, &mut created);
                    self.workload.history().streams[stream].responses.push(response);
                }
            }
            if self.is_done() {
                return;
            }
            if !self.is_audit && self.client.rng.happens(Probability::percent(4)) {
                let pause = self.client.rng.duration(&(Duration::ZERO..Duration::from_secs(2)));
                self.client.clock.sleep(pause).await;
            }
        }
    }

    fn next_request(&mut self) -> Option<RequestUnion> {
        let progress = RequestUnion::ProgressRequest(WatchProgressRequest {});
        let history = self.workload.history();
        let rng = &mut self.client.rng;
        if self.workload.is_stopped() {
            // A watch that starts in the future holds back all progress responses.
            let mut done = self.watches.extract_if(.., |_, it| {
                it.start_revision > history.seen.revision && !self.is_audit
            });
            let cancel =
                |(watch_id, _)| RequestUnion::CancelRequest(WatchCancelRequest { watch_id });
            return Some(done.next().map_or(progress, cancel));
        }
        match rng.index(8) {
            0..3 => Some(progress),
            _ if self.is_audit => None,
            3 | 4 if self.watches.len() < WATCHES_MAX => {
                self.last_id += 1;
                let watch =
                    requests::watch(rng, history.seen.revision, history.compaction_requested);
                let watch = WatchCreateRequest { watch_id: self.last_id, ..watch };
                self.watches.insert(self.last_id, watch.clone());
                Some(RequestUnion::CreateRequest(watch))
            }
            5 => {
                let (watch_id, _) = self.watches.pop_first()?;
                Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }))
            }
            _ => None,
        }
    }

    /// Advances the revisions at which the watches resume. `created` has those open on this stream.
    fn on_response(&mut self, response: &WatchResponse, created: &mut Vec<i64>) {
        let id = response.watch_id;
        let header = response.header.unwrap_or_default();
        let mut history = self.workload.history();
        history.seen.add(&header);
        if self.is_audit {
            let audited = if response.canceled {
                Err(format!("the audit was cancelled: {response:?}"))
            } else {
                history.audit(&response.events, self.client.clock.now())
            };
            if let Err(violation) = audited {
                self.workload.violation().get_or_insert(violation);
            }
        }
        if response.canceled {
            self.watches.remove(&id);
        }
        created.extend(response.created.then_some(id));
        let next = response.events.last().map_or(header.revision, revision_of) + 1;
        for watch in self.watches.values_mut() {
            let is_meant =
                id == watch.watch_id || (id == NO_WATCH && created.contains(&watch.watch_id));
            if is_meant && (!response.created || watch.start_revision == 0) {
                watch.start_revision = next.max(watch.start_revision);
            }
        }
    }
}
