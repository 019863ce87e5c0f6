//! Super versions: memtables and tables that belong together.
//!
//! A reader sees every operation below a sequence number, in one super version. Both are taken
//! together, because the tables of a later one may have operations above that number.
//!
//! ```text
//! write        new sequence number, same super version: it shares the active memtable
//! seal         super version with another active memtable
//! flush        super version with fewer memtables and more tables
//! compaction   super version with other tables
//! ```

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use kiva_base::IgnorePoison;

use crate::tree::SeqNo;
use crate::tree::files::FileStore;
use crate::tree::sharded::Sharded;
use crate::tree::version::TreeVersion;
use crate::tree::write::memtable::Memtable;

/// A consistent set of memtables and tables.
pub(crate) struct SuperVersion {
    /// The active memtable, and then the sealed ones, newest first.
    pub(crate) memtables: Vec<Arc<Memtable>>,
    pub(crate) version: Arc<TreeVersion>,
    pub(crate) store: Arc<FileStore>,
    pub(crate) is_replaced: AtomicBool,
}

impl SuperVersion {
    pub(crate) fn is_outdated(&self) -> bool {
        self.is_replaced.load(Ordering::Relaxed)
    }
}

/// Reference to a super version with a reference count of its own, for the readers of one thread.
pub(crate) type LocalVersion = Arc<Arc<SuperVersion>>;

/// The latest super version and sequence number.
pub(crate) struct CurrentView {
    /// Each lock is held for a few instructions.
    shards: Sharded<Mutex<LocalVersion>>,
    /// All operations below it are in the current super version.
    pub(crate) visible: AtomicU64,
}

impl CurrentView {
    pub(crate) fn new(first: SuperVersion, visible: SeqNo) -> Self {
        let first = Arc::new(first);
        Self { shards: Sharded::new(|| Arc::new(first.clone()).into()), visible: visible.into() }
    }

    pub(crate) fn get(&self) -> (LocalVersion, SeqNo) {
        // The number is read under the lock. After a seal it could otherwise include writes to a
        // memtable that this super version lacks.
        let shard = self.shards.local().lock().ignore_poison();
        (shard.clone(), self.visible.load(Ordering::Acquire))
    }

    pub(crate) fn current(&self) -> LocalVersion {
        self.get().0
    }

    /// Changes the super version for all threads at once, and returns the former one.
    #[must_use]
    pub(crate) fn update(&self, change: impl FnOnce(&mut SuperVersion)) -> Arc<SuperVersion> {
        // All are locked together, or one thread could write to a new memtable that the readers of
        // another do not have yet.
        let mut shards = Vec::from_iter(self.shards.iter().map(|it| it.lock().ignore_poison()));
        let former = Arc::clone(&**shards[0]);
        let mut next = SuperVersion {
            memtables: former.memtables.clone(),
            version: former.version.clone(),
            store: former.store.clone(),
            is_replaced: false.into(),
        };
        change(&mut next);
        let next = Arc::new(next);
        former.is_replaced.store(true, Ordering::Relaxed);
        for shard in &mut shards {
            **shard = Arc::new(next.clone());
        }
        former
    }
}
