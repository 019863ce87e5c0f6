//! Connections and certificates of a server's ports.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use kiva_net::TlsCredentials;

use super::MetricsText;
use crate::runtime::PortSecurity;

/// Ports of one server, each with the name of its kind.
#[derive(Default)]
pub(super) struct MonitoredPorts(Mutex<Vec<(&'static str, Arc<PortSecurity>)>>);

impl MonitoredPorts {
    pub(super) fn add(&self, kind: &'static str, port: Arc<PortSecurity>) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).push((kind, port));
    }

    pub(super) fn reload_certificates(&self) {
        self.all().iter().flat_map(|(_, port)| port.credentials()).for_each(TlsCredentials::reload);
    }

    pub(super) fn write_metrics(&self, out: &mut MetricsText) {
        let (mut connections, mut expiry, mut has_failed) =
            (BTreeMap::<_, u64>::new(), BTreeMap::new(), false);
        for (kind, port) in self.all() {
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

    fn all(&self) -> Vec<(&'static str, Arc<PortSecurity>)> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
