//! Region heartbeats per second that a scheduler processes on one stream.
//!
//! Scheduler and store run in one process over loopback. The store leads 100,000 regions and
//! repeats their heartbeats on its single stream; they contain no changes, like most heartbeats.
//!
//! ```text
//! cargo bench -p kiva-server --bench heartbeats
//! ```
#![expect(
    clippy::disallowed_methods,
    clippy::print_stdout,
    reason = "a measurement takes the time and prints it"
)]

use std::error::Error;
use std::net::TcpListener;
use std::time::Instant;

use kiva_proto::metapb;
use kiva_proto::pdpb::pd_client::PdClient;
use kiva_proto::pdpb::{
    AllocIdRequest, BootstrapRequest, GetMembersRequest, RegionHeartbeatRequest, RequestHeader,
};
use kiva_server::config::SchedulerConfig;
use kiva_server_rpc::runtime;
use kiva_server_scheduler::scheduler;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

const REGIONS: u64 = 100_000;
const ROUNDS: u64 = 20;

fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let config = SchedulerConfig {
        name: "one".to_owned(),
        data_dir: dir.path().to_owned(),
        replicas: Some(1),
        ..SchedulerConfig::default()
    };
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let peers = TcpListener::bind("127.0.0.1:0")?;
    let (trigger, shutdown) = runtime::shutdown();
    let running = scheduler::run(&config, listener, peers, shutdown)?;
    let url = format!("http://{}", running.address());
    let reporting = std::thread::spawn(move || -> Result<f64, String> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| error.to_string())?;
        runtime.block_on(report(url)).map_err(|error| error.to_string())
    });
    let rate = reporting.join().map_err(|_| "the store panicked")??;
    println!("{rate:.0} reports per second on one stream");
    trigger.request();
    running.join()?;
    Ok(())
}

fn region(number: u64, version: u64) -> metapb::Region {
    let bound = |number: u64| match number {
        0 | REGIONS => Vec::new(),
        number => format!("t_0000000077_r_{number:012}").into_bytes(),
    };
    let whole = version == 1;
    metapb::Region {
        id: 2 * number + 2,
        start_key: bound(number).into(),
        end_key: bound(if whole { 0 } else { number + 1 }).into(),
        region_epoch: Some(metapb::RegionEpoch { conf_ver: 1, version }),
        peers: vec![metapb::Peer { id: 2 * number + 3, store_id: 1, ..Default::default() }],
        ..metapb::Region::default()
    }
}

/// Returns the number of heartbeats processed per second.
async fn report(url: String) -> Result<f64, Box<dyn Error>> {
    let mut pd = PdClient::connect(url).await?;
    let members = pd.get_members(GetMembersRequest::default()).await?.into_inner();
    let cluster_id = members.header.ok_or("an answer without a header")?.cluster_id;
    let header = Some(RequestHeader { cluster_id, ..RequestHeader::default() });
    for _ in 0..=2 * REGIONS / 100_000 {
        pd.alloc_id(AllocIdRequest { header: header.clone(), count: 100_000 }).await?;
    }
    let store = metapb::Store {
        id: 1,
        address: "127.0.0.1:1".to_owned(),
        version: "8.5.0".to_owned(),
        ..metapb::Store::default()
    };
    let first =
        BootstrapRequest { header: header.clone(), store: Some(store), region: Some(region(0, 1)) };
    pd.bootstrap(first).await?;
    let (sender, receiver) = mpsc::channel(1_024);
    let mut answers = pd.region_heartbeat(ReceiverStream::new(receiver)).await?.into_inner();
    let message = |region: metapb::Region| RegionHeartbeatRequest {
        header: header.clone(),
        leader: region.peers.first().copied(),
        region: Some(region),
        term: 6,
        approximate_size: 96 << 20,
        ..RegionHeartbeatRequest::default()
    };
    let all: Vec<_> = (0..REGIONS).map(|number| message(region(number, 2))).collect();
    let mut began = Instant::now();
    for round in 0..=ROUNDS {
        for report in &all {
            sender.send(report.clone()).await?;
        }
        // This heartbeat is from before a split: its refusal shows that all earlier ones were
        // processed.
        sender.send(message(region(0, 1))).await?;
        answers.message().await?.ok_or("the stream has ended")?;
        if round == 0 {
            began = Instant::now();
        }
    }
    Ok((ROUNDS * REGIONS) as f64 / began.elapsed().as_secs_f64())
}
