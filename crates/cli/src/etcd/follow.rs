//! Flags of a migration from a running etcd.

use kiva_console::exit::CliError;
use kiva_net::TlsFiles;
use kiva_server::config::SchedulerConfig;
use kiva_server::takeover::has_cluster;
use kiva_server_etcd::FollowConfig;

use super::flags::{EtcdFlags, address, is_https};

/// Returns the source to follow. Before the first start it has to answer.
pub(super) fn source(
    flags: &EtcdFlags,
    config: &SchedulerConfig,
) -> Result<Option<FollowConfig>, CliError> {
    let addresses = flags.list("follow").map(|url| address("follow", url).map(str::to_owned));
    let addresses = addresses.collect::<Result<Vec<_>, _>>()?;
    if addresses.is_empty() {
        return Ok(None);
    }
    if config.etcd.restore_from.is_some() {
        return Err(CliError::usage("--follow needs an empty directory, and no --restore-from"));
    }
    let files = ["follow-cacert", "follow-cert", "follow-key"].map(|name| flags.text(name));
    let tls = match (flags.list("follow").any(is_https), files) {
        (false, ["", "", ""]) => None,
        (true, [ca, "", ""]) if !ca.is_empty() => Some(TlsFiles::default().with_ca(ca)),
        (true, [ca, cert, key]) if !files.contains(&"") => Some(TlsFiles::new(ca, cert, key)),
        _ => {
            let message = "https goes with --follow-cacert, and --follow-cert with --follow-key";
            return Err(CliError::usage(message));
        }
    };
    let user = match flags.text("follow-user").split_once(':') {
        Some((name, password)) => Some((name.to_owned(), password.to_owned())),
        None if flags.text("follow-user").is_empty() => None,
        None => return Err(CliError::usage("--follow-user is not NAME:PASSWORD")),
    };
    let source = FollowConfig { addresses, tls, user };
    if !has_cluster(&config.data_dir) && config.join.is_none() {
        let hint =
            "name client URLs of etcd 3.5 to 3.7; it may need --follow-user or --follow-cert";
        source.check().map_err(|error| {
            CliError::refused(format!("cannot follow: {error}")).with_hint(hint)
        })?;
    }
    Ok(Some(source))
}
