//! A way in for the fuzz targets: what hears datagrams, without a socket. Nothing in the product uses it.

use crate::config::GossipConfig;
use crate::frame::Fragment;
use crate::transport::DatagramReceiver;
use model::{NodeId, SharedKey};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::time::Instant;

/// The listening half of a node's gossip.
pub struct FuzzReceiver {
    receiver: DatagramReceiver,
    config: GossipConfig,
    now: Instant,
}

/// What became of a datagram.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReceiveOutcome {
    /// Dropped.
    Dropped,
    /// It was good; more parts are to come.
    Fragment,
    /// It completed a message that chitchat can read.
    Message,
}

// === impl FuzzReceiver ===

impl FuzzReceiver {
    /// An ear that has heard nothing.
    pub fn new(config: GossipConfig, now: Instant) -> FuzzReceiver {
        FuzzReceiver { receiver: DatagramReceiver::new(now, &config.timings, Arc::default()), config, now }
    }

    /// Hears one datagram.
    pub fn receive(&mut self, datagram: &[u8], from: SocketAddr, now_unix_ms: u64) -> ReceiveOutcome {
        match self.receiver.accept(datagram, from, now_unix_ms, self.now, &self.config) {
            Err(_) => ReceiveOutcome::Dropped,
            Ok(None) => ReceiveOutcome::Fragment,
            Ok(Some(message)) => {
                self.receiver.decode(message, self.now).map_or(ReceiveOutcome::Dropped, |_| ReceiveOutcome::Message)
            }
        }
    }

    /// A good seal around whatever a member might say; `None` when it is too long for a datagram.
    pub fn seal(
        &self,
        sender: NodeId,
        key: &SharedKey,
        at: (u64, u64),
        fragment: (u8, u8),
        payload: &[u8],
    ) -> Option<Vec<u8>> {
        let ((sent_unix_ms, message_id), (index, count)) = (at, fragment);
        let mut nonce = [0; crate::frame::NONCE_BYTES];
        nonce[..8].copy_from_slice(&message_id.to_be_bytes());
        nonce[8] = index;
        Fragment { sender, sent_unix_ms, message_id, index, count, payload: payload.to_vec() }.seal(
            &self.config.cluster_id,
            key,
            &nonce,
        )
    }
}
