//! DNS failover: keeps the A and AAAA records of some names equal to the public addresses of the healthy route nodes.
//!
//! The decisions have two steps, and both store their progress in [`model::RouteDnsState`]. [`select_nodes`] decides
//! which nodes belong in DNS. [`plan`] compares that selection with the records of one name. The `acme` crate runs both
//! on the leader and calls the DNS provider.
//!
//! A node can be alive and still unable to serve. [`plan_probes`] therefore lets the nodes probe each other's public
//! addresses and the tasks, and [`ProbeJudge`] compares their reports and stores the faults.
//!
//! A drain does not stop a node's proxy, and a node that stops being a route node keeps its proxy until clients can no
//! longer have its address. `swarmlite leave`, `node rm --force`, turning routes off and a shutdown do not wait. To
//! avoid errors, drain the node first, and wait until its state is [`NodeDnsState::Drained`].
//!
//! The driver is `acme::route_dns`, and `diagnostics::route_dns` reports the status.

mod addresses;
mod nodes;
mod probes;
mod records;
#[cfg(test)]
mod tests;
mod verdicts;

pub use addresses::{PUBLIC_ADDR_LABEL, parse_public_addresses, public_addresses};
pub use nodes::{NodeDnsState, node_states, select_nodes};
pub use probes::{ProbeRound, ProbedProxies, plan_probes, probed_proxies};
pub use records::{RecordChange, RecordPlan, confirm, plan, record_failure, wanted_addresses};
pub use verdicts::{ProbeJudge, ProbeReports};

use model::{Cluster, RouteDnsState, Timestamp};
use store::Transaction;

/// Returns the transaction that stores `state`, or `None` if the cluster already has it.
fn store_state(cluster: &Cluster, state: RouteDnsState, now: Timestamp) -> Option<Transaction> {
    (cluster.route_dns != state).then(|| {
        let mut transaction = Transaction::new(now);
        transaction.update(Cluster { route_dns: state, ..cluster.clone() });
        transaction
    })
}
