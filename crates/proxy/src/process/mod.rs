//! The proxy as a separate process, which keeps serving while the daemon restarts.

mod client;
pub mod ports;
mod privileges;
mod server;
mod wire;

pub use client::{AccessLogReader, watch_traffic};
pub use privileges::drop_privileges;
pub use server::{CONTROL_TIMEOUT, ProxyProcess, TAKEOVER_DRAIN_TIMEOUT, take_over};
pub use wire::{ProxyCommand, ResponseCounts, Welcome, handshake};
