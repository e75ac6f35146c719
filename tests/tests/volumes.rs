//! Volume tests. A client commits numbered rows to a real PostgreSQL server while the server's volume is moved, backed
//! up and restored. Each test host has its own Docker Engine. `basic` does the same with a single file.

#![allow(clippy::disallowed_methods)] // uses real processes and time

#[path = "volumes/backups.rs"]
mod backups;
#[path = "volumes/basic.rs"]
mod basic;
#[path = "volumes/moves.rs"]
mod moves;
#[path = "volumes/support.rs"]
mod support;
