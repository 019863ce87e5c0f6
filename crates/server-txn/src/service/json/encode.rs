//! Responses in JSON, each a line. Timestamps are strings.

use kiva_proto::kivatxnpb::watch_response::Event;
use kiva_proto::kivatxnpb::{
    BeginResponse, Change, CommitResponse, GetResponse, HoldResponse, Pair, ScanResponse,
    SettleResponse,
};
use kiva_txn_service::TxnError;
use serde_json::{Value, json};

use super::scalars::{KeyEncoding, encode_token};

/// Form of the lines of a watch.
#[derive(Clone, Copy)]
pub(super) struct EventFormat {
    pub(super) encoding: KeyEncoding,
    /// True if each change has an old value, which is null for a new key.
    pub(super) with_old_values: bool,
}

pub(super) fn begin(response: &BeginResponse) -> String {
    line(&json!({ "start_ts": timestamp(response.start_ts) }))
}

pub(super) fn get(response: &GetResponse, encoding: KeyEncoding) -> Result<String, TxnError> {
    Ok(line(&page(response.start_ts, &response.pairs, encoding)?))
}

pub(super) fn scan(response: &ScanResponse, encoding: KeyEncoding) -> Result<String, TxnError> {
    let mut object = page(response.start_ts, &response.pairs, encoding)?;
    object["more"] = response.more.into();
    Ok(line(&object))
}

pub(super) fn commit(response: &CommitResponse) -> String {
    let mut object = json!({ "commit_ts": timestamp(response.commit_ts) });
    if let Some(start_ts) = timestamp(response.start_ts) {
        object["start_ts"] = start_ts.into();
    }
    line(&object)
}

pub(super) fn settle(response: &SettleResponse) -> String {
    line(&json!({ "committed": response.committed, "commit_ts": timestamp(response.commit_ts) }))
}

pub(super) fn hold(_: HoldResponse) -> String {
    line(&json!({}))
}

/// Returns the lines of an event: one for each pair of a snapshot, otherwise one.
pub(super) fn event(event: &Event, format: EventFormat) -> Result<String, TxnError> {
    let encoding = format.encoding;
    let object = match event {
        Event::Snapshot(snapshot) => {
            let pair_line = |it| {
                let mut object = pair(it, encoding)?;
                object["type"] = "snapshot".into();
                object["ts"] = timestamp(snapshot.ts).into();
                Ok(line(&object))
            };
            return snapshot.pairs.iter().map(pair_line).collect();
        }
        Event::Commit(txn) => {
            let mut object = json!({
                "type": "commit",
                "start_ts": timestamp(txn.start_ts),
                "commit_ts": timestamp(txn.commit_ts),
                "complete": txn.complete,
            });
            let changes = txn.changes.iter().map(|it| change(it, format));
            object["changes"] = changes.collect::<Result<_, _>>()?;
            object
        }
        Event::Reset(range) => json!({
            "type": "reset",
            "start": encoding.encode(&range.start)?,
            "end": encoding.encode(&range.end)?,
        }),
        Event::Resolved(ts) => json!({ "type": "resolved", "ts": timestamp(*ts) }),
    };
    Ok(line(&object))
}

pub(super) fn error(error: &TxnError) -> String {
    let mut object = json!({ "code": error.name(), "error": error.to_string() });
    if let TxnError::Conflict { retry, .. } = error {
        object["retry"] = encode_token(retry).into();
    }
    line(&object)
}

/// Returns the last line of a watch.
pub(super) fn error_event(error: &TxnError) -> String {
    line(&json!({ "type": "error", "code": error.name(), "error": error.to_string() }))
}

fn page(start_ts: u64, pairs: &[Pair], encoding: KeyEncoding) -> Result<Value, TxnError> {
    let mut object = json!({ "start_ts": timestamp(start_ts) });
    object["pairs"] = pairs.iter().map(|it| pair(it, encoding)).collect::<Result<_, _>>()?;
    Ok(object)
}

fn pair(pair: &Pair, encoding: KeyEncoding) -> Result<Value, TxnError> {
    let fields = [("key", encoding.encode(&pair.key)?), ("value", encoding.encode(&pair.value)?)];
    Ok(Value::from_iter(fields))
}

fn change(change: &Change, format: EventFormat) -> Result<Value, TxnError> {
    let encode = |bytes| format.encoding.encode(bytes);
    let mut object = json!({ "key": encode(&change.key)? });
    object["value"] = change.value.as_deref().map(encode).transpose()?.into();
    if format.with_old_values {
        object["old_value"] = change.old_value.as_deref().map(encode).transpose()?.into();
    }
    Ok(object)
}

/// Returns a timestamp in decimal; `None` for zero.
fn timestamp(ts: u64) -> Option<String> {
    (ts != 0).then(|| ts.to_string())
}

fn line(object: &Value) -> String {
    object.to_string() + "\n"
}
