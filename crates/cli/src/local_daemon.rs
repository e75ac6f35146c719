//! Tells whether this machine has a daemon.

use std::path::Path;

/// The daemon's default data directory.
pub(crate) const DEFAULT_DATA_DIR: &str = "/var/lib/swarmlite";
/// This machine has a daemon if any of these paths exists. Checking only the socket could miss a stopped daemon, which
/// may have removed its socket.
const DAEMON_PATHS: [&str; 3] = ["/run/swarmlite.sock", DEFAULT_DATA_DIR, "/etc/swarmlite/daemon.toml"];

/// Returns whether this machine has a daemon, running or not. A path that cannot be checked counts as present.
pub(crate) fn has_local_daemon() -> bool {
    DAEMON_PATHS.iter().any(|path| Path::new(path).try_exists().unwrap_or(true))
}
