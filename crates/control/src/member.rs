//! Protocols of a scheduler member, in the order of its life.
//!
//! [`MemberBootstrap`] gives it an identity. Then the [`MemberAgent`] leads or reports to the
//! leader, and [`MemberGroups`] keeps the peers of both Raft groups in line with the member list.

mod agent;
mod bootstrap;
mod founder;
mod groups;
mod port;

pub use agent::{FileSettings, MemberAgent};
pub use bootstrap::{BootstrapMode, Bootstrapped, MemberBootstrap, MemberConfig, MemberError};
pub use groups::MemberGroups;
pub use port::{EnrolError, Enrolled, Introduction, MemberCalls};
