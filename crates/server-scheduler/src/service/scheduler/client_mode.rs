//! Choice of the form of [region boundaries](kiva_api::wire::boundaries) for a lookup.
//!
//! A lookup has only a key, and a raw key may look encoded. So boundaries are rounded only once
//! a client that needs it has appeared. Each such client takes a timestamp before it looks up a key.

use axum::http::HeaderMap;
use axum::http::header::USER_AGENT;
use bytes::Bytes;
use kiva_base::Feature;
use kiva_base::api_version::KeyMode;
use kiva_scheduler::Error;
use kiva_server_rpc::grpc::STORE_AGENT;

use super::SchedulerService;

/// Record that exists once such a client has taken a timestamp.
const DECODING_CLIENTS: &[u8] = b"/kiva/clients/decode-boundaries";

/// Returns true if the sender of a call may decode boundaries. Kiva's client sends no user agent.
pub(super) fn decodes_boundaries(headers: &HeaderMap) -> bool {
    headers.get(USER_AGENT).is_some_and(|it| !it.as_bytes().starts_with(STORE_AGENT.as_bytes()))
}

impl SchedulerService {
    /// Records that such a client takes timestamps.
    pub(super) async fn note_decoding_client(&self) -> Result<(), Error> {
        if self.scheduler.cluster_version().allows(Feature::ToolRecords)
            && !self.scheduler.has_tool_record(DECODING_CLIENTS)
        {
            let present = |_| Some(Bytes::from_static(b"true"));
            self.scheduler.update_tool_record(DECODING_CLIENTS.into(), present).await?;
        }
        Ok(())
    }

    /// Returns the mode for a lookup whose keys suggest `guessed`.
    pub(super) fn client_mode(&self, guessed: KeyMode) -> KeyMode {
        // An earlier leader would not have written the record.
        let may_decode = !self.scheduler.cluster_version().allows(Feature::ExactBoundaries)
            || self.scheduler.has_tool_record(DECODING_CLIENTS);
        if may_decode { guessed } else { KeyMode::Raw }
    }
}
