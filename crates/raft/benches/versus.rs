//! Comparison with the crate `raft`: cost of a committed proposal.
//!
//! ```sh
//! cargo bench -p kiva-raft --bench versus
//! ```
//!
//! The comparison is the program in `versus/`, a separate workspace, so that builds and tests of
//! this crate do not compile the other library. This benchmark builds and runs it, which takes
//! some minutes.

use std::path::Path;
use std::process::{Command, ExitCode};

fn main() -> ExitCode {
    // Without this flag, `cargo test` only checks that the benchmark starts.
    if !std::env::args().any(|argument| argument == "--bench") {
        return ExitCode::SUCCESS;
    }
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR")).join("benches/versus/Cargo.toml");
    let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".into());
    // The whole workspace is built first, because one of its programs starts the other.
    let steps: [&[&str]; 2] = [&["build"], &["run", "--quiet", "--bin", "versus"]];
    for step in steps {
        let status = Command::new(&cargo)
            .args(step)
            .args(["--release", "--locked", "--manifest-path"])
            .arg(&manifest)
            .status();
        if !status.is_ok_and(|status| status.success()) {
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}
