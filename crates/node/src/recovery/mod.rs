//! Disaster recovery: the contents of backups, and creating a new cluster after quorum loss.

pub(crate) mod backup_source;
pub(crate) mod force_new;
pub(crate) mod image_backups;
mod volume_operations;
