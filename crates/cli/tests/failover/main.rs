//! Failover tests: real processes, real clients, real faults.
//!
//! A [cluster] has three hosts. Clients run through several rounds of a [fault], which affects the
//! leader's host:
//!
//! | each host runs | faults | clients | check |
//! |---|---|---|---|
//! | a store | `kill`, `pause`, `cut`, … | overwrite and read a few keys | linearizability |
//! | a scheduler member | `scheduler` | request timestamps ([`members`]) | they rise |
//! | both | `kv:isolate`, … | insert keys | none is lost |
//! | a member of `kiva etcd` | `etcd:isolate`, … | insert keys | none is lost |
//!
//! In [`rebalance`] there is no fault: stores join and leave under load.
//!
//! The history of overwrites ends with a read of every key. So a lost acknowledged write or a stale
//! read fails the test. At the end the keys of all rounds are verified again.
//!
//! The measured value is the longest time without a success. It is not asserted;
//! `cargo xtask failover` prints a table.
#![expect(clippy::print_stdout, reason = "prints progress and the table of results")]

mod client;
mod cluster;
mod fault;
mod load;
mod members;
mod net;
mod rebalance;
mod rounds;
mod success_times;
mod table;

use client::ClientKind;
use cluster::Layout;
use fault::{Fault, Scenario};
use rounds::Rounds;
use table::Table;

/// Runs `count` rounds of each scenario that one of the names selects; of all without names.
async fn run(names: &[&str], count: usize, clients: &[ClientKind]) -> Table {
    for name in names {
        assert!(Scenario::all().any(|it| it.is_selected_by(name)), "no fault `{name}`");
    }
    let mut table = Table::default();
    for scenario in Scenario::all() {
        let is_selected = names.is_empty() || names.iter().any(|it| scenario.is_selected_by(it));
        if is_selected && let Err(reason) = run_scenario(scenario, count, clients, &mut table).await
        {
            assert_ne!(std::env::var("CI").as_deref(), Ok("true"), "{scenario}: {reason}");
            println!("SKIPPED {scenario}: {reason}");
        }
    }
    table
}

/// Runs a scenario on new clusters, or returns the reason why this machine does not allow it.
async fn run_scenario(
    scenario: Scenario,
    count: usize,
    clients: &[ClientKind],
    table: &mut Table,
) -> Result<(), String> {
    match scenario.layout {
        Layout::Stores if scenario.fault == Fault::Move => {
            for kind in clients {
                table.add_gaps(scenario, kind.name(), rebalance::run(&rebalance::LONG, kind).await);
            }
        }
        Layout::Stores => {
            for kind in clients {
                Rounds::start(scenario, count, table)?.with_overwrites(kind).await;
            }
        }
        Layout::Members => members::run(Rounds::start(scenario, count, table)?).await,
        Layout::Kv | Layout::Etcd => {
            Rounds::start(scenario, count, table)?.with_inserts(clients).await
        }
    }
    Ok(())
}

/// Covers 2B-kill, 2B-pause and 2B-wire with three processes; the simulator runs the same faults
/// much more often.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_acknowledged_write_is_lost_when_the_leaders_store_is_killed_or_paused() {
    run(&["kill", "pause"], 2, &[ClientKind::Kiva]).await;
}

/// Covers 3C-leader-change with three processes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timestamps_stay_monotonic_when_the_scheduler_leader_is_killed() {
    run(&["scheduler"], 2, &[ClientKind::Kiva]).await;
}

/// Covers 3C-end-to-end.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn regions_rebalance_under_load_without_errors() {
    rebalance::run(&rebalance::SHORT, &ClientKind::Kiva).await;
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
    let table = run(&names, rounds, &ClientKind::from_env()).await;
    println!("\n{table}");
    assert_eq!(table.lost_writes(), 0, "acknowledged writes were lost");
}
