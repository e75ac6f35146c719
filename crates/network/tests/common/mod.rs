//! Fixtures for tests on the real kernel: containers without an engine, and hosts with one.
#![allow(dead_code)] // each test file uses its own part
#![allow(clippy::disallowed_methods)] // the fixtures use real threads, processes and sockets

pub(crate) mod lab;
pub(crate) mod machines;
pub(crate) mod node;
