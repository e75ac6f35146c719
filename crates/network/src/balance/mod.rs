//! nftables rules for VIP load balancing, published ports and packet filtering.
//!
//! A service's virtual IP (VIP) is not assigned to any interface. A DNAT rule in the client's own network namespace
//! translates the VIP to a ready container's address, so packets do not pass through a load balancer.

mod anti_spoof;
mod conn_reset;
mod conntrack;
mod host_address;
mod isolation;
mod mesh;
mod namespace;
mod netlink;
mod ports;
mod script;
mod tunnel_filter;
mod vip;

pub use anti_spoof::AntiSpoofRules;
pub use conntrack::Flow;
pub(crate) use conntrack::protocol_number;
pub use host_address::HostAddress;
pub(crate) use mesh::peers;
pub use mesh::{ENCRYPTED_MESH_LINK, MESH_LINK, MESH_TABLE, Mesh, mesh_rules, node_sources};
pub use namespace::{Namespace, NamespaceError};
pub(crate) use netlink::ChangeListener;
pub use netlink::Family;
pub(crate) use ports::{Restrictions, Upstream};
pub use script::NftScript;
pub use tunnel_filter::{TunnelFilter, tunnel_filter};
pub use vip::{DnsRedirect, VipRules, vip_rules};

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// A set of nftables rules that is created and updated atomically.
pub trait Rules: Clone + Send + 'static {
    /// Returns a script that replaces the existing rules with these.
    fn full_script(&self) -> NftScript;
    /// Returns a script that turns the previous rules into these, or `None` if nothing changes.
    fn changes_from(&self, previous: &Self) -> Option<NftScript>;
    /// Returns true if some flows (conntrack entries) that the previous rules allowed may now be forbidden.
    fn forbids_more_than(&self, previous: &Self) -> bool;
    /// Returns true if a flow may continue. `before` holds the previous rules, if they are known.
    fn allows(&self, before: Option<&Self>, flow: &Flow) -> bool;
}

/// The rules of the host's network namespace, for published ports and tunnel packets.
pub type HostRules = (Mesh, TunnelFilter);

/// How long `delete_forbidden_flows` waits for containers to reply to new connections. A live container replies within
/// this time.
const REPLY_GRACE_PERIOD: Duration = Duration::from_millis(50);

/// Maintains the rules of one network namespace.
#[derive(Debug)]
pub struct RuleManager<R> {
    namespace: Namespace,
    applied: Option<AppliedRules<R>>,
}

/// The rules that were last loaded into the kernel.
#[derive(Debug)]
struct AppliedRules<R> {
    rules: R,
    /// The nftables generation (the kernel's change counter) after the rules were loaded. `None` if another process
    /// made a change at the same time.
    generation: Option<u32>,
    /// Whether the `apply` call that loaded `rules` detected a change by another process.
    was_modified: bool,
}

/// Two rule sets in one namespace. They must share one [`RuleManager`]. With two managers, each would mistake the
/// other's updates for changes by another process.
impl<A: Rules, B: Rules> Rules for (A, B) {
    fn full_script(&self) -> NftScript {
        self.0.full_script().and(self.1.full_script())
    }

    fn changes_from(&self, previous: &(A, B)) -> Option<NftScript> {
        match (self.0.changes_from(&previous.0), self.1.changes_from(&previous.1)) {
            (Some(one), Some(other)) => Some(one.and(other)),
            (one, other) => one.or(other),
        }
    }

    fn forbids_more_than(&self, previous: &(A, B)) -> bool {
        self.0.forbids_more_than(&previous.0) || self.1.forbids_more_than(&previous.1)
    }

    fn allows(&self, before: Option<&(A, B)>, flow: &Flow) -> bool {
        self.0.allows(before.map(|before| &before.0), flow) && self.1.allows(before.map(|before| &before.1), flow)
    }
}

// === impl RuleManager ===

impl<R: Rules> RuleManager<R> {
    /// Creates a manager for `namespace`. Its first `apply` replaces any existing rules.
    pub fn new(namespace: Namespace) -> RuleManager<R> {
        RuleManager { namespace, applied: None }
    }

    /// Returns the rules that were applied last.
    pub fn applied(&self) -> Option<&R> {
        self.applied.as_ref().map(|previous| &previous.rules)
    }

    /// Returns true if another process has changed the namespace's rules since the last `apply`. Also returns true if
    /// the last `apply` detected such a change. That `apply` may have run in the middle of a firewall reload, which
    /// takes several steps, so the rules must be checked again.
    pub async fn is_modified_externally(&self) -> bool {
        let Some(previous) = &self.applied else { return false };
        self.namespace.generation().await.is_ok_and(|now| previous.was_modified || previous.generation != Some(now))
    }

    /// Returns true if another process has removed a table that the applied rules contain.
    pub async fn is_table_missing(
        &self,
        family: Family,
        table: &'static str,
        is_expected: impl Fn(&R) -> bool,
    ) -> bool {
        self.applied().is_some_and(is_expected)
            && self.namespace.has_table(family, table).await.is_ok_and(|is_there| !is_there)
    }

    /// Applies the rules, deletes the flows to containers that are gone, and returns the number of deleted flows.
    ///
    /// This method is also suitable for periodic checks. It is cheap if nothing has changed, and it reloads all rules
    /// if another process has changed them.
    pub async fn apply(&mut self, rules: R) -> Result<usize, NamespaceError> {
        let previous = self.applied.take();
        let before = self.namespace.generation().await?;
        let script = match &previous {
            Some(previous) if previous.generation == Some(before) => rules.changes_from(&previous.rules),
            _ => Some(rules.full_script()),
        };
        let was_modified =
            previous.as_ref().is_some_and(|previous| previous.generation.is_some_and(|known| known != before));
        let mut generation = Some(before);
        if let Some(script) = script {
            self.namespace.nft(&script).await?;
            let after = self.namespace.generation().await?;
            generation = (after == before.wrapping_add(1)).then_some(after);
        }
        let previous = previous.map(|previous| previous.rules);
        let mut deleted = 0;
        if previous.as_ref().is_none_or(|previous| rules.forbids_more_than(previous)) {
            deleted = self.delete_forbidden_flows(&rules, previous.as_ref()).await?;
        }
        self.applied = Some(AppliedRules { rules, generation, was_modified });
        Ok(deleted)
    }

    /// Deletes the flows that `rules` forbid, and returns their number. `before` holds the previous rules.
    async fn delete_forbidden_flows(&self, rules: &R, before: Option<&R>) -> Result<usize, NamespaceError> {
        let allows = || {
            let (rules, before) = (rules.clone(), before.cloned());
            move |flow: &Flow| rules.allows(before.as_ref(), flow)
        };
        let (is_allowed, has_pending) = (allows(), Arc::new(AtomicBool::new(false)));
        let waiting = Arc::clone(&has_pending);
        let first = self.namespace.delete_flows(move |flow| {
            // Some rules allow only established connections, for example to a draining container. A new connection is
            // not established until the container replies. If a flow lacks only that reply, keep it for now, and check
            // it again after `REPLY_GRACE_PERIOD`.
            let is_pending = !is_allowed(flow) && !flow.has_reply && is_allowed(&Flow { has_reply: true, ..*flow });
            waiting.fetch_or(is_pending, Ordering::Relaxed);
            is_pending || is_allowed(flow)
        });
        let deleted = first.await?;
        if !has_pending.load(Ordering::Relaxed) {
            return Ok(deleted);
        }
        tokio::time::sleep(REPLY_GRACE_PERIOD).await;
        Ok(deleted + self.namespace.delete_flows(allows()).await?)
    }
}
