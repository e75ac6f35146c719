//! Layer 3 of the simulation tests, which runs a cluster of complete nodes. The nodes use the production code for Raft
//! (over gRPC with mutual TLS), encrypted gossip, the dispatcher, the agent and the API. The network, disks, clocks,
//! container engines and users are simulated. Each run needs its own process.

mod agent_state;
mod bugs;
mod checker;
mod clock;
mod commit_events;
mod deployment_checker;
mod deployment_user;
mod deployments;
mod disk;
mod disk_faults;
mod disk_lab;
mod drills;
mod encryption;
mod expiry;
mod fault_reach;
mod faults;
mod foreign_volume;
mod host;
mod host_network;
mod http;
mod image_user;
mod intruder;
mod net;
mod network_checker;
mod network_user;
mod operator;
mod release_checker;
mod release_user;
mod restores;
mod run;
mod secret_user;
mod stack_copies;
mod stack_data;
mod user;
mod volume_checker;
mod volume_user;
mod workload_coverage;

pub use bugs::Bug;
pub use clock::{EPOCH, SimClock, set_elapsed};
pub use deployments::run_deployment_scenario;
pub use disk::{CrashOutcome, SimDisk, SimLog};
pub use disk_faults::run_disk_scenario;
pub use expiry::run_expiry_scenario;
pub use faults::{FAULT_KINDS, FaultInjector, FaultKind};
pub use host::{API_PORT, DaemonSignal, SimHost};
pub use net::{SimNet, UdpFaults, Uplink};
pub use restores::{run_data_scenario, run_restore_scenario, run_standby_scenario};
pub use run::{Failure, RunOptions, Summary, run};
pub use workload_coverage::{WorkloadCoverage, WorkloadEvent};
