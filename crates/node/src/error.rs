//! Errors that prevent a daemon from starting or make it stop.

use crate::node::OpenError;
use engine::{EngineError, InvalidDockerHost};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

/// An error that prevents a daemon from starting or makes it stop. Each message includes the next step.
#[derive(Debug, thiserror::Error)]
pub enum DaemonError {
    /// The data directory cannot be used.
    #[error("cannot use the data directory {path}: {source}; it must be writable by the user that runs the daemon")]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// Another daemon has locked the data directory.
    #[error(
        "another swarmlite daemon{pid} is running on the data directory {path}; stop it first, or start this one with another --data-dir"
    )]
    Locked {
        /// The directory.
        path: PathBuf,
        /// ` (process N)`, if the process is known.
        pid: String,
    },
    /// The engine is unreachable.
    #[error(
        "{source} (start the Docker Engine, say where it is with --docker-host, or try swarmlite without one with --engine embedded)"
    )]
    Engine {
        /// The cause.
        #[source]
        source: EngineError,
    },
    /// The engine's address is invalid.
    #[error(transparent)]
    DockerHost(#[from] InvalidDockerHost),
    /// Another process is listening on the socket.
    #[error(
        "the socket {path} is in use by another process; stop it first, or start this daemon with another --socket"
    )]
    SocketInUse {
        /// The socket's path.
        path: PathBuf,
    },
    /// The socket cannot be created.
    #[error("cannot listen on the socket {path}: {source}")]
    Socket {
        /// The socket's path.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The HTTP proxy cannot bind a port.
    #[error(
        "cannot listen on port {port} for services' routes: {source}; another web server may have it: stop that one, or give another \
         --http-port or --https-port"
    )]
    RoutePort {
        /// The port.
        port: u16,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The socket's group does not exist.
    #[error(
        "there is no group {group} on this machine for the API's socket; make it (`groupadd {group}`), or name another with --socket-group"
    )]
    NoGroup {
        /// The group's name.
        group: String,
    },
    /// The socket's group cannot be set.
    #[error(
        "cannot give the API's socket to the group {group}: {source}; run the daemon as root, or leave --socket-group out"
    )]
    GroupDenied {
        /// The group's name.
        group: String,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The dashboard's port cannot be bound.
    #[error("cannot serve the dashboard on {addr}: {source}; choose another --dashboard-addr")]
    DashboardAddr {
        /// The address.
        addr: SocketAddr,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The API's TCP port cannot be bound.
    #[error("cannot serve the API on {addr}: {source}; choose another --api-addr")]
    ApiAddr {
        /// The address.
        addr: SocketAddr,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The health port cannot be bound.
    #[error("cannot serve the health port on {addr}: {source}; choose another --health-addr")]
    HealthAddr {
        /// The address.
        addr: SocketAddr,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// A certificate or key file is unusable.
    #[error("cannot use {path} for TLS: {reason}")]
    ApiTlsFile {
        /// The file.
        path: PathBuf,
        /// The cause.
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
