//! Virtual addresses: each container's own kernel spreads its new connections over a service's containers that are ready.
//!
//! No interface has a virtual address. A rule in the namespace of whoever connects puts a container's address in its place, so that
//! packets need no way through a balancer.

mod flows;
mod identities;
mod isolation;
mod mesh;
mod namespace;
mod netlink;
mod nudge;
mod ports;
mod ruleset;
mod script;
mod senders;

pub use flows::Flow;
pub(crate) use flows::number;
pub use identities::Identities;
pub(crate) use mesh::peers;
pub use mesh::{MESH_LINK, MESH_TABLE, Mesh, mesh};
pub use namespace::{Namespace, NamespaceError};
pub(crate) use netlink::Changes;
pub use netlink::Family;
pub(crate) use ports::Upstream;
pub use ruleset::{DnsRedirect, Ruleset, rules};
pub use script::Script;
pub use senders::{Senders, senders};

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Rules that are made in one step, and changed in one.
pub trait Rules: Clone + Send + 'static {
    /// Puts exactly these in the place of whatever there is.
    fn whole(&self) -> Script;
    /// Turns those that were made before into these; `None` when nothing is to be done.
    fn changes_from(&self, made: &Self) -> Option<Script>;
    /// Whether there can be connections that were allowed before and are not now.
    fn forbids_more_than(&self, made: &Self) -> bool;
    /// Whether a connection may go on. `before` are the rules until now, where they are known.
    fn allows(&self, before: Option<&Self>, flow: &Flow) -> bool;
}

/// The rules of the machine's own network namespace: for published ports, and for the swarm's tunnels.
pub type HostRules = (Mesh, Senders);

/// Within this time a container that is there answers to a new connection.
const ANSWERS_WITHIN: Duration = Duration::from_millis(50);

/// Keeps the rules of one namespace.
#[derive(Debug)]
pub struct Balancer<R> {
    namespace: Namespace,
    made: Option<Made<R>>,
}

/// What the kernel was given last.
#[derive(Debug)]
struct Made<R> {
    rules: R,
    /// The change that it came with; `None` when somebody else's came between.
    generation: Option<u32>,
    /// Somebody else had changed rules before that.
    was_disturbed: bool,
}

/// Rules of two kinds in one namespace, which change together: each would take the other's changes for somebody else's.
impl<A: Rules, B: Rules> Rules for (A, B) {
    fn whole(&self) -> Script {
        self.0.whole().and(self.1.whole())
    }

    fn changes_from(&self, made: &(A, B)) -> Option<Script> {
        match (self.0.changes_from(&made.0), self.1.changes_from(&made.1)) {
            (Some(one), Some(other)) => Some(one.and(other)),
            (one, other) => one.or(other),
        }
    }

    fn forbids_more_than(&self, made: &(A, B)) -> bool {
        self.0.forbids_more_than(&made.0) || self.1.forbids_more_than(&made.1)
    }

    fn allows(&self, before: Option<&(A, B)>, flow: &Flow) -> bool {
        self.0.allows(before.map(|before| &before.0), flow) && self.1.allows(before.map(|before| &before.1), flow)
    }
}

// === impl Balancer ===

impl<R: Rules> Balancer<R> {
    /// For a namespace of which nothing is known.
    pub fn new(namespace: Namespace) -> Balancer<R> {
        Balancer { namespace, made: None }
    }

    /// The rules that were made last, if any were.
    pub fn made(&self) -> Option<&R> {
        self.made.as_ref().map(|made| &made.rules)
    }

    /// Whether somebody else has changed rules in the namespace since ours were made, or just before: a firewall that is loaded again goes
    /// on with it, and what was looked at meanwhile is to be looked at once more.
    pub async fn is_disturbed(&self) -> bool {
        let Some(made) = &self.made else { return false };
        self.namespace.generation().await.is_ok_and(|now| made.was_disturbed || made.generation != Some(now))
    }

    /// Whether somebody else has removed a table that was made.
    pub async fn has_lost(&self, table: &'static str, is_made: impl Fn(&R) -> bool) -> bool {
        self.made().is_some_and(is_made)
            && self.namespace.has_table(Family::Ip, table).await.is_ok_and(|is_there| !is_there)
    }

    /// Makes new connections follow these rules, and ends those to containers that are gone. Says how many that were. Costs next
    /// to nothing when all is as it was, and makes everything anew when somebody else touched the kernel's rules: so it is for
    /// changes, and for a look now and then.
    pub async fn make(&mut self, rules: R) -> Result<usize, NamespaceError> {
        let made = self.made.take();
        let before = self.namespace.generation().await?;
        let script = match &made {
            Some(made) if made.generation == Some(before) => rules.changes_from(&made.rules),
            _ => Some(rules.whole()),
        };
        let was_disturbed = made.as_ref().is_some_and(|made| made.generation.is_some_and(|known| known != before));
        let mut generation = Some(before);
        if let Some(script) = script {
            self.namespace.nft(&script).await?;
            let after = self.namespace.generation().await?;
            generation = (after == before.wrapping_add(1)).then_some(after);
        }
        let made = made.map(|made| made.rules);
        let mut ended = 0;
        if made.as_ref().is_none_or(|made| rules.forbids_more_than(made)) {
            ended = self.end_forbidden(&rules, made.as_ref()).await?;
        }
        self.made = Some(Made { rules, generation, was_disturbed });
        Ok(ended)
    }

    /// Ends the connections that these rules do not allow, and says how many those were. `before` are the rules until now.
    async fn end_forbidden(&self, rules: &R, before: Option<&R>) -> Result<usize, NamespaceError> {
        let allows = || {
            let (rules, before) = (rules.clone(), before.cloned());
            move |flow: &Flow| rules.allows(before.as_ref(), flow)
        };
        let (is_allowed, some_wait) = (allows(), Arc::new(AtomicBool::new(false)));
        let waiting = Arc::clone(&some_wait);
        let first = self.namespace.end_flows(move |flow| {
            // The container that it was sent to may be about to answer, and may finish what was begun.
            let waits = !is_allowed(flow) && !flow.is_answered && is_allowed(&Flow { is_answered: true, ..*flow });
            waiting.fetch_or(waits, Ordering::Relaxed);
            waits || is_allowed(flow)
        });
        let ended = first.await?;
        if !some_wait.load(Ordering::Relaxed) {
            return Ok(ended);
        }
        tokio::time::sleep(ANSWERS_WITHIN).await;
        Ok(ended + self.namespace.end_flows(allows()).await?)
    }
}
