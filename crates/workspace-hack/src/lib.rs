//! Enables the same features of third-party crates for every test build. This crate contains no code.
//!
//! Cargo enables only the features that the selected packages need, and compiles a dependency again for each set of
//! features. The workspace's crates have this crate as a dev-dependency, so `cargo test -p CRATE`, `cargo xtask test` and
//! `cargo xtask demo` share their compiled dependencies. Release builds do not use it. `cargo xtask tidy` reports
//! features that are missing here.
