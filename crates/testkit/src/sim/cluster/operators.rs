//! Two operators who run the product's [drain](kiva_control::drain) at the same time.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use kiva_api::placement::{ClusterNode, StopTarget};
use kiva_base::{Clock, StoreId, ZONE_LABEL};
use kiva_control::drain::{Drain, DrainError};
use kiva_kv::BlockingPool;
use kiva_scheduler::config::Task;
use kiva_scheduler::{Error, ScheduleConfig, Scheduler, Store, StoreSettings};

use super::SimCluster;
use super::client_ports::SimPorts;
use super::maintenance::zone_of;
use crate::sim::Host;

/// Target of a drain, with the hosts that may stop or the reason why none may.
pub(super) type OperatorAnswer = (StopTarget, Result<Vec<Host>, String>);

/// Store that takes the address of one that is away. The first operator knows it by that address.
pub(super) struct AddressReuse {
    pub(super) taker: StoreId,
    pub(super) away: StoreId,
}

/// Pause before a failed call is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Longest time between the start of the operators and a failover.
const FAILOVER_DELAY_MAX: Duration = Duration::from_millis(800);
/// Time without a leading scheduler in it.
const OUTAGE: Duration = Duration::from_secs(2);

/// Interval at which the scheduler gets to its decisions about permits.
const DECISION_INTERVAL: Duration = Duration::from_millis(50);

/// Pool that runs all waiting jobs at the same moment, as a real one runs them side by side.
pub(super) struct ConcurrentPool(pub(super) SimPorts);

impl BlockingPool for ConcurrentPool {
    fn run(&self, job: Box<dyn FnOnce() + Send>) {
        let clock = self.0.clock.clone();
        self.0.spawner.start("pool", async move {
            let passed = clock.now().elapsed().as_nanos() % DECISION_INTERVAL.as_nanos();
            clock.sleep(DECISION_INTERVAL - Duration::from_nanos(passed as u64)).await;
            job();
        });
    }
}

impl SimCluster {
    /// Starts the drains after a delay. Each comes with the hosts that it is meant for.
    pub(super) fn spawn_operators(
        &mut self,
        mut drains: [(Drain, Vec<Host>); 2],
        delay: Duration,
        reuse: Option<AddressReuse>,
    ) {
        let seed = self.rng.next_u64();
        // Witnesses need the grant alone: moving the leaders reveals some of the trouble.
        let is_hasty = self.rng.index(2) == 0 || self.config.only_trouble.is_some();
        let ports = self.client_ports(Host::Simulator, seed);
        self.spawner.start("operators", async move {
            ports.clock.sleep(delay).await;
            // The workload's random placement moves leaders otherwise, and knows of no drain.
            insist(&ports, |it| async move { prepare(&it).await }).await;
            let mut original = None;
            if let Some(AddressReuse { taker, away }) = reuse {
                let find = |id: StoreId| {
                    insist(&ports, move |it| async move { Ok(it.store(id.get())?.store) })
                };
                let store = find(taker).await;
                let address = find(away).await.address;
                register(&ports, Store { address: address.clone(), ..store.clone() }).await;
                drains[0].0.target = StopTarget::StoreAt(address);
                original = Some(store);
            }
            let answers = join_all(
                (seed / 2 + 1..)
                    .zip(drains)
                    .map(|(number, it)| operate(&ports, it, number, is_hasty)),
            )
            .await;
            if let Some(store) = original {
                register(&ports, store).await;
            }
            let pause =
                |it: Scheduler| async move { it.pause_task(Task::Leaders.name(), true).await };
            insist(&ports, pause).await;
            ports.handle.post(move |cluster, _| cluster.maintenance.answers = answers);
        });
    }

    /// Lets the scheduler's leader fail while the operators ask.
    pub(super) fn spawn_failover(&mut self) {
        let delay = self.rng.duration(&(Duration::ZERO..FAILOVER_DELAY_MAX));
        let seed = self.rng.next_u64();
        let clock = Arc::new(self.time.clock());
        let handle = self.handle.clone();
        self.maintenance.is_failing_over = true;
        self.count("failovers during maintenance", 1);
        self.spawner.start("failover", async move {
            clock.sleep(delay).await;
            handle.run(move |cluster, sim| cluster.fail_scheduler(seed, sim)).await;
            clock.sleep(OUTAGE).await;
            handle.post(|cluster, sim| {
                cluster.recover_scheduler(sim);
                cluster.maintenance.is_failing_over = false;
            });
        });
    }
}

/// Gives the stores their zones, and lets the scheduler move leaders.
async fn prepare(scheduler: &Scheduler) -> Result<(), Error> {
    for view in scheduler.stores() {
        let labels = vec![(ZONE_LABEL.to_owned(), zone_of(view.store.id).to_owned())];
        let settings = StoreSettings { labels, ..view.settings };
        scheduler.put_store_settings(view.store.id.get(), settings).await?;
    }
    // A region does not wait for a store that is down for good, which takes only seconds here.
    scheduler.update_config(|it| it.store_down = ScheduleConfig::default().store_down).await?;
    scheduler.pause_task(Task::Leaders.name(), false).await
}

async fn register(ports: &SimPorts, store: Store) {
    insist(ports, move |it| async move { it.put_store(store).await }).await;
}

async fn insist<T: Send + 'static, F: Future<Output = Result<T, Error>> + Send>(
    ports: &SimPorts,
    call: impl FnOnce(Scheduler) -> F + Clone + Send + 'static,
) -> T {
    loop {
        let call = call.clone();
        if let Ok(result) = ports.call_scheduler(move |it| call(it.scheduler)).await {
            return result;
        }
        ports.clock.sleep(RETRY_PAUSE).await;
    }
}

/// Runs a drain. A hasty operator stops at the grant, like the Helm chart's job.
async fn operate(
    ports: &SimPorts,
    (drain, hosts): (Drain, Vec<Host>),
    requester: u64,
    is_hasty: bool,
) -> OperatorAnswer {
    let scheduler = ports.clone().connect().scheduler();
    let ask = async |target: StopTarget, time| {
        let answer = scheduler.change_permits(target.clone(), time, requester).await;
        let line = format!("maintenance: {target} for {time:?}: {answer:?}");
        ports.handle.post(move |it, sim| it.trace(sim, Host::Simulator, format_args!("{line}")));
        answer
    };
    let outcome = if is_hasty {
        let give_up = ports.clock.now() + drain.timeout;
        loop {
            match ask(drain.target.clone(), drain.time).await {
                Ok(answer) if answer.obstacle.is_none() => break Ok(answer),
                Ok(_) if ports.clock.now() < give_up => ports.clock.sleep(RETRY_PAUSE).await,
                Ok(answer) => break Err(DrainError::GaveUp(answer)),
                Err(error) => break Err(DrainError::Call(error)),
            }
        }
    } else {
        drain.run(&ports.clock, ask, drop).await
    };
    let answer = match outcome {
        // A member that does not report has no known zone, and so no permit.
        Ok(answer) if matches!(drain.target, StopTarget::Zone(_)) => {
            Ok(hosts.into_iter().filter(|it| is_among(*it, &answer.nodes)).collect())
        }
        Ok(_) => Ok(hosts),
        Err(DrainError::Call(error)) => Err(error.to_string()),
        Err(DrainError::GaveUp(answer)) => Err(format!("{answer:?}")),
    };
    (drain.target, answer)
}

fn is_among(host: Host, nodes: &[ClusterNode]) -> bool {
    nodes.iter().any(|node| match *node {
        ClusterNode::Member(id) => host == Host::Scheduler(id.get()),
        ClusterNode::Store(id) => host == Host::Store(id),
    })
}
