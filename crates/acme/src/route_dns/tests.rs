//! Tests of the driver with an in-memory provider, in simulated time.

use super::*;
use features::route_dns::PUBLIC_ADDR_LABEL;
use model::{Node, NodeState, PublishedName, testing};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use store::{Changes, LocalStore, ReadError};
use tokio::time::Instant;

const NAME: &str = "edge.example.org";
/// A name whose requests never complete.
const HANGING: &str = "a.example.org";

#[derive(Default)]
struct Zone {
    records: BTreeSet<IpAddr>,
    is_read_only: bool,
    requested_changes: usize,
    clients: usize,
    reads: usize,
    zone_lookups: usize,
}

#[derive(Clone, Default)]
struct SharedZone(Arc<parking_lot::Mutex<Zone>>);

/// A store that can lose its quorum.
#[derive(Default)]
struct TestStore {
    inner: LocalStore,
    is_isolated: AtomicBool,
}

struct PausedClock(Instant);

impl Provider for SharedZone {
    fn open<'a>(&'a self, _: &'a Snapshot, name: &'a str) -> BoxFuture<'a, Result<Box<dyn Records>, String>> {
        Box::pin(async move {
            if name == HANGING {
                std::future::pending::<()>().await;
            }
            self.0.lock().clients += 1;
            let records: Box<dyn Records> = Box::new(self.clone());
            Ok(records)
        })
    }
}

impl Records for SharedZone {
    fn read(&self) -> BoxFuture<'_, Result<BTreeSet<IpAddr>, String>> {
        self.0.lock().reads += 1;
        Box::pin(std::future::ready(Ok(self.0.lock().records.clone())))
    }

    /// Never completes, like a lookup without a reachable resolver.
    fn refresh_zone(&mut self) -> BoxFuture<'_, ()> {
        self.0.lock().zone_lookups += 1;
        Box::pin(std::future::pending::<()>())
    }

    fn change<'a>(&'a self, change: &'a RecordChange) -> BoxFuture<'a, Result<(), String>> {
        let mut zone = self.0.lock();
        zone.requested_changes += 1;
        if zone.is_read_only {
            return Box::pin(std::future::ready(Err(format!("request {} was denied", zone.requested_changes))));
        }
        zone.records.extend(change.keep.iter().copied());
        zone.records.retain(|address| !change.remove.contains(address));
        Box::pin(std::future::ready(Ok(())))
    }
}

#[async_trait::async_trait]
impl StoreClient for TestStore {
    fn local(&self) -> Snapshot {
        self.inner.local()
    }

    async fn current(&self) -> Result<Snapshot, ReadError> {
        if self.is_isolated.load(Ordering::Relaxed) {
            return Err(ReadError::NoLeader { waited: Duration::ZERO });
        }
        self.inner.current().await
    }

    async fn propose(&self, transaction: Transaction) -> Result<u64, ProposeError> {
        if self.is_isolated.load(Ordering::Relaxed) {
            return Err(ProposeError::NoLeader { waited: Duration::ZERO });
        }
        self.inner.propose(transaction).await
    }

    fn changes(&self) -> Changes {
        self.inner.changes()
    }
}

impl Clock for PausedClock {
    fn unix_now(&self) -> Duration {
        Duration::from_secs(1_700_000_000) + self.0.elapsed()
    }
}

impl TestStore {
    async fn mark_down(&self, number: u64) {
        let mut node = Node::clone(self.local().node(&testing::id(number)).unwrap());
        node.status.state = NodeState::Down;
        let mut transaction = Transaction::new(Timestamp(2));
        transaction.update(node);
        self.inner.propose(transaction).await.unwrap();
    }

    fn published(&self, name: &str) -> PublishedName {
        self.local().cluster().unwrap().route_dns.names[name].clone()
    }
}

fn addresses(numbers: &[u8]) -> BTreeSet<IpAddr> {
    numbers.iter().map(|number| IpAddr::from([203, 0, 113, *number])).collect()
}

async fn pass(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// Runs the driver for a swarm of three nodes, and calls `test` once their addresses are published.
async fn with_driver(test: impl AsyncFnOnce(&TestStore, &SharedZone)) {
    with_names([NAME.to_owned(), HANGING.to_owned()].into(), test).await;
}

/// Like [`with_driver`], for the given names. They all have the same records.
async fn with_names(names: BTreeSet<String>, test: impl AsyncFnOnce(&TestStore, &SharedZone)) {
    let (store, zone, clock) = (TestStore::default(), SharedZone::default(), PausedClock(Instant::now()));
    let (mut cluster, mut transaction) = (testing::cluster(), Transaction::new(Timestamp(1)));
    cluster.spec.policy.route_nodes = Some(Vec::new());
    cluster.spec.policy.route_dns = Some(RouteDnsPolicy { names, ttl: Duration::from_secs(60) });
    transaction.create(cluster);
    for number in 1..=3 {
        let mut node = Node { id: testing::id(number), ..testing::node(&format!("h{number}")) };
        node.spec.labels = BTreeMap::from([(PUBLIC_ADDR_LABEL.to_owned(), format!("203.0.113.{number}"))]);
        transaction.create(node);
    }
    store.propose(transaction).await.unwrap();
    let lost = BTreeSet::<NodeId>::new;
    let driver = Driver::new(&store, &clock, &zone, &lost);
    let scenario = async {
        pass(4).await;
        assert_eq!(zone.0.lock().records, addresses(&[1, 2, 3]));
        test(&store, &zone).await;
    };
    tokio::select! {
        biased;
        () = driver.run() => panic!("the driver stopped"),
        () = scenario => {}
    }
}

// Promise: dns-errors
#[tokio::test(start_paused = true)]
async fn hanging_name_does_not_delay_another() {
    with_driver(async |store: &TestStore, zone: &SharedZone| {
        store.mark_down(1).await;
        pass(1).await;
        assert_eq!(zone.0.lock().records, addresses(&[2, 3]));
        assert_eq!(store.published(NAME).addresses, addresses(&[2, 3]));
        sleep(PROVIDER_TIMEOUT).await;
        assert!(store.published(HANGING).failure.unwrap().1.contains("no response within 30s"));
        assert_eq!(store.published(NAME).failure, None);
    })
    .await;
}

// Promise: dns-errors
#[tokio::test(start_paused = true)]
async fn retries_back_off_and_write_nothing() {
    with_driver(async |store: &TestStore, zone: &SharedZone| {
        zone.0.lock().is_read_only = true;
        store.mark_down(1).await;
        pass(60).await;
        let (index, requests) = (store.local().index(), zone.0.lock().requested_changes);
        pass(300).await;
        assert_eq!(store.local().index(), index);
        assert_eq!(zone.0.lock().requested_changes - requests, 10);
        assert!(store.published(NAME).failure.unwrap().1.contains("was denied"));
        assert_eq!(zone.0.lock().clients, 1, "a new client would forget the provider's request to pause");
        assert!(zone.0.lock().zone_lookups > 0);
        zone.0.lock().is_read_only = false;
        pass(31).await;
        assert_eq!(zone.0.lock().records, addresses(&[2, 3]));
        assert_eq!(store.published(NAME).failure, None);
    })
    .await;
}

// Promise: dns-quorum
#[tokio::test(start_paused = true)]
async fn nothing_changes_without_a_quorum() {
    with_driver(async |store: &TestStore, zone: &SharedZone| {
        // Start a removal that fails, so that its intent is already stored when the quorum is lost.
        zone.0.lock().is_read_only = true;
        store.mark_down(1).await;
        pass(5).await;
        store.is_isolated.store(true, Ordering::Relaxed);
        zone.0.lock().is_read_only = false;
        let reads = zone.0.lock().reads;
        pass(120).await;
        assert_eq!(zone.0.lock().records, addresses(&[1, 2, 3]));
        assert!(zone.0.lock().reads - reads <= 10, "the retries must not exhaust the provider's rate limit");
        store.is_isolated.store(false, Ordering::Relaxed);
        pass(31).await;
        assert_eq!(zone.0.lock().records, addresses(&[2, 3]));
    })
    .await;
}

// Promise: dns-quorum
#[tokio::test(start_paused = true)]
async fn delayed_request_of_a_former_leader_is_undone() {
    with_driver(async |store: &TestStore, zone: &SharedZone| {
        store.mark_down(1).await;
        pass(3).await;
        zone.0.lock().records = addresses(&[1, 3]);
        pass(5).await;
        assert_eq!(zone.0.lock().records, addresses(&[2, 3]));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn many_names_are_rechecked_less_often() {
    let names = (0..20).map(|number| format!("n{number}.example.org")).collect();
    with_names(names, async |store: &TestStore, zone: &SharedZone| {
        let reads = zone.0.lock().reads;
        store.mark_down(1).await;
        pass(1).await;
        assert_eq!(zone.0.lock().records, addresses(&[2, 3]));
        pass(30).await;
        assert_eq!(zone.0.lock().reads - reads, 20);
        pass(15).await;
        assert_eq!(zone.0.lock().reads - reads, 40);
    })
    .await;
}
