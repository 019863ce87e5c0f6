//! Record of the commit at which each step has last passed: one small file per step.
//!
//! It is kept in git's folder, which outlives the builds.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

/// Last success of a step.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Pass {
    pub(super) commit: String,
    pub(super) seconds: u64,
}

/// Record of one checkout.
pub(super) struct PassRecord {
    root: PathBuf,
    folder: PathBuf,
}

impl PassRecord {
    pub(super) fn open(root: &Path) -> Result<Self> {
        let folder = root.join(git(root, "rev-parse --git-common-dir")?).join("kiva-ci");
        Ok(Self { root: root.to_owned(), folder })
    }

    /// Returns the commit of the checkout; `None` if its files differ from it.
    pub(super) fn clean_commit(&self) -> Result<Option<String>> {
        let is_clean = git(&self.root, "--no-optional-locks status --porcelain")?.is_empty();
        is_clean.then(|| git(&self.root, "rev-parse HEAD")).transpose()
    }

    pub(super) fn last_pass(&self, step: &str) -> Option<Pass> {
        let text = fs::read_to_string(self.folder.join(step)).ok()?;
        let (commit, seconds) = text.trim().split_once(' ')?;
        Some(Pass { commit: commit.into(), seconds: seconds.parse().ok()? })
    }

    pub(super) fn has_passed(&self, step: &str, commit: &str) -> bool {
        self.last_pass(step).is_some_and(|pass| pass.commit == commit)
    }

    /// Records a success, unless the checkout has changed meanwhile.
    pub(super) fn on_pass(&self, step: &str, Pass { commit, seconds }: Pass) -> Result<()> {
        if self.clean_commit()?.as_ref() == Some(&commit) {
            fs::create_dir_all(&self.folder)?;
            fs::write(self.folder.join(step), format!("{commit} {seconds}\n"))?;
        }
        Ok(())
    }

    /// Forgets a success at the same commit, which was luck.
    pub(super) fn on_failure(&self, step: &str, commit: &str) -> Result<()> {
        if self.has_passed(step, commit) {
            fs::remove_file(self.folder.join(step))?;
        }
        Ok(())
    }
}

fn git(root: &Path, line: &str) -> Result<String> {
    let output = kiva_launcher::output(Command::new("git").args(line.split(' ')).current_dir(root));
    Ok(output?.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pass_counts_only_for_the_unchanged_commit_and_until_it_fails_there() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        git(root, "init").unwrap();
        let record = PassRecord::open(root).unwrap();
        let commit = || {
            let identity = "-c user.name=a -c user.email=a@example.com -c commit.gpgsign=false";
            git(root, "add .").unwrap();
            git(root, &format!("{identity} commit --allow-empty -m change")).unwrap();
            record.clean_commit().unwrap().unwrap()
        };
        let pass = |commit: &str| Pass { commit: commit.into(), seconds: 7 };

        let first = commit();
        record.on_pass("fmt", pass(&first)).unwrap();
        fs::write(root.join("edited"), "").unwrap();
        record.on_pass("tidy", pass(&first)).unwrap();
        assert!(record.has_passed("fmt", &first) && !record.has_passed("tidy", &first));

        let second = commit();
        assert!(!record.has_passed("fmt", &second));
        record.on_failure("fmt", &second).unwrap();
        assert_eq!(record.last_pass("fmt"), Some(pass(&first)));
        record.on_failure("fmt", &first).unwrap();
        assert_eq!(record.last_pass("fmt"), None);
    }
}
