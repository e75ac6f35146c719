//! Volume tests: a real PostgreSQL commits numbered rows on hosts with their own engines, while its volume is moved,
//! backed up and restored.

#![allow(clippy::disallowed_methods)] // uses real processes and time

#[path = "volumes/backups.rs"]
mod backups;
#[path = "volumes/moves.rs"]
mod moves;
#[path = "volumes/support.rs"]
mod support;
