//! etcd's data model on one Raft group: revisions, transactions, watches, leases, users.
//!
//! ```text
//!  write ─▶ member ─▶ (forwarded to the leader) ─▶ sequencer ─▶ one batch ─▶ Raft ─▶ applied
//!  read  ─▶ member ─▶ lease or ReadIndex ─▶ view                                        │
//!  watch ─▶ stream ◀─ ring of recent events, or the history in the engine ◀─────────────┘
//! ```
//!
//! The leader decides all waiting commands on one snapshot, and proposes their effects as one write
//! batch ([`sequencer`]). Followers apply bytes and know no rules. Start with [`records`] for the
//! layout, then [`draft`] for the rules of a write, and [`watch`] for the guarantees of events.
//!
//! The crate has no sockets, threads or timers of its own, so the simulator runs it unchanged. Its
//! requests are the protobuf messages themselves: they define etcd's API, and are stored and sent
//! in no other form.

pub mod auth;
pub mod backup;
mod count;
mod draft;
mod error;
pub mod flaw;
pub mod follow;
mod forward;
mod history;
pub mod keys;
mod lease;
pub mod limits;
mod lock;
mod member;
mod queue;
mod range;
mod records;
mod sequencer;
mod validate;
mod view;
pub mod watch;

pub use error::{EtcdError, EtcdResult};
pub use forward::{ForwardError, LeaderPort};
pub use member::{EtcdMember, Options, REGION, local_replica};
pub use range::EncodedList;
pub use view::MvccView;

/// Messages of the API and of the members.
pub mod pb {
    pub use kiva_proto::authpb::{Permission, Role, User, permission};
    pub use kiva_proto::etcdserverpb::request_op::Request as Operation;
    pub use kiva_proto::etcdserverpb::response_op::Response as OperationResult;
    pub use kiva_proto::etcdserverpb::*;
    pub use kiva_proto::kivaetcdpb::command::Op;
    pub use kiva_proto::kivaetcdpb::reply::Outcome;
    pub use kiva_proto::kivaetcdpb::*;
    pub use kiva_proto::mvccpb::event::EventType;
    pub use kiva_proto::mvccpb::{Event, KeyValue};
}
