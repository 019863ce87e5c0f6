//! Forms in JSON of the types of other crates, for `#[serde(with)]`.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Range in the form of manifests.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct HexRange(
    #[serde(with = "crate::scope::hex_range")] pub(crate) kiva_base::KeyRange,
);

pub(crate) mod hex_bytes {
    use bytes::Bytes;
    use serde::de::Error;

    use super::*;

    pub(crate) fn serialize<S: Serializer>(bytes: &Bytes, out: S) -> Result<S::Ok, S::Error> {
        hex::encode(bytes).serialize(out)
    }

    pub(crate) fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<Bytes, D::Error> {
        hex::decode(String::deserialize(input)?).map(Bytes::from).map_err(D::Error::custom)
    }
}

pub(crate) mod timestamp {
    use kiva_base::Timestamp;

    use super::*;

    pub(crate) fn serialize<S: Serializer>(ts: &Timestamp, out: S) -> Result<S::Ok, S::Error> {
        ts.0.serialize(out)
    }

    pub(crate) fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<Timestamp, D::Error> {
        u64::deserialize(input).map(Timestamp)
    }
}

pub(crate) mod range_set {
    use kiva_base::RangeSet;

    use super::*;

    pub(crate) fn serialize<S: Serializer>(set: &RangeSet, out: S) -> Result<S::Ok, S::Error> {
        out.collect_seq(set.ranges().iter().cloned().map(HexRange))
    }

    pub(crate) fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<RangeSet, D::Error> {
        Ok(Vec::<HexRange>::deserialize(input)?.into_iter().map(|range| range.0).collect())
    }
}
