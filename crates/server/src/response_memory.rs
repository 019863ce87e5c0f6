//! Memory accounting of pending responses.
//!
//! The result of a long read is counted until its command has completed
//! ([`kiva_kv::Executor::read`]). The response then leaves as a single chunk of up to some
//! megabytes, which stays in memory until the client reads it. A client that requests much and
//! reads nothing would fill the memory. So large chunks stay counted until their connection
//! releases them, those with a single large value too.

use axum::body::Body;
use axum::http::Response;
use bytes::Bytes;
use http_body_util::BodyExt;
use kiva_kv::Executor;
use kiva_kv::admission::AdmissionClass;

use crate::limits::COUNTED_CHUNK_SIZE_MIN;

/// Admission class of the responses of a gRPC method, if they may be large. Batch streams account
/// for their own.
pub(crate) fn class(path: &str) -> Option<AdmissionClass> {
    match path.strip_suffix("Get") {
        Some(path) if path.ends_with("Batch") => Some(AdmissionClass::LongRead),
        Some(_) => Some(AdmissionClass::PointRead),
        None => ["Scan", "/Coprocessor", "/ScanChanges", "RawSnapshots/Step"]
            .iter()
            .any(|method| path.ends_with(method))
            .then_some(AdmissionClass::LongRead),
    }
}

/// Adds accounting to the chunks of a response.
pub(crate) fn count_response(
    answer: Response<Body>,
    class: AdmissionClass,
    executor: Executor,
) -> Response<Body> {
    let count = move |chunk: Bytes| match chunk.len() {
        0..COUNTED_CHUNK_SIZE_MIN => chunk,
        size => hold(chunk, executor.track_memory(class, size)),
    };
    answer.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&count))))
}

/// Attaches reservations to bytes, which release them when they are dropped.
pub(crate) fn hold(bytes: Bytes, reservations: impl Send + 'static) -> Bytes {
    Bytes::from_owner(CountedBytes { bytes, _reservations: reservations })
}

struct CountedBytes<P> {
    bytes: Bytes,
    _reservations: P,
}

impl<P> AsRef<[u8]> for CountedBytes<P> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
