//! Volume tests. A client commits numbered rows to a real PostgreSQL server while the server's volume is moved, backed
//! up and restored. Each test host has its own Docker Engine. `basic` does the same with a single file, and `safety`
//! checks the rules that keep data. The other modules test stack copies, restore drills, the choices of a restore, debugging across nodes, the backup method
//! `freeze`, and the example of a replicated PostgreSQL.

#![allow(clippy::disallowed_methods)] // uses real processes and time

#[path = "volumes/backups.rs"]
mod backups;
#[path = "volumes/basic.rs"]
mod basic;
#[path = "volumes/commits.rs"]
mod commits;
#[path = "volumes/copies.rs"]
mod copies;
#[path = "volumes/databases.rs"]
mod databases;
#[path = "volumes/debugging.rs"]
mod debugging;
#[path = "volumes/drills.rs"]
mod drills;
#[path = "volumes/freeze.rs"]
mod freeze;
#[path = "volumes/inventory.rs"]
mod inventory;
#[path = "volumes/moves.rs"]
mod moves;
#[path = "volumes/points.rs"]
mod points;
#[path = "volumes/postgres_ha.rs"]
mod postgres_ha;
#[path = "volumes/restores.rs"]
mod restores;
#[path = "volumes/safety.rs"]
mod safety;
#[path = "volumes/standby.rs"]
mod standby;
#[path = "volumes/support.rs"]
mod support;
