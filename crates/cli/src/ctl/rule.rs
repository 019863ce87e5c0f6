//! `kiva ctl rule`: administration of placement rules.

use clap::{Args, Subcommand, ValueEnum};
use kiva_base::{Key, KeyRange};
use kiva_client::SchedulerClient;
use kiva_client::rpc::{ConfigChange, RuleRole, RuleSpec};
use kiva_console::connection::ConnectionArgs;
use kiva_console::encoding::{Encoding, EncodingArgs};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, Table, counted, note};
use kiva_console::range::note_empty;
use serde_json::json;

use super::region::{ModeArg, bound};

/// Flags of `kiva ctl rule`.
#[derive(Debug, Args)]
#[command(
    after_help = "Without rules a region has `replicas` voters, a setting, on any stores. For \
voters and followers only the rules of the highest level apply that cover the whole region; \
learners are added to these. Regions are split at the bounds of rules.

Examples:
  kiva ctl rule list
  kiva ctl rule put near --count 2 --on zone=a
  kiva ctl rule put far --count 1 --role follower --on 'zone!=a'
  kiva ctl rule put reports --count 1 --role learner --on disk=slow --from orders --to ordert
  kiva ctl rule remove reports"
)]
pub(crate) struct RuleArgs {
    #[command(flatten)]
    encoding: EncodingArgs,
    #[command(subcommand)]
    command: RuleCommand,
}

#[derive(Debug, Subcommand)]
enum RuleCommand {
    /// Show all rules
    List,
    /// Add a rule, or replace the one with the same name
    Put(PutArgs),
    /// Remove a rule
    Remove {
        /// Name of the rule
        name: String,
    },
}

#[derive(Debug, Args)]
struct PutArgs {
    /// Name of the rule
    name: String,
    /// Number of peers per region
    #[arg(long, value_name = "N")]
    count: u32,
    /// Role of the peers: voters may lead, followers vote but never lead, learners do not vote
    #[arg(long, value_enum, default_value = "voter")]
    role: RoleArg,
    /// Label constraint for their stores: zone=a|b, zone!=a, zone or !zone; repeat it for several
    #[arg(long, value_name = "LABEL")]
    on: Vec<String>,
    /// Priority: for voters and followers only the rules of the highest level apply
    #[arg(long, value_name = "N", default_value_t = 0)]
    level: u32,
    /// First key of the range [default: unbounded]
    #[arg(long, value_name = "KEY")]
    from: Option<String>,
    /// End of the range, excluded [default: unbounded]
    #[arg(long, value_name = "KEY")]
    to: Option<String>,
    /// Key mode: raw or transactional
    #[arg(long, value_enum, default_value = "raw")]
    mode: ModeArg,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum RoleArg {
    Voter,
    Follower,
    Learner,
}

/// Runs the command.
pub(crate) async fn run(
    args: RuleArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let encoding = args.encoding.get();
    let scheduler = connection.connect(connection.options()).await?.scheduler();
    let config = match args.command {
        RuleCommand::List => scheduler.config().await?,
        RuleCommand::Put(args) => {
            let rule = rule(args, &scheduler, encoding)?;
            let config = scheduler.change_config(ConfigChange::PutRule(rule.clone())).await?;
            super::status::warn_of_impossible_placement(connection).await;
            if let Some(count) = voting_replicas(&rule, &config.rules) {
                let replicas = counted(count.into(), "voting replica");
                note(&format!(
                    "regions of this range now have at most {replicas}: rules override the \
                     setting `replicas`"
                ));
            }
            config
        }
        RuleCommand::Remove { name } => {
            scheduler.change_config(ConfigChange::RemoveRule(name)).await?
        }
    };
    show(&config.rules, encoding, out)
}

/// Returns the number of voters and followers that the rules of this level place in the range of
/// `rule`; `None` if it is for learners, or overridden by a higher level.
fn voting_replicas(rule: &RuleSpec, rules: &[RuleSpec]) -> Option<u32> {
    let overlaps = |other: &&RuleSpec| {
        let is_before =
            |one: &KeyRange, other: &KeyRange| !one.end().is_empty() && one.end() <= other.start();
        other.role != RuleRole::Learner
            && !is_before(&rule.range, &other.range)
            && !is_before(&other.range, &rule.range)
    };
    let rules: Vec<_> = rules.iter().filter(overlaps).collect();
    if rule.role == RuleRole::Learner || rules.iter().any(|other| other.level > rule.level) {
        return None;
    }
    Some(rules.iter().filter(|other| other.level == rule.level).map(|other| other.count).sum())
}

fn rule(
    args: PutArgs,
    scheduler: &SchedulerClient,
    encoding: Encoding,
) -> Result<RuleSpec, CliError> {
    note_empty(&[("--from", &args.from), ("--to", &args.to)], encoding);
    let bound = |key: Option<String>| match key {
        None => Ok::<_, CliError>(Default::default()),
        Some(key) => {
            let key = Key(encoding.parse(&key).map_err(CliError::usage)?);
            Ok(scheduler.boundary_at(&key, args.mode.into()))
        }
    };
    let range = KeyRange::new(bound(args.from)?, bound(args.to)?);
    Ok(RuleSpec {
        name: args.name,
        level: args.level,
        range: range.ok_or_else(|| CliError::usage("the range ends before it begins"))?,
        role: match args.role {
            RoleArg::Voter => RuleRole::Voter,
            RoleArg::Follower => RuleRole::Follower,
            RoleArg::Learner => RuleRole::Learner,
        },
        count: args.count,
        constraints: args.on,
    })
}

fn show(rules: &[RuleSpec], encoding: Encoding, out: &mut Output) -> Result<ExitStatus, CliError> {
    let mut table = Table::new(&["rule", "level", "start", "end", "peers", "constraints"]);
    for rule in rules {
        let start = rule.range.start();
        let end = rule.range.end();
        let role = match rule.role {
            RuleRole::Voter => "voter",
            RuleRole::Follower => "follower",
            RuleRole::Learner => "learner",
        };
        if out.is_json() {
            out.object(&json!({
                "rule": rule.name,
                "level": rule.level,
                "start": encoding.show(start),
                "end": encoding.show(end),
                "role": role,
                "count": rule.count,
                "constraints": rule.constraints,
            }))?;
            continue;
        }
        let plural = if rule.count == 1 { "" } else { "s" };
        table.row([
            rule.name.clone(),
            rule.level.to_string(),
            bound(start, "-∞", encoding),
            bound(end, "+∞", encoding),
            format!("{} {role}{plural}", rule.count),
            rule.constraints.join(", "),
        ]);
    }
    out.table(&table)?;
    Ok(ExitStatus::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_of_one_level_add_up() {
        let rule = |name: &str, role, level, start: &'static str, end: &'static str| RuleSpec {
            name: name.to_owned(),
            level,
            range: KeyRange::new(start, end).expect("a valid range"),
            role,
            count: 1,
            constraints: Vec::new(),
        };
        let near = rule("near", RuleRole::Voter, 0, "", "");
        let far = rule("far", RuleRole::Follower, 0, "m", "");
        let low = rule("low", RuleRole::Voter, 0, "", "m");
        let reports = rule("reports", RuleRole::Learner, 0, "", "");
        let all = [near.clone(), far.clone(), low.clone(), reports.clone()];
        assert_eq!(voting_replicas(&near, &all[..1]), Some(1));
        assert_eq!(voting_replicas(&far, &all), Some(2));
        assert_eq!(voting_replicas(&reports, &all), None);
        let above = rule("above", RuleRole::Voter, 1, "a", "b");
        assert_eq!(voting_replicas(&low, &[low.clone(), above]), None);
    }
}
