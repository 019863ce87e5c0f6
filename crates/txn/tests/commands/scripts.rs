//! Runs the scripts in `tests/scripts`, one directory for each topic. The script runner documents
//! their commands.

use std::path::Path;

use crate::support;

#[test]
fn scripts() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    kiva_testkit::script::run_directory(&directory, support::runner::Runner::new);
}
