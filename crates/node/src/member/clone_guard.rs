//! Recognizes that this daemon is a clone: another one with its node ID is alive, and has the better claim.
//!
//! Every daemon asks once, before its first session. One that has moved to another address asks before it starts
//! anything, before every session and Raft join, and periodically, because its original may be switched off for a while.
//! See ADR 24.

use crate::storage::state::Membership;
use futures::future::join_all;
use model::IdentityClaim;
use parking_lot::Mutex;
use rpc::Channels;
use rpc::proto::cluster::{FindInstancesRequest, Instance, Instances};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// The timeout for a manager that may be unreachable.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(1500);
/// The interval between requests while it is unclear whether a rival is alive.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A rival is alive once it has sent this many further heartbeats. Until then, it may be this node's previous process,
/// whose session has not expired, and whose last packets can arrive late.
const HEARTBEATS_OF_PROOF: u32 = 2;

/// The search for this daemon's original.
pub(crate) struct CloneGuard {
    run: u64,
    /// The run of the member that this process has stopped, for example to change its address.
    previous_run: Option<u64>,
    membership: watch::Receiver<Membership>,
    channels: Channels,
    has_asked: AtomicBool,
    /// For each rival's run, the number of its heartbeats that were seen, and when the last was seen.
    rivals: Mutex<BTreeMap<u64, (u32, Instant)>>,
    /// The original's address, once it is found.
    original: watch::Sender<Option<String>>,
}

impl CloneGuard {
    pub(super) fn new(
        run: u64,
        previous_run: Option<u64>,
        membership: watch::Receiver<Membership>,
        channels: Channels,
    ) -> CloneGuard {
        let (has_asked, rivals, original) = Default::default();
        CloneGuard { run, previous_run, membership, channels, has_asked, rivals, original }
    }

    pub(super) fn claim(&self) -> IdentityClaim {
        let host = self.membership.borrow().host;
        IdentityClaim { run: self.run, generation: host.generation, moved_at: host.moved.map(|moved| moved.at) }
    }

    pub(super) fn instance(&self) -> Instance {
        let (claim, addr) = (self.claim(), self.membership.borrow().advertise_addr.ip().to_string());
        Instance { claim: model::persisted::encode(&claim).unwrap_or_default(), addr, silent_ms: 0 }
    }

    /// Resolves with the original's address when this daemon is recognized as a clone.
    pub(crate) async fn recognized(&self) -> String {
        self.original.subscribe().wait_for(Option::is_some).await.ok().and_then(|addr| addr.clone()).unwrap_or_default()
    }

    /// Checks that this daemon may act as its node toward a manager.
    pub(super) async fn admit(&self, manager: &Channel) -> Result<(), String> {
        if self.claim().moved_at.is_some() || !self.has_asked.load(Ordering::Relaxed) {
            self.ask(manager, Duration::MAX).await.map_err(|status| rpc::describe(&status))?;
            self.has_asked.store(true, Ordering::Relaxed);
        }
        self.original.borrow().as_ref().map_or(Ok(()), |addr| Err(format!("this node is a clone of the one at {addr}")))
    }

    /// Asks all managers that answer, including one at this node's previous address. Returns the original's address.
    pub(super) async fn search(&self) -> Option<String> {
        let membership = self.membership.borrow().clone();
        let is_manager = membership.other_managers().count() < membership.managers.len();
        let previous =
            membership.host.moved.filter(|_| is_manager).into_iter().flat_map(|moved| compact::set(moved.advertised));
        let addrs = membership.other_managers().map(|known| known.addr).chain(previous);
        let channels: Vec<Channel> = addrs.filter_map(|addr| self.channels.manager(&addr.to_string()).ok()).collect();
        join_all(channels.iter().map(|channel| self.ask(channel, REQUEST_TIMEOUT))).await;
        self.original.borrow().clone()
    }

    /// Asks a manager until it knows no rival, or one has proved to be alive.
    async fn ask(&self, manager: &Channel, limit: Duration) -> Result<(), Status> {
        let mut client = rpc::cluster_client(manager.clone());
        while self.original.borrow().is_none() {
            let asked_at = Instant::now();
            let found = match timeout(limit, client.find_instances(FindInstancesRequest { is_clone: false })).await {
                Ok(Ok(response)) => response.into_inner(),
                // A manager of an earlier release. If it rejects this node instead, the next call reports that.
                Ok(Err(status)) if matches!(status.code(), Code::Unimplemented | Code::PermissionDenied) => break,
                Ok(Err(status)) => return Err(status),
                Err(_) => return Err(Status::deadline_exceeded("no answer in time")),
            };
            let rivals = self.rivals_in(found);
            if let Some((_, original)) = rivals.iter().find(|(run, rival)| self.is_alive(*run, rival, asked_at)) {
                // The report only raises an alert.
                drop(timeout(REQUEST_TIMEOUT, client.find_instances(FindInstancesRequest { is_clone: true })).await);
                self.original.send_replace(Some(original.addr.clone()));
            } else if rivals.iter().all(|(run, _)| Some(*run) == self.previous_run) {
                // That run has ended, unless the memory was cloned too. The periodic search then proves it.
                break;
            } else {
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Returns the instances with a better claim, and their runs. Between equal claims, the first session wins.
    fn rivals_in(&self, Instances { instances, caller_addr }: Instances) -> Vec<(u64, Instance)> {
        let (own, is_first) = (self.claim(), !self.has_asked.load(Ordering::Relaxed));
        let rival = |instance: Instance| {
            let claim: IdentityClaim = model::persisted::decode(&instance.claim).ok()?;
            let wins_tie = is_first && claim.rank() == own.rank() && instance.addr != caller_addr;
            (claim.run != own.run && (claim.rank() > own.rank() || wins_tie)).then_some((claim.run, instance))
        };
        instances.into_iter().filter_map(rival).collect()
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
