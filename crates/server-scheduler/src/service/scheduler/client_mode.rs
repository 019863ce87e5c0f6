//! Choice of the form of [region boundaries](kiva_api::wire::boundaries) for a lookup.
//!
//! A lookup has only a key, and a raw key may look encoded. So boundaries are rounded only once a
//! client that needs it has appeared. Each such client takes a timestamp before its first lookup.

use axum::http::HeaderMap;
use axum::http::header::USER_AGENT;
use bytes::Bytes;
use kiva_base::Feature;
use kiva_base::api_version::KeyMode;
use kiva_scheduler::Error;
use kiva_server_rpc::grpc::STORE_AGENT;

use super::SchedulerService;
use crate::leader_proxy::NO_AGENT;

/// Record that exists once such a client has taken a timestamp.
const DECODING_CLIENTS: &[u8] = b"/kiva/clients/decode-boundaries";

/// Returns true if the sender of a call may decode boundaries. Kiva's client sends no user agent.
pub(super) fn decodes_boundaries(headers: &HeaderMap) -> bool {
    let Some(agent) = headers.get(USER_AGENT) else { return false };
    ![STORE_AGENT, NO_AGENT].iter().any(|own| agent.as_bytes().starts_with(own.as_bytes()))
}

impl SchedulerService {
    /// Records that such a client takes timestamps. Returns false if the cluster is too old.
    pub(super) async fn note_decoding_client(&self) -> Result<bool, Error> {
        let can_record = self.scheduler.cluster_version().allows(Feature::ToolRecords);
        if can_record && !self.scheduler.has_tool_record(DECODING_CLIENTS) {
            let present = |_| Some(Bytes::from_static(b"true"));
            self.scheduler.update_tool_record(DECODING_CLIENTS.into(), present).await?;
        }
        Ok(can_record)
    }

    /// Returns the mode for a lookup whose keys suggest `guessed`.
    pub(super) fn client_mode(&self, guessed: KeyMode) -> KeyMode {
        // An earlier leader would not have written the record.
        let may_decode = !self.scheduler.cluster_version().allows(Feature::ExactBoundaries)
            || self.scheduler.has_tool_record(DECODING_CLIENTS);
        if may_decode { guessed } else { KeyMode::Raw }
    }
}
