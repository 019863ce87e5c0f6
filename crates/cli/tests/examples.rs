//! Runs the client's examples on a playground and compares their output.
//!
//! ```sh
//! cargo build --examples && cargo test --test examples
//! ```

use std::process::Command;

use kiva_launcher::{LaunchedNode, ProcessCluster, output};

fn start(api_version: &str) -> ProcessCluster {
    let mut cluster = ProcessCluster::new(env!("CARGO_BIN_EXE_kiva")).expect("a directory");
    cluster.flags.push(format!("--api-version={api_version}"));
    cluster.start(LaunchedNode::Playground).expect("the playground starts");
    cluster
}

/// Runs an example and returns its output.
fn run(cluster: &ProcessCluster, example: &str) -> String {
    let built = cluster.binary.with_file_name("examples").join(example);
    assert!(built.exists(), "{example} is not built: `cargo build --examples`");
    output(Command::new(built).arg(cluster.schedulers())).expect("the example succeeds")
}

#[test]
fn transaction_examples_run() {
    let playground = start("1");
    // A second run must not be affected by the data of the first one.
    for _ in 0..2 {
        assert_eq!(run(&playground, "transfer"), "ann has 80, bob has 120\n");
        let expected = "\
in the morning:
  fruit/apples = 3
  fruit/pears = 5
  fruit/plums = 2
in the evening:
  fruit/apples = 1
  fruit/plums = 2
";
        assert_eq!(run(&playground, "moments"), expected);
        let expected = "\
Snapshot: the second commit succeeds, 0 on call
Serializable: the second commit fails, 1 on call
with retries: 1 on call
";
        assert_eq!(run(&playground, "on_call"), expected);
        assert_eq!(run(&playground, "queue"), "20 jobs done, with a total of 210\n");
    }
}

#[test]
fn the_raw_example_runs() {
    let playground = start("2");
    for _ in 0..2 {
        let expected = "\
ann has the job
bob has to wait for ann
ann gives it up within 60 s
bob has the job
";
        assert_eq!(run(&playground, "claim"), expected);
    }
}
