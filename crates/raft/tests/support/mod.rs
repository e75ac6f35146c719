//! A Raft cluster for tests. Each member has its own disk, port and runtime, so that it can be killed like a process.
#![allow(dead_code, unreachable_pub, clippy::disallowed_methods, clippy::disallowed_types)] // the test uses real sockets and files

use bytes::Bytes;
use parking_lot::Mutex;
use seal::{EncryptedDisk, KeyStore, LoadedKeyStore};
use seams::Disk;
use seams::real::FileDisk;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use swarmlite_raft::{
    Applied, ApplyError, Dial, EncryptedLog, LogStore, Member, MembershipError, ProposeError, Raft, RaftConfig,
    RaftParts, Role, SledLog, SnapshotFn, StateMachine,
};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Channel, Endpoint, Server};

pub const LIMIT: Duration = Duration::from_secs(20);

/// The commands that were applied.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListState {
    pub index: u64,
    pub commands: Vec<(u64, Bytes)>,
    pub restored: u64,
}

#[derive(Debug, Default)]
pub struct ListMachine(pub Mutex<ListState>);

/// Dials plaintext channels.
pub struct PlainDialer;

pub struct Node {
    pub id: u64,
    pub member: Member,
    pub raft: Raft,
    pub list: Arc<ListMachine>,
    /// Set if the disk is encrypted.
    pub encrypted: Option<EncryptedStores>,
    /// The listening socket.
    pub port: OwnedFd,
    runtime: Option<Runtime>,
}

impl Drop for Node {
    fn drop(&mut self) {
        // Dropping the runtime would block, which is not allowed inside the test's runtime.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Whether a member's disk is encrypted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AtRest {
    Plain,
    Encrypted,
}

/// The keys, log and disk of an encrypted member.
pub type EncryptedStores = (Arc<KeyStore>, Arc<EncryptedLog>, Arc<EncryptedDisk>);

/// A member's on-disk stores.
pub struct Stores {
    pub log: Arc<dyn LogStore>,
    pub disk: Arc<dyn Disk>,
    /// Set if the stores are encrypted.
    pub encrypted: Option<EncryptedStores>,
}

pub struct Cluster {
    pub at_rest: AtRest,
    pub dir: TempDir,
    pub config: RaftConfig,
    pub nodes: Vec<Option<Node>>,
}

impl StateMachine for ListMachine {
    fn apply(&self, index: u64, command: &[u8]) -> Result<Bytes, ApplyError> {
        if command == b"poison" {
            return Err(ApplyError { index, reason: "unknown command".into() });
        }
        let mut state = self.0.lock();
        assert!(index > state.index, "entry {index} applied after {}", state.index);
        state.index = index;
        state.commands.push((index, Bytes::copy_from_slice(command)));
        Ok(Bytes::from(format!("applied {index}")))
    }

    fn advance(&self, index: u64) {
        self.0.lock().index = index;
    }

    fn snapshot(&self) -> SnapshotFn {
        let state = self.0.lock().clone();
        Box::new(move || {
            let commands: Vec<(u64, Vec<u8>)> = state.commands.iter().map(|(i, c)| (*i, c.to_vec())).collect();
            msgpack::encode(&(state.index, commands)).unwrap()
        })
    }

    fn restore(&self, bytes: &[u8]) -> Result<(), String> {
        let (index, commands): (u64, Vec<(u64, Vec<u8>)>) = msgpack::decode(bytes).map_err(|e| e.to_string())?;
        let commands = commands.into_iter().map(|(i, c)| (i, c.into())).collect();
        let restored = self.0.lock().restored + 1;
        *self.0.lock() = ListState { index, commands, restored };
        Ok(())
    }
}

impl Dial for PlainDialer {
    fn channel(&self, _: u64, member: &Member) -> io::Result<Channel> {
        let endpoint = Endpoint::from_shared(format!("http://{}", member.addr)).map_err(io::Error::other)?;
        Ok(endpoint
            .connect_timeout(Duration::from_secs(1))
            .http2_keep_alive_interval(Duration::from_secs(1))
            .keep_alive_timeout(Duration::from_secs(1))
            .keep_alive_while_idle(true)
            .tcp_nodelay(true)
            .connect_lazy())
    }
}

impl Stores {
    /// Opens the stores in a member's directory.
    pub async fn open(dir: &Path, at_rest: AtRest) -> Stores {
        let log: Arc<dyn LogStore> = Arc::new(SledLog::open(&dir.join("raft")).await.unwrap());
        let disk: Arc<dyn Disk> = Arc::new(FileDisk);
        if at_rest == AtRest::Plain {
            return Stores { log, disk, encrypted: None };
        }
        let rand = Arc::new(seams::real::OsRand);
        let file = dir.join("data-keys");
        let keys = match KeyStore::load(disk.clone(), rand.clone(), file.clone()).await.unwrap() {
            Some(LoadedKeyStore::Unlocked(keys)) => keys,
            Some(LoadedKeyStore::Locked(locked)) => panic!("{locked:?}"),
            None => KeyStore::create(disk.clone(), rand, file, None, Duration::ZERO).await.unwrap(),
        };
        let log = Arc::new(EncryptedLog::open(log, keys.keyring(), dir).await.unwrap());
        let disk = Arc::new(EncryptedDisk::new(disk, dir, &[], keys.keyring()));
        Stores { log: log.clone(), disk: disk.clone(), encrypted: Some((keys, log, disk)) }
    }
}

impl Node {
    /// Starts a member from its directory.
    pub async fn start(id: u64, dir: PathBuf, addr: SocketAddr, config: RaftConfig, at_rest: AtRest) -> Node {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let list = Arc::new(ListMachine::default());
        let machine = list.clone();
        let started = runtime.spawn(async move {
            let Stores { log, disk, encrypted } = Stores::open(&dir, at_rest).await;
            let snapshot_dir = dir.join("snapshots");
            let parts = RaftParts { raft_id: id, config, log, machine, disk, snapshot_dir };
            let raft = Raft::start(parts, Arc::new(PlainDialer)).await.unwrap();
            let listener = TcpListener::bind(addr).await.unwrap();
            let addr = listener.local_addr().unwrap();
            let port = listener.as_fd().try_clone_to_owned().unwrap();
            let server = Server::builder().add_service(raft.service());
            let incoming = TcpListenerStream::new(listener).map(|stream| {
                // Set `TCP_NODELAY`, as in production. Without it, every response waits 40 ms for a delayed ACK.
                stream.and_then(|stream| stream.set_nodelay(true).map(|()| stream))
            });
            tokio::spawn(server.serve_with_incoming(incoming));
            (raft, addr, encrypted, port)
        });
        let (raft, addr, encrypted, port) = started.await.unwrap();
        let member = Member { addr: addr.to_string(), node_id: format!("node{id}") };
        Node { id, member, raft, list, encrypted, port, runtime: Some(runtime) }
    }

    /// Stops the member immediately, including its connections.
    pub fn kill(self) {
        drop(self);
    }

    pub fn state(&self) -> ListState {
        self.list.0.lock().clone()
    }
}

impl Cluster {
    /// Starts a cluster of `n` voters.
    pub async fn new(n: usize, config: RaftConfig) -> Cluster {
        Cluster::with(n, config, AtRest::Plain).await
    }

    /// Starts a cluster of `n` voters with the given at-rest setting.
    pub async fn with(n: usize, config: RaftConfig, at_rest: AtRest) -> Cluster {
        let mut cluster = Cluster { at_rest, dir: tempfile::tempdir().unwrap(), config, nodes: Vec::new() };
        for i in 0..n {
            cluster.add(i as u64 + 1).await;
        }
        let first = cluster.node(0);
        first.raft.initialize(first.member.clone()).await.unwrap();
        first.raft.wait_view("leadership", LIMIT, |v| v.role == Role::Leader).await.unwrap();
        for i in 1..n {
            // On a busy host, the leader may change in the meantime.
            while let Err(e) = cluster.make_voter(i).await {
                assert!(matches!(e, MembershipError::NotLeader { .. }), "{e}");
            }
        }
        cluster
    }

    async fn make_voter(&self, at: usize) -> Result<(), MembershipError> {
        let (leader, node) = (self.node(self.leader().await), self.node(at));
        leader.raft.add_learner(node.id, node.member.clone(), LIMIT).await?;
        leader.raft.promote_to_voter(node.id, LIMIT).await.map(drop)
    }

    /// Starts a member that belongs to no group yet.
    pub async fn add(&mut self, id: u64) -> usize {
        let at = self.nodes.len();
        let addr = "127.0.0.1:0".parse().unwrap();
        self.nodes.push(Some(Node::start(id, self.path(at), addr, self.config.clone(), self.at_rest).await));
        at
    }

    fn path(&self, at: usize) -> PathBuf {
        Path::new(self.dir.path()).join(format!("node{at}"))
    }

    pub fn node(&self, at: usize) -> &Node {
        self.nodes[at].as_ref().expect("the member is running")
    }

    pub fn alive(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten()
    }

    pub fn kill(&mut self, at: usize) -> (u64, Member) {
        let node = self.nodes[at].take().expect("the member is running");
        let member_info = (node.id, node.member.clone());
        node.kill();
        member_info
    }

    pub async fn restart(&mut self, at: usize, (id, member): (u64, Member)) {
        let addr = member.addr.parse().unwrap();
        self.nodes[at] = Some(Node::start(id, self.path(at), addr, self.config.clone(), self.at_rest).await);
    }

    /// Waits for a leader that can write, and returns its position in `nodes`.
    pub async fn leader(&self) -> usize {
        let started = Instant::now();
        loop {
            assert!(
                started.elapsed() < LIMIT,
                "no leader: {:#?}",
                self.alive().map(|n| n.raft.view()).collect::<Vec<_>>()
            );
            for (at, node) in self.nodes.iter().enumerate() {
                if let Some(node) = node
                    && node.raft.leading_term().is_some()
                    && node.raft.read_index(Duration::from_secs(1)).await.is_ok()
                {
                    return at;
                }
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Writes through the current leader, retrying while there is none. Also retries if the outcome of a write is
    /// unknown. That can apply the command twice, which these tests tolerate.
    pub async fn write(&self, command: impl Into<Bytes>) -> Applied {
        let (command, started) = (command.into(), Instant::now());
        loop {
            assert!(started.elapsed() < LIMIT, "no write within {LIMIT:?}");
            for node in self.alive() {
                match node.raft.propose(command.clone(), Duration::from_secs(2)).await {
                    Ok(applied) => return applied,
                    Err(
                        ProposeError::NotLeader { .. }
                        | ProposeError::NotAccepting { .. }
                        | ProposeError::Unknown { .. },
                    ) => {}
                    Err(e) => panic!("{e}"),
                }
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Waits until every member has applied an index.
    pub async fn wait_all_applied(&self, index: u64) {
        for node in self.alive() {
            node.raft.wait_applied(index, LIMIT).await.unwrap();
        }
    }

    pub async fn assert_consistent(&self) {
        let last = self.write("last").await;
        self.wait_all_applied(last.index).await;
        let states: Vec<_> = self.alive().map(|n| n.state().commands).collect();
        assert!(states.windows(2).all(|w| w[0] == w[1]), "members differ");
    }
}
