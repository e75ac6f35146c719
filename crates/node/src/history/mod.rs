//! Collects the other managers' reports about their histories, for `control::history`. It needs no quorum, and works on a
//! manager that has stopped voting too. See ADR 24.
//!
//! **Invariant: a manager acts only on the answers to its own calls.** A caller may be a clone of the node that it names,
//! so a call only makes this manager ask in return.

mod running;
mod service;
mod stopped;

pub(crate) use running::RunningHistory;
pub(crate) use service::HistoryService;
pub(crate) use stopped::StoppedHistory;

use crate::storage::state::Membership;
use control::history::{HistoryReport, NodeCondition, Round};
use futures::future::join_all;
use model::{History, HistoryMark, NodeId, NodeState};
use parking_lot::Mutex;
use rpc::Channels;
use rpc::proto::history::CompareRequest;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

/// The timeout for one manager's answer.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1500);
/// How long a caller is remembered. Managers and agents repeat their calls much sooner.
const CALLER_TTL: Duration = Duration::from_secs(15);
/// The number of managers that one round asks, far more than both sides of a fork have.
const MANAGERS_MAX: usize = 64;

/// This manager's side of a comparison.
pub(crate) struct LocalHistory {
    pub(crate) state: Snapshot,
    /// `None` while a starting manager does not know yet whether it has a quorum.
    pub(crate) report: Option<HistoryReport>,
    /// The Raft IDs of the voters in its group.
    pub(crate) voters: BTreeSet<u64>,
}

/// The answers of one round.
#[derive(Default)]
struct Answers {
    reports: Vec<HistoryReport>,
    /// The address of a manager with a quorum that has revoked this node's certificate.
    revoked_by: Option<String>,
}

/// A manager that the state does not have to list.
#[derive(Clone)]
struct Contact {
    addr: String,
    at: Instant,
    /// This manager's log index when it accepted the other's certificate, or zero if it has only heard of the other.
    index: u64,
}

/// One manager's exchange of reports with the others.
pub(crate) struct HistoryExchange {
    local: Box<dyn Fn() -> LocalHistory + Send + Sync>,
    membership: watch::Receiver<Membership>,
    channels: Channels,
    /// The managers that have called, or that others have listed.
    heard_of: Mutex<BTreeMap<NodeId, Contact>>,
    /// The last marks of the nodes that the state lists as managers, but that have called as workers.
    witnesses: Mutex<BTreeMap<NodeId, (Instant, Option<HistoryMark>)>>,
    /// Notified when a manager calls that no round has asked.
    new_caller: Notify,
    /// The manager with a quorum that says that this one was removed or demoted, while this one has no quorum.
    pub(crate) revoked_by: Mutex<Option<String>>,
    /// The start of the last search for a worker's history, and its answers.
    last_search: tokio::sync::Mutex<Option<(Instant, Answers)>>,
}

impl HistoryExchange {
    fn new(
        local: Box<dyn Fn() -> LocalHistory + Send + Sync>,
        membership: watch::Receiver<Membership>,
        channels: Channels,
    ) -> Arc<HistoryExchange> {
        let (heard_of, witnesses, new_caller, revoked_by, last_search) = Default::default();
        Arc::new(HistoryExchange {
            local,
            membership,
            channels,
            heard_of,
            witnesses,
            new_caller,
            revoked_by,
            last_search,
        })
    }

    /// Asks all managers. The result includes the address of one with a quorum that has revoked this node. Returns `None`
    /// while this manager has no report of its own.
    pub(crate) async fn round(&self) -> Option<(Round, Option<String>)> {
        let Answers { reports: mut peers, revoked_by } = self.ask_all(false).await;
        // Read last, so that this manager is not behind what it has itself replicated to the others.
        let LocalHistory { report, voters, .. } = (self.local)();
        peers.iter().flat_map(|peer| &peer.managers).for_each(|(node, (_, addr))| _ = self.remember(node, addr, 0));
        for (node, (at, mark)) in &*self.witnesses.lock() {
            if at.elapsed() < CALLER_TTL && peers.iter().all(|peer| peer.node != *node) {
                peers.push(HistoryReport::of_witness(node.clone(), *mark));
            }
        }
        Some((Round { own: report?, voters, peers }, revoked_by))
    }

    /// Returns whether a manager that the state does not list has called. Its node may have a newer copy of a volume.
    pub(crate) fn has_unknown_caller(&self) -> bool {
        let (state, heard_of) = ((self.local)().state, self.heard_of.lock());
        heard_of.iter().any(|(node, contact)| contact.index > 0 && state.node(node).is_none())
    }

    /// Adds a manager to those that the rounds ask, and returns whether it is new.
    fn remember(&self, node: &NodeId, addr: &str, index: u64) -> bool {
        let mut heard_of = self.heard_of.lock();
        heard_of.retain(|_, contact| contact.at.elapsed() < CALLER_TTL);
        let known = heard_of.get(node).map(|contact| contact.index);
        // A manager's own call says more than another's list.
        if known.map_or(heard_of.len() < MANAGERS_MAX, |known| known <= index) {
            heard_of.insert(node.clone(), Contact { addr: addr.to_owned(), at: Instant::now(), index });
        }
        known.is_none()
    }

    /// Returns each manager that this one knows and has not revoked, at each of its known addresses.
    fn managers(&self) -> BTreeSet<(NodeId, String)> {
        let (state, membership) = ((self.local)().state, self.membership.borrow().clone());
        let current = state.managers().map(|(node, status)| (node.id.clone(), status.addr.clone(), u64::MAX));
        let known = membership.managers.iter().map(|known| (known.node_id.clone(), known.addr.to_string(), 0));
        let former = state.cluster().map(|cluster| cluster.forks.former_managers.clone()).unwrap_or_default();
        let heard_of = self.heard_of.lock().clone().into_iter().filter(|(_, other)| other.at.elapsed() < CALLER_TTL);
        let all = current
            .chain(known)
            .chain(former.into_iter().map(|(node, addr)| (node, addr, u64::MAX)))
            .chain(heard_of.map(|(node, other)| (node, other.addr, other.index)));
        let is_trusted = |node: &NodeId, index: u64| {
            *node != membership.node_id
                && state.cluster().is_none_or(|cluster| !cluster.removed_nodes.contains_key(node))
                && identity::demoted_after(&state, node).is_none_or(|demoted_after| demoted_after < index)
        };
        let trusted = all.filter(|(node, _, index)| is_trusted(node, *index));
        trusted.map(|(node, addr, _)| (node, addr)).take(MANAGERS_MAX).collect()
    }

    /// Returns the demoted managers that have no session. One that was restored to its time as the only manager knows no
    /// other, and learns of its demotion only by calling back. The state keeps no port for it, so this assumes our own.
    fn absent_former_managers(&self) -> BTreeSet<(NodeId, String)> {
        let (state, port) = ((self.local)().state, self.membership.borrow().advertise_addr.port());
        let absent = state.nodes().filter(|node| node.status.state == NodeState::Down && node.manager.is_none());
        let former = absent.filter(|node| identity::demoted_after(&state, &node.id).is_some());
        let with_addr =
            former.filter_map(|node| Some((node.id.clone(), SocketAddr::new(node.status.addr.parse().ok()?, port))));
        with_addr.map(|(node, addr)| (node, addr.to_string())).take(MANAGERS_MAX).collect()
    }

    /// With `is_urgent`, it opens new connections, because one from before a partition may hang for seconds.
    async fn ask_all(&self, is_urgent: bool) -> Answers {
        let own_addr = self.membership.borrow().advertise_addr.to_string();
        let ask = async |(node, addr): (NodeId, String)| {
            let channel = match is_urgent {
                true => self.channels.dedicated_manager_node(&addr, &node),
                false => self.channels.manager_node(&addr, &node),
            };
            let request = CompareRequest { addr: own_addr.clone(), mark: Vec::new() };
            let answer = timeout(ANSWER_TIMEOUT, rpc::history_client(channel.ok()?).compare(request)).await.ok()?;
            Some((node, addr, answer))
        };
        let mut asked = self.managers();
        if !is_urgent {
            asked.append(&mut self.absent_former_managers());
        }
        let answered = join_all(asked.into_iter().map(ask)).await.into_iter().flatten();
        // A revoked manager has no say, even if the revocation came during the calls.
        let (trusted, mut answers) = (self.managers(), Answers::default());
        for (node, addr, answer) in answered.filter(|(node, ..)| trusted.iter().any(|(own, _)| own == node)) {
            match answer.map(|answer| model::persisted::decode::<HistoryReport>(&answer.into_inner().report)) {
                Ok(Ok(report)) if report.node == node && report.condition != NodeCondition::Witness => {
                    // Of two machines with one node ID, the one that has stopped must not hide the other.
                    answers.reports.retain(|other| other.node != node || other.votes());
                    if answers.reports.iter().all(|other| other.node != node) {
                        answers.reports.push(HistoryReport { addr, ..report });
                    }
                }
                Err(status) if rpc::access::is_revocation(&status) => answers.revoked_by = Some(addr),
                Ok(_) | Err(_) => {}
            }
        }
        answers
    }
}

#[async_trait::async_trait]
impl dispatcher::HistorySearch for HistoryExchange {
    async fn is_held_by_manager(&self, history: &History) -> bool {
        let asked_at = Instant::now();
        // The nodes that wait meanwhile share the next search.
        let mut last = self.last_search.lock().await;
        if last.as_ref().is_none_or(|(started_at, _)| *started_at < asked_at) {
            *last = Some((Instant::now(), self.ask_all(true).await));
        }
        let own = (self.local)().state;
        let mut reports = last.iter().flat_map(|(_, answers)| &answers.reports);
        reports.any(|report| report.history.contains(history) && !own.history().contains(&report.history))
    }
}
