//! Commands of the transaction scripts. Each runs one rule on a snapshot of a memory engine, prints
//! the changes of its batch, applies it, and prints the reply.
//!
//! Keys and values are text in the format of `kiva_testkit::script`, timestamps are numbers.
//! Mutations are written as follows:
//!
//! | script | mutation |
//! |---|---|
//! | `a=1` | put |
//! | `delete/a` | delete |
//! | `lock/a` | lock only |
//! | `shared/a` | shared lock only |
//! | `insert/a=1` | put that must not overwrite |
//! | `absent/a` | check that there is no value |

use std::num::NonZeroU64;

use bytes::Bytes;
use goldenscript::Argument;
use kiva_base::api_version::{ApiVersion, KeyMode};
use kiva_base::error::{Assertion, KeyError, LockKind};
use kiva_base::{ClusterVersion, Key, KeyRange, Timestamp};
use kiva_engine::memory::MemoryEngine;
use kiva_engine::{Cf, Engine, Order, WriteBatch};
use kiva_testkit::script::{self, Arguments, ScriptError};
use kiva_txn::lock::Lock;
use kiva_txn::reader::MvccReader;
use kiva_txn::write::{Write, WriteKind};
use kiva_txn::writer::MvccWriter;
use kiva_txn::*;

use super::print;

/// Memory engine on which a script runs.
pub(crate) struct Runner {
    engine: MemoryEngine,
    bounds: RollbackBounds,
}

impl goldenscript::Runner for Runner {
    type Command = goldenscript::Command;

    fn run(
        &mut self,
        command: &goldenscript::Command,
        _context: &goldenscript::Context,
    ) -> Result<String, ScriptError> {
        let args = Arguments::of(command);
        match command.name.as_str() {
            "get" => self.get(args),
            "batch_get" => self.batch_get(args),
            "scan" => self.scan(args),
            "prewrite" => self.prewrite(args),
            "commit" => self.commit(args),
            "txn" => self.txn(args),
            "pessimistic_lock" => self.pessimistic_lock(args),
            "pessimistic_rollback" => self.pessimistic_rollback(args),
            "rollback" => self.rollback(args),
            "check_status" => self.check_status(args),
            "check_secondaries" => self.check_secondaries(args),
            "resolve" => self.resolve(args),
            "heartbeat" => self.heartbeat(args),
            "buffer_batch_get" => self.buffer_batch_get(args),
            "find_key_by_start_ts" => self.find_key_by_start_ts(args),
            "scan_lock" => self.scan_lock(args),
            "cleanup" => self.cleanup(args),
            "gc" => self.gc(args),
            "cluster" => self.cluster(args),
            "get_lock" => self.get_lock(args),
            "current_write" => self.current_write(args),
            "most_recent" => self.most_recent(args),
            "put_lock" => self.put_lock(args),
            "put_write" => self.put_write(args),
            "corrupt" => self.corrupt(args),
            "dump" => self.dump(args),
            name => Err(format!("unknown command {name}").into()),
        }
    }
}

impl Runner {
    pub(crate) fn new() -> Self {
        Self { engine: MemoryEngine::new(), bounds: RollbackBounds::default() }
    }

    /// get KEY ts=TS [isolation=rc|rc_check_ts] [resolved=TS,…] [committed=TS,…]
    fn get(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let request =
            Get { key: script::parse_key(args.next("a key")?)?, version: args.timestamp("ts")? };
        let rules = read_rules(&mut args)?;
        args.finish()?;
        Ok(match get(&*self.engine.snapshot(), &request, &rules)? {
            Ok(Some(found)) => format!("{} = {}", print::key(&request.key), print::value(&found)),
            Ok(None) => format!("{} not found", print::key(&request.key)),
            Err(error) => print::key_error(&error),
        })
    }

    /// batch_get KEY… ts=TS [commit_ts=true: prints commit timestamps], with the options of get
    fn batch_get(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let prints_commit_ts = args.flag("commit_ts")?;
        let version = args.timestamp("ts")?;
        let rules = read_rules(&mut args)?;
        let request = BatchGet { keys: args.rest_keys()?, version };
        Ok(pairs(batch_get(&*self.engine.snapshot(), &request, &rules)?, prints_commit_ts))
    }

    /// scan ts=TS [from=KEY] [to=KEY] [limit=N] [reverse=true] [key_only=true] [sample_step=N],
    /// with the options of get. `from` is the lower bound in both orders.
    fn scan(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let (start, end) = bounds(&mut args)?;
        let request = Scan {
            start,
            end,
            order: if args.flag("reverse")? { Order::Reverse } else { Order::Forward },
            limit: args.number_or("limit", usize::MAX)?,
            version: args.timestamp("ts")?,
            key_only: args.flag("key_only")?,
            sample_step: args.number_or("sample_step", 0)?,
        };
        let rules = read_rules(&mut args)?;
        args.finish()?;
        super::stream::assert_stream_agrees(&*self.engine.snapshot(), &request, &rules);
        Ok(pairs(scan(&*self.engine.snapshot(), &request, &KeyRange::ALL, &rules)?, false))
    }

    /// cluster version=N: sets the cluster version of later rollbacks
    fn cluster(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        self.bounds.version = ClusterVersion(args.required("version")?.parse()?);
        args.finish()?;
        Ok(String::new())
    }

    /// gc safe_point=TS [from=KEY] [to=KEY]: runs garbage collection to the end of the range; a
    /// batch with many records prints only their number
    fn gc(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let safe_point = args.timestamp("safe_point")?;
        let mut remaining = Some(range(&mut args)?.into());
        args.finish()?;
        self.bounds.gc_watermark = self.bounds.gc_watermark.max(safe_point);
        let mut lines = String::new();
        let mut has_future_garbage = false;
        while let Some(cursor) = remaining {
            let gc_batch = gc::gc_range(&*self.engine.snapshot(), &cursor, safe_point)?;
            self.engine.write(&gc_batch.batch)?;
            lines += &match gc_batch.records {
                0..20 => print::batch(&gc_batch.batch),
                many => format!("- {many} records\n"),
            };
            has_future_garbage |= gc_batch.has_future_garbage;
            remaining = gc_batch.remaining;
        }
        Ok(lines + if has_future_garbage { "has future garbage\n" } else { "" })
    }

    /// prewrite MUTATION… start_ts=TS [primary=KEY, else the first key] [ttl=MS] [txn_size=N]
    /// [min_commit_ts=TS] [exists=KEY,…] [absent=KEY,…] [assertions=off|fast|strict]
    /// [skip_constraint_check=true] [for_update_ts=TS] [check=pessimistic|constraint] [expected=TS]
    /// [mode=async|one_phase] [secondaries=KEY,…] [max_ts=TS] [max_commit_ts=TS]
    /// [generation=N, of a large transaction].
    ///
    /// `check` and `expected` are those of every key.
    fn prewrite(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let primary: Option<Key> = args.text("primary").map(script::parse_key).transpose()?;
        let exists: Vec<Key> = args.keys("exists")?;
        let absent: Vec<Key> = args.keys("absent")?;
        let mut request = Prewrite {
            start_ts: args.timestamp("start_ts")?,
            lock_ttl_ms: args.number_or("ttl", 3_000)?,
            txn_size: args.number_or("txn_size", 0)?,
            min_commit_ts: args.timestamp_or("min_commit_ts", Timestamp::ZERO)?,
            assertion_level: match args.text("assertions") {
                None | Some("off") => AssertionLevel::Off,
                Some("fast") => AssertionLevel::Fast,
                Some("strict") => AssertionLevel::Strict,
                Some(level) => return Err(format!("unknown level {level}").into()),
            },
            skip_constraint_check: args.flag("skip_constraint_check")?,
            for_update_ts: args.timestamp_or("for_update_ts", Timestamp::ZERO)?,
            max_commit_ts: args.timestamp_or("max_commit_ts", Timestamp::ZERO)?,
            ..Prewrite::default()
        };
        let secondaries = args.keys("secondaries")?;
        let generation = NonZeroU64::new(args.number_or("generation", 0)?);
        request.mode = match args.text("mode") {
            None => {
                generation.map_or(CommitMode::TwoPhases, |it| CommitMode::Large { generation: it })
            }
            Some("async") => CommitMode::Async { secondaries },
            Some("one_phase") => CommitMode::OnePhase,
            Some(mode) => return Err(format!("unknown mode {mode}").into()),
        };
        let max_ts = args.timestamp_or("max_ts", Timestamp::ZERO)?;
        let check = match args.text("check") {
            None => PessimisticAction::Skip,
            Some("pessimistic") => PessimisticAction::PessimisticCheck,
            Some("constraint") => PessimisticAction::ConstraintCheck,
            Some(check) => return Err(format!("unknown check {check}").into()),
        };
        let expected = args.timestamp_or("expected", Timestamp::ZERO)?;
        request.mutations = args.rest().map(mutation).collect::<Result<_, _>>()?;
        request.pessimistic_actions = vec![check; request.mutations.len()];
        if !expected.is_zero() {
            request.expected_for_update =
                (0..request.mutations.len()).map(|position| (position, expected)).collect();
        }
        for mutation in &mut request.mutations {
            if exists.contains(&mutation.key) {
                mutation.assertion = Assertion::Exist;
            } else if absent.contains(&mutation.key) {
                mutation.assertion = Assertion::NotExist;
            }
        }
        let first = request.mutations.first().map(|first| first.key.clone());
        request.primary = primary.or(first).unwrap_or_default();
        let outcome =
            prewrite_with(&*self.engine.snapshot(), &request, super::rules_of(&request, max_ts))?;
        Ok(self.apply(&outcome.batch)?
            + &match outcome.reply {
                Ok(reply) if reply == PrewriteReply::default() => "ok".into(),
                Ok(reply) if !reply.one_pc_commit_ts.is_zero() => {
                    format!("committed {}", print::ts(reply.one_pc_commit_ts))
                }
                Ok(reply) => format!("ok min_commit_ts={}", reply.min_commit_ts),
                Err(errors) => {
                    let lines: Vec<_> = errors.iter().map(print::key_error).collect();
                    lines.join("\n")
                }
            })
    }

    /// commit KEY… start_ts=TS commit_ts=TS
    fn commit(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let request = Commit {
            start_ts: args.timestamp("start_ts")?,
            commit_ts: args.timestamp("commit_ts")?,
            keys: args.rest_keys()?,
        };
        let outcome = commit(&*self.engine.snapshot(), &request)?;
        self.finish(outcome, |ts| format!("committed {}", print::ts(ts)))
    }

    /// txn MUTATION… start_ts=TS commit_ts=TS: a prewrite and the commit of the same keys
    fn txn(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let start_ts = args.timestamp("start_ts")?;
        let commit_ts = args.timestamp("commit_ts")?;
        let mutations = args.rest().map(mutation).collect::<Result<Vec<_>, _>>()?;
        let keys: Vec<Key> = mutations.iter().map(|m| m.key.clone()).collect();
        let request = Prewrite {
            primary: keys.first().cloned().unwrap_or_default(),
            mutations,
            start_ts,
            lock_ttl_ms: 3_000,
            ..Prewrite::default()
        };
        let outcome = prewrite(&*self.engine.snapshot(), &request, Timestamp::ZERO)?;
        self.engine.write(&outcome.batch)?;
        if let Err(errors) = outcome.reply {
            return Err(print::key_error(&errors[0]).into());
        }
        let request = Commit { keys, start_ts, commit_ts };
        let outcome = commit(&*self.engine.snapshot(), &request)?;
        self.engine.write(&outcome.batch)?;
        outcome
            .reply
            .map(|ts| format!("committed {}", print::ts(ts)))
            .map_err(|error| print::key_error(&error).into())
    }

    /// pessimistic_lock KEY… start_ts=TS [for_update_ts=TS, else start_ts] [primary=KEY, else the
    /// first] [ttl=MS] [absent=KEY,…] [values=true] [existence=true] [only_existing=true]
    /// [forced=true] [shared=true]
    fn pessimistic_lock(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let start_ts = args.timestamp("start_ts")?;
        let primary: Option<Key> = args.text("primary").map(script::parse_key).transpose()?;
        let absent: Vec<Key> = args.keys("absent")?;
        let mut request = PessimisticLock {
            start_ts,
            ttl_ms: args.number_or("ttl", 3_000)?,
            for_update_ts: args.timestamp_or("for_update_ts", start_ts)?,
            returns_values: args.flag("values")?,
            checks_existence: args.flag("existence")?,
            locks_only_existing: args.flag("only_existing")?,
            is_forced: args.flag("forced")?,
            is_shared: args.flag("shared")?,
            ..PessimisticLock::default()
        };
        let keys: Vec<Key> = args.rest_keys()?;
        request.primary = primary.or(keys.first().cloned()).unwrap_or_default();
        request.keys = (keys.into_iter())
            .map(|key| {
                if absent.contains(&key) {
                    (key, Assertion::NotExist)
                } else {
                    (key, Assertion::None)
                }
            })
            .collect();
        let prints_keys = request.returns_values || request.checks_existence || request.is_forced;
        let outcome = pessimistic_lock(&*self.engine.snapshot(), &request, usize::MAX)?;
        self.finish(outcome, |found| {
            if prints_keys {
                found.iter().map(locked_key).collect::<Vec<_>>().join("\n")
            } else {
                "ok".into()
            }
        })
    }

    /// pessimistic_rollback KEY… start_ts=TS [for_update_ts=TS, else start_ts]
    fn pessimistic_rollback(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let start_ts = args.timestamp("start_ts")?;
        let request = PessimisticRollback {
            start_ts,
            for_update_ts: args.timestamp_or("for_update_ts", start_ts)?,
            keys: args.rest_keys()?,
        };
        let outcome = pessimistic_rollback(&*self.engine.snapshot(), &request)?;
        self.finish(outcome, |()| "ok".into())
    }

    /// rollback KEY… start_ts=TS
    fn rollback(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let request = Rollback { start_ts: args.timestamp("start_ts")?, keys: args.rest_keys()? };
        let outcome = rollback(&*self.engine.snapshot(), &request, self.bounds)?;
        self.finish(outcome, |()| "ok".into())
    }

    /// check_status KEY start_ts=TS [caller=TS, else 0] [now=TS, else 0]
    /// [rollback_if_not_exist=true] [force_sync_commit=true] [resolving_pessimistic_lock=true]
    /// [verify_is_primary=false]
    fn check_status(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let request = CheckStatus {
            primary: script::parse_key(args.next("a key")?)?,
            lock_ts: args.timestamp("start_ts")?,
            caller_start_ts: args.timestamp_or("caller", Timestamp::ZERO)?,
            current_ts: args.timestamp_or("now", Timestamp::ZERO)?,
            rollback_if_not_exist: args.flag("rollback_if_not_exist")?,
            force_sync_commit: args.flag("force_sync_commit")?,
            resolving_pessimistic_lock: args.flag("resolving_pessimistic_lock")?,
            verify_is_primary: args.number_or("verify_is_primary", true)?,
        };
        args.finish()?;
        let outcome = check_status(&*self.engine.snapshot(), &request, self.bounds)?;
        self.finish(outcome, |status| match status {
            TxnStatus::RolledBack { action } => format!("rolled back, action {action:?}"),
            TxnStatus::Committed { commit_ts } => format!("committed {}", print::ts(commit_ts)),
            TxnStatus::Alive { lock, action } => {
                format!("alive {}, action {action:?}", print::lock_info(&lock))
            }
        })
    }

    /// check_secondaries KEY… start_ts=TS
    fn check_secondaries(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let start_ts = args.timestamp("start_ts")?;
        let request = CheckSecondaries { start_ts, keys: args.rest_keys()? };
        let outcome = check_secondaries(&*self.engine.snapshot(), &request, self.bounds)?;
        self.finish(outcome, |found| match found {
            Secondaries::Locked(locks) => {
                let locks: Vec<_> = locks.iter().map(print::lock_info).collect();
                format!("all locked\n{}", locks.join("\n"))
            }
            Secondaries::Committed { commit_ts } => format!("committed {}", print::ts(commit_ts)),
            Secondaries::RolledBack => "rolled back".into(),
        })
    }

    /// resolve KEY… start_ts=TS commit_ts=TS (0: roll back): the named keys;
    /// resolve start_ts=TS commit_ts=TS, or resolve txns=START:COMMIT,…: a whole region, in steps
    fn resolve(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let mut decisions = Vec::new();
        if let Some(list) = args.text("txns") {
            for txn in list.split(',') {
                let (start_ts, commit_ts) = txn.split_once(':').ok_or("START:COMMIT expected")?;
                decisions.push((
                    script::parse_timestamp(start_ts)?,
                    TxnDecision::from_commit_version(script::parse_timestamp(commit_ts)?),
                ));
            }
        } else {
            decisions.push((
                args.timestamp("start_ts")?,
                TxnDecision::from_commit_version(args.timestamp("commit_ts")?),
            ));
        }
        let keys = args.rest_keys()?;
        if let [(start_ts, decision)] = decisions[..]
            && !keys.is_empty()
        {
            let request = Resolve::for_txn(start_ts, decision, keys);
            let outcome = resolve(&*self.engine.snapshot(), &request, self.bounds)?;
            return self.finish(outcome, |()| "ok".into());
        }
        let mut output = String::new();
        let mut remaining = Some(KeyRange::ALL);
        while let Some(range) = remaining {
            let request = FindLocks { decisions: decisions.iter().copied().collect(), range };
            let found = match find_locks(&*self.engine.snapshot(), &request)? {
                Ok(found) => found,
                Err(error) => return Ok(output + &print::key_error(&error)),
            };
            let outcome = resolve(&*self.engine.snapshot(), &found.resolve, self.bounds)?;
            output += &self.apply(&outcome.batch)?;
            if let Err(error) = outcome.reply {
                return Ok(output + &print::key_error(&error));
            }
            remaining = found.remaining;
        }
        Ok(output + "ok")
    }

    /// heartbeat KEY start_ts=TS ttl=MS [min_commit_ts=TS]
    fn heartbeat(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let request = Heartbeat {
            primary: script::parse_key(args.next("a key")?)?,
            start_ts: args.timestamp("start_ts")?,
            advise_ttl_ms: args.number_or("ttl", 0)?,
            min_commit_ts: args.timestamp_or("min_commit_ts", Timestamp::ZERO)?,
        };
        args.finish()?;
        let outcome = heartbeat(&*self.engine.snapshot(), &request)?;
        self.finish(outcome, |ttl_ms| format!("ttl={ttl_ms}"))
    }

    /// buffer_batch_get KEY… start_ts=TS
    fn buffer_batch_get(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let start_ts = args.timestamp("start_ts")?;
        let request = BufferBatchGet { start_ts, keys: args.rest_keys()? };
        Ok(match buffer_batch_get(&*self.engine.snapshot(), &request, usize::MAX)? {
            Ok(writes) => or_nothing(
                (writes.iter())
                    .map(|(key, value)| match value {
                        Some(value) => format!("{} = {}", print::key(key), print::value(value)),
                        None => format!("{} deleted", print::key(key)),
                    })
                    .collect(),
            ),
            Err(error) => print::key_error(&error),
        })
    }

    /// find_key_by_start_ts start_ts=TS [from=KEY] [to=KEY]
    fn find_key_by_start_ts(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let request =
            MvccByStartTs { start_ts: args.timestamp("start_ts")?, range: range(&mut args)? };
        args.finish()?;
        let found = find_key_by_start_ts(&*self.engine.snapshot(), &request)?;
        Ok(found.as_ref().map_or_else(|| "nothing".into(), print::key))
    }

    /// scan_lock max=TS [from=KEY] [to=KEY] [limit=N]
    fn scan_lock(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let (start, end) = bounds(&mut args)?;
        let request = ScanLock {
            max_version: args.timestamp("max")?,
            start,
            end,
            limit: args.number_or("limit", usize::MAX)?,
        };
        args.finish()?;
        let locks = scan_lock(&*self.engine.snapshot(), &request, &KeyRange::ALL)?;
        let lines: Vec<_> = locks.iter().map(print::lock_info).collect();
        Ok(or_nothing(lines))
    }

    /// cleanup KEY start_ts=TS [now=TS, else 0: also removes a live lock]
    fn cleanup(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let request = Cleanup {
            key: script::parse_key(args.next("a key")?)?,
            start_ts: args.timestamp("start_ts")?,
            current_ts: args.timestamp_or("now", Timestamp::ZERO)?,
        };
        args.finish()?;
        let outcome = cleanup(&*self.engine.snapshot(), &request, self.bounds)?;
        self.finish(outcome, |commit_ts| match commit_ts {
            Some(ts) => format!("committed {}", print::ts(ts)),
            None => "rolled back".into(),
        })
    }

    /// get_lock KEY: the lock, as the reader finds it
    fn get_lock(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let key = script::parse_key(args.next("a key")?)?;
        args.finish()?;
        let view = self.engine.snapshot();
        let lock = MvccReader::new(&*view).lock(&key.encode())?;
        Ok(lock.map_or("none".into(), |lock| print::lock(&lock)))
    }

    /// current_write KEY start_ts=TS: the record of this transaction on the key
    fn current_write(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let key = script::parse_key(args.next("a key")?)?;
        let start_ts = args.timestamp("start_ts")?;
        args.finish()?;
        let view = self.engine.snapshot();
        let record = MvccReader::new(&*view).own_record(&key.encode(), start_ts)?;
        Ok(format!("{record:?}"))
    }

    /// most_recent KEY: the newest record of any kind
    fn most_recent(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let key = script::parse_key(args.next("a key")?)?;
        args.finish()?;
        let view = self.engine.snapshot();
        let newest = MvccReader::new(&*view).newest_record(&key.encode())?;
        Ok(newest.map_or("none".into(), |(commit_ts, write)| {
            format!("{} = {}", print::ts(commit_ts), print::write(&write))
        }))
    }

    /// put_lock KEY [kind=put|delete|lock|pessimistic] start_ts=TS [primary=KEY, else KEY]
    /// [ttl=MS] [min_commit_ts=TS] [async_commit=KEY,…] [value=VALUE]: straight into the engine
    fn put_lock(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let key = script::parse_key(args.next("a key")?)?;
        let secondaries: Vec<Key> = args.keys("async_commit")?;
        let kind = match args.text("kind") {
            None | Some("put") => LockKind::Put,
            Some("delete") => LockKind::Delete,
            Some("lock") => LockKind::Lock,
            Some("pessimistic") => LockKind::Pessimistic,
            Some(kind) => return Err(format!("unknown kind {kind}").into()),
        };
        let value = script::parse_bytes(args.text("value").unwrap_or_default())?;
        let lock = Lock {
            short_value: (kind == LockKind::Put).then(|| value.into()),
            min_commit_ts: args.timestamp_or("min_commit_ts", Timestamp::ZERO)?,
            async_commit: (!secondaries.is_empty()).then_some(secondaries),
            ..Lock::new(
                kind,
                match args.text("primary") {
                    Some(primary) => script::parse_key(primary)?,
                    None => key.clone(),
                },
                args.timestamp("start_ts")?,
                args.number_or("ttl", 3_000)?,
            )
        };
        args.finish()?;
        let mut writer = MvccWriter::new();
        writer.put_lock(&key.encode(), &lock);
        self.apply(&writer.into_batch())
    }

    /// put_write KEY [kind=put|delete|lock|rollback] start_ts=TS [commit_ts=TS] [value=VALUE]
    /// [count=N]: straight into the engine; with a count, N records at successive timestamps,
    /// printed as one line
    fn put_write(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let key = script::parse_key(args.next("a key")?)?;
        let kind = match args.text("kind") {
            None | Some("put") => WriteKind::Put,
            Some("delete") => WriteKind::Delete,
            Some("lock") => WriteKind::Lock,
            Some("rollback") => WriteKind::Rollback,
            Some(kind) => return Err(format!("unknown kind {kind}").into()),
        };
        let start_ts = args.timestamp("start_ts")?;
        let commit_ts = args.timestamp_or("commit_ts", start_ts)?;
        let value = script::parse_bytes(args.text("value").unwrap_or_default())?;
        let count = args.number_or("count", 1)?;
        args.finish()?;
        let mut writer = MvccWriter::new();
        for offset in 0..count {
            let write = Write::new(
                kind,
                Timestamp(start_ts.0 + offset),
                (kind == WriteKind::Put).then(|| Bytes::from(value.clone())),
            );
            writer.put_write(&key.encode(), Timestamp(commit_ts.0 + offset), &write);
        }
        let batch = writer.into_batch();
        if count == 1 {
            return self.apply(&batch);
        }
        self.engine.write(&batch)?;
        Ok(format!("+ {count} records"))
    }

    /// corrupt lock|write KEY [commit_ts=TS] bytes=TEXT: puts bytes in the place of a record
    fn corrupt(&mut self, mut args: Arguments<'_>) -> Result<String, ScriptError> {
        let family = args.next("a family")?;
        let key = script::parse_key(args.next("a key")?)?.encode();
        let bytes = script::parse_bytes(args.required("bytes")?)?;
        let mut batch = WriteBatch::new();
        match family {
            "lock" => batch.put(Cf::Lock, key.as_bytes(), &bytes),
            "write" => batch.put(Cf::Write, &key.append_ts(args.timestamp("commit_ts")?), &bytes),
            "value" => batch.delete(Cf::Value, &key.append_ts(args.timestamp("start_ts")?)),
            name => return Err(format!("no family {name} to corrupt").into()),
        }
        args.finish()?;
        self.engine.write(&batch)?;
        Ok("done".into())
    }

    /// dump: everything in the engine
    fn dump(&mut self, args: Arguments<'_>) -> Result<String, ScriptError> {
        args.finish()?;
        let text = script::dump(&*self.engine.snapshot(), print::pair)?;
        Ok(if text.is_empty() { "nothing".into() } else { text })
    }

    fn finish<T>(
        &mut self,
        outcome: Outcome<Result<T, KeyError>>,
        print: impl FnOnce(T) -> String,
    ) -> Result<String, ScriptError> {
        let changes = self.apply(&outcome.batch)?;
        Ok(changes
            + &match outcome.reply {
                Ok(reply) => print(reply),
                Err(error) => print::key_error(&error),
            })
    }

    fn apply(&mut self, batch: &WriteBatch) -> Result<String, ScriptError> {
        self.engine.write(batch)?;
        Ok(print::batch(batch))
    }
}

fn locked_key(found: &LockedKey) -> String {
    let mut text = match (&found.value, found.exists) {
        (Some(value), _) => format!("found {}", print::value(value)),
        (None, true) => "found".into(),
        (None, false) => "not found".into(),
    };
    if !found.conflict_ts.is_zero() {
        text += &format!(", written {}", print::ts(found.conflict_ts));
    }
    text
}

fn read_rules(args: &mut Arguments<'_>) -> Result<ReadRules, ScriptError> {
    Ok(ReadRules {
        isolation: match args.text("isolation") {
            None => Isolation::Snapshot,
            Some("rc") => Isolation::ReadCommitted,
            Some("rc_check_ts") => Isolation::ReadCommittedCheckTs,
            Some(name) => return Err(format!("unknown isolation {name}").into()),
        },
        resolved_locks: args.timestamps("resolved")?,
        committed_locks: args.timestamps("committed")?,
        response_size_max: None,
    })
}

fn bounds(args: &mut Arguments<'_>) -> Result<(Key, Key), ScriptError> {
    let bound = |text: Option<&str>| text.map(script::parse_key).transpose();
    let from = bound(args.text("from"))?;
    let to = bound(args.text("to"))?;
    Ok((from.unwrap_or_default(), to.unwrap_or_default()))
}

fn range(args: &mut Arguments<'_>) -> Result<KeyRange, ScriptError> {
    let (from, to) = bounds(args)?;
    let range = ApiVersion::V1.stored_range(KeyMode::Txn, &from, &to);
    range.ok_or_else(|| "the range ends before its start".into())
}

fn mutation(argument: &Argument) -> Result<Mutation, ScriptError> {
    let (key, op) = match argument {
        Argument::KeyValue(key, value) => {
            let value = Bytes::from(script::parse_bytes(value)?);
            match key.strip_prefix("insert/") {
                Some(key) => (key, MutationOp::Insert(value)),
                None => (key.as_str(), MutationOp::Put(value)),
            }
        }
        Argument::Positional(text) => match text.split_once('/') {
            Some(("delete", key)) => (key, MutationOp::Delete),
            Some(("lock", key)) => (key, MutationOp::Lock),
            Some(("shared", key)) => (key, MutationOp::SharedLock),
            Some(("absent", key)) => (key, MutationOp::CheckNotExists),
            _ => return Err(format!("{text} is not a mutation").into()),
        },
        _ => return Err(format!("{argument} is not a mutation").into()),
    };
    Ok(Mutation { key: script::parse_key(key)?, op, assertion: Assertion::None })
}

fn pairs(reply: KeyResult<Vec<Pair>>, prints_commit_ts: bool) -> String {
    match reply {
        Ok(pairs) => or_nothing(
            pairs
                .iter()
                .map(|pair| match pair {
                    Pair::Value { key, value, commit_ts } => {
                        let when = prints_commit_ts.then(|| format!(" {}", print::ts(*commit_ts)));
                        let key = print::key(key);
                        let value = print::value(value);
                        format!("{key} = {value}{}", when.unwrap_or_default())
                    }
                    Pair::Locked(info) => format!("KeyIsLocked {}", print::lock_info(info)),
                })
                .collect(),
        ),
        Err(error) => print::key_error(&error),
    }
}

fn or_nothing(lines: Vec<String>) -> String {
    if lines.is_empty() { "nothing".into() } else { lines.join("\n") }
}
