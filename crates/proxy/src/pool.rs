//! Balances requests across the backends of a route. If no backend accepts connections, a request waits and retries.

use crate::backend::Backend;
use crate::metrics::{Meter, MeterSubject, Metrics, WaitingRequest};
use crate::sticky::{self, Session};
use model::{NodeId, ServiceId, TaskId};
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::time::Instant;

/// How long a request waits for a task that is ready and accepts connections. The service's only task may be in the
/// middle of a replacement, and many applications need seconds until they listen.
const BACKEND_WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// The least time that a request waits if the service's last task is still stopping.
const DRAIN_WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long requests wait for the container of a service's last task to exit. It covers the task's open requests and a
/// stop grace period of one minute. It counts from when the task stopped being ready, because such a task may also keep
/// running. The replacement then gets `BACKEND_WAIT_TIMEOUT`, so no request waits longer than 90 s.
const EXIT_WAIT_TIMEOUT: Duration = Duration::from_secs(80);
/// How often a waiting request checks whether that container has exited. An exit does not create a routing snapshot.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Replaces `BACKEND_WAIT_TIMEOUT` for a service that scales to zero. Such a service may need to create a task first.
const WAKE_TIMEOUT: Duration = Duration::from_secs(60);
/// The number of requests that may wait for one service that scales to zero.
const MAX_WAKING_REQUESTS: u64 = 1000;
/// The bounds of the delay between a request's connection attempts. Each waiting request retries independently. To
/// reduce the total retry rate, a request uses a longer delay if many others are already waiting.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(20);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A service's most recent ready tasks.
#[derive(Clone, Default)]
pub(crate) struct LastTasks {
    /// Their addresses. Each is removed when its container exits.
    pub(crate) addresses: Arc<Mutex<Vec<IpAddr>>>,
    /// Since when the service has had no ready task.
    pub(crate) unready_since: Option<Instant>,
}

/// The backends to which a route sends its requests.
#[derive(Clone, Default)]
pub(crate) struct BackendPool {
    /// The service's name.
    pub(crate) service: String,
    /// The service to scale up from zero when a request is waiting. If several services share the route, this is the
    /// first of them that can scale to zero.
    pub(crate) service_id: Option<ServiceId>,
    pub(crate) members: Vec<PoolMember>,
    /// The percentage of requests for the canary tasks. `None` if no member is a canary.
    pub(crate) canary_percent: Option<u8>,
    /// Whether the service scales to zero.
    pub(crate) can_sleep: bool,
    pub(crate) last_tasks: LastTasks,
}

/// A backend, with the request metrics and canary status of its task.
#[derive(Clone)]
pub(crate) struct PoolMember {
    pub(crate) backend: Arc<Backend>,
    pub(crate) meter: Option<Arc<Meter>>,
    pub(crate) is_canary: bool,
    /// The IDs of the service and the task. `None` if the configuration has no details of the service.
    ids: Option<(ServiceId, TaskId)>,
    /// The task's node, if the daemon sent it.
    node: Option<NodeId>,
    /// The task's keyed ID for sticky-session cookies, computed on first use.
    keyed_id: OnceLock<Option<String>>,
}

/// The members of a pool that a request has not tried yet. See [`BackendPool::candidates`] for their order.
#[derive(Clone)]
pub(crate) struct Candidates<'a> {
    remaining: Vec<&'a PoolMember>,
    /// The ID of the backend to which the client has an authenticated connection.
    pinned: Option<usize>,
    /// The ID of the sticky session's backend.
    sticky: Option<usize>,
    wants_canary: bool,
    prefers_local: bool,
    /// The nodes of the tasks that did not answer this request in time.
    avoided_nodes: BTreeSet<NodeId>,
}

/// The state of a request that no backend has accepted yet.
pub(crate) struct BackendWait<'a> {
    since: Instant,
    deadline: Instant,
    /// Whether the pool was draining at the previous attempt.
    was_draining: bool,
    waiting: Option<WaitingRequest<'a>>,
}

/// Returns a pseudorandom number below 100, using SplitMix64. A plain counter could align with a periodic request
/// pattern and bias the choice of canaries.
pub(crate) fn next_percentile() -> u8 {
    static STATE: AtomicU64 = AtomicU64::new(0);
    let mut bits = STATE.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    ((bits ^ (bits >> 31)) % 100) as u8
}

// === impl PoolMember ===

impl PoolMember {
    pub(crate) fn new(
        backend: Arc<Backend>,
        ids: Option<(ServiceId, TaskId)>,
        node: Option<NodeId>,
        is_canary: bool,
    ) -> PoolMember {
        let meter = ids.clone().map(|(service, task)| Arc::new(Meter::new(service, MeterSubject::Task(task))));
        PoolMember { backend, meter, is_canary, ids, node, keyed_id: OnceLock::new() }
    }

    /// Returns the cookie value that leads the session to this task.
    pub(crate) fn cookie_value(&self, session: Session<'_>) -> Option<String> {
        Some(format!("{}-{}", self.keyed_id()?, session.percentile?))
    }

    fn keyed_id(&self) -> Option<&str> {
        let id = || self.ids.as_ref().map(|(service, task)| sticky::keyed_id(service, task, self.backend.address));
        self.keyed_id.get_or_init(id).as_deref()
    }
}

// === impl BackendPool ===

impl BackendPool {
    /// Returns the members in the order in which one request tries them, starting with the member at index `pinned`,
    /// if given.
    ///
    /// Among the other members, the task of the sticky session comes first, and then the backend with the fewest
    /// requests in flight. Ties go to a local backend, then to the least recently used one.
    ///
    /// During a canary deployment, `canary_percent` of the requests try the canaries first, and the rest try the other
    /// tasks first. Sessions and load decide the order only within each group. If load alone decided, a broken task
    /// that returns errors immediately would always look idle and attract more requests. Locality is ignored during the
    /// deployment, so that remote canaries get requests too.
    ///
    /// Silent tasks come last, regardless of all that. A task with a recent overdue connection attempt comes last
    /// within its group, but keeps its sessions.
    pub(crate) fn candidates(&self, pinned: Option<usize>, session: Session<'_>) -> Candidates<'_> {
        let sticky = session.task.and_then(|id| self.members.iter().find(|member| member.keyed_id() == Some(id)));
        let wants_canary =
            self.canary_percent.is_some_and(|percent| session.percentile.unwrap_or_else(next_percentile) < percent);
        Candidates {
            remaining: self.members.iter().collect(),
            pinned: pinned.and_then(|at| self.members.get(at)).map(|member| member.backend.id),
            sticky: sticky.map(|member| member.backend.id),
            wants_canary,
            prefers_local: self.canary_percent.is_none(),
            avoided_nodes: BTreeSet::new(),
        }
    }

    /// Returns true if the service has no ready task, but the container of a former one is still running.
    pub(crate) fn is_draining(&self) -> bool {
        self.members.is_empty() && !self.last_tasks.addresses.lock().is_empty()
    }

    /// Adds the backends of a service that shares the route. The new `canary_percent` is the average of the two pools'
    /// percentages, weighted by their numbers of tasks.
    pub(crate) fn merge(&mut self, other: &BackendPool) {
        let weight = |pool: &BackendPool| usize::from(pool.canary_percent.unwrap_or(0)) * pool.members.len();
        let percent = (weight(self) + weight(other)).div_ceil((self.members.len() + other.members.len()).max(1));
        self.canary_percent = self.canary_percent.or(other.canary_percent).and(u8::try_from(percent).ok());
        self.members.extend(other.members.iter().cloned());
        if other.can_sleep && !self.can_sleep {
            (self.service_id, self.can_sleep) = (other.service_id.clone(), true);
        }
    }
}

// === impl Candidates ===

impl Candidates<'_> {
    /// Removes a task that does not answer, and moves the other tasks of its node to the end.
    pub(crate) fn instead_of(mut self, task: &PoolMember) -> Self {
        self.remaining.retain(|member| member.backend.id != task.backend.id);
        self.avoided_nodes.extend(task.node.clone());
        self
    }

    /// Like [`Candidates::instead_of`], but keeps only the tasks that serve the request as well as `task` does. Those
    /// are the tasks of its canary group, or none if the client is bound to it. Suspects are left out, because
    /// additional connections and TLS handshakes would only add to the load of an overloaded service.
    pub(crate) fn equivalent_to(mut self, task: &PoolMember) -> Self {
        let is_bound = [self.pinned, self.sticky].contains(&Some(task.backend.id));
        self.remaining.retain(|member| {
            !is_bound && member.is_canary == task.is_canary && !member.backend.reachability.is_suspect()
        });
        self.instead_of(task)
    }
}

impl<'a> Iterator for Candidates<'a> {
    type Item = &'a PoolMember;

    fn next(&mut self) -> Option<&'a PoolMember> {
        let rank = |at: &usize| {
            let PoolMember { backend, is_canary, node, .. } = self.remaining[*at];
            let is_avoided = node.as_ref().is_some_and(|node| self.avoided_nodes.contains(node));
            (
                backend.reachability.is_silent() || is_avoided,
                self.pinned != Some(backend.id),
                *is_canary != self.wants_canary,
                self.sticky != Some(backend.id),
                backend.reachability.is_suspect(),
                backend.in_flight(),
                Reverse(backend.is_local && self.prefers_local),
                backend.last_used(),
            )
        };
        let at = (0..self.remaining.len()).min_by_key(rank)?;
        Some(self.remaining.swap_remove(at))
    }
}

// === impl BackendWait ===

impl<'a> BackendWait<'a> {
    pub(crate) fn begin() -> BackendWait<'a> {
        let since = Instant::now();
        BackendWait { since, deadline: since + BACKEND_WAIT_TIMEOUT, was_draining: false, waiting: None }
    }

    /// Returns true if a failed connection counts as an error of the task. Only a request's first attempt on each task
    /// counts. Failures do not count while the task is so new that it may not be listening yet.
    pub(crate) fn is_task_error(&self, task: &PoolMember) -> bool {
        self.waiting.is_none() && task.backend.added_at.elapsed() >= BACKEND_WAIT_TIMEOUT
    }

    /// Counts the request as waiting, and returns the time of its next attempt. Returns `None` if the request has
    /// waited too long, or if too many requests are already waiting for a service that scales to zero.
    pub(crate) fn next_attempt(&mut self, pool: &BackendPool, metrics: &'a Metrics) -> Option<Instant> {
        let waiting = self.waiting.get_or_insert_with(|| metrics.wait(pool.service_id.clone()));
        let (now, is_draining) = (Instant::now(), pool.is_draining());
        if is_draining || self.was_draining {
            let end = if is_draining {
                pool.last_tasks.unready_since.unwrap_or(self.since) + EXIT_WAIT_TIMEOUT
            } else {
                now + BACKEND_WAIT_TIMEOUT
            };
            let latest = self.since + EXIT_WAIT_TIMEOUT + BACKEND_WAIT_TIMEOUT;
            self.deadline = end.clamp(self.since + DRAIN_WAIT_TIMEOUT, latest);
        }
        self.was_draining = is_draining;
        let deadline = if pool.can_sleep { self.deadline.max(self.since + WAKE_TIMEOUT) } else { self.deadline };
        if now >= deadline || (pool.can_sleep && waiting.position >= MAX_WAKING_REQUESTS) {
            return None;
        }
        if pool.members.is_empty() && !pool.can_sleep {
            return Some(if is_draining { deadline.min(now + EXIT_POLL_INTERVAL) } else { deadline });
        }
        Some(now + Duration::from_millis(waiting.position).clamp(MIN_RETRY_DELAY, MAX_RETRY_DELAY))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[test]
    fn idle_local_canary_gets_only_its_share() {
        let members = [false, true].map(|is_canary| {
            let backend = Arc::new(Backend::new(([127, 0, 0, 1], 80).into(), is_canary));
            PoolMember::new(backend, None, None, is_canary)
        });
        let _busy = members[0].backend.track_request();
        for (percent, expected) in [(0, 0..=0), (10, 850..=1150), (100, 10_000..=10_000)] {
            let pool = BackendPool { members: members.to_vec(), canary_percent: Some(percent), ..Default::default() };
            let count =
                (0..10_000).filter(|_| pool.candidates(None, Session::default()).next().unwrap().is_canary).count();
            assert!(expected.contains(&count), "{percent}%: {count}");
            assert_eq!(pool.candidates(None, Session::default()).count(), 2, "the other group is the fallback");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wait_for_the_replacement_counts_from_the_exit() {
        // All times are seconds since the last task stopped being ready.
        for (arrival, exit, expected) in
            [(0, 1, 20), (0, 20, 30), (5, 70, 80), (0, 80, 90), (0, 999, 80), (200, 999, 220), (200, 215, 225)]
        {
            let (metrics, mut pool, began) = (Metrics::new(), BackendPool::default(), Instant::now());
            pool.last_tasks.addresses.lock().push(IpAddr::from([10, 0, 0, 2]));
            pool.last_tasks.unready_since = Some(began);
            advance(Duration::from_secs(arrival)).await;
            let mut wait = BackendWait::begin();
            while let Some(retry_at) = wait.next_attempt(&pool, &metrics) {
                advance(retry_at - Instant::now()).await;
                pool.last_tasks.addresses.lock().retain(|_| began.elapsed().as_secs() < exit);
            }
            assert_eq!(began.elapsed().as_secs(), expected, "arrival {arrival}, exit {exit}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn waking_is_bounded_in_number_and_time() {
        let (metrics, pool) = (Metrics::new(), BackendPool { can_sleep: true, ..BackendPool::default() });
        let mut waits: Vec<_> = (0..MAX_WAKING_REQUESTS).map(|_| BackendWait::begin()).collect();
        assert!(waits.iter_mut().all(|wait| wait.next_attempt(&pool, &metrics).is_some()));
        assert_eq!(BackendWait::begin().next_attempt(&pool, &metrics), None);
        waits.pop();
        assert!(BackendWait::begin().next_attempt(&pool, &metrics).is_some());
        advance(Duration::from_secs(59)).await;
        assert!(waits[0].next_attempt(&pool, &metrics).is_some());
        advance(Duration::from_secs(1)).await;
        assert_eq!(waits[0].next_attempt(&pool, &metrics), None);
    }
}
