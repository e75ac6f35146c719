//! Recognizes that another copy of this disk has the better claim to the node ID. `IdentityClaim::yields_to` decides.
//!
//! A daemon that finds none of its containers running is *pending*: it asks before it starts anything, and carries on
//! once a manager knows no better claim. Every daemon asks before its first session. One that has moved to another
//! address also asks before every session and Raft join, and periodically, because its original may be switched off for
//! a while. See ADR 24.

use crate::context::NodeContext;
use crate::storage::run_record;
use crate::storage::state::{Layout, Membership};
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use model::{CloneRule, DaemonRun, IdentityClaim, persisted};
use parking_lot::Mutex;
use rpc::Channels;
use rpc::proto::cluster::{FindInstancesRequest, Instance, Instances};
use seams::{Disk, Tasks};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The timeout for a manager or an engine that may be unreachable.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1500);
/// The interval between requests while it is unclear whether a rival is alive.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A rival is alive once it has sent this many further heartbeats. Until then, it may be this node's previous process,
/// whose session has not expired, and whose last packets can arrive late.
const HEARTBEATS_OF_PROOF: u32 = 2;
/// The interval at which a run records its progress. A copy from a run's last interval counts as its last state.
const TICK_INTERVAL: Duration = Duration::from_secs(5);

/// The copy to which this daemon gives way.
#[derive(Debug, Clone)]
pub struct Winner {
    pub(crate) addr: String,
    pub(crate) rule: CloneRule,
}

/// How far this run has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// A copy that has carried on from this disk's last state still wins.
    Pending,
    /// A better copy is known.
    Lost,
    CarriedOn,
    /// The disk has recorded that this run has carried on.
    Recorded,
}

/// The search for other copies of this daemon's disk.
pub(crate) struct CloneGuard {
    run: u64,
    /// The run of the member that this process has stopped, for example to change its address.
    previous_run: Option<u64>,
    past: Vec<DaemonRun>,
    pub(super) stage: watch::Sender<Stage>,
    membership: watch::Receiver<Membership>,
    channels: Channels,
    tasks: Tasks,
    has_asked: AtomicBool,
    /// For each rival's run, the number of its heartbeats that were seen, and when the last was seen.
    rivals: Mutex<BTreeMap<u64, (u32, Instant)>>,
    winner: watch::Sender<Option<Winner>>,
}

impl CloneGuard {
    /// Reads the earlier runs, and searches if a better copy is possible. Gossip and Raft would already disturb it.
    pub(super) async fn start(
        (run, previous_run): (u64, Option<u64>),
        membership: watch::Receiver<Membership>,
        channels: Channels,
        context: &NodeContext,
        (layout, disk): (Layout, Arc<dyn Disk>),
        tasks: &Tasks,
    ) -> Result<Arc<CloneGuard>, Winner> {
        let (past, Membership { node_id, host, .. }) =
            (run_record::load(&layout, &*disk).await, membership.borrow().clone());
        // Containers carry on without their daemon.
        let has_containers = timeout(REQUEST_TIMEOUT, agent::has_running_containers(&node_id, &*context.engine));
        let is_pending = previous_run.is_none() && !past.is_empty() && has_containers.await != Ok(true);
        let stage = watch::Sender::new(if is_pending { Stage::Pending } else { Stage::CarriedOn });
        let ((has_asked, rivals, winner), tasks) = (Default::default(), tasks.clone());
        let guard =
            CloneGuard { run, previous_run, past, stage, membership, channels, tasks, has_asked, rivals, winner };
        let guard = Arc::new(guard);
        // A process that follows a new address has no time to lose.
        if (is_pending || (previous_run.is_none() && host.moved.is_some()))
            && let Some(winner) = guard.search().await
        {
            return Err(winner);
        }
        guard.tasks.spawn_graceful("record this run", guard.clone().record_run(layout, disk));
        Ok(guard)
    }

    pub(super) fn claim(&self) -> IdentityClaim {
        let host = self.membership.borrow().host;
        IdentityClaim {
            run: self.run,
            generation: host.generation,
            moved_at: host.moved.map(|moved| moved.at),
            host: host.addr,
            past: self.past.clone(),
            is_pending: matches!(*self.stage.borrow(), Stage::Pending | Stage::Lost),
        }
    }

    fn instance(&self) -> Instance {
        let (claim, addr) = (self.claim(), self.membership.borrow().advertise_addr.ip().to_string());
        Instance { claim: persisted::encode(&claim).unwrap_or_default(), addr, silent_ms: 0 }
    }

    /// Resolves when this daemon must give way.
    pub(crate) async fn recognized(&self) -> Winner {
        let winner = self.winner.subscribe().wait_for(Option::is_some).await.ok().and_then(|winner| winner.clone());
        winner.expect("the sender is a field of this guard")
    }

    // --- this run ---

    pub(super) fn is_pending(&self) -> bool {
        *self.stage.borrow() == Stage::Pending
    }

    /// Ends the pending stage. Returns false if it has ended before.
    pub(super) fn decide(&self, next: Stage) -> bool {
        self.stage.send_if_modified(|stage| *stage == Stage::Pending && std::mem::replace(stage, next) != next)
    }

    /// Returns whether this node is the only manager, and so has nobody to ask.
    pub(super) fn is_alone(&self) -> bool {
        self.membership.borrow().other_managers().next().is_none()
    }

    /// Resolves when this node may run tasks. An only manager first waits for a call from its copy.
    pub(super) async fn cleared(&self) {
        if self.is_alone() {
            self.carried_on().await;
        }
    }

    async fn carried_on(&self) {
        drop(self.stage.subscribe().wait_for(|stage| matches!(stage, Stage::CarriedOn | Stage::Recorded)).await);
    }

    async fn record_run(self: Arc<Self>, layout: Layout, disk: Arc<dyn Disk>) {
        tokio::select! {
            biased;
            () = self.carried_on() => {}
            () = self.tasks.stopped() => return,
        }
        for ticks in 0.. {
            let is_last = self.tasks.is_stopped();
            match run_record::save(&layout, &*disk, &self.claim().runs(ticks)).await {
                Ok(()) => _ = seams::send_if_changed(&self.stage, Stage::Recorded),
                Err(error) => tracing::debug!(%error, "failed to write {}", layout.runs().display()),
            }
            if is_last {
                return;
            }
            drop(timeout(TICK_INTERVAL, self.tasks.stopped()).await);
        }
    }

    // --- other copies ---

    /// Describes this daemon to a caller with its node ID. This is how an only manager learns of its successor, whose
    /// address it cannot know.
    pub(super) fn answer(self: &Arc<Self>, caller: Option<&Instance>) -> Instance {
        if let Some(caller) = caller
            && let Ok(claim) = persisted::decode(&caller.claim)
            && let Some(rule @ (CloneRule::Retired | CloneRule::Superseded)) = self.claim().yields_to(&claim, false)
            && let Ok(ip) = caller.addr.parse()
            && self.decide(Stage::Lost)
        {
            let addr = SocketAddr::new(ip, self.membership.borrow().advertise_addr.port());
            let (guard, winner) = (self.clone(), Winner { addr: caller.addr.clone(), rule });
            self.tasks.spawn("give way", async move {
                guard.give_way(winner, guard.channels.manager(&addr.to_string()).ok()).await;
            });
        }
        self.instance()
    }

    /// Checks that this daemon may act as its node toward a manager.
    pub(super) async fn admit(&self, manager: &Channel) -> Result<(), String> {
        self.cleared().await;
        let is_first = !self.has_asked.load(Ordering::Relaxed);
        if is_first || self.membership.borrow().host.moved.is_some() {
            self.ask(manager, Duration::MAX, is_first).await.map_err(|status| rpc::describe(&status))?;
            self.has_asked.store(true, Ordering::Relaxed);
        }
        if let Some(Winner { addr, rule }) = &*self.winner.borrow() {
            return Err(format!("this node gives way to its copy at {addr}, because {rule}"));
        }
        // A manager may have asked only itself.
        if !self.is_manager() {
            self.decide(Stage::CarriedOn);
        }
        Ok(())
    }

    fn is_manager(&self) -> bool {
        let membership = self.membership.borrow();
        membership.other_managers().count() < membership.managers.len()
    }

    /// Asks the other managers. A node that has moved asks all that answer, including one at its previous address.
    pub(super) async fn search(&self) -> Option<Winner> {
        let membership = self.membership.borrow().clone();
        let moved = membership.host.moved;
        let previous = moved.map(|moved| moved.advertised).or(membership.host.retired.filter(|_| self.is_alone()));
        let previous = previous.filter(|_| self.is_manager()).into_iter().flat_map(BTreeSet::from);
        let addrs = membership.other_managers().map(|known| known.addr).chain(previous);
        let channels: Vec<Channel> = addrs.filter_map(|addr| self.channels.manager(&addr.to_string()).ok()).collect();
        let is_first = moved.is_some() && !self.has_asked.load(Ordering::Relaxed);
        let mut calls: FuturesUnordered<_> =
            channels.iter().map(|channel| self.ask(channel, REQUEST_TIMEOUT, is_first)).collect();
        let mut has_answer = false;
        while let Some(answer) = calls.next().await {
            has_answer |= answer.is_ok();
            if has_answer && moved.is_none() && !self.is_alone() {
                break;
            }
        }
        if *self.stage.borrow() == Stage::Lost {
            return Some(self.recognized().await);
        }
        let winner = self.winner.borrow().clone();
        if has_answer && winner.is_none() && !self.is_alone() {
            self.decide(Stage::CarriedOn);
        }
        winner
    }

    /// Asks a manager until it knows no rival, or one has won. `is_first` says that this daemon has had no session.
    async fn ask(&self, manager: &Channel, limit: Duration, is_first: bool) -> Result<(), Status> {
        let mut client = rpc::cluster_client(manager.clone());
        while self.winner.borrow().is_none() {
            let asked_at = Instant::now();
            let is_recorded = *self.stage.borrow() == Stage::Recorded;
            let request = FindInstancesRequest { caller: Some(self.instance()), is_recorded, ..Default::default() };
            let Instances { instances, caller_addr, moved } = match timeout(limit, client.find_instances(request)).await
            {
                Ok(Ok(response)) => response.into_inner(),
                // A manager of an earlier release. If it rejects this node instead, the next call reports that.
                Ok(Err(status)) if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) => break,
                Ok(Err(status)) => return Err(status),
                Err(_) => return Err(Status::deadline_exceeded("no answer in time")),
            };
            let own = self.claim();
            let judge = |instance: Instance| {
                let claim: IdentityClaim = persisted::decode(&instance.claim).ok()?;
                Some((claim.run, own.yields_to(&claim, is_first && instance.addr != caller_addr)?, instance))
            };
            let absent = moved.and_then(judge).filter(|(_, rule, _)| rule.holds_in_absence());
            let rivals: Vec<_> = absent.into_iter().chain(instances.into_iter().filter_map(judge)).collect();
            let winner = rivals
                .iter()
                .find(|(run, rule, rival)| rule.holds_in_absence() || self.is_alive(*run, rival, asked_at));
            if let Some((_, rule, rival)) = winner {
                self.give_way(Winner { addr: rival.addr.clone(), rule: *rule }, Some(manager.clone())).await;
            } else if rivals.iter().all(|(run, ..)| Some(*run) == self.previous_run) {
                // That run has ended, unless the memory was cloned too. The periodic search then proves it.
                break;
            } else {
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Reports the decision to a manager, which only raises an alert, and has the node stop this member.
    async fn give_way(&self, winner: Winner, manager: Option<Channel>) {
        self.decide(Stage::Lost);
        // Sent even if the caller is dropped during the report.
        let (sender, reason) = (self.winner.clone(), winner.rule.to_string());
        let reported = self.tasks.spawn("report a clone", async move {
            if let Some(mut client) = manager.map(rpc::cluster_client) {
                let request = FindInstancesRequest { is_clone: true, reason, ..Default::default() };
                drop(timeout(REQUEST_TIMEOUT, client.find_instances(request)).await);
            }
            sender.send_replace(Some(winner));
        });
        drop(reported.await);
    }

    fn is_alive(&self, run: u64, rival: &Instance, asked_at: Instant) -> bool {
        let mut rivals = self.rivals.lock();
        let (heartbeats, seen_at) = rivals.entry(run).or_insert((0, Instant::now()));
        if asked_at.saturating_duration_since(*seen_at) > Duration::from_millis(rival.silent_ms) {
            (*heartbeats, *seen_at) = (*heartbeats + 1, Instant::now());
        }
        *heartbeats >= HEARTBEATS_OF_PROOF
    }
}
