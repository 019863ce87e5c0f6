//! Ports for servers that need their address in advance, or keep it across restarts.

use std::net::TcpListener;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::process::Command;
use std::sync::Mutex;

/// Ports below those that the system assigns, so no outgoing connection takes one.
const PORTS: Range<u16> = 10_000..20_000;
const BLOCK_SIZE: u16 = 100;

/// Reservation of 99 consecutive free ports, which other launchers avoid until it is dropped.
pub struct PortBlock {
    /// Reserved ports.
    pub ports: Range<u16>,
    /// Listener on the preceding port: a lock that ends with the process.
    lock: TcpListener,
}

impl PortBlock {
    /// Reserves a block, or returns `None` if all are in use.
    pub fn reserve() -> Option<Self> {
        let bind = |port| TcpListener::bind(("127.0.0.1", port)).ok();
        PORTS.step_by(BLOCK_SIZE.into()).find_map(|first| {
            let block = Self { lock: bind(first)?, ports: first + 1..first + BLOCK_SIZE };
            block.ports.clone().all(|port| bind(port).is_some()).then_some(block)
        })
    }

    /// Keeps the block reserved until the process `owner` ends, and returns its first port. A
    /// background shell holds the lock as its standard input.
    pub fn hand_over(self, owner: u32) -> std::io::Result<u16> {
        let script = format!("exec >/dev/null 2>&1; while kill -0 {owner}; do sleep 1; done");
        Command::new("sh").args(["-c", &script]).stdin(OwnedFd::from(self.lock)).spawn()?;
        Ok(self.ports.start)
    }
}

/// Returns a new loopback address, reserved until this process ends. Panics if there is none.
pub fn free_address() -> String {
    static BLOCKS: Mutex<Vec<PortBlock>> = Mutex::new(Vec::new());
    let mut blocks = BLOCKS.lock().expect("no panic");
    loop {
        match blocks.last_mut().and_then(|block| block.ports.next()) {
            Some(port) => return format!("127.0.0.1:{port}"),
            None => blocks.push(PortBlock::reserve().expect("loopback has free ports")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_address_is_returned_twice() {
        let addresses = std::collections::BTreeSet::from_iter((0..150).map(|_| free_address()));
        assert_eq!(addresses.len(), 150);
    }
}
