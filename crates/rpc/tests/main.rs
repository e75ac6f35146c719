//! All integration tests of this crate, in one program: one for each file takes minutes to link.

mod attacks;
mod authorization;
mod certificates;
mod common;
mod connections;
mod flow_control;
