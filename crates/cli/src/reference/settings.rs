//! Page with every setting: those of a running cluster, and those of the files in `config`.
//!
//! The parser of these files confirms that they name all its fields. Tests of `kiva-server` confirm
//! that their values are the defaults.

use std::collections::BTreeSet;
use std::fs;

use kiva_durable::Audience;
use kiva_scheduler::config::{ScheduleConfig, Setting};
use kiva_server::config::Config;

const INTRODUCTION: &str = "\
# Settings

Kiva has two kinds of settings. Those of the whole cluster are changed by a command while it runs.
Those of one process are in its configuration file, and apply when it starts.

## Settings of the cluster

```sh
kiva ctl config set gc-life-ms 3600000
```

The scheduler stores such a change permanently. Each setting is shown with its default.";

const FILES: &str = "\
## Configuration files

```sh
kiva store --config store.toml --check-config
```

That command validates a file without starting the server. Flags take precedence over the file, and
an unknown setting is refused. Each setting is shown with its default, or with an example.
[scheduler.toml](../config/scheduler.toml) and [store.toml](../config/store.toml) have them all, to
start from.";

/// Section whose names the user chooses.
const LABELS: &str = "store.labels";

/// Returns the blocks of the page.
pub(super) fn page() -> Vec<String> {
    let mut blocks = vec![INTRODUCTION.to_owned(), cluster_settings(), FILES.to_owned()];
    let files = ["config/scheduler.toml", "config/store.toml"];
    let files = files.map(|path| fs::read_to_string(super::in_checkout(path)).expect("it exists"));
    let sections = files.iter().flat_map(|file| file.split("\n[").skip(1));
    let mut sections = Vec::from_iter(sections.filter_map(|text| text.split_once("]\n")));
    sections.sort_unstable();
    // Both files have the section `security`.
    sections.dedup();
    for (name, text) in &sections {
        let own = text.lines().filter_map(assignment).map(|(name, _)| name);
        let nested = sections.iter().filter_map(|it| it.0.strip_prefix(name)?.strip_prefix('.'));
        if *name != LABELS {
            let listed = BTreeSet::from_iter(own.chain(nested).map(str::to_owned));
            let mut fields = fields(name);
            // An alias is named in a comment.
            fields.retain(|field| !text.contains(&format!("`{field}` is another name")));
            assert_eq!(listed, fields);
        }
        blocks.push(format!("### `[{name}]`"));
        blocks.extend(text.split("\n\n").filter_map(describe));
    }
    blocks
}

fn cluster_settings() -> String {
    let defaults = ScheduleConfig::default();
    let describe = |setting: &Setting| {
        let value = setting.value(&defaults);
        let value = if value.is_empty() { "none".into() } else { format!("`{value}`") };
        format!("- **{}** ({value}): {}.", setting.name, setting.about)
    };
    Vec::from_iter(Setting::ALL.iter().map(describe)).join("\n")
}

/// Returns the name and value of a line that is a setting, also if it is commented out.
fn assignment(line: &str) -> Option<(&str, &str)> {
    line.trim_start_matches("# ").split_once(" = ").filter(|(name, _)| !name.contains(' '))
}

/// Returns the list item for a paragraph of a file: its settings, then its comment.
fn describe(paragraph: &str) -> Option<String> {
    let mut settings = Vec::new();
    let mut comment = Vec::new();
    for line in paragraph.trim().lines() {
        if let Some((name, value)) = assignment(line) {
            let kind = if line.starts_with('#') { "example: " } else { "" };
            settings.push(format!("**{name}** ({kind}`{value}`)"));
        } else {
            comment.push(line.trim_start_matches("# "));
        }
    }
    (!settings.is_empty())
        .then(|| format!("- {}:\n  {}", settings.join(", "), comment.join("\n  ")))
}

/// Returns the fields of a section, which the parser lists when it refuses another one.
fn fields(section: &str) -> BTreeSet<String> {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("probe.toml");
    kiva_durable::write(&path, format!("{section}.unknown = 1"), Audience::Umask).expect("room");
    let error = Config::load(&path).expect_err("an unknown field").to_string();
    let (_, known) = error.split_once("expected").expect("a list of fields");
    known.split('`').skip(1).step_by(2).map(str::to_owned).collect()
}
