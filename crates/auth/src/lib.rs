//! Users, roles and their permissions on key ranges.
//!
//! A *user* is the common name of a client certificate, and has *roles*. A role has *grants*: the
//! permission to read or write a range of raw or transactional keys. The role [`ADMIN`] may do
//! everything.
//!
//! ```text
//!   AuthChange ──▶ AuthPolicy (one record of the scheduler) ──▶ UserTable (in every server)
//! ```
//!
//! The policy is what administrators edit. [`UserRights`] is what a request is checked against: the
//! grants of all roles of one user, merged, so that a check is one binary search.

mod grant;
pub mod limits;
mod policy;
mod rights;
mod table;

pub use grant::{Grant, GrantedKeys, Permission};
pub use policy::{ADMIN, AuthChange, AuthChangeError, AuthPolicy};
pub use rights::{RangeUnion, UserRights};
pub use table::{UserRefusal, UserTable};

/// Path of the policy in the scheduler's HTTP API.
pub const POLICY_PATH: &str = "/kiva/v1/auth";

/// Action of a call that only administrators may make.
pub const ADMIN_CALL: &str = "make this call, which needs the role \"admin\"";
