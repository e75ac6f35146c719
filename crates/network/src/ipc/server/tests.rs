//! Tests the connection between daemons and the data path process over a real Unix socket.

use super::*;
use crate::driver::DriverNetwork;
use crate::ipc::{DataPathConnection, DataPathLauncher, StandIn};
use crate::testing::{id, network, no_networks, put_container_on, put_network};
use std::path::PathBuf;
use tempfile::TempDir;

/// The IPC side of a data path, without a kernel.
struct FakeDataPath {
    dir: TempDir,
    daemons: Arc<DaemonSessions>,
    state: watch::Sender<Arc<DriverState>>,
    last_error: watch::Sender<Option<FabricError>>,
    encryption: watch::Sender<EncryptionStage>,
    tasks: Tasks,
}

/// An allocator that returns the same address for every request.
struct FixedAllocator(&'static str);

#[async_trait]
impl AddressAllocator for FixedAllocator {
    async fn allocate(&self, _: AddressRequest) -> Result<IpNet, String> {
        Ok(self.0.parse().unwrap())
    }
}

/// A daemon that is connected to the data path.
struct Daemon {
    desired: watch::Sender<Option<Arc<DesiredNetworks>>>,
    is_synced: watch::Sender<bool>,
    connection: DataPathConnection,
    tasks: Tasks,
}

impl FakeDataPath {
    fn start(unavailable: Option<&str>) -> FakeDataPath {
        let (dir, daemons, tasks) = (TempDir::new().unwrap(), Arc::<DaemonSessions>::default(), Tasks::new());
        let (state, last_error) = (watch::Sender::default(), watch::Sender::default());
        let encryption = watch::Sender::default();
        let listener = UnixListener::bind(dir.path().join("s")).unwrap();
        let follow = DataPathStatus {
            unavailable: unavailable.map(str::to_owned),
            is_supervised: false,
            state: state.subscribe(),
            last_error: last_error.subscribe(),
            encryption: encryption.subscribe(),
            // Only the first peer replies.
            check_paths: Arc::new(|peers| {
                let paths: BTreeMap<_, _> = peers.into_iter().take(1).map(|peer| (peer, path_to(peer))).collect();
                Box::pin(async move { paths })
            }),
        };
        tasks.spawn("daemons", Arc::clone(&daemons).serve(listener, follow, tasks.clone()));
        FakeDataPath { dir, daemons, state, last_error, encryption, tasks }
    }

    fn socket(&self) -> PathBuf {
        self.dir.path().join("s")
    }

    async fn connect(&self, address: &'static str) -> Result<Daemon, String> {
        let (desired, is_synced, tasks) = (watch::Sender::new(None), watch::Sender::new(false), Tasks::new());
        let stand_in: StandIn = Box::new(|_| Box::pin(async { Ok(()) }));
        let launcher = DataPathLauncher { socket: self.socket(), start: Box::new(|| Ok(())), stand_in };
        let follow = (desired.subscribe(), is_synced.subscribe());
        let connection = launcher.connect(follow.0, follow.1, Arc::new(FixedAllocator(address)), &tasks).await?;
        Ok(Daemon { desired, is_synced, connection, tasks })
    }

    /// Waits until the data path's desired state satisfies the predicate.
    async fn wait_for_desired(&self, is_match: impl Fn(&DesiredNetworks) -> bool) {
        let mut desired = self.daemons.desired();
        desired.wait_for(|desired| desired.as_ref().is_some_and(|desired| is_match(desired))).await.unwrap();
    }
}

impl Drop for FakeDataPath {
    fn drop(&mut self) {
        self.tasks.stop();
    }
}

impl Daemon {
    /// Simulates an update from the managers.
    fn send_desired(&self, desired: &DesiredNetworks) {
        self.desired.send_replace(Some(Arc::new(desired.clone())));
        self.is_synced.send_replace(true);
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.tasks.stop();
    }
}

fn path_to(peer: IpAddr) -> PeerPath {
    PeerPath { address: (peer, 4790).into(), mtu: 1280 }
}

fn address_request() -> AddressRequest {
    AddressRequest { network: id(1), address: None, is_ipv6: false }
}

fn with_network() -> DriverState {
    let known = DriverNetwork::from(&network(1, "front", "10.0.1.0/24"));
    DriverState { networks: [("n".to_owned(), known)].into(), ..DriverState::default() }
}

#[tokio::test]
async fn data_path_outlives_daemon_until_unused() {
    let data_path = FakeDataPath::start(None);
    assert!(
        data_path.daemons.allocate(address_request()).await.unwrap_err().contains("is not running"),
        "no daemon has connected yet"
    );

    let first = data_path.connect("10.0.1.5/24").await.unwrap();
    let mut desired = no_networks();
    put_network(&mut desired, 1, "front", "10.0.1.0/24");
    first.send_desired(&desired);
    data_path.wait_for_desired(|now| *now == desired).await;
    assert_eq!(data_path.daemons.allocate(address_request()).await, Ok("10.0.1.5/24".parse().unwrap()));
    data_path.state.send_replace(Arc::new(with_network()));
    let (mut state, mut last_error) = (first.connection.state.clone(), first.connection.last_error.clone());
    state.wait_for(|state| **state == with_network()).await.unwrap();
    data_path.last_error.send_replace(Some(FabricError::new("do it", "no")));
    last_error.wait_for(Option::is_some).await.unwrap();

    let (daemons, state) = (Arc::clone(&data_path.daemons), data_path.state.subscribe());
    let unneeded = data_path.tasks.spawn("unneeded", async move { assert!(!daemons.wait_until_unneeded(state).await) });
    drop(first);
    // A request that arrives while no daemon is connected waits for the next daemon.
    let daemons = Arc::clone(&data_path.daemons);
    let allocation = async move { daemons.allocate(address_request()).await };
    let (allocation, next) = tokio::join!(allocation, data_path.connect("10.0.1.6/24"));
    assert!(allocation.is_ok());
    assert_eq!(data_path.daemons.desired().borrow().as_deref(), Some(&desired), "the last state stays in effect");

    let next = next.unwrap();
    // The restarted daemon loads a stale state and has not synced with a manager. The data path must keep its state.
    next.desired.send_replace(Some(Arc::new(DesiredNetworks::empty("192.0.2.9".parse().unwrap(), 1))));
    assert!(data_path.daemons.allocate(address_request()).await.is_ok(), "the connection is active");
    assert_eq!(data_path.daemons.desired().borrow().as_deref(), Some(&desired));
    next.send_desired(&no_networks());
    data_path.wait_for_desired(|desired| desired.networks.is_empty()).await;
    drop(next);
    data_path.daemons.primary.subscribe().wait_for(Option::is_none).await.unwrap();
    assert!(!unneeded.is_finished(), "the engine still has a network");
    data_path.state.send_replace(Arc::default());
    unneeded.await.unwrap();
}

#[tokio::test]
async fn nodes_on_one_host_share_the_data_path() {
    let data_path = FakeDataPath::start(None);
    let one = data_path.connect("10.0.1.5/24").await.unwrap();
    let two = data_path.connect("10.0.1.6/24").await.unwrap();
    let state_for = |at: &str, number| {
        let mut desired = DesiredNetworks::empty(at.parse().unwrap(), 4789);
        let network = put_network(&mut desired, number, "front", "10.0.1.0/24");
        put_container_on(&mut desired, &network, "127.0.77.3", (1, number), "c", "10.0.1.9", true);
        desired
    };
    one.send_desired(&state_for("127.0.77.1", 1));
    two.send_desired(&state_for("127.0.77.2", 2));
    data_path.wait_for_desired(|desired| desired.networks.len() == 2).await;
    let desired = data_path.daemons.desired().borrow().clone().unwrap();
    let nodes = desired.endpoints.values().map(|endpoint| endpoint.data_path());
    assert_eq!(nodes.collect::<Vec<_>>(), [desired.data_path; 2], "containers on loopback nodes are local");

    // Only one daemon receives the driver's state.
    data_path.state.send_replace(Arc::new(with_network()));
    let (mut first, mut second) = (one.connection.state.clone(), two.connection.state.clone());
    first.wait_for(|state| **state == with_network()).await.unwrap();
    assert_eq!(*second.borrow_and_update(), Arc::default());
    drop(one);
    second.wait_for(|state| **state == with_network()).await.unwrap();
    assert_eq!(data_path.daemons.allocate(address_request()).await, Ok("10.0.1.6/24".parse().unwrap()));
}

#[tokio::test]
async fn connect_reports_why_data_path_is_unavailable() {
    let data_path = FakeDataPath::start(Some("no nft"));
    assert_eq!(data_path.connect("10.0.1.5/24").await.err().as_deref(), Some("no nft"));
}

#[tokio::test]
async fn large_update_takes_effect_as_a_whole() {
    let data_path = FakeDataPath::start(None);
    let daemon = data_path.connect("10.0.1.9/24").await.unwrap();
    let mut desired = no_networks();
    let front = put_network(&mut desired, 1, "front", "10.0.1.0/24");
    // Make the update larger than the socket's buffer. The sender then has to yield partway through the update. If the
    // data path published a partial state at that point, this test would see it.
    for number in 0..2000 {
        put_container_on(&mut desired, &front, "192.0.2.2", (1, number), "web", "10.0.1.5", true);
    }
    daemon.send_desired(&desired);
    let mut received = data_path.daemons.desired();
    let first = received.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    assert!(*first == desired, "received {} endpoints", first.endpoints.values().count());
}

#[tokio::test]
async fn restarted_daemon_does_not_duplicate_unchanged_endpoints() {
    let (data_path, mut desired) = (FakeDataPath::start(None), no_networks());
    let front = put_network(&mut desired, 1, "front", "10.0.1.0/24");
    put_container_on(&mut desired, &front, "192.0.2.2", (1, 11), "same", "10.0.1.5", true);
    let mut copies = Vec::new();
    for is_ready in [false, true] {
        put_container_on(&mut desired, &front, "192.0.2.2", (1, 12), "changed", "10.0.1.6", is_ready);
        let daemon = data_path.connect("10.0.1.9/24").await.unwrap();
        daemon.send_desired(&desired);
        data_path.wait_for_desired(|received| *received == desired).await;
        let received = data_path.daemons.desired().borrow().clone().unwrap();
        copies.push(received.endpoints.get(&front, &id(11)).unwrap().clone());
    }
    assert!(std::ptr::eq(copies[0].task_bytes(), copies[1].task_bytes()));
}

#[tokio::test]
async fn daemon_follows_the_applied_stage_and_checks_paths() {
    let data_path = FakeDataPath::start(None);
    data_path.encryption.send_replace(EncryptionStage::Sending);
    let daemon = data_path.connect("10.0.1.5/24").await.unwrap();
    let mut applied = daemon.connection.encryption.clone();
    assert_eq!(*applied.borrow(), EncryptionStage::Sending, "a restarted daemon knows the stage immediately");
    data_path.encryption.send_replace(EncryptionStage::Required);
    applied.wait_for(|stage| *stage == EncryptionStage::Required).await.unwrap();

    let peers = crate::testing::addresses("192.0.2.2 192.0.2.3");
    let paths = daemon.connection.paths.check_paths(peers.clone()).await;
    assert_eq!(paths, Some([(peers[0], path_to(peers[0]))].into()));
}

// Promise: upgrade-switch
#[tokio::test]
async fn data_path_of_any_earlier_release_is_only_told_to_exit() {
    let mut data_path = FakeDataPath::start(None);
    data_path.dir = TempDir::new().unwrap();
    let listener = UnixListener::bind(data_path.socket()).unwrap();
    let accept = async {
        let (mut stream, _) = listener.accept().await.unwrap();
        let welcome = Welcome {
            build: "of an earlier release".into(),
            unavailable: None,
            has_state: false,
            is_supervised: false,
            encryption: None,
        };
        frames::write(&mut stream, &FromDataPath::Welcome(welcome)).await.unwrap();
        stream
    };
    let (mut stream, daemon) = tokio::join!(accept, data_path.connect("10.0.1.5/24"));
    let daemon = daemon.unwrap();
    assert_eq!(daemon.connection.paths.check_paths(Vec::new()).await, None);
    daemon.send_desired(&DesiredNetworks { encryption: EncryptionStage::Accepting, ..no_networks() });
    let first: FromDaemon = frames::read(&mut stream).await.unwrap();
    assert!(matches!(first, FromDaemon::Exit), "{first:?}");
    assert_eq!(*daemon.connection.encryption.borrow(), EncryptionStage::Off);
}
