//! The decisions of the features that build on the control loops, as pure functions of a snapshot.
//!
//! The control loops know nothing of this crate. A feature has the same module name here, in `control-drivers` (its
//! driver) and in `diagnostics`, as far as it has such parts. Each module's comment names them. The integration tests
//! are among those of `control`.
//!
//! This crate must never do I/O, read a clock, use randomness that the caller did not supply, or keep progress in
//! memory.

#![forbid(unsafe_code)]

pub mod access;
pub mod audit;
pub mod backed_up_images;
pub mod backup_health;
pub mod backup_scope;
pub mod data_gate;
pub mod drills;
pub mod existing_data;
pub mod host_paths;
pub mod image_access;
pub mod one_off;
pub mod protection;
pub mod route_dns;
pub mod stack_copies;
pub mod stack_volumes;
pub mod standby;
pub mod volume_operations;
mod volume_origin;
