//! The running thing.

use crate::config::{
    GossipConfig, GossipError, GossipTimings, METADATA_ENTRIES_MAX, MetadataError, NodeMetadata, metadata_key,
    validate_metadata,
};
use crate::counters::{GossipCounters, KeyUsage, SharedCounters};
use crate::fast_heartbeat::FastHeartbeat;
use crate::probe::Probes;
use crate::transport::EncryptedTransport;
use chitchat::{ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState, spawn_chitchat};
use model::NodeId;
use seams::{Env, Tasks};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, MissedTickBehavior};

/// Between two attempts to start again after chitchat died.
const RESTART_DELAY: Duration = Duration::from_secs(1);
/// Who is silent says nothing for so long after a start, and after somebody was left out for want of room.
const SUSPICION_GRACE: Duration = Duration::from_secs(5);
/// How long stopping may take; it only closes a socket.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes that all nodes may have said together. The usual facts of a node are some hundred.
const STATE_BYTES_MAX: usize = 32 << 20;

/// A node's running gossip. Cheap to clone; it runs until [`Gossip::stop`] or until its tasks are stopped.
#[derive(Clone)]
pub struct Gossip {
    shared: Arc<Shared>,
    /// Only for its stop signal: the work is in the owner's group, so that the owner's shutdown awaits it.
    stop: Tasks,
    ended: watch::Receiver<bool>,
}

struct Shared {
    counters: SharedCounters,
    /// What this node says of itself.
    own: watch::Sender<BTreeMap<String, String>>,
    seeds: watch::Sender<BTreeSet<SocketAddr>>,
    live: watch::Sender<BTreeSet<NodeId>>,
    suspects: watch::Sender<BTreeSet<NodeId>>,
    metadata: watch::Sender<Arc<NodeMetadata>>,
    enabled: Arc<AtomicBool>,
    /// It lets nobody hear its pulse.
    is_muted: AtomicBool,
    fast_heartbeat: Arc<FastHeartbeat>,
    probes: Probes,
}

/// What runs it.
struct Runner {
    shared: Arc<Shared>,
    config: GossipConfig,
    seams: Env,
    stop: Tasks,
    generation: u64,
    next_seed: usize,
    /// What chitchat was last told of `shared.own`.
    published: BTreeMap<String, String>,
    /// Nobody is suspected before.
    grace_until: Instant,
    /// Nodes that were left out, as of the last look.
    omitted_nodes: u64,
}

type LiveNodes = BTreeMap<ChitchatId, NodeState>;

/// Why a run ended.
enum RunEnd {
    Stopped,
    Failed(String),
}

// === impl Gossip ===

impl Gossip {
    /// Binds the address and starts.
    ///
    /// # Errors
    /// [`GossipError`] when the address cannot be bound or the timings make no sense.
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
            probes: Probes::default(),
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
            published: BTreeMap::new(),
            grace_until: Instant::now(),
            omitted_nodes: 0,
        };
        let handle = runner.spawn().await?;
        let (heartbeat_shared, config, seams, stopped) =
            (shared.clone(), runner.config.clone(), runner.seams.clone(), stop.clone());
        tasks.spawn("gossip pulse", async move {
            let should_send = || {
                heartbeat_shared.enabled.load(Ordering::Relaxed) && !heartbeat_shared.is_muted.load(Ordering::Relaxed)
            };
            tokio::select! {
                biased;
                () = stopped.stopped() => {}
                () = heartbeat_shared.fast_heartbeat.run(&config, &seams, &heartbeat_shared.counters, should_send) => {}
            }
        });
        tasks.spawn_graceful("gossip", async move {
            runner.run(handle).await;
            ended_tx.send_replace(true);
        });
        Ok(Gossip { shared, stop, ended })
    }

    /// The nodes that are heard of, this one included.
    pub fn live(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.shared.live.subscribe()
    }

    /// The members ([`GossipConfig::members`]) that should be heard of and are not: suspected, not known, to be dead. Nobody, while
    /// this node has not listened for long, or has no room for some: it knows nothing then.
    pub fn suspects(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.shared.suspects.subscribe()
    }

    /// Has this node appear silent to others, or no more.
    pub fn set_muted(&self, is_muted: bool) {
        self.shared.is_muted.store(is_muted, Ordering::Relaxed);
    }

    /// The nodes that this one heard until a moment ago and hears no more: within a second and a half of their loss, in a swarm of some
    /// hundreds. For a minute at most, and wrong now and then: for whoever had better speak to others meanwhile, and for no verdict.
    pub fn unresponsive(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.shared.fast_heartbeat.unresponsive.subscribe()
    }

    /// Speaks and listens from now on, or does neither.
    pub fn set_enabled(&self, enabled: bool) {
        self.shared.enabled.store(enabled, Ordering::Relaxed);
    }

    /// Whether it speaks and listens.
    pub fn is_enabled(&self) -> bool {
        self.shared.enabled.load(Ordering::Relaxed)
    }

    /// What is in the [probes](crate::probe) that arrive from now on.
    pub fn probes(&self) -> broadcast::Receiver<Vec<u8>> {
        self.shared.probes.subscribe()
    }

    /// Spreads a fact about this node; replaces the value that it had. Takes effect with the next round.
    ///
    /// # Errors
    /// [`MetadataError`] when key, value or number exceed their bounds; nothing is changed then.
    pub fn set_metadata(&self, key: &str, value: &str) -> Result<(), MetadataError> {
        validate_metadata(key, value)?;
        let mut too_many = false;
        self.shared.own.send_if_modified(|own| {
            too_many = own.len() >= METADATA_ENTRIES_MAX && !own.contains_key(key);
            !too_many && own.insert(key.to_owned(), value.to_owned()).as_deref() != Some(value)
        });
        if too_many { Err(MetadataError::TooMany(key.to_owned())) } else { Ok(()) }
    }

    /// Takes a fact about this node back.
    pub fn remove_metadata(&self, key: &str) {
        self.shared.own.send_if_modified(|own| own.remove(key).is_some());
    }

    /// What the live nodes say of themselves, as far as heard.
    pub fn metadata(&self) -> Arc<NodeMetadata> {
        self.shared.metadata.borrow().clone()
    }

    /// Tells of every change of [`Gossip::facts`].
    pub fn metadata_changes(&self) -> watch::Receiver<Arc<NodeMetadata>> {
        self.shared.metadata.subscribe()
    }

    /// Replaces the addresses to try while a node is not heard of.
    pub fn set_seeds(&self, seeds: BTreeSet<SocketAddr>) {
        self.shared.seeds.send_if_modified(|old| {
            let changed = *old != seeds;
            *old = seeds;
            changed
        });
    }

    /// What was sent, heard and dropped so far.
    pub fn counters(&self) -> GossipCounters {
        self.shared.counters.snapshot()
    }

    /// What this node has sealed under the key that it seals with, since it began to.
    pub fn key_usage(&self) -> KeyUsage {
        self.shared.counters.key_usage()
    }

    /// Stops and frees the address.
    pub async fn stop(&self) {
        self.stop.stop();
        if tokio::time::timeout(STOP_TIMEOUT, self.ended.clone().wait_for(|ended| *ended)).await.is_err() {
            tracing::warn!("gossip did not stop in time");
        }
    }
}

fn validate_timings(timings: &GossipTimings) -> Result<(), GossipError> {
    if timings.interval < Duration::from_millis(10) || timings.initial_interval < Duration::from_millis(10) {
        return Err(GossipError::Timings("its intervals must be at least 10 ms"));
    }
    if !(timings.phi_threshold.is_finite() && timings.phi_threshold >= 1.0) || timings.sampling_window == 0 {
        return Err(GossipError::Timings("its threshold must be at least 1, and its sampling window too"));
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
            probes: self.shared.probes.clone(),
        };
        let chitchat = ChitchatConfig {
            chitchat_id: ChitchatId::new(config.node_id.as_str(), self.generation, config.advertise_addr),
            cluster_id: config.cluster_id.to_string(),
            gossip_interval: timings.interval,
            listen_addr: config.listen_addr,
            // Ours can change at run time, chitchat's cannot.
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
            let reason = match end {
                RunEnd::Stopped => {
                    // Awaited, so that the address is free when `stop` returns. Aborted is what it should be.
                    let _ = handle.shutdown().await;
                    return;
                }
                RunEnd::Failed(reason) => reason,
            };
            let _ = handle.shutdown().await;
            tracing::error!(reason, "gossip died and is started again");
            self.shared.counters.add(|c| c.restarts += 1);
            handle = loop {
                tokio::select! {
                    biased;
                    () = self.stop.stopped() => return,
                    () = tokio::time::sleep(RESTART_DELAY) => {}
                }
                match self.spawn().await {
                    Ok(handle) => break handle,
                    Err(error) => tracing::error!(%error, "gossip cannot be started again yet"),
                }
            };
        }
    }

    /// Runs one chitchat until it ends.
    async fn drive(&mut self, handle: &ChitchatHandle) -> RunEnd {
        let mut live = handle.with_chitchat(|c| c.live_nodes_watcher()).await;
        let mut own = self.shared.own.subscribe();
        // What changed since `spawn` looked.
        own.mark_changed();
        let mut members = self.config.members.clone();
        let mut members_gone = false;
        let mut seed_tick = tokio::time::interval(self.config.timings.interval);
        seed_tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut died = std::pin::pin!(handle.termination_watcher());
        loop {
            tokio::select! {
                biased;
                () = self.stop.stopped() => return RunEnd::Stopped,
                ended = &mut died => {
                    return RunEnd::Failed(ended.err().map_or_else(|| "it ended by itself".to_owned(), |e| e.to_string()));
                }
                // The sender lives in `self.shared`, so this does not end.
                _ = own.changed() => {
                    let now = own.borrow_and_update().clone();
                    sync_metadata(handle, &self.published, &now).await;
                    self.published = now;
                }
                changed = live.changed() => {
                    if changed.is_err() {
                        return RunEnd::Failed("its watch closed".to_owned());
                    }
                    self.publish(&live.borrow_and_update().clone());
                }
                changed = members.changed(), if !members_gone => {
                    members_gone = changed.is_err();
                    members.borrow_and_update();
                    self.publish(&live.borrow().clone());
                }
                _ = seed_tick.tick() => {
                    if let Some(reason) = check_state_size(handle, self.config.timings.state_entries_max).await {
                        self.shared.counters.add(|c| c.state_overflows += 1);
                        return RunEnd::Failed(reason);
                    }
                    self.update_suspects();
                    self.contact_next_seed(handle, &live.borrow().clone());
                }
            }
        }
    }

    /// Tells the subscribers what chitchat says, as far as it concerns members.
    fn publish(&mut self, live: &LiveNodes) {
        let members = self.config.members.borrow().clone();
        let mut nodes = BTreeSet::new();
        let (mut metadata, mut listeners) = (NodeMetadata::new(), BTreeMap::new());
        // Sorted by node id, then by generation: the latest life of a node comes last and wins.
        for (id, state) in live {
            let Ok(node) = id.node_id.parse::<NodeId>() else { continue };
            if !members.is_empty() && !members.contains(&node) && node != self.config.node_id {
                continue;
            }
            let entries =
                state.key_values().filter(|(k, v)| validate_metadata(k, v).is_ok()).take(METADATA_ENTRIES_MAX);
            if node != self.config.node_id && state.get(metadata_key::FAST_HEARTBEAT).is_some() {
                listeners.insert(node.clone(), id.gossip_advertise_addr);
            }
            metadata.insert(node.clone(), entries.map(|(k, v)| (k.to_owned(), v.to_owned())).collect());
            nodes.insert(node);
        }
        self.shared.live.send_if_modified(|old| replace(old, nodes));
        self.shared.fast_heartbeat.listeners.send_replace(listeners);
        self.shared.metadata.send_if_modified(|old| **old != metadata && replace(old, Arc::new(metadata)));
        self.update_suspects();
    }

    /// Tells which members are silent, while that means something.
    fn update_suspects(&mut self) {
        let (now, omitted_nodes) = (Instant::now(), self.shared.counters.snapshot().omitted_nodes);
        if std::mem::replace(&mut self.omitted_nodes, omitted_nodes) != omitted_nodes {
            self.grace_until = now + SUSPICION_GRACE;
        }
        let suspects = match now < self.grace_until {
            true => BTreeSet::new(),
            false => self.config.members.borrow().difference(&self.shared.live.borrow()).cloned().collect(),
        };
        self.shared.suspects.send_if_modified(|old| replace(old, suspects));
    }

    /// Speaks to one seed that is not among the live nodes, in turn.
    fn contact_next_seed(&mut self, handle: &ChitchatHandle, live: &LiveNodes) {
        let live_addrs: BTreeSet<SocketAddr> = live.keys().map(|id| id.gossip_advertise_addr).collect();
        let seeds = self.shared.seeds.borrow().clone();
        let unreached: Vec<SocketAddr> =
            seeds.into_iter().filter(|s| *s != self.config.advertise_addr && !live_addrs.contains(s)).collect();
        if unreached.is_empty() {
            return;
        }
        self.next_seed = self.next_seed.wrapping_add(1);
        // Fails only when chitchat has ended, which the caller notices by itself.
        let _ = handle.gossip(unreached[self.next_seed % unreached.len()]);
    }
}

/// Why chitchat has to begin anew, when a member (who holds the key, so nothing else stops it) has made it keep more than all
/// nodes together should ever say. Removed facts count: each is kept for an hour, lest it come back.
async fn check_state_size(handle: &ChitchatHandle, entries_max: usize) -> Option<String> {
    let (entries, bytes) = handle
        .with_chitchat(|chitchat| {
            let states = chitchat.node_states().values();
            let key_values = states.flat_map(|state| state.key_values_including_deleted());
            key_values
                .fold((0_usize, 0_usize), |(n, bytes), (key, value)| (n + 1, bytes + key.len() + value.value.len()))
        })
        .await;
    (entries > entries_max || bytes > STATE_BYTES_MAX)
        .then(|| format!("its memory was flooded by a member: {entries} facts of {bytes} bytes"))
}

/// Brings chitchat's copy of this node's facts from `before` to `now`.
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

fn replace<T: PartialEq>(old: &mut T, new: T) -> bool {
    let changed = *old != new;
    *old = new;
    changed
}
