//! All integration tests of this crate in one binary, because linking a binary for each file takes minutes.

mod attacks;
mod common;
mod external;
mod identity;
mod rotation;
