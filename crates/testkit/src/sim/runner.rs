//! Runs a workload on a simulated cluster under faults, from a seed to a result.
//!
//! [`run_workload`] is the loop that all simulations share. The cluster reports whether a step is
//! possible now and when the next one will be. The loop interleaves these steps with the clients'
//! futures and the faults, advances the time when no step is possible, and finally checks that the
//! cluster has recovered.
//!
//! ```text
//!  0                                   faults end                  deadline
//!  ├── clients work, faults happen ────┼── clients end ── verify ──┤
//!                                      work that is unfinished at the
//!                                      deadline is a liveness failure
//! ```
//!
//! A workload may ask for a [liveness phase](crate::workload::liveness) before its clients end. The
//! deadline then counts from the end of that phase.
//!
//! A workload may also have *probes*, which run before it verifies. The recovered cluster gets one
//! more fault, which leaves it its majorities, and lasts until all probes have ended.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use kiva_base::{Clock, Moment};

use super::coverage::Coverage;
use super::{EventTrace, Fault, FaultProfile, FaultSchedule, Host, SimExecutor, SimRng, SimTime};
use crate::workload::liveness::Liveness;
use crate::workload::{KvClient, Workload, WorkloadClient};

/// Maximum number of steps without any time passing; more indicate a livelock.
const STEPS_WITHOUT_TIME_MAX: u64 = 1_000_000;

/// Messages delayed by more than this are awaited after the rest of the run.
const LATE_MESSAGE: Duration = Duration::from_secs(1);

/// Time for which all clients rest before the liveness phase. It outlasts the locks and
/// reservations that they have abandoned, and the write pressure of a restarted engine.
const REST_TIME: Duration = Duration::from_secs(6);

/// Time without background work after which a cluster is at rest.
const QUIET_TIME: Duration = Duration::from_millis(1_500);

/// Rounds of the liveness phase. In the first, a client may win only because it has woken first.
const LIVENESS_ROUNDS: u32 = 3;

/// Time in which the probes must end. It covers their own pauses, a failover, the expiry of
/// abandoned locks, and the backoff of TiKV's clients.
const PROBE_TIME_MAX: Duration = Duration::from_secs(25);

/// Times that the operators ask for permits to stop.
const MAINTENANCE_ROUNDS: u32 = 3;

/// Time in which they have their answers: several of their own timeouts.
const PERMIT_WAIT_MAX: Duration = Duration::from_secs(120);

/// Context that all parts of a simulation share.
pub struct SimContext {
    /// Source of all random choices.
    pub rng: SimRng,
    /// True time.
    pub time: SimTime,
    /// Event trace.
    pub trace: EventTrace,
    /// Executor of all futures.
    pub executor: SimExecutor,
}

impl SimContext {
    /// Creates the context of a seed.
    pub fn new(seed: u64, trace: EventTrace) -> Self {
        let rng = SimRng::from_seed(seed);
        let executor = SimExecutor::new(rng.stream("executor"));
        Self { rng, time: SimTime::new(), trace, executor }
    }
}

/// Simulated system: everything except clients, faults and time.
pub trait SystemUnderTest {
    /// Returns the hosts that faults may hit.
    fn hosts(&self) -> Vec<Host>;

    /// Connects a client over the simulated network, and returns it with its clock.
    fn client(&mut self, number: u64) -> (Arc<dyn KvClient>, Arc<dyn Clock>);

    /// Returns true when a step is possible at this time.
    fn can_step(&self, now: Moment) -> bool;

    /// Executes one of the possible steps.
    fn step(&mut self, sim: &mut SimContext);

    /// Returns the time of the next possible step; `None` when only a client can cause one.
    fn next_at(&self) -> Option<Moment>;

    /// Injects a fault, or recovers from one.
    fn inject(&mut self, fault: &Fault, sim: &mut SimContext);

    /// Draws a fault during which the settled cluster has to keep working.
    fn draw_tolerable_fault(&mut self) -> Option<Fault> {
        None
    }

    /// Returns true if an operator restarts nodes after the faults.
    fn has_maintenance(&self) -> bool {
        false
    }

    /// Lets two operators ask for permits to stop, perhaps during some trouble.
    fn ask_for_permits(&mut self, _sim: &mut SimContext) {}

    /// Returns true when both have their answers.
    fn have_operators_finished(&self) -> bool {
        true
    }

    /// Stops all that was granted, and returns its names. Fails if the answers were wrong.
    fn stop_permitted(&mut self, _sim: &mut SimContext) -> Result<Vec<String>, String> {
        Ok(Vec::new())
    }

    /// Ends the trouble, and starts those nodes again. They may take long to catch up.
    fn restart_stopped(&mut self, _sim: &mut SimContext) {}

    /// Checks the invariants that hold at any time. Called after every step.
    fn check_invariants(&self) -> Result<(), String>;

    /// Returns true when the cluster has recovered from all faults and no work is pending.
    fn is_settled(&self, _sim: &SimContext) -> bool {
        true
    }

    /// Checks the invariants that hold once the cluster has settled.
    fn check_settled(&self) -> Result<(), String>;

    /// Returns the background jobs so far, by kind, except those that run at fixed intervals.
    fn background_work(&self) -> BTreeMap<&'static str, u64> {
        BTreeMap::new()
    }

    /// Starts a client that checks the cost of requests to the cluster at rest.
    fn start_cost_probe(&mut self, _sim: &mut SimContext) {}

    /// Returns the arrival time of the last message in flight.
    fn last_message_at(&self) -> Option<Moment> {
        None
    }

    /// Returns the number of further faults, beside those of the schedule, by name.
    fn fault_counts(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    /// Returns the commands that stores have received.
    fn coverage(&self) -> Coverage {
        Coverage::default()
    }

    /// Describes the state of the cluster, for the report of a liveness failure.
    fn describe(&self) -> String;
}

/// Result of a successful run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RunSummary {
    /// Simulated time.
    pub simulated: Duration,
    /// Steps of the cluster and of clients.
    pub steps: u64,
    /// Result of the workload.
    pub verdict: String,
    /// Number of faults by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Commands and features that the run has used.
    pub coverage: Coverage,
}

/// Reason why a run failed, as text. The trace shows the events that led to it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RunFailure(pub String);

impl fmt::Display for RunFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for RunFailure {}

/// Turns a panic of a run into a failure.
pub fn catch_panics(
    run: impl FnOnce() -> Result<RunSummary, RunFailure>,
) -> Result<RunSummary, RunFailure> {
    catch_unwind(AssertUnwindSafe(run)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        Err(RunFailure(format!("panicked: {}", text.unwrap_or("no message"))))
    })
}

/// Runs a workload on a cluster during the faults of a profile. `recovery_time` is the time that
/// the cluster has to complete all requests after the last fault.
pub fn run_workload(
    cluster: &mut dyn SystemUnderTest,
    sim: &mut SimContext,
    workload: &dyn Workload,
    profile: &FaultProfile,
    recovery_time: Duration,
) -> Result<RunSummary, RunFailure> {
    let schedule = FaultSchedule::draw(&sim.rng.stream("faults"), profile, &cluster.hosts());
    let mut deadline = schedule.end_at() + recovery_time;
    let choices = sim.rng.stream("play");
    let faults = BTreeMap::new();
    let mut run = RunState {
        cluster,
        sim,
        workload,
        schedule,
        rng: choices,
        steps: 0,
        steps_at_this_time: 0,
        faults,
    };
    for number in 0..workload.clients() {
        run.start(number);
    }
    run.until(deadline, |run| run.schedule.next_at().is_none())?;
    let mut longest_round = None;
    if let Some(liveness) = workload.liveness() {
        run.rest(liveness, deadline)?;
        longest_round = Some(run.check_liveness(liveness, recovery_time)?);
        deadline = run.sim.time.now() + recovery_time;
    }
    workload.stop();
    run.until(deadline, is_idle)?;
    if workload.probes() > 0 {
        run.until(deadline, |run| run.cluster.is_settled(run.sim))?;
        run.probe()?;
        if run.cluster.has_maintenance() {
            run.until(run.sim.time.now() + recovery_time, |run| run.cluster.is_settled(run.sim))?;
            run.restart_nodes()?;
        }
        deadline = run.sim.time.now() + recovery_time;
    }
    run.verify();
    run.until(deadline, is_idle)?;
    let verdict = workload.verdict().map_err(|error| RunFailure(error.to_string()))?;
    run.until(deadline, |run| run.cluster.is_settled(run.sim))?;
    run.check_rest(recovery_time)?;
    run.cluster.check_settled().map_err(RunFailure)?;
    run.await_late_messages(recovery_time)?;
    let mut faults = run.faults;
    faults.extend(run.cluster.fault_counts().into_iter().filter(|(_, count)| *count > 0));
    let verdict = match longest_round {
        Some(round) => format!("all commit within {} ms, {verdict}", round.as_millis()),
        None => verdict,
    };
    Ok(RunSummary {
        simulated: run.sim.time.now().elapsed(),
        steps: run.steps,
        verdict,
        faults,
        coverage: run.cluster.coverage(),
    })
}

fn is_idle(run: &RunState<'_>) -> bool {
    run.sim.executor.count_of(Host::is_client) == 0
}

struct RunState<'a> {
    cluster: &'a mut dyn SystemUnderTest,
    sim: &'a mut SimContext,
    workload: &'a dyn Workload,
    schedule: FaultSchedule,
    rng: SimRng,
    steps: u64,
    steps_at_this_time: u64,
    faults: BTreeMap<&'static str, u64>,
}

impl RunState<'_> {
    fn new_client(&mut self, number: u64) -> WorkloadClient {
        let (kv, clock) = self.cluster.client(number);
        WorkloadClient { number, kv, clock, rng: self.sim.rng.numbered_stream("client", number) }
    }

    fn start(&mut self, number: u64) {
        let client = self.new_client(number);
        self.sim.executor.start(Host::Client(number), "client", self.workload.client(client));
    }

    /// Lets the clients rest until the faults have no more effects.
    fn rest(&mut self, liveness: &Liveness, deadline: Moment) -> Result<(), RunFailure> {
        liveness.begin_rest();
        self.until(deadline, |_| liveness.is_at_rest())?;
        let end = self.sim.time.now() + REST_TIME;
        self.until(deadline + REST_TIME, |run| {
            run.sim.time.now() >= end && run.cluster.is_settled(run.sim)
        })
    }

    /// Checks that every client commits in every round, and returns the duration of the longest.
    fn check_liveness(
        &mut self,
        liveness: &Liveness,
        recovery_time: Duration,
    ) -> Result<Duration, RunFailure> {
        let bound = liveness.bound();
        let mut longest = Duration::ZERO;
        for _ in 0..LIVENESS_ROUNDS {
            let start = self.sim.time.now();
            let is_over = |run: &RunState<'_>| {
                liveness.is_round_complete() || run.sim.time.now() > start + bound
            };
            liveness.begin_round();
            self.until(start + bound + recovery_time, is_over)?;
            if !liveness.is_round_complete() {
                let starving = liveness.describe_starving();
                let reason = format!("clients starve, without a commit in {bound:?}: {starving}");
                return Err(self.liveness_failure(&reason));
            }
            longest = longest.max(self.sim.time.now().since(start));
        }
        Ok(longest)
    }

    /// Checks that the probes end in time during a fault that the cluster tolerates.
    fn probe(&mut self) -> Result<(), RunFailure> {
        let Some(fault) = self.cluster.draw_tolerable_fault() else { return Ok(()) };
        self.inject(&fault);
        self.run_probes(&fault)?;
        self.inject(&Fault::RecoverAll);
        Ok(())
    }

    /// Stops nodes as soon as they have permits, and checks that the probes end without them.
    fn restart_nodes(&mut self) -> Result<(), RunFailure> {
        for _ in 0..MAINTENANCE_ROUNDS {
            self.cluster.ask_for_permits(self.sim);
            let deadline = self.sim.time.now() + PERMIT_WAIT_MAX;
            self.until(deadline, |run| run.cluster.have_operators_finished())?;
            let names = self.cluster.stop_permitted(self.sim).map_err(RunFailure)?;
            if !names.is_empty() {
                self.run_probes(&format_args!("permits to stop {}", names.join(" and ")))?;
            }
            self.cluster.restart_stopped(self.sim);
        }
        self.inject(&Fault::RecoverAll);
        Ok(())
    }

    fn run_probes(&mut self, fault: &dyn fmt::Display) -> Result<(), RunFailure> {
        for number in 0..self.workload.probes() {
            let client = self.new_client(number);
            self.sim.executor.start(Host::Client(number), "probe", self.workload.probe(client));
        }
        let ended = self.until(self.sim.time.now() + PROBE_TIME_MAX, is_idle);
        ended.map_err(|failure| RunFailure(format!("after \"{fault}\": {failure}")))
    }

    fn inject(&mut self, fault: &Fault) {
        self.sim.trace.record(self.sim.time.now(), Host::Simulator, format_args!("{fault}"));
        self.cluster.inject(fault, self.sim);
    }

    fn verify(&mut self) {
        let number = self.workload.clients();
        let client = self.new_client(number);
        self.sim.executor.start(Host::Client(number), "verify", self.workload.verify(client));
    }

    /// Checks that background work comes to rest now that nothing is written, and what requests
    /// cost then.
    fn check_rest(&mut self, recovery_time: Duration) -> Result<(), RunFailure> {
        let give_up = self.sim.time.now() + recovery_time;
        loop {
            let before = self.cluster.background_work();
            let end = self.sim.time.now() + QUIET_TIME;
            self.until(end + recovery_time, |run| run.sim.time.now() >= end)?;
            let mut work = self.cluster.background_work();
            work.retain(|kind, count| before.get(kind) != Some(count));
            if work.is_empty() {
                break;
            } else if end > give_up {
                let reason = format!("background work does not come to rest: {work:?}");
                return Err(self.liveness_failure(&reason));
            }
        }
        self.cluster.start_cost_probe(self.sim);
        let deadline = self.sim.time.now() + recovery_time;
        self.until(deadline, |run| is_idle(run) && run.cluster.is_settled(run.sim))
    }

    /// Waits for messages that are delayed by minutes. Their senders have forgotten them, so they
    /// must have no effect.
    fn await_late_messages(&mut self, recovery_time: Duration) -> Result<(), RunFailure> {
        let now = self.sim.time.now();
        let last = self.cluster.last_message_at().filter(|last| last.since(now) > LATE_MESSAGE);
        let Some(last) = last else { return Ok(()) };
        let is_done =
            |run: &RunState<'_>| run.sim.time.now() > last && run.cluster.is_settled(run.sim);
        self.until(last + recovery_time, is_done)?;
        self.cluster.check_settled().map_err(RunFailure)
    }

    /// Steps the run until `is_done`; fails on a violated invariant.
    fn until(
        &mut self,
        deadline: Moment,
        is_done: impl Fn(&RunState<'_>) -> bool,
    ) -> Result<(), RunFailure> {
        while !is_done(self) {
            self.step(deadline)?;
            self.cluster.check_invariants().map_err(RunFailure)?;
            if self.workload.has_failed() {
                self.workload.verdict().map_err(|error| RunFailure(error.to_string()))?;
            }
        }
        Ok(())
    }

    fn step(&mut self, deadline: Moment) -> Result<(), RunFailure> {
        let now = self.sim.time.now();
        if let Some(fault) = self.schedule.pop(now) {
            if let Some(kind) = fault.kind() {
                *self.faults.entry(kind).or_default() += 1;
            }
            self.inject(&fault);
            return Ok(());
        }
        let choices = (self.cluster.can_step(now), self.sim.executor.has_ready());
        // Drawn in any case, so that the number of choices does not change later draws.
        let prefers_cluster = self.rng.number(0..2) == 0;
        match choices {
            (true, has_ready) if !has_ready || prefers_cluster => self.cluster.step(self.sim),
            (_, true) => drop(self.sim.executor.poll_one()),
            _ => return self.advance(deadline),
        }
        self.steps += 1;
        self.steps_at_this_time += 1;
        if self.steps_at_this_time > STEPS_WITHOUT_TIME_MAX {
            return Err(self.liveness_failure("livelock: steps continue without any time passing"));
        }
        Ok(())
    }

    fn advance(&mut self, deadline: Moment) -> Result<(), RunFailure> {
        let SimContext { time, .. } = &*self.sim;
        let next = [time.next_at(), self.cluster.next_at(), self.schedule.next_at()];
        let Some(next) = next.into_iter().flatten().min() else {
            return Err(self.liveness_failure("deadlock: no step, timer or message is pending"));
        };
        if next > deadline {
            return Err(self.liveness_failure("the cluster does not recover in time"));
        }
        // After a clock jumped ahead, a timer may be due in the past.
        let next = next.max(time.now());
        self.steps_at_this_time = if next > time.now() { 0 } else { self.steps_at_this_time + 1 };
        time.advance(next);
        Ok(())
    }

    fn liveness_failure(&self, reason: &str) -> RunFailure {
        let tasks = self.sim.executor.describe();
        RunFailure(format!("{reason}\n{}unfinished tasks: {tasks}\n", self.cluster.describe()))
    }
}
