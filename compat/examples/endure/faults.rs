//! Faults and maintenance. Most end within their round.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use kiva_launcher::LaunchedNode::{self, Member, Store};
use kiva_launcher::Signal;
use rand::seq::IteratorRandom;
use rand::{Rng, thread_rng};

use crate::backups::LogBackup;
use crate::network::{self, Link};
use crate::retry;
use crate::zones::{LASTING_ZONE, ZONES, Zones};

type Injection = fn(&mut Zones, &mut LogBackup) -> Result<()>;

pub struct Fault {
    pub name: &'static str,
    pub inject: Injection,
    /// True if the next round ends it, so that all workers have to commit during the fault.
    pub lasts: bool,
}

const fn passing(name: &'static str, inject: Injection) -> Fault {
    Fault { name, inject, lasts: false }
}

const fn lasting(name: &'static str, inject: Injection) -> Fault {
    Fault { name, inject, lasts: true }
}

pub const FAULTS: [Fault; 12] = [
    passing("killed store", |zones, _| crash(zones, &[Store(mortal_zone())])),
    passing("zone cut from the others", |_, _| cut(Link::Stores)),
    passing("flipped bits", |zones, _| flip_bits(zones)),
    lasting("killed zone", |zones, _| kill(zones, &nodes_of(1))),
    passing("its restart", |zones, _| zones.start_nodes(&nodes_of(1))),
    passing("lost replies", |_, _| cut(Link::Clients)),
    passing("drain and restart", |zones, _| drain(zones, mortal_zone())),
    passing("killed log backup", |zones, log| log.kill_and_resume(zones)),
    passing("paused zone", |zones, _| freeze(zones)),
    passing("killed majority", |zones, _| crash_majority(zones)),
    lasting("isolated zone", |_, _| change_all_links(network::cut)),
    passing("its return", |_, _| change_all_links(network::heal)),
];

/// Follows docs/upgrade.md.
pub fn upgrade(zones: &mut Zones) -> Result<()> {
    zones.cluster.binary = zones.new_binary.clone();
    for member in members_with_leader_last(zones)? {
        zones.restart(member)?;
    }
    for zone in ZONES {
        drain(zones, zone)?;
    }
    zones.ctl("upgrade finish").map(drop)
}

fn members_with_leader_last(zones: &Zones) -> Result<Vec<LaunchedNode>> {
    let mut members = zones.ctl_objects("member list")?;
    members.sort_by_key(|member| member["role"] == "leader");
    members.iter().map(|it| Ok(Member(it["name"].as_str().context("no name")?.parse()?))).collect()
}

fn drain(zones: &mut Zones, zone: usize) -> Result<()> {
    zones.ctl(&format!("store drain {}:20160", network::host(zone)))?;
    zones.restart(Store(zone))
}

fn kill(zones: &mut Zones, nodes: &[LaunchedNode]) -> Result<()> {
    nodes.iter().try_for_each(|node| zones.cluster.kill(*node))
}

fn crash(zones: &mut Zones, nodes: &[LaunchedNode]) -> Result<()> {
    kill(zones, nodes)?;
    let_it_last();
    zones.start_nodes(nodes)
}

/// Leaves the scheduler's leader in the lasting zone. A leader has many more connections, so peaks
/// compare only if that member leads in each part of the run.
fn crash_majority(zones: &mut Zones) -> Result<()> {
    crash(zones, &[1, 2].map(nodes_of).concat())?;
    zones.wait_until_whole()?;
    retry(|| {
        let leader = *members_with_leader_last(zones)?.last().context("there is no member")?;
        if leader != Member(LASTING_ZONE) {
            zones.restart(leader)?;
            bail!("the member of the lasting zone does not become the leader");
        }
        Ok(())
    })
}

fn cut(link: Link) -> Result<()> {
    let zone = any_zone();
    network::cut(zone, link);
    let_it_last();
    network::heal(zone, link);
    Ok(())
}

/// Cuts off or heals the zone that has most leaders after the others have been killed.
fn change_all_links(change: fn(usize, Link)) -> Result<()> {
    for link in [Link::Stores, Link::Clients] {
        change(LASTING_ZONE, link);
    }
    Ok(())
}

fn freeze(zones: &Zones) -> Result<()> {
    let processes = nodes_of(any_zone()).map(|node| zones.cluster.process(node));
    for process in processes {
        process.send(Signal::STOP);
    }
    let_it_last();
    for process in processes {
        process.send(Signal::CONT);
    }
    Ok(())
}

/// Damages the largest file of a store, and waits until the store has repaired its replicas.
fn flip_bits(zones: &Zones) -> Result<()> {
    let store = Store(any_zone());
    let repairs = || zones.cluster.log(store).matches("this replica is whole again").count();
    let before = repairs();
    let has_repaired = || {
        let tables = fs::read_dir(zones.cluster.data_dir(store).join("data/tree/tables"))?;
        let sizes = tables.flatten().filter_map(|it| Some((it.metadata().ok()?.len(), it.path())));
        let (size, path) = sizes.max().context("there is no table")?;
        let file = File::options().read(true).write(true).open(&path)?;
        // Several, because nobody reads the values in a file that have been replaced.
        for _ in 0..16 {
            let offset = thread_rng().gen_range(0..size);
            let mut byte = [0];
            file.read_exact_at(&mut byte, offset)?;
            file.write_all_at(&[byte[0] ^ 1], offset)?;
        }
        // Until the file is gone, another flip could hit the last good copy of a key.
        retry(|| {
            ensure!(!path.exists(), "the damaged file {} stays", path.display());
            Ok(())
        })?;
        ensure!(repairs() > before, "the file was replaced before its damage was found");
        Ok(())
    };
    retry(has_repaired)
}

/// Waits for less than an election, or for more than the lifetime of a lock, or in between.
fn let_it_last() {
    thread::sleep(Duration::from_millis(thread_rng().gen_range(200..10_000)));
}

fn nodes_of(zone: usize) -> [LaunchedNode; 2] {
    [Member(zone), Store(zone)]
}

fn any_zone() -> usize {
    thread_rng().gen_range(0..ZONES.len())
}

fn mortal_zone() -> usize {
    let others = ZONES.into_iter().filter(|zone| *zone != LASTING_ZONE);
    others.choose(&mut thread_rng()).expect("there are three zones")
}
