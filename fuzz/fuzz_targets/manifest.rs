//! Arbitrary bytes as the edits in an engine's manifest.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kiva_engine::tree::fuzzing::decode_manifest(data));
