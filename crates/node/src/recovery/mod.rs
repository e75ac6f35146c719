//! Disaster recovery: backups, and creating a new cluster after quorum loss.

pub mod backup;
pub(crate) mod backup_file;
pub(crate) mod force_new;
mod volume_operations;
