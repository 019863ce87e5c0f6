//! Round trips of the scheduler's requests and replies.

use std::time::Duration;

use kiva_base::{RaftTerm, RegionLoad};

use super::tests::{Samples, for_each_seed};
use crate::placement::*;

fn labels(s: &mut Samples) -> Vec<(String, String)> {
    s.list(|s| (s.text(), s.text()))
}

fn operator(s: &mut Samples) -> OperatorInfo {
    use OperatorStatus::*;
    OperatorInfo {
        region: s.region_id(),
        description: s.text(),
        status: s.choice(&[Running, Success, Timeout, Cancelled, Replaced]),
        steps: s.list(Samples::text),
        done: s.below(9),
        age: Duration::from_millis(s.number()),
    }
}

fn rule(s: &mut Samples) -> RuleSpec {
    RuleSpec {
        name: s.text(),
        level: s.number() as u32,
        range: s.region().range,
        role: s.choice(&[RuleRole::Voter, RuleRole::Follower, RuleRole::Learner]),
        count: s.number() as u32,
        constraints: s.list(Samples::text),
    }
}

#[test]
fn regions_and_operators_decode_to_themselves() {
    for_each_seed(|s| {
        let detail = RegionDetail {
            info: RegionInfo { region: s.region(), leader: s.maybe(Samples::peer) },
            term: RaftTerm(s.number()),
            down: s.list(|s| (s.peer(), Duration::from_secs(s.number()))),
            pending: s.list(Samples::peer),
            size_bytes: s.number(),
            keys: s.number(),
            load: RegionLoad {
                keys_read: s.number(),
                bytes_read: s.number(),
                keys_written: s.number(),
                bytes_written: s.number(),
            },
            operator: s.maybe(operator),
        };
        assert_eq!(RegionDetail::decode(detail.clone().encode()), Ok(Some(detail)));
        let ended =
            FinishedOperator { operator: operator(s), task: s.text(), ended_ms: s.number() };
        assert_eq!(FinishedOperator::decode(ended.clone().encode()), Ok(ended));
        let families = s.list(|s| ColumnFamilyDigest {
            family: s.text(),
            pairs: s.number(),
            bytes: s.number(),
            hash: s.number(),
        });
        let digest = ReplicaDigest {
            region: s.region(),
            applied: (RaftTerm(s.number()), s.number()),
            families,
        };
        assert_eq!(ReplicaDigest::decode(digest.clone().encode()), Ok(digest));
    });
}

#[test]
fn stores_and_members_decode_to_themselves() {
    for_each_seed(|s| {
        let disk = s.maybe(|s| StoreDisk {
            capacity: s.number(),
            available: s.number(),
            used: s.number(),
        });
        let detail = StoreDetail {
            store: StoreInfo {
                id: s.store_id(),
                address: s.text(),
                state: s.choice(&[StoreStatus::Up, StoreStatus::Offline, StoreStatus::Tombstone]),
                version: s.text(),
                status_address: s.text(),
                labels: labels(s),
            },
            health: s.choice(&[StoreHealth::Up, StoreHealth::Disconnected, StoreHealth::Down]),
            disk,
            late: disk.and(s.maybe(|s| s.choice(&[SlowStoreCause::Disk, SlowStoreCause::Engine]))),
            peers: s.number(),
            leaders: s.number(),
            pending: s.number(),
            size_bytes: s.number(),
            log_position: s.number(),
            lost_below: s.number(),
            ways: StoreSettings {
                leader_weight: s.number() as u32,
                data_weight: s.number() as u32,
                arriving_max: s.number() as u32,
                labels: labels(s),
            },
        };
        assert_eq!(StoreDetail::decode(detail.clone().encode()), Ok(detail));
        let member = MemberDetail {
            id: s.number(),
            name: s.text(),
            peer_address: s.text(),
            client_address: s.text(),
            is_leader: s.flag(),
            is_heard: s.flag(),
            is_voter: s.flag(),
        };
        assert_eq!(MemberDetail::decode(member.clone().encode()), member);
    });
}

#[test]
fn the_configuration_and_its_changes_decode_to_themselves() {
    for_each_seed(|s| {
        let config = DynamicConfig {
            settings: s.list(|s| SettingInfo {
                name: s.text(),
                value: s.text(),
                initial: s.text(),
                about: s.text(),
            }),
            tasks: s.list(|s| TaskInfo {
                name: s.text(),
                about: s.text(),
                is_paused: s.flag(),
                running: s.number(),
            }),
            rules: s.list(rule),
        };
        assert_eq!(DynamicConfig::decode(config.clone().encode()), Ok(config));
        for change in [
            ConfigChange::Set { name: s.text(), value: s.text() },
            ConfigChange::Pause { task: s.text(), is_paused: s.flag() },
            ConfigChange::PutRule(rule(s)),
            ConfigChange::RemoveRule(s.text()),
        ] {
            assert_eq!(ConfigChange::decode(change.clone().encode()), Ok(change));
        }
    });
}
