//! Damaged files that stay on the disk while some of their keys are lost.
//!
//! Most of such a file is intact, and an operator may need it if no replica has these keys.

use std::collections::BTreeSet;
use std::fs;

use kiva_base::IgnorePoison;

use super::FileStore;
use crate::tree::version::lost::LostSpans;

/// Ids of files.
#[derive(Default)]
pub(super) struct Quarantine {
    /// Files that a lost span names.
    named: BTreeSet<u64>,
    /// Those of them that no table and no reader uses.
    unused: BTreeSet<u64>,
}

impl FileStore {
    /// Keeps the files of these durable spans, and deletes those that were kept for others.
    pub(crate) fn quarantine(&self, lost: &LostSpans) {
        let mut quarantine = self.quarantine.lock().ignore_poison();
        quarantine.named = lost.all().iter().map(|it| it.file).collect();
        let unused = std::mem::take(&mut quarantine.unused);
        drop(quarantine);
        for id in unused {
            self.remove_unused(id);
        }
    }

    /// Deletes a file, or postpones that while it is in quarantine.
    pub(crate) fn remove_unused(&self, id: u64) {
        let mut quarantine = self.quarantine.lock().ignore_poison();
        if quarantine.named.contains(&id) {
            quarantine.unused.insert(id);
            return;
        }
        drop(quarantine);
        let path = self.path_of(id);
        if let Err(error) = self.io("remove", &path, || fs::remove_file(&path)) {
            tracing::warn!(%error, "an obsolete file stays until the next start");
        }
    }
}
