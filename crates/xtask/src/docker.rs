//! A Docker Engine for tests, demo and bench: the machine's own when it runs one, else a private one, started by hand
//! (no service manager needed) after installing Debian's `docker.io` when there is no `dockerd`.

use crate::{newer_engine, run};
use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

const SYSTEM_SOCKET: &str = "/var/run/docker.sock";
/// The private engine.
const PRIVATE: EngineConfig = EngineConfig {
    run_dir: "/run/swarmlite-xtask",
    data_dir: "/var/lib/swarmlite-xtask",
    bridge: "slxtask0",
    bridge_address: "172.31.213.1/24",
};
/// The one that is newer than the machine's.
const NEWER: EngineConfig = EngineConfig {
    run_dir: "/run/swarmlite-xtask-newer",
    data_dir: "/var/lib/swarmlite-xtask-newer",
    bridge: "slxtask1",
    bridge_address: "172.31.214.1/24",
};
/// An engine is up within a second; a slow disk takes longer.
const START_STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// A Docker Engine that answers.
pub(crate) struct Docker {
    /// Its address, as `DOCKER_HOST` takes it.
    pub(crate) host: String,
    started_here: Option<EngineConfig>,
}

/// Where an engine of ours has its things.
#[derive(Clone, Copy)]
struct EngineConfig {
    /// For its sockets: short, because a Unix socket's path has at most 107 bytes.
    run_dir: &'static str,
    /// For images and containers.
    data_dir: &'static str,
    /// Not `docker0`, which another engine on the machine may own.
    bridge: &'static str,
    bridge_address: &'static str,
}

// === impl Place ===

impl EngineConfig {
    fn socket(&self) -> String {
        format!("{}/docker.sock", self.run_dir)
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

/// `cargo xtask docker up|down [newer]`.
pub(crate) fn command(args: &[String]) -> Result<(), String> {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let docker = match args[..] {
        ["up"] => ensure()?,
        ["up", "newer"] => start_newer(&newer_engine::ensure_unpacked()?)?,
        ["down"] => return stop(PRIVATE),
        ["down", "newer"] => return stop(NEWER),
        _ => return Err("usage: cargo xtask docker up|down [newer]".into()),
    };
    println!("{}", docker.host);
    Ok(())
}

/// Finds an engine, or makes one; with what the tests use beside it.
pub(crate) fn ensure() -> Result<Docker, String> {
    let engine = find_or_start()?;
    install_test_tools();
    Ok(engine)
}

/// Starts an engine from these programs, beside the machine's own.
pub(crate) fn start_newer(install_root: &Path) -> Result<Docker, String> {
    // What a run that was killed has left.
    let _ = stop(NEWER);
    start(NEWER, Some(install_root))
}

/// Sees that there is what engines of the tests' own are made with, where none has to run before.
pub(crate) fn ensure_installed() -> Result<(), String> {
    if !run::is_installed("dockerd") {
        install("docker.io", &[])?;
    }
    install_test_tools();
    Ok(())
}

fn install_test_tools() {
    for (program, package) in [
        ("ip", "iproute2"),
        ("nft", "nftables"),
        ("iptables", "iptables"),
        ("docker", "docker-cli"),
        ("curl", "curl"),
        ("openssl", "openssl"),
        ("pip", "python3-pip"),
    ] {
        // Without them some tests fail, and say what they miss; everything else goes on.
        if !run::is_installed(program)
            && let Err(reason) = install(package, &[])
        {
            eprintln!("docker: no `{program}`: {reason}");
        }
    }
}

fn find_or_start() -> Result<Docker, String> {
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
            "DOCKER_HOST={host} does not answer (only unix:// addresses are used); start it or unset the variable"
        ));
    }
    if !run::is_root() {
        return Err("no Docker Engine answers, and starting one needs root: start Docker, or run this as root".into());
    }
    if !run::is_installed("dockerd") {
        install("docker.io", &[])?;
        // Where there is a service manager, the package has started an engine.
        if Path::new("/run/systemd/system").exists() && wait_until_ready(SYSTEM_SOCKET) {
            return Ok(Docker { host: format!("unix://{SYSTEM_SOCKET}"), started_here: None });
        }
    }
    start(PRIVATE, None)
}

/// Sees that there is a static busybox, from which tests make their image.
pub(crate) fn ensure_busybox() -> Result<(), String> {
    let exists = ["/bin/busybox", "/usr/bin/busybox"].iter().any(|path| std::path::Path::new(path).exists());
    if exists { Ok(()) } else { install("busybox-static", &[]) }
}

/// Installs Debian packages, saying so.
pub(crate) fn install(package: &str, extra_packages: &[&str]) -> Result<(), String> {
    if !run::is_installed("apt-get") {
        return Err(format!("`{package}` is missing, and this is no Debian or Ubuntu: install it and try again"));
    }
    if !run::is_root() {
        return Err(format!("`{package}` is missing, and installing it needs root: apt-get install {package}"));
    }
    eprintln!("docker: installing the Debian package `{package}` (apt-get), which this machine lacks");
    let apt = |args: &[&str]| {
        let mut command = Command::new("apt-get");
        command.args(args).env("DEBIAN_FRONTEND", "noninteractive").stdin(Stdio::null());
        run::output(&mut command)
    };
    let mut args = vec!["install", "-y", "-q", "--no-install-recommends", package];
    args.extend(extra_packages);
    if apt(&args).is_err() {
        apt(&["update", "-q"])?;
        apt(&args)?;
    }
    Ok(())
}

/// Starts an engine: the installed one, or that of these `programs`.
fn start(config: EngineConfig, install_root: Option<&Path>) -> Result<Docker, String> {
    let (socket, log_file) = (config.socket(), config.log_file());
    for directory in [config.run_dir, config.data_dir] {
        fs::create_dir_all(directory).map_err(|error| format!("cannot create {directory}: {error}"))?;
    }
    create_bridge(config)?;
    let log = fs::File::create(&log_file).map_err(|error| format!("cannot write {log_file}: {error}"))?;
    let errors = log.try_clone().map_err(|error| error.to_string())?;
    let (mut dockerd, path) = match install_root {
        Some(root) => (Command::new(root.join("usr/sbin/dockerd")), path_with(root)),
        None => (Command::new("dockerd"), path_with_sbin()),
    };
    dockerd
        .args([
            "--data-root",
            &format!("{}/docker", config.data_dir),
            "--exec-root",
            &format!("{}/exec", config.run_dir),
        ])
        .args(["--pidfile", &config.pid_file(), "--host", &format!("unix://{socket}")])
        // It leaves the machine's firewall alone: its containers talk to this machine only.
        .args(["--bridge", config.bridge, "--iptables=false", "--ip-masq=false"])
        .env("PATH", path)
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(errors)
        .process_group(0);
    let mut child = dockerd.spawn().map_err(|error| format!("cannot start dockerd: {error}"))?;
    let started = Instant::now();
    while !responds_to_ping(&socket) {
        let exit_status = child.try_wait().map_err(|error| error.to_string())?;
        if exit_status.is_some() || started.elapsed() > START_STOP_TIMEOUT {
            let log = fs::read_to_string(&log_file).unwrap_or_default();
            return Err(format!("dockerd does not come up; its log ({log_file}) ends with:\n{}", run::tail(&log, 15)));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    eprintln!("docker: started a private engine at unix://{socket} ({} ms)", started.elapsed().as_millis());
    Ok(Docker { host: format!("unix://{socket}"), started_here: Some(config) })
}

/// Waits until an engine answers; false when it does not come.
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
    if !run::is_installed("ip") {
        install("iproute2", &[])?;
    }
    if Path::new("/sys/class/net").join(config.bridge).exists() {
        return Ok(());
    }
    for args in [
        &["link", "add", config.bridge, "type", "bridge"][..],
        &["addr", "add", config.bridge_address, "dev", config.bridge],
        &["link", "set", config.bridge, "up"],
    ] {
        run::output(Command::new("ip").args(args).env("PATH", path_with_sbin()))?;
    }
    Ok(())
}

/// Stops a private engine, and with it its containers, and removes its files.
fn stop(config: EngineConfig) -> Result<(), String> {
    let Ok(pid) = fs::read_to_string(config.pid_file()) else {
        return Err("the private engine does not run".into());
    };
    let pid = pid.trim().to_string();
    let _ = Command::new("kill").arg(&pid).status();
    let started = Instant::now();
    while Path::new("/proc").join(&pid).join("exe").exists() && !is_zombie(&pid) {
        if started.elapsed() > START_STOP_TIMEOUT {
            return Err(format!("the private engine (process {pid}) does not stop"));
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    run::output(Command::new("ip").args(["link", "del", config.bridge]).env("PATH", path_with_sbin()))?;
    for directory in [config.run_dir, config.data_dir] {
        fs::remove_dir_all(directory).map_err(|error| format!("cannot remove {directory}: {error}"))?;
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

/// The search path with the programs of an unpacked engine before those that are installed.
pub(crate) fn path_with(install_root: &Path) -> String {
    let usr = install_root.join("usr");
    format!("{0}/sbin:{0}/bin:{1}", usr.display(), path_with_sbin())
}

/// dockerd looks for containerd, runc and iptables on its path.
fn path_with_sbin() -> String {
    let path = std::env::var("PATH").unwrap_or_default();
    format!("{path}:/usr/local/sbin:/usr/sbin:/sbin")
}
