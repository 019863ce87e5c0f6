//! Names of the simulated hosts.

use std::fmt;

use kiva_base::StoreId;

/// Process of the simulated cluster, or a client of it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Host {
    /// Store.
    Store(StoreId),
    /// Scheduler member.
    Scheduler(u64),
    /// Client.
    Client(u64),
    /// The simulator itself, for events that concern all hosts.
    Simulator,
}

impl Host {
    /// The scheduler as stores and clients see it. Its members count from one.
    pub const SCHEDULER: Self = Self::Scheduler(0);

    /// Returns the store with this id.
    ///
    /// # Panics
    ///
    /// When the id is zero, which is invalid.
    pub fn store(number: u64) -> Self {
        Self::Store(StoreId::new(number).expect("store ids start at one"))
    }

    /// Returns true for a client.
    pub const fn is_client(self) -> bool {
        matches!(self, Self::Client(_))
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(id) => f.pad(&format!("s{id}")),
            Self::Scheduler(number) => f.pad(&format!("p{number}")),
            Self::Client(number) => f.pad(&format!("c{number}")),
            Self::Simulator => f.pad("*"),
        }
    }
}
