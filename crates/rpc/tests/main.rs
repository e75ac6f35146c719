//! All integration tests of this crate, in one binary, because linking one per file takes minutes.

mod attacks;
mod authorization;
mod certificates;
mod common;
mod connections;
mod flow_control;
mod volume_data;
