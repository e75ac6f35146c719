//! Creates the audit log's entries, and stores those that no transaction of the request carries: commands in containers,
//! changes in the engine, and rejections.

use crate::swarm::Swarm;
use crate::transport::caller::Caller;
use features::audit::Subject;
use model::{AuditEntry, AuditSection, PackedAuditEntry, Timestamp};
use parking_lot::Mutex;
use seams::Tasks;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use store::{ProposeError, Transaction};
use tokio::sync::mpsc;

/// The number of entries that wait for a leader. Further ones reach only the daemon's log.
const QUEUE_MAX: usize = 1000;
/// The maximum number of entries in one transaction.
const BATCH_MAX: usize = 100;
/// The pause after a failed attempt to store entries.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The number of rejections that are recorded for each user in [`REJECTION_PERIOD`].
const REJECTIONS_MAX: u64 = 10;
const REJECTION_PERIOD: Duration = Duration::from_secs(60);
/// How long the repetitions of a frequent request are left out.
const REPEAT_PERIOD: Duration = Duration::from_secs(600);
/// The number of frequent requests that are remembered. Further ones are recorded every time.
const REPEATS_MAX: usize = 1000;

/// The audit log's view of one request. Its handler adds what it learns.
#[derive(Debug, Default)]
pub(crate) struct RequestAudit {
    /// The request, such as `service update`.
    pub(crate) action: String,
    /// The object of the request. It starts as the name in the path.
    pub(crate) subject: Subject,
    /// Whether the request ended in a transaction, or needed none.
    pub(crate) is_committed: bool,
    /// Whether a transaction of the request may still commit.
    pub(crate) is_unknown: bool,
    /// Whether the request's outcome has been considered for the log.
    pub(crate) is_finished: bool,
}

/// Stores entries in the background. Clones share the queue and the rate limit.
#[derive(Clone)]
pub(crate) struct AuditQueue {
    entries: mpsc::Sender<PackedAuditEntry>,
    rejections: Arc<Mutex<RejectionLimit>>,
    repeats: Arc<Mutex<RecentRequests>>,
}

/// The time at which each frequent request was last recorded, by its user, origin, action, object and detail.
#[derive(Default)]
struct RecentRequests(BTreeMap<[String; 5], Timestamp>);

/// The recent rejections of each user.
#[derive(Default)]
struct RejectionLimit(BTreeMap<String, UserRejections>);

#[derive(Default)]
struct UserRejections {
    period_start: Timestamp,
    recorded: u64,
    omitted: u64,
}

/// Returns an entry of the section for changes.
pub(crate) fn entry(caller: &Caller, node: String, action: &str, subject: Subject, at: Timestamp) -> AuditEntry {
    let from = caller.address.map_or_else(|| caller.credential.to_string(), |ip| format!("{} {ip}", caller.credential));
    let Subject { object, stack, detail } = subject;
    let (user, action) = (caller.name.clone(), action.to_owned());
    AuditEntry { at, user, from, node, action, object, stack, detail, ..AuditEntry::default() }
}

// === impl AuditQueue ===

impl AuditQueue {
    pub(crate) fn start(swarm: Arc<dyn Swarm>, tasks: &Tasks) -> AuditQueue {
        let (entries, mut waiting) = mpsc::channel(QUEUE_MAX);
        tasks.spawn("audit log", async move {
            let mut batch = Vec::new();
            while waiting.recv_many(&mut batch, BATCH_MAX).await > 0 {
                store(&*swarm, std::mem::take(&mut batch)).await;
            }
        });
        AuditQueue { entries, rejections: Arc::default(), repeats: Arc::default() }
    }

    /// Queues an entry, unless an equal one was queued within [`REPEAT_PERIOD`].
    pub(crate) fn push_unless_repeated(&self, entry: AuditEntry) {
        if self.repeats.lock().admit(&entry) {
            self.push(entry);
        }
    }

    /// Queues an entry. The request does not wait for it, because operators must be able to work without a quorum.
    pub(crate) fn push(&self, mut entry: AuditEntry) {
        if entry.section == AuditSection::Rejections {
            let Some(omitted) = self.rejections.lock().admit(&entry.user, entry.at) else { return };
            entry.omitted = omitted;
        }
        if let Err(unsent) = self.entries.try_send(entry.pack()) {
            log(&unsent.into_inner());
        }
    }
}

/// Stores entries, waiting for a leader if necessary. After an unknown outcome, they may be stored twice.
async fn store(swarm: &dyn Swarm, audit: Vec<PackedAuditEntry>) {
    let transaction = Transaction {
        at: audit.last().map(|entry| entry.unpack().at).unwrap_or_default(),
        audit,
        ..Default::default()
    };
    let mut is_logged = false;
    loop {
        let outcome = match swarm.store() {
            Ok(store) => store.propose(transaction.clone()).await,
            Err(_) => Err(ProposeError::NotManager),
        };
        let Err(error) = outcome else { return };
        if !std::mem::replace(&mut is_logged, true) {
            transaction.audit.iter().for_each(log);
        }
        if !matches!(error, ProposeError::NoLeader { .. } | ProposeError::Unknown { .. }) {
            return;
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Writes an entry that is not in the replicated log to the daemon's log.
fn log(entry: &PackedAuditEntry) {
    let entry = entry.unpack();
    let AuditEntry { user, from, action, object, .. } = &entry;
    tracing::info!(user, from, action, object, result = entry.result(), "audit: this node cannot store the entry now");
}

// === impl RecentRequests ===

impl RecentRequests {
    /// Returns whether the entry must be recorded.
    fn admit(&mut self, entry: &AuditEntry) -> bool {
        self.0.retain(|_, at| *at <= entry.at && entry.at.since(*at) < REPEAT_PERIOD);
        let key = [&entry.user, &entry.from, &entry.action, &entry.object, &entry.detail].map(String::clone);
        let is_new = !self.0.contains_key(&key);
        if is_new && self.0.len() < REPEATS_MAX {
            self.0.insert(key, entry.at);
        }
        is_new
    }
}

// === impl RejectionLimit ===

impl RejectionLimit {
    /// Counts a rejection. If it may be recorded, returns the number of those that were left out before it. The map is
    /// bounded by the accounts, certificates and logins that exist.
    fn admit(&mut self, user: &str, now: Timestamp) -> Option<u64> {
        let user = self.0.entry(user.to_owned()).or_default();
        if now < user.period_start || now.since(user.period_start) >= REJECTION_PERIOD {
            (user.period_start, user.recorded) = (now, 0);
        }
        if user.recorded == REJECTIONS_MAX {
            user.omitted += 1;
            return None;
        }
        user.recorded += 1;
        Some(std::mem::take(&mut user.omitted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_request_is_recorded_once_in_a_period() {
        let mut recent = RecentRequests::default();
        let mut admit = |user: &str, seconds: u64| {
            let at = Timestamp(0).plus(Duration::from_secs(seconds));
            recent.admit(&AuditEntry { at, user: user.to_owned(), ..AuditEntry::default() })
        };
        assert_eq!([admit("ci", 0), admit("ci", 599), admit("ann", 599), admit("ci", 600)], [true, false, true, true]);
    }

    #[test]
    fn rejections_are_limited_for_each_user_and_counted() {
        let (mut limit, start) = (RejectionLimit::default(), Timestamp(0).plus(REJECTION_PERIOD));
        assert_eq!((0..25).filter_map(|_| limit.admit("ci", start)).collect::<Vec<_>>(), [0; 10]);
        assert_eq!(limit.admit("ann", start), Some(0));
        let later = start.plus(REJECTION_PERIOD);
        assert_eq!((limit.admit("ci", later), limit.admit("ci", later)), (Some(15), Some(0)));
    }
}
