//! Every command has a help text, and usage errors exit with status 2.

use crate::process::kiva;

/// Returns the subcommands listed in a help text.
pub(crate) fn commands(help: &str) -> Vec<&str> {
    let is_list = |part: &&str| {
        part.lines().next().is_some_and(|it| it.to_lowercase().ends_with("commands:"))
    };
    let listed = help
        .split(
            "

",
        )
        .filter(is_list)
        .flat_map(str::lines);
    let names = listed.filter_map(|line| {
        // Wrapped descriptions are indented further.
        let name = line.strip_prefix("  ").filter(|rest| !rest.starts_with(' '))?;
        name.split_whitespace().next()
    });
    names.filter(|name| *name != "help").collect()
}

fn visit(path: &[&str], seen: &mut Vec<String>) {
    let help = kiva(&[path, &["--help"]].concat()).done();
    assert!(help.contains("Usage:"), "{path:?}: {help}");
    let version = kiva(&[path, &["--version"]].concat()).done();
    assert!(version.contains(env!("CARGO_PKG_VERSION")), "{path:?}: {version}");
    seen.push(path.join(" "));
    for command in commands(&help) {
        visit(&[path, &[command]].concat(), seen);
    }
}

#[test]
fn the_version_names_the_commit() {
    let mut git = std::process::Command::new("git");
    git.args(["--git-dir=../../.git", "rev-parse", "--short=8", "HEAD"]);
    let commit = kiva_launcher::output(&mut git).unwrap_or_else(|_| "unknown".into());
    let expected = format!("kiva {} (commit {})\n", env!("CARGO_PKG_VERSION"), commit.trim());
    assert_eq!(kiva(&["--version"]).done(), expected);
}

#[test]
fn every_command_has_help() {
    let mut seen = Vec::new();
    visit(&[], &mut seen);
    visit(&["echo"], &mut seen);
    for command in [
        "playground",
        "scheduler",
        "store",
        "bench",
        "ctl raw cas",
        "ctl region list",
        "ctl import",
    ] {
        assert!(seen.iter().any(|path| path == command), "{command} is not among {seen:?}");
    }
    for command in ["", "playground", "scheduler", "store", "bench", "ctl raw", "ctl import"] {
        let path: Vec<_> = command.split_whitespace().chain(["--help"]).collect();
        assert!(kiva(&path).done().contains("Examples:"), "{command}");
    }
}

#[test]
fn wrong_usage_exits_with_two_and_names_the_error() {
    let cases: [(&[&str], &str); 12] = [
        (&["nonsense"], "nonsense"),
        (&["ctl", "raw", "get"], "<KEY>"),
        (&["ctl", "raw", "get", "xyz", "--hex"], "hexadecimal"),
        (&["ctl", "raw", "scan", "b", "a"], "before it begins"),
        (&["ctl", "raw", "scan", "--limit", "0"], "at least 1"),
        (&["ctl", "--schedulers", "nowhere::x", "tso"], "nowhere::x"),
        (&["bench", "--clients", "0"], "--clients"),
        (&["bench", "--target", "etcd"], "--endpoints"),
        (&["scheduler", "--data-dir", "x"], "scheduler.name"),
        (&["store", "--data-dir", "x"], "store.schedulers"),
        (&["playground", "--schedulers", "8"], "at most 7"),
        (&["--log", "a=b=c", "ctl", "tso"], "--log"),
    ];
    for (args, words) in cases {
        let result = kiva(args);
        assert_eq!(result.code, Some(2), "{args:?}: {result:?}");
        assert!(result.stderr.contains(words), "{args:?}: {result:?}");
        assert_eq!(result.stdout, "", "{args:?}");
    }
}

#[test]
fn bash_completes_nested_commands() {
    let script = r#"source <("$0" completion bash); COMP_WORDS=(kiva ctl recover st); COMP_CWORD=3
        _kiva kiva st recover; echo "${COMPREPLY[@]}""#;
    let mut bash = std::process::Command::new("bash");
    let output = bash.args(["-c", script, env!("CARGO_BIN_EXE_kiva")]).output().unwrap();
    assert_eq!(output.stdout, b"stores\n", "{output:?}");
}

#[test]
fn manual_pages_describe_nested_commands() {
    let folder = tempfile::tempdir().unwrap();
    let pages = folder.path().join("man1");
    kiva(&["man", pages.to_str().unwrap()]).done();
    let page = std::fs::read_to_string(pages.join("kiva-ctl-recover-stores.1")).unwrap();
    assert!(page.contains("Stores that are lost for good"), "{page}");
}

#[test]
fn etcd_prints_its_help_after_other_flags() {
    assert_eq!(
        kiva(&["etcd", "--data-dir", "d", "--help"]).done(),
        kiva(&["etcd", "--help"]).done()
    );
}
