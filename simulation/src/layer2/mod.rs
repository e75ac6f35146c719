//! Layer 2: Raft, the store and the control loops on a simulated runtime.
//!
//! Production code: the Raft handle with its log and snapshot files, the store and its state machine, the control loops with
//! their driver, the dispatcher's verdict on nodes. Models: disks, network, clocks, workers, users, and the thin shells that
//! tie them together in the node crate. Everything of a run happens on one thread, in an order that follows from the seed,
//! and runs leave nothing behind: thousands of them fit one process.

mod checker;
mod client;
#[cfg(test)]
mod cpu_starvation;
mod disk;
mod faults;
mod manager;
mod net;
mod partial;
mod run;
mod runtime;
mod sweep;
#[cfg(test)]
mod tests;
mod user;
mod worker;
mod world;

pub use faults::{FAULT_KINDS, FaultKind};
pub use run::{Failure, Summary, run};
pub use sweep::{run_seed, run_seeds};
