//! Disaster recovery: backups, and creating a new cluster after quorum loss.

pub mod backup;
pub(crate) mod force_new;
