//! Calls of users to stores: their admission, and its judgement by the model.
//!
//! A host stands for a certificate. All clients of the workload are the user [`APP`], who is no
//! administrator, but may use every key at all times. The rights of [`USER`] on some raw keys
//! change.

use kiva_api::placement::ClusterNode;
use kiva_auth::UserRefusal;
use kiva_base::{Clock, Key};
use kiva_client::rpc::{CallError, KvRequest};
use kiva_client::{Raw, RawError};

use super::{APP, CALL_INTERVAL, KEYS, USER, UserState, wire};
use crate::sim::cluster::SimCluster;
use crate::sim::cluster::client_ports::SimPorts;
use crate::sim::cluster::message::{RequestBody, StoreReply};
use crate::sim::{Host, SimRng};

/// Host of [`USER`].
pub(super) const USER_HOST: Host = Host::Client(100);
/// Host of the administrator's restore.
pub(super) const RESTORE_HOST: Host = Host::Client(101);

pub(super) fn key(byte: u8) -> Key {
    Key(vec![byte].into())
}

/// Returns true if a state lets the user read all keys of a request.
fn allows(state: &UserState, request: &KvRequest) -> bool {
    let keys = match request {
        KvRequest::RawGet(get) => std::slice::from_ref(&get.key),
        KvRequest::RawBatchGet(get) => &get.keys,
        _ => panic!("the user only reads keys: {request:?}"),
    };
    let is_read = |byte: &u8| keys.iter().any(|key| key.as_bytes().last() == Some(byte));
    KEYS.iter().zip(state.allowed_keys()).all(|(byte, is_allowed)| is_allowed || !is_read(byte))
}

impl SimCluster {
    /// Returns the reply of a store that refuses the sender of a request.
    pub(in crate::sim::cluster) fn refuse_user(
        &mut self,
        (client, store): (Host, Host),
        body: &RequestBody,
    ) -> Option<StoreReply> {
        let process = self.machines[Self::position(store)].process.as_ref()?;
        let (node, table) = process.users.clone().filter(|_| client.is_client())?;
        let request = match body {
            RequestBody::ClientCommand(command) => Some(&command.1),
            _ => None,
        };
        if client == RESTORE_HOST {
            if let Some(KvRequest::RawPut(_) | KvRequest::RawBatchPut(_)) = request {
                self.users.on_restored_write();
                self.judge_servers();
            }
            return None;
        }
        let user = if client == USER_HOST { USER } else { APP };
        let verdict = table.check(user, wire::check_of(body)?);
        match (verdict, request.filter(|_| client == USER_HOST)) {
            // The server answers "unavailable", on which clients try again.
            (Err(UserRefusal::UsersUnknown), _) => Some(StoreReply::Refused),
            (verdict, Some(request)) => {
                self.judge_call(node, request, verdict.is_ok());
                let refusal = CallError::TurnedAway(format!("{:?}", verdict.err()?));
                Some(StoreReply::ClientCommand(Box::new(Err(refusal))))
            }
            (Ok(()), None) => {
                self.count("admitted calls of the workload", 1);
                None
            }
            (Err(refusal), None) => {
                self.invariants.fail(format!("{node} refuses {body:?} of {client}: {refusal:?}"));
                None
            }
        }
    }

    fn judge_call(&mut self, node: ClusterNode, request: &KvRequest, is_admitted: bool) {
        let states = self.users.possible_states(node);
        if !states.iter().any(|state| allows(state, request) == is_admitted) {
            let verb = if is_admitted { "admits" } else { "refuses" };
            self.invariants.fail(format!("{node} {verb} {request:?}, despite {states:?}"));
        }
        self.count(if is_admitted { "admitted reads" } else { "refused reads" }, 1);
    }
}

/// Connects the product's client as the user.
pub(super) fn connect(ports: &SimPorts) -> Raw {
    SimPorts { host: USER_HOST, ..ports.clone() }.connect().raw()
}

/// Reads one key or two, again and again, while the rights change.
pub(super) async fn keep_reading(ports: SimPorts, mut rng: SimRng) {
    let raw = connect(&ports);
    while ports.handle.run(|it, _| it.users.is_changing).await {
        let [one, other] = [(); 2].map(|()| key(KEYS[rng.index(KEYS.len())]));
        // The store that receives it is judged.
        if one == other {
            drop(raw.get(one).await);
        } else {
            drop(raw.batch_get(vec![one, other]).await);
        }
        ports.clock.sleep(CALL_INTERVAL).await;
    }
}

/// Returns whether the user is served each key, as soon as a store has answered.
pub(super) async fn served_keys(ports: &SimPorts) -> Vec<bool> {
    let raw = connect(ports);
    let mut served = Vec::new();
    while let Some(byte) = KEYS.get(served.len()) {
        match raw.get(key(*byte)).await {
            Ok(_) => served.push(true),
            Err(RawError::Refused(_)) => served.push(false),
            Err(_) => ports.clock.sleep(CALL_INTERVAL).await,
        }
    }
    served
}
