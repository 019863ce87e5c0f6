//! Problems of a cluster, each with what to do about it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::activity::StoreActivity;
use crate::document::Severity::{self, Error, Notice, Warning};
use crate::document::{
    FaultTolerance, GcHolder, GcSummary, LinkState, MemberState, MemberSummary, NodeStanding,
    RegionTotals, StatusDocument, StatusMessage, StoreLiveness, StoreSummary,
};
use crate::facts::MachineFacts;
use crate::limits::{CERTIFICATE_WARNING_S, DISK_AMPLE_BYTES, DISK_LOW_PERCENT, SYNC_SLOW_US};
use crate::units::{bytes, micros, plural, seconds};

#[derive(Default)]
struct MessageList(Vec<StatusMessage>);

/// Returns all problems, the worst first.
pub(crate) fn collect(
    status: &StatusDocument,
    tolerance: &FaultTolerance,
    machines: &[MachineFacts],
    unsatisfiable_rules: &[String],
) -> Vec<StatusMessage> {
    let mut list = MessageList(machines.iter().flat_map(of_machine).collect());
    list.check_lost_domains(status, tolerance);
    for store in &status.stores {
        list.check_store(store, status.regions);
        if let Some(activity) = &store.activity {
            list.check_activity(store.id, activity);
            list.check_tls(store.id, activity, status.time_ms / 1_000);
        }
    }
    list.check_regions(status);
    list.check_addresses(status, machines);
    list.check_links(status);
    list.check_domains(tolerance);
    for rule in unsatisfiable_rules.iter().filter(|_| status.regions.count > 0) {
        let advice = "Add stores that fit, or change that.";
        list.add(Notice, "placement_impossible", format!("With these stores, {rule}."), advice);
    }
    for member in status.members.iter().filter(|it| it.state != MemberState::Disconnected) {
        list.check_member(member);
    }
    list.check_maintenance(status);
    if let Some(gc) = &status.gc {
        list.check_gc(gc);
    }
    for member in status.members.iter().filter(|it| it.state == MemberState::Disconnected) {
        // A member whose disk hangs cannot answer the leader, but it runs, and is named above.
        let node = MachineFacts::member_node(&member.name);
        if machines.iter().any(|it| it.node == node && it.hung_disk.is_some()) {
            continue;
        }
        let text =
            format!("Scheduler member {} at {} is disconnected.", member.name, member.address);
        let advice =
            "Start it again. If it is lost, use `kiva ctl member remove`, and add another.";
        list.add(Warning, "member_disconnected", text, advice);
    }
    list.0.sort_by_key(|message| message.severity);
    list.0
}

/// Returns the problems of a node's disk and clock.
pub(crate) fn of_machine(machine: &MachineFacts) -> Vec<StatusMessage> {
    let mut list = MessageList::default();
    let node = &machine.node;
    if let Some(write) = &machine.hung_disk {
        let text = format!("The disk of {node} hangs: {write}.");
        list.add(Error, "disk_hung", text, "Check the disk, and the kernel log of that machine.");
    }
    if let Some(backoff_s) = machine.leader_backoff_s {
        let text =
            format!("After repeated failures, {node} gets leaders back in {}.", seconds(backoff_s));
        list.add(Notice, "node_flapping", text, "Check its machine and its network.");
    }
    if let Some(skew_ms) = machine.clock_skew_ms {
        let distance = seconds(skew_ms.unsigned_abs().saturating_add(500) / 1_000);
        let side = if skew_ms > 0 { "ahead of" } else { "behind" };
        let text = format!("The clock of {node} is {distance} {side} the cluster's.");
        list.add(Warning, "clock_skewed", text, "It is ignored meanwhile. Check NTP.");
    }
    list.0
}

fn is_low(available: u64, capacity: u64) -> bool {
    available < (capacity / 100 * DISK_LOW_PERCENT).min(DISK_AMPLE_BYTES)
}

/// Returns true if the syncs of a store delay its writes.
pub(crate) fn has_slow_disk(store: &StoreSummary) -> bool {
    store.is_live()
        && (store.is_slow || store.activity.as_ref().is_some_and(|it| it.sync_us >= SYNC_SLOW_US))
}

/// Describes the syncs of a store with a slow disk.
pub(crate) fn slow_disk_text(store: &StoreSummary) -> String {
    match store.activity.as_ref().map(|it| it.sync_us).filter(|it| *it >= SYNC_SLOW_US) {
        Some(sync_us) => format!("Disk syncs of store {} take {}.", store.id, micros(sync_us)),
        None => format!("Disk syncs of store {} are slow.", store.id),
    }
}

impl MessageList {
    fn add(&mut self, severity: Severity, name: &str, text: String, advice: &str) {
        self.0.push(StatusMessage { severity, name: name.into(), text, advice: advice.into() });
    }

    fn check_regions(&mut self, status: &StatusDocument) {
        let regions = status.regions;
        if regions.count == 0 {
            self.add(Error, "no_stores", "The cluster has no store.".into(), "Start `kiva store`.");
        }
        if regions.unavailable > 0 {
            let text =
                format!("No majority of replicas: {}.", plural(regions.unavailable, "region"));
            let advice = if status.stores.iter().any(|it| !it.is_live() && it.regions > 0) {
                "Start the missing stores again. If they are lost for good, run `kiva ctl recover`."
            } else {
                "All stores run. Check their logs and disks, and that they reach each other."
            };
            self.add(Error, "regions_unavailable", text, advice);
        }
        if regions.unknown > 0 {
            let text = format!("No report from a majority: {}.", plural(regions.unknown, "region"));
            let advice = "Check the machines of the silent stores, and their network to the \
                          scheduler. If they are lost for good, run `kiva ctl recover`.";
            self.add(Error, "regions_unknown", text, advice);
        }
        if regions.leaderless > 0 {
            let text = format!("No leader: {}.", plural(regions.leaderless, "region"));
            let advice = "An election takes seconds. If it lasts, check the network of the stores.";
            self.add(Warning, "regions_leaderless", text, advice);
        }
        if regions.under_replicated > 0 {
            let text = format!("Under-replicated: {}.", plural(regions.under_replicated, "region"));
            let advice = match status.operator_count {
                0 => "Start or add stores. `kiva ctl region why ID` tells what a region waits for.",
                _ => "Wait for the operators, which add replicas.",
            };
            self.add(Warning, "regions_under_replicated", text, advice);
        }
    }

    /// Names the stores that run with one advertised address. Others reach only one of them.
    fn check_addresses(&mut self, status: &StatusDocument, machines: &[MachineFacts]) {
        let reporting = BTreeSet::from_iter(machines.iter().map(|it| it.node.as_str()));
        let mut owners = BTreeMap::new();
        for StoreSummary { id, address, .. } in status.stores.iter().filter(|it| it.is_live()) {
            if reporting.contains(format!("store {id}").as_str())
                && let Some(other) = owners.insert(address, id)
            {
                let text = format!("Stores {other} and {id} both run with the address {address}.");
                let advice = "Correct the `advertise-addr` of one, and restart it.";
                self.add(Error, "address_shared", text, advice);
            }
        }
    }

    fn check_links(&mut self, status: &StatusDocument) {
        for matrix in &status.links {
            let mut broken = matrix.nodes.iter().zip(&matrix.rows).flat_map(|(from, row)| {
                let ends = matrix.nodes.iter().zip(row).take_while(move |(to, _)| *to != from);
                ends.filter(|(_, it)| **it == LinkState::Broken).map(move |(to, _)| (to, from))
            });
            let Some((one, other)) = broken.next() else { continue };
            let more = if broken.next().is_some() { ", like others" } else { "" };
            let text = format!("The link between {one} and {other} is broken{more}.");
            let advice = "An election may need it. Check firewalls, routes and their advertised \
                          addresses.";
            self.add(Warning, "link_broken", text, advice);
        }
    }

    /// Names the worst domain of the outermost level. It is only a notice, because two zones or a
    /// placement rule may be what the administrator wants.
    fn check_domains(&mut self, tolerance: &FaultTolerance) {
        let critical = tolerance.domains.iter().filter(|domain| !domain.can_be_lost);
        // The summary says so if not even a single store may fail.
        let Some(first) = critical.clone().next().filter(|_| tolerance.stores > 0) else { return };
        let level = critical.filter(|domain| domain.label == first.label);
        let worst = level
            .clone()
            .min_by_key(|it| Reverse((it.stops_scheduler, it.regions_unavailable)))
            .unwrap_or(first);
        if worst.stops_scheduler {
            let text = format!("The loss of {} would stop the scheduler.", worst.name);
            return self.add(
                Notice,
                "domain_critical",
                text,
                "Run a member in each of three zones.",
            );
        }
        let stopped = plural(worst.regions_unavailable, "region");
        let mut text = format!("The loss of {} would stop {stopped}.", worst.name);
        if let others @ 1.. = level.count() - 1 {
            let others = plural(others, &format!("other {}", first.label));
            text = format!("{text} {others} cannot be lost either.");
        }
        let advice = format!(
            "Replicas move apart once each store has the label `{}`, with three values or more, \
             and the placement rules allow it.",
            first.label
        );
        self.add(Notice, "domain_critical", text, &advice);
    }

    /// Names the domains of the outermost level that still have replicas, but no live store.
    fn check_lost_domains(&mut self, status: &StatusDocument, tolerance: &FaultTolerance) {
        let outermost = tolerance.domains.chunk_by(|one, other| one.label == other.label).next();
        for domain in outermost.into_iter().flatten().filter(|it| it.is_lost) {
            if status.stores.iter().any(|it| it.regions > 0 && domain.stores.contains(&it.id)) {
                let text = format!("All of {} is lost: none of its stores reports.", domain.name);
                let advice = "Check its power and its network. Stop no other node meanwhile.";
                self.add(Warning, "domain_lost", text, advice);
            }
        }
    }

    fn check_member(&mut self, member: &MemberSummary) {
        let node = format!("Scheduler member {}", member.name);
        self.check_lag(&node, &member.standing);
        if member.standing.has_permit() {
            let advice =
                format!("Restart it, or use `kiva ctl member drain {} --cancel`.", member.name);
            self.add(Notice, "member_draining", format!("{node} is drained."), &advice);
        }
        let free = bytes(member.available_bytes);
        let advice = "Free space on its disk, or enlarge the disk.";
        if member.standing.is_full {
            let text = format!("{node} has {free} of disk left, too little to lead.");
            self.add(Error, "disk_full", text, advice);
        } else if is_low(member.available_bytes, member.capacity_bytes) {
            self.add(Warning, "disk_low", format!("{node} has only {free} of disk left."), advice);
        }
    }

    /// It is only a notice, because every burst of writes lets the slowest replica lag.
    fn check_lag(&mut self, node: &str, standing: &NodeStanding) {
        if standing.is_behind {
            let text = format!("{node} is not in sync with its leaders.");
            let advice = "Stop no other node meanwhile. If it lasts, check its disk and network.";
            self.add(Notice, "node_behind", text, advice);
        }
    }

    fn check_maintenance(&mut self, status: &StatusDocument) {
        if status.is_restoring {
            let text = "A restore is unfinished: its keys are incomplete.".into();
            let advice = "See `kiva ctl cluster`. If it was interrupted, run its command again.";
            self.add(Warning, "restore_unfinished", text, advice);
        }
        for log in status.backups.iter().filter(|it| it.is_stalled(status.time_ms)) {
            let text = format!("The log backup to {} has stalled.", log.location);
            let advice = "Start `kiva ctl backup log` again, or end it with `backup release`.";
            self.add(Warning, "backup_log_stalled", text, advice);
        }
        if status.is_upgrading {
            let text = "An upgrade is unfinished: new formats are disabled.".into();
            self.add(Notice, "upgrade_unfinished", text, "See `kiva ctl upgrade status`.");
        }
        for store in status.stores.iter().filter(|store| store.is_live() && store.is_draining) {
            let advice =
                format!("Restart it, or use `kiva ctl store drain {} --cancel`.", store.id);
            self.add(Notice, "store_draining", format!("Store {} is drained.", store.id), &advice);
        }
    }

    fn check_gc(&mut self, gc: &GcSummary) {
        let (reason, advice) = match &gc.held_by {
            None => return,
            // Clients collect at their own pace.
            Some(GcHolder::Client) if !gc.is_stalled => return,
            Some(GcHolder::Client) => (
                "the client that collects does not advance the safe point".into(),
                "Check that client. If it is gone, run `kiva ctl config set gc-collector \
                 scheduler`.",
            ),
            Some(GcHolder::Snapshot) => (
                "a snapshot is in use".into(),
                "It ends `gc-life-ms` after its last read, or at the age of `gc-snapshot-life-ms`.",
            ),
            Some(GcHolder::Barrier { name }) => (
                format!("the GC barrier `{name}` holds the safe point"),
                "Let its backup, feed or client go on, or end it.",
            ),
            Some(GcHolder::Transaction) => {
                ("a transaction is still running".into(), "Let it finish, or end its client.")
            }
            Some(GcHolder::Failure) => (
                "its last round has failed".into(),
                "It needs all regions. The log of the scheduler's leader has the error.",
            ),
        };
        let kept = format!("Versions of the last {} are kept.", seconds(gc.safe_point_age_s));
        if gc.is_stalled {
            let text = format!("Garbage collection has stalled: {reason}. {kept}");
            self.add(Warning, "gc_stalled", text, advice);
        } else {
            let text = format!("Garbage collection waits: {reason}. {kept}");
            self.add(Notice, "gc_held", text, advice);
        }
    }

    fn check_store(&mut self, store: &StoreSummary, regions: RegionTotals) {
        let StoreSummary { id, address, .. } = store;
        // Only a majority can replace a replica.
        let without_majority = (regions.unavailable + regions.unknown > 0 && store.regions > 0)
            .then_some(
                "Start it again, or reconnect it. If it is lost for good, run `kiva ctl recover`.",
            );
        let silence = seconds(store.silence_s);
        match store.state {
            StoreLiveness::Up => {}
            StoreLiveness::Offline => {
                let left = plural(store.regions, "region");
                let text = format!("Store {id} is being removed, and has {left} left.");
                self.add(Notice, "store_offline", text, "Keep it running until it is a tombstone.");
            }
            StoreLiveness::Disconnected => {
                let text =
                    format!("Store {id} at {address} is disconnected, last seen {silence} ago.");
                let advice = without_majority.unwrap_or(
                    "Start it again. After `store-down-ms`, other stores take over its replicas.",
                );
                return self.add(Warning, "store_disconnected", text, advice);
            }
            StoreLiveness::Down => {
                let text = format!("Store {id} at {address} is down, last seen {silence} ago.");
                let advice = format!("Start it again, or use `kiva ctl store remove {id}`.");
                // Without replicas it is only a leftover.
                let severity = if store.regions == 0 { Notice } else { Warning };
                return self.add(severity, "store_down", text, without_majority.unwrap_or(&advice));
            }
        }
        if !store.is_draining {
            self.check_lag(&format!("Store {id}"), &store.standing);
        }
        let free = store.available_bytes;
        let advice = "Free space on its disk, enlarge the disk, or add stores.";
        if store.standing.is_full || store.activity.as_ref().is_some_and(|it| it.is_disk_full) {
            let text = format!("Store {id} has {} of disk left, and rejects writes.", bytes(free));
            self.add(Error, "disk_full", text, advice);
        } else if is_low(free, store.capacity_bytes) {
            let text = format!("Store {id} has only {} of disk left.", bytes(free));
            self.add(Warning, "disk_low", text, advice);
        }
        if has_slow_disk(store) {
            let advice = "Check the disk, and what else writes to it.";
            self.add(Warning, "disk_slow", slow_disk_text(store), advice);
        }
        if store.is_stalled {
            let text = format!("Writes of store {id} stall: its engine cannot keep up.");
            self.add(Warning, "write_stall", text, "Write less, add stores, or use faster disks.");
        }
    }

    fn check_activity(&mut self, id: u64, activity: &StoreActivity) {
        if activity.divergent_replicas > 0 {
            let text = format!("Store {id} has had replicas that differ from their leaders.");
            let advice = "Keep its directory and its log, and check its memory and disk.";
            self.add(Error, "replicas_divergent", text, advice);
        }
        let damaged_files = activity.engine.as_ref().map_or(0, |it| it.damaged_files);
        let unreadable_files = activity.engine.as_ref().map_or(0, |it| it.unreadable_files);
        if !activity.damaged_regions.is_empty() {
            let ids = Vec::from_iter(activity.damaged_regions.iter().map(u64::to_string));
            let noun = if ids.len() == 1 { "region" } else { "regions" };
            let text = format!("Store {id} cannot read some data of {noun} {}.", ids.join(", "));
            let advice = if activity.is_disk_full {
                "Its disk has no room for the repair, and the damaged files stay until then. Free \
                 space on it."
            } else {
                "It tries again, and asks the other replicas: start all their stores. If none has \
                 a good copy, see `kiva ctl region salvage`, or for log entries \
                 `kiva ctl data salvage`."
            };
            self.add(Error, "replica_damaged", text, advice);
        } else if unreadable_files > 0 {
            let files = plural(unreadable_files as usize, "file");
            let advice = "It tries again. If this lasts, replace the store: no other one has a \
                          copy of its own records. Its log names the files.";
            self.add(
                Warning,
                "files_unreadable",
                format!("Store {id} cannot read {files}."),
                advice,
            );
        } else if damaged_files > 0 {
            let files = plural(damaged_files as usize, "damaged file");
            let text = format!("Store {id} has found {files} since its start.");
            self.add(Notice, "files_damaged", text, "Check its disk. Its log names the files.");
        }
    }

    fn check_tls(&mut self, id: u64, activity: &StoreActivity, now_s: u64) {
        let renew = "Replace the certificate files; they are reloaded without a restart.";
        match activity.certificate_expiry_s.map(|expiry| expiry.checked_sub(now_s)) {
            Some(None) => {
                let text = format!("The certificate of store {id} has expired.");
                self.add(Error, "certificate_expired", text, renew);
            }
            Some(Some(left)) if left < CERTIFICATE_WARNING_S => {
                let text = format!("The certificate of store {id} expires in {}.", seconds(left));
                // Short-lived certificates are always this close to their end.
                self.add(Notice, "certificate_expiring", text, renew);
            }
            Some(Some(_)) | None => {}
        }
        if let Some(error) = &activity.certificate_error {
            let text = format!("Store {id} keeps its old certificate: {error}");
            self.add(Warning, "certificate_rejected", text, "Correct the new files.");
        }
        if activity.accepts_plain {
            let text = format!("Store {id} accepts connections without TLS.");
            let advice = "When all clients use TLS, restart it with `tls = \"required\"`.";
            self.add(Notice, "tls_optional", text, advice);
        }
    }
}
