//! All integration tests of this crate, in one program: one for each file takes minutes to link.

mod conventions;
mod conversion;
mod files;
mod limits;
mod support;
