//! Entry points for fuzzers, behind the checksums that would stop random bytes.

use bytes::Bytes;

use super::format::blob::BlobPointer;
use super::format::block::{Block, BlockBuilder};
use super::format::bloom::{self, KeyHash};
use super::format::frame;
use super::format::manifest::edits;

/// Decodes bytes as a frame and as each kind of content. Panics only on a bug.
pub fn decode_frame(bytes: &[u8]) {
    let Some(content) = frame::decompress(Bytes::copy_from_slice(bytes)) else { return };
    bloom::may_contain(&content, KeyHash::of_key(bytes));
    let Some(block) = Block::decode(content) else { return };
    let mut builder = BlockBuilder::default();
    for position in 0..block.count() {
        let (kind, value) = block.value(position);
        BlobPointer::decode(value);
        assert!(block.range(&block.shared_key(position), value).end <= block.count());
        builder.add(block.key(position), kind, &block.shared_value(position));
    }
    let again = builder.finish(|it| Block::decode(it.to_vec().into())).expect("it was encoded");
    for at in 0..block.count() {
        assert_eq!((again.key(at), again.value(at)), (block.key(at), block.value(at)));
    }
}

/// Replays bytes as a manifest. Panics only on a bug.
pub fn decode_manifest(bytes: &[u8]) {
    let Some(content) = edits::replay(bytes) else { return };
    for table in content.tables.values() {
        let mut ids = table.blobs.iter().map(|(id, _)| id).chain([&table.file]);
        assert!(ids.all(|id| content.files.contains_key(id)) && !table.span.is_empty());
    }
}
