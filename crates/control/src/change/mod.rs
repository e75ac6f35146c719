//! User requests: each function turns a request into one transaction, or rejects it.
//!
//! Every function here is pure. It validates a request against a snapshot, the current time and, if it generates
//! values, a random number generator. The transaction checks the state that the validation relied on, so the proposer
//! can validate again after a conflict. A dry run calls the same functions and proposes nothing.
//!
//! The `api` crate parses Docker's JSON and translates rejections into Docker's error messages.

pub mod attachment;
pub mod cluster;
pub mod image;
pub mod import;
pub mod login;
pub mod network;
pub mod node;
pub(crate) mod quota;
pub mod secret;
pub mod service;
pub mod token;

mod host_ip;
mod names;
mod rejection;
#[cfg(test)]
mod testing;

pub use rejection::{DataQuotaExceeded, InUse, PortTaken, Rejection, SubnetError, TooManyVersions};
