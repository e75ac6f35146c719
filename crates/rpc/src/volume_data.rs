//! Data channels: byte streams that carry a volume from one node to another.
//!
//! Nodes only make outgoing connections, so the sender and the receiver each [`connect`] to the leader, whose
//! [`DataRelay`] forwards the bytes between them. Each node uses a new TCP connection, so that the data never queues in
//! front of Raft messages or heartbeats.

mod client;
mod relay;

pub use client::connect;
pub use relay::{DataRelay, TicketGuard};
