//! All integration tests of this crate, in one binary, because linking one per file takes minutes.

mod conventions;
mod conversion;
mod dialects;
mod files;
mod limits;
mod pre_start;
mod pull_policy;
mod secrets;
mod support;
