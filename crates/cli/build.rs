//! Finds the commit that `kiva --version` prints.

use std::path::Path;
use std::process::Command;

fn main() {
    let commit = git("rev-parse --short=8 HEAD").unwrap_or_else(|| "unknown".into());
    println!("cargo::rustc-env=BUILD_COMMIT={commit}");

    println!("cargo::rerun-if-changed=build.rs");
    // A packed branch has no file, but its next commit changes the reflog.
    let branch = git("symbolic-ref HEAD");
    for name in ["HEAD", "logs/HEAD"].into_iter().chain(branch.as_deref()) {
        // A missing file would count as changed in every build.
        let path = git(&format!("rev-parse --git-path {name}"));
        if let Some(path) = path.filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
}

/// Names the repository, so that sources which were unpacked in another one do not get its commit.
fn git(line: &str) -> Option<String> {
    let output = Command::new("git").arg("--git-dir=../../.git").args(line.split(' ')).output();
    let output = output.ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
