//! Delivers alerts to the swarm's webhook, and heartbeats to an outside monitor.
//!
//! **Owns** the message formats, the HTTP request, and the loops that send messages.
//!
//! **Must never** put either URL into a log or an error, or decide which problems exist. Detecting problems is
//! the job of `diagnostics::alerts`.

#![forbid(unsafe_code)]

mod format;
mod heartbeat;
mod notifier;
mod webhook;

pub use notifier::{run, watch_quorum};
pub use webhook::{HttpSender, Sender, send_test};
