//! Standalone containers on attachable networks: address allocation, and the attachments that their nodes report.

use crate::{allocator::address, allocator::endpoint};
use ipnet::IpNet;
use model::Task;
use model::{
    AddressRequest, Attachment, AttachmentId, Meta, Network, NetworkAttachment, NetworkId, NetworkName, NodeId,
    ReportedAttachment, Timestamp,
};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use store::{Change, Check, ObjectId, Snapshot, Transaction};

/// The maximum number of changes per transaction. Further changes are left to a later call.
const MAX_CHANGES: usize = 100;

/// The reason why a container gets no address. The messages are Docker's, and the engine returns them to the user who
/// started the container.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AttachError {
    /// The network no longer exists.
    #[error("network {0} not found")]
    NoNetwork(NetworkId),
    /// The network is not attachable, so only tasks can join it.
    #[error("network {0} not manually attachable")]
    NotAttachable(NetworkName),
    /// The requested address is in use or is not assignable.
    #[error("Address already in use: {address} is in use or not assignable on network {network}")]
    Taken {
        /// The network.
        network: NetworkName,
        /// The address.
        address: IpAddr,
    },
    /// All addresses are in use.
    #[error("{0}")]
    Exhausted(String),
}

/// Allocates an address to a container on `node`. The transaction is `None` if the node already holds the address, for
/// example when a task's container restarts.
///
/// # Errors
/// Fails if the network is not attachable, the requested address is in use, or no address is free.
pub fn allocate(
    state: &Snapshot,
    node: &NodeId,
    request: &AddressRequest,
    id: AttachmentId,
    now: Timestamp,
) -> Result<(Option<Transaction>, IpNet), AttachError> {
    let network = state.network(&request.network).ok_or_else(|| AttachError::NoNetwork(request.network.clone()))?;
    if let Some(address) = request.address
        && let Some(address) = with_prefix(network, address)
        && state.holders(&network.id, address.addr()).any(|holder| is_on_node(state, holder, node))
    {
        return Ok((None, address));
    }
    if !is_attachable_on(state, network, node) {
        return Err(AttachError::NotAttachable(network.spec.name.clone()));
    }
    let taken = |address| AttachError::Taken { network: network.spec.name.clone(), address };
    let address = match request.address {
        Some(address) if state.is_held(&network.id, address) => return Err(taken(address)),
        Some(address) => {
            network.subnets.iter().find_map(|s| s.static_address(address)).ok_or_else(|| taken(address))?
        }
        None => {
            let full = || AttachError::Exhausted(endpoint::exhausted_error(network).to_string());
            find_free_address(state, network, request.is_ipv6, &id).ok_or_else(full)?
        }
    };
    let mut tx = Transaction::new(now);
    tx.check(Check::Exists { id: (&network.id).into() });
    tx.check(Check::AddressFree { network: network.id.clone(), address: address.addr() });
    let attachment = Attachment { network: network.id.clone(), addresses: vec![address], aliases: Vec::new() };
    tx.create(NetworkAttachment { id, meta: Meta::default(), node: node.clone(), attachment, container: None });
    Ok((Some(tx), address))
}

/// Updates the stored attachments of a node to match its report. Attachments that are not reported are released. An
/// invalid attachment, for example one whose address now has another holder, is skipped.
pub fn sync_reported(
    state: &Snapshot,
    node: &NodeId,
    attachments: &[ReportedAttachment],
    mut new_id: impl FnMut() -> AttachmentId,
    now: Timestamp,
) -> Transaction {
    let mut tx = Transaction::new(now);
    let mut unreported: Vec<&Arc<NetworkAttachment>> = attachments_of_node(state, node).collect();
    for reported in attachments {
        let matches_report = |known: &&Arc<NetworkAttachment>| {
            let has = |address: &IpNet| reported.addresses.contains(&address.addr());
            known.attachment.network == reported.network && known.attachment.addresses.iter().any(has)
        };
        let known = unreported.iter().position(matches_report).map(|at| unreported.swap_remove(at));
        let Some(attachment) = validate_reported(state, node, reported) else { continue };
        let container = reported.container.clone();
        match known {
            Some(known) if known.attachment == attachment && known.container == container => {}
            _ if tx.changes.len() >= MAX_CHANGES => {}
            Some(known) => {
                add_address_checks(state, &attachment, &mut tx);
                tx.update(NetworkAttachment { attachment, container, ..NetworkAttachment::clone(known) });
            }
            None => {
                add_address_checks(state, &attachment, &mut tx);
                let node = node.clone();
                tx.create(NetworkAttachment { id: new_id(), meta: Meta::default(), node, attachment, container });
            }
        }
    }
    let capacity = MAX_CHANGES.saturating_sub(tx.changes.len());
    unreported.iter().take(capacity).for_each(|gone| _ = tx.remove(&gone.id, gone.meta.version));
    tx
}

/// Releases the attachments whose node or network no longer exists.
pub fn prune(state: &Snapshot, now: Timestamp) -> Option<Transaction> {
    let is_gone =
        |a: &&Arc<NetworkAttachment>| state.node(&a.node).is_none() || state.network(&a.attachment.network).is_none();
    let mut tx = Transaction::new(now);
    let gone = state.attachments().filter(is_gone).take(MAX_CHANGES);
    tx.changes.extend(gone.map(|a| Change::Remove((&a.id).into())));
    (!tx.is_empty()).then_some(tx)
}

fn attachments_of_node<'a>(state: &'a Snapshot, node: &NodeId) -> impl Iterator<Item = &'a Arc<NetworkAttachment>> {
    let on_node: Vec<&AttachmentId> = state
        .users_of(&node.into())
        .filter_map(|id| if let ObjectId::NetworkAttachment(id) = id { Some(id) } else { None })
        .collect();
    on_node.into_iter().filter_map(|id| state.attachment(id))
}

fn is_on_node(state: &Snapshot, holder: &ObjectId, node: &NodeId) -> bool {
    match holder {
        ObjectId::Task(id) => state.task(id).is_some_and(|task| task.node_id.as_ref() == Some(node)),
        ObjectId::NetworkAttachment(id) => state.attachment(id).is_some_and(|a| a.node == *node),
        _ => false,
    }
}

/// Returns true if a node's standalone containers may join the network. As under Compose, they may join those of a
/// project that runs on the node. That node is a member already, so unlike `attachable`, this opens it to no other.
fn is_attachable_on(state: &Snapshot, network: &Network, node: &NodeId) -> bool {
    let is_member = |task: &Task| task.attachments.iter().any(|at| at.network == network.id);
    let opens_it = |task: &Task| task.data().is_compose && !task.is_confined() && is_member(task);
    network.spec.attachable || !network.spec.ingress && state.tasks_on_node(node).any(|task| opens_it(task))
}

/// Converts a reported attachment, or returns `None` if it is invalid.
fn validate_reported(state: &Snapshot, node: &NodeId, reported: &ReportedAttachment) -> Option<Attachment> {
    let network = state.network(&reported.network).filter(|network| is_attachable_on(state, network, node))?;
    let own = |holder: &ObjectId| matches!(holder, ObjectId::NetworkAttachment(_)) && is_on_node(state, holder, node);
    let is_free = |address: IpAddr| state.holders(&network.id, address).all(own);
    // Remove duplicates.
    let addresses: BTreeSet<IpAddr> = reported.addresses.iter().copied().collect();
    let addresses = addresses.into_iter().filter(|a| is_free(*a)).map(|a| with_prefix(network, a));
    let addresses: Vec<IpNet> = addresses.collect::<Option<_>>()?;
    let attachment = Attachment { network: network.id.clone(), addresses, aliases: reported.aliases.clone() };
    (!attachment.addresses.is_empty()).then_some(attachment)
}

/// Makes the transaction check that the network still exists at commit time, and that each newly claimed address is free.
fn add_address_checks(state: &Snapshot, attachment: &Attachment, tx: &mut Transaction) {
    tx.check(Check::Exists { id: (&attachment.network).into() });
    for address in attachment.addresses.iter().map(IpNet::addr).filter(|a| !state.is_held(&attachment.network, *a)) {
        tx.check(Check::AddressFree { network: attachment.network.clone(), address });
    }
}

/// Returns the address with its subnet's prefix length, or `None` if no subnet of the network can assign it.
fn with_prefix(network: &Network, address: IpAddr) -> Option<IpNet> {
    let subnet = network.subnets.iter().find(|s| s.subnet.contains(&address) && s.gateway != address)?;
    IpNet::new(address, subnet.subnet.prefix_len()).ok()
}

/// Returns a free address. Tasks get their addresses sequentially, but this search starts at a random point. As a
/// result, it rarely conflicts with a task's allocation and rarely reuses a recently freed address.
fn find_free_address(state: &Snapshot, network: &Network, is_ipv6: bool, id: &AttachmentId) -> Option<IpNet> {
    let seed = id.as_str().bytes().fold(0_u64, |sum, b| sum.wrapping_mul(31).wrapping_add(b.into()));
    network.subnets.iter().filter(|s| s.subnet.addr().is_ipv6() == is_ipv6).find_map(|subnet| {
        let after = address::random_address(subnet, seed);
        let address = address::next_free(subnet, after, |a| state.is_held(&network.id, *a))?;
        IpNet::new(address, subnet.subnet.prefix_len()).ok()
    })
}

#[cfg(test)]
mod tests {
    use super::super::testing::{NOW, after, state};
    use super::*;
    use model::testing::{self, id};
    use model::{NetworkSpec, Node, StandaloneContainer, Task};

    fn network(n: u64, name: &str, attachable: bool) -> Network {
        let network = testing::network(name);
        Network { id: id(n), spec: NetworkSpec { attachable, ..network.spec.clone() }, ..network }
    }

    /// Returns a state with two networks (one attachable), two nodes, and a task on the first node with an address on
    /// each network.
    fn swarm() -> Snapshot {
        let nodes = [1, 2].map(|n| Node { id: id(n), ..testing::node("h") }.into());
        let at = |n| Attachment { network: id(n), addresses: vec!["10.0.1.2/24".parse().unwrap()], aliases: vec![] };
        let task = Task { node_id: Some(id(1)), attachments: vec![at(10), at(11)], ..testing::task() };
        let networks = [network(10, "open", true).into(), network(11, "closed", false).into()];
        state(nodes.into_iter().chain(networks).chain([task.into()]))
    }

    fn request(network: u64, address: Option<&str>) -> AddressRequest {
        AddressRequest { network: id(network), address: address.map(|a| a.parse().unwrap()), is_ipv6: false }
    }

    fn reported(address: &str, name: &str) -> ReportedAttachment {
        let container = Some(StandaloneContainer { id: "c".into(), name: name.into() });
        ReportedAttachment {
            network: id(10),
            addresses: vec![address.parse().unwrap()],
            aliases: vec!["db".into()],
            container,
        }
    }

    #[test]
    fn report_conflicts_with_the_removal_of_its_network() {
        let state = swarm();
        let report = sync_reported(&state, &id(2), &[reported("10.0.1.9", "db")], || id(100), NOW);
        let removal = crate::change::network::remove(&state, state.network(&id(10)).unwrap(), NOW).unwrap();
        assert!(after(&state, &report).is_ok());
        assert!(after(&after(&state, &removal).unwrap(), &report).is_err());
    }

    #[test]
    fn address_without_a_container_keeps_only_an_attachable_network() {
        for (network, is_removed) in [(10, false), (11, true)] {
            let attachment =
                Attachment { network: id(network), addresses: vec!["10.0.1.9/24".parse().unwrap()], aliases: vec![] };
            let mut tx = Transaction::new(NOW);
            tx.create(NetworkAttachment {
                id: id(100),
                meta: Meta::default(),
                node: id(1),
                attachment,
                container: None,
            });
            let state = after(&swarm(), &tx).unwrap();
            let removal = crate::change::network::remove(&state, state.network(&id(network)).unwrap(), NOW);
            assert_eq!(
                removal.map(|tx| after(&state, &tx).unwrap().attachments().count()).ok(),
                is_removed.then_some(0)
            );
        }
    }

    #[test]
    fn each_container_gets_a_unique_address() {
        let mut state = swarm();
        let mut given = BTreeSet::from(["10.0.1.2/24".parse::<IpNet>().unwrap()]);
        for n in 100..352 {
            let (tx, address) = allocate(&state, &id(n % 2 + 1), &request(10, None), id(n), NOW).unwrap();
            assert!(given.insert(address), "{address} was allocated twice");
            state = after(&state, &tx.unwrap()).unwrap();
        }
        let full = allocate(&state, &id(1), &request(10, None), id(99), NOW).unwrap_err();
        assert!(matches!(full, AttachError::Exhausted(why) if why.starts_with("no address left on network open")));
    }

    #[test]
    fn task_and_container_allocations_conflict() {
        let before = swarm();
        let (tx, address) = allocate(&before, &id(1), &request(10, Some("10.0.1.3")), id(100), NOW).unwrap();
        let mut other = Transaction::new(NOW);
        other.check(Check::AddressFree { network: id(10), address: address.addr() });
        let one = after(&before, &tx.unwrap()).unwrap();
        assert!(after(&one, &other).is_err());
    }

    #[test]
    fn invalid_address_requests_are_rejected() {
        let state = swarm();
        let rejected = |node, address_request| allocate(&state, &id(node), &address_request, id(100), NOW).unwrap_err();
        assert_eq!(rejected(1, request(11, None)), AttachError::NotAttachable("closed".parse().unwrap()));
        let taken = |at: &str| AttachError::Taken { network: "open".parse().unwrap(), address: at.parse().unwrap() };
        assert_eq!(rejected(2, request(10, Some("10.0.1.2"))), taken("10.0.1.2"));
        assert_eq!(rejected(2, request(10, Some("10.0.1.1"))), taken("10.0.1.1"), "the gateway address");
        for reserved in ["10.0.1.0", "10.0.1.255"] {
            assert_eq!(rejected(2, request(10, Some(reserved))), taken(reserved));
        }
        assert!(matches!(rejected(1, request(12, None)), AttachError::NoNetwork(_)));
        // A task's restarted container keeps its address.
        let own = allocate(&state, &id(1), &request(11, Some("10.0.1.2")), id(100), NOW).unwrap();
        assert_eq!(own, (None, "10.0.1.2/24".parse().unwrap()));
    }

    #[test]
    fn node_report_replaces_its_attachments() {
        let before = swarm();
        let report = |state: &Snapshot, node: u64, attachments: &[ReportedAttachment]| {
            let mut next = 200 + state.index() * 10;
            let new_id = || {
                next += 1;
                id(next)
            };
            super::sync_reported(state, &id(node), attachments, new_id, NOW)
        };
        let (tx, _) = allocate(&before, &id(1), &request(10, Some("10.0.1.9")), id(100), NOW).unwrap();
        let given = after(&before, &tx.unwrap()).unwrap();
        // The report lists three containers: `web` has the allocated address, `old` is unknown to the managers, and
        // `thief` claims a task's address.
        let both = [reported("10.0.1.9", "web"), reported("10.0.1.8", "old"), reported("10.0.1.2", "thief")];
        let named = after(&given, &report(&given, 1, &both)).unwrap();
        let names = |state: &Snapshot| -> Vec<(String, String)> {
            let name = |a: &Arc<NetworkAttachment>| a.container.as_ref().map(|c| c.name.clone()).unwrap_or_default();
            let mut all: Vec<_> =
                state.attachments().map(|a| (a.attachment.addresses[0].to_string(), name(a))).collect();
            all.sort();
            all
        };
        let pair = |a: &str, n: &str| (a.to_owned(), n.to_owned());
        assert_eq!(names(&named), [pair("10.0.1.8/24", "old"), pair("10.0.1.9/24", "web")]);
        assert!(report(&named, 1, &both).is_empty(), "a repeated report changes nothing");
        assert!(report(&named, 2, &[]).is_empty(), "a report from node 2 does not affect node 1");
        let one = after(&named, &report(&named, 1, &both[..1])).unwrap();
        assert_eq!(names(&one), [pair("10.0.1.9/24", "web")]);
        assert!(!one.is_held(&id(10), "10.0.1.8".parse().unwrap()));
        assert_eq!(prune(&one, NOW), None);
        let mut gone = Transaction::new(NOW);
        gone.changes.push(Change::Remove(ObjectId::Node(id(1))));
        let gone = after(&one, &gone).unwrap();
        assert_eq!(after(&gone, &prune(&gone, NOW).unwrap()).unwrap().attachments().len(), 0);
    }
}
