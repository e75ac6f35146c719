//! Founding a cluster and joining one: what is decided before the node becomes a member.

use crate::addr::{self, AddrError};
use crate::state::{FORMAT, KnownManager, Membership};
use crate::world::{NodeConfig, World};
use api::{InitOptions, JoinOptions, SwarmError};
use ca::Identity;
use docker_api::errors::ENGINE_IN_SWARM_MODE;
use gossip::GossipError;
use identity::{CertificateError, Joined, Joiner};
use model::{
    Cluster, ClusterId, ClusterSecurity, ManagerStatus, Meta, Node, NodeId, NodeSpec, NodeStatus, Role, SharedKey,
    UnlockKey,
};
use seams::{Rand, RandExt as _};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Docker's address pool and the size of the subnets cut from it (SwarmKit node/node.go).
const ADDR_POOL_DEFAULT: &str = "10.0.0.0/8";
const SUBNET_SIZE_DEFAULT: u32 = 24;
/// A subnet needs room for a gateway and some tasks (SwarmKit controlapi).
const SUBNET_SIZE_MAX: u32 = 29;
/// For the addresses of one host name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Addresses of one host name that are tried.
const ADDRS_OF_NAME_MAX: usize = 8;
/// How long the engine may take to report whether it is in swarm mode.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(10);

/// A cluster that is about to be.
pub(crate) struct Founding {
    pub(crate) membership: Membership,
    pub(crate) identity: Identity,
    pub(crate) cluster: Cluster,
    pub(crate) node: Node,
}

/// A join that is about to be tried.
pub(crate) struct JoinPlan {
    pub(crate) listen_addr: SocketAddr,
    pub(crate) advertise_addr: SocketAddr,
    gossip_port: u16,
    data_path_port: u16,
    data_path_addr: Option<IpAddr>,
    found_on: Option<String>,
    remotes: Vec<SocketAddr>,
    joiner: Joiner,
}

/// What a manager has made of a joiner.
pub(crate) struct Admitted {
    /// The manager that created the node.
    pub(crate) admitted_by: SocketAddr,
    pub(crate) membership: Membership,
    pub(crate) identity: Identity,
    /// What its disk is locked under from the first moment on.
    pub(crate) unlock_key: Option<UnlockKey>,
}

/// A join for which a manager has created a node that has not had a session yet.
pub(crate) struct UnfinishedJoin {
    pub(crate) node_id: NodeId,
    pub(crate) admitted_by: SocketAddr,
    pub(crate) plan: JoinPlan,
}

// === impl UnfinishedJoin ===

impl UnfinishedJoin {
    /// Has the manager remove the node. If that fails, logs and returns the instructions for the operator.
    pub(crate) async fn withdraw(&self, world: &World) -> Result<(), String> {
        identity::withdraw(&world.seams, self.admitted_by, &self.plan.joiner).await.map_err(|error| {
            let id = &self.node_id;
            let advice = format!(
                "failed to remove the unfinished node {id} from the swarm ({error}): if `swarmlite node ls` lists it, \
                 run `swarmlite node rm --force {id}` on a manager"
            );
            tracing::warn!("{advice}");
            advice
        })
    }
}

/// Returns whether the engine is in Docker's own swarm mode. An engine that does not respond counts as not being in it: the agent
/// reports that failure itself.
pub(crate) async fn engine_is_in_swarm_mode(world: &World) -> bool {
    matches!(tokio::time::timeout(ENGINE_TIMEOUT, world.engine.is_in_swarm_mode()).await, Ok(Ok(true)))
}

async fn check_engine(world: &World) -> Result<(), SwarmError> {
    match engine_is_in_swarm_mode(world).await {
        true => Err(SwarmError::Unavailable(ENGINE_IN_SWARM_MODE.into())),
        false => Ok(()),
    }
}

/// Something on this node that should have worked.
pub(crate) fn internal(e: impl std::fmt::Display) -> SwarmError {
    SwarmError::Internal(e.to_string())
}

/// The words are for whoever asked.
pub(crate) fn no_certificate(e: CertificateError) -> SwarmError {
    match e {
        CertificateError::Invalid(text) => SwarmError::Invalid(text),
        CertificateError::Unavailable(text) => SwarmError::Unavailable(text),
        CertificateError::Internal(text) => SwarmError::Internal(text),
    }
}

fn invalid(e: AddrError) -> SwarmError {
    SwarmError::Invalid(e.to_string())
}

/// The addresses of a node: what the request says, else what the daemon was told, else what the machine has.
pub(crate) fn addresses(
    config: &NodeConfig,
    world: &World,
    listen: &str,
    advertise: &str,
) -> Result<(SocketAddr, SocketAddr), SwarmError> {
    // Clients send Docker's default when the user said nothing; then the daemon's own setting counts.
    let listen = if addr::is_default_listen(listen) { config.listen_addr.as_str() } else { listen };
    let listen = addr::parse(listen, addr::CONTROL_PORT, &*world.interfaces).map_err(invalid)?;
    let advertise = if advertise.is_empty() { config.advertise_addr.as_str() } else { advertise };
    let advertise = addr::advertise(advertise, listen, &*world.interfaces).map_err(invalid)?;
    Ok((listen, advertise))
}

/// The link of the advertised address, unless the request or the daemon's settings name one.
fn found_on(config: &NodeConfig, world: &World, asked: &str, advertise: SocketAddr) -> Option<String> {
    let is_named = !asked.is_empty() || !config.advertise_addr.is_empty();
    if is_named { None } else { addr::link_of(advertise.ip(), &*world.interfaces) }
}

/// The address of the data path, when the user gave one.
fn data_path_addr(world: &World, text: &str) -> Result<Option<IpAddr>, SwarmError> {
    let given = (!text.is_empty()).then(|| addr::data_path(text, &*world.interfaces));
    given.transpose().map_err(invalid)
}

/// Where the managers are that a join request names: by address, by interface, or by a host name, which may have several.
async fn remotes(world: &World, texts: &[String]) -> Result<Vec<SocketAddr>, SwarmError> {
    let mut found = Vec::new();
    for text in texts {
        if let Ok(addr) = addr::parse(text, addr::CONTROL_PORT, &*world.interfaces) {
            found.push(addr);
            continue;
        }
        let (host, port) = addr::host_name(text, addr::CONTROL_PORT).ok_or_else(|| {
            SwarmError::Invalid(format!("`{text}` is not the address of a manager: give HOST:PORT or IP:PORT"))
        })?;
        let addrs = match tokio::time::timeout(RESOLVE_TIMEOUT, world.seams.net.resolve(host, port)).await {
            Ok(Ok(addrs)) if addrs.is_empty() => Err("it has no address".into()),
            Ok(resolved) => resolved.map_err(|e| e.to_string()),
            Err(_) => Err(format!("no answer within {RESOLVE_TIMEOUT:?}")),
        };
        let addrs = addrs.map_err(|why| {
            SwarmError::Unavailable(format!(
                "cannot find the manager `{host}`: {why}; check the name and this node's resolver, or give IP:PORT"
            ))
        })?;
        found.extend(addrs.into_iter().take(ADDRS_OF_NAME_MAX));
    }
    if found.is_empty() {
        return Err(SwarmError::Invalid("at least one RemoteAddr is required to join".into()));
    }
    Ok(found)
}

/// A new id for a Raft member. Zero means "none" to Raft's callers.
pub(crate) fn new_raft_id(rand: &dyn Rand) -> u64 {
    rand.next_u64().max(1)
}

/// Decides everything about a new cluster of this one node.
pub(crate) async fn found(config: &NodeConfig, world: &World, options: InitOptions) -> Result<Founding, SwarmError> {
    check_engine(world).await?;
    let data_path_addr = data_path_addr(world, &options.data_path_addr)?;
    if options.subnet_size > SUBNET_SIZE_MAX {
        return Err(SwarmError::Invalid(format!(
            "invalid CIDR: subnet size {} must be at most {SUBNET_SIZE_MAX}",
            options.subnet_size
        )));
    }
    let (listen_addr, advertise_addr) = addresses(config, world, &options.listen_addr, &options.advertise_addr)?;
    let rand = &*world.seams.rand;
    let cluster_id: ClusterId = rand.id25().parse().expect("id25 makes ids");
    let node_id: NodeId = rand.id25().parse().expect("id25 makes ids");
    let (root_ca, grants) = identity::first_root(&options.spec, &world.seams).map_err(no_certificate)?;
    let mut key = [0; 32];
    rand.fill(&mut key);
    let gossip_keys = vec![SharedKey { id: 1, key }];
    let data_path_port = if options.data_path_port == 0 { config.data_path_port } else { options.data_path_port };
    let membership = Membership {
        format: FORMAT,
        cluster_id: cluster_id.clone(),
        node_id: node_id.clone(),
        raft_id: new_raft_id(rand),
        listen_addr,
        advertise_addr,
        gossip_port: config.gossip_port,
        data_path_port,
        data_path_addr,
        found_on: found_on(config, world, &options.advertise_addr, advertise_addr),
        managers: vec![KnownManager { node_id: node_id.clone(), addr: advertise_addr }],
        gossip_keys: gossip_keys.clone(),
        raft_ticks: options.spec.raft.ticks,
    };
    let unlock_key =
        options.spec.autolock.then(|| UnlockKey { generation: 1, key: *seal::Key::generate(rand).as_bytes() });
    let pools = options.default_addr_pool;
    let cluster = Cluster {
        id: cluster_id,
        meta: Meta::default(),
        spec: options.spec,
        join_tokens: ca::generate_join_tokens(&root_ca.cert_pem, rand),
        root_ca,
        gossip_keys,
        default_addr_pool: if pools.is_empty() { vec![ADDR_POOL_DEFAULT.into()] } else { pools },
        subnet_size: if options.subnet_size == 0 { SUBNET_SIZE_DEFAULT } else { options.subnet_size },
        data_path_port,
        newest_vni: None,
        ingress_made: false,
        tunnel_keys: Default::default(),
        acme: Default::default(),
        removed_nodes: Default::default(),
        security: ClusterSecurity { unlock_key, grants, force_rotate: options.force_rotate, ..Default::default() },
    };
    let identity = identity::of_founder(&cluster, 0, &node_id, &world.seams).await.map_err(internal)?;
    let node = Node {
        id: node_id,
        meta: Meta::default(),
        spec: NodeSpec { role: Role::Manager, availability: options.availability, ..Default::default() },
        description: None,
        status: NodeStatus::default(),
        manager: Some(ManagerStatus { raft_id: membership.raft_id, addr: advertise_addr.to_string() }),
    };
    Ok(Founding { membership, identity, cluster, node })
}

/// Parses a join request, and finds the managers that it names. `secret` is this node's for joins with this token.
pub(crate) async fn plan(
    config: &NodeConfig,
    world: &World,
    options: &JoinOptions,
    secret: String,
) -> Result<JoinPlan, SwarmError> {
    check_engine(world).await?;
    let data_path_addr = data_path_addr(world, &options.data_path_addr)?;
    let joiner = Joiner::new(&options.join_token, secret, options.availability).map_err(no_certificate)?;
    let (listen_addr, advertise_addr) = addresses(config, world, &options.listen_addr, &options.advertise_addr)?;
    let remotes = remotes(world, &options.remote_addrs).await?;
    // Every role needs this port, so a conflict is reported before a manager creates a node.
    let addr = SocketAddr::new(listen_addr.ip(), config.gossip_port);
    let bound = world.seams.net.bind_udp(addr).await;
    drop(bound.map_err(|e| internal(GossipError::Bind { addr, why: e.to_string() }))?);
    Ok(JoinPlan {
        listen_addr,
        advertise_addr,
        gossip_port: config.gossip_port,
        data_path_port: config.data_path_port,
        data_path_addr,
        found_on: found_on(config, world, &options.advertise_addr, advertise_addr),
        remotes,
        joiner,
    })
}

/// Asks the managers for a certificate, and makes this node the member that it says.
pub(crate) async fn admitted(world: &World, plan: &JoinPlan) -> Result<Admitted, SwarmError> {
    let joined = identity::join(&world.seams, &plan.remotes, &plan.joiner).await.map_err(no_certificate)?;
    let Joined { admitted_by, identity, managers, gossip_keys, raft_ticks, unlock_key } = joined;
    let membership = Membership {
        format: FORMAT,
        cluster_id: identity.cluster_id.clone(),
        node_id: identity.node_id.clone(),
        raft_id: new_raft_id(&*world.seams.rand),
        listen_addr: plan.listen_addr,
        advertise_addr: plan.advertise_addr,
        gossip_port: plan.gossip_port,
        data_path_port: plan.data_path_port,
        data_path_addr: plan.data_path_addr,
        found_on: plan.found_on.clone(),
        managers: managers.into_iter().map(|(node_id, addr)| KnownManager { node_id, addr }).collect(),
        gossip_keys,
        raft_ticks,
    };
    Ok(Admitted { admitted_by, membership, identity, unlock_key })
}
