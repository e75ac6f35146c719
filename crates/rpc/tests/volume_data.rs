//! Tests of the byte streams that carry a volume between two nodes through a manager, over real TLS and HTTP/2.

use crate::common::{MANAGER_ADDR, TestCluster, id};
use model::{DataChannel, Role, VolumeFailure};
use parking_lot::Mutex;
use seams::real::OsRand;
use seams::{BoxStream, DedicatedRuntime};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use swarmlite_rpc::volume_data::{DataRelay, TicketGuard, connect};
use swarmlite_rpc::{ServerLimits, volume_data_server};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout};
use tonic::service::Routes;
use tonic::service::interceptor::InterceptedService;

/// A manager that has issued a ticket (an access token) for a transfer from node `s` to node `r`.
struct Fixture {
    cluster: TestCluster,
    channel: DataChannel,
    guard: Option<TicketGuard>,
    /// The names of the threads on which the manager has served calls.
    threads: Arc<Mutex<BTreeSet<String>>>,
}

impl Fixture {
    async fn start(cluster: TestCluster) -> Fixture {
        let (relay, threads) = (DataRelay::default(), Arc::<Mutex<BTreeSet<String>>>::default());
        let guard = relay.issue(&id('s'), &id('r'), &OsRand);
        let seen = Arc::clone(&threads);
        let service = InterceptedService::new(volume_data_server(relay), move |request: tonic::Request<()>| {
            seen.lock().insert(std::thread::current().name().unwrap_or_default().to_owned());
            Ok(request)
        });
        let manager = cluster.member('m', Role::Manager);
        cluster.serve(MANAGER_ADDR, manager, Routes::new(service), ServerLimits::default()).await;
        let channel = DataChannel { manager: MANAGER_ADDR.parse().unwrap(), ticket: guard.ticket().to_owned() };
        Fixture { cluster, channel, guard: Some(guard), threads }
    }

    async fn connect(&self, node: char, role: Role) -> Result<BoxStream, VolumeFailure> {
        connect(&self.cluster.channels(Some(self.cluster.member(node, role))), &self.channel).await
    }

    async fn connect_both(&self) -> (BoxStream, BoxStream) {
        tokio::try_join!(self.connect('s', Role::Manager), self.connect('r', Role::Worker)).unwrap()
    }

    async fn connect_error(&self, node: char) -> String {
        let failure = self.connect(node, Role::Worker).await.err().expect("the connection fails");
        assert!(failure.retryable, "{failure}");
        failure.message
    }
}

fn pattern(length: usize) -> Vec<u8> {
    (0..251).collect::<Vec<u8>>().repeat(length / 251)
}

#[tokio::test(start_paused = true)]
async fn each_direction_closes_separately() {
    let fixture = Fixture::start(TestCluster::new()).await;
    let (mut sender, mut receiver) = fixture.connect_both().await;
    let (data, mut received, mut reply) = (pattern(1 << 20), Vec::new(), Vec::new());
    sender.write_all(&data).await.unwrap();
    sender.shutdown().await.unwrap();
    receiver.read_to_end(&mut received).await.unwrap();
    assert!(received == data);
    receiver.write_all(&data).await.unwrap();
    receiver.shutdown().await.unwrap();
    drop(receiver);
    sender.read_to_end(&mut reply).await.unwrap();
    assert!(reply == data, "the last bytes arrive after their stream was dropped");
}

#[tokio::test(start_paused = true)]
async fn stream_without_a_shutdown_delivers_its_bytes_and_then_an_error() {
    let fixture = Fixture::start(TestCluster::new()).await;
    let (mut sender, mut receiver) = fixture.connect_both().await;
    receiver.write_all(b"the disk is full").await.unwrap();
    drop(receiver);
    let chunk = pattern(1 << 16);
    while sender.write_all(&chunk).await.is_ok() {}
    let mut reply = Vec::new();
    let error = sender.read_to_end(&mut reply).await.unwrap_err();
    assert_eq!(reply, b"the disk is full");
    assert_eq!(error.to_string(), "the other node closed the data connection");
}

#[tokio::test(start_paused = true)]
async fn slow_reader_blocks_the_writer() {
    let fixture = Fixture::start(TestCluster::new()).await;
    let (mut sender, mut receiver) = fixture.connect_both().await;
    let (chunk, mut written) = (vec![7; 256 << 10], 0);
    // The clock advances only when all tasks are idle, so a timeout means that every buffer is full.
    while let Ok(length) = timeout(Duration::from_secs(120), sender.write(&chunk)).await {
        written += length.unwrap();
        assert!(written < 20 << 20, "{written} bytes are buffered");
    }
    let mut received = Vec::new();
    tokio::try_join!(sender.shutdown(), receiver.read_to_end(&mut received)).unwrap();
    assert_eq!(received.len(), written);
}

#[tokio::test(start_paused = true)]
async fn ticket_works_once_and_only_for_its_nodes() {
    let fixture = Fixture::start(TestCluster::new()).await;
    assert!(fixture.connect_error('x').await.contains("is for another node"));
    let (mut sender, mut receiver) = fixture.connect_both().await;
    for node in ['s', 'r'] {
        assert!(fixture.connect_error(node).await.contains("was already used"));
    }
    sender.write_u8(7).await.unwrap();
    assert_eq!(receiver.read_u8().await.unwrap(), 7, "the rejected calls do not affect the transfer");
}

#[tokio::test(start_paused = true)]
async fn revoking_the_ticket_aborts_the_transfer() {
    let mut fixture = Fixture::start(TestCluster::new()).await;
    let streams = fixture.connect_both().await;
    fixture.guard = None;
    for mut stream in [streams.0, streams.1] {
        let error = stream.read_u8().await.unwrap_err();
        assert!(error.to_string().contains("the leader canceled the transfer"), "{error}");
    }

    let mut unused = Fixture::start(TestCluster::new()).await;
    unused.guard = None;
    assert!(unused.connect_error('s').await.contains("access token expired"));
}

#[tokio::test(start_paused = true)]
async fn missing_peer_times_out() {
    let fixture = Fixture::start(TestCluster::new()).await;
    assert!(fixture.connect_error('s').await.contains("the other node did not connect within 20 s"));
}

#[tokio::test(start_paused = true)]
async fn partition_ends_the_transfer() {
    let fixture = Fixture::start(TestCluster::new()).await;
    let (_sender, mut receiver) = fixture.connect_both().await;
    let began = Instant::now();
    fixture.cluster.net.partitioned.store(true, Ordering::SeqCst);
    let error = receiver.read_u8().await.unwrap_err();
    assert!(error.to_string().starts_with("the transfer through the manager stopped"), "{error}");
    assert!(began.elapsed() < Duration::from_secs(25), "{:?}", began.elapsed());
}

#[tokio::test]
async fn data_of_managers_and_workers_is_served_on_the_transfer_runtime() {
    let cluster = TestCluster { transfers: DedicatedRuntime::new("transfers", 1), ..TestCluster::new() };
    let fixture = Fixture::start(cluster).await;
    let _streams = fixture.connect_both().await;
    assert_eq!(*fixture.threads.lock(), BTreeSet::from(["transfers".to_owned()]));
}
