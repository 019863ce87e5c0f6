//! Round trips of raw commands.

use super::*;
use crate::wire::tests::{Samples, for_each_seed};

macro_rules! round_trip {
    ($request:ident $fields:tt) => {{
        let request = $request $fields;
        assert_eq!($request::decode(request.encode(Context::default())), request);
    }};
}

#[test]
fn requests_decode_to_themselves() {
    for_each_seed(|s| {
        let pair = |s: &mut Samples| PutPair { key: s.key(), value: s.bytes(), ttl_s: s.number() };
        let ranges = |s: &mut Samples| s.list(|s| (s.key(), s.key()));
        let limit = s.below(99);
        let key_only = s.flag();
        let order = decode_order(s.flag());
        round_trip!(RawGet { cf: s.text(), key: s.key() });
        round_trip!(RawGetTtl { cf: s.text(), key: s.key() });
        round_trip!(RawBatchGet { cf: s.text(), keys: s.list(Samples::key) });
        round_trip!(RawPut { cf: s.text(), pair: pair(s), for_cas: s.flag() });
        round_trip!(RawDelete { cf: s.text(), key: s.key(), for_cas: s.flag() });
        round_trip!(RawBatchDelete { cf: s.text(), keys: s.list(Samples::key), for_cas: s.flag() });
        round_trip!(RawDeleteRange { cf: s.text(), start: s.key(), end: s.key() });
        round_trip!(RawScan { cf: s.text(), start: s.key(), end: s.key(), limit, key_only, order });
        round_trip!(RawBatchScan { cf: s.text(), ranges: ranges(s), limit, key_only, order });
        round_trip!(RawChecksum { algorithm: s.below(3) as i32, ranges: ranges(s) });
        let expected = s.maybe(Samples::bytes);
        let value = s.maybe(Samples::bytes);
        let ttl_s = value.as_ref().map_or(0, |_| s.number());
        round_trip!(RawCompareAndSwap { cf: s.text(), key: s.key(), expected, value, ttl_s });
        let put = RawBatchPut { cf: s.text(), pairs: s.list(pair), for_cas: s.flag() };
        assert_eq!(RawBatchPut::decode(put.encode(Context::default())), Ok(put));
    });
}

#[test]
fn replies_decode_to_themselves() {
    fn check<R: ReplyMessage<Reply = RawResult<T>>, T: Clone + PartialEq + std::fmt::Debug>(
        reply: T,
    ) {
        assert_eq!(R::from_reply(Ok(reply.clone())).into_reply(), Ok(reply));
        let refused = R::from_reply(Err("a reason".into())).into_reply();
        assert!(refused.is_err_and(|text| text.ends_with("a reason")));
    }
    for_each_seed(|s| {
        check::<RawGetResponse, _>(s.maybe(Samples::bytes));
        check::<RawGetKeyTtlResponse, _>(s.maybe(Samples::number));
        check::<RawPutResponse, _>(());
        check::<RawScanResponse, _>(s.list(|s| (s.key(), s.bytes())));
        check::<RawCasResponse, _>(SwapReply {
            succeeded: s.flag(),
            previous: s.maybe(Samples::bytes),
        });
        check::<RawChecksumResponse, _>(Checksum {
            crc64_xor: s.number(),
            pairs: s.number(),
            bytes: s.number(),
        });
    });
}

#[test]
fn an_empty_value_is_a_value() {
    let reply = |not_found| RawGetResponse { not_found, ..Default::default() }.into_reply();
    assert_eq!(reply(false), Ok(Some(Bytes::new())));
    assert_eq!(reply(true), Ok(None));
}

#[test]
fn ttls_are_none_one_for_all_or_one_for_each() {
    let lives = |ttls: &[u64]| {
        let pairs = vec![KvPair::default(); 2];
        let ttls = ttls.to_vec();
        let put = RawBatchPut::decode(RawBatchPutRequest { pairs, ttls, ..Default::default() });
        put.map(|put| put.pairs.iter().map(|pair| pair.ttl_s).collect::<Vec<_>>())
    };
    assert_eq!(lives(&[]), Ok(vec![0, 0]));
    assert_eq!(lives(&[7]), Ok(vec![7, 7]));
    assert_eq!(lives(&[7, 8]), Ok(vec![7, 8]));
    let refusal = "3 TTLs for 2 pairs: send none, one for all, or one for each";
    assert_eq!(lives(&[7, 8, 9]), Err(refusal.to_owned()));
}
