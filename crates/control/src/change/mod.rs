//! What users change: what a request makes of the state, as one transaction, or why it is refused.
//!
//! Every function here is pure: it judges a request by a snapshot, a time and, where something new is made up, dice. The transaction
//! checks what the judgement rests on, so that whoever proposes it and meets a conflict judges again on the state of then. A plan
//! asks the same functions and proposes nothing.
//!
//! What a request says in Docker's JSON, and what a refusal is called there, is the API's business.

pub mod attachment;
pub mod cluster;
pub mod login;
pub mod network;
pub mod node;
pub mod secret;
pub mod service;
pub mod token;

mod host_ip;
mod names;
mod rejection;
#[cfg(test)]
mod testing;

pub use rejection::Rejection;
