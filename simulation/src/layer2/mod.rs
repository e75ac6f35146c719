//! Layer 2: Raft, the store and the control loops on a simulated runtime.
//!
//! This layer of the simulator tests the following production code:
//!
//! - Raft, with its log and snapshot files
//! - the store and its state machine
//! - the control loops and their driver
//! - the dispatcher's failure detection
//!
//! Disks, the network, clocks, workers, users and the node crate's glue code are simulated. A run uses one thread, and
//! the seed determines the order of events. A run leaves no state behind, so one process can run thousands of seeds.

mod checker;
mod client;
pub mod cpu_starvation;
mod disk;
mod faults;
mod manager;
mod net;
mod node_removal;
mod partial;
mod route_dns;
mod run;
mod runtime;
pub mod scenarios;
mod sweep;
mod user;
mod worker;
mod world;

pub use faults::{FAULT_KINDS, FaultKind};
pub use run::{Failure, Summary, run};
pub use sweep::{run_seed, run_seeds};
