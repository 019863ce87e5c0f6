//! Command-line options.

use kiva_testkit::sim::cluster::WorkloadKind;

/// Returns the usage text.
pub(crate) fn usage() -> String {
    USAGE.replace("WORKLOADS", &WorkloadKind::ALL.map(WorkloadKind::name).join(", "))
}

const USAGE: &str = "\
usage: sim [--seed N=1] [--seeds K=1] [--workload NAME|all] [--seconds N=30] [--lines N=400]
           [--twice] [--quiet] [--keep-going] [--flaw NAME]

  --seed      first seed
  --seeds     number of seeds
  --workload  WORKLOADS, or all of these in turn;
              bank, large-bank, lists: transactions;
              operations: mistakes of an administrator, half-dead machines;
              feed: change feed;
              raw-snapshots: snapshots of raw keys;
              schedule (or scheduler): scheduler members;
              etcd: etcd's API;
              place (or placement): placement policies
  --seconds   duration of the faults, in simulated time
  --lines     number of trace lines to print after a failure
  --twice     run every seed twice and compare the trace hashes
  --quiet     print every hundredth seed only, and record the trace only after a failure: faster
  --keep-going
              continue after a failure, and print its command instead of its trace
  --flaw      seeded bug; requires the feature `seeded-bugs`";

/// Options of a run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Options {
    pub(crate) seed: u64,
    pub(crate) seeds: u64,
    pub(crate) workload: Option<String>,
    pub(crate) seconds: u64,
    pub(crate) lines: usize,
    pub(crate) twice: bool,
    pub(crate) quiet: bool,
    pub(crate) keep_going: bool,
    #[cfg(feature = "seeded-bugs")]
    pub(crate) flaw: Option<SeededBug>,
}

/// Seeded bug in one of the layers.
#[cfg(feature = "seeded-bugs")]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SeededBug {
    Store(kiva_raftstore::flaw::StoreFlaw),
    Transactions(kiva_txn::flaw::TxnFlaw),
    Etcd(kiva_etcd::flaw::EtcdFlaw),
}

#[cfg(feature = "seeded-bugs")]
impl SeededBug {
    fn from_name(name: &str) -> Option<Self> {
        let store_bugs = kiva_raftstore::flaw::StoreFlaw::ALL.into_iter().map(Self::Store);
        let all =
            store_bugs.chain(kiva_txn::flaw::TxnFlaw::ALL.into_iter().map(Self::Transactions));
        all.chain(kiva_etcd::flaw::EtcdFlaw::ALL.map(Self::Etcd)).find(|flaw| match flaw {
            Self::Etcd(flaw) => format!("{flaw:?}") == name,
            Self::Store(flaw) => format!("{flaw:?}") == name,
            Self::Transactions(flaw) => format!("{flaw:?}") == name,
        })
    }
}

impl Options {
    /// Parses arguments; an error names the invalid one.
    pub(crate) fn parse(arguments: impl Iterator<Item = String>) -> Result<Self, String> {
        let mut options = Self {
            seed: 1,
            seeds: 1,
            workload: None,
            seconds: 30,
            lines: 400,
            twice: false,
            quiet: false,
            keep_going: false,
            #[cfg(feature = "seeded-bugs")]
            flaw: None,
        };
        let mut arguments = arguments;
        while let Some(name) = arguments.next() {
            let switch = match name.as_str() {
                "--twice" => Some(&mut options.twice),
                "--quiet" => Some(&mut options.quiet),
                "--keep-going" => Some(&mut options.keep_going),
                _ => None,
            };
            if let Some(switch) = switch {
                *switch = true;
                continue;
            }
            let value = arguments.next().ok_or_else(|| format!("{name} needs a value"))?;
            let number = || value.parse::<u64>().map_err(|_| format!("{name} needs a number"));
            match name.as_str() {
                "--seed" => options.seed = number()?,
                "--seeds" => options.seeds = number()?,
                "--seconds" => options.seconds = number()?,
                "--lines" => options.lines = number()? as usize,
                #[cfg(feature = "seeded-bugs")]
                "--flaw" => {
                    let found = SeededBug::from_name(&value);
                    options.flaw = Some(found.ok_or_else(|| format!("unknown bug {value}"))?);
                }
                "--workload" => options.workload = (value != "all").then_some(value),
                _ => return Err(format!("unknown argument {name}")),
            }
        }
        if options.quiet && options.twice {
            return Err("--twice compares traces, which --quiet does not record".into());
        }
        Ok(options)
    }
}
