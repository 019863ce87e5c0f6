//! Steps of raw snapshots.

use kiva_base::codec::DecodeError;
use kiva_base::{Key, KeyRange, Timestamp};
use kiva_proto::kivapb::{
    LedRange, RawSnapshotPair, RawSnapshotRequest, RawSnapshotResponse, RawSnapshotStepKind as Kind,
};

use crate::store::{ExpiringPair, RawSnapshotCall, RawSnapshotReply, RawSnapshotStep};

impl RawSnapshotCall {
    /// Encodes the request.
    pub fn encode(self) -> RawSnapshotRequest {
        let mut request = RawSnapshotRequest { id: self.id.0, ..Default::default() };
        let kind = match self.step {
            RawSnapshotStep::Prepare => Kind::Prepare,
            RawSnapshotStep::Begin => Kind::Begin,
            RawSnapshotStep::Confirm => Kind::Confirm,
            RawSnapshotStep::Scan { cf, start, end } => {
                request.cf = cf;
                request.start_key = start.0;
                request.end_key = end.0;
                Kind::Scan
            }
            RawSnapshotStep::Renew => Kind::Renew,
            RawSnapshotStep::Release => Kind::Release,
        };
        RawSnapshotRequest { step: kind.into(), ..request }
    }

    /// Decodes the request.
    pub fn decode(request: RawSnapshotRequest) -> Result<Self, DecodeError> {
        let RawSnapshotRequest { id, step, cf, start_key, end_key } = request;
        let kind = Kind::try_from(step).map_err(|_| DecodeError::Malformed("a snapshot's step"))?;
        let step = match kind {
            Kind::Prepare => RawSnapshotStep::Prepare,
            Kind::Begin => RawSnapshotStep::Begin,
            Kind::Confirm => RawSnapshotStep::Confirm,
            Kind::Scan => RawSnapshotStep::Scan { cf, start: Key(start_key), end: Key(end_key) },
            Kind::Renew => RawSnapshotStep::Renew,
            Kind::Release => RawSnapshotStep::Release,
        };
        Ok(Self { id: Timestamp(id), step })
    }
}

impl RawSnapshotReply {
    /// Encodes the reply.
    pub fn encode(self) -> RawSnapshotResponse {
        let range =
            |it: KeyRange| LedRange { start_key: it.start().clone(), end_key: it.end().clone() };
        let pair = |ExpiringPair { key, value, expires_at_s }| RawSnapshotPair {
            key: key.0,
            value,
            expiry_s: expires_at_s.unwrap_or(0),
        };
        RawSnapshotResponse {
            is_lost: self.is_lost,
            ranges: self.ranges.into_iter().map(range).collect(),
            pairs: self.pairs.into_iter().map(pair).collect(),
        }
    }

    /// Decodes the reply.
    pub fn decode(response: RawSnapshotResponse) -> Result<Self, DecodeError> {
        let range = |it: LedRange| {
            KeyRange::new(it.start_key, it.end_key).ok_or(DecodeError::Malformed("a range"))
        };
        let pair = |RawSnapshotPair { key, value, expiry_s }| ExpiringPair {
            key: Key(key),
            value,
            expires_at_s: (expiry_s > 0).then_some(expiry_s),
        };
        Ok(Self {
            is_lost: response.is_lost,
            ranges: response.ranges.into_iter().map(range).collect::<Result<_, _>>()?,
            pairs: response.pairs.into_iter().map(pair).collect(),
        })
    }
}
