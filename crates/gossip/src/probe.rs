//! Probe datagrams, which only test whether a node's gossip port is reachable. Gossip forwards their payload to
//! subscribers in this process. Probes are unencrypted, so that a node with the wrong key can be distinguished from an
//! unreachable one.

use tokio::sync::broadcast;

/// The prefix of a probe. Gossip datagrams have a different one.
const MAGIC: &[u8; 4] = b"SLWP";
/// The maximum payload size.
const PAYLOAD_BYTES_MAX: usize = 128;
/// The number of probes buffered for a slow subscriber.
const BUFFERED_MAX: usize = 1024;

/// Broadcasts incoming probes to subscribers.
#[derive(Debug, Clone)]
pub(crate) struct Probes(broadcast::Sender<Vec<u8>>);

/// Builds a probe datagram for another node's gossip port. The receiving node delivers the payload through
/// [`crate::Gossip::probes`].
pub fn probe(payload: &[u8]) -> Vec<u8> {
    [MAGIC, payload].concat()
}

// === impl Probes ===

impl Default for Probes {
    fn default() -> Probes {
        Probes(broadcast::Sender::new(BUFFERED_MAX))
    }
}

impl Probes {
    /// If the datagram is a probe, consumes it and returns true.
    pub(crate) fn try_consume(&self, datagram: &[u8]) -> bool {
        let Some(payload) = datagram.strip_prefix(MAGIC) else { return false };
        if payload.len() <= PAYLOAD_BYTES_MAX {
            let _no_subscribers = self.0.send(payload.to_vec());
        }
        true
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Vec<u8>> {
        self.0.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probe_is_broadcast_and_consumed() {
        let probes = Probes::default();
        assert!(probes.try_consume(&probe(b"nobody listens yet")));
        let mut listener = probes.subscribe();
        assert!(
            probes.try_consume(&probe(b"hello"))
                && probes.try_consume(&probe(&[0; 200]))
                && !probes.try_consume(b"SG\x01")
        );
        assert_eq!(listener.try_recv().ok().as_deref(), Some(&b"hello"[..]));
        assert!(listener.try_recv().is_err(), "the oversized probe is dropped");
    }
}
