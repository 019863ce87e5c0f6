//! `kiva ctl upgrade pods`: the steps of an upgrade on Kubernetes, as the Helm chart runs them.
//!
//! Kubernetes would update all StatefulSets side by side, and so stop a store in each zone at once.
//! The chart's have the strategy `OnDelete` instead: a pod gets the new template only when this
//! command deletes it. The command keeps no state, so it can be repeated at any point.

mod kubernetes;
mod order;

use std::time::Duration;

use clap::Args;
use kiva_client::rpc::StopTarget;
use kiva_console::connection::{ConnectionArgs, parse_seconds};
use kiva_console::exit::{CliError, ExitStatus};
use kiva_console::output::{Output, note};
use kiva_server_rpc::runtime::random_seed;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::check;
use crate::ctl::drain;
use kubernetes::KubernetesClient;
use order::{Pod, PodSet, PodState};

/// Pause between two looks at the pods, each of which is a request for every pod.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Port for other members in the chart's pods.
const PEER_PORT: u16 = 2380;
/// Port of their stores.
const STORE_PORT: u16 = 20160;
/// Time of a pod's permit to stop: twice its grace period.
const PERMIT_TIME: Duration = Duration::from_secs(600);

/// Flags of `kiva ctl upgrade pods`.
#[derive(Debug, Args)]
pub(super) struct PodsArgs {
    /// StatefulSets in the namespace of this pod, in the order of their restarts
    #[arg(required = true, value_name = "STATEFULSET")]
    sets: Vec<String>,
    /// Add the pods that wait to join as members, which `kiva etcd` requires
    #[arg(long)]
    add_members: bool,
    /// Longest wait for the next step
    #[arg(long, value_name = "SECONDS", value_parser = parse_seconds, default_value = "900")]
    wait: Duration,
}

/// Result of one look at the pods.
enum RolloutStep {
    /// A pod was deleted, or added as a member.
    Changed {
        action: &'static str,
        pod: String,
    },
    Done,
}

/// Runs until all pods have their template and are ready, and the cluster passes the check.
pub(super) async fn run(
    args: &PodsArgs,
    connection: &ConnectionArgs,
    out: &mut Output,
) -> Result<ExitStatus, CliError> {
    let kubernetes = KubernetesClient::in_pod(connection.timeout)?;
    let mut give_up = Instant::now() + args.wait;
    let mut last_obstacle = String::new();
    loop {
        match step(args, &kubernetes, connection).await {
            Ok(RolloutStep::Done) => {
                out.answer(&json!({ "action": "done" }), || "all pods are up to date".into())?;
                return Ok(ExitStatus::Done);
            }
            Ok(RolloutStep::Changed { action, pod }) => {
                out.answer(&json!({ "action": action, "pod": pod }), || format!("{action} {pod}"))?;
                out.flush()?;
                give_up = Instant::now() + args.wait;
            }
            // Without an end, pods would restart at a time at which nobody expects it.
            Err(obstacle) if Instant::now() >= give_up => {
                return Err(obstacle.with_context("gave up").with_hint(
                    "fix that, and repeat `helm upgrade`; a pod that runs but cannot become ready \
                     gets its new settings with `kubectl delete pod`",
                ));
            }
            Err(obstacle) if obstacle.message != last_obstacle => {
                note(&format!("waiting: {}", obstacle.message));
                last_obstacle = obstacle.message;
            }
            Err(_) => {}
        }
        sleep(LOOK_INTERVAL).await;
    }
}

/// Takes the next step. An error is the reason to wait.
async fn step(
    args: &PodsArgs,
    kubernetes: &KubernetesClient,
    connection: &ConnectionArgs,
) -> Result<RolloutStep, CliError> {
    let mut sets = Vec::new();
    for name in &args.sets {
        sets.push(kubernetes.pod_set(name).await?);
    }
    let restart = async |pod: &Pod| {
        kubernetes.delete(pod).await?;
        Ok(RolloutStep::Changed { action: "restarting", pod: pod.name.clone() })
    };
    if let Some(pod) = order::broken(&sets) {
        return restart(pod).await;
    }
    if args.add_members
        && let Some(pod) = add_member(&sets, connection).await?
    {
        return Ok(RolloutStep::Changed { action: "added", pod });
    }
    if let Some(obstacle) = order::obstacle(&sets) {
        return Err(CliError::refused(obstacle));
    }
    // A recovery stops all members, so none could answer.
    if sets.iter().all(|set| set.pods.is_empty()) {
        return Ok(RolloutStep::Done);
    }
    let scheduler = connection.connect(connection.options()).await?.scheduler();
    let members = scheduler.list_members().await?;
    let stores = scheduler.stores().await?;
    let of_members = members.iter().map(|it| it.peer_address.as_str());
    let addresses = Vec::from_iter(of_members.chain(stores.iter().map(|it| it.address.as_str())));
    // The check would miss such a store for 20 seconds.
    if let Some(address) = order::without_pod(&sets, &addresses) {
        return Err(CliError::refused(format!(
            "{address} is in the cluster, but has no pod: raise the replicas again, or remove it"
        )));
    }
    check::require(connection, &scheduler).await?;
    if let Some(name) = order::learner(&sets, &members) {
        return Err(CliError::refused(format!("member {name} does not vote")));
    }
    let Some(pod) = order::next(&sets, &members) else { return Ok(RolloutStep::Done) };
    let target = if members.iter().any(|it| it.name == pod.name) {
        StopTarget::MemberNamed(pod.name.clone())
    } else {
        StopTarget::StoreAt(format!("{}:{STORE_PORT}", pod.host))
    };
    // Kubernetes stops a pod even if its hook is refused, so the permit has to precede that.
    let requester = random_seed();
    match scheduler.change_permits(target.clone(), PERMIT_TIME, requester).await {
        Ok(answer) => answer.obstacle.map_or(Ok(()), |it| Err(CliError::refused(it)))?,
        Err(error) if drain::lacks_permits(&error) => return restart(pod).await,
        Err(error) => return Err(error.into()),
    }
    let restarted = restart(pod).await;
    if restarted.is_err() {
        // The pod would stay unready, and hold up the next attempt.
        scheduler.change_permits(target, Duration::ZERO, requester).await?;
    }
    restarted
}

/// Adds one running pod that is no member, and returns its name.
async fn add_member(
    sets: &[PodSet],
    connection: &ConnectionArgs,
) -> Result<Option<String>, CliError> {
    let pods = sets.iter().flat_map(|set| &set.pods);
    let waits = |pod: &&Pod| matches!(pod.state, PodState::Starting | PodState::Started);
    let waiting = Vec::from_iter(pods.filter(waits));
    if waiting.is_empty() {
        return Ok(None);
    }
    let scheduler = connection.connect(connection.options()).await?.scheduler();
    let members = scheduler.list_members().await?;
    for pod in waiting {
        let address = format!("{}:{PEER_PORT}", pod.host);
        // A member from `etcdctl member add` has no name until it has joined.
        if !members.iter().any(|it| it.name == pod.name || it.peer_address == address) {
            scheduler.add_member(&pod.name, &address).await?;
            return Ok(Some(pod.name.clone()));
        }
    }
    Ok(None)
}
