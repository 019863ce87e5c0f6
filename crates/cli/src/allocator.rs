//! Allocator options of server processes.
//!
//! The memory budget of a store ([`kiva_server::config::StoreConfig`]) requires that free memory
//! returns to the system quickly. mimalloc keeps it for seconds by default, which under a load of
//! large requests adds half the budget. It reads its options from the environment before `main`.
//! Setting them later needs `unsafe` calls and comes too late for the first arena. So a server
//! without these variables sets them and executes itself again, in the same process.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::Command;

use tracing::warn;

/// Returns free memory after 10 ms, also in parts below a huge page, and reserves none in advance.
/// Existing variables take precedence.
const OPTIONS: [(&str, &str); 4] = [
    ("MIMALLOC_PURGE_DELAY", "10"),
    ("MIMALLOC_ARENA_PURGE_MULT", "1"),
    ("MIMALLOC_ALLOW_THP", "0"),
    ("MIMALLOC_ARENA_EAGER_COMMIT", "0"),
];

/// Executes this program again with the missing options; returns if none is missing. Call it before
/// opening files or sockets.
pub(crate) fn give_back_early() {
    let missing: Vec<_> =
        OPTIONS.into_iter().filter(|(name, _)| env::var_os(name).is_none()).collect();
    if missing.is_empty() {
        return;
    }
    let mut arguments = env::args_os();
    let error = env::current_exe().map(|program| {
        let mut again = Command::new(program);
        if let Some(name) = arguments.next() {
            again.arg0(name);
        }
        again.args(arguments).envs(missing).exec()
    });
    let (Ok(error) | Err(error)) = error;
    warn!(%error, "failed to restart with allocator options; free memory is returned late");
}
