//! Initializing and joining a cluster: the steps before the node becomes a member.

use crate::addr::{self, AddrError};
use crate::context::{NodeConfig, NodeContext};
use crate::storage::state::{FORMAT, KnownManager, Membership};
use api::{InitOptions, JoinOptions, SwarmError};
use ca::Identity;
use docker_api::errors::ENGINE_IN_SWARM_MODE;
use gossip::GossipError;
use identity::{CertificateError, JoinCredentials, JoinResult};
use model::{
    AddressFamily, Cluster, ClusterId, ClusterSecurity, ManagerStatus, Meta, Node, NodeId, NodeSpec, NodeStatus, Role,
    SharedKey, UnlockKey,
};
use seams::{Rand, RandExt as _};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Docker's default address pool and subnet size (SwarmKit node/node.go).
const ADDR_POOL_DEFAULT: &str = "10.0.0.0/8";
const SUBNET_SIZE_DEFAULT: u32 = 24;
/// The shortest subnet prefix for which a [`model::distant_pool`] holds enough networks.
const DISTANT_SUBNET_SIZE_MIN: u32 = 16;
/// The longest subnet prefix. A subnet needs addresses for a gateway and some tasks (SwarmKit controlapi).
const SUBNET_SIZE_MAX: u32 = 29;
/// The timeout for resolving one host name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of addresses tried for one host name.
const MAX_ADDRS_PER_NAME: usize = 8;
/// How long the engine may take to report whether it is in swarm mode.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(10);

/// The initial objects of a new cluster.
pub(crate) struct NewCluster {
    pub(crate) membership: Membership,
    pub(crate) identity: Identity,
    pub(crate) cluster: Cluster,
    pub(crate) node: Node,
}

/// A validated join request.
pub(crate) struct JoinPlan {
    pub(crate) listen_addr: SocketAddr,
    pub(crate) advertise_addr: SocketAddr,
    gossip_port: u16,
    data_path_port: u16,
    data_path_addr: Option<IpAddr>,
    remotes: Vec<SocketAddr>,
    joiner: JoinCredentials,
}

/// The result of a manager admitting this node.
pub(crate) struct JoinGrant {
    /// The address of the manager that added this node to the swarm.
    pub(crate) admitted_by: SocketAddr,
    /// The membership with the addresses of the [`JoinPlan`].
    membership: Membership,
    /// The managers' data path addresses.
    data_paths: Vec<IpAddr>,
    pub(crate) identity: Identity,
    /// The swarm's unlock key, if autolock applies to this node. It encrypts the node's disk encryption keys.
    pub(crate) unlock_key: Option<UnlockKey>,
}

/// A join that is only partly complete: a manager has created the node object, but this node has not opened a session
/// yet.
pub(crate) struct UnfinishedJoin {
    pub(crate) node_id: NodeId,
    pub(crate) admitted_by: SocketAddr,
    pub(crate) plan: JoinPlan,
}

// === impl JoinGrant ===

impl JoinGrant {
    /// Returns the membership with addresses of the families that the swarm uses. Only a manager's response shows them:
    /// a manager can also answer at an address of the other family, and the data path can have a family of its own.
    pub(crate) fn fitted_membership(
        &self,
        config: &NodeConfig,
        context: &NodeContext,
        options: &JoinOptions,
    ) -> Result<Membership, SwarmError> {
        let mut membership = self.membership.clone();
        let managers: Vec<SocketAddr> = membership.managers.iter().map(|manager| manager.addr).collect();
        if !managers.is_empty() {
            (membership.listen_addr, membership.advertise_addr) =
                joining_addresses(config, context, options, &managers)?;
        }
        let families: Vec<AddressFamily> = self.data_paths.iter().copied().map(AddressFamily::of).collect();
        if let Some(&family) = families.iter().min() {
            membership.data_path_addr = data_path_addr(context, &options.data_path_addr, family)?;
            let own = membership.data_path().ip();
            if !families.contains(&AddressFamily::of(own)) {
                return Err(SwarmError::Invalid(format!(
                    "cannot join with the data path address {own}, because the swarm's overlay networks run over \
                     {family}: specify an {family} address of this host with --data-path-addr"
                )));
            }
        }
        Ok(membership.with_interface(&*context.interfaces))
    }
}

// === impl UnfinishedJoin ===

impl UnfinishedJoin {
    /// Asks the manager to remove the node. If that fails, logs and returns the instructions for the operator.
    pub(crate) async fn withdraw(&self, context: &NodeContext) -> Result<(), String> {
        identity::withdraw(&context.env, self.admitted_by, &self.plan.joiner).await.map_err(|error| {
            let (id, addr) = (&self.node_id, self.admitted_by);
            let advice = format!(
                "failed to remove node {id} from the swarm after its incomplete join (manager {addr}: {error}): \
                 if `swarmlite node ls` lists it, run `swarmlite node rm --force {id}` on a manager"
            );
            tracing::warn!("{advice}");
            advice
        })
    }
}

/// Returns whether the engine is in Docker's own swarm mode. Returns false if the engine does not respond. The agent
/// reports an unresponsive engine separately.
pub(crate) async fn engine_is_in_swarm_mode(context: &NodeContext) -> bool {
    matches!(tokio::time::timeout(ENGINE_TIMEOUT, context.engine.is_in_swarm_mode()).await, Ok(Ok(true)))
}

async fn check_engine(context: &NodeContext) -> Result<(), SwarmError> {
    match engine_is_in_swarm_mode(context).await {
        true => Err(SwarmError::Unavailable(ENGINE_IN_SWARM_MODE.into())),
        false => Ok(()),
    }
}

/// Wraps an unexpected local failure.
pub(crate) fn internal(e: impl std::fmt::Display) -> SwarmError {
    SwarmError::Internal(e.to_string())
}

/// Converts a certificate error, whose message is meant for the API client.
pub(crate) fn certificate_error(e: CertificateError) -> SwarmError {
    match e {
        CertificateError::Invalid(text) => SwarmError::Invalid(text),
        CertificateError::Unavailable(text) => SwarmError::Unavailable(text),
        CertificateError::Internal(text) => SwarmError::Internal(text),
    }
}

fn invalid(e: AddrError) -> SwarmError {
    SwarmError::Invalid(e.to_string())
}

/// Returns a node's listen and advertised addresses: from the request, else from the daemon's configuration, else
/// detected from the host. Where that leaves a choice, they have the `preferred` family.
pub(crate) fn addresses(
    config: &NodeConfig,
    context: &NodeContext,
    listen: &str,
    advertise: &str,
    preferred: AddressFamily,
) -> Result<(SocketAddr, SocketAddr), SwarmError> {
    // If the user specifies no listen address, clients send Docker's default. Treat that value as unset, and use the
    // daemon's setting.
    let listen = if addr::is_default_listen(listen) { config.listen_addr.as_str() } else { listen };
    let advertise = if advertise.is_empty() { config.advertise_addr.as_str() } else { advertise };
    addr::listen_and_advertise(listen, advertise, preferred, &*context.interfaces).map_err(invalid)
}

/// Like [`addresses`], for a node that must use the address family of one of the `managers`.
fn joining_addresses(
    config: &NodeConfig,
    context: &NodeContext,
    options: &JoinOptions,
    managers: &[SocketAddr],
) -> Result<(SocketAddr, SocketAddr), SwarmError> {
    let families = || managers.iter().map(|manager| AddressFamily::of(manager.ip()));
    let family = families().min().unwrap_or(AddressFamily::Ipv4);
    let (listen, advertise) = addresses(config, context, &options.listen_addr, &options.advertise_addr, family)?;
    let (own, own_family) = (advertise.ip(), AddressFamily::of(advertise.ip()));
    match managers.first() {
        Some(manager) if families().all(|other| other != own_family) => Err(SwarmError::Invalid(format!(
            "cannot join the {family} manager {manager} with the {own_family} address {own}, because all nodes of a \
             swarm must use one address family: specify an {family} address of this host with --advertise-addr, or \
             join a swarm that was created with an {own_family} address"
        ))),
        _ => Ok((listen, advertise)),
    }
}

/// Returns the data path address, if the user specified one.
fn data_path_addr(context: &NodeContext, text: &str, preferred: AddressFamily) -> Result<Option<IpAddr>, SwarmError> {
    let given = (!text.is_empty()).then(|| addr::data_path(text, preferred, &*context.interfaces));
    given.transpose().map_err(invalid)
}

/// Resolves the managers in a join request. Each is given as an IP address, an interface name or a host name. A host
/// name may resolve to several addresses.
pub(crate) async fn resolve_remotes(context: &NodeContext, texts: &[String]) -> Result<Vec<SocketAddr>, SwarmError> {
    let mut found = Vec::new();
    for text in texts {
        if let Ok(addr) = addr::parse(text, addr::CONTROL_PORT, AddressFamily::Ipv4, &*context.interfaces) {
            found.push(addr);
            continue;
        }
        let (host, port) = addr::host_name(text, addr::CONTROL_PORT).ok_or_else(|| {
            SwarmError::Invalid(format!("`{text}` is not the address of a manager: specify HOST:PORT or IP:PORT"))
        })?;
        let addrs = match tokio::time::timeout(RESOLVE_TIMEOUT, context.env.net.resolve(host, port)).await {
            Ok(Ok(addrs)) if addrs.is_empty() => Err("the name resolves to no IP address".into()),
            Ok(resolved) => resolved.map_err(|e| e.to_string()),
            Err(_) => Err(format!("the DNS lookup timed out after {RESOLVE_TIMEOUT:?}")),
        };
        let addrs = addrs.map_err(|reason| {
            SwarmError::Unavailable(format!(
                "cannot find the manager `{host}`: {reason}; check the name and this node's DNS resolver, or specify IP:PORT"
            ))
        })?;
        found.extend(addrs.into_iter().take(MAX_ADDRS_PER_NAME));
    }
    if found.is_empty() {
        return Err(SwarmError::Invalid("at least one RemoteAddr is required to join".into()));
    }
    Ok(found)
}

/// Generates a Raft ID. It is never zero, which callers use for "none".
pub(crate) fn new_raft_id(rand: &dyn Rand) -> u64 {
    rand.next_u64().max(1)
}

/// Chooses the address pool if the user specified none. Simulated networks hide no host, so their pool does not depend
/// on the machine.
async fn default_pool(context: &NodeContext, membership: &Membership, subnet_size: u32) -> String {
    if context.networks.underlay.is_none() || subnet_size < DISTANT_SUBNET_SIZE_MIN {
        return ADDR_POOL_DEFAULT.into();
    }
    let routes = context.networks.routes().await;
    let own = context.interfaces.addresses().into_iter().map(|(_, address)| address);
    let addresses = own.chain([membership.advertise_addr.ip(), membership.data_path().ip()]);
    model::distant_pool(addresses.map(Into::into).chain(routes)).to_string()
}

/// Builds the initial state of a new single-node cluster.
pub(crate) async fn plan_init(
    config: &NodeConfig,
    context: &NodeContext,
    options: InitOptions,
) -> Result<NewCluster, SwarmError> {
    check_engine(context).await?;
    let data_path_addr = data_path_addr(context, &options.data_path_addr, AddressFamily::Ipv4)?;
    if options.subnet_size > SUBNET_SIZE_MAX {
        return Err(SwarmError::Invalid(format!(
            "invalid CIDR: subnet size {} must be at most {SUBNET_SIZE_MAX}",
            options.subnet_size
        )));
    }
    let (listen_addr, advertise_addr) =
        addresses(config, context, &options.listen_addr, &options.advertise_addr, AddressFamily::Ipv4)?;
    let rand = &*context.env.rand;
    let cluster_id: ClusterId = rand.id25().parse().expect("id25 returns a valid ID");
    let node_id: NodeId = rand.id25().parse().expect("id25 returns a valid ID");
    let (root_ca, grants) = identity::generate_initial_root(&options.spec, &context.env).map_err(certificate_error)?;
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
        advertise_interface: None,
        interface_addr: None,
        former_addr: None,
        host: Default::default(),
        former_managers: Vec::new(),
        managers: vec![KnownManager { node_id: node_id.clone(), addr: advertise_addr }],
        gossip_keys: gossip_keys.clone(),
        raft_ticks: options.spec.raft.ticks,
    }
    .with_interface(&*context.interfaces);
    let unlock_key =
        options.spec.autolock.then(|| UnlockKey { generation: 1, key: *seal::Key::generate(rand).as_bytes() });
    let subnet_size = if options.subnet_size == 0 { SUBNET_SIZE_DEFAULT } else { options.subnet_size };
    let mut default_addr_pool = options.default_addr_pool;
    if default_addr_pool.is_empty() {
        default_addr_pool.push(default_pool(context, &membership, subnet_size).await);
    }
    let mut spec = options.spec;
    if model::is_internet_address(membership.data_path_addr.unwrap_or(membership.advertise_addr.ip())) {
        control::encryption::enable_by_default(&mut spec);
    }
    let cluster = Cluster {
        id: cluster_id,
        meta: Meta::default(),
        spec,
        join_tokens: ca::generate_join_tokens(&root_ca.cert_pem, rand),
        root_ca,
        gossip_keys,
        default_addr_pool,
        subnet_size,
        data_path_port,
        newest_vni: None,
        ingress_made: false,
        tunnel_keys: Default::default(),
        acme: Default::default(),
        state_backup: Default::default(),
        backup_damage: None,
        backups: Default::default(),
        stack_copies: Default::default(),
        expired_copies: Vec::new(),
        repository_check: Default::default(),
        backup_history: Default::default(),
        is_rehearsal: false,
        encryption: Default::default(),
        encryption_since: Default::default(),
        route_dns: Default::default(),
        alerts: Default::default(),
        forks: Default::default(),
        removed_nodes: Default::default(),
        security: ClusterSecurity {
            unlock_key,
            attestation: grants,
            force_rotate: options.force_rotate,
            ..Default::default()
        },
    };
    let identity = identity::bootstrap_identity(&cluster, 0, &node_id, &context.env).await.map_err(internal)?;
    let node = Node {
        id: node_id,
        meta: Meta::default(),
        spec: NodeSpec { role: Role::Manager, availability: options.availability, ..Default::default() },
        description: None,
        status: NodeStatus::admitted(model::persisted::FORMAT),
        manager: Some(ManagerStatus { raft_id: membership.raft_id, addr: advertise_addr.to_string() }),
    };
    Ok(NewCluster { membership, identity, cluster, node })
}

/// Validates a join request and resolves its managers' addresses. `secret` lets the managers recognize this node when
/// it retries a join with the same token.
pub(crate) async fn plan_join(
    config: &NodeConfig,
    context: &NodeContext,
    options: &JoinOptions,
    secret: String,
) -> Result<JoinPlan, SwarmError> {
    check_engine(context).await?;
    let data_path_addr = data_path_addr(context, &options.data_path_addr, AddressFamily::Ipv4)?;
    let joiner = JoinCredentials::new(&options.join_token, secret, options.availability).map_err(certificate_error)?;
    let remotes = resolve_remotes(context, &options.remote_addrs).await?;
    let (listen_addr, advertise_addr) = joining_addresses(config, context, options, &remotes)?;
    // Both workers and managers need the gossip port. Check now that it is free, before a manager adds this node to the
    // swarm.
    let addr = SocketAddr::new(listen_addr.ip(), config.gossip_port);
    let bound = context.env.net.bind_udp(addr).await;
    drop(bound.map_err(|e| internal(GossipError::Bind { addr, reason: e.to_string() }))?);
    Ok(JoinPlan {
        listen_addr,
        advertise_addr,
        gossip_port: config.gossip_port,
        data_path_port: config.data_path_port,
        data_path_addr,
        remotes,
        joiner,
    })
}

/// Requests a certificate from the managers and builds this node's membership from it.
pub(crate) async fn request_admission(context: &NodeContext, plan: &JoinPlan) -> Result<JoinGrant, SwarmError> {
    let joined = identity::join(&context.env, &plan.remotes, &plan.joiner).await.map_err(certificate_error)?;
    let JoinResult { admitted_by, identity, managers, data_paths, gossip_keys, raft_ticks, unlock_key } = joined;
    let membership = Membership {
        format: FORMAT,
        cluster_id: identity.cluster_id.clone(),
        node_id: identity.node_id.clone(),
        raft_id: new_raft_id(&*context.env.rand),
        listen_addr: plan.listen_addr,
        advertise_addr: plan.advertise_addr,
        gossip_port: plan.gossip_port,
        data_path_port: plan.data_path_port,
        data_path_addr: plan.data_path_addr,
        advertise_interface: None,
        interface_addr: None,
        former_addr: None,
        host: Default::default(),
        former_managers: Vec::new(),
        managers: managers.into_iter().map(|(node_id, addr)| KnownManager { node_id, addr }).collect(),
        gossip_keys,
        raft_ticks,
    };
    Ok(JoinGrant { admitted_by, membership, data_paths, identity, unlock_key })
}
