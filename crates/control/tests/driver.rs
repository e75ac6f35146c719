//! Tests of the driver, the async task that runs the control loops on the leader and proposes their transactions to the
//! store. The tests cover batching, throttling, concurrent writers, failed proposals and loss of leadership.
use async_trait::async_trait;
use control_drivers::reconcile::{self, DriverSettings};
use model::*;
use seams::{Clock, Tasks};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use store::*;
use tokio::time::{sleep, timeout};

struct TestClock {
    start: tokio::time::Instant,
    /// Reading the clock advances it by this many milliseconds, to simulate slow work.
    work_ms: AtomicU64,
    /// The total simulated work so far, in milliseconds.
    worked_ms: AtomicU64,
}

impl TestClock {
    fn new() -> Arc<TestClock> {
        Arc::new(TestClock { start: tokio::time::Instant::now(), work_ms: 0.into(), worked_ms: 0.into() })
    }
}

impl Clock for TestClock {
    fn unix_now(&self) -> Duration {
        let worked = self.worked_ms.fetch_add(self.work_ms.load(Ordering::Relaxed), Ordering::Relaxed);
        Duration::from_secs(1_000_000) + self.start.elapsed() + Duration::from_millis(worked)
    }
}

/// A store whose proposals can be made to fail.
struct FlakyStore {
    inner: LocalStore,
    proposals: AtomicU32,
    /// The errors to return for the next proposals, last element first. A proposal with an `Unknown` outcome is applied
    /// anyway, as can happen in production.
    script: Mutex<Vec<ProposeError>>,
    reads_to_reject: AtomicU32,
    /// The number of changes in the largest proposal so far.
    largest: AtomicU64,
    /// The number of calls to `local`, used to count the driver's reconcile passes.
    passes: AtomicU32,
}

impl FlakyStore {
    fn new() -> Arc<FlakyStore> {
        Arc::new(FlakyStore {
            inner: LocalStore::default(),
            proposals: AtomicU32::new(0),
            script: Mutex::new(Vec::new()),
            reads_to_reject: AtomicU32::new(0),
            largest: AtomicU64::new(0),
            passes: AtomicU32::new(0),
        })
    }
}

#[async_trait]
impl StoreClient for FlakyStore {
    fn local(&self) -> Snapshot {
        self.passes.fetch_add(1, Ordering::Relaxed);
        self.inner.local()
    }
    async fn current(&self) -> Result<Snapshot, ReadError> {
        let rejected = self.reads_to_reject.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |n| n.checked_sub(1));
        match rejected {
            Ok(_) => Err(ReadError::NoLeader { waited: Duration::ZERO }),
            Err(_) => self.inner.current().await,
        }
    }
    async fn propose(&self, transaction: Transaction) -> Result<u64, ProposeError> {
        sleep(Duration::from_millis(2)).await; // a typical quorum round trip
        self.proposals.fetch_add(1, Ordering::Relaxed);
        self.largest.fetch_max(transaction.changes.len() as u64, Ordering::Relaxed);
        let planned = self.script.lock().unwrap().pop();
        match planned {
            None => self.inner.propose(transaction).await,
            Some(error @ ProposeError::Unknown { .. }) => {
                let _applied_anyway = self.inner.propose(transaction).await;
                Err(error)
            }
            Some(error) => Err(error),
        }
    }
    fn changes(&self) -> Changes {
        self.inner.changes()
    }
}

struct Cluster {
    client: Arc<FlakyStore>,
    clock: Arc<TestClock>,
    tasks: Tasks,
}

impl Cluster {
    async fn start(nodes: usize) -> Cluster {
        let client = FlakyStore::new();
        for i in 0..nodes {
            let node = Node { id: testing::id(i as u64), ..testing::node("h1") };
            client.inner.propose(Transaction::new(Timestamp(1)).create(node).clone()).await.unwrap();
        }
        let cluster = Cluster { client, clock: TestClock::new(), tasks: Tasks::new() };
        cluster.start_driver();
        cluster
    }

    fn start_driver(&self) {
        self.tasks.spawn("driver", reconcile::run(self.client.clone(), self.clock.clone(), DriverSettings::default()));
    }

    async fn create(&self, name: &str, replicas: u64) -> ServiceId {
        let mut service = testing::service(name);
        service.spec.mode = Mode::Replicated { replicas };
        let id = service.id.clone();
        let mut transaction = Transaction::new(Timestamp(1));
        transaction.create(service);
        self.client.inner.propose(transaction).await.unwrap();
        id
    }

    fn assigned(&self, id: &ServiceId) -> usize {
        let snapshot = self.client.local();
        snapshot.tasks_of_service(id).filter(|t| t.is_active() && t.node_id.is_some()).count()
    }

    async fn until(&self, what: &str, mut f: impl FnMut(&Cluster) -> bool) {
        let mut changes = self.client.changes();
        let reached = timeout(Duration::from_secs(60), async {
            while !f(self) {
                changes.next().await;
            }
        });
        assert!(reached.await.is_ok(), "timed out waiting for {what}");
    }

    fn fail_next(&self, error: &ProposeError, times: usize) {
        self.client.script.lock().unwrap().extend(vec![error.clone(); times]);
    }
}

// Promise: loops-commit
#[tokio::test(start_paused = true)]
async fn new_service_is_assigned_in_one_proposal() {
    let cluster = Cluster::start(3).await;
    sleep(Duration::from_secs(1)).await;
    let start = tokio::time::Instant::now();
    let id = cluster.create("web", 100).await;
    cluster.until("100 assignments", |c| c.assigned(&id) == 100).await;
    assert!(start.elapsed() <= Duration::from_millis(5), "{:?}: one proposal", start.elapsed());
    sleep(Duration::from_secs(600)).await;
    assert_eq!(cluster.client.proposals.load(Ordering::Relaxed), 1, "no further proposals");
    assert!(cluster.tasks.shutdown(Duration::from_secs(1)).await);
}

// Promise: loops-rest
#[tokio::test(start_paused = true)]
async fn slow_idle_passes_are_throttled() {
    for (work_ms, passes) in [(0, 100..=101), (100, 3..=5), (60_000, 2..=3)] {
        let cluster = Cluster::start(3).await;
        let id = cluster.create("web", 100).await;
        cluster.until("100 assignments", |c| c.assigned(&id) == 100).await;
        cluster.clock.work_ms.store(work_ms, Ordering::Relaxed);
        cluster.client.passes.store(0, Ordering::Relaxed);
        for task in cluster.client.inner.local().tasks_of_service(&id) {
            let mut task = Task::clone(task);
            task.status.state = TaskState::Running;
            cluster.client.inner.propose(Transaction::new(Timestamp(1)).update(task).clone()).await.unwrap();
            sleep(Duration::from_millis(10)).await;
        }
        let pass_count = cluster.client.passes.load(Ordering::Relaxed);
        assert!(passes.contains(&pass_count), "{pass_count} passes of {work_ms} ms each in one second");
        let start = tokio::time::Instant::now();
        let other = cluster.create("other", 1).await;
        cluster.until("its assignment", |c| c.assigned(&other) == 1).await;
        assert!(start.elapsed() <= Duration::from_millis(5), "{:?}: a user's change is not throttled", start.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn repeated_conflicts_shrink_the_budget() {
    let cluster = Cluster::start(3).await;
    let changed = Conflict::Changed { id: testing::task().id.into(), expected: 1, actual: 2 };
    cluster.fail_next(&ProposeError::Conflict(changed), 6);
    let id = cluster.create("web", 500).await;
    cluster.until("the first assignments", |c| c.assigned(&id) > 0).await;
    assert!(cluster.assigned(&id) <= 125, "{}", cluster.assigned(&id));
    cluster.until("all assignments", |c| c.assigned(&id) == 500).await;
}

#[tokio::test(start_paused = true)]
async fn concurrent_services_share_commits() {
    let cluster = Cluster::start(3).await;
    let mut ids = Vec::new();
    for i in 0..50 {
        ids.push(cluster.create(&format!("s{i}"), 2).await);
    }
    cluster.until("all assigned", |c| ids.iter().all(|id| c.assigned(id) == 2)).await;
    assert!(cluster.client.proposals.load(Ordering::Relaxed) <= 3);
    assert_eq!(cluster.client.largest.load(Ordering::Relaxed), 100);
}

#[tokio::test(start_paused = true)]
async fn failed_proposals_retry_without_duplicates() {
    let conflict = ProposeError::Conflict(Conflict::Missing(ObjectId::Service("x".repeat(25).parse().unwrap())));
    let unknown = ProposeError::Unknown { reason: "the leader was lost".into() };
    let no_leader = ProposeError::NoLeader { waited: Duration::from_secs(10) };
    let too_large = ProposeError::TooLarge(TransactionTooLarge { changes: 1, bytes: 1 });
    for error in [conflict, unknown, no_leader, too_large] {
        let cluster = Cluster::start(3).await;
        sleep(Duration::from_secs(1)).await;
        cluster.fail_next(&error, 5);
        let id = cluster.create("web", 7).await;
        cluster.until("7 assignments", |c| c.assigned(&id) == 7).await;
        sleep(Duration::from_secs(60)).await;
        assert_eq!(cluster.client.local().tasks_of_service(&id).count(), 7, "{error}");
        assert!(cluster.client.script.lock().unwrap().is_empty(), "{error}");
        assert!(cluster.client.proposals.load(Ordering::Relaxed) < 12, "{error}: no busy loop");
    }
}

#[tokio::test(start_paused = true)]
async fn driver_catches_up_then_resumes_pending_work() {
    let cluster = Cluster::start(3).await;
    assert!(cluster.tasks.shutdown(Duration::from_secs(1)).await);
    let id = cluster.create("web", 4).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(cluster.assigned(&id), 0, "there is no leader");
    cluster.client.reads_to_reject.store(5, Ordering::Relaxed);
    let next = Cluster { client: cluster.client.clone(), clock: cluster.clock.clone(), tasks: Tasks::new() };
    next.start_driver();
    next.until("4 assignments", |c| c.assigned(&id) == 4).await;
}

// Promise: loops-stateless
#[tokio::test(start_paused = true)]
async fn concurrent_drivers_create_no_duplicates() {
    let cluster = Cluster::start(3).await;
    cluster.start_driver();
    let mut ids = Vec::new();
    for i in 0..20 {
        ids.push(cluster.create(&format!("s{i}"), 5).await);
    }
    cluster.until("all assigned", |c| ids.iter().all(|id| c.assigned(id) == 5)).await;
    sleep(Duration::from_secs(60)).await;
    assert_eq!(cluster.client.local().tasks().count(), 100);
    assert!(cluster.tasks.shutdown(Duration::from_secs(1)).await);
}

#[tokio::test(start_paused = true)]
async fn timer_fires_after_restart_delay() {
    let cluster = Cluster::start(1).await;
    let id = cluster.create("web", 1).await;
    cluster.until("an assignment", |c| c.assigned(&id) == 1).await;
    let mut task = cluster.client.local().tasks_of_service(&id).next().unwrap().as_ref().clone();
    task.status.state = TaskState::Failed;
    let failed = tokio::time::Instant::now();
    cluster.client.inner.propose(Transaction::new(Timestamp(1)).update(task).clone()).await.unwrap();
    let runs =
        |c: &Cluster| c.client.local().tasks_of_service(&id).any(|t| t.is_active() && t.desired == TaskState::Running);
    cluster.until("a restart", runs).await;
    let waited = failed.elapsed();
    assert!(waited >= Duration::from_secs(5) && waited < Duration::from_millis(5_200), "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn driver_stops_when_node_is_demoted() {
    let cluster = Cluster::start(1).await;
    cluster.fail_next(&ProposeError::NotManager, 1);
    let client = cluster.client.clone();
    cluster.create("web", 1).await;
    let end = reconcile::run(client, cluster.clock.clone(), DriverSettings::default());
    cluster.tasks.stop();
    cluster.fail_next(&ProposeError::NotManager, 1);
    assert!(timeout(Duration::from_secs(5), end).await.is_ok());
}

// Promise: S31
#[tokio::test(start_paused = true)]
async fn driver_stops_when_its_term_ends() {
    let cluster = Cluster::start(1).await;
    cluster.tasks.stop();
    for unknown_first in [false, true] {
        let end = reconcile::run(cluster.client.clone(), cluster.clock.clone(), DriverSettings::default());
        let before = cluster.client.local().index();
        cluster.fail_next(&ProposeError::Deposed { term: 3 }, 1);
        if unknown_first {
            // After an unknown outcome, the driver proposes an empty transaction as a barrier: once it commits, the
            // earlier proposal can no longer be applied. Here the barrier fails with `Deposed`, and the driver must
            // stop instead of retrying it.
            cluster.fail_next(&ProposeError::Unknown { reason: "the leadership was lost".into() }, 1);
        }
        cluster.create(if unknown_first { "a" } else { "b" }, 1).await;
        assert!(timeout(Duration::from_secs(5), end).await.is_ok(), "the driver keeps running after losing leadership");
        let applied = cluster.client.local().index() - before;
        assert_eq!(
            applied,
            if unknown_first { 2 } else { 1 },
            "only the service creation and any proposal with an unknown outcome are applied"
        );
    }
}
