//! Keys of which no replica has a good copy. The damage stays, and the tools must name just them.
//!
//! The administrator writes keys of its own for this, since the workload must lose none.

use bytes::Bytes;
use kiva_base::clock::with_timeout;
use kiva_base::{Clock, Key, KeyRange, RangeSet, Region};
use kiva_client::{Raw, RawError};
use kiva_engine::{Cf, Order};
use kiva_kv::salvage::RegionLoss;
use kiva_kv::{Executor, KeyMode};

use super::{Administrator, POLL_INTERVAL, REPAIR_TIME_MAX, STATUS_DELAY_MAX};
use crate::sim::SimRng;
use crate::sim::cluster::machine::Machine;
use crate::sim::cluster::{SimCluster, keys};

/// Number of the keys: enough for several blocks that have no others.
const VICTIMS: u8 = 24;

/// Key that may be lost; `VICTIMS` gives the end of their range.
fn victim(number: u8) -> Key {
    Key(format!("victim {number:02}").into())
}

/// Returns the value of such a key. Some are separated into blob files, and none is compressed.
fn value(number: u8) -> Bytes {
    let mut rng = SimRng::from_seed(number.into());
    (0..if number.is_multiple_of(4) { 1_100 } else { 700 }).map(|_| rng.next_u64() as u8).collect()
}

impl Administrator {
    /// Files are damaged on all stores, until some keys are lost everywhere, and others on some.
    pub(super) async fn lost_keys(&mut self) {
        self.begin("keys without a good copy", &self.hosts);
        self.write_victims().await;
        let damage = self.damage_victims().await;
        self.settle_victims(damage).await;
    }

    /// Writes the keys, and waits until all replicas have them.
    pub(super) async fn write_victims(&mut self) {
        for number in 0..VICTIMS {
            self.retry(|raw| async move { raw.put(victim(number), value(number)).await }).await;
        }
        self.expect(REPAIR_TIME_MAX, |it| it.check_healthy().and(it.check_victims_are_applied()))
            .await;
    }

    /// Returns the stored keys that have no good copy any more.
    pub(super) async fn damage_victims(&self) -> RangeSet {
        self.with(|it| it.lose_keys(&it.all_victims())).await
    }

    /// Waits for all repairs, compares what the tools say with the facts, and chooses a remedy.
    pub(super) async fn settle_victims(&mut self, damage: RangeSet) {
        let listed = self.expect(REPAIR_TIME_MAX, move |it| it.listed_as_lost(&damage)).await;
        let ranges = listed.ranges().len() as u64;
        self.with(move |it| it.count("ranges without a good copy", ranges)).await;
        self.expect_if_calm(SimCluster::check_damage_is_reported).await;
        self.read_victims(&listed, false).await;
        if self.rng.index(3) > 0 {
            self.salvage_victims().await;
            self.read_victims(&listed, true).await;
            self.with(|it| it.count("salvages of keys", 1)).await;
        }
        let all = || KeyRange::new(victim(0).0, victim(VICTIMS).0).expect("is ordered");
        self.retry(|raw| async move { raw.delete_range(all()).await }).await;
    }

    /// Checks that only listed keys fail, and that they are missing only once they are given up.
    async fn read_victims(&self, listed: &RangeSet, are_given_up: bool) {
        for number in 0..VICTIMS {
            let stored = self.with(move |it| it.victims(number..number + 1)).await;
            let is_listed = !listed.within(&stored).is_empty();
            let read = |raw: Raw| async move {
                match raw.get(victim(number)).await {
                    Ok(Some(found)) => Ok(found == value(number)),
                    Ok(None) => Ok(is_listed && are_given_up),
                    Err(error) if is_listed && !are_given_up && is_loss(&error) => Ok(true),
                    Err(error) => Err(error),
                }
            };
            if !self.retry(read).await {
                self.fail(format!("victim {number} is missing or wrong, without an error")).await;
            }
        }
    }

    /// Does what `kiva ctl region salvage` does, until nothing is listed.
    async fn salvage_victims(&mut self) {
        self.with(|it| it.invariants.has_salvaged_keys = true).await;
        loop {
            let losses = self.expect(REPAIR_TIME_MAX, |it| it.losses()).await;
            let Some((executor, loss)) = losses.into_iter().find(|(_, it)| !it.lost.is_empty())
            else {
                return;
            };
            // The store may crash meanwhile, and then never answers.
            with_timeout(&self.ports.clock, STATUS_DELAY_MAX, executor.salvage(loss)).await;
            self.sleep(100..500).await;
        }
    }

    /// Repeats a call until it succeeds. Fails the run if that takes long without other faults.
    async fn retry<T, F>(&self, call: impl Fn(Raw) -> F) -> T
    where
        F: Future<Output = Result<T, RawError>>,
    {
        let mut calm_since = None;
        loop {
            let error = match call(self.ports.clone().connect().raw()).await {
                Ok(done) => return done,
                Err(error) => error,
            };
            let now = self.ports.clock.now();
            if self.with(|it| it.config.is_calm || it.have_faults_ended).await
                && *calm_since.get_or_insert(now) + REPAIR_TIME_MAX < now
            {
                self.fail(format!("a call for the victims keeps failing: {error}")).await;
            }
            self.ports.clock.sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns true for an error that names damage. A replica on a lost store counts as a source.
fn is_loss(error: &RawError) -> bool {
    let text = error.to_string();
    text.contains("no replica has a good copy") || text.contains("has a damaged file")
}

impl SimCluster {
    /// Returns the stored range of the keys that an administrator may lose.
    pub(in crate::sim::cluster) fn all_victims(&self) -> KeyRange {
        self.victims(0..VICTIMS)
    }

    fn victims(&self, numbers: std::ops::Range<u8>) -> KeyRange {
        let stored = |number| keys::stored(self.config.api, KeyMode::Raw, &victim(number));
        KeyRange::new(stored(numbers.start), stored(numbers.end)).expect("is ordered")
    }

    fn regions_of_victims(&self) -> impl Iterator<Item = &Region> {
        let victims = self.all_victims();
        let regions = self.placement.records().map(|it| &it.region);
        regions.filter(move |it| it.range.overlaps(&victims))
    }

    fn check_victims_are_applied(&self) -> Result<(), String> {
        let last = self.victims(VICTIMS - 1..VICTIMS);
        let has_last = |machine: &Machine| {
            let mut pairs = machine.dir.engine.snapshot().iter(Cf::Default, &last, Order::Forward);
            pairs.next().is_ok_and(|it| it.is_some())
        };
        let regions = self.regions_of_victims().filter(|it| it.range.overlaps(&last));
        let mut peers = regions.flat_map(|it| &it.peers);
        let behind = peers.find(|peer| !self.store(peer.store).is_some_and(has_last));
        behind.map_or(Ok(()), |peer| Err(format!("{peer:?} lacks the last victim")))
    }

    /// Asks the leaders of the victims what a salvage would give up. Fails while one waits for
    /// another replica, unless only `--force` can end that.
    fn losses(&self) -> Result<Vec<(Executor, RegionLoss)>, String> {
        let ask = |region: &Region| {
            let processes = self.machines.iter().filter_map(Machine::running);
            let mut executors = processes.filter_map(|it| Some(&it.services.as_ref()?.executor));
            let found = executors.find_map(|it| Some((it.clone(), it.find_loss(region.id)?)));
            let (executor, loss) = found.ok_or(format!("region {} has no leader", region.id))?;
            let is_forced = region.peers.iter().any(|it| self.store(it.store).is_none());
            if !loss.lost.is_empty() && !loss.is_beyond_repair && !is_forced {
                return Err(format!("region {} waits for a copy of {:?}", region.id, loss.lost));
            }
            Ok((executor, loss))
        };
        self.regions_of_victims().map(ask).collect()
    }

    /// Returns the keys that a salvage lists, once they are those without a good copy. Since the
    /// `damage`, a late write may have replaced some. Other faults may add to them, by leaving a
    /// good copy behind the log.
    fn listed_as_lost(&self, damage: &RangeSet) -> Result<RangeSet, String> {
        let losses = self.losses()?;
        let is_final = losses.iter().all(|(_, it)| it.lost.is_empty() || it.is_beyond_repair);
        let ranges = losses.into_iter().flat_map(|(_, it)| it.lost).map(|it| it.range);
        let listed = RangeSet::from_iter(ranges);
        let lost = self.raw_keys_without_copy();
        let is_exact = listed == lost && lost.without(damage).is_empty();
        if is_exact || is_final && !self.config.is_calm && lost.without(&listed).is_empty() {
            return Ok(listed);
        }
        Err(format!("{damage:?} was damaged, {lost:?} is lost, and a salvage lists {listed:?}"))
    }

    /// Checks that the stores report just those replicas as damaged whose leader lists lost keys.
    fn check_damage_is_reported(&self) -> Result<(), String> {
        let losses = self.losses()?;
        let regions = self.regions_of_victims().zip(&losses);
        let damaged = Vec::from_iter(regions.filter(|(_, (_, it))| !it.lost.is_empty()));
        for process in self.machines.iter().filter_map(Machine::running) {
            let here = process.router.ranges();
            let ids = damaged.iter().map(|(region, _)| region.id);
            let expected = Vec::from_iter(ids.filter(|id| here.iter().any(|(_, it)| it == id)));
            let reported = process.router.damaged_regions();
            if reported != expected {
                return Err(format!("a store reports {reported:?} as damaged, not {expected:?}"));
            }
        }
        Ok(())
    }
}
