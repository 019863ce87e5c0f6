//! Tests of the linearizability checker: scripts with valid and invalid histories, and histories of
//! a real register, unchanged and with one modified reply.

mod support;

use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use goldenscript::Command;
use kiva_base::{Key, Moment};
use kiva_testkit::check::linearizable::Reason;
use kiva_testkit::check::{KvOp, ObservedReply, OpOutcome, RecordedOp, Value, linearizable};
use kiva_testkit::script::{Arguments, ScriptError, run_directory};
use kiva_testkit::sim::SimRng;
use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence;
use support::register::{HistoryShape, history};

#[test]
fn history_scripts() {
    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts/linearizable");
    run_directory(&scripts, Runner::default);
}

/// Runner of history scripts. Commands are operations; `check` checks the operations before it in
/// its block:
///
/// ```text
/// put VALUE        by=CLIENT at=BEGIN..END [key=x] [outcome=unknown|refused]
/// delete           …
/// get saw=VALUE    …
/// cas EXPECTED NEW saw=VALUE …
/// ```
///
/// `none` means no value. BEGIN and END are seconds, all distinct.
#[derive(Default)]
struct Runner {
    history: Vec<RecordedOp>,
}

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &goldenscript::Context) -> Result<String, ScriptError> {
        if command.name == "check" {
            let mut history = std::mem::take(&mut self.history);
            history.sort_by_key(|operation| operation.invoked);
            return Ok(match linearizable(&history) {
                Ok(summary) => format!("{summary}\n"),
                Err(violation) => violation.to_string(),
            });
        }
        let operation = parse(command)?;
        self.history.push(operation);
        Ok(String::new())
    }
}

fn value(text: &str) -> Option<Value> {
    (text != "none").then(|| Value::from(text.to_owned()))
}

fn parse(command: &Command) -> Result<RecordedOp, ScriptError> {
    let mut arguments = Arguments::of(command);
    let client = arguments.number_or("by", 1)?;
    let key = Key::from(arguments.text("key").unwrap_or("x").to_owned());
    let (begin, end) = arguments.required("at")?.split_once("..").ok_or("at=BEGIN..END")?;
    let moment = |text: &str| -> Result<(u64, Moment), ScriptError> {
        let seconds = text.parse()?;
        Ok((seconds, Moment::after_start(Duration::from_secs(seconds))))
    };
    let saw = arguments.text("saw").map(value);
    let outcome = arguments.text("outcome");
    let (op, reply) = match command.name.as_str() {
        "put" => (
            KvOp::Put(value(arguments.next("a value")?).ok_or("a value")?),
            Some(ObservedReply::Done),
        ),
        "delete" => (KvOp::Delete, Some(ObservedReply::Done)),
        "get" => (KvOp::Get, saw.map(ObservedReply::Got)),
        "cas" => {
            let expected = value(arguments.next("an expected value")?);
            let new = value(arguments.next("a value")?).ok_or("a value")?;
            let swapped = arguments.number_or("swapped", saw.as_ref() == Some(&expected))?;
            let reply = saw.map(|previous| ObservedReply::Compared { swapped, previous });
            (KvOp::CompareAndSwap { expected, new }, reply)
        }
        name => return Err(format!("unknown command {name}").into()),
    };
    arguments.finish()?;
    let outcome = match outcome {
        Some("unknown") => OpOutcome::Unknown,
        Some("refused") => OpOutcome::Refused,
        Some(outcome) => return Err(format!("unknown outcome {outcome}").into()),
        None => OpOutcome::Replied(reply.ok_or("saw=VALUE is missing")?),
    };
    let completed = if end.is_empty() { None } else { Some(moment(end)?) };
    Ok(RecordedOp { client, key, op, invoked: moment(begin)?, completed, outcome })
}

fn shape() -> impl Strategy<Value = HistoryShape> {
    (1..6_usize, 10..60_usize, 0..50_u64, any::<bool>()).prop_map(
        |(clients, operations, unknown_percent, has_unique_values)| HistoryShape {
            clients,
            operations,
            unknown_percent,
            has_unique_values,
        },
    )
}

/// Keeps failed inputs beside this file: `proptest` finds no crate root for integration tests.
fn config() -> ProptestConfig {
    let persistence = FileFailurePersistence::WithSource("proptest-regressions");
    ProptestConfig {
        failure_persistence: Some(Box::new(persistence)),
        ..ProptestConfig::with_cases(2_000)
    }
}

proptest! {
    #![proptest_config(config())]

    /// Histories of a real register are accepted.
    #[test]
    fn a_register_is_linearizable(seed: u64, shape in shape()) {
        let history = history(&mut SimRng::from_seed(seed), &shape);
        if let Err(violation) = linearizable(&history) {
            panic!("{violation}");
        }
    }

    /// The search agrees with a brute-force check of every order, on small valid and invalid
    /// histories.
    #[test]
    fn the_search_agrees_with_trying_every_order(
        seed: u64,
        operations in 2..8_usize,
        unknown_percent in 0..60_u64,
        has_unique_values: bool,
        changes in 0..3_usize,
    ) {
        let shape = HistoryShape { clients: 3, operations, unknown_percent, has_unique_values };
        let mut rng = SimRng::from_seed(seed);
        let mut history = history(&mut rng, &shape);
        for _ in 0..changes {
            support::register::change_a_reply(&mut rng, &mut history);
        }
        let expected = support::brute::is_linearizable(&history);
        prop_assert_eq!(linearizable(&history).is_ok(), expected, "{}", print(&history));
    }
}

fn print(history: &[RecordedOp]) -> String {
    let mut text = String::new();
    for operation in history {
        writeln!(text, "{operation}").expect("writing to a string succeeds");
    }
    text
}

/// Not every change invalidates a history: the value that was read may also have been valid at
/// another moment.
#[test]
fn most_changed_replies_are_detected() {
    let shape =
        HistoryShape { clients: 4, operations: 60, unknown_percent: 5, has_unique_values: true };
    let mut detected = 0;
    for seed in 0..200 {
        let mut rng = SimRng::from_seed(seed);
        let mut history = history(&mut rng, &shape);
        support::register::change_a_reply(&mut rng, &mut history);
        detected += usize::from(linearizable(&history).is_err());
    }
    assert!(detected > 150, "only {detected} of 200 invalid histories were rejected");
}

/// Thousands of operations on one key, a third of them with unknown outcomes.
#[test]
fn unknown_outcomes_create_few_configurations() {
    let shape = HistoryShape {
        clients: 8,
        operations: 4_000,
        unknown_percent: 33,
        has_unique_values: true,
    };
    for seed in 0..5 {
        let history = history(&mut SimRng::from_seed(seed), &shape);
        let summary = linearizable(&history).unwrap_or_else(|violation| panic!("{violation}"));
        println!("{} configurations at most", summary.configurations);
        assert!(summary.configurations < 1_000, "{summary:?}");
    }
}

/// Values that are written repeatedly can make the search too expensive, which the checker must
/// report.
#[test]
fn the_search_gives_up_when_it_is_too_expensive() {
    let shape = HistoryShape {
        clients: 8,
        operations: 4_000,
        unknown_percent: 33,
        has_unique_values: false,
    };
    let history = history(&mut SimRng::from_seed(1), &shape);
    let violation = linearizable(&history).expect_err("the search is too expensive");
    assert_eq!(violation.reason, Reason::SearchLimit, "{violation}");
}
