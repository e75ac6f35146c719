//! Provides a Docker Engine for the tests, the demo and the benchmarks.
//!
//! If the host runs no engine, this module starts a private one without a service manager. It installs Debian's
//! `docker.io` first if `dockerd` is missing.

use crate::{newer_engine, run, tools};
use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const SYSTEM_SOCKET: &str = "/var/run/docker.sock";
/// The private engine that runs the installed `dockerd`.
const PRIVATE: EngineConfig = EngineConfig {
    run_dir: "/run/swarmlite-xtask",
    data_dir: "/var/lib/swarmlite-xtask",
    bridge: "slxtask0",
    bridge_address: "172.31.213.1/24",
};
/// The private engine that runs a newer release than the host's.
const NEWER: EngineConfig = EngineConfig {
    run_dir: "/run/swarmlite-xtask-newer",
    data_dir: "/var/lib/swarmlite-xtask-newer",
    bridge: "slxtask1",
    bridge_address: "172.31.214.1/24",
};
/// The time limit for starting or stopping an engine. It usually starts within a second, but takes longer on a slow
/// disk.
const START_STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// A running Docker Engine.
pub(crate) struct Docker {
    /// The engine's address, in the format of `DOCKER_HOST`.
    pub(crate) host: String,
    started_here: Option<EngineConfig>,
}

/// The directories and the network of a private engine.
#[derive(Clone, Copy)]
struct EngineConfig {
    /// Holds the sockets. The path is short because a Unix socket's path is limited to 107 bytes.
    run_dir: &'static str,
    /// Holds images and containers.
    data_dir: &'static str,
    /// The bridge interface. It is not `docker0`, which another engine on the host may own.
    bridge: &'static str,
    bridge_address: &'static str,
}

// === impl EngineConfig ===

impl EngineConfig {
    fn socket(&self) -> String {
        format!("{}/docker.sock", self.run_dir)
    }

    fn data_root(&self) -> String {
        format!("{}/docker", self.data_dir)
    }

    fn pid_file(&self) -> String {
        format!("{}/docker.pid", self.run_dir)
    }

    fn log_file(&self) -> String {
        format!("{}/dockerd.log", self.run_dir)
    }
}

// === impl Docker ===

impl Docker {
    /// Stops the engine if this process started it.
    pub(crate) fn release(self) {
        if let Some(config) = self.started_here {
            let _ = stop(config);
        }
    }
}

/// Runs `cargo xtask docker up|down [newer]`.
pub(crate) fn command(args: &[String]) -> Result<(), String> {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let docker = match args[..] {
        ["up"] => ensure()?,
        ["up", "newer"] => start_newer(&newer_engine::ensure_unpacked()?, true)?,
        ["down"] => return stop(PRIVATE),
        ["down", "newer"] => return stop(NEWER),
        _ => return Err("usage: cargo xtask docker up|down [newer]".into()),
    };
    println!("{}", docker.host);
    Ok(())
}

/// Finds or starts an engine, and installs the other tools that the tests use.
pub(crate) fn ensure() -> Result<Docker, String> {
    let engine = find_or_start()?;
    tools::install_for_tests();
    Ok(engine)
}

/// Starts the engine that is unpacked in `install_root`, alongside the host's engine.
pub(crate) fn start_newer(install_root: &Path, uses_containerd_store: bool) -> Result<Docker, String> {
    // A killed run may have left its engine running.
    let _ = stop(NEWER);
    let file = write_newer_config(install_root, uses_containerd_store)?;
    let mut dockerd = Command::new(install_root.join("usr/sbin/dockerd"));
    start(NEWER, dockerd.arg("--config-file").arg(file).env("PATH", path_with(install_root)))
}

/// Writes the configuration file that selects the image store, and returns its path. Unlike the flag `--feature`, the
/// file also works with the engine of Debian's stable release.
pub(crate) fn write_newer_config(install_root: &Path, uses_containerd_store: bool) -> Result<PathBuf, String> {
    let file = install_root.join("daemon.json");
    run::write(&file, &format!(r#"{{"features": {{"containerd-snapshotter": {uses_containerd_store}}}}}"#))?;
    Ok(file)
}

/// Installs Docker and the test tools, for tests that start their own engines.
pub(crate) fn ensure_installed() -> Result<(), String> {
    tools::ensure_dockerd()?;
    tools::install_for_tests();
    Ok(())
}

/// Finds a running engine, or starts a private one.
pub(crate) fn find_or_start() -> Result<Docker, String> {
    let configured = std::env::var("DOCKER_HOST").ok();
    let defaults = [SYSTEM_SOCKET, &PRIVATE.socket()].map(|socket| format!("unix://{socket}"));
    for host in configured.iter().chain(&defaults) {
        if host.strip_prefix("unix://").is_some_and(responds_to_ping) {
            eprintln!("docker: using the engine at {host}");
            return Ok(Docker { host: host.clone(), started_here: None });
        }
    }
    if let Some(host) = configured {
        return Err(format!(
            "DOCKER_HOST={host} is not responding (only unix:// is supported); start the engine or unset the variable"
        ));
    }
    if !run::is_root() {
        return Err("no Docker Engine is running, and starting one requires root; start Docker or run as root".into());
    }
    if !run::is_installed("dockerd") {
        tools::ensure_dockerd()?;
        // With systemd, installing the package also starts the engine.
        if Path::new("/run/systemd/system").exists() && wait_until_ready(SYSTEM_SOCKET) {
            return Ok(Docker { host: format!("unix://{SYSTEM_SOCKET}"), started_here: None });
        }
    }
    start(PRIVATE, Command::new("dockerd").env("PATH", tools::path()))
}

/// Starts `dockerd` with the directories and the network of a private engine.
fn start(config: EngineConfig, dockerd: &mut Command) -> Result<Docker, String> {
    let (socket, log_file) = (config.socket(), config.log_file());
    for directory in [config.run_dir, config.data_dir] {
        fs::create_dir_all(directory).map_err(|error| format!("failed to create {directory}: {error}"))?;
    }
    create_bridge(config)?;
    let log = fs::File::create(&log_file).map_err(|error| format!("failed to write {log_file}: {error}"))?;
    let errors = log.try_clone().map_err(|error| error.to_string())?;
    dockerd
        .args(["--data-root", &config.data_root(), "--exec-root", &format!("{}/exec", config.run_dir)])
        .args(["--pidfile", &config.pid_file(), "--host", &format!("unix://{socket}")])
        // The containers only connect to this host, so the firewall can stay unchanged.
        .args(["--bridge", config.bridge, "--iptables=false", "--ip-masq=false"])
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(errors)
        .process_group(0);
    let mut child = dockerd.spawn().map_err(|error| format!("failed to start dockerd: {error}"))?;
    let started = Instant::now();
    while !responds_to_ping(&socket) {
        let exit_status = child.try_wait().map_err(|error| error.to_string())?;
        if exit_status.is_some() || started.elapsed() > START_STOP_TIMEOUT {
            let log = fs::read_to_string(&log_file).unwrap_or_default();
            return Err(format!("dockerd failed to start; its log ({log_file}) ends with:\n{}", run::tail(&log, 15)));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    eprintln!("docker: started a private engine at unix://{socket} ({} ms)", started.elapsed().as_millis());
    Ok(Docker { host: format!("unix://{socket}"), started_here: Some(config) })
}

/// Waits until the engine responds. Returns `false` on timeout.
fn wait_until_ready(socket: &str) -> bool {
    let started = Instant::now();
    while !responds_to_ping(socket) {
        if started.elapsed() > START_STOP_TIMEOUT {
            return false;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    true
}

fn create_bridge(config: EngineConfig) -> Result<(), String> {
    tools::ensure(&[("ip", "iproute2")])?;
    if Path::new("/sys/class/net").join(config.bridge).exists() {
        return Ok(());
    }
    for args in [
        &["link", "add", config.bridge, "type", "bridge"][..],
        &["addr", "add", config.bridge_address, "dev", config.bridge],
        &["link", "set", config.bridge, "up"],
    ] {
        run::output(Command::new("ip").args(args).env("PATH", tools::path()))?;
    }
    Ok(())
}

/// Stops a private engine and its containers, and removes its files.
fn stop(config: EngineConfig) -> Result<(), String> {
    let Ok(pid) = fs::read_to_string(config.pid_file()) else {
        return Err("the private engine is not running".into());
    };
    let pid = pid.trim().to_string();
    run::kill("TERM", &pid);
    let started = Instant::now();
    while Path::new("/proc").join(&pid).join("exe").exists() && !is_zombie(&pid) {
        if started.elapsed() > START_STOP_TIMEOUT {
            return Err(format!("the private engine (process {pid}) did not stop in time"));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    run::output(Command::new("ip").args(["link", "del", config.bridge]).env("PATH", tools::path()))?;
    // dockerd bind-mounts its data directory onto itself if the parent mount lacks shared propagation. The bind mount
    // can remain after dockerd exits.
    let _not_mounted = run::output(Command::new("umount").arg(config.data_root()));
    for directory in [config.run_dir, config.data_dir] {
        fs::remove_dir_all(directory).map_err(|error| format!("failed to remove {directory}: {error}"))?;
    }
    eprintln!("docker: stopped the private engine");
    Ok(())
}

fn is_zombie(pid: &str) -> bool {
    fs::read_to_string(format!("/proc/{pid}/stat")).map_or(true, |stat| stat.contains(") Z "))
}

fn responds_to_ping(socket: &str) -> bool {
    let ping = || -> std::io::Result<String> {
        let mut stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        stream.write_all(b"GET /_ping HTTP/1.0\r\nHost: docker\r\n\r\n")?;
        let mut reply = String::new();
        stream.read_to_string(&mut reply)?;
        Ok(reply)
    };
    ping().is_ok_and(|reply| reply.lines().next().is_some_and(|status| status.contains(" 200 ")))
}

/// Returns a `PATH` in which the binaries of an unpacked engine precede the installed ones.
pub(crate) fn path_with(install_root: &Path) -> String {
    let usr = install_root.join("usr");
    format!("{0}/sbin:{0}/bin:{1}", usr.display(), tools::path())
}
