//! All integration tests of this crate, in one binary, because linking one per file takes minutes.

mod access;
mod addresses;
mod at_rest;
mod attack_identity;
mod autopilot;
mod certificates;
mod cluster;
mod disks;
mod external_ca;
mod failed_join;
mod families;
mod full_disk;
mod health;
mod image_backups;
mod images;
mod recovery;
mod settings;
mod support;
mod usage;
mod volumes;
