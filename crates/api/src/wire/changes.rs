//! Reads of committed changes.

use kiva_base::codec::DecodeError;
use kiva_base::{Key, KeyError, KeyRange, RangeSet, Timestamp};
use kiva_proto::errorpb;
use kiva_proto::kivapb::{
    ChangePosition, CommittedVersion, QuietRangesRequest, QuietRangesResponse, RangeJournalEntry,
    ScanChangesRequest, ScanChangesResponse,
};
use kiva_proto::kvrpcpb::Context;

use super::error::{decode_key_error, decode_lock, encode_key_error, encode_lock};
use super::response::{ReplyMessage, StoreResponse};
use crate::store::{
    ChangePage, FindQuietRanges, KeyResult, KeyVersion, RangeChange, ScanChanges, VersionPosition,
};

impl RangeChange {
    /// Encodes the change.
    pub fn encode(&self) -> RangeJournalEntry {
        RangeJournalEntry {
            start_key: self.range.start().clone(),
            end_key: self.range.end().clone(),
            commit_ts: self.commit_ts.0,
            begin_ts: self.begin_ts.0,
            end_ts: self.end_ts.0,
        }
    }

    /// Decodes a change.
    pub fn decode(entry: RangeJournalEntry) -> Result<Self, DecodeError> {
        let range = KeyRange::new(entry.start_key, entry.end_key);
        Ok(Self {
            range: range.ok_or(DecodeError::Malformed("the range of a change"))?,
            commit_ts: Timestamp(entry.commit_ts),
            begin_ts: Timestamp(entry.begin_ts),
            end_ts: Timestamp(entry.end_ts),
        })
    }
}

impl ScanChanges {
    /// Encodes the request.
    pub fn encode(&self, context: Context) -> ScanChangesRequest {
        ScanChangesRequest {
            context: Some(context),
            start: Some(encode_position(self.start.clone())),
            end_key: self.end.0.clone(),
            after_ts: self.after.0,
            until_ts: self.until.0,
            seen_ts: self.seen_at.0,
            page_size: self.page_size as u64,
            with_old_values: self.with_old_values,
        }
    }

    /// Decodes the request. A missing start is unbounded.
    pub fn decode(request: ScanChangesRequest) -> Self {
        let unbounded = || VersionPosition::first_of(Key::default());
        Self {
            start: request.start.map_or_else(unbounded, decode_position),
            end: Key(request.end_key),
            after: Timestamp(request.after_ts),
            until: Timestamp(request.until_ts),
            seen_at: Timestamp(request.seen_ts),
            page_size: usize::try_from(request.page_size).unwrap_or(usize::MAX),
            with_old_values: request.with_old_values,
        }
    }
}

impl FindQuietRanges {
    /// Encodes the request to a store of this cluster.
    pub fn encode(&self, cluster_id: u64) -> QuietRangesRequest {
        QuietRangesRequest {
            cluster_id,
            start_key: self.range.start().clone(),
            end_key: self.range.end().clone(),
            until_ts: self.until.0,
            after_ts: self.after.map(|ts| ts.0),
            seen_ts: self.seen_at.0,
        }
    }

    /// Decodes the request. A range that ends before it begins is empty.
    pub fn decode(request: QuietRangesRequest) -> Self {
        Self {
            range: KeyRange::new(request.start_key, request.end_key).unwrap_or(KeyRange::EMPTY),
            until: Timestamp(request.until_ts),
            after: request.after_ts.map(Timestamp),
            seen_at: Timestamp(request.seen_ts),
        }
    }

    /// Encodes the reply.
    pub fn encode_reply(quiet: &RangeSet) -> QuietRangesResponse {
        let bounds = quiet.ranges().iter().map(|it| (it.start().clone(), it.end().clone()));
        let (start_keys, end_keys) = bounds.unzip();
        QuietRangesResponse { start_keys, end_keys }
    }

    /// Decodes the reply.
    pub fn decode_reply(response: QuietRangesResponse) -> Result<RangeSet, DecodeError> {
        let bounds = response.start_keys.into_iter().zip(response.end_keys);
        let quiet = bounds.map(|(start, end)| KeyRange::new(start, end)).collect::<Option<_>>();
        quiet.ok_or(DecodeError::Malformed("a quiet range"))
    }
}

impl StoreResponse for ScanChangesResponse {
    fn set_region_error(&mut self, error: errorpb::Error) {
        self.region_error = Some(error.into());
    }

    fn take_region_error(&mut self) -> Option<errorpb::Error> {
        self.region_error.take().map(|error| *error)
    }

    fn refuse(&mut self, reason: String) {
        self.error = Some(encode_key_error(KeyError::Abort(reason)));
    }
}

impl ReplyMessage for ScanChangesResponse {
    type Reply = KeyResult<ChangePage>;

    fn from_reply(reply: Self::Reply) -> Self {
        match reply {
            Ok(ChangePage::Versions { versions, next }) => Self {
                versions: versions.into_iter().map(encode_version).collect(),
                next: next.map(encode_position),
                ..Default::default()
            },
            Ok(ChangePage::Locked(locks)) => {
                Self { locks: locks.into_iter().map(encode_lock).collect(), ..Default::default() }
            }
            Err(error) => Self { error: Some(encode_key_error(error)), ..Default::default() },
        }
    }

    fn into_reply(self) -> Self::Reply {
        if let Some(error) = self.error {
            return Err(decode_key_error(error));
        }
        if !self.locks.is_empty() {
            return Ok(ChangePage::Locked(self.locks.into_iter().map(decode_lock).collect()));
        }
        let versions = self.versions.into_iter().map(decode_version).collect();
        Ok(ChangePage::Versions { versions, next: self.next.map(decode_position) })
    }
}

fn encode_position(position: VersionPosition) -> ChangePosition {
    ChangePosition { key: position.key.0, commit_ts: position.commit_ts.0 }
}

fn decode_position(position: ChangePosition) -> VersionPosition {
    VersionPosition { key: Key(position.key), commit_ts: Timestamp(position.commit_ts) }
}

fn encode_version(version: KeyVersion) -> CommittedVersion {
    let KeyVersion { key, start_ts, commit_ts, value, old_value } = version;
    CommittedVersion { key: key.0, start_ts: start_ts.0, commit_ts: commit_ts.0, value, old_value }
}

fn decode_version(version: CommittedVersion) -> KeyVersion {
    let CommittedVersion { key, start_ts, commit_ts, value, old_value } = version;
    let start_ts = Timestamp(start_ts);
    let commit_ts = Timestamp(commit_ts);
    KeyVersion { key: Key(key), start_ts, commit_ts, value, old_value }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn a_request_decodes_to_itself() {
        let request = ScanChanges {
            start: VersionPosition { key: Key::from("a"), commit_ts: Timestamp(7) },
            end: Key::from("b"),
            after: Timestamp(3),
            until: Timestamp(9),
            seen_at: Timestamp(4),
            page_size: 100,
            with_old_values: true,
        };
        assert_eq!(ScanChanges::decode(request.encode(Context::default())), request);
    }

    #[test]
    fn a_reply_decodes_to_itself() {
        let version = |value, old_value| KeyVersion {
            key: Key::from("a"),
            start_ts: Timestamp(4),
            commit_ts: Timestamp(5),
            value,
            old_value,
        };
        let versions = vec![version(Some(Bytes::new()), None), version(None, Some(Bytes::new()))];
        let next = Some(VersionPosition::first_of(Key::from("b")));
        let too_old = KeyError::TooOld { as_of: Timestamp(3) };
        for reply in [Ok(ChangePage::Versions { versions, next }), Err(too_old)] {
            assert_eq!(ScanChangesResponse::from_reply(reply.clone()).into_reply(), reply);
        }
    }
}
