//! Follows changed addresses, for example after a new DHCP lease. Every component of a member reads its addresses when
//! it starts, so the node restarts the member to change them. Containers keep running meanwhile.

use super::{JOIN_TIMEOUT, Node, OpenError, State, busy};
use crate::addr;
use crate::member::clone_guard::Winner;
use crate::member::{Member, join};
use crate::storage::disk_keys::DiskKeys;
use crate::storage::state::Membership;
use api::SwarmError;
use model::Role;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// The interval between two checks of the host's addresses.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

// === impl Node (addresses) ===

impl Node {
    /// Restarts the member whenever its address has been replaced, and starts a member that waits for its address.
    /// Stops a member that is a clone.
    pub(super) async fn follow_addresses(self) {
        let mut was_missing = false;
        loop {
            let guard = self.member().map(|member| member.clone_guard.clone());
            let recognized = async {
                match guard {
                    Some(guard) => guard.recognized().await,
                    None => std::future::pending().await,
                }
            };
            if let Ok(original) = tokio::time::timeout(POLL_INTERVAL, recognized).await {
                self.stop_clone(original).await;
                continue;
            }
            let needs_start = match self.state() {
                State::Active(member) => self.has_new_address(&member, &mut was_missing),
                state => matches!(state, State::Waiting(..)),
            };
            if needs_start {
                self.restart_member().await;
            }
        }
    }

    /// Returns whether the member must move to another address. Warns once if its address is gone and there is no
    /// other one yet.
    fn has_new_address(&self, member: &Member, was_missing: &mut bool) -> bool {
        let (known, role, interfaces) = (member.membership(), member.identity().role, &*self.inner.context.interfaces);
        if known.with_current_addrs(role, &self.inner.config.listen_addr, interfaces) != known {
            return true;
        }
        let interface = known.interface_without_addr(role, interfaces);
        if let Some(interface) = interface.filter(|_| !*was_missing) {
            tracing::warn!(
                "this host no longer has the address {}, so other nodes cannot reach it; waiting for an address on \
                 {interface}. Check the link and the DHCP server",
                known.advertise_addr.ip()
            );
        }
        *was_missing = interface.is_some();
        false
    }

    async fn stop_clone(&self, original: Winner) {
        let _changing = self.inner.changing.lock().await;
        let _restarting = self.inner.restarting.lock().await;
        let State::Active(member) = self.state() else { return tokio::time::sleep(POLL_INTERVAL).await };
        self.set_state(State::Pending(member.membership().advertise_addr.ip().to_string()));
        member.stop().await;
        let error = self.mark_as_clone(&member.membership(), original).await;
        self.set_state(self.waiting(member.disk_keys(), &error));
    }

    async fn restart_member(&self) {
        let _restarting = self.inner.restarting.lock().await;
        let Ok(_changing) = self.inner.changing.try_lock() else { return };
        let keys = match self.state() {
            State::Active(member) => {
                self.set_state(State::Pending(member.membership().advertise_addr.ip().to_string()));
                member.stop().await;
                member.disk_keys()
            }
            State::Waiting(keys, _) => keys,
            State::Inactive | State::Pending(_) | State::Locked(_) | State::Leaving(_) | State::Broken(_) => return,
        };
        let state = match self.resume_with(keys.clone()).await {
            Ok(member) => State::Active(member),
            Err(error) => self.waiting(keys, &error),
        };
        self.set_state(state);
    }

    /// Returns the state of a node whose member failed to start. Logs the reason if it is new.
    pub(super) fn waiting(&self, keys: DiskKeys, error: &OpenError) -> State {
        let text = error.to_string();
        if !matches!(self.state(), State::Waiting(_, known) if known == text) {
            tracing::error!("{text}");
        }
        State::Waiting(keys, text)
    }

    /// Updates saved addresses that the host no longer has. Returns true if the membership has changed.
    pub(super) fn refresh_addresses(&self, membership: &mut Membership, role: Role) -> bool {
        let interfaces = &*self.inner.context.interfaces;
        let mut next = membership.with_current_addrs(role, &self.inner.config.listen_addr, interfaces);
        let now = model::Timestamp::from_unix(self.inner.context.env.clock.unix_now());
        next.host.observe([membership.advertise_addr, next.advertise_addr], interfaces, now);
        next = next.with_interface(interfaces);
        let pairs = [(membership.advertise_addr, next.advertise_addr), (membership.listen_addr, next.listen_addr)];
        if let Some((old, new)) = pairs.into_iter().find(|(old, new)| old != new) {
            let (old, new) = (old.ip(), new.ip());
            if membership.former_addr == Some(new) {
                tracing::warn!("this host has the address {new} again: using it instead of {old}");
            } else {
                tracing::warn!("this host no longer has the address {old}: using {new} instead");
            }
        }
        // Releases up to 0.3.0 saved `0.0.0.0` for an IPv6 node too.
        next.listen_addr = addr::widened(next.listen_addr, next.advertise_addr.ip());
        let has_changed = next != *membership;
        *membership = next;
        has_changed
    }

    /// Fails if the member could not listen because the host lacks its address.
    pub(super) async fn check_listen_addr_exists(&self, membership: &Membership) -> Result<(), OpenError> {
        let (ip, context) = (membership.listen_addr.ip(), &self.inner.context);
        if ip.is_unspecified() || addr::interface_of(ip, &*context.interfaces).is_some() {
            return Ok(());
        }
        // A host can also bind addresses that no interface lists, such as 127.0.0.2. The probe must not use the gossip
        // port: a child process that is started meanwhile holds a copy of the socket until it executes its program.
        match context.env.net.bind_udp(SocketAddr::new(ip, 0)).await {
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Err(OpenError::NoListenAddr(ip)),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Handles `join` on a member. If the member has no session, and one of its managers now answers at one of
    /// `remotes`, it reconnects there. The node's certificate authenticates it, so the token is not used.
    pub(super) async fn join_moved_manager(&self, member: &Member, remotes: &[String]) -> Result<(), SwarmError> {
        let changing = self.inner.changing.try_lock().map_err(|_| busy())?;
        let mut session = member.session();
        let is_connected = session.borrow().connected;
        if is_connected {
            return Err(SwarmError::AlreadyInSwarm);
        }
        let addrs = join::resolve_remotes(&self.inner.context, remotes).await.unwrap_or_default();
        if !tokio::time::timeout(JOIN_TIMEOUT, member.find_manager_at(&addrs)).await.unwrap_or(false) {
            return Err(SwarmError::AlreadyInSwarm);
        }
        drop(changing);
        let connected = async { session.wait_for(|session| session.connected).await.is_ok() };
        let is_connected = tokio::time::timeout(JOIN_TIMEOUT, connected).await.unwrap_or(false);
        if is_connected { Ok(()) } else { Err(SwarmError::JoinTimeout) }
    }
}
