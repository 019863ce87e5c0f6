//! etcd's Go client, directly and through proxies. All calls go to one member, so that they share
//! its limits.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use kiva_launcher::{Process, Proxy, free_address};

use super::table::WorkloadTable;
use super::{Setup, go, links};
use crate::servers;

/// Way from the clients to the member.
#[derive(Clone, Copy, Debug)]
enum ClientRoute {
    Direct,
    /// A connection to the member for each call.
    Nginx,
    /// One connection to the member for all clients.
    Multiplexer,
    SlowLink,
}

pub(super) fn burst(setup: &Setup<'_>, table: &mut WorkloadTable) -> Result<()> {
    for route in [ClientRoute::Direct, ClientRoute::Nginx, ClientRoute::Multiplexer] {
        play(setup, "burst", route, table)?;
    }
    Ok(())
}

pub(super) fn frozen(setup: &Setup<'_>, table: &mut WorkloadTable) -> Result<()> {
    for route in [ClientRoute::Nginx, ClientRoute::Multiplexer] {
        play(setup, "frozen", route, table)?;
    }
    Ok(())
}

pub(super) fn slow_link(setup: &Setup<'_>, table: &mut WorkloadTable) -> Result<()> {
    play(setup, "slow-link", ClientRoute::SlowLink, table)
}

fn play(
    setup: &Setup<'_>,
    workload: &str,
    route: ClientRoute,
    table: &mut WorkloadTable,
) -> Result<()> {
    let (_members, endpoints) = setup.members(&format!("{route:?}"))?;
    let member = endpoints.split(',').next().context("no member")?;
    let mut play_on = |address: &str, label: &str| {
        go::play(setup, &format!("-address {address} {workload}"), label, table)
    };
    match route {
        ClientRoute::Direct => play_on(member, ""),
        ClientRoute::Nginx => {
            let nginx = start_nginx(&setup.plan.nginx, member, setup.data_dir)?;
            play_on(&nginx.address, ", nginx")
        }
        ClientRoute::Multiplexer => play_on(&format!("{member} -multiplex"), ", multiplexed"),
        ClientRoute::SlowLink => {
            let proxy = Proxy::start(member)?;
            proxy.set_link(links::SLOW_LINK);
            play_on(proxy.address(), "")
        }
    }
}

/// Starts nginx as a gRPC proxy, in one process and with all its files in `folder`.
fn start_nginx(program: &Path, target: &str, folder: &Path) -> Result<Process> {
    let address = free_address();
    let config = format!(
        "daemon off;
        master_process off;
        pid nginx.pid;
        events {{ worker_connections 1024; }}
        http {{
            access_log off;
            client_body_temp_path nginx;
            fastcgi_temp_path nginx;
            proxy_temp_path nginx;
            scgi_temp_path nginx;
            uwsgi_temp_path nginx;
            client_max_body_size 0;
            http2_max_concurrent_streams 1000;
            # Watches are silent for long.
            client_body_timeout 1h;
            grpc_read_timeout 1h;
            server {{
                listen {address} http2;
                location / {{ grpc_pass {target}; }}
            }}
        }}"
    );
    fs::write(folder.join("nginx.conf"), config)?;
    let mut command = Command::new(program);
    command.args(["-c", "nginx.conf", "-e", "nginx.log", "-p"]).arg(folder);
    let mut nginx = Process::spawn(&mut command)?;
    let listens = servers::attempts().any(|_| TcpStream::connect(&address).is_ok());
    let log = fs::read_to_string(folder.join("nginx.log")).unwrap_or_default();
    ensure!(listens, "nginx does not listen: {log}");
    nginx.address = address;
    Ok(nginx)
}
