//! Directories that are built here, and small ones that each version of etcd has written.

mod files;

use std::io::{Cursor, Read};

use super::EtcdDirectoryError::*;
use super::request::{ADD_LEARNER, ADD_VOTER, REMOVE_MEMBER, UPDATE_MEMBER, V3Kind};
use super::*;
use crate::backup::describe;
use crate::keys::branch;
use crate::pb::compare::{CompareTarget, TargetUnion};
use crate::pb::*;
use files::{Directory, url};

/// Returns the directory of `member` in a cluster that 1 has founded, and 2 and 3 have joined.
fn grown(member: u64) -> Directory {
    let mut directory = Directory::new(member);
    for id in 1..=3 {
        directory.change(ADD_VOTER, id, id).publish(id, &format!("m{id}"));
    }
    directory.commit();
    directory
}

/// Returns the voters as `name=URL`.
fn voters(directory: &Directory) -> Vec<String> {
    let voters = directory.read().unwrap().voters;
    voters.iter().map(|it| format!("{}={}", it.name, it.peer_urls.join(","))).collect()
}

fn named(ids: &[u64]) -> Vec<String> {
    ids.iter().map(|id| format!("m{id}={}", url(*id))).collect()
}

macro_rules! assert_refused {
    ($directory:expr, $error:pat) => {
        let result = $directory.read();
        assert!(matches!(result, Err($error)), "{result:?}");
    };
}

#[test]
fn members_that_have_joined_are_voters_and_each_directory_is_that_of_one() {
    for member in 1..=3 {
        let directory = grown(member);
        assert_eq!(voters(&directory), named(&[1, 2, 3]));
        let StoredCluster { name, origin, .. } = directory.read().unwrap();
        assert_eq!(name, format!("m{member}"));
        let DataOrigin { applied_index, cluster, others_min, has_peers, .. } = origin;
        assert_eq!((origin.member, cluster, applied_index), (member, files::CLUSTER, 6));
        assert_eq!((others_min, has_peers), (1, true));
    }
}

#[test]
fn a_replaced_member_is_no_voter_and_its_directory_is_refused() {
    let replaced = |member| {
        let mut directory = grown(member);
        directory.change(REMOVE_MEMBER, 1, 0).change(ADD_VOTER, 4, 1).publish(4, "m1");
        // etcd rejects both.
        directory.change(ADD_VOTER, 1, 5).change(REMOVE_MEMBER, 9, 0).commit();
        directory
    };
    assert_eq!(voters(&replaced(4)), named(&[2, 3, 1]));
    let cluster = replaced(2).read().unwrap();
    assert_eq!((cluster.origin.removed, cluster.left_out), (vec![1], vec![]));
    assert_refused!(replaced(1), Removed(1));
}

#[test]
fn a_learner_counts_only_once_it_is_promoted() {
    for member in [1, 4] {
        let mut directory = grown(member);
        directory.change(ADD_LEARNER, 4, 4).publish(4, "m4").change(UPDATE_MEMBER, 4, 4).commit();
        if member == 4 {
            assert_refused!(directory, NoVoter(4));
        } else {
            assert_eq!(voters(&directory), named(&[1, 2, 3]));
            assert_eq!(directory.read().unwrap().left_out[0].name, "m4");
        }
        assert_eq!(voters(directory.promote(4).commit()), named(&[1, 2, 3, 4]));
    }
}

#[test]
fn the_last_names_and_urls_count_unless_etcd_has_rejected_them() {
    let mut directory = grown(1);
    directory.change(UPDATE_MEMBER, 2, 5).publish(2, "m5").change(UPDATE_MEMBER, 3, 1).commit();
    assert_eq!(voters(&directory), named(&[1, 5, 3]));
    assert_refused!(directory.publish(3, "m1").commit(), SameName(_));
}

#[test]
fn voters_that_have_never_started_are_left_out_unless_they_could_be_a_majority() {
    let mut directory = Directory::new(1);
    directory.change(ADD_VOTER, 1, 1).publish(1, "m1");
    // etcd has rejected the last two, for their URLs.
    directory.change(ADD_VOTER, 2, 2).change(ADD_VOTER, 8, 2).change(ADD_VOTER, 9, 1).commit();
    assert_eq!(voters(&directory), named(&[1]));
    assert!(!directory.read().unwrap().origin.has_peers);
    assert_refused!(directory.change(ADD_VOTER, 3, 3).commit(), Nameless(_));
    assert_refused!(grown(4).change(ADD_VOTER, 4, 4).commit(), NoVoter(4));

    // Two of five are missing, so each of the others may be the only one with a write.
    let mut five = grown(1);
    five.change(ADD_VOTER, 4, 4).change(ADD_VOTER, 5, 5).commit();
    assert_eq!(five.read().unwrap().origin.others_min, 2);
}

#[test]
fn a_change_of_members_that_may_not_be_committed_is_refused() {
    assert_refused!(grown(1).change(REMOVE_MEMBER, 3, 0), ChangePending);
    assert_refused!(grown(1).change(ADD_VOTER, 4, 4).commit().publish(4, "m4"), ChangePending);
    assert_eq!(voters(grown(1).publish(1, "m1")), named(&[1, 2, 3]), "a restart changes nothing");
    let mut applied = grown(1);
    applied.change(REMOVE_MEMBER, 3, 0).apply();
    assert_eq!(voters(&applied), named(&[1, 2]));
    assert_eq!(applied.read().unwrap().origin.applied_index, 7);
    let mut overwritten = grown(1);
    overwritten.change(REMOVE_MEMBER, 3, 0).go_to(6).entry(b"").commit();
    assert_eq!(voters(&overwritten), named(&[1, 2, 3]));
}

#[test]
fn a_snapshot_replaces_the_log_before_it() {
    let mut directory = Directory::new(2);
    directory.go_to(50).snapshot(&[1, 2, 3], &[4], &["m1", "m2", "m3", "m4", "unknown to Raft"]);
    assert_eq!(voters(&directory), named(&[1, 2, 3]));
    assert_eq!(directory.read().unwrap().origin.removed, [files::REMOVED]);
    directory.promote(4).change(REMOVE_MEMBER, 1, 0).commit();
    assert_eq!(voters(&directory), named(&[2, 3, 4]));

    directory.applied_index = 49;
    assert_refused!(directory, Mismatch(49));
    directory.applied_index = 53;
    assert_refused!(directory, Mismatch(53));
    directory.applied_index = 52;
    *directory.snapshot.last_mut().unwrap() ^= 1;
    assert_refused!(directory, Damaged(_));
    assert_refused!(Directory::new(1).go_to(50).publish(1, "m1").apply(), Damaged(_));
}

#[test]
fn a_voter_without_a_name_in_a_snapshot_has_it_from_the_log_or_is_a_doubt() {
    let names = ["m1", "m2", ""];
    assert_eq!(voters(grown(1).snapshot(&[1, 2, 3], &[], &names)), named(&[1, 2, 3]));
    let mut received = Directory::new(1);
    received.change(ADD_VOTER, 3, 3).go_to(50).snapshot(&[1, 2, 3], &[], &names);
    assert_refused!(received, Nameless(3));
    assert_refused!(received.publish(1, "m1").commit(), Nameless(3));
}

#[test]
fn keys_of_the_v2_api_are_noticed() {
    assert!(!grown(1).v2("PUT", "/0/version").v2("QGET", "/1/a").read().unwrap().has_v2_keys);
    assert!(grown(1).v2("PUT", "/1/a").read().unwrap().has_v2_keys);
}

#[test]
fn requests_after_the_applied_index_count_only_if_they_change_the_database() {
    let delete = |key: &'static str, end: &'static str| DeleteRangeRequest {
        key: key.into(),
        range_end: end.into(),
        prev_kv: false,
    };
    let put_if = |key: &'static str, value: &'static str| {
        let compare = Compare {
            key: key.into(),
            target: CompareTarget::Value.into(),
            target_union: Some(TargetUnion::Value(value.into())),
            ..Default::default()
        };
        let success = branch([Operation::RequestPut(PutRequest::default())]);
        let failure = branch([Operation::RequestRange(RangeRequest::default())]);
        V3Kind::Txn(TxnRequest { compare: vec![compare], success, failure })
    };
    let grant = |id| V3Kind::Grant(LeaseGrantRequest { id, ttl: 60 });
    let revoke = |id| V3Kind::Revoke(LeaseRevokeRequest { id });
    let cases = [
        (vec![V3Kind::Authenticate(()), V3Kind::Alarm(()), V3Kind::Compact(())], None),
        (vec![V3Kind::Delete(delete("gone", "")), V3Kind::Delete(delete("a", "kept"))], None),
        (vec![V3Kind::Alarm(()), V3Kind::Delete(delete("kept", ""))], Some(8)),
        (vec![V3Kind::Delete(delete("a", "\0"))], Some(7)),
        (vec![put_if("kept", "old"), put_if("gone", "")], None),
        (vec![put_if("kept", "new")], Some(7)),
        (vec![grant(files::LEASE), grant(2), revoke(2)], None),
        (vec![revoke(2), grant(2)], Some(8)),
        (vec![revoke(files::LEASE), grant(files::LEASE)], Some(7)),
        (vec![V3Kind::EnableAuth(())], Some(7)),
    ];
    for (case, (requests, expected)) in cases.into_iter().enumerate() {
        let mut directory = grown(1);
        for request in requests {
            directory.request(request);
        }
        match directory.read() {
            Err(Unapplied(index)) => assert_eq!(Some(index), expected, "{case}"),
            other => assert!(other.is_ok() && expected.is_none(), "{case}: {other:?}"),
        }
    }
}

#[test]
fn only_whole_writes_that_stay_in_the_log_count() {
    assert!(grown(1).put().apply().entry(b"").read().is_ok());
    assert!(grown(1).put().go_to(6).entry(b"").read().is_ok());
    assert_refused!(grown(1).entry(b"").put().put(), Unapplied(8));
    let mut directory = grown(1);
    let whole = grown(1).log.len();
    let file = directory.put().log.clone();
    for size in whole..file.len() {
        directory.log = file[..size].to_vec();
        assert!(directory.read().is_ok(), "{size}");
    }
    // A power failure leaves sectors of zeros.
    directory.log = [&file[..file.len() / 512 * 512], &[0; 1024]].concat();
    assert!(directory.read().is_ok());
}

#[test]
fn a_damaged_log_is_refused() {
    let mut directory = grown(1);
    let name = directory.log.windows(2).position(|it| it == b"m2").unwrap();
    directory.log[name] = b'x';
    assert_refused!(directory, Damaged(_));
    directory.log = vec![0xFF; 40];
    assert_refused!(directory, Damaged(_));

    let mut log = EtcdLog::new(0);
    log.add_file(&grown(1).log[..]).unwrap();
    assert!(log.add_file(&grown(2).log[..]).is_err(), "the checksums do not continue");
}

/// `recorded/README.md` has the history of these directories.
#[test]
fn the_directories_of_each_version_of_etcd_name_all_voters() {
    for version in ["3.4", "3.5", "3.6", "3.7"] {
        let folder = format!("{}/src/backup/directory/recorded", env!("CARGO_MANIFEST_DIR"));
        let read = |name: &str| {
            let mut bytes = Vec::new();
            let file = std::fs::File::open(format!("{folder}/{version}.{name}.gz"))?;
            flate2::read::GzDecoder::new(file).read_to_end(&mut bytes).map(|_| bytes)
        };
        let database = Cursor::new(read("db").unwrap());
        let mut log = EtcdLog::new(describe(database.clone()).unwrap().applied_index);
        log.add_file(&read("wal").unwrap()[..]).unwrap();
        log.check_database(database).unwrap();
        let cluster = log.cluster(|_| read("snap")).unwrap();
        let mut voters = Vec::from_iter(cluster.voters.iter().map(|it| &it.name));
        voters.sort();
        assert_eq!(voters, ["b", "c", "d"], "{version}");
        assert_eq!((&*cluster.name, cluster.origin.removed.len()), ("b", 1), "{version}");
        assert_eq!(Vec::from_iter(cluster.left_out.iter().map(|it| &it.name)), ["e"], "{version}");
    }
}
