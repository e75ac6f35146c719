//! Sends task statuses and session reports from a manager to the leader. Each kind of report has its own loop. Updates
//! that arrive while a report is in flight are batched into the next report.

use crate::liveness::{heartbeat_interval, heartbeat_period, overdue_after};
use crate::pace;
use crate::sessions::Sessions;
use crate::status::ReportedStatus;
use crate::{CUT_OFF_PERIODS, GRACE_PERIODS, LeaderClient, MAX_PENDING_STATUSES, ReportError, STATUS_TIMEOUT};
use parking_lot::Mutex;
use rpc::proto::cluster::ReportRequest;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use store::StoreClient;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::Instant;
use tonic::Status;

/// Timeout for one report, after which it is resent.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay between attempts.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Maximum number of statuses per report. At a few hundred bytes each, this is far below the gRPC limit.
const MAX_REPORT_STATUSES: usize = 2_000;
/// Maximum size of the statuses in one report.
const MAX_REPORT_BYTES: usize = model::limits::RPC_MESSAGE_BYTES_MAX / 2;
/// Maximum number of agent requests in the status queue.
const QUEUE_CAPACITY: usize = 4_096;

/// The sending side of the status queue.
#[derive(Clone)]
pub(crate) struct StatusQueue {
    sender: mpsc::Sender<PendingStatuses>,
    pending: Arc<AtomicUsize>,
}

struct PendingStatuses {
    reports: Vec<ReportedStatus>,
    deadline: Instant,
    done: oneshot::Sender<Result<(), ReportError>>,
}

// === impl StatusQueue ===

impl StatusQueue {
    /// Creates a queue and the future that drains it.
    pub(crate) fn new(leader: Arc<dyn LeaderClient>) -> (StatusQueue, impl Future<Output = ()> + Send) {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let pending = Arc::new(AtomicUsize::new(0));
        let queue = StatusQueue { sender, pending: pending.clone() };
        (queue, send_statuses(leader, receiver, pending))
    }

    /// Sends statuses to the leader, and returns once they are committed.
    pub(crate) async fn commit(&self, reports: Vec<ReportedStatus>) -> Result<(), Status> {
        let full = || {
            Status::resource_exhausted(format!(
                "{MAX_PENDING_STATUSES} task statuses are already waiting for the leader"
            ))
        };
        if self.pending.load(Ordering::Relaxed) + reports.len() > MAX_PENDING_STATUSES {
            return Err(full());
        }
        let (done, outcome) = oneshot::channel();
        self.pending.fetch_add(reports.len(), Ordering::Relaxed);
        let waiting = PendingStatuses { deadline: Instant::now() + STATUS_TIMEOUT, done, reports };
        if let Err(error) = self.sender.try_send(waiting) {
            self.pending.fetch_sub(error.into_inner().reports.len(), Ordering::Relaxed);
            return Err(full());
        }
        match outcome.await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(Status::unavailable(error.to_string())),
            Err(_stopped) => Err(Status::unavailable("the manager is stopping")),
        }
    }
}

async fn send_statuses(
    leader: Arc<dyn LeaderClient>,
    mut queue: mpsc::Receiver<PendingStatuses>,
    pending: Arc<AtomicUsize>,
) {
    let mut held = None;
    loop {
        let first = match held.take() {
            Some(waiting) => waiting,
            None => match queue.recv().await {
                Some(waiting) => waiting,
                None => return,
            },
        };
        let mut statuses: Vec<_> = first.reports.iter().map(ReportedStatus::to_report).collect();
        let mut bytes: usize = statuses.iter().map(|s| s.status.len()).sum();
        let mut batch = vec![first];
        while statuses.len() < MAX_REPORT_STATUSES && bytes < MAX_REPORT_BYTES {
            let Ok(next) = queue.try_recv() else { break };
            let more: Vec<_> = next.reports.iter().map(ReportedStatus::to_report).collect();
            let more_bytes: usize = more.iter().map(|s| s.status.len()).sum();
            if bytes + more_bytes > MAX_REPORT_BYTES {
                held = Some(next);
                break;
            }
            bytes += more_bytes;
            statuses.extend(more);
            batch.push(next);
        }
        let outcome = send(&*leader, ReportRequest { statuses, ..Default::default() }, batch[0].deadline).await;
        for waiting in batch {
            pending.fetch_sub(waiting.reports.len(), Ordering::Relaxed);
            let _receiver_dropped = waiting.done.send(outcome.clone());
        }
    }
}

/// Retries a report until the leader accepts it or the deadline passes.
async fn send(leader: &dyn LeaderClient, request: ReportRequest, deadline: Instant) -> Result<(), ReportError> {
    loop {
        let outcome = tokio::time::timeout(REPORT_TIMEOUT, leader.report(request.clone())).await;
        let error = match outcome {
            Ok(Ok(_accepted)) => return Ok(()),
            Ok(Err(error)) => error,
            Err(_elapsed) => ReportError::Unavailable { reason: format!("no response within {REPORT_TIMEOUT:?}") },
        };
        if Instant::now() + RETRY_DELAY >= deadline {
            return Err(error);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Reports this manager's agent sessions to the leader. A session that opens, closes or changes is reported
/// immediately. Heartbeats are reported four times per heartbeat interval. After a leader change, all sessions are
/// reported again. In a large swarm, the reports also list the nodes whose heartbeats are overdue.
///
/// If the leader is unreachable for [`CUT_OFF_PERIODS`] periods, all sessions are closed so that the agents move to
/// other managers. This manager then sends empty reports to detect when the leader is reachable again. If the leader
/// rejects this manager, the sessions are closed immediately.
pub(crate) async fn send_sessions(
    leader: Arc<dyn LeaderClient>,
    sessions: Arc<Mutex<Sessions>>,
    sessions_changed: Arc<Notify>,
    mut term: watch::Receiver<u64>,
    store: Arc<dyn StoreClient>,
) {
    let mut term_open = true;
    let mut last_contact = Instant::now();
    let mut denied = false;
    // Whether the last report failed. Elapsed time alone does not prove that the leader is unreachable, because this
    // process may have been stalled.
    let mut has_failed = false;
    let (interval, period) = (|| heartbeat_interval(&store.local()), || heartbeat_period(&store.local()));
    let (mut last_pass, mut last_stall) = (Instant::now(), Instant::now());
    loop {
        let due = Instant::now() + interval() / 4;
        let open = sessions.lock().count();
        pace::throttle(open).await;
        tokio::select! {
            biased;
            changed = term.changed(), if term_open => {
                term_open = changed.is_ok();
                sessions.lock().mark_unreported();
            }
            () = sessions_changed.notified() => {}
            () = tokio::time::sleep_until(due) => {}
        }
        let now = Instant::now();
        let batch = sessions.lock().report(now, period() * GRACE_PERIODS);
        if now - std::mem::replace(&mut last_pass, now) > interval() {
            last_stall = now;
        }
        // After a stall, the heartbeats that seem to be overdue may only be unread.
        let limit = overdue_after(interval());
        let lists_overdue = interval() < period() && now - last_stall >= limit;
        let overdue = if lists_overdue { sessions.lock().overdue(now, limit) } else { Vec::new() };
        let unreachable_for = last_contact.elapsed();
        if denied || has_failed && unreachable_for >= period() * CUT_OFF_PERIODS {
            sessions.lock().cut_off();
        } else if batch.reports.is_empty() && overdue.is_empty() {
            last_contact = Instant::now();
            continue;
        }
        let request = ReportRequest { statuses: Vec::new(), sessions: batch.reports.clone(), overdue };
        let outcome = tokio::time::timeout(REPORT_TIMEOUT, leader.report(request)).await;
        has_failed = !matches!(outcome, Ok(Ok(_)));
        match outcome {
            Ok(Ok(accepted)) => {
                last_contact = Instant::now();
                denied = false;
                let mut sessions = sessions.lock();
                sessions.reconnected();
                sessions.acknowledge(&batch, &accepted.untold);
            }
            Ok(Err(error)) => {
                tracing::debug!(%error, "failed to forward node heartbeats to the leader");
                if matches!(error, ReportError::Denied { .. }) {
                    denied = true;
                    sessions.lock().cut_off();
                }
                tokio::time::sleep(RETRY_DELAY).await;
            }
            Err(_elapsed) => tracing::debug!("timed out forwarding node heartbeats to the leader"),
        }
    }
}
