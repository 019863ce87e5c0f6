//! Comparison with a source that takes writes.
//!
//! Each page of keys is compared at the revision that the source has when it reads the page, so its
//! compactions do not matter. A watch that began before the first page compares all changes since.
//! Together they show that all keys are equal at the last revision of the watch.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};

use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::BoxStream;

use super::FollowSource;
use super::rules::{self, ZERO, revision_of};
use crate::auth::INTERNAL;
use crate::error::{EtcdError, EtcdResult};
use crate::keys::span;
use crate::limits::{COMPARE_ROUNDS_MAX, FOLLOW_BATCH, REQUEST_TIMEOUT, RETRY_INTERVAL};
use crate::member::EtcdMember;
use crate::pb::*;
use crate::records::size_of;
use crate::validate::refuse_if;
use crate::view::MvccView;

/// Progress of the comparison of changes.
pub(super) struct ChangeComparison {
    /// Last revision that the watch has delivered.
    received: AtomicI64,
    /// Last revision that was found equal.
    compared: AtomicI64,
    events: AtomicU64,
}

impl ChangeComparison {
    /// Begins after a revision that the source had once the watch was running.
    pub(super) fn after(revision: i64) -> Self {
        Self { received: revision.into(), compared: revision.into(), events: 0.into() }
    }

    /// Compares the changes of a watch, until it fails or one differs. A restore ends the watch.
    pub(super) async fn run(
        &self,
        member: &EtcdMember,
        watch: BoxStream<'_, EtcdResult<Vec<Event>>>,
    ) -> EtcdResult<Infallible> {
        let mut responses = watch.ready_chunks(FOLLOW_BATCH);
        loop {
            let events = events_of(responses.next().await)?;
            let Some(last) = events.last().map(revision_of) else { continue };
            self.received.fetch_max(last, Ordering::Relaxed);
            self.events.fetch_add(events.len() as u64, Ordering::Relaxed);
            let view = member.reach(last).await?;
            let compared = self.compared.load(Ordering::Relaxed);
            member.blocking(move || view.compare_events(&events, compared)).await?;
            self.compared.fetch_max(last, Ordering::Relaxed);
        }
    }

    /// Waits until the changes up to a revision are compared.
    pub(super) async fn reach(&self, member: &EtcdMember, revision: i64) -> EtcdResult<()> {
        member.await_progress(revision, || Ok(self.compared.load(Ordering::Relaxed))).await
    }

    pub(super) fn received(&self) -> i64 {
        self.received.load(Ordering::Relaxed)
    }

    pub(super) fn events(&self) -> u64 {
        self.events.load(Ordering::Relaxed)
    }
}

/// Joins the responses of a watch.
pub(super) fn events_of(responses: Option<Vec<EtcdResult<Vec<Event>>>>) -> EtcdResult<Vec<Event>> {
    let responses = responses.ok_or_else(|| EtcdError::other("the watch of etcd has ended"))?;
    Ok(responses.into_iter().collect::<EtcdResult<Vec<_>>>()?.concat())
}

impl MvccView {
    /// Checks that this history has the events, and no other change from `after` to their end.
    pub(crate) fn compare_events(&self, events: &[Event], after: i64) -> EtcdResult<()> {
        let mut expected = rules::versions_of(events);
        for ((revision, key), version) in &expected {
            if self.get(key, self.readable(*revision)?)?.as_ref() != *version {
                return Err(rules::keys_differ(*revision));
            }
        }
        let first = events.first().map_or(i64::MAX, revision_of).min(after + 1);
        let last = events.last().map_or(after, revision_of);
        self.changes(first, |LoggedChange { revision, key, .. }| {
            let is_expected = expected.remove(&(revision, key)).is_some();
            if (after + 1..=last).contains(&revision) && !is_expected {
                return Err(rules::keys_differ(revision));
            }
            Ok(revision <= last)
        })?;
        // The absence of a key does not show that it was deleted: it may never have been here.
        match expected.into_keys().find(|(revision, _)| *revision > self.state.compacted) {
            Some((revision, _)) => Err(rules::keys_differ(revision)),
            None => Ok(()),
        }
    }
}

impl EtcdMember {
    /// Compares all keys with their values, revisions, versions and leases. Reports the number of
    /// keys so far after each page, and returns it in the end.
    pub(super) async fn compare_keys(
        &self,
        source: &dyn FollowSource,
        progress: &(dyn Fn(u64) + Sync),
    ) -> EtcdResult<u64> {
        let size = self.options.compare_page_size;
        let mut next = Some(ZERO);
        let mut count = 0;
        while let Some(start) = next {
            let view = self.local_view()?;
            let rest = span(&start, &ZERO);
            let page = self.blocking(move || view.page(&rest, 0, size)).await?;
            let is_last = page.iter().map(size_of).sum::<i64>() < size as i64;
            let request = rules::page_request(start, &page, is_last);
            let theirs = source.range(request.clone()).await?;
            let revision = theirs.header.unwrap_or_default().revision;
            let view = self.reach(revision).await?;
            count += theirs.kvs.len() as u64;
            let compare = move || {
                let own = view.range(&RangeRequest { revision, ..request.clone() })?;
                rules::compare_page(&request, &own, &theirs)
            };
            next = self.blocking(compare).await?;
            progress(count);
        }
        Ok(count)
    }

    /// Compares the granted TTLs of leases, until each has been equal once. Copies those that
    /// differ, because the leader looks for new ones only at intervals.
    pub(super) async fn compare_leases(
        &self,
        source: &dyn FollowSource,
        ids: BTreeSet<i64>,
    ) -> EtcdResult<()> {
        let mut open = Vec::from_iter(ids);
        for _ in 0..COMPARE_ROUNDS_MAX {
            let mut differing = Vec::new();
            for ids in open.chunks(FOLLOW_BATCH) {
                let view = self.linearizable_view().await?;
                let mut leases = Vec::new();
                for lease in try_join_all(ids.iter().map(|id| source.lease(*id))).await? {
                    if view.lease(lease.id)?.unwrap_or_default().ttl != lease.ttl {
                        differing.push(lease.id);
                        leases.push(lease);
                    }
                }
                if !leases.is_empty() {
                    self.send(FollowStep { leases, ..rules::data_step(&view.migration()) }).await?;
                }
            }
            if differing.is_empty() {
                return Ok(());
            }
            open = differing;
            // A lease that has ended stays until the deletion of its keys has arrived.
            self.reach(source.status().await?.header.unwrap_or_default().revision).await?;
        }
        Err(EtcdError::other(format!("{} leases differ", open.len())))
    }

    /// Compares users and roles, with their passwords and permissions. Copies them if they differ,
    /// as for leases.
    pub(super) async fn compare_users(&self, source: &dyn FollowSource) -> EtcdResult<()> {
        let view = self.linearizable_view().await?;
        let own = self.auth(&view)?;
        // Otherwise it takes a snapshot.
        if rules::has_no_users(&own, &source.status().await?) {
            return Ok(());
        }
        let theirs = source.auth().await?;
        if !rules::are_users_equal(&own, &theirs) {
            let auth = Some(theirs.clone());
            self.send(FollowStep { auth, ..rules::data_step(&view.migration()) }).await?;
        }
        let own = self.auth(&self.linearizable_view().await?)?;
        refuse_if(!rules::are_users_equal(&own, &theirs), EtcdError::other("the users differ"))
    }

    /// Executes a step on the leader. Its condition protects it from arriving late.
    pub(super) async fn send(&self, step: FollowStep) -> EtcdResult<()> {
        self.execute(&INTERNAL, Op::Follow(step.into())).await.map(drop)
    }

    /// Waits until this member has copied a revision.
    pub(super) async fn reach(&self, revision: i64) -> EtcdResult<MvccView> {
        let copied = || {
            let view = self.local_view()?;
            refuse_if(!view.is_following(), EtcdError::FOLLOW_STAGE)?;
            rules::check_not_stopped(&view.migration()).map(|()| view.state.revision)
        };
        self.await_progress(revision, copied).await?;
        self.local_view()
    }

    /// Waits for a revision as long as it comes closer.
    async fn await_progress(
        &self,
        revision: i64,
        current: impl Fn() -> EtcdResult<i64>,
    ) -> EtcdResult<()> {
        let mut known = current()?;
        let mut known_since = self.clock.now();
        while known < revision {
            if self.clock.now().since(known_since) >= REQUEST_TIMEOUT {
                return Err(EtcdError::other(format!(
                    "this cluster stays at revision {known} of {revision}: see its leader's log"
                )));
            }
            self.clock.sleep(RETRY_INTERVAL).await;
            if std::mem::replace(&mut known, current()?) != known {
                known_since = self.clock.now();
            }
        }
        Ok(())
    }
}
