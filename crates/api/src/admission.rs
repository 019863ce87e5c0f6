//! Admission control: limits on in-flight commands and their memory, per class.
//!
//! A store that accepts every request answers all of them too late, and runs out of memory. Each
//! class of commands therefore has a limit, and further commands are rejected at once. A rejected
//! command was not executed, so the client may retry it. The limits are far above the capacity of a
//! store within a client timeout.
//!
//! The limits on memory are reached by a few large commands. So an admitted command can
//! [wait for memory](AdmissionPermit::wait_for_memory) instead, in order of arrival.
//!
//! | class | accumulates when |
//! |---|---|
//! | point reads | a region has lost its quorum, so no leader is confirmed, or values are large |
//! | long reads | threads are busy, or clients read their responses slowly |
//! | writes | many commands need the same keys, or the log is slow |
//! | transaction control | as for writes; separate, because other transactions wait for it |
//! | lock waits | many transactions need the same lock |
//!
//! Invariants:
//!
//! - A command that waits for memory holds no latches, so no other class waits for it.
//! - A lock wait does not count as a write, because the lock holder needs to write.
//!
//! A caller that disconnects releases its permit. Its proposals are still counted by the proposal
//! quota of `raftstore`. That quota exceeds the limit on writes here, so transaction control
//! commands always fit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use kiva_base::byte_queue::{ByteLimit, BytePermit, ByteQueue};
use kiva_base::{Clock, RegionError};

/// Most point reads in flight. They take microseconds, unless a region has no confirmed leader;
/// then they wait and take a few kilobytes each.
pub const POINT_READS_MAX: usize = 32 * 1024;

/// Most long reads in flight. A thread executes about a thousand per second, and most clients time
/// out after two seconds.
pub const LONG_READS_MAX: usize = 4 * 1024;

/// Most writes in flight. Each takes a few kilobytes in addition to its data.
pub const WRITES_MAX: usize = 32 * 1024;

/// Most transaction control commands in flight, more than well-behaved clients ever send.
pub const TXN_CONTROL_MAX: usize = 32 * 1024;

/// Most transactions that wait for locks. Deadlock detection may visit all of them.
pub const LOCK_WAITS_MAX: usize = 16 * 1024;

/// Class of commands that share a limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AdmissionClass {
    /// Reads a few keys on the thread of its connection. A large value counts as a long read.
    PointRead,
    /// Reads many keys. Its result counts until the client has received it.
    LongRead,
    /// Writes data. The size of its keys and values counts.
    Write,
    /// Ends or extends a transaction, or checks its status.
    TxnControl,
    /// Waits for the lock of another transaction.
    LockWait,
}

/// In-flight commands of one store or port. Clones share the state.
#[derive(Clone)]
pub struct Admission {
    shared: Arc<Shared>,
}

struct Shared {
    /// Usage by class.
    classes: [ClassUsage; 5],
    rejected: AtomicU64,
}

/// Usage and limits of one class. Counters are read and updated separately, so a few commands too
/// many may be admitted.
struct ClassUsage {
    name: &'static str,
    commands: AtomicUsize,
    commands_max: usize,
    memory: ByteQueue,
}

/// Permit of an admitted command, released on drop.
#[must_use = "a dropped permit admits no command"]
pub struct AdmissionPermit {
    shared: Arc<Shared>,
    class: AdmissionClass,
    memory: BytePermit,
    /// False for memory that belongs to no running command.
    is_command: bool,
}

impl Admission {
    /// Creates the limits from the memory for writes and for results of long reads. Point reads may
    /// take half as much as long reads.
    pub fn new(write_memory_max: usize, read_memory_max: usize) -> Self {
        let usage = |name, commands_max, bytes_max| ClassUsage {
            name,
            commands: AtomicUsize::new(0),
            commands_max,
            memory: ByteQueue::new(ByteLimit::Soft(bytes_max)),
        };
        let classes = [
            usage("point reads", POINT_READS_MAX, read_memory_max / 2),
            usage("long reads", LONG_READS_MAX, read_memory_max),
            usage("writes", WRITES_MAX, write_memory_max),
            usage("transaction control commands", TXN_CONTROL_MAX, usize::MAX),
            usage("lock waits", LOCK_WAITS_MAX, usize::MAX),
        ];
        Self { shared: Arc::new(Shared { classes, rejected: AtomicU64::new(0) }) }
    }

    /// Admits a command, unless too many of its class are in flight. The caller then waits for
    /// memory if the class is full.
    pub fn admit(&self, class: AdmissionClass) -> Result<AdmissionPermit, RegionError> {
        let permit = self.permit(class, true);
        let before = permit.usage().commands.fetch_add(1, Ordering::Relaxed);
        let usage = permit.usage();
        if before >= usage.commands_max {
            return Err(self.reject(format!("{before} {} are in flight", usage.name)));
        }
        Ok(permit)
    }

    /// Counts memory that belongs to no running command, such as an unsent response, regardless of
    /// the limits.
    pub fn track(&self, class: AdmissionClass, bytes: usize) -> AdmissionPermit {
        let mut permit = self.permit(class, false);
        permit.add(bytes);
        permit
    }

    fn permit(&self, class: AdmissionClass, is_command: bool) -> AdmissionPermit {
        AdmissionPermit {
            shared: self.shared.clone(),
            class,
            memory: BytePermit::default(),
            is_command,
        }
    }

    /// Counts a rejection by a limit of the caller, and returns its error.
    pub fn reject(&self, reason: String) -> RegionError {
        self.shared.reject(reason)
    }

    /// Returns the name of a class, in the plural.
    pub fn name(&self, class: AdmissionClass) -> &'static str {
        self.shared.classes[class as usize].name
    }

    /// Returns the memory that a class takes.
    pub fn bytes(&self, class: AdmissionClass) -> usize {
        self.shared.classes[class as usize].memory.used()
    }

    /// Returns the memory limit of a class.
    pub fn bytes_max(&self, class: AdmissionClass) -> usize {
        self.shared.classes[class as usize].memory.limit()
    }

    /// Returns true if the commands of a class have reached their memory limit.
    pub fn is_full(&self, class: AdmissionClass) -> bool {
        self.shared.classes[class as usize].is_full()
    }

    /// Returns the number of in-flight commands.
    pub fn in_flight(&self) -> usize {
        self.shared.classes.iter().map(|usage| usage.commands.load(Ordering::Relaxed)).sum()
    }

    /// Returns the number of rejected commands since the start.
    pub fn refused(&self) -> u64 {
        self.shared.rejected.load(Ordering::Relaxed)
    }
}

impl Shared {
    fn reject(&self, reason: String) -> RegionError {
        self.rejected.fetch_add(1, Ordering::Relaxed);
        RegionError::ServerIsBusy { reason }
    }
}

impl ClassUsage {
    fn is_full(&self) -> bool {
        self.memory.used() >= self.memory.limit()
    }
}

impl AdmissionPermit {
    /// Adds bytes to the command until it is answered.
    pub fn add(&mut self, bytes: usize) {
        if bytes > 0 {
            self.memory.merge(self.usage().memory.track(bytes));
        }
    }

    /// Returns true if the class has reached its memory limit.
    pub fn is_class_full(&self) -> bool {
        self.usage().is_full()
    }

    /// Queues the command until its class has memory, and then adds `bytes`. Rejects it if those
    /// that wait have as many bytes as the class may take, or if the queue stalls.
    pub async fn wait_for_memory(
        &mut self,
        bytes: usize,
        clock: &dyn Clock,
    ) -> Result<(), RegionError> {
        let ClassUsage { name, memory, .. } = self.usage();
        if let Some(waiting) = memory.full_backlog().filter(|_| bytes > 0) {
            return Err(self.shared.reject(format!("{waiting} bytes of {name} wait for memory")));
        }
        let taken = memory.take(bytes).unless_stalled(clock).await.ok_or_else(|| self.reject())?;
        self.memory.merge(taken);
        Ok(())
    }

    /// Counts a rejection for lack of memory, and returns its error.
    pub fn reject(&self) -> RegionError {
        let bytes = self.usage().memory.used();
        self.shared.reject(format!("{} take {bytes} bytes", self.usage().name))
    }

    fn usage(&self) -> &ClassUsage {
        &self.shared.classes[self.class as usize]
    }
}

impl Drop for AdmissionPermit {
    fn drop(&mut self) {
        if self.is_command {
            self.usage().commands.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_class_does_not_block_the_others() {
        let admission = Admission::new(100, 100);
        let all: Vec<_> = (0..WRITES_MAX).map(|_| admission.admit(AdmissionClass::Write)).collect();
        assert!(all.iter().all(Result::is_ok));
        let refused = admission.admit(AdmissionClass::Write).err().expect("there is no room");
        assert_eq!(refused.to_string(), "server is busy: 32768 writes are in flight");
        for class in [
            AdmissionClass::PointRead,
            AdmissionClass::LongRead,
            AdmissionClass::TxnControl,
            AdmissionClass::LockWait,
        ] {
            assert!(admission.admit(class).is_ok(), "{class:?}");
        }
        assert_eq!((admission.in_flight(), admission.refused()), (WRITES_MAX, 1));
        drop(all);
        assert_eq!(admission.in_flight(), 0);
        assert!(admission.admit(AdmissionClass::Write).is_ok());
    }

    #[test]
    fn every_class_has_a_limit() {
        let admission = Admission::new(100, 100);
        for (class, most) in [
            (AdmissionClass::PointRead, POINT_READS_MAX),
            (AdmissionClass::LongRead, LONG_READS_MAX),
            (AdmissionClass::TxnControl, TXN_CONTROL_MAX),
            (AdmissionClass::LockWait, LOCK_WAITS_MAX),
        ] {
            let all: Vec<_> = (0..most).map(|_| admission.admit(class)).collect();
            assert!(all.iter().all(Result::is_ok), "{class:?}");
            assert!(admission.admit(class).is_err(), "{class:?}");
        }
    }

    #[test]
    fn bytes_are_counted_until_the_response() {
        let admission = Admission::new(100, 100);
        let [mut large, next] =
            [(); 2].map(|()| admission.admit(AdmissionClass::Write).expect("room"));
        large.add(1_000);
        assert!(next.is_class_full());
        assert_eq!(next.reject().to_string(), "server is busy: writes take 1000 bytes");
        drop(large);
        assert!(!next.is_class_full());

        let mut reads = [(); 2].map(|()| admission.admit(AdmissionClass::LongRead).expect("room"));
        reads[0].add(100);
        assert!(reads[1].is_class_full());
        let [first, second] = reads;
        drop(first);
        assert!(!second.is_class_full());
    }
}
