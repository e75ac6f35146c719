//! The access socket, to which every local user may connect. Its callers have only the rights of their grants.

use crate::daemon::api_listener::{bind_socket, remove_socket, user_name};
use crate::daemon::error::DaemonError;
use crate::node::Node;
use api::{AccessLevel, Api, Caller, Credential};
use docker_api::access_socket::{PREAMBLE_BYTES_MAX, Preamble};
use model::{AccessRole, Grant};
use parking_lot::Mutex;
use seams::{Tasks, accept_with_retry};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::net::{UnixListener, UnixStream};

/// The maximum number of connections, in total and per user. All users without a grant count as one user, so that they
/// cannot lock out the others.
const CONNECTIONS_MAX: usize = 512;
const CONNECTIONS_PER_USER_MAX: usize = 128;
/// The timeout for receiving the preamble.
const PREAMBLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Identifies and serves the clients of the access socket.
pub(super) struct AccessServer {
    node: Node,
    api: Api,
    /// The account whose connections start with a preamble, if this node accepts SSH keys.
    ssh_user: Option<String>,
    slots: Slots,
    tasks: Tasks,
}

/// The bound socket. Dropping it removes the socket, and leaves its connections open.
pub(super) struct AccessSocket {
    path: PathBuf,
    accepting: Tasks,
}

/// The user of each open connection.
#[derive(Default)]
struct Slots(Mutex<Vec<Weak<str>>>);

// === impl AccessServer ===

impl AccessServer {
    /// Creates a server whose clients do not count toward the limits of `api`.
    pub(super) fn new(node: &Node, api: &Api, ssh_user: Option<String>, tasks: &Tasks) -> Arc<AccessServer> {
        let (api, slots) = (api.for_another_listener(), Slots::default());
        Arc::new(AccessServer { node: node.clone(), api, ssh_user, slots, tasks: tasks.clone() })
    }

    /// Binds the socket, and serves it until the result is dropped.
    pub(super) async fn listen(self: Arc<Self>, path: &Path) -> Result<AccessSocket, DaemonError> {
        let listener: UnixListener = bind_socket(path, None).await?.into();
        let socket = AccessSocket { path: path.to_owned(), accepting: self.tasks.child() };
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o666))
            .map_err(|source| DaemonError::Socket { path: path.to_owned(), source })?;
        socket.accepting.spawn("access socket", async move {
            loop {
                let (stream, _) = accept_with_retry("a connection to the access socket", || listener.accept()).await;
                self.admit(stream);
            }
        });
        Ok(socket)
    }

    fn admit(self: &Arc<Self>, mut stream: UnixStream) {
        // The kernel records the credentials when the client connects, so the client cannot choose them.
        let Ok(peer) = stream.peer_cred() else { return };
        let name = user_name(peer.uid());
        if self.ssh_user.as_ref() != Some(&name) {
            let owner = self.find_user(|user, _| user == name).unwrap_or_default();
            let caller = Caller { access: AccessLevel::GrantOnly, name, ..Caller::local() };
            return self.serve(stream, caller, &owner);
        }
        let Some(waiting) = self.slots.try_acquire(&name) else { return };
        let server = self.clone();
        self.tasks.isolated().spawn("SSH key preamble", async move {
            let preamble = tokio::time::timeout(PREAMBLE_TIMEOUT, read_preamble(&mut stream)).await;
            drop(waiting);
            let Ok(Some(Preamble { fingerprint, address })) = preamble else {
                tracing::debug!("access socket connection refused: the SSH account did not name a key");
                return;
            };
            // An unknown key has no name, and therefore no grant. The API rejects its requests.
            let owner = server.find_user(|_, grant| grant.ssh_keys.contains_key(&fingerprint)).unwrap_or_default();
            let (name, credential) = (owner.clone(), Credential::SshKey(fingerprint));
            let caller = Caller { access: AccessLevel::GrantOnly, name, expires_at: None, credential, address };
            server.serve(stream, caller, &owner);
        });
    }

    /// Serves a connection that counts toward the limit of `owner`.
    fn serve(&self, stream: UnixStream, caller: Caller, owner: &str) {
        let Some(slot) = self.slots.try_acquire(owner) else {
            tracing::debug!(user = %caller.name, "access socket connection refused: too many connections");
            return;
        };
        let api = self.api.clone();
        self.tasks.isolated().spawn_graceful("api connection", async move {
            api.serve_as(Box::new(stream), caller).await;
            drop(slot);
        });
    }

    /// Returns the name of the first user whose grant matches and is not revoked.
    fn find_user(&self, matches: impl Fn(&str, &Grant) -> bool) -> Option<String> {
        let state = api::Swarm::store(&self.node).ok()?.local();
        let grants = &state.cluster()?.security.access;
        let found = grants.iter().find(|&(user, grant)| grant.role != AccessRole::Revoked && matches(user, grant));
        found.map(|(user, _)| user.clone())
    }
}

/// Reads the preamble, one byte at a time, so that the first request stays in the stream.
async fn read_preamble(stream: &mut (impl AsyncRead + Unpin)) -> Option<Preamble> {
    let mut line = Vec::new();
    while line.len() < PREAMBLE_BYTES_MAX && line.last() != Some(&b'\n') {
        line.push(stream.read_u8().await.ok()?);
    }
    Preamble::parse(std::str::from_utf8(&line).ok()?)
}

// === impl AccessSocket ===

impl Drop for AccessSocket {
    fn drop(&mut self) {
        self.accepting.stop();
        remove_socket(&self.path);
    }
}

// === impl Slots ===

impl Slots {
    /// Acquires a slot, which is released on drop. Returns `None` if a limit is reached.
    fn try_acquire(&self, user: &str) -> Option<Arc<str>> {
        let mut taken = self.0.lock();
        taken.retain(|slot| slot.strong_count() > 0);
        let own = taken.iter().filter(|slot| slot.upgrade().as_deref() == Some(user)).count();
        if taken.len() >= CONNECTIONS_MAX || own >= CONNECTIONS_PER_USER_MAX {
            return None;
        }
        let slot = Arc::<str>::from(user);
        taken.push(Arc::downgrade(&slot));
        Some(slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_limited_per_user_and_in_total() {
        let slots = Slots::default();
        let fill = |user: &str| std::iter::from_fn(|| slots.try_acquire(user)).collect::<Vec<_>>();
        let held = ["", "ann", "bob", "ci"].map(fill);
        assert!(held.iter().all(|own| own.len() == CONNECTIONS_PER_USER_MAX));
        assert!(slots.try_acquire("dan").is_none());
        drop(held);
        assert!(slots.try_acquire("ann").is_some());
    }

    #[tokio::test]
    async fn preamble_is_required_bounded_and_leaves_the_request() {
        let preamble = Preamble { fingerprint: "SHA256:abc".to_owned(), address: None };
        let text = format!("{}GET /_ping HTTP/1.1\r\n", preamble.to_line());
        let mut input = text.as_bytes();
        assert_eq!(read_preamble(&mut input).await, Some(preamble));
        assert!(input.starts_with(b"GET "));
        assert_eq!(read_preamble(&mut input).await, None);
        assert_eq!(read_preamble(&mut input).await, None);
        assert_eq!(read_preamble(&mut tokio::io::repeat(b'x')).await, None);
    }
}
