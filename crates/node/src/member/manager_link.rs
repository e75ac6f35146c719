//! Chooses the manager that this node's agent connects to.

use crate::addr::Interfaces;
use crate::image_rpc;
use crate::member::clone_guard::CloneGuard;
use crate::member::probe::Prober;
use crate::member::{host_facts, proxy_probe};
use crate::storage::state::Membership;
use agent::{ManagerConnector, ManagerUnreachable};
use async_trait::async_trait;
use ca::Identity;
use futures::future::select_ok;
use images::ImagePeer;
use model::{
    DataChannel, HostFacts, NodeTls, ProbeReport, ProbeRequest, ProxyProbe, ProxyProbeReport, Role, VolumeFailure,
};
use network::linux::IngressNet;
use parking_lot::Mutex;
use rpc::Channels;
use rpc::proto::history::CompareRequest;
use seams::{Backoff, BoxStream, DedicatedRuntime, Env, RandExt as _};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Duration;
use store::StoreClient;
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::transport::Channel;

/// How long the agent avoids a manager after a failure. During this time, that manager is chosen only if no other
/// manager is left.
const FAILURE_COOLDOWN: Duration = Duration::from_secs(5);

/// After this many failures in a row, the agent looks for a manager whose port is open. Each attempt on a lost machine
/// takes seconds, and a restored swarm waits only briefly for its nodes.
const FAILURES_BEFORE_SEARCH: u32 = 2;
/// The number of referrals that are kept, far more than a swarm has managers.
const REFERRALS_MAX: usize = 32;
/// The timeout for the search for an open port.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The head start, in that search, of the managers that have not failed recently.
const HEAD_START: Duration = Duration::from_millis(500);
/// The timeout for showing a manager the agent's history. The session goes ahead without an answer.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay before the agent of a manager returns to its own manager. It grows while such returns fail.
const RETURN_BACKOFF: Backoff = Backoff { initial: Duration::from_millis(250), max: Duration::from_secs(60) };
/// The longest sleep while waiting for a wall-clock deadline. The deadline is rechecked this often because the clock
/// may be adjusted during the wait.
const CLOCK_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the address for reaching the manager in this process: the advertised address if this host has it, otherwise
/// the listen address. A host behind NAT may be unable to reach its own public address.
fn local_manager_addr(membership: &Membership, interfaces: &dyn Interfaces) -> SocketAddr {
    let (listen, advertised) = (membership.listen_addr, membership.advertise_addr);
    let listens_on_it = listen.port() == advertised.port() && (listen.ip().is_unspecified() || listen == advertised);
    if listens_on_it && interfaces.addresses().iter().any(|(_, ip)| *ip == advertised.ip()) {
        return advertised;
    }
    match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => (Ipv4Addr::LOCALHOST, listen.port()).into(),
        IpAddr::V6(ip) if ip.is_unspecified() => (Ipv6Addr::LOCALHOST, listen.port()).into(),
        _ => listen,
    }
}

/// Connects the agent to a manager. A manager node prefers its own manager, and a worker picks at random. Managers that
/// failed recently are avoided.
pub(crate) struct ManagerLink {
    membership: watch::Receiver<Membership>,
    identity: watch::Receiver<Option<Arc<Identity>>>,
    /// The certificate details that the node reports.
    tls: watch::Receiver<Option<NodeTls>>,
    interfaces: Arc<dyn Interfaces>,
    channels: Channels,
    env: Env,
    prober: Option<Prober>,
    clone_guard: Option<Arc<CloneGuard>>,
    claim_changed: tokio::sync::Notify,
    /// The async runtime that drives the connections for volume data and pushed images.
    transfers: DedicatedRuntime,
    /// The identity used for the last channel.
    used: Mutex<Option<Arc<Identity>>>,
    failed: Mutex<BTreeMap<SocketAddr, Instant>>,
    current: Mutex<Option<SocketAddr>>,
    own_store: Mutex<Option<Weak<dyn StoreClient>>>,
    own_store_changed: tokio::sync::Notify,
    /// The number of returns to this node's own manager since one led to a session.
    returns: Mutex<u32>,
    /// The managers that another one or a user has named since the last session.
    referrals: Mutex<BTreeSet<SocketAddr>>,
    /// The number of failures since the last session.
    failures: Mutex<u32>,
    /// The end of the history that the agent has seen.
    mark: Mutex<Option<model::HistoryMark>>,
}

// === impl ManagerLink ===

impl ManagerLink {
    pub(crate) fn new(
        membership: watch::Receiver<Membership>,
        identity: watch::Receiver<Option<Arc<Identity>>>,
        tls: watch::Receiver<Option<NodeTls>>,
        interfaces: Arc<dyn Interfaces>,
        channels: Channels,
        env: Env,
    ) -> ManagerLink {
        ManagerLink {
            membership,
            identity,
            tls,
            interfaces,
            channels,
            env,
            prober: None,
            clone_guard: None,
            claim_changed: Default::default(),
            transfers: DedicatedRuntime::default(),
            used: Mutex::default(),
            failed: Mutex::default(),
            current: Mutex::default(),
            own_store: Mutex::default(),
            own_store_changed: Default::default(),
            returns: Mutex::default(),
            referrals: Mutex::default(),
            failures: Mutex::default(),
            mark: Mutex::default(),
        }
    }

    /// Adds a prober for connectivity checks to other nodes.
    pub(crate) fn with_prober(self, prober: Prober) -> ManagerLink {
        ManagerLink { prober: Some(prober), ..self }
    }

    /// Runs volume and image transfers on a separate async runtime, so that their encryption does not delay heartbeats.
    pub(crate) fn with_transfer_runtime(self, transfers: DedicatedRuntime) -> ManagerLink {
        ManagerLink { transfers, ..self }
    }

    /// Keeps a clone from opening a session.
    pub(crate) fn with_clone_guard(self, guard: Arc<CloneGuard>) -> ManagerLink {
        ManagerLink { clone_guard: Some(guard), ..self }
    }

    /// Replaces the session, so that the managers learn this node's new claim to its ID.
    pub(crate) fn reconnect(&self) {
        self.claim_changed.notify_one();
    }

    /// Announces that this node has started a manager.
    pub(crate) fn set_own_store(&self, store: Weak<dyn StoreClient>) {
        *self.own_store.lock() = Some(store);
        self.own_store_changed.notify_one();
    }

    fn uses_own_manager(&self) -> bool {
        *self.current.lock() == Some(self.membership.borrow().advertise_addr)
    }

    /// Resolves when the session is with another manager, although this node's own works. The loss of that manager would
    /// otherwise silence two nodes, which in a swarm of three looks like a mass failure.
    async fn own_manager_is_ready(&self) {
        loop {
            let delay = RETURN_BACKOFF.delay(*self.returns.lock() + 1);
            tokio::time::sleep(delay).await;
            let store = self.own_store.lock().as_ref().and_then(Weak::upgrade);
            let Some(store) = store.filter(|_| !self.uses_own_manager()) else {
                self.own_store_changed.notified().await;
                continue;
            };
            let me = self.membership.borrow().advertise_addr;
            if store.current().await.is_ok() && self.membership.borrow().managers.iter().any(|known| known.addr == me) {
                self.failed.lock().remove(&me);
                *self.returns.lock() += 1;
                return;
            }
        }
    }

    fn is_manager(&self) -> bool {
        self.identity.borrow().as_ref().is_some_and(|i| i.role == Role::Manager)
    }

    /// Returns the address to dial for the manager that advertises `addr`.
    fn dial_addr(&self, addr: SocketAddr) -> SocketAddr {
        let membership = self.membership.borrow();
        let is_own = self.is_manager() && addr == membership.advertise_addr;
        if is_own { local_manager_addr(&membership, &*self.interfaces) } else { addr }
    }

    /// Adds a manager to those that the agent tries until it has a session.
    pub(crate) fn refer_to(&self, addr: SocketAddr) {
        let mut referrals = self.referrals.lock();
        if referrals.len() < REFERRALS_MAX {
            referrals.insert(addr);
        }
    }

    fn known(&self) -> Vec<SocketAddr> {
        let known: Vec<SocketAddr> = self.membership.borrow().managers.iter().map(|m| m.addr).collect();
        let referred: Vec<SocketAddr> = self.referrals.lock().iter().filter(|a| !known.contains(a)).copied().collect();
        [known, referred].concat()
    }

    fn pick(&self) -> Option<SocketAddr> {
        let known = self.known();
        let membership = self.membership.borrow();
        let mut failed = self.failed.lock();
        failed.retain(|addr, at| at.elapsed() < FAILURE_COOLDOWN && known.contains(addr));
        let mut good: Vec<SocketAddr> = known.iter().filter(|a| !failed.contains_key(a)).copied().collect();
        if good.is_empty() {
            good = known;
        }
        let me = membership.advertise_addr;
        if self.is_manager() && good.contains(&me) {
            return Some(me);
        }
        let n = self.env.rand.below(good.len() as u64) as usize;
        good.get(n).copied()
    }

    /// Returns the first manager that accepts a connection. `preferred` goes first, which spreads the nodes.
    async fn search(&self, preferred: SocketAddr) -> Result<SocketAddr, ManagerUnreachable> {
        let known = self.known();
        if known.len() < 2 || *self.failures.lock() < FAILURES_BEFORE_SEARCH {
            return Ok(preferred);
        }
        let probe = |addr: SocketAddr| {
            let place = if addr == preferred { 0 } else { 1 + u32::from(self.failed.lock().contains_key(&addr)) };
            Box::pin(async move {
                tokio::time::sleep(HEAD_START * place / 2).await;
                self.env.net.connect(self.dial_addr(addr)).await.map(|_| addr)
            })
        };
        match tokio::time::timeout(SEARCH_TIMEOUT, select_ok(known.iter().copied().map(probe))).await {
            Ok(Ok((addr, _))) => Ok(addr),
            _ => {
                let addrs: Vec<String> = known.iter().map(ToString::to_string).collect();
                Err(ManagerUnreachable(format!("no manager accepts a connection ({})", addrs.join(", "))))
            }
        }
    }
}

#[async_trait]
impl ManagerConnector for ManagerLink {
    async fn channel(&self) -> Result<Channel, ManagerUnreachable> {
        let addr =
            self.pick().ok_or_else(|| ManagerUnreachable("no manager of the swarm is known to this node".into()))?;
        let addr = self.search(addr).await?;
        *self.current.lock() = Some(addr);
        *self.used.lock() = self.identity.borrow().clone();
        let channel =
            self.channels.manager(&self.dial_addr(addr).to_string()).map_err(|e| ManagerUnreachable(e.to_string()))?;
        // A manager that refuses sessions may have lost the quorum, or this node's record, and needs the evidence.
        if *self.failures.lock() > 0 {
            let mark = self.mark.lock().and_then(|mark| model::persisted::encode(&mark).ok()).unwrap_or_default();
            let (request, mut client) =
                (CompareRequest { addr: String::new(), mark }, rpc::history_client(channel.clone()));
            // The session reports any failure.
            if let Ok(Ok(response)) = tokio::time::timeout(COMPARE_TIMEOUT, client.compare(request)).await {
                response
                    .into_inner()
                    .managers
                    .iter()
                    .filter_map(|addr| addr.parse().ok())
                    .for_each(|addr| self.refer_to(addr));
            }
        }
        if let Some(guard) = &self.clone_guard {
            guard.admit(&channel).await.map_err(ManagerUnreachable)?;
        }
        Ok(channel)
    }

    async fn cleared(&self) {
        if let Some(guard) = &self.clone_guard {
            guard.cleared().await;
        }
    }

    fn on_history(&self, mark: Option<model::HistoryMark>) {
        *self.mark.lock() = mark;
    }

    fn claim(&self) -> model::IdentityClaim {
        self.clone_guard.as_ref().map(|guard| guard.claim()).unwrap_or_default()
    }

    fn addr(&self) -> String {
        self.membership.borrow().advertise_addr.ip().to_string()
    }

    fn failed(&self, reason: &str) {
        *self.failures.lock() += 1;
        if let Some(addr) = self.current.lock().take() {
            tracing::debug!(%addr, reason, "a session with a manager ended or failed to open");
            self.failed.lock().insert(addr, Instant::now());
            self.channels.evict(&self.dial_addr(addr).to_string());
        }
    }

    fn tls(&self) -> Option<watch::Receiver<Option<NodeTls>>> {
        Some(self.tls.clone())
    }

    async fn probe(&self, request: ProbeRequest) -> Option<ProbeReport> {
        match &self.prober {
            Some(prober) => Some(prober.probe(&request, &*self.interfaces).await),
            None => None,
        }
    }

    async fn probe_proxies(&self, probe: ProxyProbe) -> Option<ProxyProbeReport> {
        // A node with the embedded engine sends nothing, because its swarm has neither proxies nor containers.
        self.prober.as_ref()?.networks.proxy_ports.get()?;
        Some(proxy_probe::run(&probe, &*self.env.net, &IngressNet, &*self.interfaces).await)
    }

    async fn host_facts(&self) -> Option<HostFacts> {
        let membership = self.membership.borrow().clone();
        let Prober { networks, data_dir, .. } = self.prober.as_ref()?;
        Some(host_facts::collect(&membership, networks, &*self.interfaces, &*self.env.disk, data_dir).await)
    }

    fn image_peers(&self) -> Vec<Arc<dyn ImagePeer>> {
        let mut managers: Vec<SocketAddr> = self.membership.borrow().managers.iter().map(|m| m.addr).collect();
        // Try the manager of the current session first, because it is known to be reachable. This also spreads the
        // downloads, since nodes have their sessions with different managers.
        let current = *self.current.lock();
        managers.sort_by_key(|addr| Some(*addr) != current);
        managers
            .into_iter()
            .map(|addr| image_rpc::client(self.dial_addr(addr), &self.channels, &self.transfers))
            .collect()
    }

    async fn connect_volume_data(&self, channel: &DataChannel) -> Result<BoxStream, VolumeFailure> {
        let channel = DataChannel { manager: self.dial_addr(channel.manager), ticket: channel.ticket.clone() };
        let channels = self.channels.clone();
        self.transfers.run(async move { rpc::volume_data::connect(&channels, &channel).await }).await
    }

    fn on_session_info(&self, _info: &agent::SessionInfo) {
        *self.failures.lock() = 0;
        self.referrals.lock().clear();
        if self.uses_own_manager() {
            *self.returns.lock() = 0;
        }
    }

    async fn outdated(&self) {
        tokio::select! {
            biased;
            () = self.certificate_is_outdated() => {}
            () = self.own_manager_is_ready() => {}
            () = self.claim_changed.notified() => {}
        }
    }
}

impl ManagerLink {
    /// Resolves when the session should reconnect to use the node's new certificate. If the issuer has changed, it
    /// resolves immediately, because the old root CA will soon be untrusted. After an ordinary renewal, it resolves
    /// shortly before the old certificate expires, with jitter so that nodes do not all reconnect together.
    async fn certificate_is_outdated(&self) {
        let Some(used) = self.used.lock().clone() else { return std::future::pending().await };
        let margin = used.expiry() / 20;
        let early = margin + Duration::from_secs(self.env.rand.below(margin.as_secs()));
        let leave_at = used.validity().1.saturating_sub(early);
        let mut identity = self.identity.clone();
        loop {
            let wait = match identity.borrow_and_update().as_ref() {
                Some(now) if now.issuer() != used.issuer() => return,
                Some(now) if now.cert_chain_pem != used.cert_chain_pem => {
                    let left = leave_at.saturating_sub(self.env.clock.unix_now());
                    if left.is_zero() {
                        return;
                    }
                    left.min(CLOCK_POLL_INTERVAL)
                }
                _ => CLOCK_POLL_INTERVAL,
            };
            tokio::select! {
                biased;
                changed = identity.changed() => if changed.is_err() { return std::future::pending().await },
                () = tokio::time::sleep(wait) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ca::{CertificateGrant, Csr, LocalCa, NodeKey};
    use model::Cluster;
    use rpc::ChannelTimings;
    use seams::Clock;
    use seams::real::OsRand;

    const START: Duration = Duration::from_secs(1_800_000_000);

    /// The interfaces of a host behind NAT.
    struct NatInterfaces;

    impl Interfaces for NatInterfaces {
        fn addresses(&self) -> Vec<(String, IpAddr)> {
            vec![("lo".into(), Ipv4Addr::LOCALHOST.into()), ("eth0".into(), Ipv4Addr::new(10, 0, 0, 5).into())]
        }
    }

    /// A clock that follows the runtime's virtual time.
    struct RuntimeClock(Instant);

    impl Clock for RuntimeClock {
        fn unix_now(&self) -> Duration {
            START + self.0.elapsed()
        }
    }

    fn identity(cluster: &Cluster, now: Duration) -> Arc<Identity> {
        let key = NodeKey::generate().unwrap();
        let csr = Csr::parse(&key.csr_pem().unwrap()).unwrap();
        let expiry = Duration::from_secs(3600);
        let grant = CertificateGrant { node_id: "n".repeat(25).parse().unwrap(), role: Role::Worker, expiry };
        let chain = LocalCa::for_cluster(cluster).unwrap().issue_from(1, &csr, &grant, now, &OsRand).unwrap();
        Arc::new(Identity::new(chain, key.key_pem(), cluster.trusted_roots_pem()).unwrap())
    }

    fn membership(cluster: &Cluster) -> Membership {
        let node_id = "m".repeat(25).parse().unwrap();
        let addr = "127.0.0.1:2377".parse().unwrap();
        Membership {
            format: crate::storage::state::FORMAT,
            cluster_id: cluster.id.clone(),
            node_id: "n".repeat(25).parse().unwrap(),
            raft_id: 1,
            listen_addr: "127.0.0.2:2377".parse().unwrap(),
            advertise_addr: "127.0.0.2:2377".parse().unwrap(),
            gossip_port: 7946,
            data_path_port: 4789,
            data_path_addr: None,
            advertise_interface: None,
            interface_addr: None,
            former_addr: None,
            host: Default::default(),
            former_managers: Vec::new(),
            managers: vec![crate::storage::state::KnownManager { node_id, addr }],
            gossip_keys: Vec::new(),
            raft_ticks: Default::default(),
        }
    }

    // Promise: join-address
    #[test]
    fn local_manager_is_reachable_behind_nat() {
        let cluster = crate::testing::cluster();
        for (listen, advertised, expected) in [
            ("0.0.0.0:2377", "10.0.0.5:2377", "10.0.0.5:2377"),
            ("10.0.0.5:2377", "10.0.0.5:2377", "10.0.0.5:2377"),
            ("0.0.0.0:2377", "203.0.113.9:2377", "127.0.0.1:2377"),
            ("[::]:2377", "[2001:db8::9]:2377", "[::1]:2377"),
            ("10.0.0.5:2377", "203.0.113.9:2377", "10.0.0.5:2377"),
            ("0.0.0.0:2377", "10.0.0.5:12377", "127.0.0.1:2377"),
            ("127.0.0.1:2377", "10.0.0.5:2377", "127.0.0.1:2377"),
        ] {
            let (listen_addr, advertise_addr) = (listen.parse().unwrap(), advertised.parse().unwrap());
            let membership = Membership { listen_addr, advertise_addr, ..membership(&cluster) };
            assert_eq!(
                local_manager_addr(&membership, &NatInterfaces).to_string(),
                expected,
                "{listen} as {advertised}"
            );
        }
    }

    // Promise: cert-quiet
    #[tokio::test(start_paused = true)]
    async fn session_reconnects_before_expiry_or_on_new_root() {
        let cluster = crate::testing::cluster();
        let env = Env { clock: Arc::new(RuntimeClock(Instant::now())), ..seams::real::env() };
        let (identities, identity_rx) = watch::channel(Some(identity(&cluster, START)));
        let (_membership, membership) = watch::channel(membership(&cluster));
        let (_tls, tls) = watch::channel(None);
        let channels = Channels::new(env.clone(), identity_rx.clone(), ChannelTimings::default());
        let link = ManagerLink::new(membership, identity_rx, tls, Arc::new(NatInterfaces), channels, env.clone());
        let minutes = |n: u64| Duration::from_secs(n * 60);

        // Without a renewal there is no reason to reconnect.
        link.channel().await.unwrap();
        assert!(tokio::time::timeout(minutes(30), link.outdated()).await.is_err());
        // After a renewal, the session stays until shortly before the old certificate expires.
        identities.send_replace(Some(identity(&cluster, env.clock.unix_now())));
        assert!(tokio::time::timeout(minutes(23), link.outdated()).await.is_err());
        tokio::time::timeout(minutes(5), link.outdated()).await.expect("reconnects before the old certificate expires");
        // The next session uses the new certificate.
        link.channel().await.unwrap();
        assert!(tokio::time::timeout(minutes(20), link.outdated()).await.is_err());
        // A change in the trusted roots does not end the session, but a new issuer ends it immediately.
        let signers = identity::CertificateSigner::anonymous(env.clone());
        let rotating = signers.begin_rotation(&cluster, api::NewRoot::Generated).await.unwrap();
        let now = identities.borrow().clone().unwrap();
        identities.send_replace(Some(Arc::new(now.with_trust(rotating.trusted_roots_pem()).unwrap())));
        assert!(tokio::time::timeout(minutes(1), link.outdated()).await.is_err());
        let before = Instant::now();
        identities.send_replace(Some(identity(&rotating, env.clock.unix_now())));
        link.outdated().await;
        assert_eq!(before.elapsed(), Duration::ZERO);
    }
}
