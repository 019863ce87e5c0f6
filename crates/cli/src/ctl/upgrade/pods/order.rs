//! Choice of the pod that restarts next.

use kiva_client::rpc::MemberDetail;

/// StatefulSet with the pods that it is meant to have.
pub(super) struct PodSet {
    pub(super) name: String,
    /// Pods by ordinal.
    pub(super) pods: Vec<Pod>,
    /// True if it has no other pods, and all have been ready for its `minReadySeconds`.
    pub(super) is_settled: bool,
}

/// Pod of a member or a store. A member has the name of its pod.
pub(super) struct Pod {
    pub(super) name: String,
    /// Id, which tells it from its successor of the same name.
    pub(super) uid: String,
    /// Name in the DNS.
    pub(super) host: String,
    pub(super) state: PodState,
    /// True if its StatefulSet has another template now.
    pub(super) is_outdated: bool,
}

/// Stage in the life of a pod.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum PodState {
    /// Its container does not run.
    Down,
    /// Its server has not passed the startup probe, like a member that waits to join.
    Starting,
    Started,
    Ready,
    Terminating,
}

/// Returns an outdated pod that serves nobody. Its restart costs nothing, and may be the cure for
/// a wrong image or flag, so it does not wait for its turn.
pub(super) fn broken(sets: &[PodSet]) -> Option<&Pod> {
    pods(sets)
        .find(|pod| pod.is_outdated && matches!(pod.state, PodState::Down | PodState::Starting))
}

/// Returns the reason why no running pod may restart now.
pub(super) fn obstacle(sets: &[PodSet]) -> Option<String> {
    if let Some(pod) = pods(sets).find(|pod| pod.state != PodState::Ready) {
        return Some(format!("pod {} is not ready", pod.name));
    }
    let set = sets.iter().find(|set| !set.is_settled)?;
    Some(format!("pods of {} have just started, or are still stopping", set.name))
}

/// Returns the address of a node that belongs to the pods' service, but has no pod.
pub(super) fn without_pod<'a>(sets: &[PodSet], addresses: &[&'a str]) -> Option<&'a str> {
    let (_, domain) = pods(sets).next()?.host.split_once('.')?;
    addresses.iter().copied().find(|address| {
        let host = address.rsplit_once(':').map_or(*address, |(host, _)| host);
        host.split_once('.').is_some_and(|(_, its_domain)| its_domain == domain)
            && pods(sets).all(|pod| pod.host != host)
    })
}

/// Returns the name of a pod whose member does not vote.
pub(super) fn learner<'a>(sets: &'a [PodSet], members: &[MemberDetail]) -> Option<&'a str> {
    let is_learner = |name: &&str| members.iter().any(|it| it.name == *name && !it.is_voter);
    pods(sets).map(|pod| pod.name.as_str()).find(is_learner)
}

/// Returns an outdated pod of the first set that has one; the leader only if it is the last.
pub(super) fn next<'a>(sets: &'a [PodSet], members: &[MemberDetail]) -> Option<&'a Pod> {
    let leads = |pod: &&Pod| members.iter().any(|it| it.name == pod.name && it.is_leader);
    sets.iter().find_map(|set| set.pods.iter().filter(|pod| pod.is_outdated).min_by_key(leads))
}

fn pods(sets: &[PodSet]) -> impl Iterator<Item = &Pod> {
    sets.iter().flat_map(|set| &set.pods)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns sets of two outdated pods that are ready.
    fn sets() -> [PodSet; 3] {
        ["member", "a", "b"].map(|name| {
            let pod = |ordinal| Pod {
                name: format!("{name}-{ordinal}"),
                uid: String::new(),
                host: format!("{name}-{ordinal}.peers.svc"),
                state: PodState::Ready,
                is_outdated: true,
            };
            PodSet { name: name.into(), pods: vec![pod(0), pod(1)], is_settled: true }
        })
    }

    fn leader(name: &str) -> MemberDetail {
        MemberDetail {
            id: 1,
            name: name.into(),
            peer_address: String::new(),
            client_address: String::new(),
            is_leader: true,
            is_heard: true,
            is_voter: true,
        }
    }

    #[test]
    fn sets_restart_in_their_order_and_the_leader_last_in_its_own() {
        let mut sets = sets();
        let mut restarted = Vec::new();
        while let Some(name) = next(&sets, &[leader("member-0")]).map(|pod| pod.name.clone()) {
            for pod in sets.iter_mut().flat_map(|set| &mut set.pods) {
                pod.is_outdated &= pod.name != name;
            }
            restarted.push(name);
        }
        assert_eq!(restarted, ["member-1", "member-0", "a-0", "a-1", "b-0", "b-1"]);
    }

    #[test]
    fn any_pod_that_is_not_ready_holds_up_all_sets() {
        let mut sets = sets();
        assert_eq!(obstacle(&sets), None);
        sets[1].is_settled = false;
        assert!(obstacle(&sets).unwrap().starts_with("pods of a"));
        for state in [PodState::Down, PodState::Started, PodState::Terminating] {
            sets[2].pods[1].state = state;
            assert_eq!(obstacle(&sets).unwrap(), "pod b-1 is not ready");
        }
    }

    #[test]
    fn only_an_outdated_pod_that_is_down_restarts_out_of_turn() {
        let mut sets = sets();
        sets[0].pods[0].state = PodState::Started;
        sets[0].pods[1].state = PodState::Terminating;
        sets[1].pods[0].state = PodState::Down;
        assert_eq!(broken(&sets).unwrap().name, "a-0");
        sets[1].pods[0].state = PodState::Starting;
        assert_eq!(broken(&sets).unwrap().name, "a-0");
        sets[1].pods[0].is_outdated = false;
        assert!(broken(&sets).is_none());
    }

    #[test]
    fn only_nodes_of_the_same_service_need_a_pod() {
        let addresses = ["a-1.peers.svc:1", "a-2.other.svc:1", "10.0.0.1:1", "a-2.peers.svc:1"];
        assert_eq!(without_pod(&sets(), &addresses[..3]), None);
        assert_eq!(without_pod(&sets(), &addresses), Some("a-2.peers.svc:1"));
    }

    #[test]
    fn only_learners_with_a_pod_are_waited_for() {
        let joining = |name| MemberDetail { is_leader: false, is_voter: false, ..leader(name) };
        assert_eq!(learner(&sets(), &[leader("member-0"), joining("elsewhere")]), None);
        assert_eq!(learner(&sets(), &[leader("member-0"), joining("member-1")]), Some("member-1"));
    }
}
