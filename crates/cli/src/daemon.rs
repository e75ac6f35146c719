//! The `swarmlite daemon` command. It resolves settings from flags, environment, configuration file and defaults (in
//! that order of precedence), and sets up the process: resource limits, signals and systemd integration.
//!
//! Two helper processes use the same settings and also start here. `swarmlite data-path` (the data path) runs this
//! host's swarm networks. `swarmlite proxy` is the HTTP reverse proxy.

use crate::logging::{self, LogFormat};
use crate::supervision::{self, Restart};
use crate::systemd;
use clap::builder::{OsStringValueParser, TypedValueParser as _};
use clap::{Args, ValueEnum};
use docker_api::access_socket::SSH_USER;
use futures::FutureExt as _;
use listenfd::ListenFd;
use node::{
    ApiAccess, ApiTcp, BoundProxy, DaemonConfig, DashboardTcp, DataPathConfig, DataPathExit, DataPathOptions,
    EngineChoice, FaultFile, GenericResource, InvalidGenericResource, ProxyConfig, ProxyOptions,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use seams::Disk as _;
use serde::Deserialize;
use std::ffi::OsString;
use std::io;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The default configuration file.
const DEFAULT_CONFIG_PATH: &str = "/etc/swarmlite/daemon.toml";
/// The data path process exits with this code to make systemd restart it from a new binary.
const EXIT_REPLACED: u8 = 3;
/// The default ports of the HTTP proxy.
const HTTP_PORT: u16 = 80;
const HTTPS_PORT: u16 = 443;
/// The default disk space that a manager reserves for its Raft log.
const RAFT_RESERVE_MIB: u16 = 128;
/// The size limit for the configuration file.
const MAX_CONFIG_BYTES: usize = 1 << 20;
/// The Docker Engine's default socket.
const DEFAULT_DOCKER_HOST: &str = "unix:///var/run/docker.sock";
/// The socket at which the Docker Engine looks for the `swarmlite` network driver.
const DEFAULT_NETWORK_SOCKET: &str = "/run/docker/plugins/swarmlite.sock";

/// Arguments of `daemon`: the configuration file, and the settings from flags and the environment.
#[derive(Args, Debug, Default)]
pub(crate) struct DaemonArgs {
    /// Configuration file (TOML, with the same names as the flags) [default: /etc/swarmlite/daemon.toml, if it exists]
    #[arg(long, env = "SWARMLITE_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
}

/// Arguments of `data-path`.
#[derive(Args, Debug, Default)]
pub(crate) struct DataPathArgs {
    /// Stop the process that runs this host's swarm networks, and undo its network configuration (use after removing
    /// the daemon from this host)
    #[arg(long)]
    retire: bool,
    #[command(flatten)]
    daemon: DaemonArgs,
}

/// Arguments of `proxy`.
#[derive(Args, Debug, Default)]
pub(crate) struct ProxyArgs {
    /// Stop the running proxy (use after removing the daemon from this host)
    #[arg(long)]
    retire: bool,
    #[command(flatten)]
    daemon: DaemonArgs,
}

/// The daemon's settings. Each can be set by a flag, an environment variable or the configuration file.
#[derive(Args, Debug, Default, Clone, Deserialize, PartialEq)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct Settings {
    /// Directory for the node's state [default: /var/lib/swarmlite]
    #[arg(long, env = "SWARMLITE_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Disk space in MiB that a manager reserves for its Raft log, at most an eighth of the disk [default: 128]
    #[arg(long, env = "SWARMLITE_RAFT_RESERVE", value_name = "MIB")]
    raft_reserve: Option<u16>,
    /// Unix socket of the API [default: /run/swarmlite.sock]
    #[arg(long, env = "SWARMLITE_SOCKET", value_name = "PATH")]
    socket: Option<PathBuf>,
    /// Group allowed to use the socket, by name or ID [default: swarmlite if that group exists, otherwise root only]
    #[arg(long, env = "SWARMLITE_SOCKET_GROUP", value_name = "GROUP")]
    socket_group: Option<String>,
    /// Account to which the SSH keys of grants log in; empty disables them [default: swarmlite-ssh]
    #[arg(long, env = "SWARMLITE_SSH_USER", value_name = "USER")]
    ssh_user: Option<String>,
    /// File that a manager fills with the SSH keys of grants [default: /var/lib/swarmlite-ssh/.ssh/authorized_keys]
    #[arg(long, env = "SWARMLITE_SSH_AUTHORIZED_KEYS", value_name = "FILE")]
    ssh_authorized_keys: Option<PathBuf>,
    /// TCP address of the API, as <ip>:<port>; requires mutual TLS (all three --api-tls flags) [default: none]
    #[arg(long, env = "SWARMLITE_API_ADDR", value_name = "ADDR")]
    api_addr: Option<String>,
    /// CA certificate (PEM) for verifying API clients; separate from the swarm's CA
    #[arg(long, env = "SWARMLITE_API_TLS_CA", value_name = "FILE")]
    api_tls_ca: Option<PathBuf>,
    /// TLS certificate (PEM) for --api-addr and --dashboard-addr
    #[arg(long, env = "SWARMLITE_API_TLS_CERT", value_name = "FILE")]
    api_tls_cert: Option<PathBuf>,
    /// Private key (PEM) for --api-tls-cert
    #[arg(long, env = "SWARMLITE_API_TLS_KEY", value_name = "FILE")]
    api_tls_key: Option<PathBuf>,
    /// TCP address of the dashboard, as <ip>:<port>; requires --api-tls-cert and --api-tls-key [default: none]
    #[arg(long, env = "SWARMLITE_DASHBOARD_ADDR", value_name = "ADDR")]
    dashboard_addr: Option<String>,
    /// TCP address for /health and /metrics, as <ip>:<port>; unauthenticated and without TLS [default: none]
    #[arg(long, env = "SWARMLITE_HEALTH_ADDR", value_name = "ADDR")]
    health_addr: Option<String>,
    /// Listen address for connections from other nodes, as <ip|interface>[:port] [default: 0.0.0.0:2377]
    #[arg(long, env = "SWARMLITE_LISTEN_ADDR", value_name = "ADDR")]
    listen_addr: Option<String>,
    /// Address advertised to other nodes, as <ip|interface>[:port] [default: detected]
    #[arg(long, env = "SWARMLITE_ADVERTISE_ADDR", value_name = "ADDR")]
    advertise_addr: Option<String>,
    /// UDP port for gossip between nodes, on the listen address; must be the same on all nodes [default: 7946]
    #[arg(long, env = "SWARMLITE_GOSSIP_PORT", value_name = "PORT")]
    gossip_port: Option<u16>,
    /// UDP port for overlay network traffic, on the advertised address; used when this node initializes a swarm [default:
    /// 4789]
    #[arg(long, env = "SWARMLITE_DATA_PATH_PORT", value_name = "PORT")]
    data_path_port: Option<u16>,
    /// Hostname of the node, for running several nodes on one host [default: the engine's hostname]
    #[arg(long, env = "SWARMLITE_HOSTNAME", value_name = "NAME")]
    hostname: Option<String>,
    /// Generic resource of this node, as KIND=NUMBER or KIND=NAME (repeatable) [default: as reported by the engine]
    #[arg(long, env = "SWARMLITE_GENERIC_RESOURCE", value_name = "KIND=VALUE", value_delimiter = ',')]
    generic_resource: Option<Vec<String>>,
    /// Container engine: docker, or embedded, which only simulates containers in memory [default: docker]
    #[arg(long, env = "SWARMLITE_ENGINE", value_enum, hide_possible_values = true, value_name = "docker|embedded")]
    engine: Option<EngineName>,
    /// The Docker Engine's socket [default: unix:///var/run/docker.sock]
    #[arg(long, env = "SWARMLITE_DOCKER_HOST", value_name = "HOST")]
    docker_host: Option<String>,
    /// Directory for the in-memory secrets and configs of containers [default: /run/swarmlite]
    #[arg(long, env = "SWARMLITE_RUN_DIR", value_name = "DIR")]
    run_dir: Option<PathBuf>,
    /// Unix socket of the swarm network driver, which the engine connects to; empty disables swarm networks [default:
    /// /run/docker/plugins/swarmlite.sock]
    #[arg(long, env = "SWARMLITE_NETWORK_SOCKET", value_name = "PATH")]
    #[arg(value_parser = OsStringValueParser::new().map(PathBuf::from))]
    network_socket: Option<PathBuf>,
    /// Directory of the host's data path, shared by nodes on the same host and engine [default: the data directory]
    #[arg(long, hide = true, env = "SWARMLITE_NETWORK_DIR", value_name = "DIR")]
    network_dir: Option<PathBuf>,
    /// HTTP port for routes, on nodes that serve them (swarm update --route-nodes) [default: 80]
    #[arg(long, env = "SWARMLITE_HTTP_PORT", value_name = "PORT")]
    http_port: Option<u16>,
    /// HTTPS port for routes, on nodes that serve them [default: 443]
    #[arg(long, env = "SWARMLITE_HTTPS_PORT", value_name = "PORT")]
    https_port: Option<u16>,
    /// Log level: error, warn, info, debug, trace, or a filter such as info,swarmlite_raft=debug [default: info]
    #[arg(long, env = "SWARMLITE_LOG_LEVEL", value_name = "LEVEL")]
    log_level: Option<String>,
    /// Log format [default: text]
    #[arg(long, env = "SWARMLITE_LOG_FORMAT", value_enum, hide_possible_values = true, value_name = "text|json")]
    log_format: Option<LogFormat>,
}

/// The container engine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum EngineName {
    Docker,
    Embedded,
}

/// An invalid setting that prevents the daemon from starting.
#[derive(Debug, thiserror::Error)]
enum SettingsError {
    #[error("cannot read the configuration file {path}: {reason}")]
    Unreadable { path: PathBuf, reason: String },
    #[error("invalid configuration file {path}: {reason}")]
    InvalidFile { path: PathBuf, reason: String },
    #[error("log-level {level:?}: {reason}; use error, warn, info, debug or trace")]
    LogLevel { level: String, reason: String },
    #[error("invalid hostname {0:?}: must not contain whitespace or control characters")]
    Hostname(String),
    #[error("{0} must be at least 1")]
    ZeroPort(&'static str),
    #[error("generic-resource: {0}")]
    GenericResource(#[from] InvalidGenericResource),
    #[error("gossip-port and data-path-port are both {0}: they must be different UDP ports")]
    SamePort(u16),
    #[error("invalid {0} {1:?}: expected <ip>:<port>, such as {2}")]
    Address(&'static str, String, &'static str),
    #[error(
        "--api-addr also requires {missing}: the API is served over TCP only with mutual TLS, because API access \
         grants root access to this host. Use the same files as for dockerd's --tlsverify, or omit --api-addr and \
         forward the socket with ssh"
    )]
    ApiWithoutTls { missing: String },
    #[error(
        "--dashboard-addr requires --api-tls-cert and --api-tls-key: the dashboard is served only over TLS. To open it \
         without certificates, run `swarmlite dashboard` on a manager"
    )]
    DashboardWithoutTls,
    #[error("{0} requires --api-addr or --dashboard-addr: the Unix socket does not use TLS")]
    TlsWithoutApi(&'static str),
    #[error("--ssh-user also requires --ssh-authorized-keys: name the file from which sshd reads that account's keys")]
    SshUserWithoutFile,
    #[error(
        "socket activation must pass exactly one Unix socket for the API: {0}; compare your socket unit with swarmlite.socket"
    )]
    SocketActivation(String),
}

/// The validated settings, with defaults applied.
#[derive(Debug)]
struct ResolvedSettings {
    node: DaemonConfig,
    /// The network driver's socket and the data path's directory. `None` if swarm networks are disabled.
    data_path: Option<(PathBuf, PathBuf)>,
    /// The directory and ports of the host's HTTP proxy.
    proxy: ProxyOptions,
    log_level: String,
    log_format: LogFormat,
}

// === impl Settings ===

impl Settings {
    /// Merges two layers of settings, preferring `self`.
    fn or(self, other: Settings) -> Settings {
        Settings {
            data_dir: self.data_dir.or(other.data_dir),
            raft_reserve: self.raft_reserve.or(other.raft_reserve),
            socket: self.socket.or(other.socket),
            socket_group: self.socket_group.or(other.socket_group),
            ssh_user: self.ssh_user.or(other.ssh_user),
            ssh_authorized_keys: self.ssh_authorized_keys.or(other.ssh_authorized_keys),
            api_addr: self.api_addr.or(other.api_addr),
            api_tls_ca: self.api_tls_ca.or(other.api_tls_ca),
            api_tls_cert: self.api_tls_cert.or(other.api_tls_cert),
            api_tls_key: self.api_tls_key.or(other.api_tls_key),
            dashboard_addr: self.dashboard_addr.or(other.dashboard_addr),
            health_addr: self.health_addr.or(other.health_addr),
            listen_addr: self.listen_addr.or(other.listen_addr),
            advertise_addr: self.advertise_addr.or(other.advertise_addr),
            gossip_port: self.gossip_port.or(other.gossip_port),
            data_path_port: self.data_path_port.or(other.data_path_port),
            hostname: self.hostname.or(other.hostname),
            generic_resource: self.generic_resource.or(other.generic_resource),
            engine: self.engine.or(other.engine),
            docker_host: self.docker_host.or(other.docker_host),
            run_dir: self.run_dir.or(other.run_dir),
            network_socket: self.network_socket.or(other.network_socket),
            network_dir: self.network_dir.or(other.network_dir),
            http_port: self.http_port.or(other.http_port),
            https_port: self.https_port.or(other.https_port),
            log_level: self.log_level.or(other.log_level),
            log_format: self.log_format.or(other.log_format),
        }
    }

    fn resolve(self, debug: bool) -> Result<ResolvedSettings, SettingsError> {
        let gossip_port = self.gossip_port.unwrap_or(node::GOSSIP_PORT);
        let data_path_port = self.data_path_port.unwrap_or(node::DATA_PATH_PORT);
        for (name, port) in [("gossip-port", gossip_port), ("data-path-port", data_path_port)] {
            if port == 0 {
                return Err(SettingsError::ZeroPort(name));
            }
        }
        if gossip_port == data_path_port {
            return Err(SettingsError::SamePort(gossip_port));
        }
        if !matches!(self.ssh_user.as_deref(), None | Some("" | SSH_USER)) && self.ssh_authorized_keys.is_none() {
            return Err(SettingsError::SshUserWithoutFile);
        }
        let access = ApiAccess {
            socket_group: self.socket_group.clone().filter(|g| !g.is_empty()),
            tcp: self.api_tcp()?,
            dashboard: self.dashboard()?,
            ssh_user: self.ssh_user,
            ssh_authorized_keys: self.ssh_authorized_keys,
        };
        let health_addr = self.health_addr.as_deref().filter(|a| !a.is_empty());
        let health_addr = health_addr.map(|a| address("health-addr", a, "0.0.0.0:2378")).transpose()?;
        let data_dir = self.data_dir.unwrap_or_else(|| crate::local_daemon::DEFAULT_DATA_DIR.into());
        let log_level = self.log_level.unwrap_or_else(|| if debug { "debug" } else { "info" }.to_owned());
        let log_format = self.log_format.unwrap_or(LogFormat::Text);
        let driver_socket = self.network_socket.unwrap_or_else(|| DEFAULT_NETWORK_SOCKET.into());
        let has_networks = !driver_socket.as_os_str().is_empty();
        let host_dir = self.network_dir.unwrap_or_else(|| data_dir.clone());
        let proxy = ProxyOptions {
            dir: host_dir.clone(),
            http_port: self.http_port.unwrap_or(HTTP_PORT),
            https_port: self.https_port.unwrap_or(HTTPS_PORT),
        };
        let data_path = has_networks.then_some((driver_socket, host_dir));
        let engine = match self.engine.unwrap_or(EngineName::Docker) {
            EngineName::Docker => EngineChoice::Docker {
                host: self.docker_host.unwrap_or_else(|| DEFAULT_DOCKER_HOST.to_owned()),
                run_dir: self.run_dir.unwrap_or_else(|| "/run/swarmlite".into()),
                data_path: data_path.as_ref().map(|(socket, dir)| DataPathConfig {
                    dir: dir.clone(),
                    command: data_path_command(socket, dir, &log_level, log_format),
                }),
                proxy: ProxyConfig { options: proxy.clone(), command: proxy_command(&proxy, &log_level, log_format) },
                // An upgrade may replace the binary at its path while the daemon runs.
                watchdog: vec!["/proc/self/exe".into(), "lease-watchdog".into()],
            },
            EngineName::Embedded => EngineChoice::Embedded,
        };
        Ok(ResolvedSettings {
            node: DaemonConfig {
                data_dir,
                raft_reserve_bytes: u64::from(self.raft_reserve.unwrap_or(RAFT_RESERVE_MIB)) << 20,
                socket: self.socket.unwrap_or_else(|| "/run/swarmlite.sock".into()),
                access,
                health_addr,
                listen_addr: self.listen_addr.unwrap_or_else(|| format!("0.0.0.0:{}", node::CONTROL_PORT)),
                advertise_addr: self.advertise_addr.unwrap_or_default(),
                gossip_port,
                data_path_port,
                hostname: self.hostname.as_deref().map(hostname).transpose()?.filter(|h| !h.is_empty()),
                generic: GenericResource::parse_list(&self.generic_resource.unwrap_or_default())?,
                engine,
            },
            data_path,
            proxy,
            log_level,
            log_format,
        })
    }
}

impl Settings {
    /// Returns the dashboard's listener configuration.
    fn dashboard(&self) -> Result<Option<DashboardTcp>, SettingsError> {
        let Some(addr) = self.dashboard_addr.as_deref().filter(|a| !a.is_empty()) else { return Ok(None) };
        let addr = address("dashboard-addr", addr, "0.0.0.0:8443")?;
        let files = self.api_tls_cert.clone().zip(self.api_tls_key.clone());
        let (cert, key) = files.ok_or(SettingsError::DashboardWithoutTls)?;
        Ok(Some(DashboardTcp { addr, ca: self.api_tls_ca.clone(), cert, key }))
    }

    /// Returns the API's TCP configuration, which requires the address and all TLS files together.
    fn api_tcp(&self) -> Result<Option<ApiTcp>, SettingsError> {
        let files = [
            ("--api-tls-ca", &self.api_tls_ca),
            ("--api-tls-cert", &self.api_tls_cert),
            ("--api-tls-key", &self.api_tls_key),
        ];
        let Some(addr) = self.api_addr.as_deref().filter(|a| !a.is_empty()) else {
            let has_dashboard = self.dashboard_addr.as_ref().is_some_and(|addr| !addr.is_empty());
            return match files.iter().find(|(_, file)| file.is_some() && !has_dashboard) {
                Some((flag, _)) => Err(SettingsError::TlsWithoutApi(flag)),
                None => Ok(None),
            };
        };
        let addr = address("api-addr", addr, "0.0.0.0:2376")?;
        match (&self.api_tls_ca, &self.api_tls_cert, &self.api_tls_key) {
            (Some(ca), Some(cert), Some(key)) => {
                Ok(Some(ApiTcp { addr, ca: ca.clone(), cert: cert.clone(), key: key.clone() }))
            }
            _ => {
                let missing: Vec<_> = files.iter().filter(|(_, file)| file.is_none()).map(|(flag, _)| *flag).collect();
                Err(SettingsError::ApiWithoutTls { missing: missing.join(", ") })
            }
        }
    }
}

fn address(name: &'static str, given: &str, example: &'static str) -> Result<std::net::SocketAddr, SettingsError> {
    given.parse().map_err(|_| SettingsError::Address(name, given.to_owned(), example))
}

/// Validates a hostname. Invisible characters are rejected, because users type hostnames in placement constraints.
fn hostname(given: &str) -> Result<String, SettingsError> {
    let name = given.trim();
    match name.contains(|c: char| c.is_whitespace() || c.is_control()) {
        true => Err(SettingsError::Hostname(name.to_owned())),
        false => Ok(name.to_owned()),
    }
}

/// Returns the command line that starts the host's data path process with this binary.
fn data_path_command(socket: &Path, dir: &Path, log_level: &str, log_format: LogFormat) -> Vec<OsString> {
    let settings = ["--data-dir".into(), dir.into(), "--network-socket".into(), socket.into()];
    self_command("data-path", &settings, log_level, log_format)
}

/// Returns the command line that starts the HTTP proxy.
fn proxy_command(proxy: &ProxyOptions, log_level: &str, log_format: LogFormat) -> Vec<OsString> {
    let ports = [("--http-port", proxy.http_port), ("--https-port", proxy.https_port)];
    let ports = ports.into_iter().flat_map(|(flag, port)| [flag.into(), port.to_string().into()]);
    let settings: Vec<OsString> = ["--data-dir".into(), proxy.dir.clone().into()].into_iter().chain(ports).collect();
    self_command("proxy", &settings, log_level, log_format)
}

fn self_command(name: &str, settings: &[OsString], log_level: &str, log_format: LogFormat) -> Vec<OsString> {
    let binary = std::env::current_exe().unwrap_or_else(|_| "/proc/self/exe".into());
    let log_format = match log_format {
        LogFormat::Text => "text",
        LogFormat::Json => "json",
    };
    let mut command = vec![binary.into_os_string(), name.into()];
    command.extend_from_slice(settings);
    command.extend(["--log-level", log_level, "--log-format", log_format].map(OsString::from));
    command
}

/// Runs the daemon until SIGTERM or SIGINT.
pub(crate) async fn run(args: DaemonArgs, debug: bool) -> ExitCode {
    exit_code("daemon", start(args, debug).await)
}

/// Runs the host's data path until it is signaled or no longer needed.
pub(crate) async fn run_data_path(args: DataPathArgs, debug: bool) -> ExitCode {
    match start_data_path(args, debug, || systemd::notify(sd_notify::NotifyState::Ready)).await {
        // A daemon from a different build asked this process to exit. This exit code makes systemd restart the process
        // from the new binary (see swarmlite-network.service).
        Ok(DataPathExit::Replaced) => ExitCode::from(EXIT_REPLACED),
        ended => exit_code("data-path", ended.map(drop)),
    }
}

/// Stops the host's tasks before it shuts down.
pub(crate) async fn stop_tasks(args: DaemonArgs, debug: bool) -> ExitCode {
    let stopped = async { Ok(node::daemon::stop_tasks(&set_up(args, debug).await?.node).await?) };
    exit_code("stop-tasks", stopped.await)
}

/// Runs the host's HTTP proxy until it is signaled or no node needs it.
pub(crate) fn run_proxy(args: ProxyArgs, debug: bool) -> ExitCode {
    exit_code("proxy", serve_proxy(args, debug))
}

/// Binds the proxy's ports, drops privileges and serves requests. Linux privileges are per thread, so they are dropped
/// while no other thread exists: after the setup runtime has stopped and before the serving runtime starts.
fn serve_proxy(args: ProxyArgs, debug: bool) -> Result<(), Box<dyn std::error::Error>> {
    let setup_runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let open = setup_runtime.block_on(open_proxy(args, debug))?;
    drop(setup_runtime);
    let Some((open, faults)) = open else { return Ok(()) };
    node::drop_privileges()?;
    supervision::start(faults, Restart::Exit)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async { Ok(open.serve(shutdown_signal()?).await?) })
}

pub(crate) fn exit_code(command: &str, ended: Result<(), Box<dyn std::error::Error>>) -> ExitCode {
    match ended {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("swarmlite {command}: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn start_data_path(
    args: DataPathArgs,
    debug: bool,
    ready: impl FnOnce() + Send,
) -> Result<DataPathExit, Box<dyn std::error::Error>> {
    let resolved = set_up(args.daemon, debug).await?;
    let Some((driver_socket, dir)) = resolved.data_path else {
        // Swarm networks are disabled. Report readiness anyway, because systemd treats a service that exits before it
        // is ready as failed.
        ready();
        return Ok(DataPathExit::Done);
    };
    if args.retire {
        return match node::retire_data_path(&dir).await? {
            true => Ok(DataPathExit::Done),
            false => Err("cannot stop swarm networking: stop the Swarmlite daemon and attached containers".into()),
        };
    }
    supervision::start(FaultFile::open(&dir, FaultFile::DATA_PATH), Restart::Exit)?;
    let is_supervised = std::env::var_os("INVOCATION_ID").is_some();
    let options = DataPathOptions { dir, driver_socket, is_supervised };
    Ok(node::run_data_path(options, Box::new(ready), Box::pin(shutdown_signal()?)).await?)
}

async fn open_proxy(
    args: ProxyArgs,
    debug: bool,
) -> Result<Option<(BoundProxy, FaultFile)>, Box<dyn std::error::Error>> {
    let resolved = set_up(args.daemon, debug).await?;
    if args.retire {
        node::retire_proxy(&resolved.proxy.dir).await;
        return Ok(None);
    }
    let open = node::open_proxy(&resolved.proxy).await?;
    Ok(open.map(|open| (open, FaultFile::open(&resolved.proxy.dir, FaultFile::PROXY))))
}

async fn start(args: DaemonArgs, debug: bool) -> Result<(), Box<dyn std::error::Error>> {
    let restart = Restart::of_daemon();
    let activated = activated_socket()?;
    let resolved = set_up(args, debug).await?;
    supervision::start(FaultFile::open(&resolved.node.data_dir, FaultFile::DAEMON), restart)?;
    // This fails only if a crypto provider is already installed, and that one works equally well.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let stop = shutdown_signal()?.then(|()| systemd::stop_cause());
    let socket = resolved.node.socket.clone();
    let mut was_ready = false;
    let ready = || {
        was_ready = true;
        tracing::info!(socket = %socket.display(), version = env!("CARGO_PKG_VERSION"), "the daemon is ready");
        systemd::notify(sd_notify::NotifyState::Ready);
    };
    let ended =
        seams::catch_panic(node::daemon::run_with_socket(activated, resolved.node, Box::new(ready), Box::pin(stop)))
            .await;
    let ended = ended.ok_or_else(|| "internal error: the daemon has panicked; please report this bug".into());
    let ended: Result<(), Box<dyn std::error::Error>> = ended.and_then(|ended| Ok(ended?));
    // Raft turns a panic into an error that stops the daemon. A daemon that cannot start exits with its error instead.
    if let Err(error) = &ended
        && was_ready
        && supervision::has_faulted()
    {
        tracing::error!("{error}");
        seams::report(seams::Fault::Lost("daemon"));
        std::future::pending::<()>().await;
    }
    ended
}

/// The common startup of the daemon, the data path and the proxy: settings, logging and limits.
async fn set_up(args: DaemonArgs, debug: bool) -> Result<ResolvedSettings, SettingsError> {
    let file = read_file(args.config.as_deref()).await?;
    let resolved = args.settings.or(file).resolve(debug)?;
    logging::start(&resolved.log_level, resolved.log_format)
        .map_err(|reason| SettingsError::LogLevel { level: resolved.log_level.clone(), reason })?;
    raise_open_file_limit();
    Ok(resolved)
}

/// Raises the soft limit on open files to the hard limit. Shells and most service managers default to 1,024 for
/// compatibility with `select`. That is too low: a swarm manager needs one descriptor per node, and the proxy needs two
/// per client.
fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!(%error, limit = limit.current, "failed to raise the open file limit; the current limit caps the number of connections");
    }
}

/// Returns a future that completes on SIGTERM or SIGINT.
fn shutdown_signal() -> io::Result<impl Future<Output = ()>> {
    let mut terminate = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::terminate())?;
    Ok(async move {
        let signal = tokio::select! {
            biased;
            _ = terminate.recv() => "SIGTERM",
            _ = tokio::signal::ctrl_c() => "SIGINT",
        };
        supervision::set_stopping();
        tracing::info!(signal, "received signal, shutting down");
        systemd::notify(sd_notify::NotifyState::Stopping);
    })
}

/// Returns the API socket passed by systemd socket activation (swarmlite.socket), if any.
fn activated_socket() -> Result<Option<UnixListener>, SettingsError> {
    let mut given = ListenFd::from_env();
    match given.len() {
        0 => Ok(None),
        1 => given.take_unix_listener(0).map_err(|e| SettingsError::SocketActivation(e.to_string())),
        many => Err(SettingsError::SocketActivation(format!("received {many} sockets"))),
    }
}

async fn read_file(path: Option<&Path>) -> Result<Settings, SettingsError> {
    let (path, is_required) = match path {
        Some(path) => (path, true),
        None => (Path::new(DEFAULT_CONFIG_PATH), false),
    };
    let unreadable = |reason: String| SettingsError::Unreadable { path: path.to_owned(), reason };
    let Some(bytes) = seams::real::FileDisk.read(path).await.map_err(|e| unreadable(e.to_string()))? else {
        return if is_required { Err(unreadable("no such file".to_owned())) } else { Ok(Settings::default()) };
    };
    if bytes.len() > MAX_CONFIG_BYTES {
        return Err(unreadable(format!("the file is larger than {} MiB", MAX_CONFIG_BYTES >> 20)));
    }
    let text = text::decode(&bytes).map_err(|e| unreadable(e.to_string()))?;
    toml::from_str(&text).map_err(|e| {
        let reason = e.to_string().replace("expected u16", "expected a port number from 1 to 65535, without quotes");
        SettingsError::InvalidFile { path: path.to_owned(), reason: reason.trim().to_owned() }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(toml: &str) -> Settings {
        toml::from_str(toml).unwrap()
    }

    #[test]
    fn flags_override_file_and_defaults() {
        let flags = Settings { gossip_port: Some(7000), ..Settings::default() };
        let file = settings(
            "gossip-port = 7001\nengine = \"embedded\"\ndata-dir = \"/d\"\nhostname = \"\"\ngeneric-resource = [\"ssd=2\"]",
        );
        let resolved = flags.or(file).resolve(true).unwrap();
        assert_eq!((resolved.node.gossip_port, resolved.node.data_path_port), (7000, 4789));
        assert_eq!(
            (resolved.node.data_dir.as_path(), resolved.node.socket.as_path()),
            (Path::new("/d"), Path::new("/run/swarmlite.sock"))
        );
        assert_eq!(
            (resolved.node.engine, resolved.node.listen_addr.as_str()),
            (EngineChoice::Embedded, "0.0.0.0:2377")
        );
        assert_eq!((resolved.log_level.as_str(), resolved.node.hostname), ("debug", None));
        assert_eq!(resolved.node.generic, [GenericResource::Discrete { kind: "ssd".into(), amount: 2 }]);
        assert_eq!(settings("network-socket = \"\"").resolve(false).unwrap().data_path, None);
    }

    #[test]
    fn hostname_is_trimmed() {
        let resolved = settings("hostname = \"one\u{a0}\\n\"").resolve(false).unwrap();
        assert_eq!(resolved.node.hostname.as_deref(), Some("one"));
    }

    // Promise: daemon-errors
    #[test]
    fn invalid_settings_are_reported() {
        assert!(toml::from_str::<Settings>("gosip-port = 1").unwrap_err().to_string().contains("unknown field"));
        assert!(toml::from_str::<Settings>("gossip-port = 70000").is_err());
        let resolved = |toml| settings(toml).resolve(false).unwrap_err().to_string();
        assert_eq!(resolved("gossip-port = 0"), "gossip-port must be at least 1");
        assert!(resolved("gossip-port = 4789").contains("both 4789"));
        assert!(resolved("hostname = \"one\\ntwo\"").contains("must not contain whitespace"));
        assert!(resolved("ssh-user = \"ann\"").contains("also requires --ssh-authorized-keys"));
        let generic = resolved("generic-resource = [\"gpu\"]");
        assert!(
            generic.starts_with("generic-resource: could not parse GenericResource: incorrect term gpu"),
            "{generic}"
        );
    }

    // Promise: api-tcp
    #[test]
    fn attack_29_tcp_api_requires_mutual_tls() {
        let resolved =
            |toml: &str| settings(toml).resolve(false).map(|p| p.node.access.tcp.map(|t| t.addr.to_string()));
        let error = |toml: &str| resolved(toml).unwrap_err().to_string();
        let text = error("api-addr = \"0.0.0.0:2376\"");
        assert!(text.starts_with("--api-addr also requires --api-tls-ca, --api-tls-cert, --api-tls-key:"), "{text}");
        let one_missing = "api-addr = \"0.0.0.0:2376\"\napi-tls-cert = \"/c\"\napi-tls-key = \"/k\"";
        assert!(error(one_missing).starts_with("--api-addr also requires --api-tls-ca:"), "{}", error(one_missing));
        assert!(error("api-tls-key = \"/k\"").starts_with("--api-tls-key requires --api-addr"));
        let all = |addr: &str| {
            let files = "api-tls-ca = \"/a\"\napi-tls-cert = \"/c\"\napi-tls-key = \"/k\"";
            format!("api-addr = \"{addr}\"\n{files}")
        };
        for bad in ["2376", "0.0.0.0", "host:2376", "0.0.0.0:70000"] {
            assert!(error(all(bad).as_str()).contains("expected <ip>:<port>"), "{bad}");
        }
        assert_eq!(resolved(all("10.0.0.1:2376").as_str()).unwrap().as_deref(), Some("10.0.0.1:2376"));
        assert_eq!(resolved("").unwrap(), None);
    }

    // Promise: daemon-errors
    #[test]
    fn health_port_is_off_by_default() {
        let resolved = |toml: &str| settings(toml).resolve(false).map(|p| p.node.health_addr.map(|a| a.to_string()));
        assert_eq!(resolved("").unwrap(), None);
        assert_eq!(resolved("health-addr = \"\"").unwrap(), None);
        assert_eq!(resolved("health-addr = \"[::]:2378\"").unwrap().as_deref(), Some("[::]:2378"));
        let error = resolved("health-addr = \"2378\"").unwrap_err().to_string();
        assert_eq!(error, "invalid health-addr \"2378\": expected <ip>:<port>, such as 0.0.0.0:2378");
    }

    #[tokio::test]
    async fn disabled_data_path_signals_ready_before_exit() {
        let daemon = DaemonArgs { config: Some("/dev/null".into()), settings: settings("network-socket = \"\"") };
        let mut is_ready = false;
        let ended = start_data_path(DataPathArgs { retire: false, daemon }, false, || is_ready = true).await;
        assert_eq!((ended.unwrap(), is_ready), (DataPathExit::Done, true));
    }

    #[tokio::test]
    async fn explicit_config_file_must_exist() {
        let missing = read_file(Some(Path::new("/nonexistent/daemon.toml"))).await;
        assert_eq!(
            missing.unwrap_err().to_string(),
            "cannot read the configuration file /nonexistent/daemon.toml: no such file"
        );
    }
}
