//! Requests in JSON, and their conversion to protobuf messages.
//!
//! Protobuf cannot tell a missing field from an empty one, so that difference is checked here.

use bytes::Bytes;
use kiva_proto::kivatxnpb::mutation::Op;
use kiva_proto::kivatxnpb::{
    BeginRequest, CommitRequest, GetRequest, HoldRequest, Mutation, Range, ScanRequest,
    SettleRequest, WatchRequest,
};
use kiva_server_rpc::grpc::FIELDS_MAX;
use kiva_server_rpc::memory::request::too_many_fields;
use kiva_txn_service::TxnError;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::scalars::{JsonInteger, KeyEncoding, decode_token};
use crate::limits::PARSER_MESSAGE_CHARS_MAX;
use crate::wire::wrong_arguments;

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Request to any method.
pub(super) enum JsonCall {
    Begin(BeginRequest),
    Get(GetRequest),
    Scan(ScanRequest),
    Commit(CommitRequest),
    Settle(SettleRequest),
    Watch(WatchRequest),
    Hold(HoldRequest),
}

/// Defines the body of each method, with the fields that all of them have. Those cannot be a struct
/// of their own, because `serde` does not refuse unknown fields beside a flattened one.
macro_rules! bodies {
    ($($name:ident { $($field:ident: $type:ty),* })*) => {$(
        #[derive(Deserialize)]
        #[serde(deny_unknown_fields)]
        struct $name {
            $($field: $type,)*
            encoding: Option<KeyEncoding>,
            keyspace: Option<String>,
        }
    )*};
}

bodies! {
    BeginBody { retry: Option<String> }
    GetBody { start_ts: Option<JsonInteger>, keys: Vec<String> }
    ScanBody {
        start_ts: Option<JsonInteger>,
        range: JsonRange,
        limit: Option<JsonInteger>,
        reverse: Option<bool>
    }
    CommitBody {
        start_ts: Option<JsonInteger>,
        mutations: Vec<JsonMutation>,
        reads: Option<Vec<JsonRange>>,
        scanned: Option<Vec<JsonRange>>,
        retry: Option<String>
    }
    SettleBody { start_ts: JsonInteger, key: String }
    HoldBody { name: String, ts: Option<JsonInteger>, ttl_seconds: JsonInteger }
    WatchBody {
        range: JsonRange,
        after: Option<JsonInteger>,
        snapshot: Option<bool>,
        old_values: Option<bool>
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `start` and `end`, or with `prefix`")]
struct JsonRange {
    start: Option<String>,
    end: Option<String>,
    prefix: Option<String>,
    /// Only among the reads of a commit.
    key: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with `op` and `key`")]
struct JsonMutation {
    op: JsonOp,
    key: String,
    value: Option<String>,
    operand: Option<JsonInteger>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum JsonOp {
    Put,
    Delete,
    Add,
    Min,
    Max,
    PutCommitTs,
}

/// Counts the fields and elements of a body by its commas, before anything is allocated for them.
pub(super) fn count_fields(body: &[u8]) -> Result<usize, TxnError> {
    let mut commas = 0;
    let mut is_in_string = false;
    let mut bytes = body.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' if is_in_string => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b',' if !is_in_string => commas += 1,
            _ => {}
        }
    }
    if commas > FIELDS_MAX {
        return Err(TxnError::TooLarge(too_many_fields().message().into()));
    }
    Ok(commas)
}

/// Decodes the request to a method, and returns it with the encoding of its response.
pub(super) fn call(method: &str, body: &[u8]) -> Result<(JsonCall, KeyEncoding), TxnError> {
    match method {
        "begin" => parse::<BeginBody>(body)?.decode(),
        "get" => parse::<GetBody>(body)?.decode(),
        "scan" => parse::<ScanBody>(body)?.decode(),
        "commit" => parse::<CommitBody>(body)?.decode(),
        "settle" => parse::<SettleBody>(body)?.decode(),
        "watch" => parse::<WatchBody>(body)?.decode(),
        "hold" => parse::<HoldBody>(body)?.decode(),
        _ => Err(unknown_method()),
    }
}

pub(super) fn unknown_method() -> TxnError {
    TxnError::invalid("no such method: use begin, get, scan, commit, settle, watch or hold")
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, TxnError> {
    let reason = match body.trim_ascii_start() {
        [b'{', ..] => return serde_json::from_slice(body).map_err(|error| parser_error(&error)),
        [] => "the body is empty: send a JSON object, at least {}",
        text if text.starts_with(BYTE_ORDER_MARK) => {
            "the body begins with a byte order mark: send UTF-8 without one"
        }
        _ => "the body is no JSON object: it has to begin with {",
    };
    Err(TxnError::invalid(reason))
}

/// Describes an error of the parser, without a misplaced key or value that it quotes.
fn parser_error(error: &serde_json::Error) -> TxnError {
    let mut message = error.to_string();
    if message.starts_with("invalid type: string")
        && let Some((_, expected)) = message.rsplit_once(", expected ")
    {
        message = format!("found a string, expected {expected}");
    }
    let kind = if error.is_data() { "invalid request" } else { "invalid JSON" };
    TxnError::invalid(format!("{kind}: {message:.PARSER_MESSAGE_CHARS_MAX$}"))
}

impl BeginBody {
    fn decode(self) -> Result<(JsonCall, KeyEncoding), TxnError> {
        let keyspace = self.keyspace.unwrap_or_default();
        let request = BeginRequest { keyspace, retry: decode_token(self.retry)? };
        Ok((JsonCall::Begin(request), self.encoding.unwrap_or_default()))
    }
}

impl GetBody {
    fn decode(self) -> Result<(JsonCall, KeyEncoding), TxnError> {
        let encoding = self.encoding.unwrap_or_default();
        let keys = self.keys.into_iter().map(|key| encoding.decode(key));
        let request = GetRequest {
            keyspace: self.keyspace.unwrap_or_default(),
            start_ts: positive(self.start_ts, "start_ts")?,
            keys: keys.collect::<Result<_, _>>()?,
        };
        Ok((JsonCall::Get(request), encoding))
    }
}

impl ScanBody {
    fn decode(self) -> Result<(JsonCall, KeyEncoding), TxnError> {
        let encoding = self.encoding.unwrap_or_default();
        let request = ScanRequest {
            keyspace: self.keyspace.unwrap_or_default(),
            start_ts: positive(self.start_ts, "start_ts")?,
            range: Some(self.range.decode(encoding)?),
            limit: positive(self.limit, "limit")?.try_into().unwrap_or(u32::MAX),
            reverse: self.reverse.unwrap_or_default(),
        };
        Ok((JsonCall::Scan(request), encoding))
    }
}

impl CommitBody {
    fn decode(self) -> Result<(JsonCall, KeyEncoding), TxnError> {
        let encoding = self.encoding.unwrap_or_default();
        let mutations = self.mutations.into_iter().map(|it| it.decode(encoding));
        let scanned = self.scanned.into_iter().flatten().map(|it| it.decode(encoding));
        let mut request = CommitRequest {
            keyspace: self.keyspace.unwrap_or_default(),
            start_ts: positive(self.start_ts, "start_ts")?,
            mutations: mutations.collect::<Result<_, _>>()?,
            read_keys: Vec::new(),
            read_ranges: Vec::new(),
            scanned: scanned.collect::<Result<_, _>>()?,
            retry: decode_token(self.retry)?,
        };
        for read in self.reads.into_iter().flatten() {
            match read {
                JsonRange { key: Some(key), start: None, end: None, prefix: None } => {
                    request.read_keys.push(encoding.decode(key)?);
                }
                range => request.read_ranges.push(range.decode(encoding)?),
            }
        }
        Ok((JsonCall::Commit(request), encoding))
    }
}

impl SettleBody {
    fn decode(self) -> Result<(JsonCall, KeyEncoding), TxnError> {
        let encoding = self.encoding.unwrap_or_default();
        let request = SettleRequest {
            keyspace: self.keyspace.unwrap_or_default(),
            start_ts: positive(Some(self.start_ts), "start_ts")?,
            key: encoding.decode(self.key)?,
        };
        Ok((JsonCall::Settle(request), encoding))
    }
}

impl WatchBody {
    fn decode(self) -> Result<(JsonCall, KeyEncoding), TxnError> {
        let encoding = self.encoding.unwrap_or_default();
        let after = self.after.map(|it| it.get::<u64>("after")).transpose()?;
        let request = WatchRequest {
            keyspace: self.keyspace.unwrap_or_default(),
            range: Some(self.range.decode(encoding)?),
            // Zero would mean "now". Nothing commits at 1, so that has the same commits after it.
            after: after.map_or(0, |ts| ts.max(1)),
            snapshot: self.snapshot.unwrap_or_default(),
            old_values: self.old_values.unwrap_or_default(),
        };
        Ok((JsonCall::Watch(request), encoding))
    }
}

impl HoldBody {
    fn decode(self) -> Result<(JsonCall, KeyEncoding), TxnError> {
        let request = HoldRequest {
            keyspace: self.keyspace.unwrap_or_default(),
            name: self.name,
            ts: positive(self.ts, "ts")?,
            ttl_seconds: self.ttl_seconds.get("ttl_seconds")?,
        };
        Ok((JsonCall::Hold(request), self.encoding.unwrap_or_default()))
    }
}

impl JsonRange {
    fn decode(self, encoding: KeyEncoding) -> Result<Range, TxnError> {
        if self.key.is_some() {
            return Err(TxnError::invalid("a range has no `key`: that stands alone, in `reads`"));
        }
        let bound = |text: Option<String>| encoding.decode(text.unwrap_or_default());
        Ok(Range { start: bound(self.start)?, end: bound(self.end)?, prefix: bound(self.prefix)? })
    }
}

impl JsonMutation {
    fn decode(self, encoding: KeyEncoding) -> Result<Mutation, TxnError> {
        let op = match self.op {
            JsonOp::Put => Op::Put,
            JsonOp::Delete => Op::Delete,
            JsonOp::Add => Op::Add,
            JsonOp::Min => Op::Min,
            JsonOp::Max => Op::Max,
            JsonOp::PutCommitTs => Op::PutCommitTs,
        };
        let (value, operand) = match (op, self.value, self.operand) {
            (Op::Put, Some(value), None) => (encoding.decode(value)?, 0),
            (Op::Add | Op::Min | Op::Max, None, Some(it)) => (Bytes::new(), it.get("operand")?),
            (Op::Delete | Op::PutCommitTs, None, None) => (Bytes::new(), 0),
            _ => return Err(wrong_arguments()),
        };
        Ok(Mutation { op: op.into(), key: encoding.decode(self.key)?, value, operand })
    }
}

/// Returns a number that may be missing but not zero, which stands for a missing one in protobuf.
fn positive(number: Option<JsonInteger>, name: &str) -> Result<u64, TxnError> {
    match number.map(|it| it.get(name)).transpose()? {
        Some(0) => Err(TxnError::invalid(format!("`{name}` must not be zero"))),
        number => Ok(number.unwrap_or(0)),
    }
}
