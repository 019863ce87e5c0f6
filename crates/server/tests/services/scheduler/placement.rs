//! Instructions of a scheduler to region leaders and stores, over real sockets.
#![expect(clippy::disallowed_methods, reason = "a test may start tasks")]

use kiva_proto::kivapb::{
    AddOperatorRequest, DescribeRegionRequest, DescribeStoreRequest, ListOperatorsRequest,
    ListRegionsRequest, OperatorKind, RegionOrder, ReportLogRequest, ReportLogResponse,
};

use super::*;

/// Heartbeat stream of one store.
struct HeartbeatStream {
    reports: mpsc::Sender<RegionHeartbeatRequest>,
    instruction: Streaming<RegionHeartbeatResponse>,
}

impl HeartbeatStream {
    async fn next(&mut self) -> RegionHeartbeatResponse {
        self.instruction.message().await.unwrap().expect("the stream goes on")
    }

    /// Next instruction for this version of the peers. Repeated earlier ones are skipped.
    async fn instruction(&mut self, conf_ver: u64) -> RegionHeartbeatResponse {
        loop {
            let instruction = self.next().await;
            accepted(instruction.header.clone());
            if instruction.region_epoch.unwrap().conf_ver == conf_ver {
                return instruction;
            }
        }
    }

    /// Text of the next refusal. All earlier heartbeats have been processed then.
    async fn refused(&mut self) -> String {
        loop {
            let instruction = self.next().await;
            if instruction.header.as_ref().unwrap().error.is_some() {
                assert_eq!(instruction.region_id, 4);
                return refusal(instruction.header).1;
            }
        }
    }
}

impl TestScheduler {
    /// Starts a cluster with ids for stores 1 to 3, and region 4 of all keys with peer 5 on
    /// store 1.
    async fn with_region() -> Self {
        let mut world = Self::new().await;
        let request = AllocIdRequest { header: world.header(), count: 5 };
        let last = world.pd.alloc_id(request).await.unwrap().into_inner().id;
        assert_eq!(last, 5, "an empty directory");
        let request = BootstrapRequest {
            header: world.header(),
            store: Some(store(1)),
            region: Some(region(1, 1, &[(5, 1)])),
        };
        accepted(world.pd.bootstrap(request).await.unwrap().into_inner().header);
        world
    }

    async fn join(&mut self, id: u64) {
        let request = PutStoreRequest { header: self.header(), store: Some(store(id)) };
        accepted(self.pd.put_store(request).await.unwrap().into_inner().header);
    }

    async fn stream(&mut self) -> HeartbeatStream {
        let (reports, receiver) = mpsc::channel(64);
        let instruction = self.pd.region_heartbeat(ReceiverStream::new(receiver)).await.unwrap();
        HeartbeatStream { reports, instruction: instruction.into_inner() }
    }

    async fn report_log(
        &mut self,
        store_id: u64,
        position: u64,
        is_start: bool,
    ) -> ReportLogResponse {
        let request = ReportLogRequest {
            header: self.header(),
            store_id,
            position,
            is_start,
            log_id: None,
            binary_version: kiva_base::ClusterVersion::CURRENT.0,
        };
        self.ours.report_log(request).await.unwrap().into_inner()
    }

    async fn epoch(&mut self) -> metapb::RegionEpoch {
        let request = GetRegionByIdRequest {
            header: self.header(),
            region_id: 4,
            ..GetRegionByIdRequest::default()
        };
        let found = self.pd.get_region_by_id(request).await.unwrap().into_inner();
        found.region.unwrap().region_epoch.unwrap()
    }
}

fn region(conf_ver: u64, version: u64, peers: &[(u64, u64)]) -> metapb::Region {
    let region_epoch = Some(metapb::RegionEpoch { conf_ver, version });
    metapb::Region { region_epoch, ..super::region(4, "", "", version, peers) }
}

#[track_caller]
fn accepted(header: Option<ResponseHeader>) {
    assert_eq!(header.expect("every answer has a header").error, None);
}

/// Single membership change of a response.
#[track_caller]
fn change(instruction: &RegionHeartbeatResponse) -> (ConfChangeType, metapb::Peer) {
    let [change] = &instruction.change_peer_v2.as_ref().unwrap().changes[..] else {
        panic!("there is one change: {instruction:?}");
    };
    (change.change_type(), change.peer.unwrap())
}

#[tokio::test]
async fn a_leader_gets_instructions_unsolicited_and_in_responses() {
    let mut world = TestScheduler::with_region().await;
    let mut stream = world.stream().await;
    stream.reports.send(world.report(region(1, 1, &[(5, 1)]))).await.unwrap();
    world.join(2).await;
    // The next periodic check of the scheduler finds the new store.
    let instruction = stream.instruction(1).await;
    let (kind, learner) = change(&instruction);
    assert_eq!((kind, learner.store_id), (ConfChangeType::AddLearnerNode, 2));
    assert_eq!(learner.role(), metapb::PeerRole::Learner);
    assert_eq!((instruction.region_id, instruction.target_peer.unwrap().id), (4, 5));

    let mut changed = region(2, 1, &[(5, 1), (learner.id, 2)]);
    changed.peers[1].set_role(metapb::PeerRole::Learner);
    let mut behind = world.report(changed.clone());
    behind.pending_peers = vec![changed.peers[1]];
    behind.approximate_size = 77;
    stream.reports.send(behind).await.unwrap();
    stream.reports.send(world.report(changed)).await.unwrap();
    // No instruction was due while the learner was behind.
    let (kind, voter) = change(&stream.instruction(2).await);
    assert_eq!((kind, voter.id), (ConfChangeType::AddNode, learner.id));

    // An outdated heartbeat is answered with an error, and the stream continues.
    stream.reports.send(world.report(region(1, 1, &[(5, 1)]))).await.unwrap();
    assert!(stream.refused().await.contains("epoch"));
    // Malformed heartbeats are answered with an error too.
    let nobody = RegionHeartbeatRequest { leader: None, ..world.report(region(9, 9, &[(5, 1)])) };
    stream.reports.send(nobody).await.unwrap();
    assert!(stream.refused().await.contains("`leader`"));
    assert_eq!(world.epoch().await.conf_ver, 2);
    drop(stream);
    world.stop().await;
}

#[tokio::test]
async fn a_manual_operator_reaches_the_stream_of_the_leader() {
    let mut world = TestScheduler::with_region().await;
    world.join(2).await;
    world.join(3).await;
    let three = region(3, 1, &[(5, 1), (6, 2), (7, 3)]);
    let mut old = world.stream().await;
    let stale = world.report(region(1, 1, &[(5, 1)]));
    old.reports.send(world.report(three.clone())).await.unwrap();
    old.reports.send(stale.clone()).await.unwrap();
    old.refused().await;
    // After a reconnection of the store, instructions go to the new stream.
    let mut stream = world.stream().await;
    let mut behind = world.report(three.clone());
    behind.pending_peers = vec![three.peers[2]];
    stream.reports.send(behind).await.unwrap();
    stream.reports.send(stale).await.unwrap();
    stream.refused().await;

    let header = world.header();
    let wanted = |kind: OperatorKind, store_id| AddOperatorRequest {
        header: header.clone(),
        kind: kind as i32,
        region_id: 4,
        store_id,
        ..AddOperatorRequest::default()
    };
    let transfer = |store| wanted(OperatorKind::TransferLeader, store);
    let answer = world.ours.add_operator(transfer(3)).await.unwrap().into_inner();
    assert!(refusal(answer.header).1.contains("cannot lead now"), "it is behind");
    let answer = world.ours.add_operator(transfer(2)).await.unwrap().into_inner();
    accepted(answer.header);
    assert_eq!(answer.operator.unwrap().status(), OperatorStatus::Running);
    let instruction = stream.instruction(3).await;
    assert_eq!(instruction.transfer_leader.unwrap().peer.unwrap().id, 6);
    assert_eq!(instruction.target_peer.unwrap().id, 5);

    let request = GetOperatorRequest { header: header.clone(), region_id: 4 };
    let answer = world.pd.get_operator(request.clone()).await.unwrap().into_inner();
    assert_eq!(
        (&answer.desc[..], answer.status()),
        (&b"transfer-leader"[..], OperatorStatus::Running)
    );
    let moved = RegionHeartbeatRequest {
        leader: Some(three.peers[1]),
        term: 7,
        keys_read: 77,
        ..world.report(three)
    };
    // The new leader is on store 2, which has a stream of its own.
    let mut other = world.stream().await;
    other.reports.send(moved).await.unwrap();
    let peer = wanted(OperatorKind::RemovePeer, 1);
    let mut begun = world.ours.add_operator(peer.clone()).await.unwrap().into_inner();
    while begun.operator.is_none() {
        // The transfer runs until the heartbeat has been processed.
        assert!(refusal(begun.header).1.contains("already has a running operator"));
        begun = world.ours.add_operator(peer.clone()).await.unwrap().into_inner();
    }
    let (kind, gone) = change(&other.instruction(3).await);
    assert_eq!((kind, gone.id), (ConfChangeType::RemoveNode, 5));

    let request = ListOperatorsRequest { header: header.clone(), with_finished: true };
    let all = world.ours.list_operators(request).await.unwrap().into_inner().operators;
    let all: Vec<_> = all.iter().map(|o| (o.description.as_str(), o.status())).collect();
    let expected =
        [("remove-peer", OperatorStatus::Running), ("transfer-leader", OperatorStatus::Success)];
    assert_eq!(all, expected);
    let request = DescribeRegionRequest { header: header.clone(), region_id: 4 };
    let found = world.ours.describe_region(request).await.unwrap().into_inner();
    assert_eq!(found.region.unwrap().leader.unwrap().id, 6);
    assert_eq!(found.operator.unwrap().steps.last().unwrap(), "remove 5@1");
    let request = DescribeRegionRequest { header: header.clone(), region_id: 99 };
    let found = world.ours.describe_region(request).await.unwrap().into_inner();
    assert_eq!(found.region, None);

    // Lists regions by load, or those of a store.
    let list = async |order: RegionOrder, store_id| {
        let order = order as i32;
        let request = ListRegionsRequest { header: header.clone(), order, store_id, limit: 9 };
        let found = world.ours.clone().list_regions(request).await.unwrap().into_inner();
        found.regions.iter().map(|found| found.load.unwrap().keys_read).collect::<Vec<_>>()
    };
    assert_eq!(list(RegionOrder::Load, 0).await, [77]);
    assert_eq!(list(RegionOrder::Key, 3).await, [77]);
    assert!(list(RegionOrder::Key, 9).await.is_empty());
    drop((old, stream, other));
    world.stop().await;
}

#[tokio::test]
async fn a_store_learns_which_peers_have_lost_their_log() {
    let mut world = TestScheduler::with_region().await;
    let instruction = world.report_log(1, 900, false).await;
    accepted(instruction.header);
    assert_eq!((instruction.position, instruction.lost_below), (900, 0));
    assert_eq!(world.report_log(1, 900, true).await.lost_below, 0);
    let instruction = world.report_log(1, 899, true).await;
    assert!(instruction.lost_below > 5, "peer 5 is among them: {instruction:?}");
    let next = AllocIdRequest { header: world.header(), count: 1 };
    let next = world.pd.alloc_id(next).await.unwrap().into_inner().id;
    assert!(next > instruction.lost_below, "a newer peer is not affected");
    let unknown = world.report_log(3, 5, false).await;
    assert_eq!(refusal(unknown.header).1, "invalid store ID 3, not found");
    assert_eq!(world.report_log(3, 5, true).await.lost_below, 0);

    let request = DescribeStoreRequest { header: world.header(), store_id: 1 };
    let found = world.ours.describe_store(request).await.unwrap().into_inner();
    assert_eq!((found.peers, found.leaders), (1, 1));
    assert_eq!(found.log.unwrap().lost_below, instruction.lost_below);
    assert_eq!(found.stats, None, "it has sent no heartbeat");
    world.stop().await;
}

/// Covers 3C-hb-concurrent.
#[tokio::test]
async fn of_concurrent_heartbeats_the_newest_wins() {
    const STREAMS: u64 = 8;
    const REPORTS: u64 = 2_000;
    let mut world = TestScheduler::with_region().await;
    let mut tasks = Vec::new();
    for number in 0..STREAMS {
        let stream = world.stream().await;
        // Each epoch once, in a different order on each stream.
        let reports: Vec<_> = (0..REPORTS / STREAMS)
            .map(|n| n * STREAMS + number)
            .map(|n| (n * 7_919) % REPORTS)
            .map(|version| world.report(region(1, version + 1, &[(5, 1)])))
            .collect();
        tasks.push(tokio::spawn(async move {
            let HeartbeatStream { reports: sender, mut instruction } = stream;
            let sending = async move {
                for report in reports {
                    sender.send(report).await.unwrap();
                }
            };
            let hearing = async move {
                let mut answers = 0;
                // The response stream ends after all heartbeats have been processed.
                while instruction.message().await.unwrap().is_some() {
                    answers += 1;
                }
                answers
            };
            tokio::join!(sending, hearing).1
        }));
    }
    let mut refused = 0;
    for task in tasks {
        refused += task.await.unwrap();
    }
    assert!(refused > 0, "some were outdated");
    let epoch = world.epoch().await;
    assert_eq!((epoch.conf_ver, epoch.version), (1, REPORTS));
    world.stop().await;
}

/// After a partial result, the scheduler asks for the remaining splits only.
#[tokio::test]
async fn a_request_for_several_splits_waits_for_the_last_one() {
    let mut world = TestScheduler::with_region().await;
    let mut stream = world.stream().await;
    let wanted = SplitRegionsRequest {
        header: world.header(),
        split_keys: vec!["m".into(), "t".into()],
        ..SplitRegionsRequest::default()
    };
    let mut pd = world.pd.clone();
    let piece = |id, peer, start: &'static str, end: &'static str, version| metapb::Region {
        id,
        start_key: start.into(),
        end_key: end.into(),
        ..region(1, version, &[(peer, 1)])
    };
    let keys = |instruction: RegionHeartbeatResponse| instruction.split_region.unwrap().keys;
    let store = async {
        // A round trip lets the request arrive before the leader's first heartbeat.
        world.epoch().await;
        stream.reports.send(world.report(region(1, 1, &[(5, 1)]))).await.unwrap();
        assert_eq!(keys(stream.next().await), ["m", "t"]);
        for piece in [piece(4, 5, "", "m", 2), piece(6, 7, "m", "", 2)] {
            stream.reports.send(world.report(piece)).await.unwrap();
        }
        // Repeated, with the remaining key only.
        while keys(stream.next().await) != ["t"] {}
        assert_eq!(world.epoch().await.version, 2);
        for piece in [piece(6, 7, "m", "t", 3), piece(8, 9, "t", "", 3)] {
            stream.reports.send(world.report(piece)).await.unwrap();
        }
        std::future::pending().await
    };
    let answer = tokio::select! {
        biased;
        answer = pd.split_regions(wanted) => answer.unwrap().into_inner(),
        never = store => never,
    };
    assert_eq!((answer.finished_percentage, answer.regions_id), (100, vec![6, 8]));
    drop(stream);
    world.stop().await;
}
