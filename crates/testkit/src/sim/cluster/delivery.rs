//! Messages between the simulated hosts: Raft frames, snapshots, and requests.

use std::sync::Arc;
use std::time::Duration;

use kiva_base::{Clock, IgnorePoison, Moment};
use kiva_kv::CommandContext;
use kiva_raftstore::wire;

use super::client::serve;
use super::message::{ClusterMsg, RequestBody, StoreReply, StoreRequest};
use super::process::ProcessOutput;
use super::{SimCluster, crash_injection, scheduler_member};
use crate::sim::calls::CallId;
use crate::sim::executor::stall;
use crate::sim::{Delivery, Host, Probability, SimContext};
use crate::store_service::call_error;

impl SimCluster {
    pub(super) fn send(&mut self, from: Host, output: ProcessOutput) {
        let now = self.time.now();
        for (to, lane, frame) in output.frames {
            let Some(to) = self.store(to).map(|machine| machine.host) else { continue };
            self.raft_net.send_in(lane, now, (from, to), frame);
        }
        for (to, packet) in output.snapshot_packets {
            let Some(to) = self.store(to).map(|machine| machine.host) else { continue };
            self.snapshot_net.send(now, from, to, packet);
        }
    }

    pub(super) fn deliver_frame(&mut self, now: Moment, sim: &SimContext) {
        let Some(Delivery { from, to, message, .. }) = self.raft_net.deliver(now) else { return };
        let mut envelopes = wire::decode_frame(message).expect("our own frame is valid");
        envelopes.retain_mut(|envelope| self.maintenance.pass(envelope, now));
        let names = || envelopes.iter().map(|envelope| envelope.content.name());
        let names = std::fmt::from_fn(|f| f.debug_list().entries(names()).finish());
        self.trace(sim, to, format_args!("receives from {from}: {names:?}"));
        if let Some(process) = &self.machine(to).process {
            process.inbox.deliver(envelopes);
        }
    }

    pub(super) fn deliver_snapshot_packet(&mut self, now: Moment, sim: &SimContext) {
        let Some(Delivery { from, to, message, .. }) = self.snapshot_net.deliver(now) else {
            return;
        };
        let from = self.machine(from).dir.id;
        self.trace(sim, to, format_args!("receives snapshot stream {}", message.stream));
        let machine = self.machine(to);
        let local = machine.clock.now();
        let Some(process) = &mut machine.process else { return };
        let output = process.on_snapshot_packet(from, message, local, now);
        self.send(to, output);
    }

    pub(super) fn deliver_message(&mut self, now: Moment, sim: &mut SimContext) {
        let Some(Delivery { from, to, message, .. }) = self.rpc_net.deliver(now) else { return };
        match message {
            ClusterMsg::Request(call, request) => self.serve(from, to, call, *request, sim),
            ClusterMsg::Reply(call, reply) => self.calls.reply(call, reply),
            ClusterMsg::RegionReport(term, _) if term != self.scheduler.term => {}
            ClusterMsg::RegionReport(_, report) => self.on_report(from, report, sim),
            ClusterMsg::SchedulerStep(step) => {
                let hosts_scheduler = self.config.hosts_scheduler;
                let Some(process) = &self.machine(to).process else { return };
                match scheduler_member::removed_member(&step).filter(|_| hosts_scheduler) {
                    Some(member) => {
                        let removal = process.scheduler.clone().remove_member(member);
                        sim.executor.start(to, "member removal", removal);
                    }
                    None => {
                        if let Some(stream) = self.scheduler.stream(to) {
                            let _ = stream.commands.unbounded_send(Ok(step));
                        }
                    }
                }
            }
        }
    }

    fn serve(
        &mut self,
        client: Host,
        host: Host,
        call: CallId,
        mut request: StoreRequest,
        sim: &mut SimContext,
    ) {
        self.trace(sim, host, format_args!("receives a request of {client}: {:?}", request.body));
        self.coverage.commands.extend(request.body.method());
        if let RequestBody::Official(_, command) = &request.body {
            let cleanup = super::official_ports::earlier_cleanup(command);
            self.coverage.commands.extend(cleanup.map(|_| "KvCleanup"));
        }
        let is_command = matches!(
            request.body,
            RequestBody::ClientCommand(_)
                | RequestBody::Official(..)
                | RequestBody::Bulk(..)
                | RequestBody::Serializable(_)
                | RequestBody::Extension(_)
                | RequestBody::ScanChanges(_)
                | RequestBody::FindQuietRanges(_)
                | RequestBody::Import(..)
                | RequestBody::BackupTask(_)
                | RequestBody::RawSnapshot(_)
        );
        if let RequestBody::IsRunning(command) = request.body {
            if self.machine(host).running().is_some() {
                let is_alive = self.running_commands.contains_key(&command);
                let reply = if is_alive { StoreReply::Done } else { StoreReply::Unknown };
                self.reply(host, client, call, reply);
            }
            return;
        }
        if let Some(refusal) = self.refuse_user((client, host), &request.body) {
            return self.reply(host, client, call, refusal);
        }
        let machine = &self.machines[Self::position(host)];
        let Some(process) = &machine.process else {
            if is_command && !machine.has_lost_power {
                self.reply(host, client, call, StoreReply::Refused);
            }
            return;
        };
        // Kiva's client tells a store how long it waits.
        if let RequestBody::ClientCommand(_)
        | RequestBody::Serializable(_)
        | RequestBody::Extension(_) = request.body
        {
            request.target.deadline = Some(machine.clock.now() + kiva_client::limits::CALL_TIMEOUT);
        }
        let services = process.services.clone();
        let scheduler = process.scheduler.clone();
        let etcd = process.etcd.clone();
        let worker = matches!(request.body, RequestBody::BackupTask(_)).then(|| {
            let client = self.client_ports(host, call.0).connect_as(kiva_client::ApiVersion::V1);
            let location = self.backup_location.clone();
            kiva_backup::BackupWorker::new(client.on_store(machine.dir.id)).with_memory(location)
        });
        // Rare requests need a higher rate to be cut off at each of their steps.
        let is_rare = matches!(request.body, RequestBody::Bulk(..) | RequestBody::Import(..));
        let disconnects =
            (0..if is_rare { 4 } else { 1 }).any(|_| self.rng.happens(self.config.disconnects));
        if is_command || is_rare {
            self.running_commands.insert(call, (host, client));
        }
        let replies = Arc::clone(&self.replies);
        let spawner = sim.executor.spawner(host);
        let CommandContext { region, peer, replica_read, .. } = request.target;
        let work = async move {
            let services = || services.as_ref().expect("members get only etcd's requests");
            let reply = match (request, etcd) {
                (StoreRequest { body: RequestBody::Etcd(call), .. }, Some(etcd)) => {
                    StoreReply::Etcd(Box::new(etcd.serve(*call).await))
                }
                (StoreRequest { body: RequestBody::RawSnapshot(call), .. }, _) => {
                    let spawn = |expiry| spawner.start("snapshot expiry", expiry);
                    let reply = services().executor.raw_snapshot(*call, spawn).await;
                    StoreReply::RawSnapshot(Box::new(reply.map_err(call_error)))
                }
                (StoreRequest { body: RequestBody::BackupTask(task), .. }, _) => {
                    let outcome = worker.expect("it was made above").run(&task.0, true).await;
                    StoreReply::BackupTask(super::message::OpaqueBytes(outcome.into()))
                }
                (StoreRequest { body: RequestBody::Import(ts, pairs), target }, _) => {
                    let imported = super::bulk::import(services(), &target, ts, pairs).await;
                    StoreReply::Imported(Box::new(imported.map_err(call_error)))
                }
                (request, _) => serve(services(), &scheduler, request).await,
            };
            let mut replies = replies.lock().ignore_poison();
            replies.push_back((host, client, call, reply));
        };
        // By chance alone, a replica is hardly ever deleted while one of its reads stalls.
        let is_ambushed = replica_read
            && !is_command
            && self.config.changes_members
            && !self.config.task_stalls.is_never()
            && self.rng.happens(Probability::percent(20));
        let stall_at = if is_ambushed {
            self.placement.remove_peer(region, peer);
            Some((1, 950))
        } else if disconnects && self.rng.happens(Probability::percent(50)) {
            // It stays at one of its awaits, however short, until it is dropped.
            Some((self.rng.number(1..if is_rare { 14 } else { 6 }), 1_000))
        } else {
            // A caller waits for a second, so only shorter stalls can show a wrong answer.
            self.rng.happens(self.config.task_stalls).then(|| {
                let longest_ms = [1_000, 1_000, 5_000][self.rng.index(3)];
                ([1, 1, 2, 3][self.rng.index(4)], self.rng.number(300..longest_ms))
            })
        };
        let task = if let Some((wake, delay_ms)) = stall_at {
            self.count("stalled tasks", 1);
            let clock = self.clock.clone();
            let stalled =
                async move { stall(work, wake, Duration::from_millis(delay_ms), &clock).await };
            sim.executor.start(host, "request", stalled)
        } else {
            sim.executor.start(host, "request", work)
        };
        if disconnects {
            let delay = match stall_at {
                Some(_) => self.rng.duration(&(Duration::ZERO..Duration::from_millis(100))),
                None => crash_injection::log_uniform_delay(&mut self.rng, 18),
            };
            let at = self.time.now() + delay;
            self.disconnects.insert((at, task), (host, call));
        }
    }
}
