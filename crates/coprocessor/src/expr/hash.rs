//! Checksums, cryptographic hashes, and `UNCOMPRESSED_LENGTH`.

use bytes::Bytes;
use md5::{Digest, Md5};
use sha1::Sha1;
use sha2::{Sha224, Sha256, Sha384, Sha512};

use super::EvalType::{Int, String};
use super::kernel::{Call, Kernel, unary};
use super::row::{Row, StringWriter, build, build_nullable};
use super::signature::unsupported;
use super::string::measure;
use crate::error::{Result, code};

/// Compiles the function with a number of `tipb.ScalarFuncSig`.
pub(super) fn compile(signature: i32, call: &mut Call<'_>) -> Result<Kernel> {
    match signature {
        2139 => measure(call, |text| crc32fast::hash(text) as usize),
        4504 => call.expect([String]).map(|_| build(write_digest::<Md5>)),
        4507 => call.expect([String]).map(|_| build(write_digest::<Sha1>)),
        4508 => sha2(call),
        4510 => uncompressed_length(call),
        _ => Err(unsupported(signature)),
    }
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

    #[test]
    fn hashes_have_the_values_of_their_standards() {
        check(&[
            (2139, "'123456789'", "3421780262"),
            (4504, "'a'", "'0cc175b9c0f1b6a831c399e269772661'"),
            (4507, "'abc'", "'a9993e364706816aba3e25717850c26c9cd0d89d'"),
            (4508, "'abc', 224", "'23097d223405d8228642a477bda255b32aadbce4bda0b3f7e36c9da7'"),
            (4508, "'', 0", "'e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855'"),
            (4508, "'abc', 255", "NULL"),
            (4510, "x'FFFFFFFF00'", "4294967295"),
            (4510, "'abcd'", "0 (1259)"),
            (4510, "''", "0"),
        ]);
    }
}
