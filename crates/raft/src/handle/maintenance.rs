//! A member's periodic work: heartbeats, the checks of its peers, and the checks of its own disk.

use crate::adaptive_clock::MemberStatus;
use crate::handle::Raft;
use crate::log::{LogStore, MetaKey};
use crate::peer_checks::ReportSender;
use crate::types::{LogId, TypeConfig, encode};
use futures::future::{join3, select};
use openraft::RaftMetrics;
use openraft_rt::{AsyncRuntime, Instant, WatchReceiver as _};
use std::pin::pin;
use std::sync::Weak;
use std::time::Duration;

/// The interval between two checks of the other members.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// An idle member writes this often, so that a hung disk is noticed before it is needed.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
/// The interval at which the log and the snapshot are read, to find damage while the state is still in memory.
const SCRUB_INTERVAL: Duration = Duration::from_secs(3600);
/// The number of bytes after which reading the log yields to other tasks.
const SCRUB_STEP_BYTES: usize = 128 << 10;

/// The task that does this work.
pub(crate) struct Maintenance<RT: AsyncRuntime> {
    /// A handle that does not count among `handles`.
    pub(crate) raft: Raft<RT>,
    pub(crate) handles: Weak<()>,
    /// Weak, because the log's file must be released when the member stops.
    pub(crate) log: Weak<dyn LogStore>,
    pub(crate) send_report: ReportSender,
}

impl<RT: AsyncRuntime> Maintenance<RT> {
    /// Runs until the member stops or its last handle is dropped. Stops a member that has lost state.
    pub(crate) async fn run(self) {
        select(pin!(self.tick()), pin!(join3(self.check_peers(), self.save_floors(), self.scrub()))).await;
        if self.raft.state_loss().is_some() {
            self.raft.abort().await;
        }
    }

    /// Triggers heartbeats, updates the adaptive clock, checks that a leader still has its majority, and purges the log.
    ///
    /// openraft would schedule the heartbeats on this member's adaptive clock, which may run slower than the followers'
    /// clocks. The heartbeats would then arrive late.
    async fn tick(&self) {
        let Raft { inner: raft, config, clock, check_quorum, checks, .. } = &self.raft;
        let metrics = raft.metrics();
        loop {
            RT::sleep(config.heartbeat).await;
            let (status, leads, purge) = {
                let m: &RaftMetrics<TypeConfig<RT>> = &metrics.borrow_watched();
                if m.running_state.is_err() || self.handles.strong_count() == 0 || checks.loss().is_some() {
                    return;
                }
                let voters = || m.membership_config.membership().voter_ids();
                let leads = m.state == openraft::ServerState::Leader;
                let status = MemberStatus {
                    term: m.current_term,
                    has_leader: m.current_leader.is_some(),
                    needs_others: voters().any(|id| id == m.id) && voters().count() > 1,
                    confirmed: m.last_quorum_acked.filter(|_| leads).map(|at| at.into_inner()),
                };
                let index = |id: &Option<LogId<RT>>| id.as_ref().map(|id| id.index).unwrap_or_default();
                (status, leads, config.purge_due(index(&m.snapshot), index(&m.purged)))
            };
            if let Some(through) = purge
                && raft.trigger().purge_log(through).await.is_err()
            {
                return;
            }
            // A leader's election timer runs only during a leadership transfer, and ends one that has failed. The clock
            // does not ask for it in a leader without other voters, which misses no heartbeats.
            let leads_alone = leads && !status.needs_others;
            let may_campaign = clock.update(status) || leads_alone;
            if raft.runtime_config().is_elect_enabled() != may_campaign {
                raft.runtime_config().elect(may_campaign);
            }
            let leading_term = (leads && status.needs_others).then_some(status.term);
            let is_paused = check_quorum.update(clock.now(), leading_term, status.confirmed);
            if leads && !is_paused && raft.trigger().heartbeat().await.is_err() {
                return;
            }
        }
    }

    async fn check_peers(&self) {
        let Raft { checks, config, .. } = &self.raft;
        // The view is empty until openraft has published its first metrics.
        RT::sleep(config.heartbeat).await;
        loop {
            checks.check_all(&self.raft.view(), &self.send_report).await;
            if checks.disk.is_hung() && self.raft.leading_term().is_some() && self.raft.has_healthy_quorum() {
                tracing::warn!("this manager's disk does not complete its writes; transferring leadership");
                if let Err(error) = self.raft.transfer_leadership(CHECK_INTERVAL).await {
                    // A member learns of the new leader only once it can store its vote.
                    tracing::debug!(%error, "the leadership transfer is not confirmed");
                }
            }
            RT::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Stores the other members' floors when they change. Storing them again probes the disk.
    async fn save_floors(&self) {
        let checks = &self.raft.checks;
        let (mut saved, mut saved_at) = (checks.acknowledgments.floors(), <RT::Instant as Instant>::now());
        loop {
            RT::sleep(CHECK_INTERVAL).await;
            let floors = checks.acknowledgments.floors();
            // A log that has nothing but this record would seem to have lost its vote.
            if checks.disk.durable_index().is_none() || floors == saved && saved_at.elapsed() < PROBE_INTERVAL {
                continue;
            }
            let Some(log) = self.log.upgrade() else { return };
            let written = async { log.write_meta(MetaKey::Floors, encode(&floors)?.into()).await };
            if let Err(error) = written.await {
                // The log of a stopped member may simply be closed.
                if self.raft.view().stopped.is_none() {
                    tracing::error!(%error, "failed to write to the Raft log; check this manager's disk");
                    // The log accepts no more writes, so stop as openraft does when one of its own fails.
                    checks.disk.record_failure(&error);
                    self.raft.abort().await;
                }
                return;
            }
            (saved, saved_at) = (floors, <RT::Instant as Instant>::now());
        }
    }

    /// The first pass also tells the monitor the sizes of the entries from before the start.
    async fn scrub(&self) {
        RT::sleep(CHECK_INTERVAL).await;
        loop {
            let view = self.raft.view();
            let (mut next, last) = (view.purged.map_or(0, |purged| purged + 1), view.last_applied.unwrap_or_default());
            while let Some(log) = self.log.upgrade().filter(|_| next <= last) {
                // The monitor records damage.
                match log.read(next..last + 1, SCRUB_STEP_BYTES).await {
                    Ok(entries) if !entries.is_empty() => next += entries.len() as u64,
                    Ok(_) | Err(_) => break,
                }
                RT::sleep(Duration::from_millis(1)).await;
            }
            RT::sleep(SCRUB_INTERVAL).await;
            self.raft.repair_snapshot().await;
        }
    }
}
