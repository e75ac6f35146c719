//! Runs a real PostgreSQL server as a swarm service, with an image built from Debian's packages. [`Database`] is the
//! client. [`RowWriter`] commits numbered rows and tracks the acknowledgments, so that tests can detect lost commits.

use crate::cluster::service_spec;
use crate::external_client::enter_namespace;
use crate::{Cluster, Outcome, image, programs, wait};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::io::{self, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// The image. It keeps its data under `/data`.
pub const IMAGE: &str = "localhost/swarmlite-postgres:1";
/// The name of the service.
pub const SERVICE: &str = "db";
/// The name of the service's volume.
pub const VOLUME: &str = "db-data";

const PORT: u16 = 5432;
/// How long the database may take to accept connections, including its initialization or crash recovery.
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// The timeout for a connection attempt. It is short because a powered-off host never responds.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
const QUERY_TIMEOUT: Duration = Duration::from_secs(300);
/// After this time, the writer treats a commit as unacknowledged and reconnects.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
const COMMIT_INTERVAL: Duration = Duration::from_millis(10);

/// A client outside the swarm. It connects to the first of its addresses that responds.
#[derive(Debug, Clone)]
pub struct Database {
    namespace: PathBuf,
    addresses: Vec<SocketAddr>,
}

/// Commits numbered rows until it is dropped.
pub struct RowWriter {
    /// The number of each acknowledged row, and the time of the acknowledgment.
    acknowledged: Arc<Mutex<Vec<(u64, Instant)>>>,
}

/// A connection that uses the simple query protocol.
struct Session(BufReader<TcpStream>);

/// Returns the archive of the image's file system. The first call builds it in the target directory.
pub fn layer() -> Outcome<PathBuf> {
    let sources = concat!(include_str!("../image/postgres-build.sh"), include_str!("../image/postgres-entrypoint.sh"));
    let dir = programs::fetch(&format!("postgres-image-{}", image::hash(sources)), |into| {
        let scripts = ["postgres-build.sh", "postgres-entrypoint.sh"].map(image::source_path);
        programs::run(Command::new("sh").args(scripts).current_dir(into))
    })?;
    Ok(dir.join("layer.tar"))
}

/// Imports the image into every private engine of a cluster.
pub async fn import_image(cluster: &Cluster) -> Outcome<()> {
    let path = layer()?;
    let layer = std::fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    let changes = ["ENTRYPOINT [\"/entrypoint\"]".to_string()];
    for engine in &cluster.private_engines {
        image::import(&engine.api().with_timeout(START_TIMEOUT), IMAGE, &changes, layer.clone()).await?;
    }
    Ok(())
}

/// Returns the spec of the service, which publishes the database's port on the host of its task.
pub fn spec() -> Value {
    let mut spec = service_spec(SERVICE, IMAGE, 1);
    let container = &mut spec["TaskTemplate"]["ContainerSpec"];
    container["Mounts"] = json!([{ "Type": "volume", "Source": VOLUME, "Target": "/data" }]);
    container["StopGracePeriod"] = json!(60_000_000_000u64);
    spec["EndpointSpec"]["Ports"] =
        json!([{ "Protocol": "tcp", "TargetPort": PORT, "PublishedPort": PORT, "PublishMode": "host" }]);
    spec
}

// === impl Database ===

impl Database {
    /// Creates the service through the first node, waits for the database, and creates the table for [`RowWriter`].
    pub async fn deploy(cluster: &Cluster, spec: &Value) -> Outcome<Self> {
        cluster.nodes[0].api().post("/services/create", spec).await?;
        let database = Self::of_service(cluster);
        database.create_table().await?;
        Ok(database)
    }

    /// Waits for the database, and creates the table for [`RowWriter`].
    pub async fn create_table(&self) -> Outcome<()> {
        self.query("CREATE TABLE numbers (number bigint PRIMARY KEY)").await.map(drop)
    }

    /// Returns a client for the service, on whichever node it runs.
    pub fn of_service(cluster: &Cluster) -> Self {
        Self::at(cluster, cluster.nodes.iter().map(|node| node.socket_addr(PORT)).collect())
    }

    /// Returns a client for a database that listens on one of these addresses.
    pub fn at(cluster: &Cluster, addresses: Vec<SocketAddr>) -> Self {
        Self { namespace: cluster.network().namespace_path(cluster.nodes.len()), addresses }
    }

    /// Like [`Database::at`], for a client in the given network namespace.
    pub fn from_namespace(namespace: PathBuf, addresses: Vec<SocketAddr>) -> Self {
        Self { namespace, addresses }
    }

    /// Waits until the database accepts a connection, runs `sql` once, and returns the first column of each row.
    pub async fn query(&self, sql: &str) -> Outcome<Vec<String>> {
        let (database, statement) = (self.clone(), sql.to_owned());
        let (sender, receiver) = tokio::sync::oneshot::channel();
        // A pooled thread cannot be used, because it would stay in the network namespace.
        std::thread::spawn(move || sender.send(database.query_on_this_thread(&statement)));
        receiver.await.map_err(|error| error.to_string())?.map_err(|error| format!("`{sql}` failed: {error}"))
    }

    fn query_on_this_thread(&self, sql: &str) -> io::Result<Vec<String>> {
        enter_namespace(&self.namespace)?;
        let started = Instant::now();
        loop {
            match self.connect(QUERY_TIMEOUT) {
                Ok(mut session) => return session.query(sql),
                Err(error) if started.elapsed() > START_TIMEOUT => return Err(error),
                Err(_) => std::thread::sleep(COMMIT_INTERVAL),
            }
        }
    }

    fn connect(&self, timeout: Duration) -> io::Result<Session> {
        let mut errors = Vec::new();
        for address in &self.addresses {
            match Session::open(address, timeout) {
                Ok(session) => return Ok(session),
                Err(error) => errors.push(format!("{address}: {error}")),
            }
        }
        Err(io::Error::other(errors.join("; ")))
    }

    /// Checks that the database has all of these rows.
    pub async fn check_contains(&self, acknowledged: &BTreeSet<u64>) -> Outcome<()> {
        let rows = self.query("SELECT number FROM numbers").await?;
        let stored: BTreeSet<u64> = rows.iter().filter_map(|row| row.parse().ok()).collect();
        let lost: Vec<&u64> = acknowledged.difference(&stored).collect();
        match lost.first() {
            Some(first) => Err(format!("{} acknowledged rows are lost, starting with row {first}", lost.len())),
            None if acknowledged.is_empty() => Err("no row was acknowledged, so the check proves nothing".into()),
            None => Ok(()),
        }
    }

    /// Starts a writer. Use only one writer per database, because every writer numbers its rows from 1.
    pub fn start_writer(&self) -> RowWriter {
        self.start_writer_with_interval(COMMIT_INTERVAL)
    }

    /// Like [`Database::start_writer`], with this pause between two commits.
    pub fn start_writer_with_interval(&self, interval: Duration) -> RowWriter {
        let acknowledged = Arc::new(Mutex::new(Vec::new()));
        let (database, log) = (self.clone(), Arc::downgrade(&acknowledged));
        std::thread::spawn(move || {
            enter_namespace(&database.namespace).expect("failed to enter the client's network namespace");
            let mut session = None;
            // A number is never repeated, so that a later commit cannot hide a lost one.
            for number in 1.. {
                let Some(log) = log.upgrade() else { break };
                session = session.take().or_else(|| database.connect(COMMIT_TIMEOUT).ok());
                match session.as_mut().map(|session| session.query(&format!("INSERT INTO numbers VALUES ({number})"))) {
                    Some(Ok(_)) => log.lock().unwrap_or_else(PoisonError::into_inner).push((number, Instant::now())),
                    _ => session = None,
                }
                std::thread::sleep(interval);
            }
        });
        RowWriter { acknowledged }
    }
}

// === impl RowWriter ===

impl RowWriter {
    /// Waits until the writer sends a new commit and the database acknowledges it. Returns all acknowledged rows.
    pub async fn wait_for_commit(&self) -> Outcome<BTreeSet<u64>> {
        // Wait for two acknowledgments, because the first may be for a commit that is already in flight.
        let wanted = self.log().len() + 2;
        wait::until_sync("the database acknowledges a commit", START_TIMEOUT, || {
            let log = self.log();
            if log.len() < wanted {
                return Err(format!("the count stays at {}", log.len()));
            }
            Ok(log.iter().map(|(number, _)| *number).collect())
        })
        .await
    }

    /// Returns the number of each acknowledged row, and the time of its acknowledgment.
    pub fn acknowledged(&self) -> Vec<(u64, Instant)> {
        self.log().clone()
    }

    /// Returns the longest gap between consecutive acknowledgments, among the gaps that ended after `since`.
    pub fn longest_pause(&self, since: Instant) -> Duration {
        let log = self.log();
        log.windows(2).filter(|pair| pair[1].1 > since).map(|pair| pair[1].1 - pair[0].1).max().unwrap_or_default()
    }

    fn log(&self) -> MutexGuard<'_, Vec<(u64, Instant)>> {
        self.acknowledged.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

// === impl Session ===

impl Session {
    fn open(address: &SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(address, CONNECT_TIMEOUT)?;
        stream.set_read_timeout(Some(COMMIT_TIMEOUT))?;
        let mut session = Self(BufReader::new(stream));
        // The startup message has no type. It consists of the protocol version 3.0 and the parameters.
        session.exchange(b"", b"\0\x03\0\0user\0postgres\0\0")?;
        session.0.get_ref().set_read_timeout(Some(timeout))?;
        Ok(session)
    }

    fn query(&mut self, sql: &str) -> io::Result<Vec<String>> {
        self.exchange(b"Q", format!("{sql}\0").as_bytes())
    }

    /// Sends a message, and reads until the server is ready for the next one. Returns the first column of each row.
    fn exchange(&mut self, kind: &[u8], body: &[u8]) -> io::Result<Vec<String>> {
        let length = u32::try_from(body.len() + 4).map_err(io::Error::other)?;
        self.0.get_mut().write_all(&[kind, &length.to_be_bytes(), body].concat())?;
        let mut rows = Vec::new();
        loop {
            let mut header = [0; 5];
            self.0.read_exact(&mut header)?;
            let [kind, length @ ..] = header;
            let mut body = vec![0; u32::from_be_bytes(length).saturating_sub(4) as usize];
            self.0.read_exact(&mut body)?;
            match (kind, body.as_slice()) {
                (b'Z', _) => return Ok(rows),
                (b'E', fields) => return Err(io::Error::other(String::from_utf8_lossy(fields).replace('\0', " "))),
                // A row starts with the number of columns and the length of the first one.
                (b'D', [_, _, a, b, c, d, rest @ ..]) => {
                    let value = rest.get(..u32::from_be_bytes([*a, *b, *c, *d]) as usize).unwrap_or_default();
                    rows.push(String::from_utf8_lossy(value).into_owned());
                }
                _ => {}
            }
        }
    }
}
