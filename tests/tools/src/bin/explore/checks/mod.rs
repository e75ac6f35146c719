//! The checks, with one module for each promise. They share no code with the product, and know no particular fault.

pub(crate) mod commands;
pub(crate) mod data;
pub(crate) mod drains;
pub(crate) mod independence;
pub(crate) mod leaks;
pub(crate) mod plans;
pub(crate) mod progress;
pub(crate) mod status;
pub(crate) mod stops;
