//! The list of steps, in the order in which each lane runs them.
//!
//! A landing builds today's code once, with the profile `dev`, and every step uses that build. The
//! steps of the full tier use `release`.

use super::lanes::Lane::{self, Background, First, Foreground, Idle, OtherBuilds};
use super::programs::{StepContext, all};
use crate::{licenses, tidy};

/// Commits from which a cluster can be upgraded, the oldest first.
pub(super) const RELEASES: [&str; 5] =
    ["797f41b", "c654ccd2", "fc6f21b1", "1f956a59", LAST_RELEASE];
pub(crate) const LAST_RELEASE: &str = "d6e049eb";

/// Test programs that start processes.
const PROCESS_TESTS: &str = "--test=cli --test=examples --test=failover --test=kill";

/// Selects all test programs, also those that `cargo test` leaves out. Cargo ignores `--test`
/// beside `--tests` and `--all-targets`, so it needs a command of its own.
const NAMED_TESTS: &str = "--test=*";

/// Seeds of the simulator's main workload; the others get a share. An optimised simulator would run
/// ten times as many in the same time, but takes longer than that to build.
const SEEDS: &str = "8";

/// Time limit of the long simulations, which get only the processor time that others leave.
const IDLE_TIMEOUT: (&str, &str) = (super::TEST_TIMEOUT, "14400");

/// Builds with fewer features than the step `clippy` has.
const FEATURE_SETS: [&str; 4] = [
    "--workspace",
    "-p kiva --no-default-features",
    "-p kiva-testkit --features=placement",
    "-p kiva-testkit --features=stepped",
];

/// Occasion on which a step runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tier {
    /// Every change of the main branch.
    Landing,
    /// `--full`.
    Full,
}

/// Runs a step; false when it failed.
type Action = fn(&StepContext<'_>) -> anyhow::Result<bool>;

/// One check, or a build for later ones.
pub(super) struct CiStep {
    pub(super) name: &'static str,
    pub(super) tier: Tier,
    pub(super) lane: Lane,
    /// Expected minutes from nothing on two cores, beside the other lanes. More is only reported.
    pub(super) budget: u64,
    pub(super) run: Action,
}

impl CiStep {
    pub(super) fn is_build(&self) -> bool {
        self.name.starts_with("build")
    }
}

const fn landing(name: &'static str, lane: Lane, budget: u64, run: Action) -> CiStep {
    CiStep { name, tier: Tier::Landing, lane, budget, run }
}

const fn full(name: &'static str, lane: Lane, budget: u64, run: Action) -> CiStep {
    CiStep { name, tier: Tier::Full, lane, budget, run }
}

pub(super) const STEPS: &[CiStep] = &[
    landing("fmt", First, 1, |ci| ci.cargo("fmt --all --check")),
    landing("tidy", First, 1, |ci| tidy::run(ci.root)),
    landing("licenses", First, 1, |ci| licenses::run(ci.root)),
    landing("lint", First, 1, |ci| ci.program(".ci/lint")),
    landing("clippy", First, 15, |ci| {
        all(["--all-targets", NAMED_TESTS], |targets| {
            ci.cargo(&format!("clippy --locked --all-features {targets} -- -D warnings"))
        })
    }),
    landing("build", First, 15, |ci| {
        all(["--examples --tests", NAMED_TESTS], |targets| {
            ci.cargo(&format!("build --locked {targets}"))
        })
    }),
    landing("build-clients", OtherBuilds, 14, |ci| {
        Ok(ci.build_clients()? && ci.program("go -C compat/go vet ./...")?)
    }),
    landing("build-old", OtherBuilds, 13, |ci| {
        ci.program(&format!("compat/old-binary {LAST_RELEASE}"))
    }),
    landing("test", Foreground, 16, |ci| {
        ci.test("-- --skip witnesses:: --skip simulations::", &[("KIVA_SIM_SEEDS", SEEDS)])
    }),
    landing("processes", Foreground, 8, |ci| {
        // Their failures are hard to repeat, so each message must stand beside the test's name.
        let tests = format!("{PROCESS_TESTS} -- --nocapture");
        Ok(ci.cargo("build --locked --examples")? && ci.test(&tests, &[])?)
    }),
    landing("upgrade", Background, 4, |ci| ci.script(&format!("compat/upgrade {LAST_RELEASE}"))),
    landing("history", Background, 2, |ci| ci.compat("history")),
    landing("rust", Background, 6, |ci| ci.compat("rust")),
    landing("go", Background, 2, |ci| ci.compat("go")),
    landing("python", Background, 2, |ci| ci.compat("python")),
    landing("java", Background, 2, |ci| ci.compat("java")),
    landing("clients", Background, 3, |ci| ci.check("clients/check")),
    landing("packages", Background, 2, |ci| ci.check("packaging/check")),
    landing("short-workloads", Background, 2, |ci| ci.task("workloads --short")),
    landing("seeds", Idle, 22, |ci| {
        ci.test("--test=cluster simulations::", &[("KIVA_SIM_SEEDS", SEEDS)])
    }),
    landing("seeded-bugs", Idle, 4, |ci| {
        let of_raft = "-p kiva-raft --features=seeded-bugs --lib --test=model seeded_bugs";
        all([of_raft, "--tests witnesses::", "--test=seeded_bugs"], |tests| ci.test(tests, &[]))
    }),
    full("doc", First, 4, |ci| {
        let line = "doc --workspace --all-features --no-deps --locked";
        ci.cargo_with(line, &[("RUSTDOCFLAGS", "-D warnings")])
    }),
    full("features", First, 5, |ci| {
        all(FEATURE_SETS, |set| ci.cargo(&format!("clippy --locked {set} -- -D warnings")))
    }),
    full("tour", First, 5, |ci| ci.tour()),
    full("repeat", First, 30, |ci| ci.repeat_tests()),
    full("build-release", First, 20, |ci| ci.binary().map(|_| true)),
    full("build-etcd", First, 10, |ci| ci.compat("etcd-build")),
    full("etcd", Background, 16, |ci| ci.compat("etcd")),
    full("release-clients", Background, 10, |ci| {
        all(["rust", "go", "python", "java", "history"], |part| ci.compat(part))
    }),
    full("killed", Background, 5, |ci| ci.compat("killed")),
    full("shipped", Background, 8, |ci| ci.compat("shipped")),
    full("grpc", Background, 3, |ci| ci.grpc()),
    full("s3", Background, 9, |ci| ci.compat("s3")),
    full("browser", Background, 3, |ci| ci.compat("browser")),
    full("helm", Background, 15, |ci| ci.compat("helm")),
    full("release-packages", Foreground, 2, |ci| ci.check("packaging/check")),
    full("crates", Foreground, 6, |ci| ci.check("packaging/check --crates")),
    full("git-install", Foreground, 8, |ci| ci.program("packaging/check --git")),
    full("migration", Foreground, 16, |ci| ci.compat("migration --check-pause")),
    full("maintenance", Foreground, 10, |ci| ci.compat("maintenance")),
    full("all-upgrades", Foreground, 35, |ci| {
        all(RELEASES, |commit| ci.script(&format!("compat/upgrade {commit}")))
    }),
    full("drills", Foreground, 18, |ci| ci.drills(RELEASES[0])),
    full("damaged-logs", Foreground, 15, |ci| {
        ci.test("--test=cli a_flipped_bit_anywhere", &[("KIVA_FULL_SIZE", "1"), IDLE_TIMEOUT])
    }),
    full("limits", Foreground, 10, |ci| ci.task("limits")),
    full("workloads", Foreground, 15, |ci| {
        let go = |verb| ci.program(&format!("go -C compat/ycsb {verb}"));
        Ok(all(["vet", "test"], go)? && ci.compat("etcd-build")? && ci.task("workloads")?)
    }),
    full("failover", Foreground, 22, |ci| ci.task("failover --rounds 2 --client both")),
    full("counts", Foreground, 20, |ci| ci.task("counts")),
    full("fuzz", Foreground, 30, |ci| ci.program("fuzz/run")),
    full("simulations", Idle, 90, |ci| {
        let tests = "--profile=sim -p kiva-testkit --test=cluster --test=stress";
        let seeds = [("KIVA_SIM_SEEDS", "500"), ("KIVA_STRESS_SEEDS", "3"), IDLE_TIMEOUT];
        ci.test(&format!("{tests} -- --include-ignored"), &seeds)
    }),
    full("bug-search", Idle, 60, |ci| {
        let tests = "-p kiva-testkit -p kiva-txn --test=seeded_bugs --test=exhaustive";
        ci.test(&format!("--profile=sim {tests} -- --ignored --nocapture"), &[IDLE_TIMEOUT])
    }),
];
