//! All integration tests of this crate, in one program: one for each file takes minutes to link.

mod cluster;
mod encryption;
mod offline;
mod panics;
mod slow_links;
mod support;
