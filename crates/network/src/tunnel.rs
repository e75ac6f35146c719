//! Encrypted tunnels between nodes, in user space, so that they are the same on every kernel.
//!
//! In the place of the VXLAN device a network's bridge has a port that hands its frames to this process. They are cut, sealed and sent
//! from here, and what other nodes send is opened and handed back. A frame is taken only from the node that its sender is on, and only
//! what is for a container elsewhere goes out: never to all.

mod frame;
mod peers;
mod session;
mod tap;
mod window;
mod wire;

use crate::Mac;
use crate::namespace::inside;
use crate::step::Tunnel;
use frame::{FRAME_BYTES_MAX, Joiner, PLACE_BYTES, Segment};
use model::{SharedKey, Vni};
use parking_lot::{Mutex, RwLock};
use peers::Peers;
use seams::Rand;
use session::{Clear, Opener, SEAL_BYTES, Sealer, SessionHistory, SessionId};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use tap::Tap;
use wire::Wire;

/// What a packet grows by on its way to another node, beside the outer IP header: UDP, the seal, and the inner Ethernet header.
pub(crate) const OVERHEAD: u32 = 8 + SEAL_BYTES as u32 + PLACE_BYTES as u32 + 14;

/// Removed tunnels whose replay state is kept.
const REMOVED_MAX: usize = 256;

/// This node's ends of encrypted tunnels.
pub(crate) struct Ends {
    rand: Arc<dyn Rand>,
    /// Of each network, or why there is none.
    ends: Mutex<BTreeMap<Vni, Result<Arc<End>, String>>>,
    wires: Mutex<BTreeMap<SocketAddr, Weak<Shared>>>,
    /// The replay state of removed tunnels, oldest first. A tunnel is recreated whenever a container returns to its network.
    removed: Mutex<VecDeque<(Vni, SessionHistory)>>,
}

/// The end of one network's tunnel.
struct End {
    network: Vni,
    tunnel: Tunnel,
    tap: Tap,
    wire: Arc<Shared>,
    peers: RwLock<Peers>,
    /// The first seals.
    keys: RwLock<Vec<SharedKey>>,
    incoming: Mutex<Incoming>,
    is_over: AtomicBool,
}

struct Incoming {
    opener: Opener,
    joiner: Joiner<(SessionId, u32)>,
}

/// The wire, and the ends that it is shared by.
struct Shared {
    wire: Wire,
    ends: RwLock<BTreeMap<Vni, Weak<End>>>,
}

// === impl Ends ===

impl Ends {
    pub(crate) fn new(rand: Arc<dyn Rand>) -> Ends {
        Ends { rand, ends: Mutex::default(), wires: Mutex::default(), removed: Mutex::default() }
    }

    /// Makes the end of a network's tunnel: a link with this name in the network's namespace. It knows nobody yet, and has no key.
    pub(crate) async fn make(
        &self,
        network: Vni,
        tunnel: &Tunnel,
        namespace: &Arc<OwnedFd>,
        link: &'static str,
    ) -> io::Result<()> {
        self.remove(network);
        let made = async {
            let wire = self.wire(SocketAddr::new(tunnel.local, tunnel.port))?;
            let tap = inside(namespace, move || Tap::open(link)).await?;
            self.start(network, tunnel, tap, wire)
        };
        let made = made.await;
        let known = made.as_ref().map(Arc::clone).map_err(ToString::to_string);
        self.ends.lock().insert(network, known);
        made.map(drop)
    }

    fn wire(&self, at: SocketAddr) -> io::Result<Arc<Shared>> {
        let mut wires = self.wires.lock();
        wires.retain(|_, wire| wire.strong_count() > 0);
        if let Some(wire) = wires.get(&at).and_then(Weak::upgrade) {
            return Ok(wire);
        }
        let wire = Wire::open(at).map_err(|error| io::Error::new(error.kind(), format!("UDP {at}: {error}")))?;
        let shared = Arc::new(Shared { wire, ends: RwLock::default() });
        let weak = Arc::downgrade(&shared);
        thread("swarmlite-open", move || Shared::receive(&weak))?;
        wires.insert(at, Arc::downgrade(&shared));
        Ok(shared)
    }

    fn start(&self, network: Vni, tunnel: &Tunnel, tap: Tap, wire: Arc<Shared>) -> io::Result<Arc<End>> {
        let history = {
            let mut removed = self.removed.lock();
            removed.iter().position(|(vni, _)| *vni == network).and_then(|at| removed.remove(at)).unzip().1
        };
        let opener = Opener::new(tunnel.sealed_for.unwrap_or(tunnel.local), history.unwrap_or_default());
        let incoming = Incoming { opener, joiner: Joiner::default() };
        let end = Arc::new(End {
            network,
            tunnel: tunnel.clone(),
            tap,
            wire,
            peers: RwLock::default(),
            keys: RwLock::default(),
            incoming: Mutex::new(incoming),
            is_over: AtomicBool::new(false),
        });
        end.wire.ends.write().insert(network, Arc::downgrade(&end));
        let (sender, rand) = (Arc::clone(&end), Arc::clone(&self.rand));
        thread("swarmlite-seal", move || sender.send_all(&*rand))?;
        Ok(end)
    }

    /// Forgets a network's end. Its link goes, too, unless that was removed before.
    pub(crate) fn remove(&self, network: Vni) {
        if let Some(Ok(end)) = self.ends.lock().remove(&network) {
            end.finish();
            let history = end.incoming.lock().opener.close();
            let mut removed = self.removed.lock();
            if removed.len() == REMOVED_MAX {
                removed.pop_front();
            }
            removed.push_back((network, history));
        }
    }

    fn end(&self, network: Vni) -> Option<Arc<End>> {
        self.ends.lock().get(&network)?.as_ref().ok().cloned()
    }

    /// What the network's tunnel is, where it is encrypted.
    pub(crate) fn tunnel(&self, network: Vni) -> Option<Tunnel> {
        self.end(network).map(|end| end.tunnel.clone())
    }

    /// The node that frames to an address go to.
    pub(crate) fn node(&self, network: Vni, mac: Mac) -> Option<IpAddr> {
        self.end(network)?.peers.read().node(mac)
    }

    /// Changes the node that frames to an address go to. `false` when the network's tunnel is not encrypted.
    pub(crate) fn set_node(&self, network: Vni, mac: Mac, node: Option<IpAddr>) -> bool {
        let Some(end) = self.end(network) else { return false };
        let mut peers = end.peers.write();
        match node {
            Some(node) => peers.put(mac, node),
            None => peers.remove(mac),
        }
        true
    }

    /// The keys of a network.
    pub(crate) fn keys(&self, network: Vni) -> Vec<SharedKey> {
        self.end(network).map(|end| end.keys.read().clone()).unwrap_or_default()
    }

    /// Changes them: the first seals from now on, and all open.
    pub(crate) fn set_keys(&self, network: Vni, keys: &[SharedKey]) {
        if let Some(end) = self.end(network) {
            end.incoming.lock().opener.set_keys(keys.to_vec());
            *end.keys.write() = keys.to_vec();
        }
    }

    /// Whether a container may come up on a network: where it should be encrypted, it has to be.
    pub(crate) fn check(&self, network: Vni) -> io::Result<()> {
        let why = match self.ends.lock().get(&network) {
            None => return Ok(()),
            Some(Ok(end)) if !end.keys.read().is_empty() => return Ok(()),
            Some(Ok(_)) => "the managers have sent no key yet",
            Some(Err(why)) => &why.clone(),
        };
        Err(io::Error::other(format!("the network is encrypted, which this node cannot do: {why}")))
    }
}

impl Drop for Ends {
    fn drop(&mut self) {
        self.ends.get_mut().values().flatten().for_each(|end| end.finish());
    }
}

/// Sealing keeps a processor busy, which the runtime's threads are not for.
fn thread(name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    std::thread::Builder::new().name(name.into()).spawn(work).map(drop)
}

// === impl End ===

impl End {
    fn finish(&self) {
        self.is_over.store(true, Ordering::Relaxed);
        self.wire.ends.write().remove(&self.network);
    }

    /// Sends what the kernel hands over, until the link is gone.
    fn send_all(&self, rand: &dyn Rand) {
        let (mut buffer, mut datagrams) = (vec![0; FRAME_BYTES_MAX], Vec::with_capacity(2 * wire::BYTES_MAX));
        let mut sealer = None;
        while !self.is_over.load(Ordering::Relaxed) {
            match self.tap.read(&mut buffer) {
                Ok(None) => {}
                Ok(Some(frame)) => self.send(frame, &mut sealer, &mut datagrams, rand),
                Err(error) => return tracing::debug!(network = %self.network, %error, "an encrypted tunnel ends"),
            }
        }
    }

    fn send(&self, frame: &[u8], sealer: &mut Option<Sealer>, datagrams: &mut Vec<u8>, rand: &dyn Rand) {
        let mut segments = Segment::of(frame).peekable();
        let node = segments.peek().and_then(Segment::ends).and_then(|(to, _)| self.peers.read().node(Mac(to)));
        let Some((node, key)) = node.zip(self.keys.read().first().cloned()) else { return };
        let to = SocketAddr::new(node, self.tunnel.port);
        datagrams.clear();
        let (mut each, mut count) = (0, 0);
        for segment in segments {
            let len = SEAL_BYTES + segment.len();
            if count == wire::DATAGRAMS_MAX || datagrams.len() + len > wire::BYTES_MAX {
                self.wire.wire.send(datagrams, each, to);
                datagrams.clear();
                count = 0;
            }
            if count == 0 {
                each = len;
            }
            let sealer = match sealer {
                Some(sealer) if sealer.goes_on(&key) => sealer,
                _ => {
                    let mut session = SessionId::default();
                    rand.fill(&mut session);
                    sealer.insert(Sealer::new(self.network, &key, session))
                }
            };
            sealer.seal(&segment, node, datagrams);
            count += 1;
        }
        if count > 0 {
            self.wire.wire.send(datagrams, each, to);
        }
    }

    /// Takes a datagram from another node.
    fn take(&self, from: IpAddr, clear: &Clear, datagram: &mut [u8]) {
        if !self.peers.read().has(from) {
            return;
        }
        let Incoming { opener, joiner } = &mut *self.incoming.lock();
        let is_sender_valid = |segment: &Segment<'_>| {
            segment.ends().is_some_and(|(_, sender)| self.peers.read().node(Mac(sender)) == Some(from))
        };
        match opener.open(clear, datagram, is_sender_valid) {
            Ok(segment) => joiner.add(&segment, clear.place(), |frame| self.tap.write(frame)),
            Err(bad) => tracing::trace!(network = %self.network, %from, ?bad, "a datagram is dropped"),
        }
    }

    /// Nothing more comes for now.
    fn rest(&self) {
        self.incoming.lock().joiner.end(|frame| self.tap.write(frame));
    }
}

// === impl Shared ===

impl Shared {
    /// Takes what comes, for as long as somebody shares the wire.
    fn receive(this: &Weak<Shared>) {
        let mut buffer = vec![0; wire::BYTES_MAX];
        let mut last: Option<Arc<End>> = None;
        while let Some(shared) = this.upgrade() {
            match shared.wire.receive(&mut buffer) {
                Ok(Some(came)) => {
                    for datagram in buffer[..came.bytes].chunks_mut(came.each) {
                        let Some(clear) = Clear::read(datagram) else { continue };
                        if last.as_ref().is_none_or(|end| end.network != clear.network) {
                            last.take().inspect(|end| end.rest());
                            last = shared.ends.read().get(&clear.network).and_then(Weak::upgrade);
                        }
                        if let Some(end) = &last {
                            end.take(came.from, &clear, datagram);
                        }
                    }
                }
                Ok(None) => {
                    last.take().inspect(|end| end.rest());
                    shared.wire.wait();
                }
                // What somebody said of a datagram that went: the socket is fine.
                Err(error) => tracing::trace!(%error, "an encrypted datagram did not arrive"),
            }
        }
    }
}
