//! Keys of `kiva bench`, which keep flushes, compactions and garbage collection busy.

use std::process::Command;
use std::thread;
use std::time::Duration;

use anyhow::Result;
use kiva_launcher::output;

use crate::zones::{Zones, schedulers};

const OVERWRITES: &str = "--workload txn-commit --txn-size 2 --rate 100 --seconds 15";

#[derive(Clone, Copy)]
pub struct BenchData {
    pub keys: u64,
    pub value_size: u64,
}

impl BenchData {
    /// Writes the missing keys, as a workload of reads does first.
    pub fn load(self, zones: &Zones) -> Result<()> {
        output(&mut self.bench(zones, "--workload snapshot-scan --clients 1 --seconds 1")).map(drop)
    }

    /// Writes as many keys through etcd's API. A nearly empty engine flushes so rarely that its
    /// tables pile up for 40 minutes before a compaction, which looks like a leak.
    pub fn load_etcd(self, zones: &Zones) -> Result<()> {
        let reads = "--target etcd --workload raw-get --clients 16 --seconds 1";
        output(&mut self.bench(zones, &format!("{reads} --endpoints {}", schedulers()))).map(drop)
    }

    /// Overwrites keys while an event begins, and verifies them.
    pub fn overwrite_during(
        self,
        zones: &mut Zones,
        event: impl FnOnce(&mut Zones) -> Result<()>,
    ) -> Result<()> {
        // Another number of writers draws other keys.
        let writers = 4 + rand::random::<u8>() % 60;
        let mut bench = self.bench(zones, &format!("{OVERWRITES} --clients {writers}"));
        thread::scope(|scope| {
            let bench = scope.spawn(|| output(&mut bench));
            thread::sleep(Duration::from_secs(2).mul_f64(1.0 + rand::random::<f64>()));
            event(zones)?;
            bench.join().expect("it only waits").map(drop)
        })
    }

    fn bench(self, zones: &Zones, flags: &str) -> Command {
        let Self { keys, value_size } = self;
        zones.admin("bench", &format!("{flags} --keys {keys} --value-size {value_size} --warmup 0"))
    }
}
