//! Behaviour of placement as readable scripts, in `tests/scripts` with one directory per topic. The
//! commands are documented in the runner.

use std::path::Path;

use crate::support;

#[test]
fn scripts() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/scripts");
    kiva_testkit::script::run_directory(&directory, support::runner::Runner::new);
}
