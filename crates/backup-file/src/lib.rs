//! The file format of backups of the swarm's state. Managers write it, and the CLI verifies it.
//!
//! **Must never** do I/O, or restore a backup.

#![forbid(unsafe_code)]

mod backup_file;

pub use backup_file::{BACKUP_BYTES_MAX, Backup, BackupError, BackupHeader, BackupKey};
