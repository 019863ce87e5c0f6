//! Majorities, and joint majorities.
//!
//! A decision needs more than half of the voters, so that any two decisions share a voter (Raft
//! §5.1). A joint configuration needs that in both halves (Raft §6). A half without voters agrees
//! to everything: the outgoing half of a configuration that is not joint.

use crate::id::NodeId;
use crate::limits::VOTERS_MAX;
use crate::membership::Membership;

/// Current result of a vote.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum VoteResult {
    /// A majority granted.
    Won,
    /// A majority can no longer be reached.
    Lost,
    /// Undecided, responses are missing.
    Pending,
}

/// Returns the size of a majority of `voters`.
pub(crate) const fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

/// Returns the highest number that a majority has reached, or `u64::MAX` without voters.
///
/// With the numbers in descending order, this is the one at the position of the smallest majority:
/// three voters at 7, 5 and 2 have reached 5.
pub(crate) fn majority_value(numbers: &mut [u64]) -> u64 {
    match numbers.len() {
        0 => u64::MAX,
        1 => numbers[0],
        2 => numbers[0].min(numbers[1]),
        3 => {
            let low = numbers[0].min(numbers[1]);
            let high = numbers[0].max(numbers[1]);
            low.max(high.min(numbers[2]))
        }
        count => {
            numbers.sort_unstable();
            numbers[count - majority(count)]
        }
    }
}

/// Returns the highest number that a majority of both halves has reached. `numbers` has the role
/// and the number of each voter.
pub(crate) fn joint_majority_value(numbers: impl Iterator<Item = (JointRole, u64)> + Clone) -> u64 {
    let mut is_joint = false;
    let incoming = numbers.clone().filter(|(role, _)| {
        is_joint |= role.outgoing;
        role.incoming
    });
    let reached = majority_value_of(incoming.map(|(_, number)| number));
    // The common case has one half.
    if !is_joint {
        return reached;
    }
    let outgoing = numbers.filter(|(role, _)| role.outgoing);
    reached.min(majority_value_of(outgoing.map(|(_, number)| number)))
}

fn majority_value_of(voters: impl Iterator<Item = u64>) -> u64 {
    let mut numbers = [0; VOTERS_MAX];
    let mut count = 0;
    for number in voters {
        numbers[count] = number;
        count += 1;
    }
    majority_value(&mut numbers[..count])
}

/// Halves of a joint configuration in which a node votes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct JointRole {
    pub(crate) incoming: bool,
    pub(crate) outgoing: bool,
}

impl JointRole {
    /// Returns the role of `id`.
    pub(crate) fn of(membership: &Membership, id: NodeId) -> Self {
        Self {
            incoming: membership.voters().contains(&id),
            outgoing: membership.outgoing().contains(&id),
        }
    }

    /// True if the node votes in either half.
    pub(crate) fn is_voter(self) -> bool {
        self.incoming || self.outgoing
    }
}

/// Returns the current result of a vote among `voters`, from the responses so far.
pub(crate) fn vote_result(voters: &[NodeId], answers: &[(NodeId, bool)]) -> VoteResult {
    if voters.is_empty() {
        return VoteResult::Won;
    }
    let needed = majority(voters.len());
    let count = |wanted| {
        let counts = |(id, granted): &&(NodeId, bool)| *granted == wanted && voters.contains(id);
        answers.iter().filter(counts).count()
    };
    if count(true) >= needed {
        VoteResult::Won
    } else if voters.len() - count(false) < needed {
        VoteResult::Lost
    } else {
        VoteResult::Pending
    }
}

/// Returns the current result of a vote that needs both halves.
pub(crate) fn joint_vote_result(membership: &Membership, answers: &[(NodeId, bool)]) -> VoteResult {
    let results =
        (vote_result(membership.voters(), answers), vote_result(membership.outgoing(), answers));
    match results {
        (VoteResult::Lost, _) | (_, VoteResult::Lost) => VoteResult::Lost,
        (VoteResult::Won, VoteResult::Won) => VoteResult::Won,
        _ => VoteResult::Pending,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> Vec<NodeId> {
        ids.iter().map(|&id| NodeId::new(id).unwrap()).collect()
    }

    fn answers(answers: &[(u64, bool)]) -> Vec<(NodeId, bool)> {
        answers.iter().map(|&(id, granted)| (NodeId::new(id).unwrap(), granted)).collect()
    }

    /// Covers DD-quorum-majority-commit.
    #[test]
    fn a_majority_has_reached_the_median() {
        let table: [(&[u64], u64); 11] = [
            (&[], u64::MAX),
            (&[0], 0),
            (&[12], 12),
            (&[7, 0], 0),
            (&[7, 9], 7),
            (&[9, 2, 5], 5),
            (&[5, 5, 5], 5),
            (&[0, 0, 9], 0),
            (&[4, 1, 3, 2], 2),
            (&[1, 2, 3, 4, 5], 3),
            (&[9, 9, 9, 1, 1], 9),
        ];
        for (numbers, expected) in table {
            for rotation in 0..numbers.len().max(1) {
                let mut numbers = numbers.to_vec();
                if !numbers.is_empty() {
                    numbers.rotate_left(rotation);
                }
                assert_eq!(majority_value(&mut numbers), expected, "{numbers:?}");
            }
        }
    }

    /// Three voters are the common case and have a separate formula.
    #[test]
    fn the_formula_for_three_agrees_with_sorting() {
        for code in 0..64u64 {
            let numbers = [code % 4, code / 4 % 4, code / 16];
            let mut sorted = numbers;
            sorted.sort_unstable();
            assert_eq!(majority_value(&mut numbers.clone()), sorted[1], "{numbers:?}");
        }
    }

    /// Covers DD-quorum-joint-commit.
    #[test]
    fn two_halves_have_reached_the_smaller_of_both() {
        let both = JointRole { incoming: true, outgoing: true };
        let new = JointRole { incoming: true, outgoing: false };
        let old = JointRole { incoming: false, outgoing: true };
        let none = JointRole::default();
        let reached = |numbers: &[(JointRole, u64)]| joint_majority_value(numbers.iter().copied());
        assert_eq!(reached(&[]), u64::MAX);
        assert_eq!(reached(&[(new, 4)]), 4);
        assert_eq!(reached(&[(new, 4), (none, 9), (new, 6), (new, 5)]), 5);
        // Disjoint: {1, 2, 3} at 10 each, {4, 5, 6} at 3, 2, 1.
        let apart = [(new, 10), (new, 10), (new, 10), (old, 3), (old, 2), (old, 1)];
        assert_eq!(reached(&apart), 2);
        // Overlapping: {1, 2, 3} and {3, 4, 5}.
        let shared = [(new, 10), (new, 8), (both, 2), (old, 6), (old, 7)];
        assert_eq!(reached(&shared), 6);
    }

    /// Voters, responses, and the expected result.
    type Row<'a> = (&'a [u64], &'a [(u64, bool)], VoteResult);

    /// Covers DD-quorum-majority-vote.
    #[test]
    fn a_vote_is_won_lost_or_pending() {
        let table: [Row; 10] = [
            (&[], &[], VoteResult::Won),
            (&[1], &[], VoteResult::Pending),
            (&[1], &[(1, true)], VoteResult::Won),
            (&[1], &[(1, false)], VoteResult::Lost),
            (&[1, 2], &[(1, true)], VoteResult::Pending),
            (&[1, 2], &[(1, true), (2, false)], VoteResult::Lost),
            (&[1, 2, 3], &[(1, true), (2, false)], VoteResult::Pending),
            (&[1, 2, 3], &[(1, true), (9, true)], VoteResult::Pending),
            (&[1, 2, 3], &[(1, true), (3, true)], VoteResult::Won),
            (&[1, 2, 3, 4], &[(1, false), (3, false)], VoteResult::Lost),
        ];
        for (voters, given, expected) in table {
            assert_eq!(
                vote_result(&ids(voters), &answers(given)),
                expected,
                "{voters:?} {given:?}"
            );
        }
    }

    /// Covers DD-quorum-joint-vote.
    #[test]
    fn a_joint_vote_is_won_by_both_halves_and_lost_by_either() {
        let joint = |incoming: &[u64], outgoing: &[u64]| {
            let leave = crate::Leave::Automatic;
            Membership::from_parts(ids(incoming), ids(outgoing), vec![], vec![], leave).unwrap()
        };
        let members = joint(&[1, 2, 3], &[3, 4, 5]);
        let table: [(&[(u64, bool)], VoteResult); 5] = [
            (&[(1, true), (2, true)], VoteResult::Pending),
            (&[(1, true), (3, true), (4, true)], VoteResult::Won),
            (&[(1, true), (2, true), (4, false), (5, false)], VoteResult::Lost),
            (&[(4, true), (5, true), (1, false)], VoteResult::Pending),
            (&[(3, true)], VoteResult::Pending),
        ];
        for (given, expected) in table {
            assert_eq!(joint_vote_result(&members, &answers(given)), expected, "{given:?}");
        }
    }
}
