//! Permissions that each request to a store needs.
//!
//! A method cannot be served without an entry here. A range must be granted as a whole, so a user
//! with a prefix has to bound its scans.

use bytes::Bytes;
use kiva_auth::Permission::{self, Read, ReadWrite, Write};
use kiva_auth::{ADMIN_CALL, UserRights};
use kiva_base::api_version::KeyMode::{self, Raw, Txn};
use kiva_proto::coprocessor::Request as CoprocessorRequest;
use kiva_proto::kivapb::{QuietRangesRequest, ScanChangesRequest};
use kiva_proto::kvrpcpb::*;

/// Request with the permissions that it needs from a user who is no administrator.
pub trait NeedsPermission {
    /// Name of the request in the audit log.
    const NAME: &'static str;
    /// True if an administrator changes more with it than the keys that it names. The audit log has
    /// these requests, besides those of class operate.
    const IS_RECORDED: bool;

    /// Checks the request. The error names what is not allowed.
    fn check(&self, user: &UserRights) -> Result<(), String>;
}

fn keys<'a>(
    user: &UserRights,
    mode: KeyMode,
    permission: Permission,
    keys: impl IntoIterator<Item = &'a Bytes>,
) -> Result<(), String> {
    let is_allowed = keys.into_iter().all(|key| user.allows_key(mode, permission, key));
    // The key is not named: clients log their errors.
    is_allowed.then_some(()).ok_or_else(|| format!("{} this {mode} key", verb(permission)))
}

fn range(
    user: &UserRights,
    mode: KeyMode,
    permission: Permission,
    (start, end): (&[u8], &[u8]),
) -> Result<(), String> {
    if user.allows_range(mode, permission, start, end) {
        Ok(())
    } else {
        Err(format!("{} all {mode} keys of this range", verb(permission)))
    }
}

/// Returns the lower and the upper bound of a scan. A reverse scan starts at the upper one.
fn bounds<'a>(start: &'a [u8], end: &'a [u8], is_reverse: bool) -> (&'a [u8], &'a [u8]) {
    if is_reverse { (end, start) } else { (start, end) }
}

fn raw_ranges(user: &UserRights, ranges: &[KeyRange], is_reverse: bool) -> Result<(), String> {
    let mut ranges = ranges.iter().map(|it| bounds(&it.start_key, &it.end_key, is_reverse));
    ranges.try_for_each(|it| range(user, Raw, Read, it))
}

/// Checks keys that get locks, and the keys to which these locks refer.
fn locks<'a>(
    user: &UserRights,
    permission: Permission,
    mutations: &'a [Mutation],
    others: impl IntoIterator<Item = &'a Bytes>,
) -> Result<(), String> {
    keys(user, Txn, permission, mutations.iter().map(|it| &it.key))?;
    keys(user, Txn, Write, others)
}

/// Allows a step of lock resolution. Whoever meets a lock must be able to finish its transaction,
/// whose other keys may be anywhere.
fn resolves_locks(user: &UserRights) -> Result<(), String> {
    user.allows_any(Txn).then_some(()).ok_or_else(|| "resolve locks".into())
}

fn admin_only() -> Result<(), String> {
    Err(ADMIN_CALL.into())
}

fn verb(permission: Permission) -> &'static str {
    if permission == ReadWrite { "read and write" } else { permission.name() }
}

macro_rules! permissions {
    ($it:ident, $user:ident; $($($request:ident $(+ $recorded:ident)?)|+ => $check:expr,)*) => {
        $($(impl NeedsPermission for $request {
            const NAME: &'static str = stringify!($request);
            const IS_RECORDED: bool = !stringify!($($recorded)?).is_empty();

            #[allow(unused_variables, reason = "some rules need only one of them")]
            fn check(&self, $user: &UserRights) -> Result<(), String> {
                let $it = self;
                $check
            }
        })+)*

        #[cfg(test)]
        const CHECKS: &[(&str, tests::EncodedCheck)] =
            &[$($((stringify!($request), tests::allows::<$request>),)+)*];
    };
}

permissions! { it, user;
    RawGetRequest | RawGetKeyTtlRequest => keys(user, Raw, Read, [&it.key]),
    RawBatchGetRequest => keys(user, Raw, Read, &it.keys),
    RawScanRequest => range(user, Raw, Read, bounds(&it.start_key, &it.end_key, it.reverse)),
    RawBatchScanRequest => raw_ranges(user, &it.ranges, it.reverse),
    RawChecksumRequest => raw_ranges(user, &it.ranges, false),
    RawPutRequest | RawDeleteRequest => keys(user, Raw, Write, [&it.key]),
    RawBatchPutRequest => keys(user, Raw, Write, it.pairs.iter().map(|pair| &pair.key)),
    RawBatchDeleteRequest => keys(user, Raw, Write, &it.keys),
    RawDeleteRangeRequest => range(user, Raw, Write, (&it.start_key, &it.end_key)),
    // The answer has the previous value.
    RawCasRequest => keys(user, Raw, ReadWrite, [&it.key]),

    GetRequest | MvccGetByKeyRequest => keys(user, Txn, Read, [&it.key]),
    BatchGetRequest | BufferBatchGetRequest => keys(user, Txn, Read, &it.keys),
    ScanRequest => range(user, Txn, Read, bounds(&it.start_key, &it.end_key, it.reverse)),
    ScanChangesRequest => {
        let start = it.start.as_ref().map_or(&[][..], |start| &start.key);
        range(user, Txn, Read, (start, &it.end_key))
    },
    // A large transaction finds its own writes by their locks, which any scan may meet.
    QuietRangesRequest | ScanLockRequest => range(user, Txn, Read, (&it.start_key, &it.end_key)),
    // An index lookup reads rows outside the ranges of the request.
    CoprocessorRequest => range(user, Txn, Read, (&[], &[])),
    PrewriteRequest => {
        // The answer tells whether these ranges have changed.
        let mut reads = it.one_pc_if_unchanged.iter().flat_map(|condition| &condition.ranges);
        reads.try_for_each(|read| range(user, Txn, Read, (&read.start_key, &read.end_key)))?;
        locks(user, Write, &it.mutations, it.secondaries.iter().chain([&it.primary_lock]))
    },
    FlushRequest => locks(user, Write, &it.mutations, [&it.primary_key]),
    PessimisticLockRequest => {
        // Locking despite a conflict returns the newer value, too.
        let reads = it.return_values || it.wake_up_mode != 0;
        locks(user, if reads { ReadWrite } else { Write }, &it.mutations, [&it.primary_lock])
    },
    LockScanRequest => {
        range(user, Txn, ReadWrite, (&it.start_key, &it.end_key))?;
        keys(user, Txn, Write, &it.primary_lock)
    },
    AtomicCommitRequest => {
        // A refusal tells something about the value, and across regions the client reads it.
        keys(user, Txn, ReadWrite, it.operations.iter().map(|operation| &operation.key))?;
        locks(user, Write, &it.mutations, [])
    },
    ReserveRequest => {
        // It holds back writers, as a lock does, also those of keys that it only reads.
        let mut ranges = it.reads.iter().chain(&it.writes);
        ranges.try_for_each(|it| range(user, Txn, ReadWrite, (&it.start_key, &it.end_key)))?;
        resolves_locks(user)
    },
    CommitRequest | BatchRollbackRequest | StampLocksRequest => keys(user, Txn, Write, &it.keys),
    TxnHeartBeatRequest => keys(user, Txn, Write, [&it.primary_lock]),
    DeleteRangeRequest => range(user, Txn, Write, (&it.start_key, &it.end_key)),
    CheckTxnStatusRequest | CheckSecondaryLocksRequest | ResolveLockRequest | CleanupRequest
        | PessimisticRollbackRequest => resolves_locks(user),

    GetHealthFeedbackRequest => Ok(()),
    MvccGetByStartTsRequest | GetLockWaitInfoRequest | BroadcastTxnStatusRequest
        | UnsafeDestroyRangeRequest | RawCoprocessorRequest => admin_only(),
    PrepareFlashbackToVersionRequest + recorded | FlashbackToVersionRequest + recorded
        | SplitRegionRequest + recorded | GcRequest + recorded => admin_only(),
}

#[cfg(test)]
mod tests {
    use kiva_auth::{AuthPolicy, Grant, GrantedKeys};
    use prost::Message;
    use prost_reflect::{DescriptorPool, DynamicMessage, Kind, MessageDescriptor, Value};

    use super::*;

    /// Returns the rights of a user with one permission on the keys from `b` to `d`.
    fn user(keys: GrantedKeys, permission: Permission) -> UserRights {
        let grant = Grant { keys, start: "b".into(), end: "d".into(), permission };
        let users = [("ann".to_owned(), ["role".to_owned()].into())].into();
        let roles = [("role".to_owned(), [grant].into())].into();
        AuthPolicy { users, roles, ..AuthPolicy::default() }.rights_of("ann").unwrap()
    }

    pub(super) type EncodedCheck = fn(&[u8]) -> bool;

    /// Returns true if a grant on the keys from `b` to `d` allows an encoded request.
    pub(super) fn allows<R: NeedsPermission + Message + Default>(request: &[u8]) -> bool {
        !allowed_by(&R::decode(request).unwrap()).is_empty()
    }

    /// Fields of bytes that need no permission, with the reason.
    const UNCHECKED: &[(&str, &str)] = &[
        (".value .previous_value", "they are no keys"),
        ("CommitRequest.primary_key", "it only tells whether one of `keys` is the primary"),
        (
            "CheckTxnStatusRequest CheckSecondaryLocksRequest ResolveLockRequest CleanupRequest \
             PessimisticRollbackRequest",
            "see `resolves_locks`",
        ),
    ];

    /// Fills all fields of bytes with granted keys, except the one at the path `outside`. Adds
    /// their paths to `paths`.
    fn filled(
        kind: &MessageDescriptor,
        (path, outside): (&str, &str),
        paths: &mut Vec<String>,
    ) -> DynamicMessage {
        let mut message = DynamicMessage::new(kind.clone());
        // Only responses use the error of a pair.
        for field in kind.fields().filter(|it| !["context", "error"].contains(&it.name())) {
            let path = format!("{path}.{}", field.name());
            let value = match field.kind() {
                Kind::Message(kind) => Value::Message(filled(&kind, (&path, outside), paths)),
                Kind::Bytes => {
                    let key = if path == outside { "e" } else { "c" };
                    paths.push(path);
                    Value::Bytes(key.into())
                }
                _ => continue,
            };
            message
                .set_field(&field, if field.is_list() { Value::List(vec![value]) } else { value });
        }
        message
    }

    /// A new field with keys fails this test until its request checks it.
    #[test]
    fn every_field_of_bytes_is_checked_or_has_a_reason() {
        let pool = DescriptorPool::decode(kiva_proto::FILE_DESCRIPTOR_SET).unwrap();
        let mut unchecked = Vec::new();
        for (name, allows) in CHECKS {
            let is_named = |it: &MessageDescriptor| {
                let own = it.full_name().replace("coprocessor.", "kvrpcpb.Coprocessor");
                ["kvrpcpb", "kivapb"]
                    .iter()
                    .any(|it| own.eq_ignore_ascii_case(&format!("{it}.{name}")))
            };
            let kind = pool.all_messages().find(is_named).expect(name);
            let request = |outside: &str| {
                let mut paths = Vec::new();
                (filled(&kind, (name, outside), &mut paths).encode_to_vec(), paths)
            };
            let (_, paths) = request("");
            unchecked.extend(paths.into_iter().filter(|path| allows(&request(path).0)));
        }
        let stated = UNCHECKED.iter().flat_map(|(patterns, _)| patterns.split_whitespace());
        for pattern in stated {
            let count = unchecked.len();
            unchecked.retain(|path| !path.starts_with(pattern) && !path.ends_with(pattern));
            assert!(unchecked.len() < count, "{pattern} needs no reason");
        }
        assert!(unchecked.is_empty(), "check these fields, or state why not: {unchecked:?}");
    }

    /// Returns the grants that allow a request.
    fn allowed_by(request: &impl NeedsPermission) -> Vec<(GrantedKeys, Permission)> {
        let all = [GrantedKeys::Raw, GrantedKeys::Txn]
            .map(|it| [(it, Read), (it, Write), (it, ReadWrite)]);
        let allows = |(keys, permission): &_| request.check(&user(*keys, *permission)).is_ok();
        all.into_iter().flatten().filter(allows).collect()
    }

    /// Checks requests with the key `$key`: inside the granted range they need a permission,
    /// outside of it none is enough.
    macro_rules! needs {
        ($key:ident; $(
            $kind:ident $permission:ident: $request:ident { $($field:ident: $value:expr),* }
        )*) => {$(
            let request = |$key: Bytes| $request { $($field: $value,)* ..Default::default() };
            let mut expected = [$permission, ReadWrite].map(|it| (GrantedKeys::$kind, it)).to_vec();
            expected.dedup();
            assert_eq!(allowed_by(&request("c".into())), expected, "{}", $request::NAME);
            for outside in ["", "a", "e"] {
                assert_eq!(allowed_by(&request(outside.into())), [], "{}", $request::NAME);
            }
        )*};
    }

    #[test]
    fn validated_ranges_must_be_readable() {
        let request = |end: &'static str| {
            let ranges =
                vec![kiva_proto::kvrpcpb::KeyRange { start_key: b(), end_key: end.into() }];
            let condition = kiva_proto::kvrpcpb::ReadValidation { ranges, min_commit_ts: 1 };
            PrewriteRequest {
                primary_lock: b(),
                one_pc_if_unchanged: Some(condition.into()),
                ..Default::default()
            }
        };
        assert_eq!(allowed_by(&request("d")), [(GrantedKeys::Txn, ReadWrite)]);
        assert_eq!(allowed_by(&request("e")), []);
    }

    fn b() -> Bytes {
        "b".into()
    }

    fn put(key: Bytes) -> Vec<Mutation> {
        [b(), key].map(|key| Mutation { key, ..Default::default() }).into()
    }

    #[test]
    fn every_key_of_a_request_needs_its_permission() {
        needs! { key;
            Raw Read: RawGetRequest { key: key }
            Raw Read: RawBatchGetRequest { keys: vec![b(), key] }
            Raw Write: RawPutRequest { key: key }
            Raw Write: RawBatchPutRequest { pairs: vec![KvPair { key, ..Default::default() }] }
            Raw Write: RawBatchDeleteRequest { keys: vec![b(), key] }
            Raw ReadWrite: RawCasRequest { key: key }
            Txn Read: GetRequest { key: key }
            Txn Read: BatchGetRequest { keys: vec![b(), key] }
            Txn Write: PrewriteRequest { mutations: put(key), primary_lock: b() }
            Txn Write: PrewriteRequest { mutations: put(b()), primary_lock: key }
            Txn Write: PrewriteRequest { primary_lock: b(), secondaries: vec![key] }
            Txn Write: FlushRequest { mutations: put(key), primary_key: b() }
            Txn Write: PessimisticLockRequest { mutations: put(key), primary_lock: b() }
            Txn ReadWrite: PessimisticLockRequest {
                mutations: put(key), primary_lock: b(), return_values: true
            }
            Txn ReadWrite: PessimisticLockRequest {
                mutations: put(key), primary_lock: b(), wake_up_mode: 1
            }
            Txn Write: CommitRequest { keys: vec![b(), key] }
            Txn Write: StampLocksRequest { keys: vec![b(), key] }
            Txn Write: AtomicCommitRequest { mutations: put(key) }
            Txn ReadWrite: AtomicCommitRequest {
                operations: vec![AtomicOperation { key, kind: None }]
            }
            Txn Write: TxnHeartBeatRequest { primary_lock: key }
        }
    }

    #[test]
    fn a_range_needs_its_permission_from_end_to_end() {
        let d = || Bytes::from("d");
        let one = |start_key, end_key| vec![KeyRange { start_key, end_key }];
        needs! { key;
            Raw Read: RawScanRequest { start_key: key, end_key: d() }
            Raw Read: RawScanRequest { start_key: d(), end_key: key, reverse: true }
            Raw Read: RawBatchScanRequest { ranges: one(d(), key), reverse: true }
            Raw Read: RawChecksumRequest { ranges: one(key, d()) }
            Raw Write: RawDeleteRangeRequest { start_key: key, end_key: d() }
            Txn Read: ScanRequest { start_key: key, end_key: d() }
            Txn Read: ScanRequest { start_key: d(), end_key: key, reverse: true }
            Txn Read: ScanLockRequest { start_key: key, end_key: d() }
            Txn Write: DeleteRangeRequest { start_key: key, end_key: d() }
            Txn ReadWrite: LockScanRequest { start_key: key, end_key: d() }
            Txn ReadWrite: ReserveRequest { reads: one(key, d()) }
            Txn ReadWrite: ReserveRequest { writes: one(key, d()) }
        }
        for end_key in ["", "d\0"].map(Bytes::from) {
            assert_eq!(
                allowed_by(&ScanRequest { start_key: b(), end_key, ..Default::default() }),
                []
            );
        }
    }

    #[test]
    fn locks_are_resolved_by_all_users_of_transactions_and_listed_only_within_grants() {
        let all = [Read, Write, ReadWrite].map(|it| (GrantedKeys::Txn, it));
        assert_eq!(allowed_by(&CheckTxnStatusRequest::default()), all);
        assert_eq!(allowed_by(&ScanLockRequest::default()), []);
        assert_eq!(allowed_by(&CoprocessorRequest::default()), []);
    }
}
