//! User requests: each function turns a request into one transaction, or rejects it.
//!
//! Every function here is pure. Its inputs are the request, a snapshot of the state, the current time and sometimes a
//! random number generator. The request is validated against that snapshot. If the relevant state changes before the
//! transaction commits, the transaction fails with a conflict. The caller can then validate the request again. A dry
//! run calls the same functions but does not propose their transactions to Raft.
//!
//! The `api` crate parses Docker's JSON and translates rejections into Docker's error messages.

pub mod allow_from;
pub mod attachment;
pub mod cluster;
pub mod displacement;
pub mod image;
pub mod import;
pub mod login;
pub mod network;
pub mod node;
pub mod order_retry;
pub(crate) mod quota;
pub mod registry_auth;
mod route_protection;
pub mod secret;
pub mod service;
pub mod stack_copy;
pub mod stop;
pub mod token;

mod names;
mod rejection;
pub mod secret_env;
#[cfg(test)]
mod testing;

pub use rejection::{DataQuotaExceeded, InUse, PortTaken, Rejection, SubnetError, TooManyVersions};
