//! A histogram of `u64` values with exponentially growing buckets. It estimates percentiles without storing the values.
//!
//! **Owns** a reimplementation of part of the published crate `base2histogram` 0.2.3. It covers the API that openraft
//! 0.10.0-alpha.37 uses: [`Histogram`], [`PercentileStats`] and [`AsciiChart`]. `[patch.crates-io]` in the root
//! manifest replaces the published crate with this crate.
//!
//! **Why it exists.** On first use, the published crate builds and keeps lookup tables for all sixteen of its bucket
//! widths. The tables take 26.7 MB in each manager, more than all of the manager's other data. openraft needs only one
//! table, for a single histogram. This crate computes the bucket from the value's bits and needs no tables. See
//! `docs/internals/adr/0004-own-base2histogram.md`.
//!
//! **When to remove it.** Delete this crate and the patch once openraft makes the histogram optional, or depends on a
//! `base2histogram` version that builds no unused tables.
//!
//! **Must never** be used by Swarmlite's own code. Add only the APIs that openraft calls.
#![forbid(unsafe_code)]

mod chart;
mod histogram;
mod percentiles;

pub use chart::{AsciiChart, Detailed};
pub use histogram::Histogram;
pub use percentiles::PercentileStats;
