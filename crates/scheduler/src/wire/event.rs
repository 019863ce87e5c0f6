//! Records of events.

use kiva_proto::kivapb::Event;
use prost::{DecodeError, Message};

use crate::event::ClusterEvent;

/// Encodes an event.
pub fn encode_event(event: &ClusterEvent) -> Vec<u8> {
    let ClusterEvent { number, time_ms, kind, subject, text, count } = event.clone();
    Event { number, time_ms, kind, subject, text, count }.encode_to_vec()
}

/// Decodes an event.
pub fn decode_event(bytes: &[u8]) -> Result<ClusterEvent, DecodeError> {
    let Event { number, time_ms, kind, subject, text, count } = Event::decode(bytes)?;
    Ok(ClusterEvent { number, time_ms, kind, subject, text, count })
}
