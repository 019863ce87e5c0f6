//! etcd's ways of disaster recovery: a restored directory, and `--force-new-cluster`.

use std::error::Error;
use std::path::Path;

use kiva_console::exit::CliError;
use kiva_server::recovery::LastMember;
use kiva_server::takeover::{self, EtcdDatabase};

use super::flags::EtcdFlags;

/// Prepares the directory. As in etcd, the members in its data override the `--initial` flags.
pub(super) fn prepare(
    flags: &mut EtcdFlags,
    directory: &Path,
) -> Result<Option<EtcdDatabase>, CliError> {
    let refused = |error: &dyn Error| {
        CliError::refused(format!("cannot start on {}: {error}", directory.display()))
    };
    let wal = match flags.text("wal-dir") {
        "" => directory.join("member/wal"),
        path => path.into(),
    };
    let has_snapshot = !flags.text("restore-from").is_empty();
    let found = takeover::prepare(directory, &wal, has_snapshot).map_err(|it| refused(&it))?;
    let has_cluster = takeover::has_cluster(directory);
    if has_snapshot && has_cluster {
        tracing::warn!("ignoring --restore-from: it applies to an empty directory only");
    }
    let members = found.as_ref().map_or(&[][..], |found| &found.members);
    if flags.is_set("force-new-cluster")? {
        if has_cluster {
            force_new_cluster(directory).map_err(|it| refused(&*it))?;
        } else if found.is_none() && !has_snapshot {
            tracing::warn!("--force-new-cluster has found no data: the new cluster is empty");
        }
        flags.set_initial_members(&[]);
    } else if let [only] = members
        && found.as_ref().is_some_and(|it| only.name == flags.text("name") || !it.has_learners)
    {
        flags.set_initial_members(&[]);
    } else if !members.is_empty() {
        let urls = members.iter().filter_map(|it| Some((&*it.name, &**it.peer_urls.first()?)));
        let (urls, name) = (Vec::from_iter(urls), flags.text("name"));
        if urls.iter().all(|member| member.0 != name) {
            let names = Vec::from_iter(urls.iter().map(|member| member.0));
            return Err(CliError::usage(format!(
                "--name is {name:?}, but etcd's voters are {names:?}"
            ))
            .with_hint("give one of these names, or continue alone with --force-new-cluster"));
        }
        flags.set_initial_members(&urls);
    }
    Ok(found)
}

/// Makes this member the only one.
fn force_new_cluster(directory: &Path) -> Result<(), Box<dyn Error>> {
    let member = LastMember::open(directory)?;
    if member.last.1.is_none() && member.members.len() > 1 {
        return Err("this member has not received the keys: force a new cluster on another".into());
    }
    member.check_others_are_down()?;
    member.recover()?;
    tracing::warn!("removed all other members: drop --force-new-cluster before adding new ones");
    Ok(())
}
