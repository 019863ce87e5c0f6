//! etcd's ways of disaster recovery: a restored directory, and `--force-new-cluster`.

use std::error::Error;
use std::path::Path;

use kiva_console::exit::CliError;
use kiva_server::recovery::LastMember;
use kiva_server::takeover::{self, EtcdDatabase, ImportScope, StoredCluster};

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
    let is_forced = flags.is_set("force-new-cluster")?;
    let scope = match (has_snapshot, is_forced) {
        (true, _) => ImportScope::Nothing,
        (false, true) => ImportScope::Data,
        (false, false) => ImportScope::Cluster,
    };
    let found = takeover::prepare(directory, &wal, scope).map_err(|it| refused(&it))?;
    let has_cluster = takeover::has_cluster(directory);
    if has_snapshot && has_cluster {
        tracing::warn!("ignoring --restore-from: it applies to an empty directory only");
    }
    if is_forced {
        if has_cluster {
            force_new_cluster(directory).map_err(|it| refused(&*it))?;
        } else if found.is_none() && !has_snapshot {
            tracing::warn!("--force-new-cluster has found no data: the new cluster is empty");
        }
        flags.set_initial_members(&[]);
    } else if let Some(cluster) = found.as_ref().and_then(|it| it.cluster.as_ref()) {
        adopt_cluster(flags, cluster)?;
    }
    Ok(found)
}

/// Makes etcd's voters the initial members.
fn adopt_cluster(flags: &mut EtcdFlags, cluster: &StoredCluster) -> Result<(), CliError> {
    let name = flags.text("name");
    let is_alone = cluster.voters.len() == 1;
    let mut listed = flags.list("initial-cluster").filter_map(|member| member.split_once('='));
    // As in etcd a single member may be renamed. But if the flags name others, each of them may
    // have a copy of this directory, and would become a cluster of its own.
    if name != cluster.name && (!is_alone || listed.any(|member| member.0 != name)) {
        let names = Vec::from_iter(cluster.voters.iter().map(|voter| &voter.name));
        let message = format!(
            "--name is {name:?}, but the directory is that of etcd's member {:?}, whose voters \
             are {names:?}",
            cluster.name
        );
        return Err(CliError::usage(message).with_hint(
            "correct --name or --data-dir, or continue alone with --force-new-cluster",
        ));
    }
    drop(listed);
    if cluster.has_v2_keys {
        if flags.is_set("enable-v2")? {
            return Err(CliError::refused(
                "etcd has keys of the v2 API, which Kiva does not serve",
            )
            .with_hint("move them to v3 first, or drop --enable-v2 to start without them"));
        }
        tracing::warn!("leaving out etcd's keys of the v2 API");
    }
    for member in &cluster.left_out {
        tracing::warn!(
            member = member.name,
            peer_urls = member.peer_urls.join(","),
            "leaving out a learner or unstarted member of etcd: `etcdctl member add` it again"
        );
    }
    let voters = cluster.voters.iter().filter(|_| !is_alone);
    flags.set_initial_members(&Vec::from_iter(voters.map(|it| (&*it.name, &*it.peer_urls[0]))));
    Ok(())
}

/// Makes this member the only one.
fn force_new_cluster(directory: &Path) -> Result<(), Box<dyn Error>> {
    let member = LastMember::open(directory)?;
    if member.last.1.is_none() && member.members.len() > 1 {
        return Err("this member has not received the keys: force a new cluster on another".into());
    }
    if member.last.1.is_some_and(|etcd| etcd.has_lost_entries) {
        return Err("the log is damaged, and a new cluster would lack all later writes: take \
                    another member, or accept that with `kiva ctl recover member`"
            .into());
    }
    member.check_others_are_down()?;
    member.recover()?;
    tracing::warn!("removed all other members: drop --force-new-cluster before adding new ones");
    Ok(())
}
