//! All integration tests of this crate, in one binary, because linking one per file takes minutes.

mod cluster;
mod encryption;
mod offline;
mod panics;
mod slow_links;
mod support;
