//! Protocols of a scheduler member, in the order of its life.
//!
//! [`MemberBootstrap`] gives it an identity. [`open`] assembles it on its replica. Then the
//! [`MemberAgent`] leads or reports to the leader, and [`MemberGroups`] keeps the peers of both
//! Raft groups in line with the member list.
//! All the while, [`MemberDirectory`] checks that it runs on the right directory.

mod agent;
mod bootstrap;
mod directory;
mod founder;
mod groups;
mod placement;
mod port;

pub use agent::{FileSettings, KnownLeader, MemberAgent, MemberOptions, MemberPorts, open};
pub use bootstrap::{BootstrapMode, Bootstrapped, MemberBootstrap, MemberConfig, MemberError};
pub use directory::{MemberDirectory, MemberLogFacts};
pub use groups::{EtcdUpkeep, MemberGroups};
pub use port::{ClaimAnswer, EnrolError, Enrolled, Introduction, MemberCalls, MemberClaim};
