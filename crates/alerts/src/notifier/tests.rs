//! Tests of the alert notifier's two loops, `run` and `watch_quorum`. The tests use virtual time. The store and the
//! webhook fail at random.

use super::*;
use diagnostics::alerts::DeliveryError;
use model::{Node, NodeState, testing};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use store::{Changes, LocalStore, ProposeError, ReadError};

/// The store, the clock and the webhook of a test.
struct Fixture {
    store: LocalStore,
    started: Instant,
    random: Mutex<u64>,
    has_quorum: AtomicBool,
    /// Set by each delivery attempt, and cleared by the next write to the store.
    is_unrecorded: AtomicBool,
    retry_at: Mutex<Instant>,
    received: Mutex<Vec<Alert>>,
    heartbeats: Mutex<usize>,
    rejects_writes: AtomicBool,
    rejects_alerts: AtomicBool,
}

impl Fixture {
    async fn new(seed: u64) -> Fixture {
        let (store, mut cluster, mut change) = (LocalStore::default(), testing::cluster(), Transaction::default());
        cluster.spec.labels.insert("swarmlite.alert.secret".into(), "hook".into());
        change.create(cluster).create(testing::node("h0")).create(testing::node("h1")).create(testing::node("h2"));
        store.propose(change).await.unwrap();
        Fixture {
            store,
            started: Instant::now(),
            random: Mutex::new(seed),
            has_quorum: true.into(),
            is_unrecorded: false.into(),
            retry_at: Mutex::new(Instant::now()),
            received: Mutex::default(),
            heartbeats: Mutex::default(),
            rejects_writes: false.into(),
            rejects_alerts: false.into(),
        }
    }

    /// Returns a pseudorandom number in `0..limit`.
    fn below(&self, limit: u64) -> u64 {
        let mut state = self.random.lock();
        *state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (*state >> 33) % limit
    }

    /// Runs the notifier as a new leader for `seconds`. The term is extended until the store has recorded the latest
    /// delivery, because the next leader would repeat an unrecorded delivery. The test can then treat any duplicate
    /// alert as a bug.
    async fn lead_for(&self, seconds: u64) {
        let term = async {
            sleep(Duration::from_secs(seconds)).await;
            while self.is_unrecorded.load(Relaxed) {
                sleep(WRITE_RETRY_DELAY).await;
            }
        };
        tokio::select! {
            biased;
            () = term => {}
            () = run(self, self, AlertInputs::default, self) => {}
        }
    }

    async fn add_monitor(&self, is_rehearsal: bool) {
        let (secret, mut change) = (testing::secret("monitor"), Transaction::default());
        let mut cluster = Cluster { is_rehearsal, ..Cluster::clone(self.local().cluster().unwrap()) };
        cluster.spec.labels.insert("swarmlite.alert.heartbeat-secret".into(), "monitor".into());
        change.create(testing::payload(secret.payload_id(), &b"https://monitor.test/ping\n"[..])).create(secret);
        change.update(cluster);
        self.store.propose(change).await.unwrap();
    }

    async fn toggle_node(&self, name: &str) {
        let mut node = Node::clone(self.local().node(&testing::node(name).id).unwrap());
        node.status.state = if node.status.state == NodeState::Down { NodeState::Ready } else { NodeState::Down };
        let mut change = Transaction::new(now(self));
        change.update(node);
        self.store.propose(change).await.unwrap();
    }
}

impl Clock for Fixture {
    fn unix_now(&self) -> Duration {
        self.started.elapsed()
    }
}

impl Sender for Fixture {
    async fn send(&self, _: &Webhook, _: &str, alerts: &[Alert]) -> Result<(), DeliveryError> {
        assert!(Instant::now() >= *self.retry_at.lock(), "Retry-After was ignored");
        if self.below(3) == 0 || self.rejects_alerts.load(Relaxed) {
            let wait = Duration::from_secs(self.below(60));
            *self.retry_at.lock() = Instant::now() + wait;
            self.is_unrecorded.store(true, Relaxed);
            return Err(DeliveryError { reason: "busy".into(), retry_after: Some(wait) });
        }
        self.received.lock().extend(alerts.iter().filter(|alert| !alert.is_delivered).cloned());
        self.is_unrecorded.store(true, Relaxed);
        Ok(())
    }

    async fn send_heartbeat(&self, url: &str) -> Result<(), String> {
        assert_eq!(url, "https://monitor.test/ping");
        *self.heartbeats.lock() += 1;
        Ok(())
    }
}

#[async_trait::async_trait]
impl StoreClient for Fixture {
    fn local(&self) -> Snapshot {
        self.store.local()
    }

    async fn current(&self) -> Result<Snapshot, ReadError> {
        if !self.has_quorum.load(Relaxed) {
            // Simulate an overloaded manager, which takes a long time to report that there is no leader.
            sleep(Duration::from_secs(600)).await;
        }
        self.has_quorum.load(Relaxed).then(|| self.local()).ok_or(ReadError::NoLeader { waited: Duration::ZERO })
    }

    async fn propose(&self, transaction: Transaction) -> Result<u64, ProposeError> {
        let unknown = Err(ProposeError::Unknown { reason: "timeout".into() });
        if self.below(3) == 0 || self.rejects_writes.load(Relaxed) {
            return unknown;
        }
        let index = self.store.propose(transaction).await?;
        self.is_unrecorded.store(false, Relaxed);
        if self.below(3) == 0 { unknown } else { Ok(index) }
    }

    fn changes(&self) -> Changes {
        self.store.changes()
    }
}

// Promise: alert-delivery
#[tokio::test(start_paused = true)]
async fn leader_changes_and_failures_neither_repeat_nor_lose_alerts() {
    for seed in 0..10 {
        let fixture = Fixture::new(seed).await;
        let (mut down, mut long_outages) = (BTreeSet::new(), BTreeSet::new());
        for _ in 0..30 {
            let (name, seconds) = (format!("h{}", fixture.below(3)), fixture.below(150));
            fixture.toggle_node(&name).await;
            down = &down ^ &BTreeSet::from([name]);
            fixture.lead_for(seconds).await;
            long_outages.extend(down.iter().filter(|_| seconds > 100).cloned());
        }
        fixture.lead_for(1800).await;
        let (mut seen, mut firing) = (BTreeSet::new(), BTreeSet::new());
        for alert in fixture.received.lock().iter() {
            let name = alert.key.subject.clone();
            assert!(seen.insert((name.clone(), alert.since, alert.resolved_at)), "seed {seed} repeats {alert:?}");
            long_outages.remove(&name);
            firing.remove(&name);
            firing.extend(alert.resolved_at.is_none().then_some(name));
        }
        assert_eq!((firing, long_outages), (down, BTreeSet::new()), "seed {seed}");
        let index = fixture.local().index();
        fixture.lead_for(200).await;
        assert_eq!(fixture.local().index(), index, "seed {seed} writes while idle");
    }
}

#[tokio::test(start_paused = true)]
async fn lasting_loss_of_quorum_is_reported_once() {
    let (fixture, id) = (Fixture::new(1).await, testing::node("h1").id);
    let scenario = async {
        for (has_quorum, seconds, messages) in [(false, 30, 0), (true, 100, 0), (false, 900, 1), (true, 900, 2)] {
            fixture.has_quorum.store(has_quorum, Relaxed);
            sleep(Duration::from_secs(seconds)).await;
            assert_eq!(fixture.received.lock().len(), messages);
        }
    };
    tokio::select! {
        biased;
        () = scenario => {}
        () = watch_quorum(&fixture, &fixture, &id, &fixture) => {}
    }
    let received = fixture.received.lock();
    assert_eq!(received[0].key, AlertKind::QuorumLost.key("h1"));
    assert!(received[0].resolved_at.is_none() && received[1].resolved_at.is_some());
}

// Promise: alert-heartbeat
#[tokio::test(start_paused = true)]
async fn heartbeats_stop_while_alerts_could_not_be_sent() {
    let fixture = Fixture::new(1).await;
    fixture.add_monitor(false).await;
    // Waits until a change has taken effect, and then counts the heartbeats of ten minutes.
    let count = async || {
        sleep(Duration::from_secs(900)).await;
        *fixture.heartbeats.lock() = 0;
        sleep(Duration::from_secs(600)).await;
        *fixture.heartbeats.lock()
    };
    let scenario = async {
        assert_eq!(count().await, 10);
        let faults = [(&fixture.has_quorum, "h0"), (&fixture.rejects_writes, "h1"), (&fixture.rejects_alerts, "h2")];
        for (switch, node) in faults {
            switch.fetch_not(Relaxed);
            fixture.toggle_node(node).await;
            assert_eq!(count().await, 0, "{node}");
            switch.fetch_not(Relaxed);
            assert_eq!(count().await, 10, "{node}");
        }
    };
    tokio::select! {
        biased;
        () = scenario => {}
        () = run(&fixture, &fixture, AlertInputs::default, &fixture) => {}
    }
}

#[tokio::test(start_paused = true)]
async fn rehearsal_raises_alerts_but_sends_nothing() {
    for is_rehearsal in [false, true] {
        let fixture = Fixture::new(1).await;
        fixture.add_monitor(is_rehearsal).await;
        fixture.toggle_node("h1").await;
        fixture.lead_for(900).await;
        assert!(!fixture.local().cluster().unwrap().alerts.alerts.is_empty());
        let of_leader = fixture.received.lock().len();
        fixture.has_quorum.store(false, Relaxed);
        let own_id = testing::node("h0").id;
        timeout(Duration::from_secs(900), watch_quorum(&fixture, &fixture, &own_id, &fixture)).await.unwrap_err();
        let counts = [of_leader, fixture.received.lock().len() - of_leader, *fixture.heartbeats.lock()];
        assert_eq!(counts.map(|count| count == 0), [is_rehearsal; 3]);
    }
}
