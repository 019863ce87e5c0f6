//! Empty crate that depends on the outside packages, and is a dev-dependency of all crates.
//!
//! Cargo chooses a package's features by the crates that a command selects. Without this crate,
//! `cargo test -p` would choose fewer than `cargo test`, and compile dozens of packages again.
