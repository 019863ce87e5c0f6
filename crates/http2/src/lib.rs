//! HTTP/2 (RFC 9113) for gRPC: a [server](ServerConnection) and a [client](Http2Channel).
//!
//! One task owns a connection with all its streams, and works in rounds:
//!
//! ```text
//!   read once ─▶ frames ─▶ streams ─▶ poll those that were woken ─▶ write once
//! ```
//!
//! Handlers and bodies are polled by that task, so a call needs no task of its own, and the
//! responses of a round share a system call. There is no server push, and priorities are ignored.
//!
//! Section numbers in comments are those of RFC 9113, and within `hpack` those of RFC 7541.
//!
//! Invariants:
//!
//! - Received data counts against the [windows](flow_control) until a body has returned it.
//! - A stream that is not read stops no other one, in either direction.
//! - A stream holds at most one chunk of its outgoing body, until the last byte of it is buffered.
//! - A reset drops the handler of its stream, so resets cannot exceed the limit of streams.
//! - A peer that does not read is no longer read, so its pings and errors cannot fill the memory.
//! - A panic of a handler or a body resets its own stream only.

mod client;
mod connection;
mod flow_control;
mod frame;
#[doc(hidden)]
pub mod fuzzing;
mod head;
mod hpack;
mod incoming;
mod limits;
mod output;
mod runtime;
mod send_queue;
mod server;
mod settings;
mod stream;
mod wakeups;

pub use client::{ChannelFuture, ClientSocket, Http2Channel};
pub use frame::PREFACE;
pub use incoming::IncomingBody;
pub use limits::CONGESTED_WINDOW;
pub use server::ServerConnection;
pub use settings::{Http2Settings, Keepalive};
