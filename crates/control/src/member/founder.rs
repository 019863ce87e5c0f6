//! Choice of the initial member that creates the cluster.
//!
//! All others get their data from it. So it is the one with the newest initial data, and the first
//! by name among equals: members of etcd that were stopped one by one differ in their last writes.
//! Changes of users, leases and members take no revision, so the applied index counts too.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kiva_etcd::backup::directory::DataOrigin;

use super::port::Introduction;

/// Initial member without a cluster.
pub(super) struct InitialMember<'a> {
    pub(super) name: &'a str,
    /// Revision of its data; 0 without any.
    pub(super) revision: i64,
    pub(super) origin: &'a DataOrigin,
    /// True once another member has reached this process.
    pub(super) is_asked: bool,
}

/// Next step of such a member.
#[derive(PartialEq, Debug)]
pub(super) enum InitialStep {
    Create,
    /// Join through this client address.
    Join(String),
    Wait,
    Refuse(InitialRefusal),
}

/// Reasons why an initial member neither creates nor joins a cluster. Names are those of others.
#[derive(PartialEq, Debug, thiserror::Error)]
pub(super) enum InitialRefusal {
    #[error(
        "the others run a cluster that was not created from this member's data (revision {0}): to \
         restore it, stop all members first; to join them, start on an empty directory, without \
         --restore-from"
    )]
    DataIgnored(i64),
    #[error(
        "this member and {0} have the directories of different clusters of etcd, or only one of \
         them was restored: check --data-dir on both. To restore, stop all members first, and \
         restore the same snapshot with the same --initial-cluster for each"
    )]
    OtherHistory(String),
    #[error(
        "etcd has removed the member whose directory this is, as {0} knows: start only the voters. \
         If it was replaced, check --data-dir"
    )]
    Removed(String),
    #[error(
        "{0} and {1} run on copies of one directory of etcd: start each member on its own. If that \
         is lost, use an empty one, and name all voters in --initial-cluster"
    )]
    Copies(String, String),
    #[error(
        "too few voters have their directories of etcd, so the last writes may be missing: check \
         --data-dir of {0}. If these are lost, continue alone with --force-new-cluster"
    )]
    TooFewDirectories(String),
}

/// Decides from the answers of the others by name.
pub(super) fn next_step(
    me: &InitialMember<'_>,
    others: &[(&str, Option<Introduction>)],
) -> InitialStep {
    let answers =
        Vec::from_iter(others.iter().filter_map(|(name, it)| Some((*name, it.as_ref()?))));
    if let Err(refusal) = check_directories(me, &answers) {
        return InitialStep::Refuse(refusal);
    }
    let mut as_new = answers.iter().filter(|(_, it)| is_as_new(it, me));
    if let Some(address) = as_new.find_map(|(_, it)| it.client_address.clone()) {
        return InitialStep::Join(address);
    }
    // Another one may have answered just before it created the cluster.
    if answers.len() < others.len() || !is_first(me, &answers) {
        return InitialStep::Wait;
    }
    if answers.iter().any(|(_, it)| it.client_address.is_some()) {
        return InitialStep::Refuse(InitialRefusal::DataIgnored(me.revision));
    }
    let without_data = answers.iter().filter(|(_, it)| {
        it.initial_revision == Some(0)
            || directory(it).is_some_and(|it| me.origin.removed.contains(&it.member))
    });
    let without_data = Vec::from_iter(without_data.map(|(name, _)| *name));
    if answers.len() - without_data.len() < me.origin.others_min {
        return InitialStep::Refuse(InitialRefusal::TooFewDirectories(without_data.join(", ")));
    }
    // A copy of this directory on another machine ranks first too, but the voters call only one.
    if !me.is_asked && answers.iter().any(|(_, it)| directory(it).is_some()) {
        return InitialStep::Wait;
    }
    InitialStep::Create
}

/// Checks that the directories of etcd are those of different members with one history.
fn check_directories(
    me: &InitialMember<'_>,
    answers: &[(&str, &Introduction)],
) -> Result<(), InitialRefusal> {
    if me.origin.member == 0 {
        return Ok(());
    }
    let mut names = BTreeMap::from([(me.origin.member, "this member")]);
    for &(name, answer) in answers {
        let (Some(other), Some(revision)) = (directory(answer), answer.initial_revision) else {
            continue;
        };
        // A restore may keep the ids. But within one history, revisions grow with the index.
        let by_revision = revision.cmp(&me.revision);
        let by_index = other.applied_index.cmp(&me.origin.applied_index);
        let has_diverged = by_revision.is_ne() && by_revision == by_index.reverse();
        if other.cluster == me.origin.cluster && other.removed.contains(&me.origin.member) {
            return Err(InitialRefusal::Removed(name.into()));
        }
        // That member gives up by itself.
        if other.cluster == me.origin.cluster && me.origin.removed.contains(&other.member) {
            continue;
        }
        if other.cluster != me.origin.cluster || has_diverged {
            return Err(InitialRefusal::OtherHistory(name.into()));
        }
        if let Some(first) = names.insert(other.member, name) {
            return Err(InitialRefusal::Copies(first.into(), name.into()));
        }
    }
    Ok(())
}

/// Returns true unless the other member is known to have begun with older data.
fn is_as_new(other: &Introduction, me: &InitialMember<'_>) -> bool {
    let index = other.origin.as_ref().map_or(u64::MAX, |it| it.applied_index);
    other.initial_revision.is_none_or(|it| (it, index) >= (me.revision, me.origin.applied_index))
}

/// Ranks the members by what all of them report, so that older binaries choose the same one.
fn is_first(me: &InitialMember<'_>, answers: &[(&str, &Introduction)]) -> bool {
    let by_revision = answers.iter().all(|(_, it)| it.initial_revision.is_some());
    let by_index = answers.iter().all(|(_, it)| it.origin.is_some());
    let rank = |name, revision: Option<i64>, origin: Option<&DataOrigin>| {
        let index = origin.filter(|_| by_index).map(|it| it.applied_index);
        (Reverse((revision.filter(|_| by_revision), index)), name)
    };
    let own = rank(me.name, Some(me.revision), Some(me.origin));
    answers.iter().all(|(name, it)| own < rank(name, it.initial_revision, it.origin.as_ref()))
}

/// Returns the origin of a member that has started on a directory of etcd.
fn directory(answer: &Introduction) -> Option<&DataOrigin> {
    answer.origin.as_ref().filter(|it| it.member != 0)
}

#[cfg(test)]
mod tests {
    use super::InitialRefusal::*;
    use super::InitialStep::*;
    use super::*;

    const NAMES: [&str; 3] = ["a", "b", "c"];

    /// Returns the answers of three voters of etcd, from their revisions and applied indexes.
    fn voters(positions: [(i64, u64); 3]) -> [Introduction; 3] {
        std::array::from_fn(|at| Introduction {
            client_address: None,
            initial_revision: Some(positions[at].0),
            origin: Some(DataOrigin {
                applied_index: positions[at].1,
                cluster: 7,
                member: at as u64 + 1,
                removed: Vec::new(),
                others_min: 1,
                has_peers: true,
            }),
        })
    }

    fn empty() -> Introduction {
        let origin = Some(DataOrigin::default());
        Introduction { client_address: None, initial_revision: Some(0), origin }
    }

    fn origin(member: &mut Introduction) -> &mut DataOrigin {
        member.origin.as_mut().unwrap()
    }

    fn member(at: usize, all: &[Introduction; 3]) -> InitialMember<'_> {
        let revision = all[at].initial_revision.unwrap();
        let origin = all[at].origin.as_ref().unwrap();
        InitialMember { name: NAMES[at], revision, origin, is_asked: true }
    }

    fn step(me: usize, all: &[Introduction; 3]) -> InitialStep {
        let others = (0..3).filter(|&at| at != me).map(|at| (NAMES[at], Some(all[at].clone())));
        next_step(&member(me, all), &Vec::from_iter(others))
    }

    fn steps(all: &[Introduction; 3]) -> [InitialStep; 3] {
        [0, 1, 2].map(|me| step(me, all))
    }

    #[test]
    fn one_member_with_the_newest_data_creates_the_cluster_and_all_join_it() {
        let history = [(1, 4), (1, 5), (2, 6)];
        for positions in (0..27).map(|it| [it % 3, it / 3 % 3, it / 9].map(|at| history[at])) {
            let mut all = voters(positions);
            let founders = Vec::from_iter((0..3).filter(|&at| step(at, &all) != Wait));
            let [founder] = founders[..] else { panic!("{positions:?}: {founders:?}") };
            assert_eq!(step(founder, &all), Create);
            assert_eq!(Some(positions[founder]), positions.into_iter().max());
            all[founder].client_address = Some("founder".into());
            for other in (0..3).filter(|&at| at != founder) {
                assert_eq!(step(other, &all), Join("founder".into()));
            }
        }
    }

    #[test]
    fn newer_data_neither_creates_a_second_cluster_nor_is_dropped() {
        for newer in [(7, 9), (5, 9)] {
            let mut all = voters([(5, 8), (5, 8), newer]);
            assert_eq!(next_step(&member(2, &all), &[("b", None)]), Wait);
            all[0].client_address = Some("a".into());
            assert_eq!(step(2, &all), Refuse(DataIgnored(newer.0)));
        }
    }

    #[test]
    fn the_choice_is_that_of_an_older_binary_among_the_members() {
        let mut all = voters([(5, 8), (7, 9), (7, 10)]);
        all[0].origin = None;
        assert_eq!([step(1, &all), step(2, &all)], [Create, Wait], "by revision and name");
        all[0].initial_revision = None;
        assert_eq!([step(1, &all), step(2, &all)], [Wait, Wait], "by name");
        all[0].client_address = Some("a".into());
        assert_eq!(step(2, &all), Join("a".into()));
    }

    #[test]
    fn directories_of_other_clusters_and_histories_are_refused() {
        let mut foreign = voters([(5, 8); 3]);
        origin(&mut foreign[2]).cluster = 8;
        let restored = voters([(5, 8), (5, 8), (1_000, 3)]);
        for mut all in [foreign, restored] {
            assert_eq!(steps(&all), ["c", "c", "a"].map(|it| Refuse(OtherHistory(it.into()))));
            all[0].client_address = Some("a".into());
            assert_eq!(step(2, &all), Refuse(OtherHistory("a".into())));
        }
    }

    #[test]
    fn copies_of_one_directory_create_no_cluster() {
        let mut all = voters([(5, 8); 3]);
        let unreached = InitialMember { is_asked: false, ..member(0, &all) };
        assert_eq!(next_step(&unreached, &[("b", Some(all[1].clone()))]), Wait);
        all[2] = all[1].clone();
        assert_eq!(step(0, &all), Refuse(Copies("b".into(), "c".into())));
        assert_eq!(step(1, &all), Refuse(Copies("this member".into(), "c".into())));
    }

    #[test]
    fn the_directory_of_a_removed_member_is_refused_and_does_not_count() {
        let mut all = voters([(5, 8), (5, 8), (4, 6)]);
        origin(&mut all[0]).removed.push(3);
        assert_eq!(steps(&all), [Create, Wait, Refuse(Removed("a".into()))]);
        all[1] = empty();
        assert_eq!(step(0, &all), Refuse(TooFewDirectories("b, c".into())));
    }

    #[test]
    fn only_a_minority_may_have_lost_its_directories() {
        let mut all = voters([(5, 8); 3]);
        all[0] = empty();
        assert_eq!(steps(&all), [Wait, Create, Wait]);
        all[1] = empty();
        assert_eq!(step(2, &all), Refuse(TooFewDirectories("a, b".into())));
        all[2] = empty();
        assert_eq!(steps(&all), [Create, Wait, Wait], "a new cluster");
    }
}
