//! Datagrams that show that the way to a node's gossip is open, and nothing else. Gossip passes what is in them on to whoever waits for
//! them in this process. They are not sealed: a node without the right key is to be told from one that cannot be reached.

use tokio::sync::broadcast;

/// What they begin with; gossip's own begin with other letters.
const MAGIC: &[u8; 4] = b"SLWP";
/// Bytes in one.
const PAYLOAD_BYTES_MAX: usize = 128;
/// Those that a slow listener may still read.
const BUFFERED_MAX: usize = 1024;

/// Tells of those that come in.
#[derive(Debug, Clone)]
pub(crate) struct Probes(broadcast::Sender<Vec<u8>>);

/// A datagram for the gossip port of another node, with a few bytes for whoever waits there ([`crate::Gossip::probes`]).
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
    /// True when the datagram is one, and so of no further use.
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
        assert!(listener.try_recv().is_err(), "the long one is dropped");
    }
}
