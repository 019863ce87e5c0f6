//! Connections, backpressure and certificates of a server's ports.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use kiva_net::TlsCredentials;

use super::MetricsText;
use crate::memory::port::BackpressureCounts;
use crate::runtime::{PortSecurity, RunningServer};

/// Ports of one server.
#[derive(Default)]
pub(super) struct MonitoredPorts(Mutex<Vec<MonitoredPort>>);

#[derive(Clone)]
struct MonitoredPort {
    kind: &'static str,
    security: Arc<PortSecurity>,
    backpressure: Arc<BackpressureCounts>,
}

impl MonitoredPorts {
    pub(super) fn add(&self, kind: &'static str, server: &RunningServer) {
        let port = MonitoredPort {
            kind,
            security: server.security(),
            backpressure: server.backpressure(),
        };
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push(port);
    }

    pub(super) fn reload_certificates(&self) {
        let ports = self.all();
        ports.iter().flat_map(|port| port.security.credentials()).for_each(TlsCredentials::reload);
    }

    pub(super) fn write_metrics(&self, out: &mut MetricsText) {
        let (mut connections, mut expiry, mut has_failed) =
            (BTreeMap::<_, u64>::new(), BTreeMap::new(), false);
        for MonitoredPort { kind, security: port, .. } in self.all() {
            let (plain, tls) = port.connections();
            *connections.entry((kind, "no")).or_default() += plain as u64;
            *connections.entry((kind, "yes")).or_default() += tls as u64;
            for credentials in port.credentials() {
                expiry.extend(credentials.expiry().into_iter().map(|it| (it.path, it.not_after_s)));
                has_failed |= credentials.reload_error().is_some();
            }
        }
        let mut gauge = out.gauge("kiva_connections", "Open incoming connections.");
        for ((port, tls), count) in connections {
            gauge.sample(&[("port", port), ("tls", tls)], count);
        }
        let total = |counter: fn(&BackpressureCounts) -> &AtomicU64| -> u64 {
            self.all().iter().map(|port| counter(&port.backpressure).load(Ordering::Relaxed)).sum()
        };
        out.counter("kiva_backpressure_waits_total", "Calls that have waited for memory.")
            .sample(&[], total(|counts| &counts.waits));
        out.counter("kiva_stalled_transfers_total", "Transfers ended for making no progress.")
            .sample(&[], total(|counts| &counts.stalls));
        if expiry.is_empty() {
            return;
        }
        let mut gauge =
            out.gauge("kiva_certificate_expiry_timestamp_seconds", "End of a certificate in use.");
        for (path, end_s) in expiry {
            gauge.sample(&[("file", &path.to_string_lossy())], end_s);
        }
        out.gauge("kiva_certificate_reload_failed", "1 while the files of TLS are unusable.")
            .sample(&[], u64::from(has_failed));
    }

    fn all(&self) -> Vec<MonitoredPort> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
