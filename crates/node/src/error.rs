//! What keeps a daemon from starting, or makes it stop.

use crate::node::OpenError;
use engine::{EngineError, InvalidDockerHost};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// A daemon that cannot start, or had to stop. Each says what to do.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// The data directory cannot be used.
    #[error("cannot use the data directory {path}: {source}; it must be writable by the user that runs the daemon")]
    DataDir {
        /// Which.
        path: PathBuf,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// Another daemon has it.
    #[error(
        "another swarmlite daemon{pid} is running on the data directory {path}; stop it first, or start this one with another --data-dir"
    )]
    Locked {
        /// Which.
        path: PathBuf,
        /// ` (process N)`, when known.
        pid: String,
    },
    /// The engine is not there.
    #[error(
        "{source} (start the Docker Engine, say where it is with --docker-host, or try swarmlite without one with --engine embedded)"
    )]
    Engine {
        /// Why not.
        #[source]
        source: EngineError,
    },
    /// The engine's address makes no sense.
    #[error(transparent)]
    DockerHost(#[from] InvalidDockerHost),
    /// The socket is another daemon's.
    #[error(
        "the socket {path} is in use by another process; stop it first, or start this daemon with another --socket"
    )]
    SocketInUse {
        /// Which.
        path: PathBuf,
    },
    /// The socket cannot be made.
    #[error("cannot listen on the socket {path}: {source}")]
    Socket {
        /// Which.
        path: PathBuf,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// The port for services' routes is not to be had.
    #[error(
        "cannot listen on port {port} for services' routes: {source}; another web server may have it: stop that one, or give another \
         --http-port or --https-port"
    )]
    RoutePort {
        /// Which.
        port: u16,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// The socket's group is not there.
    #[error(
        "there is no group {group} on this machine for the API's socket; make it (`groupadd {group}`), or name another with --socket-group"
    )]
    NoGroup {
        /// Its name.
        group: String,
    },
    /// The socket cannot be given to its group.
    #[error(
        "cannot give the API's socket to the group {group}: {source}; run the daemon as root, or leave --socket-group out"
    )]
    GroupDenied {
        /// Its name.
        group: String,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// The dashboard's port is not to be had.
    #[error("cannot serve the dashboard on {addr}: {source}; choose another --dashboard-addr")]
    DashboardAddr {
        /// The address.
        addr: SocketAddr,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// The API's TCP port is not to be had.
    #[error("cannot serve the API on {addr}: {source}; choose another --api-addr")]
    ApiAddr {
        /// The address.
        addr: SocketAddr,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// The health port is not to be had.
    #[error("cannot serve the health port on {addr}: {source}; choose another --health-addr")]
    HealthAddr {
        /// The address.
        addr: SocketAddr,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// A file of a port with TLS is of no use.
    #[error("cannot use {path} for TLS: {reason}")]
    ApiTlsFile {
        /// Which.
        path: PathBuf,
        /// Why not.
        reason: String,
    },
    /// Raft has stopped.
    #[error(
        "this manager cannot go on: {0}. Make room on its disk if that is full, or mend it. Started again, by you or by systemd, the \
         daemon catches up by itself; its containers keep running meanwhile"
    )]
    Raft(String),
    /// The node's own state cannot be used.
    #[error(transparent)]
    Open(#[from] OpenError),
}
