//! Fault injection: the schedule of faults, drawn before the run begins.
//!
//! A [`FaultProfile`] sets the kinds and rates of faults; a [`FaultSchedule`] holds the faults of
//! one seed. Each kind of fault has its own stream of random numbers, so more partitions do not
//! change the crashes. Every lasting fault is scheduled together with its end, and at
//! [`FaultSchedule::end_at`] the cluster recovers from everything at once: from then on it must
//! make progress.
//!
//! The schedule only knows host names. The simulated cluster injects the faults: it owns the
//! network, the disks, the clocks and the hosts.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use kiva_base::Moment;

use super::network::random_partition;
use super::{Host, LinkConditions, Probability, SimRng};

/// Fault, or recovery from one.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Stops a process.
    StopProcess(Host, StopMode),
    /// Restarts a stopped process on the data it left.
    StartProcess(Host),
    /// Suspends a process for longer than an election timeout, like SIGSTOP or a VM migration.
    PauseProcess(Host),
    /// Resumes a suspended process.
    ResumeProcess(Host),
    /// Partitions the network into two groups, replacing earlier partitions.
    Partition(Vec<Host>, Vec<Host>),
    /// Blocks traffic from the first host to the second; the reverse direction stays open.
    OneWayPartition(Host, Host),
    /// Ends all partitions.
    Heal,
    /// Blocks all traffic between two hosts of any kind.
    CutLink(Host, Host),
    /// Restores that link.
    RestoreLink(Host, Host),
    /// Outage of the scheduler or of some of its members, drawn from this seed.
    SchedulerFails(u64),
    /// Ends that outage.
    SchedulerRecovers,
    /// Changes the conditions of all links.
    SetLinks(LinkConditions),
    /// Changes the wall time of a host by this many milliseconds.
    ClockJump(Host, i64),
    /// Makes the clocks of all hosts jump ahead by this much.
    TimeJump(Duration),
    /// Sets the deviation of a clock's rate, in millionths.
    ClockDrift(Host, i32),
    /// Injects a disk fault.
    Disk(Host, DiskFault),
    /// Ends the disk faults of a host, as far as they are repairable.
    DiskRecovers(Host),
    /// Placement change that depends on the cluster, such as a leader transfer or a membership
    /// change, drawn from this seed.
    ChangePlacement(u64),
    /// Ends all faults; none is injected after it.
    RecoverAll,
}

/// Way in which a process stops.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum StopMode {
    /// Graceful shutdown: the process finishes its pending work.
    Graceful,
    /// Kill: data written to the disk survives, synced or not.
    Killed,
    /// Power failure: any part of the unsynced data may be lost.
    PowerLoss,
    /// Loss of the machine with its disk: its replacement starts empty.
    DiskLoss,
}

/// Kind of disk fault.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DiskFault {
    /// Every sync takes this much longer.
    Slow(Duration),
    /// No write completes until the disk recovers.
    Stalled,
    /// The engine stalls writes: no entry is applied, no snapshot installed, no data deleted.
    WriteStall,
    /// The next sync fails.
    SyncFailure,
    /// The disk is full.
    Full,
    /// A stored bit flips.
    BitFlip,
}

/// Interval and duration of one kind of fault.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FaultTiming {
    /// Time from the start of one fault to the start of the next.
    pub interval: Range<Duration>,
    /// Time from the start of a fault to its end.
    pub duration: Range<Duration>,
}

impl FaultTiming {
    /// Creates a timing from ranges in milliseconds.
    pub const fn ms(interval: Range<u64>, duration: Range<u64>) -> Self {
        const fn range(ms: Range<u64>) -> Range<Duration> {
            Duration::from_millis(ms.start)..Duration::from_millis(ms.end)
        }
        Self { interval: range(interval), duration: range(duration) }
    }
}

/// Kinds and rates of the faults in a run. `None` disables a kind.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FaultProfile {
    /// Time during which faults are injected.
    pub duration: Duration,
    /// Time before the first fault, so that a first leader can be elected.
    pub first_after: Duration,
    /// Maximum number of hosts that are stopped or paused at once.
    pub down_max: usize,
    /// Single processes stop and restart.
    pub crashes: Option<FaultTiming>,
    /// Stop modes to draw from.
    pub stop_modes: Vec<StopMode>,
    /// All processes stop at once and restart.
    pub restarts: Option<FaultTiming>,
    /// Stop mode of those restarts.
    pub restart_mode: StopMode,
    /// Processes are suspended.
    pub pauses: Option<FaultTiming>,
    /// Network partitions into two random groups.
    pub partitions: Option<FaultTiming>,
    /// Probability that a partition regroups the hosts several times before it heals.
    pub rolling_partition: Probability,
    /// Partitions in one direction, between two hosts.
    pub one_way_partitions: Option<FaultTiming>,
    /// Losses of single links between stores, the scheduler and the first clients.
    pub link_losses: Option<FaultTiming>,
    /// Outages of the scheduler.
    pub scheduler_outages: Option<FaultTiming>,
    /// Periods during which links behave like `poor_link`.
    pub poor_link_periods: Option<FaultTiming>,
    /// Link conditions during those periods.
    pub poor_link: LinkConditions,
    /// Changes of the wall time, by up to `clock_jump_max` in either direction.
    pub clock_jumps: Option<FaultTiming>,
    /// Largest change of the wall time.
    pub clock_jump_max: Duration,
    /// Jumps of all clocks, by seconds to hours.
    pub time_jumps: Option<FaultTiming>,
    /// Largest clock drift in millionths, throughout the run. Leases tolerate a tenth.
    pub drift_max: u32,
    /// Disk faults.
    pub disk_faults: Option<FaultTiming>,
    /// Kinds of disk faults to draw from.
    pub disk_fault_kinds: Vec<DiskFault>,
    /// Periods during which an engine stalls writes: [`DiskFault::WriteStall`].
    pub write_stalls: Option<FaultTiming>,
    /// Leader transfers, membership changes, splits and merges.
    pub placement_changes: Option<FaultTiming>,
}

impl FaultProfile {
    /// No faults for this long.
    pub const fn none(duration: Duration) -> Self {
        Self {
            duration,
            first_after: Duration::from_millis(300),
            down_max: 0,
            crashes: None,
            stop_modes: Vec::new(),
            restarts: None,
            restart_mode: StopMode::Graceful,
            pauses: None,
            partitions: None,
            rolling_partition: Probability::NEVER,
            one_way_partitions: None,
            link_losses: None,
            scheduler_outages: None,
            poor_link_periods: None,
            poor_link: LinkConditions::POOR,
            clock_jumps: None,
            clock_jump_max: Duration::from_secs(3_600),
            time_jumps: None,
            drift_max: 0,
            disk_faults: None,
            disk_fault_kinds: Vec::new(),
            write_stalls: None,
            placement_changes: None,
        }
    }

    /// Network faults only: degraded links, rolling partitions and one-way partitions.
    pub fn network(duration: Duration) -> Self {
        Self {
            partitions: Some(FaultTiming::ms(200..4_000, 100..3_000)),
            rolling_partition: Probability::percent(50),
            one_way_partitions: Some(FaultTiming::ms(500..5_000, 100..3_000)),
            poor_link_periods: Some(FaultTiming::ms(200..3_000, 200..3_000)),
            ..Self::none(duration)
        }
    }

    /// Process faults only: kills, power failures and pauses.
    pub fn processes(duration: Duration) -> Self {
        Self {
            down_max: usize::MAX,
            crashes: Some(FaultTiming::ms(300..5_000, 10..3_000)),
            stop_modes: vec![StopMode::Graceful, StopMode::Killed, StopMode::PowerLoss],
            pauses: Some(FaultTiming::ms(500..5_000, 50..3_000)),
            write_stalls: Some(FaultTiming::ms(100..3_000, 10..1_000)),
            ..Self::none(duration)
        }
    }

    /// Network and process faults, inaccurate clocks and slow disks.
    pub fn everything(duration: Duration) -> Self {
        let network = Self::network(duration);
        Self {
            partitions: network.partitions,
            rolling_partition: network.rolling_partition,
            one_way_partitions: network.one_way_partitions,
            poor_link_periods: network.poor_link_periods,
            clock_jumps: Some(FaultTiming::ms(1_000..10_000, 0..1)),
            drift_max: 50_000,
            disk_faults: Some(FaultTiming::ms(1_000..8_000, 50..2_000)),
            disk_fault_kinds: vec![
                DiskFault::Slow(Duration::from_millis(10)),
                DiskFault::Slow(Duration::from_millis(500)),
                DiskFault::Stalled,
            ],
            placement_changes: Some(FaultTiming::ms(200..3_000, 0..1)),
            ..Self::processes(duration)
        }
    }
}

/// Faults of one run.
///
/// Invariants:
/// - No event is scheduled after `end_at`, and the last one is [`Fault::RecoverAll`].
/// - At most `down_max` hosts are stopped or paused at any time, and none is stopped or paused
///   twice, unless all of them restart at once.
#[derive(Clone, Debug)]
pub struct FaultSchedule {
    events: BTreeMap<(Moment, u64), Fault>,
    end_at: Moment,
    last_event: u64,
}

impl FaultSchedule {
    /// Draws the schedule of a seed for these hosts.
    pub fn draw(rng: &SimRng, profile: &FaultProfile, hosts: &[Host]) -> Self {
        let end_at = Moment::default() + profile.duration;
        let mut schedule = Self { events: BTreeMap::new(), end_at, last_event: 0 };
        if !hosts.is_empty() {
            schedule.draw_clocks(rng, profile, hosts);
            schedule.draw_links(rng, profile, hosts);
            schedule.draw_processes(rng, profile, hosts);
            schedule.draw_restarts(rng, profile, hosts);
            schedule.draw_disks(rng, profile, hosts);
        }
        // The final recovery also ends the faults that began before it.
        schedule.events.retain(|(at, _), _| *at < end_at);
        schedule.add(end_at, Fault::RecoverAll);
        schedule
    }

    /// Returns the time at which all faults end.
    pub fn end_at(&self) -> Moment {
        self.end_at
    }

    /// Returns the time of the next event.
    pub fn next_at(&self) -> Option<Moment> {
        self.events.first_key_value().map(|((at, _), _)| *at)
    }

    /// Takes the next event that is due by `now`.
    pub fn pop(&mut self, now: Moment) -> Option<Fault> {
        let entry = self.events.first_entry()?;
        (entry.key().0 <= now).then(|| entry.remove())
    }

    /// Returns all remaining events, for printing.
    pub fn events(&self) -> impl Iterator<Item = (Moment, &Fault)> {
        self.events.iter().map(|((at, _), fault)| (*at, fault))
    }

    fn add(&mut self, at: Moment, fault: Fault) {
        self.last_event += 1;
        self.events.insert((at, self.last_event), fault);
    }

    fn draw_clocks(&mut self, rng: &SimRng, profile: &FaultProfile, hosts: &[Host]) {
        let mut drifts = rng.stream("drift");
        for &host in hosts {
            let span = u64::from(profile.drift_max);
            let drift = drifts.number(0..2 * span + 1) as i64 - span as i64;
            if drift != 0 {
                self.add(Moment::default(), Fault::ClockDrift(host, drift as i32));
            }
        }
        let span = profile.clock_jump_max.as_millis() as u64;
        for (at, _, mut rng) in draw_times(rng, "wall", profile.clock_jumps.as_ref(), profile) {
            let host = hosts[rng.index(hosts.len())];
            let by = rng.number(0..2 * span + 1) as i64 - span as i64;
            self.add(at, Fault::ClockJump(host, by));
        }
        for (at, _, mut rng) in draw_times(rng, "time", profile.time_jumps.as_ref(), profile) {
            let longest = Duration::from_secs([60, 3_600, 6 * 3_600, 6 * 3_600][rng.index(4)]);
            self.add(at, Fault::TimeJump(rng.duration(&(Duration::ZERO..longest))));
        }
        for (at, _, mut rng) in
            draw_times(rng, "shake", profile.placement_changes.as_ref(), profile)
        {
            self.add(at, Fault::ChangePlacement(rng.next_u64()));
        }
    }

    fn draw_links(&mut self, rng: &SimRng, profile: &FaultProfile, hosts: &[Host]) {
        for (at, end, mut rng) in draw_times(rng, "partition", profile.partitions.as_ref(), profile)
        {
            let rolls =
                if rng.happens(profile.rolling_partition) { 1 + rng.number(1..5) } else { 1 };
            let length = end.since(at) / rolls as u32;
            for roll in 0..rolls as u32 {
                let (one, other) = random_partition(&mut rng, hosts);
                self.add(at + length * roll, Fault::Partition(one, other));
            }
            self.add(end, Fault::Heal);
        }
        for (at, end, mut rng) in
            draw_times(rng, "one way", profile.one_way_partitions.as_ref(), profile)
        {
            let mut pair = hosts.to_vec();
            rng.shuffle(&mut pair);
            if let [from, to, ..] = pair[..] {
                self.add(at, Fault::OneWayPartition(from, to));
                self.add(end, Fault::Heal);
            }
        }
        for (at, end, mut rng) in draw_times(rng, "cut", profile.link_losses.as_ref(), profile) {
            let first = rng.index(hosts.len());
            let client = Host::Client(rng.number(0..4));
            let (one, other) = match rng.index(6) {
                0 => (hosts[first], hosts[(first + 1) % hosts.len()]),
                1 => (hosts[first], client),
                2 => (client, Host::SCHEDULER),
                _ => (hosts[first], Host::SCHEDULER),
            };
            self.add(at, Fault::CutLink(one, other));
            self.add(end, Fault::RestoreLink(one, other));
        }
        for (at, end, _) in draw_times(rng, "links", profile.poor_link_periods.as_ref(), profile) {
            self.add(at, Fault::SetLinks(profile.poor_link.clone()));
            self.add(end, Fault::SetLinks(LinkConditions::GOOD));
        }
    }

    fn draw_processes(&mut self, rng: &SimRng, profile: &FaultProfile, hosts: &[Host]) {
        // Both kinds take a host down, so they are assigned together, in order of time.
        let crashes =
            draw_times(rng, "crash", profile.crashes.as_ref(), profile).map(|t| (t, true));
        let pauses = draw_times(rng, "pause", profile.pauses.as_ref(), profile).map(|t| (t, false));
        let mut all: Vec<_> = crashes.chain(pauses).collect();
        all.sort_by_key(|((at, ..), is_crash)| (*at, *is_crash));
        let mut down: BTreeMap<Host, Moment> = BTreeMap::new();
        for ((at, end, mut rng), is_crash) in all {
            down.retain(|_, end| *end > at);
            let up: Vec<_> = hosts.iter().filter(|host| !down.contains_key(host)).collect();
            let host = rng.choose(&up).map(|host| **host);
            let stop = rng.choose(&profile.stop_modes).copied();
            let Some(host) = host.filter(|_| down.len() < profile.down_max) else { continue };
            // A host that returned at the moment of its next fault would be down twice.
            down.insert(host, end + Duration::from_micros(1));
            match stop {
                Some(stop) if is_crash => {
                    self.add(at, Fault::StopProcess(host, stop));
                    self.add(end, Fault::StartProcess(host));
                }
                _ => {
                    self.add(at, Fault::PauseProcess(host));
                    self.add(end, Fault::ResumeProcess(host));
                }
            }
        }
    }

    fn draw_restarts(&mut self, rng: &SimRng, profile: &FaultProfile, hosts: &[Host]) {
        for (at, end, mut rng) in
            draw_times(rng, "outage", profile.scheduler_outages.as_ref(), profile)
        {
            self.add(at, Fault::SchedulerFails(rng.next_u64()));
            self.add(end, Fault::SchedulerRecovers);
        }
        for (at, end, _) in draw_times(rng, "restart", profile.restarts.as_ref(), profile) {
            for &host in hosts {
                self.add(at, Fault::StopProcess(host, profile.restart_mode));
                self.add(end, Fault::StartProcess(host));
            }
        }
    }

    fn draw_disks(&mut self, rng: &SimRng, profile: &FaultProfile, hosts: &[Host]) {
        for (at, end, mut rng) in draw_times(rng, "disk", profile.disk_faults.as_ref(), profile) {
            let host = hosts[rng.index(hosts.len())];
            let Some(&fault) = rng.choose(&profile.disk_fault_kinds) else { continue };
            self.add(at, Fault::Disk(host, fault));
            self.add(end, Fault::DiskRecovers(host));
        }
        for (at, end, mut rng) in draw_times(rng, "engine", profile.write_stalls.as_ref(), profile)
        {
            let host = hosts[rng.index(hosts.len())];
            self.add(at, Fault::Disk(host, DiskFault::WriteStall));
            self.add(end, Fault::DiskRecovers(host));
        }
    }
}

/// Draws starts and ends of one kind of fault, each with its own random stream for the details.
fn draw_times(
    rng: &SimRng,
    kind: &str,
    timing: Option<&FaultTiming>,
    profile: &FaultProfile,
) -> impl Iterator<Item = (Moment, Moment, SimRng)> + use<> {
    let mut all = Vec::new();
    let root = rng.stream(kind);
    let mut starts = root.clone();
    let end_at = Moment::default() + profile.duration;
    let mut at = Moment::default() + profile.first_after;
    while let Some(timing) = timing {
        // An interval of zero would loop forever.
        at = at + starts.duration(&timing.interval).max(Duration::from_millis(1));
        if at >= end_at {
            break;
        }
        let mut details = root.numbered_stream("details", all.len() as u64);
        let end = at + details.duration(&timing.duration);
        all.push((at, end, details));
    }
    all.into_iter()
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StopProcess(host, StopMode::Graceful) => write!(f, "{host} shuts down"),
            Self::StopProcess(host, StopMode::Killed) => write!(f, "{host} is killed"),
            Self::StopProcess(host, StopMode::PowerLoss) => write!(f, "{host} loses power"),
            Self::StopProcess(host, StopMode::DiskLoss) => write!(f, "{host} loses its disk"),
            Self::StartProcess(host) => write!(f, "{host} starts"),
            Self::PauseProcess(host) => write!(f, "{host} is paused"),
            Self::ResumeProcess(host) => write!(f, "{host} resumes"),
            Self::Partition(one, other) => {
                write!(f, "partition {} | {}", host_names(one), host_names(other))
            }
            Self::OneWayPartition(from, to) => write!(f, "one-way partition {from} -> {to}"),
            Self::Heal => f.write_str("partitions heal"),
            Self::CutLink(one, other) => write!(f, "link between {one} and {other} is cut"),
            Self::RestoreLink(one, other) => write!(f, "link between {one} and {other} is back"),
            Self::SchedulerFails(_) => f.write_str("scheduler fails"),
            Self::SchedulerRecovers => f.write_str("scheduler recovers"),
            Self::SetLinks(link) if *link == LinkConditions::GOOD => f.write_str("links recover"),
            Self::SetLinks(_) => f.write_str("links degrade"),
            Self::ClockJump(host, ms) => write!(f, "wall time of {host} jumps by {ms} ms"),
            Self::TimeJump(by) => write!(f, "all clocks jump ahead by {} s", by.as_secs()),
            Self::ClockDrift(host, millionths) => {
                write!(f, "clock of {host} drifts by {millionths} ppm")
            }
            Self::Disk(host, fault) => match fault {
                DiskFault::Slow(by) => write!(f, "syncs of {host} take {by:?} longer"),
                DiskFault::Stalled => write!(f, "disk of {host} stalls"),
                DiskFault::WriteStall => write!(f, "engine of {host} stalls writes"),
                DiskFault::SyncFailure => write!(f, "next sync of {host} fails"),
                DiskFault::Full => write!(f, "disk of {host} is full"),
                DiskFault::BitFlip => write!(f, "disk of {host} flips a bit"),
            },
            Self::DiskRecovers(host) => write!(f, "disk of {host} recovers"),
            Self::ChangePlacement(_) => f.write_str("placement change"),
            Self::RecoverAll => f.write_str("all faults end"),
        }
    }
}

impl Fault {
    /// Returns the name under which the fault is counted; `None` for a recovery.
    pub fn kind(&self) -> Option<&'static str> {
        Some(match self {
            Self::StopProcess(_, StopMode::Graceful) => "shutdowns",
            Self::StopProcess(_, StopMode::Killed) => "kills",
            Self::StopProcess(_, StopMode::PowerLoss) => "power losses",
            Self::StopProcess(_, StopMode::DiskLoss) => "lost disks",
            Self::PauseProcess(_) => "pauses",
            Self::Partition(..) => "partitions",
            Self::OneWayPartition(..) => "one-way partitions",
            Self::CutLink(..) => "lost links",
            Self::SchedulerFails(_) => "scheduler outages",
            Self::SetLinks(link) if *link != LinkConditions::GOOD => "periods of degraded links",
            Self::ClockJump(..) => "clock jumps",
            Self::TimeJump(_) => "time jumps",
            Self::ClockDrift(..) => "drifting clocks",
            Self::Disk(_, fault) => match fault {
                DiskFault::Slow(_) => "slow disks",
                DiskFault::Stalled => "stalled disks",
                DiskFault::WriteStall => "write stalls",
                DiskFault::SyncFailure => "failed syncs",
                DiskFault::Full => "full disks",
                DiskFault::BitFlip => "flipped bits",
            },
            Self::ChangePlacement(_) => "placement changes",
            Self::SetLinks(_)
            | Self::StartProcess(_)
            | Self::ResumeProcess(_)
            | Self::Heal
            | Self::RestoreLink(..)
            | Self::SchedulerRecovers
            | Self::DiskRecovers(_)
            | Self::RecoverAll => return None,
        })
    }
}

fn host_names(hosts: &[Host]) -> String {
    let names: Vec<_> = hosts.iter().map(Host::to_string).collect();
    if names.is_empty() { "none".into() } else { names.join(" ") }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn hosts() -> Vec<Host> {
        (1..=5).map(Host::store).collect()
    }

    fn drawn(seed: u64, profile: &FaultProfile) -> Vec<(Moment, Fault)> {
        let mut schedule = FaultSchedule::draw(&SimRng::from_seed(seed), profile, &hosts());
        let mut events = Vec::new();
        while let Some(at) = schedule.next_at() {
            events.push((at, schedule.pop(at).expect("the event is due")));
        }
        events
    }

    #[test]
    fn every_kind_of_fault_is_drawn_and_ends_with_the_schedule() {
        let profile = FaultProfile::everything(MINUTE);
        let events = drawn(1, &profile);
        let kinds: BTreeSet<_> = events
            .iter()
            .map(|(_, fault)| format!("{fault:?}").split(['(', ' ']).next().map(str::to_owned))
            .collect();
        assert_eq!(kinds.len(), 14, "{kinds:?}");
        let (last_at, last) = events.last().expect("the schedule has events");
        assert_eq!((*last_at, last), (Moment::default() + MINUTE, &Fault::RecoverAll));
        assert!(events.iter().rev().skip(1).all(|(at, _)| at < last_at));
        assert_eq!(events, drawn(1, &profile));
        assert_ne!(events, drawn(2, &profile));
    }

    #[test]
    fn a_stopped_process_is_not_stopped_again_and_the_limit_holds() {
        for seed in 0..200 {
            let profile = FaultProfile { down_max: 2, ..FaultProfile::everything(MINUTE) };
            let mut down = BTreeSet::new();
            for (at, fault) in drawn(seed, &profile) {
                match fault {
                    Fault::StopProcess(host, _) | Fault::PauseProcess(host) => {
                        assert!(down.insert(host), "{host} is already down at {at:?}, seed {seed}");
                    }
                    Fault::StartProcess(host) | Fault::ResumeProcess(host) => {
                        assert!(down.remove(&host))
                    }
                    _ => {}
                }
                assert!(down.len() <= 2, "seed {seed}");
            }
        }
    }

    #[test]
    fn each_kind_of_fault_is_drawn_independently() {
        let only_crashes = |events: Vec<(Moment, Fault)>| {
            let is_crash = |fault: &Fault| matches!(fault, Fault::StopProcess(..));
            events.into_iter().filter(|(_, fault)| is_crash(fault)).collect::<Vec<_>>()
        };
        let profile = FaultProfile { pauses: None, ..FaultProfile::processes(MINUTE) };
        let with_links = FaultProfile { pauses: None, ..FaultProfile::everything(MINUTE) };
        assert_eq!(only_crashes(drawn(1, &profile)), only_crashes(drawn(1, &with_links)));
    }

    #[test]
    fn a_profile_without_faults_draws_none() {
        assert_eq!(drawn(1, &FaultProfile::none(MINUTE)).len(), 1);
    }
}
