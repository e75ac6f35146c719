//! Deploys the databases of `databases.py`, and writes numbered rows to them.

use crate::support::ensure;
use serde_json::{Map, json};
use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use swarmlite_tests::{Cli, Cluster, Outcome, image, programs, wait};

/// The name of the project.
pub(crate) const PROJECT: &str = "shop";
/// The servers, and those of their libraries that a minimal host lacks.
const PACKAGES: &str = "mariadb-server-core mariadb-client-core redis-tools libatomic1 libedit2 libjemalloc2 liblzf1 \
                        libncurses6 libnuma1 liburing2";
/// How long a database may take to answer, including its start.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);
const WRITE_INTERVAL: Duration = Duration::from_millis(10);

/// A deployed project with a service for each database.
pub(crate) struct Databases {
    _dir: tempfile::TempDir,
    /// The directory of the sockets. Its name marks it as no data, so that it ties the project to no node.
    sockets: PathBuf,
}

/// Commits the rows 1, 2, 3 and so on, until it is dropped or a request fails.
pub(crate) struct Writer(Arc<Mutex<Log>>);

#[derive(Default)]
struct Log {
    acknowledged: u64,
    slowest: Duration,
    error: Option<String>,
}

/// Returns the directory with the unpacked [`PACKAGES`].
fn packages() -> Outcome<PathBuf> {
    programs::fetch(&format!("databases-{}", image::hash(PACKAGES)), |into| {
        // An installed version may be newer than the mirror's.
        let script = format!(
            "apt-get -o Dir::State::status=/dev/null --quiet=2 download {PACKAGES}; \
             for package in *.deb; do dpkg-deb --extract \"$package\" .; done"
        );
        programs::run(Command::new("sh").args(["-ec", &script]).current_dir(into))
    })
}

/// Returns a directory with the files of the PostgreSQL image.
fn postgres_files() -> Outcome<PathBuf> {
    let layer = swarmlite_tests::postgres::layer()?;
    programs::fetch(&format!("postgres-files-{}", image::hash(&layer.display().to_string())), |into| {
        programs::run(Command::new("tar").arg("-xf").arg(&layer).current_dir(into))
    })
}

fn connect(socket: &Path) -> io::Result<BufReader<UnixStream>> {
    let stream = UnixStream::connect(socket)?;
    stream.set_read_timeout(Some(ANSWER_TIMEOUT)).map(|()| BufReader::new(stream))
}

fn ask(connection: &mut BufReader<UnixStream>, command: &str) -> io::Result<String> {
    connection.get_mut().write_all(format!("{command}\n").as_bytes())?;
    let mut answer = String::new();
    match connection.read_line(&mut answer)? {
        0 => Err(io::Error::other(format!("the command `{command}` failed"))),
        _ => Ok(answer),
    }
}

// === impl Databases ===

impl Databases {
    /// Deploys the databases with these names on the first node, with the backup method `freeze`.
    pub(crate) async fn deploy(cluster: &Cluster, names: &[&str]) -> Outcome<Databases> {
        Databases::deploy_with(cluster, names, &[]).await
    }

    /// Deploys them on any node, with further labels.
    pub(crate) async fn deploy_with(cluster: &Cluster, names: &[&str], labels: &[(&str, &str)]) -> Outcome<Databases> {
        for engine in &cluster.private_engines {
            image::import_host_programs(&engine.api()).await?;
        }
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let (project, sockets) = (dir.path().join(PROJECT), dir.path().join("all.sock"));
        let script = include_str!("databases.py");
        let (mut services, mut volumes) = (Map::new(), Map::new());
        for name in names {
            let mut mounts = vec![image::HOST_USR.to_owned(), format!("{}:/sockets", sockets.display())];
            match *name {
                "file" => mounts.push("./app.db:/app/app.db".into()),
                "mapped" => mounts.extend(["mapped:/data".into(), "linked:/linked".into()]),
                "postgres" => mounts.extend([
                    "postgres:/data".into(),
                    "uploads:/linked".into(),
                    format!("{}:/packages:ro", postgres_files()?.display()),
                ]),
                "sqlite" => mounts.push("sqlite:/data".into()),
                _ => mounts.extend([format!("{name}:/data"), format!("{}:/packages:ro", packages()?.display())]),
            }
            let named =
                mounts.iter().filter_map(|mount| mount.split(':').next()).filter(|source| !source.contains('/'));
            volumes.extend(named.map(|source| (source.to_owned(), json!({}))));
            let mut service = json!({
                "image": image::HOST_PROGRAMS, "command": ["/usr/bin/python3", "-c", script, name], "volumes": mounts,
                "init": true, "restart": "unless-stopped",
                // A single failed check would replace the task.
                "healthcheck": {
                    "test": ["CMD", "/usr/bin/test", "-S", format!("/sockets/{name}")],
                    "interval": "1s", "retries": 1, "start_period": "2m",
                },
                "deploy": { "labels": { "swarmlite.backup.method": "freeze", "swarmlite.backup.keep": "all" } },
            });
            labels.iter().for_each(|(key, value)| service["deploy"]["labels"][key] = (*value).into());
            services.insert((*name).to_owned(), service);
        }
        let write = || {
            [&project, &sockets].into_iter().try_for_each(std::fs::create_dir)?;
            std::fs::write(project.join("app.db"), "")?;
            std::fs::write(project.join("compose.yml"), json!({ "services": services, "volumes": volumes }).to_string())
        };
        write().map_err(|error| format!("failed to write the project: {error}"))?;
        Cli::swarmlite().in_dir(project).with_timeout(2 * ANSWER_TIMEOUT).ok(&cluster.nodes[0], &["deploy"]).await?;
        Ok(Databases { _dir: dir, sockets })
    }

    async fn connect(&self, name: &str) -> Outcome<BufReader<UnixStream>> {
        let open = || connect(&self.sockets.join(name)).map_err(|error| error.to_string());
        wait::until_sync(&format!("{name} accepts connections"), ANSWER_TIMEOUT, open).await
    }

    /// Starts the only writer of a database.
    pub(crate) async fn start_writer(&self, name: &str) -> Outcome<Writer> {
        self.start_writer_after(name, 0).await
    }

    /// Like [`Databases::start_writer`], for a database that has this many rows.
    pub(crate) async fn start_writer_after(&self, name: &str, rows: u64) -> Outcome<Writer> {
        let mut connection = self.connect(name).await?;
        let (writer, name) =
            (Writer(Arc::new(Mutex::new(Log { acknowledged: rows, ..Log::default() }))), name.to_owned());
        let log = Arc::downgrade(&writer.0);
        std::thread::spawn(move || {
            for number in rows + 1.. {
                let started = Instant::now();
                let result = ask(&mut connection, &number.to_string());
                let Some(writer) = log.upgrade().map(Writer) else { return };
                let mut log = writer.log();
                log.slowest = log.slowest.max(started.elapsed());
                if let Err(error) = result {
                    log.error = Some(format!("{name}: {error}"));
                    return;
                }
                log.acknowledged = number;
                drop(log);
                std::thread::sleep(WRITE_INTERVAL);
            }
        });
        Ok(writer)
    }

    /// Checks a database's integrity, and returns its number of rows, among which there must be no gap.
    pub(crate) async fn count_rows(&self, name: &str) -> Outcome<u64> {
        let answer =
            ask(&mut self.connect(name).await?, "rows").map_err(|error| format!("{name} is damaged: {error}"))?;
        let rows: BTreeSet<u64> = answer.split_whitespace().filter_map(|row| row.parse().ok()).collect();
        let count = rows.len() as u64;
        ensure(rows.last() == Some(&count), format!("{name} has {count} rows, but the last is {:?}", rows.last()))?;
        Ok(count)
    }
}

// === impl Writer ===

impl Writer {
    /// Waits until the database has acknowledged `count` more rows, and returns the last one. Fails if any request has.
    pub(crate) async fn wait_for_rows(&self, count: u64) -> Outcome<u64> {
        let wanted = self.log().acknowledged + count;
        let check = || match &*self.log() {
            Log { error: Some(error), .. } => Ok(Err(error.clone())),
            Log { acknowledged, .. } if *acknowledged >= wanted => Ok(Ok(*acknowledged)),
            Log { acknowledged, .. } => Err(format!("the count stays at {acknowledged}")),
        };
        wait::until_sync("the database acknowledges writes", ANSWER_TIMEOUT, check).await?
    }

    /// Waits until a request has failed, and returns the last acknowledged row.
    pub(crate) async fn wait_for_end(&self) -> Outcome<u64> {
        let check = || {
            Some(self.log())
                .filter(|log| log.error.is_some())
                .map(|log| log.acknowledged)
                .ok_or("it still writes".to_owned())
        };
        wait::until_sync("the database has stopped", ANSWER_TIMEOUT, check).await
    }

    /// Returns the last acknowledged row.
    pub(crate) fn acknowledged(&self) -> u64 {
        self.log().acknowledged
    }

    /// Returns the duration of the slowest request since the last call.
    pub(crate) fn take_slowest(&self) -> Duration {
        std::mem::take(&mut self.log().slowest)
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
