//! Creation and removal of networks.

use super::{Rejection, SubnetError};
use crate::{allocator::address, allocator::endpoint};
use ipnet::IpNet;
use model::{Cluster, Meta, Network, NetworkId, NetworkName, NetworkSpec, Subnet, SubnetSpec, Timestamp, Vni};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};
use store::{Check, Kind, ObjectId, Snapshot, Transaction};

/// The prefix length of an automatically allocated IPv6 subnet.
const IPV6_PREFIX: u8 = 64;

/// Docker's name for the network that carries traffic to published ports.
const INGRESS_NAME: &str = "ingress";

/// Creates a network and allocates its subnets and its VXLAN network identifier (VNI).
///
/// # Errors
/// Fails if the name or a subnet is taken, if no subnet is free, or if a manager runs a release without network
/// support.
pub fn create(state: &Snapshot, id: NetworkId, spec: NetworkSpec, now: Timestamp) -> Result<Transaction, Rejection> {
    let cluster = state.cluster().ok_or(Rejection::NoCluster)?;
    let name = spec.name.to_string();
    if state.named(Kind::Network, &name).is_some() {
        return Err(Rejection::NameTaken { kind: Kind::Network, name });
    }
    if let Some(existing) = endpoint::ingress(state).filter(|_| spec.ingress) {
        return Err(Rejection::IngressExists(existing.id.clone()));
    }
    let (cluster, network) = build_network(state, cluster, id, spec)?;
    let mut tx = Transaction::new(now);
    tx.check(Check::NameFree { kind: Kind::Network, name });
    // Update the cluster object so that concurrent transactions conflict. Two new networks could otherwise get the same
    // subnet and VNI.
    tx.update(cluster);
    tx.create(network);
    Ok(tx)
}

/// Returns the updated cluster and the ingress network for a swarm that is being initialized.
///
/// # Errors
/// Fails if the cluster's address pools are too small.
pub fn initial_ingress(cluster: &Cluster, id: NetworkId) -> Result<(Cluster, Network), Rejection> {
    build_network(&Snapshot::default(), cluster, id, ingress_spec())
}

/// Returns true if the swarm has never had an ingress network, because it was initialized by a release without network
/// support. Returns false if a user removed the ingress network, so that it is not re-created.
pub fn needs_initial_ingress(state: &Snapshot) -> bool {
    state.cluster().is_some_and(|c| !c.ingress_made) && endpoint::ingress(state).is_none()
}

/// Creates the ingress network in a swarm that has never had one.
pub fn create_ingress_after_upgrade(state: &Snapshot, id: NetworkId, now: Timestamp) -> Option<Transaction> {
    if !needs_initial_ingress(state) {
        return None;
    }
    // Use a fallback name if a user has already created a network named `ingress`.
    let is_free = |name: &NetworkName| state.named(Kind::Network, name.as_str()).is_none();
    let names = [INGRESS_NAME, "ingress-mesh"].into_iter().filter_map(|name| name.parse().ok());
    let name = names.into_iter().find(is_free)?;
    create(state, id, NetworkSpec { name, ..ingress_spec() }, now).ok()
}

fn ingress_spec() -> NetworkSpec {
    NetworkSpec { ingress: true, ..NetworkSpec::named(INGRESS_NAME.parse().expect("a valid network name")) }
}

fn build_network(
    state: &Snapshot,
    cluster: &Cluster,
    id: NetworkId,
    spec: NetworkSpec,
) -> Result<(Cluster, Network), Rejection> {
    let subnets = allocate_subnets(state, cluster, &spec)?;
    let vni = free_vni(state, cluster);
    let ingress_made = cluster.ingress_made || spec.ingress;
    let cluster = Cluster { newest_vni: Some(vni), ingress_made, ..cluster.clone() };
    Ok((cluster, Network { id, meta: Meta::default(), spec, vni, subnets }))
}

/// Removes a network. If a service starts to use it concurrently, the transaction fails with `Conflict::Referenced`.
/// Apply [`prepare_removal`] first.
///
/// # Errors
/// Fails if services, tasks or containers are attached to it.
pub fn remove(state: &Snapshot, network: &Network, now: Timestamp) -> Result<Transaction, Rejection> {
    check_unused(state, network)?;
    let (id, mut tx) = (ObjectId::from(&network.id), Transaction::new(now));
    tx.check(Check::Unreferenced { id: id.clone() });
    for unclaimed in state.users_of(&id).filter(|user| is_unclaimed(state, network, user)) {
        tx.changes.push(store::Change::Remove(unclaimed.clone()));
    }
    tx.remove(id, network.meta.version);
    Ok(tx)
}

/// Releases the network's VIPs that services no longer need, if the control loops have not done so yet. This is a
/// separate transaction, so that [`remove`] can require that no service at all refers to the network.
///
/// # Errors
/// As for [`remove`].
pub fn prepare_removal(state: &Snapshot, network: &Network, now: Timestamp) -> Result<Transaction, Rejection> {
    check_unused(state, network)?;
    let mut tx = Transaction::new(now);
    for service in crate::allocator::ingress::without_virtual_ips(state, network) {
        tx.update(service);
    }
    Ok(tx)
}

/// Returns true for an attachment to a project's network for which the node has found no container. It is usually the
/// address of a task that a power cut has ended.
fn is_unclaimed(state: &Snapshot, network: &Network, user: &ObjectId) -> bool {
    let ObjectId::NetworkAttachment(id) = user else { return false };
    !network.spec.attachable && state.attachment(id).is_some_and(|attachment| attachment.container.is_none())
}

fn check_unused(state: &Snapshot, network: &Network) -> Result<(), Rejection> {
    if let Some(user) = state.services().find(|s| network.spec.ingress && s.needs_ingress()) {
        return Err(Rejection::IngressInUse(user.id.clone()));
    }
    let id = ObjectId::from(&network.id);
    // Tasks that are shutting down do not block the removal. Neither do tasks of a removed service, which are about to
    // shut down.
    let blocks_removal = |user: &&ObjectId| match user {
        ObjectId::Task(id) => state.task(id).is_some_and(|t| t.is_active() && state.service(&t.service_id).is_some()),
        user => !is_unclaimed(state, network, user),
    };
    if let Some(by) = state
        .users_of(&id)
        .filter(blocks_removal)
        .find(|user| !crate::allocator::ingress::is_leftover(state, network, user))
    {
        let attachment = if let ObjectId::NetworkAttachment(id) = by { state.attachment(id) } else { None };
        let container = attachment.and_then(|attachment| {
            let node = state.node(&attachment.node).and_then(|node| Some(node.description.as_ref()?.hostname.clone()));
            Some((attachment.container.as_ref()?.name.clone(), node.unwrap_or_else(|| attachment.node.to_string())))
        });
        return Err(Rejection::NetworkInUse { network: network.id.clone(), by: by.clone(), container });
    }
    Ok(())
}

fn allocate_subnets(state: &Snapshot, cluster: &Cluster, spec: &NetworkSpec) -> Result<Vec<Subnet>, SubnetError> {
    let of_others = || state.networks().flat_map(|n| n.subnets.iter().map(move |s| (n, s.subnet)));
    let requested = spec.subnets.iter().filter_map(|s| s.subnet).filter(|s| !s.addr().is_unspecified());
    let mut taken: Vec<IpNet> = of_others().map(|(_, subnet)| subnet).chain(requested).collect();
    let pools: Vec<IpNet> = cluster.default_addr_pool.iter().filter_map(|p| p.parse().ok()).collect();
    let prefix = u8::try_from(cluster.subnet_size).unwrap_or(u8::MAX);
    let mut requests = spec.subnets.clone();
    if requests.iter().all(|s| s.subnet.is_some_and(|net| net.addr().is_ipv6())) {
        requests.insert(0, SubnetSpec::default());
    }
    // Avoid subnets that appear in a node's routing table. An overlay network with such a subnet would keep its
    // containers from reaching the real hosts in that subnet. The ingress network is exempt, because it adds routes for
    // single addresses instead of its whole subnet. If the nodes' routes cover all pools, as in a large corporate
    // network, any free subnet is used.
    let routes = state.nodes().filter(|_| !spec.ingress).filter_map(|node| node.description.as_ref());
    let routed: BTreeSet<IpNet> = routes.flat_map(|description| description.routes.iter().copied()).collect();
    let free = |pools: &[IpNet], prefix: u8, taken: &[IpNet]| {
        let avoided: Vec<IpNet> = taken.iter().chain(&routed).copied().collect();
        address::first_free_subnet(pools, prefix, &avoided).or_else(|| address::first_free_subnet(pools, prefix, taken))
    };
    let mut subnets: Vec<Subnet> = Vec::new();
    for requested in requests {
        let subnet = match requested.subnet {
            // `0.0.0.0/26` and `::/56` request any free subnet of that size.
            Some(size) if size.addr().is_unspecified() => {
                let pools = if size.addr().is_ipv6() { &[unique_local_pool(cluster)][..] } else { &pools };
                free(pools, size.prefix_len(), &taken).ok_or_else(|| SubnetError::NoneOfSize {
                    prefix: size.prefix_len(),
                    pools: pools.iter().map(ToString::to_string).collect::<Vec<_>>().join(", "),
                })?
            }
            Some(subnet) => {
                if let Some((of, _)) = of_others().find(|(_, other)| address::overlap(other, &subnet)) {
                    return Err(SubnetError::Taken { subnet, of: of.spec.name.clone() });
                }
                if let Some(other) = subnets.iter().map(|s| s.subnet).find(|other| address::overlap(other, &subnet)) {
                    return Err(SubnetError::OverlapsRequested { subnet, other });
                }
                subnet
            }
            None => free(&pools, prefix, &taken)
                .ok_or_else(|| SubnetError::PoolsExhausted { pools: cluster.default_addr_pool.join(", ") })?,
        };
        taken.push(subnet);
        subnets.push(build_subnet(requested, subnet));
    }
    if spec.ipv6 && !subnets.iter().any(|s| s.subnet.addr().is_ipv6()) {
        let pool = unique_local_pool(cluster);
        let subnet = address::first_free_subnet(&[pool], IPV6_PREFIX, &taken).unwrap_or(pool);
        subnets.push(build_subnet(SubnetSpec::default(), subnet));
    }
    Ok(subnets)
}

fn build_subnet(requested: SubnetSpec, subnet: IpNet) -> Subnet {
    let reserved = requested.reserved.into_values().collect();
    let mut result = Subnet { subnet, range: requested.range, gateway: subnet.network(), reserved };
    // If no gateway is requested, use the first assignable address. That address must be within the allocation range,
    // because addresses outside that range may belong to other hosts.
    let first_assignable = || address::next_free(&result, None, |_| false);
    result.gateway = requested.gateway.or_else(first_assignable).unwrap_or(result.gateway);
    result
}

/// The swarm's IPv6 pool: a /48 that is derived from the cluster's id (RFC 4193).
fn unique_local_pool(cluster: &Cluster) -> IpNet {
    let id = cluster.id.as_str().bytes().fold(0_u64, |sum, b| sum.wrapping_mul(36).wrapping_add(b.into()));
    let site = 0xfd00_u128 << 112 | u128::from(id & 0xff_ffff_ffff) << 80;
    IpNet::new(IpAddr::V6(Ipv6Addr::from_bits(site)), 48).expect("48 is a prefix length")
}

/// Returns the first free VNI after the most recently allocated VNI. Reusing a VNI immediately could deliver a delayed
/// packet from a removed network to a new network.
fn free_vni(state: &Snapshot, cluster: &Cluster) -> Vni {
    let after = cluster.newest_vni.filter(|v| *v < Vni::LAST).map_or(Vni::FIRST.0, |v| v.0 + 1);
    let is_free = |vni: &u32| state.networks().all(|n| n.vni.0 != *vni);
    let free = (after..=Vni::LAST.0).chain(Vni::FIRST.0..after).find(is_free);
    Vni(free.expect("the 24-bit VNI space is never exhausted"))
}

#[cfg(test)]
mod tests {
    use super::super::testing::{NOW, after, state};
    use super::*;
    use model::testing::{self, cluster, id};
    use model::{Attachment, Service, Task, TaskState};

    fn spec(name: &str, subnets: &[&str]) -> NetworkSpec {
        let subnets = subnets.iter().map(|s| SubnetSpec { subnet: Some(s.parse().unwrap()), ..Default::default() });
        NetworkSpec { subnets: subnets.collect(), ..NetworkSpec::named(name.parse().unwrap()) }
    }

    fn empty() -> Snapshot {
        state([Cluster { default_addr_pool: vec!["10.0.0.0/8".into()], ..cluster() }.into()])
    }

    fn with(before: &Snapshot, n: u64, spec: NetworkSpec) -> Snapshot {
        after(before, &create(before, id(n), spec, NOW).unwrap()).unwrap()
    }

    fn subnets_of(state: &Snapshot, n: u64) -> Vec<String> {
        state.network(&id(n)).unwrap().subnets.iter().map(|s| format!("{} {}", s.subnet, s.gateway)).collect()
    }

    #[test]
    fn network_gets_next_subnet_and_vni() {
        let one = with(&empty(), 10, spec("a", &[]));
        let two = with(&one, 11, spec("b", &[]));
        let own = with(&two, 12, spec("c", &["10.0.2.0/25"]));
        let last = with(&own, 13, spec("d", &[]));
        assert_eq!([10, 11, 12, 13].map(|n| last.network(&id(n)).unwrap().vni.0), [4096, 4097, 4098, 4099]);
        assert_eq!(subnets_of(&last, 11), ["10.0.1.0/24 10.0.1.1"]);
        assert_eq!(subnets_of(&last, 13), ["10.0.3.0/24 10.0.3.1"]);
        let gone = after(&last, &remove(&last, last.network(&id(13)).unwrap(), NOW).unwrap()).unwrap();
        assert_eq!(
            with(&gone, 14, spec("e", &[])).network(&id(14)).unwrap().vni.0,
            4100,
            "a freed VNI is not reused immediately"
        );
    }

    #[test]
    fn allocated_subnet_avoids_requested_subnets() {
        let mut both = spec("a", &["10.0.0.0/24"]);
        both.subnets.insert(0, SubnetSpec::default());
        assert_eq!(subnets_of(&with(&empty(), 10, both), 10), ["10.0.1.0/24 10.0.1.1", "10.0.0.0/24 10.0.0.1"]);
    }

    #[test]
    fn subnet_avoids_node_routes_when_possible() {
        let with_routes = |routes: &[&str]| {
            let mut node = testing::node("h1");
            node.description.as_mut().unwrap().routes = routes.iter().map(|route| route.parse().unwrap()).collect();
            let state =
                state([Cluster { default_addr_pool: vec!["10.0.0.0/8".into()], ..cluster() }.into(), node.into()]);
            subnets_of(&with(&state, 10, spec("a", &[])), 10)
        };
        assert_eq!(with_routes(&["10.0.0.0/23", "172.17.0.0/16"]), ["10.0.2.0/24 10.0.2.1"]);
        assert_eq!(with_routes(&["10.0.0.0/8"]), ["10.0.0.0/24 10.0.0.1"]);
    }

    #[test]
    fn ingress_is_created_at_init_or_after_upgrade() {
        let (cluster, ingress) = initial_ingress(&cluster(), id(1)).unwrap();
        assert_eq!((ingress.vni, ingress.subnets[0].subnet.to_string()), (Vni::FIRST, "10.0.0.0/24".into()));
        let initialized = state([cluster.into(), ingress.into()]);
        assert_eq!(create_ingress_after_upgrade(&initialized, id(2), NOW), None);
        let gone =
            after(&initialized, &remove(&initialized, initialized.network(&id(1)).unwrap(), NOW).unwrap()).unwrap();
        assert_eq!(create_ingress_after_upgrade(&gone, id(2), NOW), None, "a removed ingress is not re-created");
        let old = state([testing::cluster().into()]);
        let upgraded = after(&old, &create_ingress_after_upgrade(&old, id(2), NOW).unwrap()).unwrap();
        assert!(upgraded.network(&id(2)).unwrap().spec.ingress);
        // A user has already created a network named `ingress`.
        let with_own = with(&old, 3, spec("ingress", &[]));
        let both = after(&with_own, &create_ingress_after_upgrade(&with_own, id(2), NOW).unwrap()).unwrap();
        assert_eq!(both.network(&id(2)).unwrap().spec.name.as_str(), "ingress-mesh");
        assert_eq!(create_ingress_after_upgrade(&both, id(4), NOW), None);
    }

    #[test]
    fn stopping_tasks_do_not_block_removal() {
        let on = |(desired, has_service): (TaskState, bool)| {
            let address =
                Attachment { network: id(10), addresses: vec!["10.0.0.5/24".parse().unwrap()], aliases: Vec::new() };
            let task = Task { attachments: vec![address], desired, ..testing::task() };
            let network = with(&empty(), 10, spec("a", &[])).network(&id(10)).unwrap().as_ref().clone();
            let service = Service { id: task.service_id.clone(), ..testing::service("web") };
            let mut objects = vec![cluster().into(), network.into(), task.into()];
            objects.extend(has_service.then(|| service.into()));
            let state = state(objects);
            remove(&state, state.network(&id(10)).unwrap(), NOW).is_ok()
        };
        let cases = [(TaskState::Running, true), (TaskState::Running, false), (TaskState::Shutdown, true)];
        assert_eq!(cases.map(on), [false, true, true]);
    }

    #[test]
    fn concurrent_creations_conflict() {
        let before = empty();
        let [a, b] = [(10, "a"), (11, "b")].map(|(n, name)| create(&before, id(n), spec(name, &[]), NOW).unwrap());
        assert!(after(&after(&before, &a).unwrap(), &b).is_err());
    }

    #[test]
    fn invalid_networks_are_rejected() {
        let before = with(&empty(), 10, spec("a", &["10.1.0.0/16"]));
        let rejected = |spec| create(&before, id(11), spec, NOW).unwrap_err();
        assert_eq!(rejected(spec("a", &[])), Rejection::NameTaken { kind: Kind::Network, name: "a".into() });
        let subnet = "10.1.2.0/24".parse().unwrap();
        let taken = SubnetError::Taken { subnet, of: "a".parse().unwrap() };
        assert_eq!(rejected(spec("b", &["10.1.2.0/24"])), Rejection::NoSubnet(taken));
        let [subnet, other] = ["10.2.2.0/24", "10.2.0.0/16"].map(|subnet| subnet.parse().unwrap());
        let twice = SubnetError::OverlapsRequested { subnet, other };
        assert_eq!(rejected(spec("b", &["10.2.0.0/16", "10.2.2.0/24"])), Rejection::NoSubnet(twice));
        let before = state([Cluster { default_addr_pool: vec!["10.0.0.0/24".into()], ..cluster() }.into()]);
        let full = with(&before, 10, spec("a", &[]));
        let none = SubnetError::PoolsExhausted { pools: "10.0.0.0/24".into() };
        assert_eq!(create(&full, id(11), spec("b", &[]), NOW).unwrap_err(), Rejection::NoSubnet(none));
    }

    #[test]
    fn gateway_is_first_assignable_address() {
        let mut ranged = spec("a", &["10.1.0.0/24", "10.2.0.0/24", "fd91::/64"]);
        ranged.subnets[0].range = Some("10.1.0.128/25".parse().unwrap());
        ranged.subnets[1].reserved = [("printer".to_owned(), "10.2.0.1".parse().unwrap())].into();
        let expected = ["10.1.0.0/24 10.1.0.128", "10.2.0.0/24 10.2.0.2", "fd91::/64 fd91::1"];
        assert_eq!(subnets_of(&with(&empty(), 10, ranged), 10), expected);
    }

    #[test]
    fn ipv6_subnet_comes_from_unique_local_pool() {
        let six = |name| NetworkSpec { ipv6: true, ..spec(name, &[]) };
        let state = with(&with(&empty(), 10, six("a")), 11, six("b"));
        let nets: Vec<IpNet> = [10, 11].iter().map(|n| state.network(&id(*n)).unwrap().subnets[1].subnet).collect();
        assert!(nets[0] != nets[1] && nets.iter().all(|n| n.prefix_len() == 64 && n.to_string().starts_with("fd")));
    }
}
