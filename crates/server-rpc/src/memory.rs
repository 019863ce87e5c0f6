//! Memory limits of requests and responses.
//!
//! | module | counts |
//! |---|---|
//! | [`port`] | the limits that all connections of a port share |
//! | [`connection`] | the allowance and the share of one connection |
//! | [`call`] | one call, from its request to its response |
//! | [`request`] | a request while it arrives |
//! | [`response`] | a response until the client has read it |
//! | `queue` | requests that wait for memory |

pub mod call;
pub mod connection;
pub mod port;
mod queue;
pub mod request;
pub mod response;
