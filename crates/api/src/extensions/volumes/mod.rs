//! The volumes of the whole swarm, and the operations that move, back up, restore and remove them. The documentation of
//! `docker_api`'s module `volume` lists the routes.

pub(crate) mod host_paths;
mod node_queries;
pub(crate) mod operations;
pub(crate) mod plan;
pub(crate) mod records;
pub(crate) mod restore_plan;
pub(crate) mod retired;
pub(crate) mod setup;
pub(crate) mod stack_backup;
pub(crate) mod stack_restore;
pub(crate) mod unrecorded;
