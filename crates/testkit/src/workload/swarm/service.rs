//! Commits in the way of the transaction service: the caller reads, and a server resumes the
//! transaction with its reads and writes. A proxy sends each commit to a second server too.

use std::time::Duration;

use futures_util::future::join;
use kiva_base::KeyError;
use kiva_client::{CommitError, IsolationLevel};

use super::SwarmFeature::Serializable;
use super::program::{self, Call};
use super::steps::Attempt;
use super::{Shared, SwarmClient, key_range};
use crate::check::log_replay::{Answer, ObservedTxn};

impl SwarmClient {
    pub(super) async fn commit_twice(&mut self, shared: &Shared) {
        let reads = self.draw_calls(program::READS);
        let writes = self.draw_calls(program::SERVICE_WRITES);
        // The service takes a transaction with reads for serializable.
        let is_serializable = self.sometimes(Serializable, 50);
        let reads = if is_serializable { &reads[..] } else { &[] };
        let isolation =
            if is_serializable { IsolationLevel::Serializable } else { IsolationLevel::Snapshot };
        let begin = shared.log.event();
        let Ok(mut at_caller) = self.cluster.begin().await else { return };
        let start_ts = at_caller.start_ts();
        let observed = ObservedTxn { start_ts, begin, is_serializable, ..Default::default() };
        let attempt = Attempt::begin(shared, observed);
        if self.call_all(attempt, &mut at_caller, &[reads, &writes].concat()).await.is_err() {
            return;
        }
        let delay = Duration::from_micros(1 << self.client.rng.number(8..19));
        // Each server has its own cache of regions.
        let other_server = self.client.kv.another_txn_client().expect("there is a first one");
        let commit_on = async |server: &kiva_client::Client, delay| {
            self.client.clock.sleep(delay).await;
            let Ok(mut txn) = server.resume(start_ts, isolation).await else { return };
            for call in reads.iter().chain(&writes) {
                match call {
                    Call::Get(keys) => {
                        for key in keys {
                            txn.add_read_key(key.clone());
                        }
                    }
                    Call::Scan(program::Span { keys, .. }, _) | Call::Stream(keys, _) => {
                        txn.add_read_range(key_range(keys))
                    }
                    Call::Write(key, op) => program::write(&mut txn, key.clone(), op.clone()),
                    call => unreachable!("the service has no {call:?}"),
                }
            }
            match txn.commit_settled().await {
                Ok(commit_ts) => attempt.add_answer(Answer::Committed(commit_ts)),
                // These say nothing about the other server.
                Err(
                    CommitError::GaveUp(_)
                    | CommitError::Undetermined { .. }
                    | CommitError::RolledBack(KeyError::TooOld { .. }),
                ) => {}
                Err(error) => {
                    attempt.check_error(&error);
                    attempt.add_answer(Answer::Failed);
                }
            }
        };
        join(commit_on(&self.cluster, Duration::ZERO), commit_on(&other_server, delay)).await;
    }
}
