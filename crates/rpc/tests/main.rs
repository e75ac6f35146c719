//! The integration tests of this crate. They share one binary, because linking a binary for each file takes minutes.

mod attacks;
mod authorization;
mod certificates;
mod common;
mod connections;
mod flow_control;
mod volume_data;
