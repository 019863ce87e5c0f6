//! Membership of the scheduler.
//!
//! The scheduler's records are in a region ([`replica`](crate::replica)), and each member has a
//! peer of it. This list is the desired membership, the peers are the actual one. The leader makes
//! the peers match the list, one change at a time:
//!
//! ```text
//!   added to the list ───▶ learner ──▶ caught up ──▶ voter
//!   removed from it ─────▶ (transfers leadership) ──▶ no peer
//! ```
//!
//! Neither step may cost the group its majority. A learner has caught up only once it has
//! acknowledged entries, and a voter is removed only while most of the other voters are active.
//!
//! **A member is identified by its disk.** A lost disk loses votes and acknowledgements with it, so
//! a member that comes without an id gets a new one, and cannot vote again under the old id. The
//! old member is removed. Ids are never reused.

use std::collections::{BTreeMap, BTreeSet};

use kiva_base::{Peer, PeerId, PeerRole, Region, StoreId};
use kiva_raftstore::command::PeerChange;
use kiva_raftstore::message::{AdminCommand, PeerStatus};
use kiva_raftstore::meta::peer_id;

use crate::error::RequestError;

/// Entries that a learner may lack when it becomes a voter: it receives them within moments.
const LAG_MAX: u64 = 100;

/// Scheduler process of a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Id, shared with its peer and its store.
    pub id: StoreId,
    /// Name, unique among the present members.
    pub name: String,
    /// Address for other members.
    pub peer_address: String,
    /// Address for clients and stores; empty if the member is announced but has not started yet.
    pub client_address: String,
    /// True if the member was removed. Its id is never reused.
    pub is_removed: bool,
    /// Role and URLs that an administrator has set.
    pub attributes: MemberAttributes,
    /// Token of a cluster of `kiva etcd`, on its founder; otherwise empty.
    pub cluster_token: String,
    /// Last generation of its directory that it has registered. A directory with an earlier one is
    /// an older copy.
    pub generation: u64,
}

/// Decisions of an administrator about a member.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MemberAttributes {
    /// True if it does not vote until it is promoted.
    pub is_learner: bool,
    /// URLs in the list of `kiva etcd`. If there are any, the member cannot change its address.
    pub peer_urls: Vec<String>,
}

impl Member {
    /// Creates the first member of a new cluster.
    pub fn founder(name: String, peer_address: String, client_address: String) -> Self {
        let id = StoreId::new(1).expect("not zero");
        let (attributes, cluster_token) = Default::default();
        Self {
            id,
            name,
            peer_address,
            client_address,
            is_removed: false,
            attributes,
            cluster_token,
            generation: 0,
        }
    }

    fn has_url(&self, address: &str) -> bool {
        let mut urls = self.attributes.peer_urls.iter().filter_map(|url| url.split_once("://"));
        urls.any(|(_, rest)| rest == address)
    }

    /// Returns the peer of this member.
    pub fn peer(&self, role: PeerRole) -> Peer {
        let id = PeerId::new(self.id.get()).expect("ids are not zero");
        Peer { id, store: self.id, role }
    }
}

/// Request to join as a member, or to update the addresses of an existing one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct JoinRequest {
    /// Id from the member's disk, if there is one.
    pub id: Option<StoreId>,
    /// Requested name.
    pub name: String,
    /// Address for other members.
    pub peer_address: String,
    /// Address for clients; empty if the member is only announced.
    pub client_address: String,
    /// Role and URLs from an administrator; `None` keeps them.
    pub attributes: Option<MemberAttributes>,
    /// Token of a member that may join only if it was added, as in etcd. Empty matches any.
    pub cluster_token: Option<String>,
    /// Generation of the directory with that id; `None` keeps the known one.
    pub generation: Option<u64>,
}

/// All members by id, including removed ones.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Members(BTreeMap<StoreId, Member>);

impl Members {
    /// Inserts or replaces a member.
    pub fn put(&mut self, member: Member) {
        self.0.insert(member.id, member);
    }

    /// Returns the members that were not removed, by id.
    pub fn present(&self) -> impl Iterator<Item = &Member> {
        self.0.values().filter(|member| !member.is_removed)
    }

    /// Returns all members by id, including removed ones.
    pub fn all(&self) -> impl Iterator<Item = &Member> {
        self.0.values()
    }

    /// Returns a member unless it was removed.
    pub fn get(&self, id: StoreId) -> Option<&Member> {
        self.0.get(&id).filter(|member| !member.is_removed)
    }

    /// Returns true if this is or was a member.
    pub fn knows(&self, id: StoreId) -> bool {
        self.0.contains_key(&id)
    }

    /// Decides a join request. Returns the resulting member, and the records to save at once.
    /// `progress` is `None` in the first moments of a term.
    pub fn join(
        &self,
        request: JoinRequest,
        progress: Option<&MemberProgress>,
    ) -> Result<(Member, Vec<Member>), RequestError> {
        let is_active = |id| progress.is_none_or(|progress| progress.active.contains(&id));
        let JoinRequest {
            id,
            name,
            peer_address,
            client_address,
            attributes,
            cluster_token,
            generation,
        } = request;
        let same_name = self.present().find(|member| member.name == name);
        // etcd's clients announce a member without a name, for which its address stands in.
        let is_announced = |it: &&Member| {
            it.client_address.is_empty() && (it.name == peer_address || it.has_url(&peer_address))
        };
        let same_name = same_name.or_else(|| self.present().find(is_announced));
        let become_member = |id, known: Option<&Member>| {
            let mut member =
                Member { id, ..Member::founder(name.clone(), peer_address, client_address) };
            if let Some(known) = known {
                member.attributes = known.attributes.clone();
                member.cluster_token = known.cluster_token.clone();
                // A member of `kiva etcd` has one port for both purposes.
                if attributes.is_none() && !known.attributes.peer_urls.is_empty() {
                    member.peer_address = known.peer_address.clone();
                    member.client_address = known.peer_address.clone();
                }
            }
            Member { attributes: attributes.unwrap_or(member.attributes), ..member }
        };
        if let Some(id) = id {
            let known = self.get(id).ok_or(RequestError::MemberNotFound(id.get()))?;
            if let Some(other) = same_name.filter(|other| other.id != id) {
                return Err(RequestError::MemberNameTaken { name, other: other.id });
            }
            let generation = generation.unwrap_or(known.generation);
            if generation < known.generation {
                return Err(RequestError::OlderCopy(id));
            }
            let member = Member { generation, ..become_member(id, Some(known)) };
            let changes = if member == *known { Vec::new() } else { vec![member.clone()] };
            return Ok((member, changes));
        }
        if let Some(token) = &cluster_token {
            self.check_token(token)?;
            same_name.ok_or_else(|| RequestError::MemberNotAdded(name.clone()))?;
        }
        let next = self.0.last_key_value().map_or(1, |(last, _)| last.get() + 1);
        let next = StoreId::new(next).expect("counted from one");
        match same_name {
            Some(known) if known.client_address.is_empty() => {
                let member = become_member(known.id, Some(known));
                Ok((member.clone(), vec![member]))
            }
            Some(known) if is_active(known.id) => {
                Err(RequestError::MemberNameTaken { name, other: known.id })
            }
            Some(known) => {
                let gone = Member { is_removed: true, ..known.clone() };
                let member = become_member(next, Some(known));
                Ok((member.clone(), vec![gone, member]))
            }
            None => {
                if let Some(down) = self.voters(progress).find(|voter| !is_active(voter.id)) {
                    return Err(RequestError::VoterDown { id: down.id, name: down.name.clone() });
                }
                let member = become_member(next, None);
                Ok((member.clone(), vec![member]))
            }
        }
    }

    fn check_token(&self, token: &str) -> Result<(), RequestError> {
        let own = self.all().next().map_or("", |founder| &founder.cluster_token);
        let is_same = own.is_empty() || token.is_empty() || own == token;
        if is_same { Ok(()) } else { Err(RequestError::OtherClusterToken) }
    }

    /// Returns the record that removes a member: a learner, or a voter if a majority of the other
    /// voters is active.
    pub fn check_removal(
        &self,
        id: u64,
        progress: Option<&MemberProgress>,
    ) -> Result<Member, RequestError> {
        let member = StoreId::new(id).and_then(|id| self.get(id));
        let member = member.ok_or(RequestError::MemberNotFound(id))?;
        let is_voter = self.voters(progress).any(|voter| voter.id == member.id);
        let others: Vec<_> = self.voters(progress).filter(|other| other.id != member.id).collect();
        let is_active = |id| progress.is_some_and(|progress| progress.active.contains(&id));
        let active = others.iter().filter(|other| is_active(other.id)).count();
        if is_voter && active * 2 <= others.len() {
            return Err(RequestError::MemberRequired {
                id: member.id,
                active,
                others: others.len(),
            });
        }
        Ok(Member { is_removed: true, ..member.clone() })
    }

    /// Returns the present members that vote; all of them while the progress is unknown.
    fn voters(&self, progress: Option<&MemberProgress>) -> impl Iterator<Item = &Member> {
        self.present()
            .filter(move |member| progress.is_none_or(|it| it.voters.contains(&member.id)))
    }

    /// Returns the next change that makes the peers match the list of members.
    pub fn next_change(&self, region: &Region, progress: &MemberProgress) -> Option<AdminCommand> {
        let change = |change| Some(AdminCommand::ChangePeers(vec![change]));
        let is_listed = |peer: &Peer| self.get(peer.store).is_some();
        // Dead peers go first: their removal may need the votes of the others.
        let unlisted = region.peers.iter().filter(|peer| !is_listed(peer));
        if let Some(gone) = unlisted.min_by_key(|peer| progress.active.contains(&peer.store)) {
            if gone.store != progress.leader {
                return change(PeerChange::Remove(*gone));
            }
            let can_lead = |peer: &&Peer| {
                peer.role == PeerRole::Voter
                    && is_listed(peer)
                    && progress.caught_up.contains(&peer.store)
            };
            let successor = region.peers.iter().find(can_lead)?;
            return Some(AdminCommand::TransferLeader(*successor));
        }
        if let Some(new) = self.present().find(|member| region.peer_on(member.id).is_none()) {
            return change(PeerChange::Add(new.peer(PeerRole::Learner)));
        }
        let is_ready = |peer: &&Peer| {
            peer.role == PeerRole::Learner
                && progress.caught_up.contains(&peer.store)
                && self.get(peer.store).is_some_and(|member| !member.attributes.is_learner)
        };
        let ready = region.peers.iter().find(is_ready)?;
        change(PeerChange::Add(Peer { role: PeerRole::Voter, ..*ready }))
    }
}

/// Progress of the members, as the leader sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberProgress {
    /// Current leader.
    pub leader: StoreId,
    /// Members that responded recently, including the leader.
    pub active: BTreeSet<StoreId>,
    /// Active members that have acknowledged nearly all entries.
    pub caught_up: BTreeSet<StoreId>,
    /// Members that vote.
    pub voters: BTreeSet<StoreId>,
}

impl MemberProgress {
    /// Reads the progress from the status of the leader's peer.
    pub fn from_status(status: &PeerStatus) -> Self {
        let last = status.raft.last.0;
        let mut active = BTreeSet::new();
        let mut caught_up = active.clone();
        let mut voters = active.clone();
        for progress in &status.raft.progress {
            // Peers have the ids of their members.
            let Some(member) = StoreId::new(peer_id(progress.id).get()) else { continue };
            if !progress.is_learner {
                voters.insert(member);
            }
            if !progress.is_active {
                continue;
            }
            active.insert(member);
            if has_caught_up(progress.matched.0, last) {
                caught_up.insert(member);
            }
        }
        Self { leader: status.peer.store, active, caught_up, voters }
    }
}

/// Returns true if a member has acknowledged nearly all entries up to `last`, and at least one: a
/// new member counts as active for an election timeout, even if it never starts.
fn has_caught_up(matched: u64, last: u64) -> bool {
    matched > 0 && matched + LAG_MAX >= last
}

#[cfg(test)]
mod tests {
    use kiva_base::{Epoch, KeyRange, RegionId};

    use super::*;

    fn id(id: u64) -> StoreId {
        StoreId::new(id).unwrap()
    }

    fn request(known: Option<u64>, name: &str, port: u16) -> JoinRequest {
        let address = |port: u16| format!("127.0.0.1:{port}");
        JoinRequest {
            id: known.map(id),
            name: name.to_owned(),
            peer_address: address(port + 1),
            client_address: address(port),
            ..JoinRequest::default()
        }
    }

    fn progress(voters: &[u64], active: &[u64]) -> MemberProgress {
        let set = |ids: &[u64]| ids.iter().copied().map(id).collect::<BTreeSet<_>>();
        let caught_up = set(active);
        let active = set(active);
        MemberProgress { leader: id(1), active, caught_up, voters: set(voters) }
    }

    /// Handles a join request; returns the ids of the saved members, negative for removed ones.
    fn join(
        members: &mut Members,
        request: JoinRequest,
        active: &[u64],
    ) -> Result<Vec<i64>, RequestError> {
        let (member, changes) = members.join(request, Some(&progress(active, active)))?;
        let sign = |member: &Member| if member.is_removed { -1 } else { 1 };
        let saved = changes.iter().map(|it| sign(it) * it.id.get() as i64).collect();
        for member in changes {
            members.put(member);
        }
        assert_eq!(members.get(member.id), Some(&member));
        Ok(saved)
    }

    fn three() -> Members {
        let mut members = Members::default();
        for (name, port) in [("a", 10), ("b", 20), ("c", 30)] {
            join(&mut members, request(None, name, port), &[]).unwrap();
        }
        members
    }

    /// Covers 3C-addresses.
    #[test]
    fn a_member_of_etcd_needs_its_entry_and_the_token() {
        let mut members = Members::default();
        let empty = String::new;
        members.put(Member {
            cluster_token: "own".into(),
            ..Member::founder("a".into(), empty(), "a:1".into())
        });
        let join = |members: &Members, token: &str| {
            let request =
                JoinRequest { cluster_token: Some(token.into()), ..request(None, "b", 20) };
            members.join(request, None).map(|(member, _)| (member.id, member.attributes.is_learner))
        };
        assert_eq!(join(&members, "own"), Err(RequestError::MemberNotAdded("b".into())));
        let attributes = Some(MemberAttributes { is_learner: true, peer_urls: Vec::new() });
        let added = JoinRequest { client_address: empty(), attributes, ..request(None, "b", 20) };
        members.put(members.join(added, None).unwrap().0);
        assert_eq!(join(&members, "other"), Err(RequestError::OtherClusterToken));
        assert_eq!(["own", ""].map(|token| join(&members, token).unwrap()), [(id(2), true); 2]);
    }

    #[test]
    fn a_member_with_its_disk_keeps_its_id() {
        let mut members = three();
        assert_eq!(join(&mut members, request(Some(2), "b", 20), &[1, 2, 3]), Ok(vec![]));
        assert_eq!(join(&mut members, request(Some(2), "b", 40), &[1, 2, 3]), Ok(vec![2]));
        assert_eq!(members.get(id(2)).unwrap().client_address, "127.0.0.1:40");
        let taken = join(&mut members, request(Some(2), "a", 40), &[]).unwrap_err();
        assert_eq!(taken, RequestError::MemberNameTaken { name: "a".to_owned(), other: id(1) });
    }

    #[test]
    fn the_generation_of_a_member_never_goes_back() {
        let mut members = three();
        let mut register = |id, generation| {
            join(&mut members, JoinRequest { generation, ..request(id, "b", 20) }, &[1])
        };
        assert_eq!(register(Some(2), Some(5)), Ok(vec![2]));
        assert_eq!(register(Some(2), Some(5)), Ok(vec![]));
        assert_eq!(register(Some(2), None), Ok(vec![]), "an older binary, or an administrator");
        assert_eq!(register(Some(2), Some(4)), Err(RequestError::OlderCopy(id(2))));
        assert_eq!(register(None, Some(0)), Ok(vec![-2, 4]));
        assert_eq!(register(Some(4), Some(0)), Ok(vec![]), "its successor starts anew");
    }

    #[test]
    fn a_member_without_its_disk_gets_a_new_id() {
        let mut members = three();
        let refused = join(&mut members, request(None, "b", 20), &[1, 2]).unwrap_err();
        assert_eq!(refused, RequestError::MemberNameTaken { name: "b".to_owned(), other: id(2) });
        assert_eq!(join(&mut members, request(None, "b", 20), &[1]), Ok(vec![-2, 4]));
        let back = join(&mut members, request(Some(2), "b", 20), &[1]).unwrap_err();
        assert_eq!(back, RequestError::MemberNotFound(2));
    }

    #[test]
    fn an_announced_member_joins_under_its_id() {
        let mut members = three();
        let announced = JoinRequest { client_address: String::new(), ..request(None, "d", 50) };
        assert_eq!(join(&mut members, announced, &[]), Ok(vec![4]));
        assert_eq!(join(&mut members, request(None, "d", 50), &[]), Ok(vec![4]));
        assert_eq!(join(&mut members, request(None, "d", 50), &[]), Ok(vec![-4, 5]));
    }

    #[test]
    fn a_member_required_for_the_majority_is_not_removed() {
        let members = three();
        let remove = |id, active: &[u64]| {
            members.check_removal(id, Some(&progress(&[1, 2, 3], active))).map(|it| it.is_removed)
        };
        assert_eq!(remove(3, &[1, 2, 3]), Ok(true));
        assert_eq!(remove(3, &[1, 2]), Ok(true));
        let needed = RequestError::MemberRequired { id: id(2), active: 1, others: 2 };
        assert_eq!(remove(2, &[1, 2]), Err(needed), "the other one is down");
        assert_eq!(remove(9, &[1, 2, 3]), Err(RequestError::MemberNotFound(9)));
    }

    #[test]
    fn learners_neither_replace_a_voter_nor_block_a_removal() {
        let members = three();
        let only_voter = RequestError::MemberRequired { id: id(1), active: 0, others: 0 };
        assert_eq!(members.check_removal(1, Some(&progress(&[1], &[1, 2, 3]))), Err(only_voter));
        assert!(members.check_removal(2, Some(&progress(&[1], &[1]))).is_ok());
        assert!(members.check_removal(2, Some(&progress(&[1, 2], &[1, 2]))).is_ok());
        assert!(members.check_removal(2, None).is_err(), "a new leader knows no member yet");
    }

    #[test]
    fn no_member_is_added_while_a_voter_is_down() {
        let members = three();
        let add = |name, voters: &[u64]| {
            members
                .join(request(None, name, 50), Some(&progress(voters, &[1, 2])))
                .map(|it| it.0.id)
        };
        let down = RequestError::VoterDown { id: id(3), name: "c".to_owned() };
        assert_eq!(add("d", &[1, 2, 3]), Err(down));
        assert_eq!(add("c", &[1, 2, 3]), Ok(id(4)), "it replaces the one that is down");
        assert_eq!(add("d", &[1, 2]), Ok(id(4)), "only a learner is down");
    }

    #[test]
    fn a_learner_has_not_caught_up_before_it_acknowledges_an_entry() {
        assert!(!has_caught_up(0, 9), "although the log is short");
        assert!(has_caught_up(9, 9) && has_caught_up(9, 9 + LAG_MAX));
        assert!(!has_caught_up(9, 10 + LAG_MAX));
    }

    /// Applies changes until the peers match the list, and returns them.
    fn follow(
        members: &Members,
        region: &mut Region,
        leader: &mut u64,
        caught_up: &[u64],
    ) -> Vec<String> {
        let mut done = Vec::new();
        loop {
            let caught_up: BTreeSet<_> = caught_up.iter().copied().map(id).collect();
            let active = caught_up.clone();
            let voters = BTreeSet::new();
            let progress = MemberProgress { leader: id(*leader), active, caught_up, voters };
            match members.next_change(region, &progress) {
                None => return done,
                Some(AdminCommand::TransferLeader(to)) => {
                    *leader = to.store.get();
                    done.push(format!("{leader} leads"));
                }
                Some(AdminCommand::ChangePeers(changes)) => match changes[..] {
                    [PeerChange::Add(peer)] => {
                        region.peers.retain(|known| known.id != peer.id);
                        region.peers.push(peer);
                        done.push(format!("+{} {:?}", peer.store, peer.role));
                    }
                    [PeerChange::Remove(peer)] => {
                        region.peers.retain(|known| known.id != peer.id);
                        done.push(format!("-{}", peer.store));
                    }
                    _ => panic!("one change at a time: {changes:?}"),
                },
                Some(other) => panic!("{other:?} does not change members"),
            }
            assert!(done.len() < 20, "it does not end: {done:?}");
        }
    }

    #[test]
    fn peers_follow_the_list_of_members() {
        let mut members = three();
        let peers = vec![members.get(id(1)).unwrap().peer(PeerRole::Voter)];
        let range = KeyRange::ALL;
        let epoch = Epoch::FIRST;
        let mut region = Region { id: RegionId::new(1).unwrap(), range, epoch, peers };
        let mut leader = 1;
        let done = follow(&members, &mut region, &mut leader, &[1, 2]);
        assert_eq!(done, ["+2 Learner", "+3 Learner", "+2 Voter"], "the third has not caught up");
        assert_eq!(follow(&members, &mut region, &mut leader, &[1, 2, 3]), ["+3 Voter"]);
        // The leader is removed, and its disk is replaced.
        let gone = Member { is_removed: true, ..members.get(id(1)).unwrap().clone() };
        members.put(gone);
        assert_eq!(follow(&members, &mut region, &mut leader, &[1, 2, 3]), ["2 leads", "-1"]);
        join(&mut members, request(None, "a", 10), &[]).unwrap();
        let done = follow(&members, &mut region, &mut leader, &[2, 3, 4]);
        assert_eq!(done, ["+4 Learner", "+4 Voter"]);
        // Two are removed at once, and the second of them is dead.
        for gone in [3, 4] {
            members.put(Member { is_removed: true, ..members.get(id(gone)).unwrap().clone() });
        }
        assert_eq!(follow(&members, &mut region, &mut leader, &[2, 3]), ["-4", "-3"]);
    }
}
