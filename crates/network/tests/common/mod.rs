//! Fixtures for tests on the real kernel: simulated containers (`lab`), hosts that run Docker Engine (`machines`) and a
//! node's container networking (`node`).
#![allow(dead_code)] // each test file uses only some of the fixtures
#![allow(clippy::disallowed_methods)] // the fixtures use real threads, processes and sockets

pub(crate) mod lab;
pub(crate) mod machines;
pub(crate) mod node;
