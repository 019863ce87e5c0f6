//! Failover tests: real processes, real clients, real faults.
//!
//! The cluster has a scheduler and three stores as processes. Writers and readers run through
//! several rounds of a fault, which always affects the leader's store:
//!
//! | fault | how | afterwards |
//! |---|---|---|
//! | kill | `kill -9` | restart on the same directory |
//! | pause | `SIGSTOP` for longer than a lease | resumed as an outdated leader |
//! | cut | all its packets are dropped | network repaired |
//! | deaf | packets to it are dropped | network repaired |
//! | mute | packets from it are dropped | network repaired |
//! | apart | other stores cannot reach it, clients can | network repaired |
//! | replace | `kill -9`, and its directory is deleted | a new store |
//! | split | none: the region splits in the middle of the written keys | unchanged |
//!
//! Another cluster has three scheduler members and no store. Its leader is killed while clients
//! request timestamps ([`members`]). In a third one there are no faults: stores join and leave
//! under load ([`rebalance`]). [`hosts`] has the faults of whole hosts, and a table of its own.
//!
//! After each round the histories of writers and readers, with a final read of every key, must be
//! linearizable. So a lost acknowledged write or a stale read fails the test. At the end the keys
//! of all rounds are verified again.
//!
//! The measured value is the longest time without a success: of all writers, and of the one
//! affected most. It is not asserted; `cargo xtask failover` prints a table.
#![expect(clippy::print_stdout, reason = "prints progress and the table of results")]

mod client;
mod cluster;
mod fault;
mod hosts;
mod load;
mod members;
mod net;
mod rebalance;
mod success_times;
mod table;

use client::ClientKind;
use cluster::Cluster;
use fault::Fault;
use hosts::{HostScenario, HostTable};
use net::Net;
use table::Table;

/// Runs `rounds` of a fault on a new cluster.
async fn run(fault: Fault, rounds: usize, clients: &ClientKind, table: &mut Table) {
    if fault == Fault::Scheduler {
        return members::run(rounds, table).await;
    }
    if fault == Fault::Move {
        return rebalance::run(&rebalance::LONG, clients, table).await;
    }
    let net = if fault.needs_namespaces() {
        match Net::namespaces() {
            Ok(net) => net,
            Err(reason) => {
                println!("SKIPPED {fault}: {reason}");
                return;
            }
        }
    } else {
        Net::loopback()
    };
    let mut cluster = Cluster::start(net, fault.scheduler_settings()).await;
    let mut histories = Vec::with_capacity(rounds);
    for round in 0..rounds {
        let outcome = fault::round(fault, round, &mut cluster, clients).await;
        println!("{fault} {}: {outcome}", round + 1);
        table.add(fault, outcome.gaps);
        histories.push(outcome.load);
    }
    // A later round must not have changed the data of an earlier one.
    for load in &histories {
        load.read_all_keys(&cluster).await;
        load.check_history();
    }
}

/// Covers 2B-kill, 2B-pause and 2B-wire with three processes; the simulator runs the same faults
/// much more often.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_write_is_lost_when_the_leaders_store_is_killed_or_paused() {
    let mut table = Table::default();
    for fault in [Fault::Kill, Fault::Pause] {
        run(fault, 2, &ClientKind::Kiva, &mut table).await;
    }
}

/// Covers 3C-leader-change with three processes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timestamps_stay_monotonic_when_the_scheduler_leader_is_killed() {
    members::run(2, &mut Table::default()).await;
}

/// Covers 3C-end-to-end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn regions_rebalance_under_load_without_errors() {
    rebalance::run(&rebalance::SHORT, &ClientKind::Kiva, &mut Table::default()).await;
}

/// Long version for `cargo xtask failover`: `KIVA_FAILOVER_ROUNDS` rounds of each fault in
/// `KIVA_FAILOVER_FAULTS`, separated by commas, with the clients in `KIVA_FAILOVER_CLIENTS`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "takes minutes and measures: `cargo xtask failover` runs it"]
async fn table_of_what_each_fault_costs() {
    let rounds = std::env::var("KIVA_FAILOVER_ROUNDS").ok();
    let rounds = rounds.map_or(30, |rounds| rounds.parse().expect("a number of rounds"));
    let names = std::env::var("KIVA_FAILOVER_FAULTS").unwrap_or_default();
    let names: Vec<_> = names.split(',').filter(|name| !name.is_empty()).collect();
    for name in &names {
        let is_known = Fault::ALL.iter().any(|fault| fault.name() == *name)
            || HostScenario::all().any(|scenario| scenario.is_selected_by(name));
        assert!(is_known, "no fault `{name}`");
    }
    let clients = ClientKind::from_env();

    let is_selected = |fault: &Fault| names.is_empty() || names.contains(&fault.name());
    let faults: Vec<_> = Fault::ALL.into_iter().filter(is_selected).collect();
    for client in clients.iter().filter(|_| !faults.is_empty()) {
        let mut table = Table::default();
        for fault in &faults {
            run(*fault, rounds, client, &mut table).await;
        }
        println!("\n{}: {table}", client.name());
    }

    let mut table = HostTable::default();
    for scenario in HostScenario::all() {
        if names.is_empty() || names.iter().any(|name| scenario.is_selected_by(name)) {
            hosts::run(scenario, rounds, &clients, &mut table).await;
        }
    }
    if !table.is_empty() {
        println!("\n{table}");
    }
    assert_eq!(table.lost_writes(), 0, "acknowledged writes were lost");
}
