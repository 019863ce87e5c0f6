//! Arbitrary bytes as a frame of a table: compression, block, filter and blob pointers.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| kiva_engine::tree::fuzzing::decode_frame(data));
