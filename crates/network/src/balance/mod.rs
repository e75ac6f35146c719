//! Virtual addresses: each container's own kernel spreads its new connections over a service's containers that are ready.
//!
//! No interface has a virtual address. A rule in the namespace of whoever connects puts a container's address in its place, so that
//! packets need no way through a balancer.

mod anti_spoof;
mod conn_reset;
mod conntrack;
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
pub(crate) use mesh::peers;
pub use mesh::{MESH_LINK, MESH_TABLE, Mesh, mesh_rules};
pub use namespace::{Namespace, NamespaceError};
pub(crate) use netlink::ChangeListener;
pub use netlink::Family;
pub(crate) use ports::Upstream;
pub use script::NftScript;
pub use tunnel_filter::{TunnelFilter, tunnel_filter};
pub use vip::{DnsRedirect, VipRules, vip_rules};

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Rules that are made in one step, and changed in one.
pub trait Rules: Clone + Send + 'static {
    /// Puts exactly these in the place of whatever there is.
    fn full_script(&self) -> NftScript;
    /// Turns those that were made before into these; `None` when nothing is to be done.
    fn changes_from(&self, previous: &Self) -> Option<NftScript>;
    /// Whether there can be connections that were allowed before and are not now.
    fn forbids_more_than(&self, previous: &Self) -> bool;
    /// Whether a connection may go on. `before` are the rules until now, where they are known.
    fn allows(&self, before: Option<&Self>, flow: &Flow) -> bool;
}

/// The rules of the machine's own network namespace: for published ports, and for the swarm's tunnels.
pub type HostRules = (Mesh, TunnelFilter);

/// Within this time a container that is there answers to a new connection.
const REPLY_GRACE_PERIOD: Duration = Duration::from_millis(50);

/// Keeps the rules of one namespace.
#[derive(Debug)]
pub struct RuleManager<R> {
    namespace: Namespace,
    applied: Option<AppliedRules<R>>,
}

/// What the kernel was given last.
#[derive(Debug)]
struct AppliedRules<R> {
    rules: R,
    /// The change that it came with; `None` when somebody else's came between.
    generation: Option<u32>,
    /// Somebody else had changed rules before that.
    was_modified: bool,
}

/// Rules of two kinds in one namespace, which change together: each would take the other's changes for somebody else's.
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
    /// For a namespace of which nothing is known.
    pub fn new(namespace: Namespace) -> RuleManager<R> {
        RuleManager { namespace, applied: None }
    }

    /// The rules that were made last, if any were.
    pub fn applied(&self) -> Option<&R> {
        self.applied.as_ref().map(|previous| &previous.rules)
    }

    /// Whether somebody else has changed rules in the namespace since ours were made, or just before: a firewall that is loaded again goes
    /// on with it, and what was looked at meanwhile is to be looked at once more.
    pub async fn is_modified_externally(&self) -> bool {
        let Some(previous) = &self.applied else { return false };
        self.namespace.generation().await.is_ok_and(|now| previous.was_modified || previous.generation != Some(now))
    }

    /// Whether somebody else has removed a table that was made.
    pub async fn is_table_missing(&self, table: &'static str, is_expected: impl Fn(&R) -> bool) -> bool {
        self.applied().is_some_and(is_expected)
            && self.namespace.has_table(Family::Ip, table).await.is_ok_and(|is_there| !is_there)
    }

    /// Makes new connections follow these rules, and ends those to containers that are gone. Says how many that were. Costs next
    /// to nothing when all is as it was, and makes everything anew when somebody else touched the kernel's rules: so it is for
    /// changes, and for a look now and then.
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

    /// Ends the connections that these rules do not allow, and says how many those were. `before` are the rules until now.
    async fn delete_forbidden_flows(&self, rules: &R, before: Option<&R>) -> Result<usize, NamespaceError> {
        let allows = || {
            let (rules, before) = (rules.clone(), before.cloned());
            move |flow: &Flow| rules.allows(before.as_ref(), flow)
        };
        let (is_allowed, has_pending) = (allows(), Arc::new(AtomicBool::new(false)));
        let waiting = Arc::clone(&has_pending);
        let first = self.namespace.delete_flows(move |flow| {
            // The container that it was sent to may be about to answer, and may finish what was begun.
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
