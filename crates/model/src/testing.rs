//! Sample objects for the tests of this and other crates. Each is valid as it is. A test overrides only the fields that
//! it cares about (`Task { slot: 2, ..testing::task() }`), so a new field does not break existing tests.
//!
//! Crates enable the `testing` feature in `[dev-dependencies]`. Released binaries do not include it.

use crate::{
    Cluster, ClusterSpec, Config, Data, DependencySpec, InvalidId, JoinTokens, Meta, Mode, Network, NetworkSpec, Node,
    NodeDescription, NodeSpec, NodeState, NodeStatus, Payload, PayloadId, Platform, PortConfig, Protocol, PublishMode,
    Resources, RootCa, Secret, Service, ServiceSpec, SharedKey, Subnet, Task, TaskSpec, TaskState, TaskStatus, Vni,
};
use std::str::FromStr;
use std::sync::Arc;

/// Returns an ID of any kind, derived from a number.
pub fn id<T: FromStr<Err = InvalidId>>(n: u64) -> T {
    format!("{n:025}").parse().expect("25 digits are an id")
}

/// Returns an ID derived from a name: its letters and digits, padded with `x`.
fn id_of<T: FromStr<Err = InvalidId>>(name: &str) -> T {
    let plain: String = name.to_ascii_lowercase().chars().filter(char::is_ascii_alphanumeric).collect();
    format!("{plain:x<25.25}").parse().expect("25 letters and digits are an id")
}

/// Returns a cluster with default settings and placeholder root CA and tokens.
pub fn cluster() -> Cluster {
    Cluster {
        id: id_of("cluster"),
        meta: Meta::default(),
        spec: ClusterSpec::default(),
        root_ca: RootCa { cert_pem: "PEM".into(), key_pem: "KEY".into() },
        join_tokens: JoinTokens { worker: "SWMTKN-1-root-worker".into(), manager: "SWMTKN-1-root-manager".into() },
        gossip_keys: vec![SharedKey { id: 1, key: [1; 32] }],
        default_addr_pool: vec!["10.0.0.0/8".into()],
        subnet_size: 24,
        data_path_port: 4789,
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
        security: Default::default(),
    }
}

/// Returns a schedulable worker with 4 CPUs and 8 GiB of memory.
pub fn node(hostname: &str) -> Node {
    Node {
        id: id_of(hostname),
        meta: Meta::default(),
        spec: NodeSpec::default(),
        description: Some(NodeDescription {
            hostname: hostname.into(),
            platform: Platform { architecture: "x86_64".into(), os: "linux".into() },
            resources: Resources { nano_cpus: 4_000_000_000, memory_bytes: 8 << 30 },
            reads_format: crate::persisted::FORMAT,
            ..NodeDescription::default()
        }),
        status: NodeStatus { state: NodeState::Ready, ..NodeStatus::admitted(crate::persisted::FORMAT) },
        manager: None,
    }
}

/// Returns container TCP port 80, published on every node. Pass 0 to let the swarm choose the published port.
pub fn port(published_port: u16) -> PortConfig {
    let (protocol, mode) = (Protocol::Tcp, PublishMode::Ingress);
    PortConfig {
        name: String::new(),
        protocol,
        target_port: 80,
        published_port,
        mode,
        host_ips: Vec::new(),
        allow_from: Vec::new(),
    }
}

/// Returns a service with one replica.
pub fn service(name: &str) -> Service {
    Service {
        id: id_of(name),
        meta: Meta::default(),
        spec: ServiceSpec {
            name: name.parse().expect("the service name is valid"),
            labels: Default::default(),
            task: Arc::new(TaskSpec::default()),
            mode: Mode::Replicated { replicas: 1 },
            update: None,
            rollback: None,
            endpoint: None,
            cron: None,
            backoff: Default::default(),
            shutdown_delay: None,
            routes: Vec::new(),
            has_traefik_routes: false,
            route_limits: crate::RouteLimits::default(),
            after: Default::default(),
            prefer_local: false,
        },
        spec_version: 1,
        previous_spec: None,
        update_status: None,
        progress: Default::default(),
        endpoint: Default::default(),
    }
}

/// Returns a task of the service `web`, running on the node `h1`.
pub fn task() -> Task {
    let service = service("web");
    Task {
        id: id(1),
        meta: Meta::default(),
        service_id: service.id,
        service_name: service.spec.name,
        slot: 1,
        for_node: None,
        job_iteration: None,
        inherited: None,
        spec: service.spec.task,
        spec_version: service.spec_version,
        host_ports: Vec::new(),
        node_id: Some(id_of("h1")),
        generic: Vec::new(),
        attachments: Vec::new(),
        desired: TaskState::Running,
        required_volumes: Vec::new(),
        inherited_volumes: crate::AnonymousVolumes::new(),
        data: None,
        parked: None,
        stop_timeout: None,
        failover: crate::Failover::default(),
        run_after: None,
        failures: 0,
        status: TaskStatus { state: TaskState::Running, ..TaskStatus::default() },
    }
}

/// A network with the subnet 10.0.1.0/24.
pub fn network(name: &str) -> Network {
    let subnet = Subnet {
        subnet: "10.0.1.0/24".parse().expect("the subnet is valid"),
        range: None,
        gateway: "10.0.1.1".parse().expect("the gateway address is valid"),
        reserved: Vec::new(),
    };
    Network {
        id: id_of(name),
        meta: Meta::default(),
        spec: NetworkSpec::named(name.parse().expect("the network name is valid")),
        vni: Vni::FIRST,
        subnets: vec![subnet],
    }
}

/// A secret whose data was never updated.
pub fn secret(name: &str) -> Secret {
    Secret::new(id_of(name), dependency(name))
}

/// A config whose data was never updated.
pub fn config(name: &str) -> Config {
    Config::new(id_of(name), dependency(name))
}

fn dependency(name: &str) -> DependencySpec {
    let name = name.parse().expect("the secret or config name is valid");
    DependencySpec { name, labels: Default::default(), templating: None }
}

/// Returns a secret or config payload with the given data.
pub fn payload(id: PayloadId, data: impl Into<Arc<[u8]>>) -> Payload {
    Payload { id, meta: Meta::default(), data: Data::of_config(data).expect("the data has a valid size") }
}
