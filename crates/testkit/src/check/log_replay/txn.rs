//! Steps and outcome of one transaction, and the rules for them.

use std::collections::BTreeMap;
use std::fmt;

use kiva_base::{Key, Timestamp};

use super::write_op::apply;
use super::{ObservedFlashback, Replay, WriteOp, show};
use crate::check::Value;
use crate::check::commit_log::{Event, Version};

/// Attempt of a transaction, as its client observed it.
#[derive(Clone, Debug, Default)]
pub struct ObservedTxn {
    /// Timestamp of its snapshot, which only a transaction without writes may share with another.
    pub start_ts: Timestamp,
    /// Moment before the request for that timestamp; zero if it has another origin.
    pub begin: Event,
    /// True if all its reads are protected.
    pub is_serializable: bool,
    /// True if it keeps its writes on the stores, where a rollback takes them away.
    pub is_large: bool,
    /// True if it reads from leaders only.
    pub reads_from_leader: bool,
    /// Steps, each with its key and the moment of its end.
    pub steps: Vec<(Key, Step, Event)>,
    /// Key whose insert was refused because it exists, and the moment after that answer.
    pub duplicate: Option<(Key, Event)>,
    /// Answers to its commit, and to each settle.
    pub answers: Vec<Answer>,
    /// Keys by which a settle has found that it is not committed, with the moment after that.
    pub denied_by: Vec<(Key, Event)>,
    /// Moment after the first answer that it is committed.
    pub acknowledged: Option<Event>,
}

/// Step of a transaction on one key. A scan has one for each key that it passes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Step {
    /// Read without a lock.
    Read(Option<Value>),
    /// Read that locks the key.
    LockingRead(Option<Value>),
    /// Locking read that has left the key out: it may have been locked and found absent.
    Skipped,
    /// Write.
    Write(WriteOp),
    /// Put if the key is absent.
    Insert(Value),
    /// Check for conflicts without a write.
    Lock,
}

/// Outcome of a transaction, as a client is told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Answer {
    /// Committed, at this timestamp if it was told.
    Committed(Option<Timestamp>),
    /// Not committed, now or later.
    Failed,
}

/// Pessimistic lock of a key.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Locking {
    #[default]
    Unlocked,
    IfAbsent,
    Locked,
}

/// Use that a transaction has made of one key so far.
#[derive(Default)]
struct KeyUse<'t> {
    locking: Locking,
    ops: Vec<WriteOp>,
    /// True after a write or a [`Step::Lock`].
    is_written: bool,
    /// True if no other commit of the key may follow the snapshot.
    is_checked: bool,
    is_inserted: bool,
    /// Reads on which a commit rests.
    relied: Vec<ReliedRead<'t>>,
}

struct ReliedRead<'t> {
    value: Option<&'t Value>,
    /// Number of own operations before it.
    ops: usize,
    /// True if a later locking read may have found the key absent.
    is_outdated_by_absence: bool,
}

impl ObservedTxn {
    /// Returns true if it neither writes nor locks.
    pub fn is_read_only(&self) -> bool {
        self.steps.iter().all(|(_, step, _)| matches!(step, Step::Read(_)))
    }

    /// Returns the keys that are sure to get a put or a delete by its commit.
    pub fn written_keys(&self) -> Vec<Key> {
        let written = self.uses().into_iter().filter(|(_, it)| it.leaves_data());
        written.map(|(key, _)| key.clone()).collect()
    }

    pub(super) fn writes_data(&self) -> bool {
        self.uses().values().any(KeyUse::leaves_data)
    }

    pub(super) fn first_read_from_leader(&self, key: &Key, value: &Value) -> Option<Event> {
        let finds = |step: &Step| matches!(step, Step::Read(Some(found)) if found == value);
        let mut steps = self.steps.iter().filter(|_| self.reads_from_leader);
        steps.find(|(it, step, _)| it == key && finds(step)).map(|(.., event)| *event)
    }

    fn uses(&self) -> BTreeMap<&Key, KeyUse<'_>> {
        let mut uses: BTreeMap<_, KeyUse<'_>> = BTreeMap::new();
        for (key, step, _) in &self.steps {
            uses.entry(key).or_default().add(step, self.is_serializable);
        }
        uses
    }
}

impl<'t> KeyUse<'t> {
    fn add(&mut self, step: &'t Step, is_serializable: bool) {
        // Under snapshot isolation a write rests on the last read before it, and on all after it.
        let replaces_reads = !self.is_written && !is_serializable;
        match step {
            Step::Read(value) | Step::LockingRead(value) => {
                if matches!(step, Step::LockingRead(_)) {
                    self.locking = Locking::Locked;
                }
                if replaces_reads {
                    self.relied.clear();
                }
                let value = value.as_ref();
                let ops = self.ops.len();
                self.relied.push(ReliedRead { value, ops, is_outdated_by_absence: false });
            }
            Step::Skipped if self.locking == Locking::Locked => {}
            Step::Skipped => {
                self.locking = Locking::IfAbsent;
                for read in self.relied.iter_mut().filter(|_| replaces_reads) {
                    read.is_outdated_by_absence = true;
                }
            }
            Step::Write(op) => self.write(Some(op.clone())),
            Step::Insert(value) => {
                self.is_inserted |= self.ops.is_empty();
                self.write(Some(WriteOp::Put(value.clone())));
            }
            Step::Lock => self.write(None),
        }
    }

    fn write(&mut self, op: Option<WriteOp>) {
        let is_plain = matches!(op, None | Some(WriteOp::Put(_) | WriteOp::Delete));
        self.is_checked |= is_plain && self.locking == Locking::Unlocked;
        self.is_written = true;
        self.ops.extend(op);
    }

    /// Returns true if an insert was taken back. That is checked once, and may leave no record.
    fn is_mere_check(&self) -> bool {
        self.is_inserted && self.ops.last() == Some(&WriteOp::Delete)
    }

    fn leaves_data(&self) -> bool {
        !self.ops.is_empty() && !self.is_mere_check()
    }
}

fn gives(ops: &[WriteOp], before: Option<&Value>, after: Option<&Value>) -> bool {
    apply(ops, before, Timestamp::ZERO).is_some_and(|result| result.as_ref() == after)
}

impl Replay<'_> {
    pub(super) fn check_txn(&self, txn: &ObservedTxn) -> Result<(), String> {
        let versions = self.versions_of(txn.start_ts);
        let last_applied = versions.iter().map(|(_, it)| it.applied).max().unwrap_or(Event::MAX);
        let is_changed = |key| !self.bulk_states(key, txn.begin..last_applied).1.is_empty();
        // A calculated commit timestamp may lie at or above a flashback that follows it.
        let is_undercut = |it: &ObservedFlashback| {
            last_applied < it.prepared && self.commit_ts(txn) >= Some(it.commit_ts)
        };
        let is_disturbed = txn.steps.iter().any(|(key, ..)| is_changed(key))
            || self.flashbacks.iter().any(is_undercut);
        let is_whole = self.check_atomicity(txn).and(self.check_answers(txn));
        let commit_ts = self.commit_ts(txn).filter(|_| !is_disturbed && is_whole.is_ok());
        self.check_reads(txn, !txn.is_large || commit_ts.is_some())?;
        self.check_duplicate(txn)?;
        if !self.may_be_torn(txn) {
            is_whole?;
        }
        // A later commit is excused above, if a range deletion has removed the rollback record.
        let is_denied = |(key, at): &&(Key, Event)| {
            versions.iter().any(|(it, version)| *it == key && version.applied < *at)
        };
        if let Some((key, _)) = txn.denied_by.iter().find(is_denied) {
            return Err(format!("a settle by {} denies its commit there", key.escaped()));
        }
        let Some(commit_ts) = commit_ts else { return Ok(()) };
        // A transaction that is torn at a mere lock lacks no data, but has lost its hold on that
        // key.
        let has_lost_lock = |key: &Key| {
            self.flashbacks.iter().any(|it| (txn.begin..last_applied).contains(&it.prepared))
                && txn.steps.iter().any(|(it, step, _)| it == key && !matches!(step, Step::Read(_)))
                && versions.iter().all(|(it, _)| *it != key)
        };
        let uses = Vec::from_iter(txn.uses().into_iter().filter(|(key, _)| !has_lost_lock(key)));
        let check_after = |others_ts| {
            uses.iter().try_for_each(|(key, used)| {
                self.check_commit(txn, key, used, (commit_ts, last_applied), others_ts)
            })
        };
        // Commits may share a timestamp. One in a single phase precedes the later ones there. One
        // in two phases follows them all, because it validates its reads at that timestamp.
        check_after(commit_ts.prev())
            .or_else(|violation| check_after(commit_ts).map_err(|_| violation))
            .map_err(|violation| format!("the commit at {commit_ts} {violation}"))
    }

    /// Returns true if a lock or a record of the transaction may have been removed. That of the
    /// primary is needed until all others are committed, which can take any time.
    fn may_be_torn(&self, txn: &ObservedTxn) -> bool {
        let mut locked = txn.steps.iter().filter(|(_, step, _)| !matches!(step, Step::Read(_)));
        let commit_ts = self.commit_ts(txn).unwrap_or(Timestamp::MAX);
        locked.any(|(key, _, at)| self.keys[key].deletions.last() > Some(at))
            || self
                .flashbacks
                .iter()
                .any(|it| txn.start_ts < it.commit_ts && it.version < commit_ts)
    }

    fn check_reads(&self, txn: &ObservedTxn, has_own_writes: bool) -> Result<(), String> {
        let mut uses: BTreeMap<_, KeyUse<'_>> = BTreeMap::new();
        for (key, step, end) in &txn.steps {
            let used = uses.entry(key).or_default();
            used.add(step, txn.is_serializable);
            let (Step::Read(found) | Step::LockingRead(found)) = step else { continue };
            let mut stored = self.values_at(key, txn.start_ts, txn.begin..*end);
            if used.locking == Locking::IfAbsent {
                stored.push(None);
            } else if used.locking == Locking::Locked {
                let later = self.keys[key].versions.iter().filter(|it| it.commit_ts > txn.start_ts);
                stored.extend(later.filter_map(Version::value));
            }
            let is_right = stored.iter().any(|value| gives(&used.ops, *value, found.as_ref()));
            if !is_right && (has_own_writes || !used.is_written) {
                let stored = Vec::from_iter(stored.into_iter().map(show)).join(" or ");
                let versions = &self.keys[key].versions;
                let key = key.escaped();
                let found = show(found.as_ref());
                return Err(format!(
                    "a read has {key} = {found}, but the commits give {stored}\n{versions:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that a refused insert has met a value: its own, that of its snapshot, or a later one.
    fn check_duplicate(&self, txn: &ObservedTxn) -> Result<(), String> {
        let Some((key, end)) = &txn.duplicate else { return Ok(()) };
        let is_later = |it: &&Version| it.commit_ts > txn.start_ts && it.applied < *end;
        let mut stored = self.values_at(key, txn.start_ts, txn.begin..*end);
        stored.extend(self.keys[key].versions.iter().filter(is_later).filter_map(Version::value));
        let is_stored = stored.iter().any(Option::is_some);
        let mut exists = is_stored;
        for (_, step, _) in txn.steps.iter().filter(|(it, ..)| it == key) {
            match step {
                Step::Insert(_) if exists => return Ok(()),
                Step::Write(WriteOp::Delete) => exists = is_stored && self.may_be_torn(txn),
                Step::Insert(_) | Step::Write(_) => exists = true,
                _ => {}
            }
        }
        Err(format!("{} is refused as a duplicate, but no insert meets a value", key.escaped()))
    }

    pub(super) fn check_atomicity(&self, txn: &ObservedTxn) -> Result<(), String> {
        let versions = if txn.is_read_only() { &[] } else { self.versions_of(txn.start_ts) };
        let Some((_, first)) = versions.first() else { return Ok(()) };
        if let Some((_, other)) = versions.iter().find(|(_, it)| it.commit_ts != first.commit_ts) {
            return Err(format!("committed at {} and at {}", first.commit_ts, other.commit_ts));
        }
        let uses = txn.uses();
        let mut counts = BTreeMap::from_iter(uses.keys().map(|key| (*key, 0)));
        for (key, version) in versions {
            *counts.entry(*key).or_default() += usize::from(version.value().is_some());
        }
        for (key, count) in counts {
            let expected = match uses.get(key) {
                Some(used) if used.is_mere_check() => 0..=1,
                Some(used) if used.leaves_data() => 1..=1,
                _ => 0..=0,
            };
            if !expected.contains(&count) {
                return Err(format!("the commit has {count} versions of {}", key.escaped()));
            }
        }
        Ok(())
    }

    fn check_answers(&self, txn: &ObservedTxn) -> Result<(), String> {
        let actual = self.commit_ts(txn);
        let is_right = |answer: &Answer| match answer {
            Answer::Committed(None) => actual.is_some(),
            Answer::Committed(told) => actual == *told,
            Answer::Failed => actual.is_none(),
        };
        if txn.writes_data() && !txn.answers.iter().all(is_right) {
            return Err(format!("an answer is wrong: the commit timestamp is {actual:?}"));
        }
        Ok(())
    }

    /// Checks one key of a committed transaction against the value that the commits of others up to
    /// `others_ts` have left.
    fn check_commit(
        &self,
        txn: &ObservedTxn,
        key: &Key,
        used: &KeyUse<'_>,
        (commit_ts, applied): (Timestamp, Event),
        others_ts: Timestamp,
    ) -> Result<(), String> {
        let log = &self.keys[key];
        let is_own = |it: &Version| it.start_ts == txn.start_ts && it.commit_ts == commit_ts;
        let before = log.value_without(others_ts, applied, is_own);
        let name = key.escaped();
        let is_held = (used.is_written || used.locking == Locking::Locked) && !used.is_mere_check();
        for read in used.relied.iter().filter(|_| is_held || txn.is_serializable) {
            let is_excused = read.is_outdated_by_absence && before.is_none();
            if !gives(&used.ops[..read.ops], before, read.value) && !is_excused {
                let read = show(read.value);
                let before = show(before);
                return Err(format!("has read {name} = {read}, but follows {before}"));
            }
        }
        if !is_held {
            return Ok(());
        }
        if used.is_inserted && before.is_some() {
            return Err(format!("inserts {name} over {}", show(before)));
        }
        let first = if used.is_checked { txn.start_ts.next() } else { commit_ts };
        let others = log.surviving(applied).filter(|it| it.start_ts != txn.start_ts);
        let mut rivals = others.filter(|it| (first..=commit_ts).contains(&it.commit_ts));
        if let Some(rival) = rivals.find(|it| !it.is_import() && it.value().is_some()) {
            return Err(format!("ignores the commit of {name} at {}", rival.commit_ts));
        }
        let own = log.versions.iter().filter(|it| it.start_ts == txn.start_ts);
        match own.filter_map(Version::value).next() {
            Some(left) if apply(&used.ops, before, commit_ts) != Some(left.cloned()) => {
                Err(format!("turns {name} = {} into {}", show(before), show(left)))
            }
            _ => Ok(()),
        }
    }
}

impl fmt::Display for ObservedTxn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { start_ts, is_serializable, is_large, answers, .. } = self;
        let kind = match (is_serializable, is_large) {
            (true, _) => "serializable ",
            (_, true) => "large ",
            _ => "",
        };
        write!(f, "in the {kind}transaction {start_ts}, with the answers {answers:?}:")?;
        for (key, step, _) in &self.steps {
            write!(f, "\n    {} ", key.escaped())?;
            match step {
                Step::Read(value) => write!(f, "reads {}", show(value.as_ref()))?,
                Step::LockingRead(value) => write!(f, "locks {}", show(value.as_ref()))?,
                Step::Write(WriteOp::Put(value)) => write!(f, "puts {}", show(Some(value)))?,
                Step::Insert(value) => write!(f, "inserts {}", show(Some(value)))?,
                step => write!(f, "{step:?}")?,
            }
        }
        Ok(())
    }
}
