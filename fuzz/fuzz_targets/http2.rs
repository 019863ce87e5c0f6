//! Arbitrary bytes as the frames to an HTTP/2 client and server. The first is the size of a read.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    if let [step, frames @ ..] = data {
        kiva_http2::fuzzing::exchange(frames, usize::from(*step));
    }
});
