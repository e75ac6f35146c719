//! A histogram of `u64` values with exponentially growing buckets, for percentiles without storing the values.
//!
//! **Owns** a reimplementation of part of the published crate `base2histogram` 0.2.3. It covers the API that openraft
//! 0.10.0-alpha.37 uses: [`Histogram`], [`PercentileStats`] and [`AsciiChart`]. `[patch.crates-io]` in the root
//! manifest replaces the published crate with this crate.
//!
//! **Why it exists.** On first use, the published crate builds and keeps lookup tables for all sixteen of its bucket
//! widths: 26.7 MB in each manager, more than everything else together. openraft uses one width in one histogram. This
//! crate computes the bucket from the value's bits and needs no tables. See
//! `docs/internals/adr/0004-own-base2histogram.md`.
//!
//! **When it can go.** Delete this crate and the patch once openraft depends on a version that builds only the table it
//! uses, or makes the histogram optional.
//!
//! **Must never** be used by Swarmlite's own code, or gain anything that openraft does not call.
#![forbid(unsafe_code)]

mod chart;
mod histogram;
mod percentiles;

pub use chart::{AsciiChart, Detailed};
pub use histogram::Histogram;
pub use percentiles::PercentileStats;
