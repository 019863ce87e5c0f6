//! Choice of the initial member that creates the cluster.
//!
//! All others get their data from it. So it is the one with the newest initial data, and the first
//! by name among equals: members of etcd that were stopped one by one differ in their last writes.

use std::cmp::Reverse;

use super::port::Introduction;

/// Next step of an initial member without a cluster.
#[derive(PartialEq, Debug)]
pub(super) enum InitialStep {
    Create,
    /// Join through this client address.
    Join(String),
    Wait,
    /// The cluster exists, and no member has had this one's data.
    Refuse,
}

/// Decides from the own name and initial revision, and the answers of the others by name.
pub(super) fn next_step(
    name: &str,
    revision: i64,
    others: &[(&str, Option<Introduction>)],
) -> InitialStep {
    let answers = || others.iter().filter_map(|(name, answer)| Some((*name, answer.as_ref()?)));
    let mut as_new =
        answers().filter(|(_, it)| it.initial_revision.is_none_or(|it| it >= revision));
    if let Some(address) = as_new.find_map(|(_, it)| it.client_address.clone()) {
        return InitialStep::Join(address);
    }
    if answers().count() < others.len() {
        return InitialStep::Wait;
    }
    let by_name = answers().any(|(_, it)| it.initial_revision.is_none());
    let rank = |name, revision: Option<i64>| (Reverse(revision.filter(|_| !by_name)), name);
    let is_first =
        answers().all(|(other, it)| rank(name, Some(revision)) < rank(other, it.initial_revision));
    match (is_first, answers().any(|(_, it)| it.client_address.is_some())) {
        (true, false) => InitialStep::Create,
        (true, true) => InitialStep::Refuse,
        // The founder may have answered just before it created the cluster.
        (false, _) => InitialStep::Wait,
    }
}

#[cfg(test)]
mod tests {
    use super::InitialStep::*;
    use super::*;

    const NAMES: [&str; 3] = ["a", "b", "c"];

    fn step(me: usize, revisions: [Option<i64>; 3], joined: &[usize]) -> InitialStep {
        let answer = |at: usize| {
            let client_address = joined.contains(&at).then(|| NAMES[at].into());
            (NAMES[at], Some(Introduction { client_address, initial_revision: revisions[at] }))
        };
        let others = Vec::from_iter((0..3).filter(|&at| at != me).map(answer));
        next_step(NAMES[me], revisions[me].unwrap(), &others)
    }

    #[test]
    fn one_member_with_the_newest_data_creates_the_cluster_and_all_join_it() {
        for revisions in (0..27).map(|it| [it % 3, it / 3 % 3, it / 9].map(Some)) {
            let founders = Vec::from_iter((0..3).filter(|&at| step(at, revisions, &[]) != Wait));
            let [founder] = founders[..] else { panic!("{revisions:?}: {founders:?}") };
            assert_eq!(Some(revisions[founder]), revisions.into_iter().max());
            for other in (0..3).filter(|&at| at != founder) {
                assert_eq!(step(other, revisions, &[founder]), Join(NAMES[founder].into()));
            }
        }
    }

    #[test]
    fn newer_data_neither_creates_a_second_cluster_nor_is_dropped() {
        assert_eq!(step(2, [0, 0, 7].map(Some), &[0]), Refuse);
        assert_eq!(step(2, [None, Some(0), Some(7)], &[]), Wait, "an old binary goes by name");
        assert_eq!(next_step("a", 7, &[("b", None)]), Wait);
    }
}
