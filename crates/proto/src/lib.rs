//! Messages and services of the TiKV protocol, generated from `proto/`.
//!
//! There is one module per protobuf package, under the package's own name, because the names are on
//! the wire: a client calls `/tikvpb.Tikv/RawGet`. This crate has no logic. Modules called `wire`
//! in other crates convert these types, and only they and the service implementations depend on
//! protobuf.
//!
//! ```text
//!  tikvpb       service of a store, and batches of commands
//!  kvrpcpb      requests and responses of all commands, and key errors
//!  coprocessor  pushed-down reads
//!  import_sstpb bulk import
//!  errorpb      region errors
//!  pdpb         service of the scheduler
//!  tinykvpb, schedulerpb
//!               both services in the protocol of TinyKV
//!  keyspacepb   keyspaces
//!  meta_storagepb, resource_manager
//!               pairs shared by clients, and resource groups
//!  etcdserverpb, mvccpb, authpb, v3lockpb, v3electionpb
//!               etcd's API
//!  kivaetcdpb   records and messages behind it
//!  kivapb       messages between Kiva's own processes
//!  kivatxnpb    transactions and watches for clients without a library
//!  metapb       stores, regions, peers
//!  deadlock     wait-for entries of deadlock detection
//! ```
//!
//! In addition, `echopb` has a method that does nothing and so costs as much as any unary call.
//! `kiva bench` measures it, and two calls of etcd, for comparison.
//!
//! # Generated code
//!
//! - A nested message may be absent, so its field is an `Option`. All other fields always have a
//!   value: 0, empty and `false` are not even sent. So an empty value of a key and a missing value
//!   look alike, which is why several responses have a `not_found` field.
//! - An enum field is an `i32`, because the peer may know more variants. Read it with
//!   `Type::try_from(number)`.
//! - A `bytes` field is a [`bytes::Bytes`]: a slice of the received frame. Copy short slices that
//!   are stored for long, or they keep the whole frame in memory.
//! - Every method of a service trait has a default body that returns UNIMPLEMENTED, which clients
//!   take for an older server. A service overrides the methods it supports. Streams are returned as
//!   [`tonic::codegen::BoxStream`].
//! - Servers predict the memory of a request from its [`shape`] before they decode it.
//! - Unknown fields and methods are skipped, as usual in protobuf. So newer clients can connect.
//!
//! # Field numbers
//!
//! Names, numbers and types are those of TiKV's public protocol, and must match. `tests/fields.txt`
//! pins the ones that clients rely on. The files are written here and contain only the parts used
//! by clients of raw and transactional calls. Numbers of omitted fields are `reserved` where they
//! might be reused by mistake.
//!
//! # Adding a message
//!
//! 1. Take number, type and name of each field from the protocol. Never choose them: a new field of
//!    Kiva belongs in a message of `kivapb`.
//! 2. Add the message to the file of its subject under `proto/`, with a sentence on its purpose.
//!    The sentence becomes its documentation here.
//! 3. Add a line to `tests/fields.txt` if a client depends on it.
//!
//! A new file is found as soon as another file imports it. A new package also needs a module below,
//! and a new service an entry in the list of roots in `build.rs`.

pub mod client;
pub mod codec;
pub mod frame;
pub mod server;
pub mod shape;

use shape::MessageShape;

/// Encoded descriptors of all messages and services, for tests and for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = tonic::include_file_descriptor_set!("descriptors");

/// All methods, in the order of their paths.
static METHODS: &[MethodInfo] = include!(concat!(env!("OUT_DIR"), "/methods.rs"));

/// Properties of a method, for code that handles the messages of all methods as bytes.
#[derive(Debug)]
pub struct MethodInfo {
    /// Path in requests.
    pub path: &'static str,
    /// True if the requests are a stream.
    pub is_client_streaming: bool,
    /// True if the responses are a stream.
    pub is_server_streaming: bool,
    /// Shape of a request.
    pub request: MessageShape,
    /// Number of the field for a region error, if the response has one.
    pub region_error_field: Option<u32>,
}

impl MethodInfo {
    /// Looks up a method by its path.
    pub fn of(path: &str) -> Option<&'static Self> {
        METHODS.get(METHODS.binary_search_by_key(&path, |method| method.path).ok()?)
    }
}

/// True if the requests of a method are a stream; `None` if there is no such method.
pub fn is_client_streaming(path: &str) -> Option<bool> {
    MethodInfo::of(path).map(|method| method.is_client_streaming)
}

/// Defines the module of each package from its generated code.
macro_rules! packages {
    ($(#[$doc:meta] $package:ident,)*) => {$(
        #[$doc]
        #[allow(missing_docs, reason = "messages are documented, most fields by their names")]
        pub mod $package {
            include!(concat!(env!("OUT_DIR"), "/", stringify!($package), ".rs"));
        }
    )*};
}

packages! {
    /// Pushed-down reads.
    coprocessor,
    /// Deadlock detection.
    deadlock,
    /// Echo service for latency measurements.
    echopb,
    /// Region errors.
    errorpb,
    /// Services of etcd's API.
    etcdserverpb,
    /// Bulk import.
    import_sstpb,
    /// Keyspaces.
    keyspacepb,
    /// Messages between Kiva's own processes. Not part of the public protocol.
    kivapb,
    /// Transaction service for every language.
    kivatxnpb,
    /// Requests and responses of all commands to a store, and key errors.
    kvrpcpb,
    /// Key-value pairs shared by clients.
    meta_storagepb,
    /// Stores, regions, peers.
    metapb,
    /// Key-value pairs in etcd's format.
    mvccpb,
    /// Service of the scheduler (PD).
    pdpb,
    /// Resource groups and their quotas.
    resource_manager,
    /// Service of a store, and batches of commands.
    tikvpb,
    /// Service of a store in the protocol of TinyKV.
    tinykvpb,
    /// Service of the scheduler in the protocol of TinyKV.
    schedulerpb,
    /// Users and roles of etcd's API.
    authpb,
    /// Records and messages of the members that serve etcd's API.
    kivaetcdpb,
    /// Elections of etcd's API.
    v3electionpb,
    /// Locks of etcd's API.
    v3lockpb,
}
