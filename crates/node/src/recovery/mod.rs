//! Disaster recovery: the contents of backups, and creating a new cluster after the loss of quorum or of all nodes.

pub(crate) mod backup_source;
pub(crate) mod force_new;
pub(crate) mod from_repository;
mod histories;
pub(crate) mod image_backups;
pub(crate) mod lost_nodes;
mod lost_volumes;
mod successors;
mod volume_operations;
