//! Commands of the scripts. They act on a scheduler over a memory engine, with a clock that only
//! `advance` moves, and on regions as their leaders know them.
//!
//! Ids up to 99 are allocated at the start, so that scripts can name stores, regions and peers; the
//! scheduler allocates ids from 100. A peer is written `3@1` (peer 3 on store 1) or `3@1-learner`;
//! a range `a/b`, with `_` for unbounded; an epoch `1.2`, with the version last; a list `x/y/z` or
//! `none`. An instruction is printed as `→ leader region epoch: action`.

use std::collections::BTreeMap;
use std::time::Duration;

use goldenscript::Argument;
use kiva_base::{
    DiskHealth, Epoch, KeyRange, ManualClock, Moment, Peer, PeerId, PeerRole, RaftTerm, StoreId,
    fixtures,
};
use kiva_engine::memory::MemoryEngine;
use kiva_scheduler::log_loss::LogReport;
use kiva_scheduler::operator::{ManualOperator, ManualOperatorKind};
use kiva_scheduler::region_labels::{LabelPatch, LabelRule, RegionLabel};
use kiva_scheduler::regions::DownPeer;
use kiva_scheduler::rules::{GroupChange, GroupRule, Rule, RuleRole};
use kiva_scheduler::{Instruction, RegionHeartbeat, Scheduler, Store, StoreSettings, StoreStats};
use kiva_testkit::placement::execute_instruction;
use kiva_testkit::script::{Arguments, ScriptError, parse_bytes};

use super::print;
use crate::support::{done, open};

/// Number of ids that scripts may use.
const IDS: u32 = 99;

/// A scheduler, and the regions as their leaders know them.
pub(crate) struct Runner {
    engine: MemoryEngine,
    clock: ManualClock,
    scheduler: Scheduler,
    leaders: BTreeMap<u64, RegionHeartbeat>,
    /// Last instruction for each region.
    instructions: BTreeMap<u64, Instruction>,
}

impl goldenscript::Runner for Runner {
    type Command = goldenscript::Command;

    fn run(
        &mut self,
        command: &goldenscript::Command,
        _context: &goldenscript::Context,
    ) -> Result<String, ScriptError> {
        let args = Arguments::of(command);
        let lines = match command.name.as_str() {
            "cluster" => self.cluster(args)?,
            "join" => self.join(args)?,
            "heartbeat" => self.heartbeat(args)?,
            "advance" => self.advance(args)?,
            "log" => self.log(args)?,
            "report" => self.report(args)?,
            "execute" => self.execute(args)?,
            "patrol" => self.patrol()?,
            "maintain" => self.maintain()?,
            "add-operator" => self.add_operator(args)?,
            "remove" => self.remove(args)?,
            "restart" => self.restart()?,
            "config" => self.config(args)?,
            "set" => self.set(args)?,
            "pause" => self.pause(args, true)?,
            "resume" => self.pause(args, false)?,
            "rule" => self.rule(args)?,
            "group" => self.group(args)?,
            "progress" => vec![format!("{:?}", self.scheduler.placement_progress(&KeyRange::ALL))],
            "label" => self.label(args)?,
            "configure" => self.configure(args)?,
            "cancel" => self.cancel(args)?,
            "explain" => self.explain(args)?,
            "history" => {
                self.scheduler.operator_history(usize::MAX).iter().map(print::outcome).collect()
            }
            "operators" => self.scheduler.operators().iter().map(print::operator).collect(),
            "find" => self.find(args)?,
            "regions" => self.regions()?,
            "stores" => self.stores()?,
            name => return Err(format!("unknown command {name}").into()),
        };
        Ok(lines.join("\n"))
    }
}

impl Runner {
    pub(crate) fn new() -> Self {
        let engine = MemoryEngine::new();
        let clock = ManualClock::new(Moment::default(), 1_000_000);
        let scheduler = open(&engine, &clock, None);
        done(scheduler.ids(IDS)).unwrap();
        Self { engine, clock, scheduler, leaders: BTreeMap::new(), instructions: BTreeMap::new() }
    }

    /// `cluster STORE… [replicas=N]`: creates a cluster of these stores. Region 10 has all keys,
    /// and its only peer, 11, is on the first store. Checkers have started, and the other stores
    /// have just joined.
    fn cluster(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let replicas = args.number_or("replicas", 3)?;
        let ids: Vec<StoreId> = rest(args)?;
        let [first, others @ ..] = &ids[..] else {
            return Err("a cluster has a store".into());
        };
        *self = Self { engine: MemoryEngine::new(), ..Self::new() };
        self.scheduler = open(&self.engine, &self.clock, Some(replicas));
        done(self.scheduler.ids(IDS))?;
        let peer = Peer { id: id(11)?, store: *first, role: PeerRole::Voter };
        let region = RegionHeartbeat::new(fixtures::region(10, "", "", Epoch::FIRST, vec![peer]));
        done(self.scheduler.bootstrap(store(*first), region.clone()))?;
        self.send(RegionHeartbeat { term: RaftTerm(6), ..region });
        let instructions = self.patrol()?;
        for other in others {
            done(self.scheduler.put_store(store(*other)))?;
        }
        Ok(instructions)
    }

    /// `join STORE [address=STORE]`: a store joins, at its own address or at that of another store.
    fn join(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let address = args.text("address").map(str::to_owned);
        let id: StoreId = parse(args.next("a store")?)?;
        args.finish()?;
        let at: StoreId = address.map_or(Ok(id), |text| parse(&text))?;
        let newcomer = Store { address: store(at).address, ..store(id) };
        Ok(refused(done(self.scheduler.put_store(newcomer))))
    }

    /// `heartbeat STORE… [capacity=N] [available=N] [slow=true]`: stores send heartbeats.
    fn heartbeat(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let stats = StoreStats {
            capacity: args.number_or("capacity", 0)?,
            available: args.number_or("available", 0)?,
            disk: if args.flag("slow")? { DiskHealth::Slow } else { DiskHealth::Healthy },
            ..StoreStats::default()
        };
        let mut lines = Vec::new();
        for store in rest::<StoreId>(args)? {
            lines.extend(refused(self.scheduler.on_store_heartbeat(store.get(), stats)));
        }
        Ok(lines)
    }

    /// `advance SECONDS [alive=STORE/…]`: advances the clock, then these stores send heartbeats.
    fn advance(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let alive = list::<StoreId>(args.text("alive"))?;
        let seconds: u64 = args.next("seconds")?.parse()?;
        args.finish()?;
        self.clock.advance(Duration::from_secs(seconds));
        for store in alive {
            self.scheduler.on_store_heartbeat(store.get(), StoreStats::default())?;
        }
        Ok(Vec::new())
    }

    /// `log STORE POSITION [start=true] [id=N]`: a store reports its log position, and the id in
    /// its log.
    fn log(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let is_start = args.flag("start")?;
        let log_id = args.text("id").map(str::parse).transpose()?;
        let store: StoreId = parse(args.next("a store")?)?;
        let position = args.next("a position")?.parse()?;
        args.finish()?;
        let report = LogReport { position, is_start, log_id };
        Ok(match done(self.scheduler.on_log_report(store.get(), report)) {
            Ok(log) => vec![print::log(&log)],
            Err(refusal) => vec![refusal.to_string()],
        })
    }

    /// `report REGION [range=RANGE] [epoch=EPOCH] [peers=PEER/…] [leader=PEER ID] [term=N]
    /// [pending=PEER ID/…] [down=PEER ID-SECONDS/…] [size=N] [joint=true]`: a leader sends a
    /// heartbeat with its region as before, except for these changes. If the heartbeat is rejected,
    /// the leader forgets the changes.
    fn report(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let range = args.text("range");
        let epoch = args.text("epoch");
        let peers = args.text("peers");
        let leader = args.text("leader");
        let term = args.text("term");
        let pending = args.text("pending");
        let down = args.text("down");
        let size = args.text("size");
        let is_joint = args.flag("joint")?;
        let region: u64 = args.next("a region")?.parse()?;
        args.finish()?;
        let new =
            || RegionHeartbeat::new(fixtures::region(region, "", "", Epoch::FIRST, Vec::new()));
        let mut report = self.leaders.get(&region).cloned().unwrap_or_else(new);
        report.term =
            term.map_or(Ok(report.term.max(RaftTerm(6))), |term| term.parse().map(RaftTerm))?;
        report.is_joint = is_joint;
        if let Some(range) = range {
            report.region.range = parse_range(range)?;
        }
        if let Some(epoch) = epoch {
            let (conf_ver, version) = epoch.split_once('.').ok_or("an epoch is written 1.2")?;
            report.region.epoch = Epoch { conf_ver: conf_ver.parse()?, version: version.parse()? };
        }
        if let Some(peers) = peers {
            report.region.peers = items(peers).map(parse_peer).collect::<Result<_, _>>()?;
            let first = report.region.peers.first().copied();
            let same = |leader: &Peer| report.region.peers.iter().any(|peer| peer.id == leader.id);
            report.leader = report.leader.filter(same).or(first);
        }
        if let Some(leader) = leader {
            report.leader = Some(member(&report, leader)?);
        }
        if let Some(pending) = pending {
            let pending = items(pending).map(|id| member(&report, id));
            report.pending = pending.collect::<Result<_, _>>()?;
        }
        if let Some(down) = down {
            let parse = |text: &str| -> Result<DownPeer, ScriptError> {
                let (id, seconds) = text.split_once('-').ok_or("down is written PEER-SECONDS")?;
                Ok(DownPeer { peer: member(&report, id)?, seconds: seconds.parse()? })
            };
            report.down = items(down).map(parse).collect::<Result<_, _>>()?;
        }
        if let Some(size) = size {
            report.size_bytes = size.parse()?;
        }
        Ok(self.send(report))
    }

    /// `execute REGION [pending=true] [all=true]`: the leader executes its last instruction and
    /// sends a heartbeat; with `all`, it continues until there are no more instructions. With
    /// `pending`, new peers have not caught up.
    fn execute(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let is_pending = args.flag("pending")?;
        let all = args.flag("all")?;
        let region: u64 = args.next("a region")?.parse()?;
        args.finish()?;
        let mut lines = Vec::new();
        while let Some(instruction) = self.instructions.remove(&region) {
            let report = self.leaders.get(&region).ok_or("unknown region")?;
            let Some(reports) = execute_instruction(report, &instruction, is_pending) else {
                lines.push("ignored".to_owned());
                break;
            };
            for report in reports {
                lines.push(print::region(&report));
                self.instructions.remove(&region);
                lines.extend(self.send(report));
            }
            if !all {
                break;
            }
        }
        Ok(lines)
    }

    /// `patrol`: runs the maintenance, then a patrol.
    fn patrol(&mut self) -> Result<Vec<String>, ScriptError> {
        done(self.scheduler.maintain())?;
        let instructions = self.scheduler.patrol();
        Ok(instructions
            .into_iter()
            .map(|instruction| self.record_instruction(instruction))
            .collect())
    }

    /// `maintain`: runs the maintenance, which saves deferred changes.
    fn maintain(&mut self) -> Result<Vec<String>, ScriptError> {
        done(self.scheduler.maintain())?;
        Ok(Vec::new())
    }

    /// `add-operator transfer-leader|add-peer|remove-peer REGION STORE` or `add-operator merge
    /// REGION TARGET`: starts a manual operator.
    fn add_operator(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let kind = match args.next("a kind")? {
            "transfer-leader" => ManualOperatorKind::TransferLeader,
            "add-peer" => ManualOperatorKind::AddPeer,
            "remove-peer" => ManualOperatorKind::RemovePeer,
            "merge" => ManualOperatorKind::MergeInto(0),
            kind => return Err(format!("unknown kind {kind}").into()),
        };
        let region = args.next("a region")?.parse()?;
        let store = args.next("a store")?.parse()?;
        args.finish()?;
        let kind = match kind {
            ManualOperatorKind::MergeInto(_) => ManualOperatorKind::MergeInto(store),
            kind => kind,
        };
        Ok(match self.scheduler.add_operator(ManualOperator { kind, region, store }) {
            Ok((view, instruction)) => {
                let instruction =
                    instruction.map(|instruction| self.record_instruction(instruction));
                [print::operator(&view)].into_iter().chain(instruction).collect()
            }
            Err(refusal) => vec![refusal.to_string()],
        })
    }

    /// `remove STORE [cancel=true]`: takes a store offline, or cancels that.
    fn remove(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let is_cancelled = args.flag("cancel")?;
        let store: StoreId = parse(args.next("a store")?)?;
        args.finish()?;
        Ok(refused(done(self.scheduler.remove_store(store.get(), is_cancelled))))
    }

    /// `restart`: crashes and restarts the scheduler.
    fn restart(&mut self) -> Result<Vec<String>, ScriptError> {
        self.engine = self.engine.crash(0);
        self.scheduler = open(&self.engine, &self.clock, None);
        Ok(Vec::new())
    }

    /// `config store_down=SECONDS`: changes the time after which a store is down.
    fn config(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let store_down = Duration::from_secs(args.required("store_down")?.parse()?);
        args.finish()?;
        done(self.scheduler.update_config(|policy| policy.store_down = store_down))?;
        Ok(Vec::new())
    }

    /// `set NAME VALUE`: changes a setting.
    fn set(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let name = args.next("a name")?;
        let value = args.next("a value")?;
        args.finish()?;
        Ok(refused(done(self.scheduler.set_setting(name, value))))
    }

    /// `pause TASK`, `resume TASK`
    fn pause(
        &mut self,
        mut args: Arguments<'_>,
        is_paused: bool,
    ) -> Result<Vec<String>, ScriptError> {
        let task = args.next("a task")?;
        args.finish()?;
        Ok(refused(done(self.scheduler.pause_task(task, is_paused))))
    }

    /// `rule NAME [count=N] [role=follower|learner] [level=N] [range=RANGE] [on=CONSTRAINT]`: adds
    /// a placement rule, or removes it if its count is 0. With `group=NAME` it belongs to that
    /// group, and may have `role=leader` and `apart=LABEL`.
    fn rule(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let count = args.number_or("count", 1)?;
        let level = args.number_or("level", 0)?;
        let role = args.text("role");
        let on = args.text("on");
        let range = args.text("range");
        let group = args.text("group");
        let apart = args.text("apart");
        let is_leader = role == Some("leader");
        let name = args.next("a name")?.to_owned();
        args.finish()?;
        if count == 0 {
            return Ok(refused(done(self.scheduler.remove_rule(&name))));
        }
        let role = match role {
            None | Some("leader") => RuleRole::Voter,
            Some("follower") => RuleRole::Follower,
            Some("learner") => RuleRole::Learner,
            Some(other) => return Err(format!("unknown role {other}").into()),
        };
        let range = range.map_or(Ok(KeyRange::ALL), parse_range)?;
        let constraints = on.into_iter().map(str::parse).collect::<Result<_, _>>()?;
        let rule = Rule { name, level, range, role, count, constraints };
        let Some(group) = group else { return Ok(refused(done(self.scheduler.put_rule(rule)))) };
        let location_labels = list::<String>(apart)?.into();
        let rule = GroupRule { rule, is_leader, overrides: false, location_labels };
        Ok(self.change_group(group, GroupChange::PutRule(rule)))
    }

    /// `group NAME [index=N]`: makes a rule group override earlier ones, or removes it if it has no
    /// index.
    fn group(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let change = match args.number_or("index", 0)? {
            0 => GroupChange::Remove,
            index => GroupChange::Configure { index, overrides: true },
        };
        let name = args.next("a name")?;
        args.finish()?;
        Ok(self.change_group(name, change))
    }

    fn change_group(&self, name: &str, change: GroupChange) -> Vec<String> {
        refused(done(self.scheduler.change_rule_groups(vec![(name.to_owned(), change)])))
    }

    /// `label KEY VALUE RANGE [seconds=N]`: labels the regions of a range, for this time.
    fn label(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let ttl = args.text("seconds").map(str::parse).transpose()?.map(Duration::from_secs);
        let key = args.next("a key")?.to_owned();
        let value = args.next("a value")?.to_owned();
        let ranges = vec![parse_range(args.next("a range")?)?];
        args.finish()?;
        let name = key.clone();
        let labels = vec![RegionLabel { key, value, ttl }];
        let put = vec![LabelRule { name, index: 0, labels, ranges, start_ms: 0 }];
        let patch = LabelPatch { put, ..LabelPatch::default() };
        Ok(refused(done(self.scheduler.patch_region_labels(patch))))
    }

    /// `configure STORE [leaders=PERCENT] [data=PERCENT] [limit=N] [zone=VALUE]`: changes the
    /// settings of a store.
    fn configure(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let settings = StoreSettings {
            leader_weight: args.number_or("leaders", 100)?,
            data_weight: args.number_or("data", 100)?,
            arriving_max: args.number_or("limit", 0)?,
            labels: Vec::new(),
        };
        let zone = args.text("zone").map(|zone| ("zone".to_owned(), zone.to_owned()));
        let store: StoreId = parse(args.next("a store")?)?;
        args.finish()?;
        let settings = StoreSettings { labels: zone.into_iter().collect(), ..settings };
        Ok(refused(done(self.scheduler.put_store_settings(store.get(), settings))))
    }

    /// `cancel REGION`: cancels the operator of a region.
    fn cancel(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let region = args.next("a region")?.parse()?;
        args.finish()?;
        Ok(match self.scheduler.cancel_operator(region) {
            Ok(view) => vec![print::operator(&view)],
            Err(refusal) => vec![refusal.to_string()],
        })
    }

    /// `explain REGION`: explains the placement of a region.
    fn explain(&mut self, mut args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let region = args.next("a region")?.parse()?;
        args.finish()?;
        Ok(self.scheduler.explain_region(region)?)
    }

    /// `find KEY…`: prints the regions that contain these keys.
    fn find(&mut self, args: Arguments<'_>) -> Result<Vec<String>, ScriptError> {
        let mut lines = Vec::new();
        for key in rest::<String>(args)? {
            let found = self.scheduler.region_by_key(&parse_bytes(&key)?)?;
            let found = found.map_or("no region".to_owned(), |report| print::region(&report));
            lines.push(format!("{key}: {found}"));
        }
        Ok(lines)
    }

    /// `regions`: prints all regions in key order.
    fn regions(&mut self) -> Result<Vec<String>, ScriptError> {
        let found = self.scheduler.regions(&KeyRange::ALL, usize::MAX)?;
        Ok(found.iter().map(|report| print::region(report)).collect())
    }

    /// `stores`: prints all stores with the statistics of their regions.
    fn stores(&mut self) -> Result<Vec<String>, ScriptError> {
        let stores = self.scheduler.stores();
        let found = stores.iter().map(|view| self.scheduler.describe_store(view.store.id.get()));
        Ok(found.collect::<Result<Vec<_>, _>>()?.iter().map(print::store).collect())
    }

    fn send(&mut self, report: RegionHeartbeat) -> Vec<String> {
        match self.scheduler.on_region_heartbeat(report.clone()) {
            Ok(instruction) => {
                self.leaders.insert(report.region.id.get(), report);
                instruction
                    .map(|instruction| self.record_instruction(instruction))
                    .into_iter()
                    .collect()
            }
            Err(refusal) => vec![refusal.to_string()],
        }
    }

    fn record_instruction(&mut self, instruction: Instruction) -> String {
        let line = print::instruction(&instruction);
        self.instructions.insert(instruction.region.get(), instruction);
        line
    }
}

fn store(id: StoreId) -> Store {
    Store { version: "8.5.0".to_owned(), ..Store::new(id, format!("store-{id}:1")) }
}

fn refused<T, E: std::fmt::Display>(outcome: Result<T, E>) -> Vec<String> {
    outcome.err().map(|refusal| refusal.to_string()).into_iter().collect()
}

/// Argument that is a single word.
trait Word: Sized {
    fn read(text: &str) -> Option<Self>;
}

impl Word for StoreId {
    fn read(text: &str) -> Option<Self> {
        Self::new(text.parse().ok()?)
    }
}

impl Word for String {
    fn read(text: &str) -> Option<Self> {
        Some(text.to_owned())
    }
}

fn parse<T: Word>(text: &str) -> Result<T, ScriptError> {
    T::read(text).ok_or_else(|| format!("what is {text}?").into())
}

fn rest<T: Word>(args: Arguments<'_>) -> Result<Vec<T>, ScriptError> {
    let word = |argument: &Argument| match argument {
        Argument::Positional(text) => parse(text),
        argument => Err(format!("unknown argument {argument}").into()),
    };
    args.rest().map(word).collect()
}

fn list<T: Word>(text: Option<&str>) -> Result<Vec<T>, ScriptError> {
    text.into_iter().flat_map(items).map(parse).collect()
}

/// Splits a list into its items.
fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split('/').filter(|word| *word != "none")
}

fn id(number: u64) -> Result<PeerId, ScriptError> {
    PeerId::new(number).ok_or_else(|| "zero is no valid id".into())
}

fn parse_range(text: &str) -> Result<KeyRange, ScriptError> {
    let (start, end) = text.split_once('/').ok_or("a range is written a/b")?;
    let bound = |text| if text == "_" { Ok(Vec::new()) } else { parse_bytes(text) };
    Ok(KeyRange::new(bound(start)?, bound(end)?).ok_or("no range")?)
}

fn parse_peer(text: &str) -> Result<Peer, ScriptError> {
    let (text, role) = match text.strip_suffix("-learner") {
        Some(text) => (text, PeerRole::Learner),
        None => (text, PeerRole::Voter),
    };
    let (number, store) = text.split_once('@').ok_or("a peer is written 3@1")?;
    Ok(Peer { id: id(number.parse()?)?, store: parse(store)?, role })
}

/// Returns the peer of a region with this id.
fn member(report: &RegionHeartbeat, text: &str) -> Result<Peer, ScriptError> {
    let id = id(text.parse()?)?;
    let found = report.region.peers.iter().copied().find(|peer| peer.id == id);
    found.ok_or_else(|| format!("the region has no peer {id}").into())
}
