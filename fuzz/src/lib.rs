//! Fuzz targets for every parser of untrusted input.
//!
//! This crate contains a small mutation fuzzer ([`mutate`], [`run`]) and its targets ([`targets::all`]). Each target
//! has a corpus of valid inputs, a dictionary of significant tokens, and properties that must hold for any input. In
//! addition, no input may cause a panic or a stack overflow, or exceed the time limit or 1 GiB of memory.
//!
//! Product crates must not expose their internals for fuzzing. Targets use public interfaces. If a parser has none, its
//! crate provides a `fuzzing` module of a few lines, which is hidden from the documentation.
//!
//! libFuzzer is not used because it requires a nightly compiler and a sanitizer runtime. This fuzzer needs only the
//! product's toolchain, and each input is a function of (target, seed, iteration), which is enough to replay a failure.
//! It is not coverage-guided; the corpora and dictionaries partly compensate for that.

#![forbid(unsafe_code)]
// The fuzzer times and supervises real processes, and none of it runs inside the product.
#![allow(clippy::disallowed_methods)]

pub mod cli;
pub mod mutate;
pub mod rng;
pub mod run;
pub mod targets;
