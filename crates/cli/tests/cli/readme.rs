//! Runs the console examples of the README and compares their output.

use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::process::Command;

use crate::process::Server;

/// Shell functions that run the tested binary, and direct the tools to the test cluster.
const TOOLS: &str = r#"
kiva() { shift; "$KIVA" ctl --schedulers "$SCHEDULERS" "$@"; }
curl() { command curl --silent --noproxy '*' --connect-to "::$SCHEDULERS" "$@"; }
etcdctl() { command etcdctl --endpoints "$SCHEDULERS" "$@"; }
"#;

/// Exit status of a shell that has not found a program.
const NOT_FOUND: Option<i32> = Some(127);

/// Command with its expected output.
type Step = (String, String);

/// Returns the commands of all `console` blocks.
fn steps(readme: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    let mut is_console = false;
    for line in readme.lines() {
        if line.starts_with("```") {
            is_console = line == "```console";
        } else if let Some(command) = line.strip_prefix("$ ").filter(|_| is_console) {
            steps.push((command.to_owned(), String::new()));
        } else if let Some((_, output)) = steps.last_mut().filter(|_| is_console) {
            writeln!(output, "{line}").expect("a string takes it");
        }
    }
    steps
}

/// Returns the parts of a text between quotes, except for timestamps, which differ in each run.
fn without_timestamps(text: &str) -> Vec<&str> {
    let is_timestamp = |part: &&str| part.parse().is_ok_and(|number: u64| number > 1 << 56);
    text.trim_end().split('"').filter(|part| !is_timestamp(part)).collect()
}

#[test]
fn the_readme_can_be_followed_from_top_to_bottom() {
    let readme = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../README.md");
    let steps = steps(&fs::read_to_string(readme).expect("the value is readable"));
    let server = Server::playground(&["--stores", "1"]);
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut compared = 0;
    for (command, expected) in steps {
        let script = format!("{TOOLS}{{ {command}\n}} 2>&1");
        let result = Command::new("sh")
            .args(["-c", &script])
            .current_dir(directory.path())
            .env("KIVA", env!("CARGO_BIN_EXE_kiva"))
            .env("SCHEDULERS", &server.address)
            .output()
            .expect("a shell");
        let output = String::from_utf8(result.stdout).expect("UTF-8 output");
        if result.status.code() == NOT_FOUND && std::env::var_os("CI").is_none() {
            continue;
        }
        assert!(result.status.success(), "{command}: {output}");
        assert_eq!(without_timestamps(&output), without_timestamps(&expected), "{command}");
        compared += 1;
    }
    assert!(compared > 5, "the README shows hardly anything");
}
