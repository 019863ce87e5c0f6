//! Connections within the process.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::io::{DuplexStream, duplex};
use tokio::sync::mpsc;

/// Bytes that a connection holds in each direction until they are read: an HTTP/2 frame of the
/// largest size that servers accept.
const BUFFER_SIZE: usize = 256 * 1024;

/// Connections that wait to be accepted. Further ones wait for a place.
const BACKLOG: usize = 64;

/// Listeners of one process by address. Clones share them.
///
/// Addresses look like those of sockets, because other parts of the system store and compare them.
/// Choose loopback addresses with port 0: no socket can have one, so a program that dials it over
/// TCP by mistake is refused at once.
#[derive(Clone, Debug, Default)]
pub struct LocalNetwork {
    listeners: Arc<Mutex<BTreeMap<SocketAddr, mpsc::Sender<DuplexStream>>>>,
}

/// Listener of a [`LocalNetwork`]. Dropping it frees the address.
#[derive(Debug)]
pub struct LocalListener {
    network: LocalNetwork,
    address: SocketAddr,
    incoming: mpsc::Receiver<DuplexStream>,
}

impl LocalNetwork {
    /// Listens on an address that is not in use.
    pub fn listen(&self, address: SocketAddr) -> io::Result<LocalListener> {
        let mut listeners = self.lock();
        if listeners.contains_key(&address) {
            let reason = format!("another server of this process listens on {address}");
            return Err(io::Error::new(io::ErrorKind::AddrInUse, reason));
        }
        let (sender, incoming) = mpsc::channel(BACKLOG);
        listeners.insert(address, sender);
        drop(listeners);
        Ok(LocalListener { network: self.clone(), address, incoming })
    }

    /// Connects to the listener of an address.
    pub(crate) async fn connect(&self, address: &str) -> io::Result<DuplexStream> {
        let refused = || {
            let reason = format!("no server of this process listens on {address}");
            io::Error::new(io::ErrorKind::ConnectionRefused, reason)
        };
        let parsed = address.parse().map_err(|_| refused())?;
        let listener = self.lock().get(&parsed).cloned().ok_or_else(refused)?;
        let (client, server) = duplex(BUFFER_SIZE);
        listener.send(server).await.map_err(|_| refused())?;
        Ok(client)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SocketAddr, mpsc::Sender<DuplexStream>>> {
        self.listeners.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LocalListener {
    /// Returns the address that clients dial.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the network of the listener.
    pub fn network(&self) -> &LocalNetwork {
        &self.network
    }

    pub(crate) async fn accept(&mut self) -> io::Result<DuplexStream> {
        // The network keeps a sender for as long as the listener exists.
        self.incoming.recv().await.ok_or_else(|| io::ErrorKind::ConnectionAborted.into())
    }
}

impl Drop for LocalListener {
    fn drop(&mut self) {
        self.network.lock().remove(&self.address);
    }
}
