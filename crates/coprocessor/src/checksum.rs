//! `ADMIN CHECKSUM TABLE`: the XOR of the CRC-64 of all pairs.

use crc::{CRC_64_XZ, Crc, Table};
use kiva_base::KeyRange;
use prost::Message;

use crate::Response;
use crate::error::{Error, Result};
use crate::scan::{RangeScanner, ScanOptions, Snapshot};
use crate::tipb::{ChecksumAlgorithm, ChecksumRequest, ChecksumResponse};

static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_XZ);

pub(crate) fn run(
    snapshot: &dyn Snapshot,
    ranges: &[KeyRange],
    request: ChecksumRequest,
) -> Result<Response> {
    if request.algorithm != ChecksumAlgorithm::Crc64_Xor as i32 {
        return Err(Error::Unsupported(format!("the checksum algorithm {}", request.algorithm)));
    }
    let rule = request.rule.unwrap_or_default();
    let mut sum = ChecksumResponse::default();
    let mut scanner = RangeScanner::new(snapshot, ranges, ScanOptions::default());
    while let Some(pairs) = scanner.next_batch(usize::MAX)? {
        for (key, value) in pairs {
            let rest = key.strip_prefix(&rule.new_prefix[..]);
            let rest = rest.ok_or(Error::Malformed("rewrite rule: a key lacks its prefix"))?;
            let mut digest = CRC.digest();
            for part in [&rule.old_prefix[..], rest, &value] {
                digest.update(part);
                sum.total_bytes += part.len() as u64;
            }
            sum.checksum ^= digest.finalize();
            sum.total_kvs += 1;
        }
    }
    Ok(Response { data: sum.encode_to_vec().into(), range: None, scanned: scanner.scanned })
}
