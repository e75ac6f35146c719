//! The members check each other outside of Raft. Each regularly exchanges a [`Report`] with every other, to learn
//! whether it has lost entries, whether their states are equal, and whether their disks work. See ADR 24.

use crate::acknowledgments::{Acknowledgments, LogExtent, Testimony};
use crate::disk_monitor::{DiskHealth, DiskMonitor};
use crate::state_loss::StateLoss;
use crate::state_machine::StateMachine;
use crate::types::{Member, decode, encode};
use crate::view::RaftView;
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// Sends a report to a member. Yields its report, or `None` if it is down.
pub(crate) type ReportSender = Box<dyn Fn(u64, Member, Bytes) -> BoxFuture<'static, Option<Bytes>> + Send + Sync>;

/// The result of the last check of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemberHealth {
    /// The health of its disk.
    pub disk: DiskHealth,
    /// Whether its state differs from that of the member that checked it.
    pub differs: bool,
}

/// A request, and also its response.
#[derive(Debug, Serialize, Deserialize)]
struct Report {
    raft_id: u64,
    member: Option<Member>,
    log: LogExtent,
    applied: Option<u64>,
    applied_term: u64,
    disk: DiskHealth,
    /// The index at which to compare the states, and the sender's digest there, if it has one.
    compare_at: u64,
    digest: Option<u64>,
    /// The sender's knowledge of the recipient's log.
    testimony: Testimony,
    /// Always true. Without it, release 0.6.0 assumes that the sender compares no histories.
    #[serde(default)]
    has_history: bool,
}

/// One member's side of the checks.
pub(crate) struct PeerChecks {
    pub(crate) run: u64,
    pub(crate) started_at: Option<u64>,
    pub(crate) machine: Arc<dyn StateMachine>,
    pub(crate) disk: Arc<DiskMonitor>,
    pub(crate) acknowledgments: Acknowledgments,
    /// The members that answered the last check.
    pub(crate) peers: Mutex<BTreeMap<u64, MemberHealth>>,
    pub(crate) loss: Mutex<Option<StateLoss>>,
}

impl PeerChecks {
    pub(crate) fn loss(&self) -> Option<StateLoss> {
        self.loss.lock().clone().or_else(|| self.disk.is_damaged().then_some(StateLoss::Damaged))
    }

    pub(crate) fn record_loss(&self, loss: StateLoss) {
        self.loss.lock().get_or_insert(loss);
    }

    /// Returns the members whose disks are hung.
    pub(crate) fn hung(&self, own_id: u64) -> BTreeSet<u64> {
        let own = self.disk.is_hung().then_some(own_id);
        self.peers.lock().iter().filter(|(_, peer)| peer.disk.is_hung).map(|(id, _)| *id).chain(own).collect()
    }

    /// Answers a report. It records nothing about the sender, which may be a clone of the member that it names.
    pub(crate) fn answer(&self, view: &RaftView, request: &[u8]) -> io::Result<Bytes> {
        let request: Report = decode("a peer's report", request)?;
        self.judge_own_log(view, &request);
        self.report(view, request.raft_id, request.compare_at)
    }

    /// Checks all other members.
    pub(crate) async fn check_all(&self, view: &RaftView, send: &ReportSender) {
        self.acknowledgments.retain(&|id| view.nodes.contains_key(id));
        let (mut peers, mut next) = (BTreeMap::<u64, MemberHealth>::new(), view.last_applied);
        // A member that is behind has no digest at this member's index, so the comparison is repeated at its index.
        while let Some(index) = next {
            let (own, reports) = (self.machine.digest_at(index), self.exchange(view, index, send).await);
            for report in &reports {
                self.judge_own_log(view, report);
                self.acknowledgments.record(report.raft_id, report.log, report.applied);
                let peer = peers.entry(report.raft_id).or_default();
                peer.disk = report.disk;
                peer.differs |= own.zip(report.digest).is_some_and(|(own, other)| own != other);
            }
            let voters = || reports.iter().filter(|report| view.voters.contains(&report.raft_id));
            let is_majority =
                |digest: u64| voters().filter(|report| report.digest == Some(digest)).count() >= view.quorum();
            if voters()
                .filter_map(|report| own.zip(report.digest))
                .any(|(own, other)| own != other && is_majority(other))
            {
                self.record_loss(StateLoss::Diverged);
            }
            next = reports.iter().filter_map(|report| report.applied).filter(|applied| *applied < index).max();
        }
        *self.peers.lock() = peers;
    }

    async fn exchange(&self, view: &RaftView, index: u64, send: &ReportSender) -> Vec<Report> {
        let mut calls = Vec::new();
        for (id, member) in view.nodes.iter().filter(|(id, _)| **id != view.raft_id) {
            calls.extend(self.report(view, *id, index).map(|report| send(*id, member.clone(), report)));
        }
        join_all(calls).await.iter().flatten().filter_map(|body| decode("a peer's report", body).ok()).collect()
    }

    fn own_log(&self) -> LogExtent {
        LogExtent { run: self.run, started_at: self.started_at, durable: self.disk.durable_index() }
    }

    fn report(&self, view: &RaftView, to: u64, compare_at: u64) -> io::Result<Bytes> {
        let report = Report {
            raft_id: view.raft_id,
            member: view.nodes.get(&view.raft_id).cloned(),
            log: self.own_log(),
            applied: view.last_applied,
            applied_term: view.applied_term,
            disk: self.disk.health(),
            compare_at,
            digest: self.machine.digest_at(compare_at),
            testimony: self.acknowledgments.testimony(to),
            has_history: true,
        };
        encode(&report).map(Bytes::from)
    }

    fn judge_own_log(&self, view: &RaftView, report: &Report) {
        // If the group has continued without the witness, it is too late to prevent harm. The witness may have to be
        // replaced itself, which needs this member's vote. Otherwise it repeats its testimony once it has caught up.
        let is_superseded = view.voters.contains(&report.raft_id)
            && (report.applied_term < view.applied_term || self.may_have_forked(view, report));
        if !is_superseded && report.testimony.proves_loss(self.own_log()) {
            self.record_loss(StateLoss::Outdated { witness: report.member.clone() });
        }
    }

    /// Returns whether the sender may lack entries that this member has applied since its start, and the comparison of
    /// their histories would find that. Terms cannot show it, because a restored group repeats the terms that it has lost.
    fn may_have_forked(&self, view: &RaftView, report: &Report) -> bool {
        // A process that was restored with its memory continues its epoch, so its history hides the fork.
        let is_comparable = !report.testimony.is_about_run(self.run);
        let is_new = |index: Option<u64>| index > self.started_at;
        let is_same_state = report.digest.is_some() && report.digest == self.machine.digest_at(report.compare_at);
        is_comparable && is_new(view.last_applied) && !(is_new(Some(report.compare_at)) && is_same_state)
    }
}
