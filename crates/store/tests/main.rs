//! All integration tests of this crate in one binary, because linking one binary per file takes minutes.

mod addresses;
mod forks;
mod golden;
mod properties;
mod sample;
mod usage;
