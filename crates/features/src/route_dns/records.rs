//! Decides how to change the records of one name, and tracks which of them belong to the swarm.
//!
//! Providers cannot mark an address record's owner, so the swarm stores a *claim* on an address before it creates the
//! record. It claims only addresses that have no record, and removes only claimed addresses.

use super::store_state;
use control::InjectedBugs;
use model::{AddressClaim, DnsPhase, PublishedName, RouteDnsState, Timestamp};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;
use store::{Snapshot, Transaction};

/// How long a claim outlives its record. A request that timed out, or that a former leader sent, may create the record
/// again. Without the claim, the swarm would never remove that record.
const CLAIM_RETENTION: Duration = Duration::from_secs(5 * 60);
/// The maximum number of claims, and of reported foreign addresses, per name.
const ADDRESSES_MAX: usize = 256;
/// The maximum length of a stored error.
const ERROR_CHARS_MAX: usize = 1000;

/// A change to the address records of a name. It affects no other address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordChange {
    /// The swarm's addresses that must exist afterwards. The name never lacks an address during the change.
    pub keep: BTreeSet<IpAddr>,
    /// The swarm's addresses to remove.
    pub remove: BTreeSet<IpAddr>,
    /// The time to live of the records.
    pub ttl: Duration,
}

/// The next step for a name.
#[derive(Debug, Default)]
pub struct RecordPlan {
    /// The transaction that stores the claims and the observed records. `None` if they are already stored.
    pub transaction: Option<Transaction>,
    /// The change to request from the provider, but only after the transaction has been committed.
    pub change: Option<RecordChange>,
}

/// Returns the addresses that every name should have, or `None` if no node is selected. The records then stay as they
/// are: resolvers may cache an empty response for much longer than the TTL.
///
/// For the same reason, the last IPv4 addresses stay while their nodes are members. The last IPv6 addresses do not,
/// because clients prefer them to the IPv4 addresses that work.
pub fn wanted_addresses(state: &RouteDnsState) -> Option<BTreeSet<IpAddr>> {
    let addresses = |phase: DnsPhase| {
        state.nodes.values().filter(move |node| node.phase == phase).flat_map(|node| &node.addresses).copied()
    };
    let mut wanted: BTreeSet<IpAddr> = addresses(DnsPhase::Selected).collect();
    if wanted.is_empty() {
        return None;
    }
    if !wanted.iter().any(IpAddr::is_ipv4) {
        wanted.extend(addresses(DnsPhase::Leaving).filter(IpAddr::is_ipv4));
    }
    Some(wanted)
}

/// Plans the next step for `name`, whose current addresses at the provider are `records`.
///
/// `quiet` is the time since this leader started or last requested a change, on a monotonic clock. It keeps a jump of
/// the wall clock from ending a claim while a request may still land.
pub fn plan(
    snapshot: &Snapshot,
    name: &str,
    records: &BTreeSet<IpAddr>,
    now: Timestamp,
    quiet: Duration,
    bugs: InjectedBugs,
) -> RecordPlan {
    let Some(cluster) = snapshot.cluster() else { return RecordPlan::default() };
    let Some(policy) = cluster.spec.policy.route_dns.as_ref().filter(|policy| policy.names.contains(name)) else {
        return RecordPlan::default();
    };
    let mut state = cluster.route_dns.clone();
    let wanted = wanted_addresses(&state);
    let published = state.names.entry(name.to_owned()).or_default();
    // A time from a clock that was ahead must not prolong a drain.
    published.earlier_ttl = published.earlier_ttl.map(|(at, ttl)| (at.min(now), ttl));
    let mut change = None;
    if let Some(wanted) = wanted {
        for (address, claim) in &mut published.claims {
            *claim = match *claim {
                _ if wanted.contains(address) => AddressClaim::Wanted,
                _ if records.contains(address) => AddressClaim::Removing,
                // A time from a clock that was ahead must not prolong the claim.
                AddressClaim::Removed(at) => AddressClaim::Removed(at.min(now)),
                AddressClaim::Wanted | AddressClaim::Removing => AddressClaim::Removed(now),
            };
        }
        let is_expired = |claim: AddressClaim| matches!(claim, AddressClaim::Removed(at) if now.since(at).min(quiet) >= CLAIM_RETENTION);
        published.claims.retain(|_, claim| !is_expired(*claim));
        for address in wanted.iter().filter(|address| !records.contains(*address) || bugs.adopt_dns_records.is_on()) {
            if published.claims.len() < ADDRESSES_MAX {
                published.claims.insert(*address, AddressClaim::Wanted);
            }
        }
        let (keep, remove) = (claimed(published, AddressClaim::Wanted), claimed(published, AddressClaim::Removing));
        let is_outdated = !keep.is_subset(records) || !keep.is_empty() && published.ttl != Some(policy.ttl);
        // This can be false only if the limit on claims was reached.
        let has_replacement = !keep.is_empty() || !wanted.is_disjoint(records);
        if is_outdated || !remove.is_empty() && has_replacement {
            change = Some(RecordChange { keep, remove, ttl: policy.ttl });
        }
    }
    observe(published, records, now);
    if change.is_none() {
        published.failure = None;
    }
    RecordPlan { transaction: store_state(cluster, state, now), change }
}

/// Records that the provider has made a change. Returns `None` if there is nothing to store.
pub fn confirm(snapshot: &Snapshot, name: &str, change: &RecordChange, now: Timestamp) -> Option<Transaction> {
    let cluster = snapshot.cluster()?;
    let mut state = cluster.route_dns.clone();
    let published = state.names.get_mut(name)?;
    for (_, claim) in published.claims.iter_mut().filter(|(address, _)| change.remove.contains(*address)) {
        *claim = AddressClaim::Removed(now);
    }
    let records = published.foreign.union(&change.keep).copied().collect::<BTreeSet<_>>();
    observe(published, &records, now);
    if let Some(longer) = published.ttl.filter(|ttl| *ttl > change.ttl) {
        let remaining = published.earlier_ttl.map_or(Duration::ZERO, |(at, ttl)| ttl.saturating_sub(now.since(at)));
        published.earlier_ttl = Some((now, longer.max(remaining)));
    }
    (published.ttl, published.failure) = (Some(change.ttl), None);
    store_state(cluster, state, now)
}

/// Records a failed attempt. Returns `None` if there is nothing to store. A stored error is only replaced if
/// `replaces_error` is set, because errors may contain details that differ in every attempt.
pub fn record_failure(
    snapshot: &Snapshot,
    name: &str,
    error: &str,
    replaces_error: bool,
    now: Timestamp,
) -> Option<Transaction> {
    let cluster = snapshot.cluster()?;
    if !cluster.spec.policy.route_dns.as_ref()?.names.contains(name) {
        return None;
    }
    let mut state = cluster.route_dns.clone();
    let failure = &mut state.names.entry(name.to_owned()).or_default().failure;
    if failure.is_none() || replaces_error {
        let since = failure.as_ref().map_or(now, |(since, _)| now.min(*since));
        *failure = Some((since, error.chars().take(ERROR_CHARS_MAX).collect()));
    }
    store_state(cluster, state, now)
}

fn claimed(published: &PublishedName, kind: AddressClaim) -> BTreeSet<IpAddr> {
    published.claims.iter().filter(|(_, claim)| **claim == kind).map(|(address, _)| *address).collect()
}

/// Divides the records into the swarm's own and the foreign ones.
fn observe(published: &mut PublishedName, records: &BTreeSet<IpAddr>, now: Timestamp) {
    let (own, foreign): (BTreeSet<IpAddr>, BTreeSet<IpAddr>) =
        records.iter().copied().partition(|address| published.claims.contains_key(address));
    published.foreign = foreign.into_iter().take(ADDRESSES_MAX).collect();
    if published.addresses != own {
        (published.addresses, published.changed_at) = (own, Some(now));
    }
}
