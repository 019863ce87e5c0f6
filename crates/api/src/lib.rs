//! Requests and replies between clients, stores and the scheduler, each defined once.
//!
//! ```text
//!   client            fills in requests, reads replies
//!     │  encode, decode                                  wire
//!     ▼
//!   protobuf          TiKV's protocol, bit for bit
//!     │  decode, encode                                  wire
//!     ▼
//!   server            passes the same structs to txn and kv, which define the rules for them
//! ```
//!
//! [`store`] has the requests to a store with their replies, [`placement`] those of the scheduler:
//! plain data over `kiva_base`. [`wire`] converts them to protobuf and back, both directions side
//! by side.
//!
//! Encoding is exact. Decoding is tolerant: other stores and clients of the protocol leave fields
//! out or use older ones, and a malformed refusal is still a refusal.

pub mod admission;
pub mod commands;
pub mod flaw;
pub mod placement;
pub mod store;
pub mod wire;
