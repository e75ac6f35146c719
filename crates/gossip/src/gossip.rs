//! The [`Gossip`] handle, and the background task that runs chitchat (the gossip library) and restarts it on failure.

use crate::config::{
    GossipConfig, GossipError, GossipTimings, METADATA_ENTRIES_MAX, MetadataError, NodeMetadata, metadata_key,
    validate_metadata,
};
use crate::counters::{GossipCounters, KeyUsage, SharedCounters};
use crate::fast_heartbeat::FastHeartbeat;
use crate::pace::{Pace, Round};
use crate::peer_addresses::PeerAddresses;
use crate::probe::Probes;
use crate::transport::EncryptedTransport;
use chitchat::{
    Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState, spawn_chitchat,
};
use model::NodeId;
use seams::{Env, RetryLog, Tasks, send_if_changed};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, MissedTickBehavior};

/// The delay between restart attempts after chitchat fails.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// A grace period in which no node is suspected to be dead, because this node may not have heard of all live nodes. It
/// begins when chitchat starts. It begins again whenever gossip ignores a node because it cannot track any more nodes.
const SUSPICION_GRACE: Duration = Duration::from_secs(5);
/// A gap in the wall clock after which gossip starts a new generation. The node's memory may have been restored from a
/// snapshot, and its peers would ignore it until its heartbeat counter passes the last value that they saw.
const CLOCK_GAP_MAX: Duration = Duration::from_secs(10);
/// The timeout for stopping, which only closes a socket.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum total size of all nodes' metadata. A node normally has a few hundred bytes.
const STATE_BYTES_MAX: usize = 32 << 20;
/// A node that reaches few others contacts a seed in every round. It skips one round for each multiple of this number
/// of live nodes, which limits the managers' load.
const NODES_PER_SKIPPED_ROUND: usize = 50;

/// A handle to a node's running gossip. It is cheap to clone. Gossip runs until [`Gossip::stop`] is called or its tasks
/// are stopped.
#[derive(Clone)]
pub struct Gossip {
    shared: Arc<Shared>,
    /// Used only as a stop signal. Gossip's tasks run in the parent group, which was passed to [`Gossip::start`], so
    /// that the parent waits for them when it shuts down.
    stop: Tasks,
    ended: watch::Receiver<bool>,
}

struct Shared {
    counters: SharedCounters,
    /// This node's metadata.
    own: watch::Sender<BTreeMap<String, String>>,
    seeds: watch::Sender<BTreeSet<SocketAddr>>,
    live: watch::Sender<BTreeSet<NodeId>>,
    suspects: watch::Sender<BTreeSet<NodeId>>,
    metadata: watch::Sender<Arc<NodeMetadata>>,
    enabled: Arc<AtomicBool>,
    /// Whether sending fast heartbeats is suppressed.
    is_muted: AtomicBool,
    fast_heartbeat: Arc<FastHeartbeat>,
    addresses: Arc<PeerAddresses>,
    probes: Probes,
    pace: Arc<Pace>,
}

/// The task that runs and restarts chitchat.
struct Runner {
    shared: Arc<Shared>,
    config: GossipConfig,
    seams: Env,
    stop: Tasks,
    generation: u64,
    next_seed: usize,
    /// The number of rounds since a seed was last contacted.
    rounds_without_seed: usize,
    /// The copy of `shared.own` that chitchat last received.
    published: BTreeMap<String, String>,
    /// No node is suspected before this time.
    grace_until: Instant,
    /// The value of [`GossipCounters::omitted_nodes`] at the last check.
    omitted_nodes: u64,
}

type LiveNodes = BTreeMap<ChitchatId, NodeState>;

/// The reason why a chitchat instance ended.
enum RunEnd {
    Stopped,
    ClockGap,
    Failed(String),
}

// === impl Gossip ===

impl Gossip {
    /// Binds the address and starts gossiping.
    ///
    /// # Errors
    /// Fails if the address cannot be bound or the timings are invalid.
    pub async fn start(config: GossipConfig, seams: Env, tasks: &Tasks) -> Result<Gossip, GossipError> {
        validate_timings(&config.timings)?;
        let shared = Arc::new(Shared {
            counters: SharedCounters::default(),
            own: watch::Sender::default(),
            seeds: watch::Sender::new(config.seeds.clone()),
            live: watch::Sender::default(),
            suspects: watch::Sender::default(),
            metadata: watch::Sender::default(),
            enabled: Arc::new(AtomicBool::new(config.enabled)),
            is_muted: AtomicBool::default(),
            fast_heartbeat: Arc::default(),
            addresses: Arc::default(),
            probes: Probes::default(),
            pace: Arc::default(),
        });
        let stop = tasks.child();
        let (ended_tx, ended) = watch::channel(false);
        let mut runner = Runner {
            shared: shared.clone(),
            config,
            seams,
            stop: stop.clone(),
            generation: 0,
            next_seed: 0,
            rounds_without_seed: 0,
            published: BTreeMap::new(),
            grace_until: Instant::now(),
            omitted_nodes: 0,
        };
        let handle = runner.spawn().await?;
        let (heartbeat_shared, config, seams, stopped) =
            (shared.clone(), runner.config.clone(), runner.seams.clone(), stop.clone());
        tasks.spawn("gossip heartbeat", async move {
            let should_send = || {
                heartbeat_shared.enabled.load(Ordering::Relaxed) && !heartbeat_shared.is_muted.load(Ordering::Relaxed)
            };
            let Shared { fast_heartbeat, counters, addresses, .. } = &*heartbeat_shared;
            tokio::select! {
                biased;
                () = stopped.stopped() => {}
                () = fast_heartbeat.run(&config, &seams, counters, addresses, should_send) => {}
            }
        });
        tasks.spawn_graceful("gossip", async move {
            runner.run(handle).await;
            ended_tx.send_replace(true);
        });
        Ok(Gossip { shared, stop, ended })
    }

    /// Returns the live nodes, including this one.
    pub fn live(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.shared.live.subscribe()
    }

    /// Returns the members ([`GossipConfig::members`]) that are not live and are suspected to be dead. The set is empty
    /// while this node's view is incomplete: shortly after startup, and while the cluster has more nodes than gossip
    /// can track.
    pub fn suspects(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.shared.suspects.subscribe()
    }

    /// Suppresses or resumes this node's fast heartbeats. While muted, this node appears unresponsive to other nodes.
    pub fn set_muted(&self, is_muted: bool) {
        self.shared.is_muted.store(is_muted, Ordering::Relaxed);
    }

    /// Returns the nodes whose fast heartbeats have just stopped. In a swarm of a few hundred nodes, a lost node enters
    /// the set within 1.5 s and stays in it for at most a minute. False positives occur, so use the set only to prefer
    /// other nodes. Never use it as the only evidence that a node is dead.
    pub fn unresponsive(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.shared.fast_heartbeat.unresponsive.subscribe()
    }

    /// Enables or disables sending and receiving.
    pub fn set_enabled(&self, enabled: bool) {
        self.shared.enabled.store(enabled, Ordering::Relaxed);
    }

    /// Returns true if gossip is sending and receiving.
    pub fn is_enabled(&self) -> bool {
        self.shared.enabled.load(Ordering::Relaxed)
    }

    /// Subscribes to the payloads of incoming [probes](crate::probe).
    pub fn probes(&self) -> broadcast::Receiver<Vec<u8>> {
        self.shared.probes.subscribe()
    }

    /// Publishes a metadata entry for this node, replacing any previous value. It takes effect in the next round.
    ///
    /// # Errors
    /// Fails without any change if the key, the value or the number of entries exceeds its limit.
    pub fn set_metadata(&self, key: &str, value: &str) -> Result<(), MetadataError> {
        validate_metadata(key, value)?;
        let mut too_many = false;
        self.shared.own.send_if_modified(|own| {
            too_many = own.len() >= METADATA_ENTRIES_MAX && !own.contains_key(key);
            !too_many && own.insert(key.to_owned(), value.to_owned()).as_deref() != Some(value)
        });
        if too_many { Err(MetadataError::TooMany(key.to_owned())) } else { Ok(()) }
    }

    /// Removes a metadata entry of this node.
    pub fn remove_metadata(&self, key: &str) {
        self.shared.own.send_if_modified(|own| own.remove(key).is_some());
    }

    /// Returns the latest known metadata of the live nodes.
    pub fn metadata(&self) -> Arc<NodeMetadata> {
        self.shared.metadata.borrow().clone()
    }

    /// Subscribes to changes of [`Gossip::metadata`].
    pub fn metadata_changes(&self) -> watch::Receiver<Arc<NodeMetadata>> {
        self.shared.metadata.subscribe()
    }

    /// Replaces the seed addresses.
    pub fn set_seeds(&self, seeds: BTreeSet<SocketAddr>) {
        send_if_changed(&self.shared.seeds, seeds);
    }

    /// Returns the traffic counters.
    pub fn counters(&self) -> GossipCounters {
        self.shared.counters.snapshot()
    }

    /// Returns the usage of the primary key since it became primary.
    pub fn key_usage(&self) -> KeyUsage {
        self.shared.counters.key_usage()
    }

    /// Stops gossip and releases the address.
    pub async fn stop(&self) {
        self.stop.stop();
        if tokio::time::timeout(STOP_TIMEOUT, self.ended.clone().wait_for(|ended| *ended)).await.is_err() {
            tracing::warn!("gossip did not shut down within {STOP_TIMEOUT:?}; its UDP port may still be in use");
        }
    }
}

fn validate_timings(timings: &GossipTimings) -> Result<(), GossipError> {
    if timings.interval < Duration::from_millis(10) || timings.initial_interval < Duration::from_millis(10) {
        return Err(GossipError::Timings("its intervals must be at least 10 ms"));
    }
    if !(timings.phi_threshold.is_finite() && timings.phi_threshold >= 1.0) || timings.sampling_window == 0 {
        return Err(GossipError::Timings("its failure detector's threshold and sampling window must be at least 1"));
    }
    Ok(())
}

impl fmt::Debug for Gossip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Gossip").field("counters", &self.counters()).finish_non_exhaustive()
    }
}

// === impl Runner ===

impl Runner {
    async fn spawn(&mut self) -> Result<ChitchatHandle, GossipError> {
        let now_ms = u64::try_from(self.seams.clock.unix_now().as_millis()).unwrap_or(u64::MAX - 1);
        self.generation = now_ms.max(self.generation.saturating_add(1));
        let (config, timings) = (&self.config, &self.config.timings);
        let transport = EncryptedTransport {
            config: config.clone(),
            seams: self.seams.clone(),
            counters: self.shared.counters.clone(),
            enabled: self.shared.enabled.clone(),
            fast_heartbeat: self.shared.fast_heartbeat.clone(),
            addresses: self.shared.addresses.clone(),
            probes: self.shared.probes.clone(),
            pace: self.shared.pace.clone(),
        };
        let chitchat = ChitchatConfig {
            chitchat_id: ChitchatId::new(config.node_id.as_str(), self.generation, config.advertise_addr),
            cluster_id: config.cluster_id.to_string(),
            gossip_interval: timings.interval,
            listen_addr: config.listen_addr,
            // chitchat cannot change its seeds at run time, so `contact_next_seed` contacts them instead.
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig::new(
                timings.phi_threshold,
                timings.sampling_window,
                timings.max_interval,
                timings.initial_interval,
                timings.dead_node_grace,
            ),
            marked_for_deletion_grace_period: timings.tombstone_grace,
            catchup_callback: None,
            extra_liveness_predicate: None,
        };
        self.published = self.shared.own.borrow().clone();
        self.grace_until = Instant::now() + SUSPICION_GRACE;
        let started = spawn_chitchat(chitchat, self.published.clone().into_iter().collect(), &transport).await;
        started.map_err(|e| GossipError::Bind { addr: config.listen_addr, reason: e.to_string() })
    }

    async fn run(mut self, mut handle: ChitchatHandle) {
        loop {
            let end = self.drive(&handle).await;
            handle.abort();
            // Await the shutdown, so that the address is free afterward. The abort error is expected.
            let _ = handle.shutdown().await;
            let mut delay = match end {
                RunEnd::Stopped => return,
                RunEnd::ClockGap => {
                    tracing::info!("this node was paused or its clock has jumped ahead; restarting gossip");
                    Duration::ZERO
                }
                RunEnd::Failed(why) => {
                    tracing::error!(why, "gossip (node failure detection) failed on this node; restarting gossip");
                    RESTART_DELAY
                }
            };
            self.shared.counters.add(|c| c.restarts += 1);
            let mut log = RetryLog::default();
            handle = loop {
                tokio::select! {
                    biased;
                    () = self.stop.stopped() => return,
                    () = tokio::time::sleep(delay) => {}
                }
                delay = RESTART_DELAY;
                match self.spawn().await {
                    Ok(handle) => break handle,
                    Err(error) => {
                        if let Some(error) = log.failed(error) {
                            tracing::error!(%error, "cannot restart gossip (node failure detection); retrying");
                        }
                    }
                }
            };
            if let Some(outage) = log.succeeded() {
                tracing::info!("restarted gossip {outage}");
            }
        }
    }

    /// Runs one chitchat instance until it ends.
    async fn drive(&mut self, handle: &ChitchatHandle) -> RunEnd {
        let mut live = handle.with_chitchat(|c| c.live_nodes_watcher()).await;
        let mut own = self.shared.own.subscribe();
        // Pick up changes made since `spawn`.
        own.mark_changed();
        let mut members = self.config.members.clone();
        let mut members_gone = false;
        let mut seed_tick = tokio::time::interval(self.config.timings.interval);
        seed_tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut last_tick = self.seams.clock.unix_now();
        let mut died = std::pin::pin!(handle.termination_watcher());
        loop {
            tokio::select! {
                biased;
                () = self.stop.stopped() => return RunEnd::Stopped,
                ended = &mut died => {
                    return RunEnd::Failed(ended.err().map_or_else(|| "it exited unexpectedly".to_owned(), |e| e.to_string()));
                }
                // The sender lives in `self.shared`, so this cannot fail.
                _ = own.changed() => {
                    let now = own.borrow_and_update().clone();
                    sync_metadata(handle, &self.published, &now).await;
                    self.published = now;
                    self.shared.pace.on_change();
                }
                changed = live.changed() => {
                    if changed.is_err() {
                        return RunEnd::Failed("the list of reachable nodes stopped updating".to_owned());
                    }
                    self.publish(&live.borrow_and_update().clone());
                }
                changed = members.changed(), if !members_gone => {
                    members_gone = changed.is_err();
                    members.borrow_and_update();
                    self.publish(&live.borrow().clone());
                }
                _ = seed_tick.tick() => {
                    let before = std::mem::replace(&mut last_tick, self.seams.clock.unix_now());
                    if last_tick > before + self.config.timings.interval + CLOCK_GAP_MAX {
                        return RunEnd::ClockGap;
                    }
                    if let Some(reason) = check_state_size(handle, self.config.timings.state_entries_max).await {
                        self.shared.counters.add(|c| c.state_overflows += 1);
                        return RunEnd::Failed(reason);
                    }
                    self.shared.pace.on_round(handle.with_chitchat(|chitchat| self.observe_round(chitchat)).await);
                    self.update_liveness();
                    self.contact_next_seed(handle, &live.borrow());
                }
            }
        }
    }

    fn observe_round(&self, chitchat: &Chitchat) -> Round {
        let (fast, live) = (&self.shared.fast_heartbeat, self.shared.metadata.borrow());
        let stopped = fast.unresponsive.borrow().clone();
        let counter = |node: &NodeId| {
            let (_, latest_generation) =
                chitchat.node_states().iter().rfind(|(id, _)| *id.node_id == *node.as_str())?;
            Some((node.clone(), latest_generation.heartbeat()))
        };
        let mut peers = live.iter().filter(|(node, _)| **node != self.config.node_id);
        Round {
            peers: peers.clone().count(),
            may_slow_down: stopped.is_empty()
                && peers.all(|(node, entries)| entries.contains_key(metadata_key::PACED) && fast.has_heard(node)),
            unresponsive: stopped.iter().filter(|node| live.contains_key(*node)).filter_map(counter).collect(),
        }
    }

    /// Publishes chitchat's view to subscribers, filtered to members.
    fn publish(&mut self, live: &LiveNodes) {
        self.shared.pace.on_change();
        let members = self.config.members.borrow().clone();
        let (mut metadata, mut listeners, mut addresses) = (NodeMetadata::new(), BTreeMap::new(), BTreeMap::new());
        // Each start of a node has a new generation number, so a restarted node can appear more than once. `live` is
        // sorted by node ID and then generation, so the latest generation overwrites the earlier ones.
        for (id, state) in live {
            let Ok(node) = id.node_id.parse::<NodeId>() else { continue };
            if !members.is_empty() && !members.contains(&node) && node != self.config.node_id {
                continue;
            }
            let entries =
                state.key_values().filter(|(k, v)| validate_metadata(k, v).is_ok()).take(METADATA_ENTRIES_MAX);
            if node != self.config.node_id {
                addresses.insert(node.clone(), id.gossip_advertise_addr);
                if state.get(metadata_key::FAST_HEARTBEAT).is_some() {
                    listeners.insert(node.clone(), id.gossip_advertise_addr);
                }
            }
            metadata.insert(node, entries.map(|(k, v)| (k.to_owned(), v.to_owned())).collect::<BTreeMap<_, _>>());
        }
        self.shared.addresses.set_live(addresses);
        self.shared.fast_heartbeat.listeners.send_replace(listeners);
        send_if_changed(&self.shared.metadata, Arc::new(metadata));
        self.update_liveness();
    }

    /// Updates the live nodes and the suspects. There are no suspects while this node's view is incomplete.
    fn update_liveness(&mut self) {
        let (now, omitted_nodes) = (Instant::now(), self.shared.counters.snapshot().omitted_nodes);
        if std::mem::replace(&mut self.omitted_nodes, omitted_nodes) != omitted_nodes {
            self.grace_until = now + SUSPICION_GRACE;
        }
        let live = self
            .shared
            .metadata
            .borrow()
            .keys()
            .filter(|node| !self.shared.pace.is_silent(node))
            .cloned()
            .collect::<BTreeSet<_>>();
        send_if_changed(&self.shared.live, live);
        let suspects = match now < self.grace_until {
            true => BTreeSet::new(),
            false => {
                self.config.members.borrow().difference(&self.shared.live.borrow()).cloned().collect::<BTreeSet<_>>()
            }
        };
        send_if_changed(&self.shared.suspects, suspects);
    }

    /// Contacts one seed that is not live, in round-robin order. If this node cannot reach most of the peers among
    /// which chitchat chooses, it contacts the live seeds too.
    fn contact_next_seed(&mut self, handle: &ChitchatHandle, live: &LiveNodes) {
        let live_addrs: BTreeSet<SocketAddr> = live.keys().map(|id| id.gossip_advertise_addr).collect();
        let seeds = self.shared.seeds.borrow().clone();
        self.rounds_without_seed = self.rounds_without_seed.saturating_add(1);
        let includes_live = self.rounds_without_seed > live.len() / NODES_PER_SKIPPED_ROUND
            && self.shared.addresses.are_mostly_unreachable();
        let is_wanted =
            |seed: &SocketAddr| *seed != self.config.advertise_addr && (includes_live || !live_addrs.contains(seed));
        let wanted: Vec<SocketAddr> = seeds.into_iter().filter(is_wanted).collect();
        if wanted.is_empty() {
            return;
        }
        if includes_live {
            self.rounds_without_seed = 0;
        }
        self.next_seed = self.next_seed.wrapping_add(1);
        // This fails only if chitchat has ended, which the caller detects separately.
        let _ = handle.gossip(wanted[self.next_seed % wanted.len()]);
    }
}

/// Returns a reason to restart chitchat if the metadata of all nodes exceeds the entry or byte limit. This is the only
/// defense against a member that floods the cluster with metadata, because a member has the cluster key and passes
/// authentication. Tombstones count toward the size too: chitchat keeps them for an hour, so that deleted entries do
/// not reappear.
async fn check_state_size(handle: &ChitchatHandle, entries_max: usize) -> Option<String> {
    let (entries, bytes) = handle
        .with_chitchat(|chitchat| {
            let states = chitchat.node_states().values();
            let key_values = states.flat_map(|state| state.key_values_including_deleted());
            key_values
                .fold((0_usize, 0_usize), |(n, bytes), (key, value)| (n + 1, bytes + key.len() + value.value.len()))
        })
        .await;
    (entries > entries_max || bytes > STATE_BYTES_MAX).then(|| {
        format!(
            "the nodes' gossip metadata is too large: {entries} entries (limit {entries_max}), {bytes} bytes \
             (limit {STATE_BYTES_MAX})"
        )
    })
}

/// Updates chitchat's copy of this node's metadata from `before` to `now`.
async fn sync_metadata(handle: &ChitchatHandle, before: &BTreeMap<String, String>, now: &BTreeMap<String, String>) {
    handle
        .with_chitchat(|chitchat| {
            let state = chitchat.self_node_state();
            for (key, value) in now {
                if before.get(key) != Some(value) {
                    state.set(key, value);
                }
            }
            for key in before.keys().filter(|k| !now.contains_key(*k)) {
                state.delete(key);
            }
        })
        .await;
}
