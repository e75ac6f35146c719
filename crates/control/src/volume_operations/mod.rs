//! Moves, backups, restores and removals of volumes.
//!
//! Each is a stored [`model::VolumeOperation`]. Pure functions start it (`start`, `remove`, `revert`, `automatic`), decide when
//! it may run (`queue`) and take it from one phase to the next (`advance`). The [`driver`] on the leader sends the
//! requests of the current phase to the nodes (`calls`) and commits the results. Every transaction checks the versions
//! of the operation and of the records that it changes. A delayed, duplicated or lost transaction is therefore
//! harmless. After a move, `arrival` waits for the tasks to run, and takes the volumes back if they do not.

mod advance;
mod arrival;
mod automatic;
mod backup_choice;
mod calls;
mod damage;
pub mod driver;
mod error;
mod executor;
mod group;
mod hidden_data;
mod queue;
mod records;
mod remove;
mod revert;
mod settings;
mod start;
mod target;

pub use advance::cancel;
pub use arrival::arriving_tasks;
pub use backup_choice::make_times_distinct;
pub use error::OperationError;
pub use executor::{ChannelLease, VolumeExecutor};
pub use records::RESTORED_WITHOUT_SERVICE;
pub use remove::{Removal, start_remove};
pub use revert::start_revert;
pub use start::{Started, estimate_downtime, start_backup, start_move, start_restore, start_state_backup};

pub(crate) use arrival::arriving_specs;
pub use automatic::{MovePlan, apply_move, drain_plan};
