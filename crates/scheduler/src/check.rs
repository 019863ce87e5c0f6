//! Region checkers: find regions that need another placement.
//!
//! A checker looks at one region and the stores, and returns a plan or `None`. It runs after every
//! heartbeat with news and in the patrol over all regions. So it keeps no state, and a plan that
//! failed is simply made again.

mod leaders;
mod locations;
mod merge;
mod replicas;
mod split;

pub use leaders::{eviction, leaders};
pub use locations::locations;
pub use merge::{is_small, merge};
pub use replicas::replicas;
pub use split::split;
