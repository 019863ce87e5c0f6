//! Operations that only etcd's API has: conditional updates, lists and watches.

use std::collections::BTreeMap;

use kiva_base::KeyRange;
use kiva_console::exit::{CliError, ExitStatus};

use super::ClientWorkload;
use crate::grpc::etcd::{Etcd, EtcdWatch, KeyValue};
use crate::value::{self, KeyFamily};

/// Memory of a client between its operations.
#[derive(Default)]
pub(super) struct EtcdClientState {
    /// Revision of each key that the client has written.
    revisions: BTreeMap<u64, i64>,
    watch: Option<EtcdWatch>,
    /// Revision of the last event.
    watched: i64,
}

impl ClientWorkload<'_> {
    /// Returns the number of conflicts: a key of an earlier run has an unknown revision.
    pub(super) async fn update(&mut self, etcd: &Etcd) -> Result<u64, CliError> {
        let index = self.own_index(0);
        let (key, value, sequence) = self.next_write(KeyFamily::Raw, index);
        let known = self.etcd.revisions.entry(index).or_default();
        let mut conflicts = 0;
        let outcome = loop {
            match etcd.put_if_unchanged(key.clone(), value.clone(), *known).await {
                Ok((true, revision)) => {
                    *known = revision;
                    break Ok(());
                }
                Ok((false, revision)) => (*known, conflicts) = (revision, conflicts + 1),
                Err(failure) => break Err(failure),
            }
        };
        self.record_outcome(&[index], sequence, &outcome);
        outcome.map(|()| conflicts)
    }

    /// Returns the number of pairs.
    pub(super) async fn list(&mut self, etcd: &Etcd) -> Result<u64, CliError> {
        let seed = self.plan.seed;
        let keys = self.plan.keys;
        let [start, last] = [0, keys - 1].map(|index| value::key(KeyFamily::Raw, seed, index));
        let range = KeyRange::new(start, [&last[..], &[0]].concat()).expect("in this order");
        let sample = self.random.below(keys);
        let mut count = 0;
        let mut is_right = true;
        let check = |key: &[u8], found: &[u8]| {
            is_right &= value::index_of(key) == Some(count)
                && (count != sample || value::sequence_of(seed, count, found).is_some());
            count += 1;
        };
        etcd.list(&range, check).await?;
        self.findings.compare(is_right && count == keys, || {
            format!("the list of {keys} pairs returned {count} pairs, or wrong ones")
        });
        Ok(count)
    }

    /// Waits for a response of the client's watch, and returns the number of its events.
    pub(super) async fn receive_events(&mut self, etcd: &Etcd) -> Result<u64, CliError> {
        let seed = self.plan.seed;
        let mut watch = match self.etcd.watch.take() {
            Some(watch) => watch,
            None => etcd.watch(&value::range_from(KeyFamily::Raw, seed, 0)).await?,
        };
        let silent = |_| {
            CliError::new(ExitStatus::Unreachable, "no events")
                .with_hint("run the workload raw-put at the same time")
        };
        let events = tokio::time::timeout(self.plan.connection.timeout, watch.next_events());
        let mut count = 0;
        for pair in events.await.map_err(silent)?? {
            let before = std::mem::replace(&mut self.etcd.watched, pair.mod_revision);
            // All clients get the same values, so each checks a share of them.
            let is_own = pair.mod_revision.unsigned_abs() % self.plan.clients as u64 == self.client;
            let is_right = before < pair.mod_revision && (!is_own || is_valid(seed, &pair));
            self.findings.compare(is_right, || {
                format!("wrong event at revision {}, after {before}", pair.mod_revision)
            });
            count += 1;
        }
        self.etcd.watch = Some(watch);
        Ok(count)
    }
}

fn is_valid(seed: u64, pair: &KeyValue) -> bool {
    value::index_of(&pair.key).and_then(|at| value::sequence_of(seed, at, &pair.value)).is_some()
}
