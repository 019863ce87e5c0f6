//! Diagnosis of endpoints that do not lead to a scheduler.

use kiva_base::Moment;
use kiva_client::{ProbeResult, probe_address_over};
use kiva_net::Dialer;

use crate::limits::PROBE_INTERVAL;

/// Probes an address at which no scheduler has answered. Within the process it can only be one that
/// has not started yet.
pub async fn probe(dialer: &Dialer, address: &str) -> ProbeResult {
    match dialer {
        Dialer::Tcp | Dialer::Tls(_) => probe_address_over(dialer, address).await,
        Dialer::Local(_) => ProbeResult::Waiting("has not started yet".into()),
    }
}

/// Prober of scheduler endpoints, with the last error it has logged.
pub struct EndpointProbe {
    dialer: Dialer,
    next_probe: Moment,
    last_logged: String,
}

impl EndpointProbe {
    /// Creates a prober whose first probe is due at once.
    pub fn new(dialer: Dialer) -> Self {
        Self { dialer, next_probe: Moment::default(), last_logged: String::new() }
    }

    /// Probes the addresses at intervals while no scheduler answers. Returns a description of the
    /// servers found there if none of them can become a scheduler. `last` is the error of the last
    /// attempt, logged when it changes.
    pub async fn permanent_failure(
        &mut self,
        addresses: &[String],
        last: &str,
        now: Moment,
    ) -> Option<String> {
        if now < self.next_probe {
            return None;
        }
        self.next_probe = now + PROBE_INTERVAL;
        let mut is_permanent = true;
        let mut descriptions = Vec::new();
        for address in addresses {
            let found = probe(&self.dialer, address).await;
            // Only a server of another kind is permanent: names of machines that start together may
            // resolve later.
            is_permanent &= matches!(found, ProbeResult::Other(_));
            descriptions.push(format!("{address} {}", found.description()));
        }
        if is_permanent {
            return Some(descriptions.join("; "));
        }
        if last != self.last_logged {
            tracing::warn!(%last, "waiting for a scheduler");
            last.clone_into(&mut self.last_logged);
        }
        None
    }
}
