//! Moves, backups, restores and removals of volumes.
//!
//! Each is a stored [`model::VolumeOperation`]. Pure functions start it (`start`, `remove`, `revert`, `automatic`), decide when
//! it may run (`queue`) and take it from one phase to the next (`advance`). The leader's driver sends the
//! requests of the current phase to the nodes and commits the results. Every transaction checks the versions
//! of the operation and of the records that it changes. A delayed, duplicated or lost transaction is therefore
//! harmless. After a move, `arrival` waits for the tasks to run, and takes the volumes back if they do not.
//!
//! A whole stack has one backup (`stack_backup`) or restore (`stack_restore`, `stack_switch`) for each node with its data.
//! These treat its host paths [like volumes](model::VolumeName::of_path), although no record lists them.
//!
//! The driver is `control_drivers::volume_operations`. [`control::volume_moves`] groups the volumes and chooses their
//! target. `diagnostics` explains operations in `why::volumes`, and predicts them in `dry_run::moves`.

pub mod advance;
pub mod arrival;
mod automatic;
mod backup_choice;
mod backup_result;
mod batch;
pub mod damage;
pub mod expiry;
pub mod foreign;
pub mod hidden_data;
mod limits;
mod phase_result;
pub mod queue;
pub(crate) mod records;
pub(crate) mod remove;
pub mod repository_check;
mod revert;
pub mod settings;
pub mod stack_backup;
pub mod stack_restore;
mod stack_switch;
pub mod staging;
mod staleness;
mod standby;
mod start;
pub mod undelete;

pub use advance::cancel;
pub use arrival::arriving_tasks;
pub use backup_choice::{backup_name, choose_backups, foreign_backup, make_times_distinct};
pub use batch::Batch;
pub use records::RESTORED_WITHOUT_SERVICE;
pub use remove::{Removal, start_remove};
pub use revert::{start_revert, start_revert_to_deleted};
pub use standby::{Handover, automatic_failover, create_standby, hand_over, start_failover};
pub use start::{
    RestoreOptions, Started, estimate_downtime, start_backup, start_move, start_restore, start_restore_from,
    start_restore_with, start_state_backup, state_key,
};
pub(crate) use start::{start_backup_for_copy, stopped_by_backup_for_copy};

pub(crate) use arrival::arriving_specs;
pub use automatic::{CLOCK_JUMP_MIN, Scan, apply_move, empty_start_plan};
