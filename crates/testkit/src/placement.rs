//! Simulation of the scheduler's policies: the real code, on stores modelled as numbers.
//!
//! A store has a bandwidth for receiving data, a region a size and a read rate; leaders execute
//! instructions and report. Hours are simulated in seconds. So a policy can be judged by the time
//! until the cluster is balanced, by the amount of data moved, and by whether it settles at all:
//!
//! ```sh
//! cargo balance
//! cargo balance join --svg join.svg
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `case` | clusters, each with an event such as a store failure |
//! | `topology` | zones, hosts, disks and weights of their stores |
//! | `model` | the cluster over time |
//! | `invariant` | the check that no step weakens a region |
//! | `leader` | a leader that executes instructions |
//! | `plot` | data and leaders of every store over time, for a terminal and as SVG |

mod case;
mod invariant;
mod leader;
mod model;
mod plot;
mod topology;

pub use case::{Case, CaseEvent};
pub use invariant::FatalFailures;
pub use leader::execute_instruction;
pub use model::{BalanceResult, StoreSample, run};
pub use plot::{svg, terminal};
pub use topology::Topology;
