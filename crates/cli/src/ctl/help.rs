//! Help text of `kiva ctl`, with its commands in groups.

use clap::Command;

const GROUPS: [(&str, &[&str]); 6] = [
    ("Health", &["status", "cluster", "hot", "events", "debug"]),
    ("Data", &["raw", "txn", "watch", "import", "export", "keyspace", "tso"]),
    (
        "Cluster",
        &[
            "store",
            "member",
            "zone",
            "region",
            "operator",
            "scheduler",
            "rule",
            "config",
            "upgrade",
        ],
    ),
    ("Access control", &["user", "role", "auth"]),
    ("Backup and recovery", &["backup", "restore", "recover"]),
    ("Offline", &["log", "data"]),
];

/// Replaces the single list of commands, for which clap has no headings.
pub(crate) fn with_groups(ctl: Command) -> Command {
    let header = *ctl.get_styles().get_header();
    let literal = *ctl.get_styles().get_literal();
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        text += &format!("\n{header}{title} commands:{header:#}\n");
        for name in names {
            let about = ctl.find_subcommand(name).and_then(Command::get_about);
            let about = about.expect("each command has a description");
            text += &format!("  {literal}{name:<11}{literal:#}{about}\n");
        }
    }
    ctl.help_template(format!("{text}\n{header}Options:{header:#}\n{{options}}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let kiva = crate::command();
        let all = kiva.find_subcommand("ctl").unwrap().get_subcommands();
        let mut shown = Vec::from_iter(all.filter(|it| !it.is_hide_set()).map(Command::get_name));
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        shown.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, shown);
    }

    #[test]
    fn the_log_flags_follow_all_others() {
        let help = crate::command().try_get_matches_from(["kiva", "ctl", "-h"]).unwrap_err();
        let help = help.to_string();
        let flags =
            ["--schedulers", "--key-path", "--json", "--log ", "--log-format", "--log-file"];
        assert!(flags.map(|flag| help.find(flag).unwrap()).is_sorted(), "{help}");
    }
}
