//! All integration tests of this crate, in one program: one for each file takes minutes to link.

mod at_rest;
mod attack_identity;
mod autopilot;
mod certificates;
mod cluster;
mod disaster;
mod doors;
mod external_ca;
mod failed_join;
mod health;
mod settings;
mod support;
