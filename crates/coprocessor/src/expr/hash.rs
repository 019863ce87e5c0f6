//! Checksums, cryptographic hashes, and `UNCOMPRESSED_LENGTH`.

use bytes::Bytes;
use md5::{Digest, Md5};
use sha1::Sha1;
use sha2::{Sha224, Sha256, Sha384, Sha512};

use super::EvalType::{Int, String};
use super::kernel::{Call, Kernel, unary};
use super::row::{Row, StringWriter, build, build_nullable};
use super::string::measure;
use crate::error::{Result, code};
use crate::tipb::ScalarFuncSig::{self, *};

/// Compiles a function; `None` if it belongs to another module.
pub(super) fn compile(signature: ScalarFuncSig, call: &mut Call<'_>) -> Result<Option<Kernel>> {
    let kernel = match signature {
        CRC32 => measure(call, |text| crc32fast::hash(text) as usize),
        MD5 => call.expect([String]).map(|_| build(write_digest::<Md5>)),
        SHA1 => call.expect([String]).map(|_| build(write_digest::<Sha1>)),
        SHA2 => sha2(call),
        UncompressedLength => uncompressed_length(call),
        _ => return Ok(None),
    };
    kernel.map(Some)
}

fn write_digest<D: Digest>(row: Row<'_>, out: &mut StringWriter) -> Result<()> {
    out.write_hex(&D::digest(row.text(0)?), b"0123456789abcdef")
}

/// Takes a text and a number of bits. The result is `NULL` if no variant has so many.
fn sha2(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([String, Int])?;
    Ok(build_nullable(|row, out, _| match row.get::<i64>(1)?.filter(|_| !row.has_null()) {
        Some(224) => write_digest::<Sha224>(row, out).map(Some),
        Some(0 | 256) => write_digest::<Sha256>(row, out).map(Some),
        Some(384) => write_digest::<Sha384>(row, out).map(Some),
        Some(512) => write_digest::<Sha512>(row, out).map(Some),
        _ => Ok(None),
    }))
}

/// Reads the header that `COMPRESS` puts before its data.
fn uncompressed_length(call: &mut Call<'_>) -> Result<Kernel> {
    call.expect([String])?;
    Ok(unary(|compressed: &Bytes, context| {
        if let Some((header, [_, ..])) = compressed.split_first_chunk() {
            return Ok(Some(i64::from(u32::from_le_bytes(*header))));
        }
        if !compressed.is_empty() {
            context.warn(code::ZLIB_DATA, "ZLIB: Input data corrupted".to_owned());
        }
        Ok(Some(0))
    }))
}

#[cfg(test)]
mod tests {
    use super::super::tests::check;
    use crate::tipb::ScalarFuncSig::*;

    #[test]
    fn hashes_have_the_values_of_their_standards() {
        check(&[
            (CRC32, "'123456789'", "3421780262"),
            (MD5, "'a'", "'0cc175b9c0f1b6a831c399e269772661'"),
            (SHA1, "'abc'", "'a9993e364706816aba3e25717850c26c9cd0d89d'"),
            (SHA2, "'abc', 224", "'23097d223405d8228642a477bda255b32aadbce4bda0b3f7e36c9da7'"),
            (SHA2, "'', 0", "'e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855'"),
            (SHA2, "'abc', 255", "NULL"),
            (UncompressedLength, "x'FFFFFFFF00'", "4294967295"),
            (UncompressedLength, "'abcd'", "0 (1259)"),
            (UncompressedLength, "''", "0"),
        ]);
    }
}
