//! Distribution of users and roles: one rule for stores and members.
//!
//! A node asks the leader at intervals, and enforces what that answers. Its next question confirms
//! the version. Without a leader it goes on with the policy that it has, and before its first one
//! it admits no user.
//!
//! A store cannot start without a leader, but a member can. So a member saves each policy before it
//! confirms it: neither its restart nor its recovery gives a revoked right back.

pub mod wire;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_channel::oneshot;
use kiva_auth::{AuthPolicy, UserTable};
use kiva_base::clock::with_timeout;
use kiva_base::{Clock, ClusterVersion};
use kiva_engine::Engine;
use kiva_kv::BlockingPool;
use kiva_scheduler::limits::SCHEDULER_TIMEOUT;
use kiva_scheduler::state::{load_known_policy, load_version, policy_copy_record};

use crate::limits::{POLICY_POLL_INTERVAL, URGENT_POLICY_POLL_INTERVAL};

/// Answer of the leader: its policy, or `None` if that has the version in the question.
pub type PolicyAnswer = Result<Option<Arc<AuthPolicy>>, Box<dyn std::error::Error + Send + Sync>>;

/// Connection of one node to [`Scheduler::policy_for`](kiva_scheduler::Scheduler::policy_for).
#[async_trait]
pub trait PolicySource: Send + Sync {
    /// Confirms a version, and asks for another one.
    async fn fetch(&self, confirmed: Option<u64>) -> PolicyAnswer;
}

/// Task that keeps the table of one node up to date.
pub struct PolicyFollower {
    source: Box<dyn PolicySource>,
    table: UserTable,
    clock: Arc<dyn Clock>,
    /// Directory of a member, with the threads that may wait for it.
    directory: Option<(Arc<dyn Engine>, Arc<dyn BlockingPool>)>,
    confirmed: Option<u64>,
}

/// Returns the table of a starting member, with the policy that its directory knows.
pub fn member_table(engine: &dyn Engine) -> UserTable {
    let table = UserTable::default();
    match load_known_policy(&*engine.snapshot()) {
        Ok(Some(policy)) => table.update(&policy),
        Ok(None) => {}
        Err(error) => tracing::warn!(%error, "cannot read users and roles: asking the leader"),
    }
    table
}

impl PolicyFollower {
    /// Creates the follower of a store.
    pub fn new(source: Box<dyn PolicySource>, table: UserTable, clock: Arc<dyn Clock>) -> Self {
        Self { source, confirmed: table.version(), table, clock, directory: None }
    }

    /// Makes it the follower of a member.
    #[must_use]
    pub fn saving_to(self, engine: Arc<dyn Engine>, pool: Arc<dyn BlockingPool>) -> Self {
        Self { directory: Some((engine, pool)), confirmed: None, ..self }
    }

    /// Follows the leader for ever.
    pub async fn run(mut self) -> Infallible {
        loop {
            // After a change the next question follows at once, and confirms it.
            if !self.poll().await {
                self.clock.sleep(self.pause()).await;
            }
        }
    }

    fn pause(&self) -> Duration {
        // The leader of an earlier release does not ask the members, and gives them just 200 ms.
        let is_upgrading = self.directory.as_ref().is_some_and(|(engine, _)| {
            load_version(&*engine.snapshot()).is_ok_and(|it| it.version < ClusterVersion::CURRENT)
        });
        let is_urgent = is_upgrading || self.table.version().is_none();
        if is_urgent { URGENT_POLICY_POLL_INTERVAL } else { POLICY_POLL_INTERVAL }
    }

    /// Asks the leader once. Returns true if there is another version to confirm.
    pub async fn poll(&mut self) -> bool {
        let fetch = self.source.fetch(self.confirmed);
        let policy = match with_timeout(&*self.clock, SCHEDULER_TIMEOUT, fetch).await {
            // A leader of an earlier release may answer with the same version.
            Some(Ok(Some(policy))) if Some(policy.version) != self.confirmed => policy,
            Some(Err(error)) => {
                tracing::debug!(%error, "failed to fetch users and roles");
                return false;
            }
            _ => return false,
        };
        let version = policy.version;
        if self.table.version() != Some(version) {
            self.table.update(&policy);
            if version > 0 {
                tracing::info!(version, enabled = policy.is_enabled, "loaded users and roles");
            }
        }
        let is_saved = self.save(&policy).await;
        self.confirmed = is_saved.then_some(version);
        is_saved
    }

    async fn save(&self, policy: &AuthPolicy) -> bool {
        let Some((engine, pool)) = self.directory.clone() else { return true };
        let record = policy_copy_record(policy);
        let (done, saved) = oneshot::channel();
        pool.run(Box::new(move || {
            drop(done.send(engine.write(&record).and_then(|()| engine.flush())));
        }));
        let Ok(saved) = saved.await else { return false };
        saved.inspect_err(|error| tracing::debug!(%error, "cannot save users and roles")).is_ok()
    }
}
