//! Builds the report of `swarmlite status`.

use crate::secrets::certificate_scope;
use crate::volume::{CopySizes, copies};
use control::load::SharedLoad;
use control::traffic_ports::serving_tasks;
use control::volume_location::node_name;
use diagnostics::alerts::{self, AlertInputs, AlertKind, AlertSettings, Dependencies};
use diagnostics::protection::{self, DataMount, Risk};
use diagnostics::service_health::{Health, ServiceHealth};
use diagnostics::why::RouteHealth;
use diagnostics::why::route_list::{self, RouteStatus};
use docker_api::{MountReport, NodeReport, RouteCertificate, ServiceReport, StackReport, StatusReport, VolumeReport};
use model::{
    Availability, DataSource, Node, NodeState, PortConfig, Protocol, STACK_LABEL, Service, ServiceId, Timestamp,
};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use store::Snapshot;

/// The maximum number of problems that come from the alert rules.
const PROBLEMS_MAX: usize = 20;

/// Describes the services of one snapshot.
pub(crate) struct Reporter<'a> {
    state: &'a Snapshot,
    load: &'a SharedLoad,
    now: Timestamp,
    health: RouteHealth<'a>,
    routes: BTreeMap<ServiceId, Vec<RouteStatus>>,
}

/// Reports one stack, or else all stacks and nodes. The caller adds the versions. `may_lack_quorum` is true if
/// no quorum has confirmed `state`.
pub fn report(
    state: &Snapshot,
    only: Option<&str>,
    inputs: &AlertInputs,
    may_lack_quorum: bool,
    now: Timestamp,
) -> StatusReport {
    let mut stacks: BTreeMap<&str, Vec<&Service>> = BTreeMap::new();
    for service in state.services().filter(|service| service.progress.one_off.is_none()) {
        stacks.entry(service.spec.labels.get(STACK_LABEL).map_or("", String::as_str)).or_default().push(service);
    }
    stacks.retain(|name, _| only.map_or(!name.starts_with(model::StackCopy::DRILL_PREFIX), |only| only == *name));
    let reporter = Reporter::new(state, &inputs.load, now);
    let services: Vec<&Service> = stacks.values().flatten().copied().collect();
    let mut stacks: Vec<StackReport> =
        stacks.into_iter().map(|(name, services)| reporter.stack(name, &services)).collect();
    // Without a quorum, no node can confirm its tasks.
    if may_lack_quorum && inputs.managers.fault_tolerance().is_none() {
        for service in stacks.iter_mut().flat_map(|stack| &mut stack.services).filter(|own| own.serving > 0) {
            (service.health, service.serving, service.is_down) = ("unknown".to_owned(), 0, true);
        }
    }
    let listed = || state.nodes().filter(|_| only.is_none());
    let mut nodes = Vec::from_iter(listed().map(|node| NodeReport {
        name: node_name(state, &node.id).to_owned(),
        role: node.spec.role.as_str().to_owned(),
        state: node.status.state.as_str().to_owned(),
        availability: node.spec.availability.as_str().to_owned(),
    }));
    nodes.sort_by_key(|node| node.name.clone());
    let is_down = stacks.iter().flat_map(|stack| &stack.services).any(|service| service.is_down)
        || listed().any(|node| node.status.state == NodeState::Down && node.spec.availability != Availability::Drain);
    let volumes = stacks.iter().flat_map(|stack| &stack.volumes).map(|volume| volume.name.as_str());
    let hosts = stacks.iter().flat_map(|stack| &stack.certificates).map(|certificate| certificate.host.as_str());
    let is_whole_swarm = only.is_none() && !state.is_restricted();
    let scope = (!is_whole_swarm).then(|| Dependencies::of(state, &services, volumes.chain(hosts)));
    let problems = problems(state, &stacks, scope.as_ref(), inputs, now);
    let mut risks = protection::risks(state, &protection::data_mounts(state, services.iter().copied()));
    // An empty swarm and a stack copy have nothing to alert about.
    risks.extend(protection::missing_webhook(state).filter(|_| services.iter().any(|s| !state.is_of_stack_copy(s))));
    let runs_proxy = |node: &&Arc<Node>| state.cluster().is_some_and(|cluster| cluster.spec.policy.is_route_node(node));
    let proxies = state.nodes().filter(runs_proxy);
    let proxy_addresses = proxies.flat_map(|node| features::route_dns::public_addresses(node)).collect::<BTreeSet<_>>();
    StatusReport {
        is_down,
        proxy_addresses: proxy_addresses.iter().map(ToString::to_string).collect(),
        stacks,
        nodes,
        problems,
        warnings: risks.iter().map(Risk::to_string).collect(),
        state_backed_up_at: protection::state_backup_time(state).map(crate::time),
        is_rehearsal: state.is_rehearsal(),
    }
}

fn mount_report(state: &Snapshot, mount: &DataMount) -> MountReport {
    let (kind, source) = match &mount.source {
        DataSource::Volume(name) => ("volume", name.as_str()),
        DataSource::Anonymous(path) => ("anonymous", path.as_str()),
        DataSource::Bind(path) => ("bind", path.as_str()),
    };
    let backup = mount.status(state).and_then(|(_, status)| status.last_success.as_ref());
    MountReport {
        kind: kind.to_owned(),
        source: source.to_owned(),
        services: mount.services.iter().map(ToString::to_string).collect(),
        backed_up_at: backup.map(|backup| crate::time(backup.time)),
        omission: mount.omission.map_or("", |omission| omission.as_str()).to_owned(),
        reason: mount.omission.map_or("", |omission| omission.reason()).to_owned(),
    }
}

/// Returns the problems that threaten the stacks, or without a `scope` all problems.
fn problems(
    state: &Snapshot,
    stacks: &[StackReport],
    scope: Option<&Dependencies<'_>>,
    inputs: &AlertInputs,
    now: Timestamp,
) -> Vec<String> {
    let services = || stacks.iter().flat_map(|stack| &stack.services);
    let unhealthy =
        services().filter(|s| !s.problem.is_empty()).map(|s| (&s.name, &s.problem)).collect::<BTreeMap<_, _>>();
    let mut conditions = alerts::problems(state, inputs, AlertSettings::of(state).delay, now);
    conditions.retain(|condition| {
        let (kind, subject) = (AlertKind::parse(&condition.key.kind), &condition.key.subject);
        let is_of_health = matches!(
            kind,
            Some(AlertKind::ServiceDegraded | AlertKind::RouteFailing | AlertKind::JobFailed | AlertKind::SecondWriter)
        );
        let is_relevant = scope.is_none_or(|scope| scope.are_threatened_by(condition));
        is_relevant && !(is_of_health && unhealthy.contains_key(subject))
    });
    let more = conditions.len().saturating_sub(PROBLEMS_MAX);
    let of_services = unhealthy.iter().map(|(name, problem)| format!("{name}: {problem}"));
    let of_rules = conditions.iter().take(PROBLEMS_MAX).map(|condition| alerts::status_line(state, condition, now));
    of_services.chain(of_rules).chain((more > 0).then(|| format!("{more} more: see `swarmlite doctor`"))).collect()
}

impl<'a> Reporter<'a> {
    pub(crate) fn new(state: &'a Snapshot, load: &'a SharedLoad, now: Timestamp) -> Reporter<'a> {
        let mut routes: BTreeMap<ServiceId, Vec<RouteStatus>> = BTreeMap::new();
        for route in route_list::list(state, certificate_scope, now) {
            routes.entry(route.service.id.clone()).or_default().push(route);
        }
        Reporter { state, load, now, health: RouteHealth::new(state, now), routes }
    }

    fn routes_of(&self, service: &Service) -> &[RouteStatus] {
        self.routes.get(&service.id).map_or(&[], Vec::as_slice)
    }

    fn stack(&self, name: &str, services: &[&Service]) -> StackReport {
        let routes = services.iter().flat_map(|service| self.routes_of(service));
        let certificates = routes.flat_map(|route| route.certificates.iter().cloned()).collect::<BTreeMap<_, _>>();
        let tasks =
            services.iter().flat_map(|service| self.state.tasks_of_service(&service.id)).filter(|t| t.should_run());
        let mounts =
            services.iter().flat_map(|service| service.local_mounts(1)).chain(tasks.flat_map(|t| t.local_mounts()));
        let volumes = mounts
            .map(|mount| mount.name)
            .collect::<BTreeSet<_>>()
            .into_iter()
            .filter_map(|name| self.state.volume(&name));
        let volumes = volumes.map(|volume| VolumeReport {
            name: volume.id.to_string(),
            backup_health: features::backup_health::of_volume(self.state, volume, self.now).as_str().to_owned(),
            backed_up_at: volume.backup.last_success.as_ref().map(|backup| crate::time(backup.time)),
            stale_copies: copies(self.state, volume, &CopySizes::new())
                .into_iter()
                .filter(|copy| copy.services.is_empty() && (!copy.foreign || copy.has_unique_writes == Some(true)))
                .collect(),
            separate_copies: volume
                .separate
                .iter()
                .filter(|_| volume.separate.len() > 1)
                .map(|copy| crate::node_with_hostname(self.state, &copy.node, &copy.hostname))
                .collect(),
        });
        let written = protection::data_mounts(self.state, services.iter().copied());
        let recoverability = protection::recoverability(self.state, &written, self.now);
        let losses = protection::node_loss::of_stack(self.state, name, self.now).into_iter().map(|loss| {
            let (standby_node, round) = loss.standby.unzip();
            docker_api::NodeLossReport {
                node: loss.node,
                cost: loss.cost,
                remedy: loss.remedy.unwrap_or_default(),
                standby_node: standby_node.unwrap_or_default(),
                standby_at: round.as_ref().map(|round| crate::time(round.time)),
                freeze: round.map(|round| round.capture.freeze.into()),
                is_automatic: loss.is_automatic,
            }
        });
        StackReport {
            node_losses: losses.collect(),
            mounts: written.iter().map(|mount| mount_report(self.state, mount)).collect(),
            is_recoverable: recoverability.as_ref().map(Result::is_ok),
            recovery_obstacle: recoverability
                .and_then(Result::err)
                .map(|obstacle| obstacle.to_string())
                .unwrap_or_default(),
            name: name.to_owned(),
            services: self.services(services.iter().copied()),
            certificates: certificates
                .into_iter()
                .map(|(host, at)| RouteCertificate { host, expires_at: at.map(crate::time) })
                .collect(),
            volumes: volumes.collect(),
            ..StackReport::default()
        }
    }

    /// Describes services, in the order of their names.
    pub(crate) fn services<'s>(&self, services: impl Iterator<Item = &'s Service>) -> Vec<ServiceReport> {
        let by_name = services.map(|service| (&service.spec.name, service)).collect::<BTreeMap<_, _>>();
        by_name.into_values().map(|service| self.service(service)).collect()
    }

    fn service(&self, service: &Service) -> ServiceReport {
        let own = ServiceHealth::of(self.state, service, &self.health, self.load, self.now);
        let task = serving_tasks(self.state, service).min_by_key(|task| task.spec_version);
        ServiceReport {
            name: service.spec.name.to_string(),
            health: own.health.as_str().to_owned(),
            // A job that has yet to run is no outage.
            is_down: own.health.is_down() && !(own.health == Health::Starting && service.spec.mode.is_job()),
            reason: own.inactivity.map(|reason| reason.to_string()).unwrap_or_default(),
            problem: own.problem.unwrap_or_default(),
            serving: own.serving,
            desired: own.desired,
            image: task.map_or(&service.spec.task, |task| &task.spec).image_reference().to_owned(),
            urls: self.urls(service),
            ports: self.ports(service),
            port_scopes: self.port_scopes(service),
        }
    }

    fn urls(&self, service: &Service) -> Vec<String> {
        let has_acme = self.state.cluster().is_some_and(|cluster| cluster.spec.policy.acme.is_some());
        let mut addresses: BTreeMap<String, bool> = BTreeMap::new();
        for route in self.routes_of(service).iter().filter(|route| !route.is_tcp) {
            let is_native = service.spec.routes.iter().any(|own| format!("{}{}", own.host, own.path) == route.name);
            for host in &route.hosts {
                let has_certificate = route.certificates.iter().any(|(name, expiry)| name == host && expiry.is_some());
                let is_https = route.entry_points.https && (!route.entry_points.http || has_acme || has_certificate);
                *addresses.entry(if is_native { &route.name } else { host }.clone()).or_default() |= is_https;
            }
        }
        addresses
            .into_iter()
            .map(|(address, is_https)| format!("{}://{address}", if is_https { "https" } else { "http" }))
            .collect()
    }

    /// Says for each of [`Reporter::ports`] on which nodes it is open, unless the swarm has only one.
    fn port_scopes(&self, service: &Service) -> Vec<String> {
        let local = service.local_ports();
        let node = serving_tasks(self.state, service).find_map(|task| task.node_id.as_ref());
        let scope = |port: PortConfig| {
            let is_local = port.mode == model::PublishMode::Host || local.contains(&port.published_port);
            let nodes = match node.filter(|_| service.spec.mode.has_single_slot()) {
                _ if self.state.nodes().len() == 1 => None,
                Some(node) if is_local => {
                    Some(format!("only on node {}", control::volume_location::node_name(self.state, node)))
                }
                None if is_local => Some("only on the nodes of its tasks".to_owned()),
                _ if port.host_ips.iter().any(|ip| !ip.is_unspecified() && !ip.is_loopback()) => None,
                _ => Some("on every node".to_owned()),
            };
            let sources = port.limits_sources().then(|| "for the listed sources".to_owned());
            Vec::from_iter(nodes.into_iter().chain(sources)).join(", ")
        };
        published_ports(service).map(scope).collect()
    }

    fn ports(&self, service: &Service) -> Vec<String> {
        let node = serving_tasks(self.state, service).find_map(|task| self.state.node(task.node_id.as_ref()?));
        let address: Option<IpAddr> = node.and_then(|node| node.status.addr.parse().ok());
        let ports = published_ports(service).map(|port| {
            let (ip, number) =
                (port.host_ips.iter().copied().find(|ip| !ip.is_unspecified()).or(address), port.published_port);
            let address = ip.map_or(format!(":{number}"), |ip| SocketAddr::new(ip, number).to_string());
            if port.protocol == Protocol::Tcp { address } else { format!("{address}/{}", port.protocol.as_str()) }
        });
        ports.collect()
    }
}

fn published_ports(service: &Service) -> impl Iterator<Item = PortConfig> {
    let in_mesh = service.endpoint.ports.iter().filter(|port| port.mode == model::PublishMode::Ingress).cloned();
    in_mesh.chain(service.host_ports()).filter(|port| port.published_port != 0)
}
