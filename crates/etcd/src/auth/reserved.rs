//! Keys in which Kiva and TiDB keep their own state on a scheduler. Once the cluster has users,
//! they are for its administrators.

use std::sync::LazyLock;

use kiva_base::KeyRange;

use crate::error::{EtcdError, EtcdResult};
use crate::pb::permission::Type;
use crate::validate::refuse_if;

/// Key at which older clients of TiKV read the safe point. Every user may read it.
pub const SAFE_POINT_KEY: &[u8] = b"/tidb/store/gcworker/saved_safe_point";

const PREFIXES: [&str; 6] =
    ["/global/config/", "/keyspaces/", "/kiva/", "/tidb/", "/topology/", "resource_group/"];

/// Fails if a range has a reserved key.
pub(super) fn check(access: Type, keys: &KeyRange) -> EtcdResult<()> {
    static RESERVED: LazyLock<[KeyRange; PREFIXES.len()]> =
        LazyLock::new(|| PREFIXES.map(KeyRange::prefix));
    let is_safe_point =
        keys.start() == SAFE_POINT_KEY && keys.end().strip_suffix(&[0]) == Some(SAFE_POINT_KEY);
    if access == Type::Read && is_safe_point {
        return Ok(());
    }
    refuse_if(RESERVED.iter().any(|it| !it.intersect(keys).is_empty()), EtcdError::DENIED)
}
