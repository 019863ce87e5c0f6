//! Commands on a store in memory.

mod async_commit;
mod lagging_replica;
mod large_response;
mod locks;
mod old_versions;
mod orphans;
mod overload;
mod raw;
mod raw_and_txn;
mod raw_snapshot;
mod request_checks;
mod requests;
mod serializable;
mod stale_read;
mod txn;
mod write_stall;
