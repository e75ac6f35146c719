//! All integration tests of this crate in one binary, because linking one binary per file takes minutes.

mod parsers;
mod wire;
