//! Services: made, updated, taken back, removed, spread anew.

use super::{Refusal, host_ip, names, network};
use crate::routing;
use crate::{after, endpoint, grants};
use model::limits::GOSSIP_PORT;
use model::{
    CertificateOrder, Cluster, ContainerSpec, Grant, HostAccess, JobRun, Meta, PortConfig, Progress, Protocol,
    PublishMode, Rebalance, RegistryAuth, Service, ServiceId, ServiceName, ServiceSpec, TaskSpec, Timestamp,
    UpdateState, UpdateStatus,
};
use seams::Rand;
use std::collections::BTreeSet;
use std::sync::Arc;
use store::{Change, Check, Kind, ObjectId, Snapshot, Transaction};

/// SwarmKit's word for a rollback that a user asked for.
const MANUAL_ROLLBACK: &str = "manually requested rollback";

/// Where nodes take SSH.
const SSH: (Protocol, u16) = (Protocol::Tcp, 22);
/// Where those take questions about names that have a name server of their own.
const NAMES: (Protocol, u16) = (Protocol::Udp, 53);

/// What a user wants of a service that is there.
#[derive(Debug, Clone)]
pub struct Update {
    /// The version that the user saw.
    pub version: u64,
    /// All that the user says of it.
    pub spec: ServiceSpec,
    /// It goes back to what was before; nothing is taken from `spec`.
    pub rollback: bool,
}

/// Whose credentials for the registry stay when a user sends none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuthFrom {
    /// The present spec's.
    Spec,
    /// Those of the one before.
    PreviousSpec,
}

/// A port that is to be published and that another service has, in SwarmKit's words.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("port '{port}' is already in use by service '{name}' ({service}) as {how}")]
pub struct PortTaken {
    /// The port.
    pub port: u16,
    /// The other service's name.
    pub name: ServiceName,
    /// Its id.
    pub service: ServiceId,
    /// How it has the port.
    pub how: &'static str,
}

/// A name for a service that is given none.
pub fn free_name(state: &Snapshot, dice: &dyn Rand) -> ServiceName {
    let taken = |name: &str| name.parse().is_ok_and(|name| state.service_named(&name).is_some());
    names::generate(dice, taken).parse().expect("two joined words are a service's name")
}

/// Makes a service.
///
/// # Errors
/// It cannot have what it wants, or its name is taken.
pub fn create(state: &Snapshot, id: ServiceId, spec: ServiceSpec, now: Timestamp) -> Result<Transaction, Refusal> {
    let name = spec.name.to_string();
    let mut tx = Transaction::new(now);
    tx.check(Check::NameFree { kind: Kind::Service, name: name.clone() });
    check_ports(state, &id, &spec)?;
    host_ip::check_supported(state, &spec, None)?;
    check_wants(state, &spec, &mut tx)?;
    if state.service_named(&spec.name).is_some() {
        return Err(Refusal::NameTaken { kind: Kind::Service, name });
    }
    let job = spec.mode.is_job().then_some(JobRun { iteration: 0, last_execution: now });
    let mut service = Service {
        id,
        meta: Meta::default(),
        spec,
        spec_version: 1,
        previous_spec: None,
        update_status: None,
        progress: Progress { job, ..Progress::default() },
        endpoint: Default::default(),
    };
    after::begin(None, &mut service);
    tx.create(service);
    Ok(tx)
}

/// The credentials of a service that stay when a user sends none.
///
/// # Errors
/// Those of the spec before are to stay, and there was none.
pub fn kept_auth(service: &Service, from: AuthFrom) -> Result<Option<RegistryAuth>, Refusal> {
    let spec = match from {
        AuthFrom::Spec => &service.spec,
        AuthFrom::PreviousSpec => service.previous_spec.as_ref().ok_or(Refusal::NoPreviousAuth)?,
    };
    Ok(spec.task.registry_auth().cloned())
}

/// Gives a service another spec, or the one before.
///
/// # Errors
/// It is not the user's to change so, or no more; or it cannot have what it wants.
pub fn update(state: &Snapshot, service: &Service, wanted: Update, now: Timestamp) -> Result<Transaction, Refusal> {
    let Update { version, spec, rollback } = wanted;
    if !spec.mode.is_same_kind(&service.spec.mode) {
        return Err(Refusal::ModeChange);
    }
    if spec.name != service.spec.name {
        return Err(Refusal::Rename);
    }
    if !service.meta.is_known_at(version) {
        return Err(Refusal::OutOfSequence);
    }
    let mut spec = match (rollback, &service.previous_spec) {
        (false, _) => spec,
        (true, Some(previous)) => previous.clone(),
        (true, None) => return Err(Refusal::NoPreviousSpec(service.id.clone())),
    };
    service.earlier().iter().for_each(|earlier| spec.keep_data_versions(&earlier.spec));
    spec.keep_data_versions(&service.spec);
    let mut new = with_spec(service, spec);
    // Who takes up a paused update has changed nothing: what a rollback goes back to is still what was before it.
    let is_paused = service.current_update().is_some_and(|u| u.state == UpdateState::Paused);
    if is_paused && is_same(&new.spec, &service.spec) {
        new.previous_spec.clone_from(&service.previous_spec);
    }
    // Scaled while an update goes on, it is the same update.
    let goes_on =
        service.current_update().is_some_and(|u| matches!(u.state, UpdateState::Updating | UpdateState::Paused));
    if !rollback
        && goes_on
        && has_same_tasks(&new.spec, &service.spec)
        && let Some(before) = &service.previous_spec
    {
        let mode = if new.spec.mode == service.spec.mode { &before.mode } else { &new.spec.mode };
        new.previous_spec = Some(ServiceSpec { mode: mode.clone(), ..before.clone() });
    }
    // Newer data that comes with a change goes back with it: nothing ran with the one and not with the other.
    if !rollback && is_given_data(service) {
        new.previous_spec.clone_from(&service.previous_spec);
    }
    // Every update of a job is another run of it. One with a schedule runs when that says so, and the control loops see to it.
    if new.spec.mode.is_job() && new.spec.cron.is_none() {
        let iteration = new.progress.job.map_or(0, |job| job.iteration + 1);
        new.progress.job = Some(JobRun { iteration, last_execution: now });
    }
    if rollback {
        after::roll_back(&mut new);
        begin_rollback(&mut new, MANUAL_ROLLBACK.into(), now);
    } else {
        after::begin(Some(service), &mut new);
    }
    give_up_ports(&mut new);
    let mut tx = Transaction::new(now);
    if new.spec.endpoint != service.spec.endpoint {
        check_ports(state, &new.id, &new.spec)?;
        host_ip::check_supported(state, &new.spec, Some(&service.spec))?;
    }
    check_wants(state, &new.spec, &mut tx)?;
    let is_forced = new.spec.task.force_update > service.spec.task.force_update;
    let cluster = state.cluster().filter(|_| is_forced);
    if let Some(cluster) = cluster.and_then(|cluster| tried_anew(cluster, &new.spec)) {
        tx.update(cluster);
    }
    tx.update(new);
    Ok(tx)
}

/// What nobody asks for any more is free at once: the next request may give it to another service.
fn give_up_ports(service: &mut Service) {
    let spec = service.present_spec();
    let allocated = spec.match_mesh_ports(&service.endpoint.ports).filter_map(|(_, allocated)| allocated);
    let wanted: BTreeSet<_> = spec.mesh_ports().chain(allocated).filter_map(PortConfig::fixed).collect();
    service.endpoint.ports.retain(|port| wanted.contains(&(port.protocol, port.published_port)));
}

/// What a user should know who gives a service a port that the nodes themselves may need.
pub fn warning(spec: &ServiceSpec, before: Option<&ServiceSpec>) -> Option<String> {
    let has = |spec: &ServiceSpec, port: (Protocol, u16)| {
        let is_on_every_node =
            |p: &&PortConfig| p.host_ips.is_empty() || p.host_ips.iter().any(|ip| ip.is_unspecified());
        spec.mesh_ports().filter(is_on_every_node).any(|published| published.fixed() == Some(port))
    };
    let is_new = |port: (Protocol, u16)| has(spec, port) && !before.is_some_and(|before| has(before, port));
    let needed = [
        (SSH, "SSH to the node itself"),
        (NAMES, "a node that asks a name server of its own, unless that is systemd-resolved"),
    ];
    let told = needed.into_iter().filter(|(port, _)| is_new(*port)).map(|((_, number), what)| {
        let name = &spec.name;
        format!(
            "from now on port {number} of every node leads to service {name}, also for {what}; another port, or \
             mode=host, does not do that"
        )
    });
    let told: Vec<String> = told.collect();
    (!told.is_empty()).then(|| told.join("; "))
}

/// The cluster when somebody wants the failed orders for a service's hosts to be tried at once, as after a change of DNS. `None` when
/// there are none.
fn tried_anew(cluster: &Cluster, spec: &ServiceSpec) -> Option<Cluster> {
    let hosts: BTreeSet<String> =
        routing::hosts(spec, &cluster.spec.policy.routes).iter().map(ToString::to_string).collect();
    let is_meant =
        |host: &String, order: &CertificateOrder| order.failures > 0 && !order.is_limited && hosts.contains(host);
    let mut new = cluster.clone();
    for (_, order) in new.acme.orders.iter_mut().filter(|(host, order)| is_meant(host, order)) {
        *order = CertificateOrder { open: order.open.take(), ..CertificateOrder::default() };
    }
    (new.acme != cluster.acme).then_some(new)
}

/// Newer data of a secret or config is on its way to the tasks, and nothing else.
fn is_given_data(service: &Service) -> bool {
    let goes_on = service.current_update().is_none_or(|u| u.state == UpdateState::Updating);
    let is_it = |before: &ServiceSpec| *before != service.spec && service.spec.is_same_but_data(before);
    goes_on && service.previous_spec.as_ref().is_some_and(is_it)
}

/// Nothing but `--force` is between them.
fn is_same(spec: &ServiceSpec, old: &ServiceSpec) -> bool {
    let mut forced = old.clone();
    Arc::make_mut(&mut forced.task).force_update = spec.task.force_update;
    *spec == forced
}

/// Whether tasks need not be replaced for this change: it is about their number, say, or the registry's credentials.
fn has_same_tasks(spec: &ServiceSpec, old: &ServiceSpec) -> bool {
    let mut like = TaskSpec::clone(&spec.task);
    like.set_registry_auth(old.task.registry_auth().cloned());
    like == *old.task && spec.endpoint == old.endpoint
}

/// Removes a service, whatever has become of it since it was looked at.
pub fn remove(id: &ServiceId, now: Timestamp) -> Transaction {
    let id = ObjectId::from(id);
    let mut tx = Transaction::new(now);
    tx.check(Check::Exists { id: id.clone() });
    tx.changes.push(Change::Remove(id));
    tx
}

/// Whether a service's tasks can be spread anew. One of a job or a global service has nowhere else to go.
///
/// # Errors
/// They cannot.
pub fn check_spread(service: &Service) -> Result<(), Refusal> {
    match service.spec.replicas() {
        Some(_) => Ok(()),
        None => {
            let (service, mode) = (service.spec.name.clone(), service.spec.mode.as_str());
            Err(Refusal::NotReplicated { service, mode })
        }
    }
}

/// Asks for services to be spread anew. The control loops move their tasks, one at a time.
pub fn rebalance<'a>(services: impl IntoIterator<Item = &'a Arc<Service>>, now: Timestamp) -> Transaction {
    let mut tx = Transaction::new(now);
    for service in services {
        let mut service = Service::clone(service);
        // A move that is under way goes on.
        let moving = service.progress.rebalance.take().and_then(|r| r.moving);
        service.progress.rebalance = Some(Rebalance { asked_at: now, moving, ..Rebalance::default() });
        tx.update(service);
    }
    tx
}

// === What the updater shares, which takes services back by itself ===

/// The service with another spec, from which its tasks are made from now on.
pub(crate) fn with_spec(service: &Service, spec: ServiceSpec) -> Service {
    Service {
        spec,
        spec_version: service.spec_version + 1,
        previous_spec: Some(service.spec.clone()),
        update_status: None,
        ..service.clone()
    }
}

/// Notes that the service's spec is the one of before, and why.
pub(crate) fn begin_rollback(service: &mut Service, message: String, now: Timestamp) {
    service.update_status = Some(UpdateStatus {
        state: UpdateState::RollbackStarted,
        started_at: now,
        completed_at: None,
        message,
        spec_version: service.spec_version,
    });
}

/// The cluster, if its policy is what lets a service have what it wants of its nodes; `None` when it wants nothing of them.
pub(crate) fn check_host_access<'a>(
    state: &'a Snapshot,
    spec: &ServiceSpec,
) -> Result<Option<&'a Arc<Cluster>>, Refusal> {
    let wanted = spec.task.container().map(|c| &c.host_access).filter(|h| **h != HostAccess::default());
    let Some(wanted) = wanted else { return Ok(None) };
    let cluster = state.cluster().ok_or(Refusal::NoCluster)?;
    cluster.spec.policy.host.check(wanted).map_err(Refusal::HostAccess)?;
    Ok(Some(cluster))
}

// === What a spec wants ===

/// Refuses a spec that wants what it cannot have, and makes the transaction depend on what lets it have the rest.
fn check_wants(state: &Snapshot, spec: &ServiceSpec, tx: &mut Transaction) -> Result<(), Refusal> {
    check_networks(state, spec)?;
    let policy = state.cluster().map(|cluster| &cluster.spec.policy.routes);
    if let Some(reserved) = policy.and_then(|policy| routing::reserved(spec, policy)) {
        return Err(Refusal::HostReserved(reserved.clone()));
    }
    if let Some(container) = spec.task.container() {
        check_there(state, container)?;
    }
    grants::check_granted(tx, spec);
    if let Some(cluster) = check_host_access(state, spec)? {
        tx.check(Check::Unchanged { id: (&cluster.id).into(), version: cluster.meta.version });
    }
    Ok(())
}

/// The networks that it is to be on are there, and all managers know what that means.
fn check_networks(state: &Snapshot, spec: &ServiceSpec) -> Result<(), Refusal> {
    if !spec.task.networks.is_empty() {
        network::check_managers(state)?;
    }
    for id in spec.task.swarm_networks() {
        match state.network(id) {
            None => return Err(Refusal::NotThere { kind: Kind::Network, names: vec![id.to_string()] }),
            Some(network) if network.spec.ingress => return Err(Refusal::IngressNamed(network.spec.name.clone())),
            Some(_) => {}
        }
    }
    if spec.is_open_to_nodes() && endpoint::ingress(state).is_none() { Err(Refusal::NoIngress) } else { Ok(()) }
}

/// No other service has a port that this one is to publish. Several can have one on the nodes of their tasks: the scheduler keeps
/// these apart. Of two that come at once, the control loops give the port to one.
fn check_ports(state: &Snapshot, id: &ServiceId, spec: &ServiceSpec) -> Result<(), Refusal> {
    let named = spec.endpoint.iter().flat_map(|e| &e.ports).filter(|p| p.published_port != 0);
    let wanted: Vec<&PortConfig> = named.collect();
    let modes: BTreeSet<_> = wanted.iter().map(|p| (p.protocol, p.published_port, p.mode)).collect();
    let clashes = |other: &&PortConfig| {
        let is_wanted = |mode| modes.contains(&(other.protocol, other.published_port, mode));
        is_wanted(PublishMode::Ingress) || other.mode == PublishMode::Ingress && is_wanted(PublishMode::Host)
    };
    if let Some(port) = wanted.iter().find(|port| port.mode == PublishMode::Ingress && is_of_swarm(state, port)) {
        return Err(Refusal::PortOfSwarm(port.published_port));
    }
    for other in state.services().filter(|s| !wanted.is_empty() && s.id != *id) {
        let specs = [&other.spec, other.present_spec()].into_iter().flat_map(|spec| &spec.endpoint);
        let mut has = specs.flat_map(|e| &e.ports).chain(&other.endpoint.ports);
        if let Some(port) = has.find(clashes) {
            let (name, service) = (other.spec.name.clone(), other.id.clone());
            let how = match port.mode {
                PublishMode::Ingress => "an ingress port",
                PublishMode::Host => "a host-published port",
            };
            return Err(Refusal::PortTaken(PortTaken { port: port.published_port, name, service, how }));
        }
    }
    Ok(())
}

/// Nodes speak to each other on this port: on every node it would lead to containers.
fn is_of_swarm(state: &Snapshot, port: &PortConfig) -> bool {
    let number = port.published_port;
    match port.protocol {
        Protocol::Tcp => {
            let managers = state.managers().filter_map(|(_, manager)| manager.addr.rsplit(':').next()?.parse().ok());
            managers.into_iter().any(|control: u16| control == number)
        }
        Protocol::Udp => {
            let data_path = state.cluster().map_or(0, |cluster| cluster.data_path_port);
            [GOSSIP_PORT, data_path, model::encrypted_port(data_path)].contains(&number)
        }
        Protocol::Sctp => false,
    }
}

/// What a container is to be given is there, under the names that it says.
fn check_there(state: &Snapshot, container: &ContainerSpec) -> Result<(), Refusal> {
    let is_missing = |g: &Grant<'_>| state.dependency(&g.of).is_none_or(|d| d.spec.name != *g.name);
    let missing: Vec<Grant<'_>> = container.grants().filter(is_missing).collect();
    // Docker's clients are told of one kind at a time.
    let Some(kind) = missing.first().map(|g| g.of.kind()) else { return Ok(()) };
    let names = missing.iter().filter(|g| g.of.kind() == kind).map(|g| g.name.to_string()).collect();
    Err(Refusal::NotThere { kind: kind.into(), names })
}

#[cfg(test)]
mod tests {
    use super::super::testing::{NOW, after, state};
    use super::*;
    use model::testing::{self, cluster, id};
    use model::{
        EndpointMode, EndpointSpec, FileMode, FileTarget, Given, HostAccessDenied, Mode, Network, NetworkSpec, Secret,
        SecretReference, TaskSpec, Until,
    };
    use store::Conflict;

    fn spec(name: &str, container: ContainerSpec) -> ServiceSpec {
        ServiceSpec {
            task: Arc::new(TaskSpec { runtime: container.into(), ..TaskSpec::default() }),
            ..testing::service(name).spec
        }
    }

    fn secret() -> Secret {
        Secret { id: id(7), ..testing::secret("key") }
    }

    /// What wants a secret under a name, and to be privileged.
    fn demanding(secret_name: &str) -> ContainerSpec {
        let target = FileTarget { path: "key".parse().unwrap(), uid: 0, gid: 0, mode: FileMode::DEFAULT };
        let (secret_id, secret_name) = (id(7), secret_name.parse().unwrap());
        ContainerSpec {
            secrets: vec![SecretReference { secret_id, secret_name, target, given: Given::default() }],
            host_access: HostAccess { privileged: true, ..HostAccess::default() },
            ..ContainerSpec::default()
        }
    }

    fn open_cluster() -> Cluster {
        let mut cluster = cluster();
        cluster.spec.policy.host.privileged = true;
        cluster
    }

    #[test]
    fn a_service_has_only_what_is_there_and_what_it_may_have() {
        let not_there = |name: &str| Err(Refusal::NotThere { kind: Kind::Secret, names: vec![name.to_owned()] });
        let closed = state([cluster().into(), secret().into()]);
        let open = state([open_cluster().into(), secret().into()]);
        let made = |state: &Snapshot, container| create(state, id(9), spec("web", container), NOW).map(drop);
        assert_eq!(made(&state([open_cluster().into()]), demanding("key")), not_there("key"));
        assert_eq!(made(&open, demanding("other")), not_there("other"), "a name goes with its secret");
        assert_eq!(made(&closed, demanding("key")), Err(Refusal::HostAccess(HostAccessDenied::Privileged)));
        assert_eq!(made(&state([secret().into()]), demanding("key")), Err(Refusal::NoCluster));
        assert_eq!(made(&open, demanding("key")), Ok(()));
        assert_eq!(made(&Snapshot::default(), ContainerSpec::default()), Ok(()));
    }

    #[test]
    fn what_lets_a_service_have_what_it_wants_must_still_hold_at_the_log() {
        let open = state([open_cluster().into(), secret().into()]);
        let tx = create(&open, id(9), spec("web", demanding("key")), NOW).unwrap();
        assert!(after(&open, &tx).is_ok());
        let mut closing = Transaction::new(NOW);
        closing.update(Cluster { spec: Default::default(), ..Cluster::clone(open.cluster().unwrap()) });
        let closed = after(&open, &closing).unwrap();
        assert!(matches!(after(&closed, &tx), Err(Conflict::Changed { .. })));
        let mut removal = Transaction::new(NOW);
        removal.changes.push(Change::Remove(ObjectId::Secret(id(7))));
        assert!(matches!(after(&after(&open, &removal).unwrap(), &tx), Err(Conflict::Missing(_))));
        let taken = state([open_cluster().into(), secret().into()]);
        let taken = after(&taken, &create(&taken, id(8), spec("web", ContainerSpec::default()), NOW).unwrap()).unwrap();
        assert!(matches!(after(&taken, &tx), Err(Conflict::NameTaken { .. })));
        let refused = create(&taken, id(9), spec("web", demanding("key")), NOW);
        assert_eq!(refused, Err(Refusal::NameTaken { kind: Kind::Service, name: "web".into() }));
    }

    fn publishing(name: &str, published: &[u16]) -> ServiceSpec {
        let ports = published.iter().map(|port| testing::port(*port)).collect();
        let endpoint = Some(EndpointSpec { mode: EndpointMode::Vip, ports });
        ServiceSpec { endpoint, ..spec(name, ContainerSpec::default()) }
    }

    #[test]
    fn a_port_that_a_service_gives_up_is_free_at_once() {
        let ingress = Network {
            spec: NetworkSpec { ingress: true, ..testing::network("ingress").spec },
            ..testing::network("ingress")
        };
        let mut web = Service { spec: publishing("web", &[80, 81]), ..testing::service("web") };
        web.endpoint.ports = web.spec.mesh_ports().cloned().collect();
        let before = state([ingress.into(), web.into()]);
        let made = |state: &Snapshot| create(state, id(9), publishing("proxy", &[80]), NOW).map(drop);
        assert!(matches!(made(&before), Err(Refusal::PortTaken(_))));
        let web = before.service_named(&"web".parse().unwrap()).unwrap();
        let wanted = Update { version: web.meta.version, spec: publishing("web", &[81]), rollback: false };
        let now = after(&before, &update(&before, web, wanted, NOW).unwrap()).unwrap();
        assert_eq!(made(&now), Ok(()));
        assert_eq!(now.service(&web.id).unwrap().endpoint.ports, [testing::port(81)], "the other one stays open");
    }

    #[test]
    fn only_what_starts_something_waits_for_others() {
        let mut before = Service { spec: publishing("web", &[80, 81]), ..testing::service("web") };
        before.spec.after = [("db".parse().unwrap(), Until::Running)].into();
        let waits = |edit: fn(&mut ServiceSpec)| {
            let mut new = before.clone();
            edit(&mut new.spec);
            after::begin(Some(&before), &mut new);
            new.progress.waits.is_some()
        };
        assert!(!waits(|spec| spec.endpoint = None));
        assert!(!waits(|spec| spec.endpoint = publishing("web", &[81]).endpoint));
        assert!(waits(|spec| spec.endpoint = publishing("web", &[81, 82]).endpoint));
        assert!(waits(|spec| (spec.endpoint, Arc::make_mut(&mut spec.task).force_update) = (None, 1)));

        // Who waits already gives up what others may want.
        let mut waiting = before.clone();
        Arc::make_mut(&mut waiting.spec.task).force_update = 1;
        after::begin(Some(&before), &mut waiting);
        let mut now = waiting.clone();
        now.spec.endpoint = publishing("web", &[81]).endpoint;
        after::begin(Some(&waiting), &mut now);
        assert_eq!(now.present_spec().mesh_ports().collect::<Vec<_>>(), [&testing::port(81)]);
        assert_eq!(now.present_spec().task, before.spec.task);
    }

    #[test]
    fn who_takes_a_port_that_nodes_need_is_told_once() {
        let (with, without) = (publishing("git", &[22, 80]), publishing("git", &[2222]));
        let on_host = PortConfig { mode: PublishMode::Host, ..testing::port(22) };
        let endpoint = Some(EndpointSpec { mode: EndpointMode::Vip, ports: vec![on_host] });
        let on_host = ServiceSpec { endpoint, ..without.clone() };
        assert!(warning(&with, None).unwrap().starts_with("from now on port 22 of every node leads to service git"));
        assert!(warning(&with, Some(&on_host)).is_some());
        for (spec, before) in [(&with, Some(&with)), (&without, Some(&with)), (&on_host, None)] {
            assert_eq!(warning(spec, before), None);
        }
        let mut dns = publishing("dns", &[22, 53]);
        assert!(!warning(&dns, None).unwrap().contains("port 53"), "names are asked for over UDP");
        dns.endpoint.as_mut().unwrap().ports[1].protocol = Protocol::Udp;
        let told = warning(&dns, None).unwrap();
        assert!(told.contains("port 22 of every node") && told.contains("port 53 of every node"), "{told}");
        assert!(warning(&dns, Some(&with)).unwrap().starts_with("from now on port 53"));
    }

    #[test]
    fn who_scales_while_an_update_goes_on_can_still_go_back() {
        let with = |image: &str, auth: &str| {
            let registry_auth = Some(RegistryAuth(auth.into()));
            spec("web", ContainerSpec { image: image.into(), registry_auth, ..ContainerSpec::default() })
        };
        let step = |state: &Snapshot, spec, rollback| {
            let service = state.service(&id(9)).unwrap();
            let wanted = Update { version: service.meta.version, spec, rollback };
            after(state, &update(state, service, wanted, NOW).unwrap()).unwrap()
        };
        let nothing = Snapshot::default();
        let made = after(&nothing, &create(&nothing, id(9), with("r.org/web:1", "old"), NOW).unwrap()).unwrap();
        let under_way = |updated: Snapshot| {
            let mut service = Service::clone(updated.service(&id(9)).unwrap());
            begin_rollback(&mut service, String::new(), NOW);
            service.update_status.iter_mut().for_each(|status| status.state = UpdateState::Updating);
            let mut tx = Transaction::new(NOW);
            tx.update(service);
            after(&updated, &tx).unwrap()
        };
        let updating = under_way(step(&made, with("r.org/web:2", "new"), false));
        let more = ServiceSpec { mode: Mode::Replicated { replicas: 5 }, ..with("r.org/web:2", "new") };
        let back = step(&step(&updating, more, false), with("r.org/web:2", "new"), true);
        let spec = &back.service(&id(9)).unwrap().spec;
        assert_eq!((spec.task.origin(), spec.replicas()), ("r.org/web:1", Some(5)));
        assert_eq!(spec.task.registry_auth().unwrap().0, "old", "the new one may be why the update failed");
        // An update that scales down itself, and is sent once more.
        let none = || ServiceSpec { mode: Mode::Replicated { replicas: 0 }, ..with("r.org/web:2", "new") };
        let back = step(&step(&under_way(step(&made, none(), false)), none(), false), none(), true);
        assert_eq!(back.service(&id(9)).unwrap().spec, made.service(&id(9)).unwrap().spec);
    }

    #[test]
    fn an_update_is_refused_for_what_never_works_before_what_is_late() {
        let before = Snapshot::default();
        let before =
            after(&before, &create(&before, id(9), spec("web", ContainerSpec::default()), NOW).unwrap()).unwrap();
        let service = before.service(&id(9)).unwrap();
        let update = |version, rollback, edit: fn(&mut ServiceSpec)| {
            let mut spec = service.spec.clone();
            edit(&mut spec);
            update(&before, service, Update { version, spec, rollback }, NOW).map(drop)
        };
        let late = service.meta.version + 1;
        let both = |s: &mut ServiceSpec| (s.mode, s.name) = (Mode::Global, "other".parse().unwrap());
        assert_eq!(update(late, true, both), Err(Refusal::ModeChange));
        assert_eq!(update(late, true, |s| s.name = "other".parse().unwrap()), Err(Refusal::Rename));
        assert_eq!(update(late, true, |_| {}), Err(Refusal::OutOfSequence));
        assert_eq!(update(late - 1, true, |_| {}), Err(Refusal::NoPreviousSpec(id(9))));
        assert_eq!(update(late - 1, false, |_| {}), Ok(()));
    }
}
