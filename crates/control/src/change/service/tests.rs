//! Tests of the changes to services.

use super::super::testing::{NOW, after, state};
use super::*;
use model::testing::{self, cluster, id};
use model::{
    DataSelection, DependencyCondition, EndpointMode, EndpointSpec, FileMode, FileTarget, HostAccessDenied, Mode,
    Network, NetworkSpec, Secret, SecretReference, TaskSpec,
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

/// Returns a privileged container spec that references a secret by this name.
fn privileged_with_secret(secret_name: &str) -> ContainerSpec {
    let target =
        FileTarget { path: "key".parse().unwrap(), uid: 0, gid: 0, mode: FileMode::DEFAULT, is_directory: false };
    let (secret_id, secret_name) = (id(7), secret_name.parse().unwrap());
    ContainerSpec {
        secrets: vec![SecretReference {
            secret_id,
            secret_name,
            target,
            given: DataSelection::default(),
            variables: BTreeSet::new(),
        }],
        host_access: HostAccess { privileged: true, ..HostAccess::default() },
        ..ContainerSpec::default()
    }
}

fn open_cluster() -> Cluster {
    let mut cluster = cluster();
    cluster.spec.policy.host.privileged = true;
    cluster
}

fn port_warning(spec: &ServiceSpec, before: Option<&ServiceSpec>) -> Option<String> {
    super::port_warning(&Service { spec: spec.clone(), ..model::testing::service("any") }, before)
}

#[test]
fn create_validates_references_and_policy() {
    let not_found = |name: &str| Err(Rejection::NotFound { kind: Kind::Secret, names: vec![name.to_owned()] });
    let closed = state([cluster().into(), secret().into()]);
    let open = state([open_cluster().into(), secret().into()]);
    let created = |state: &Snapshot, container| create(state, id(9), spec("web", container), NOW).map(drop);
    assert_eq!(created(&state([open_cluster().into()]), privileged_with_secret("key")), not_found("key"));
    assert_eq!(
        created(&open, privileged_with_secret("other")),
        not_found("other"),
        "the name must match the secret's ID"
    );
    assert_eq!(
        created(&closed, privileged_with_secret("key")),
        Err(Rejection::HostAccess(HostAccessDenied::Privileged))
    );
    assert_eq!(created(&state([secret().into()]), privileged_with_secret("key")), Err(Rejection::NoCluster));
    assert_eq!(created(&open, privileged_with_secret("key")), Ok(()));
    assert_eq!(created(&Snapshot::default(), ContainerSpec::default()), Ok(()));
}

#[test]
fn create_rechecks_preconditions_at_commit() {
    let open = state([open_cluster().into(), secret().into()]);
    let tx = create(&open, id(9), spec("web", privileged_with_secret("key")), NOW).unwrap();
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
    let rejected = create(&taken, id(9), spec("web", privileged_with_secret("key")), NOW);
    assert_eq!(rejected, Err(Rejection::NameTaken { kind: Kind::Service, name: "web".into() }));
}

fn publishing(name: &str, published: &[u16]) -> ServiceSpec {
    let ports = published.iter().map(|port| testing::port(*port)).collect();
    let endpoint = Some(EndpointSpec { mode: EndpointMode::Vip, ports });
    ServiceSpec { endpoint, ..spec(name, ContainerSpec::default()) }
}

#[test]
fn released_port_is_free_immediately() {
    let ingress = Network {
        spec: NetworkSpec { ingress: true, ..testing::network("ingress").spec },
        ..testing::network("ingress")
    };
    let mut web = Service { spec: publishing("web", &[80, 81]), ..testing::service("web") };
    web.endpoint.ports = web.spec.mesh_ports().cloned().collect();
    let before = state([ingress.into(), web.into()]);
    let created = |state: &Snapshot| create(state, id(9), publishing("proxy", &[80]), NOW).map(drop);
    assert!(matches!(created(&before), Err(Rejection::PortTaken(_))));
    let web = before.service_named(&"web".parse().unwrap()).unwrap();
    let request = ServiceUpdate { version: web.meta.version, spec: publishing("web", &[81]), rollback: false };
    let now = after(&before, &update(&before, web, request, NOW).unwrap()).unwrap();
    assert_eq!(created(&now), Ok(()));
    assert_eq!(now.service(&web.id).unwrap().endpoint.ports, [testing::port(81)], "port 81 stays published");
}

#[test]
fn closing_ports_does_not_wait_for_dependencies() {
    let mut before = Service { spec: publishing("web", &[80, 81]), ..testing::service("web") };
    before.spec.after = [("db".parse().unwrap(), DependencyCondition::Running)].into();
    let waits = |edit: fn(&mut ServiceSpec)| {
        let mut new = before.clone();
        edit(&mut new.spec);
        depends_on::defer_change(Some(&before), &mut new);
        new.progress.waits.is_some()
    };
    assert!(!waits(|spec| spec.endpoint = None));
    assert!(!waits(|spec| spec.endpoint = publishing("web", &[81]).endpoint));
    assert!(waits(|spec| spec.endpoint = publishing("web", &[81, 82]).endpoint));
    assert!(waits(|spec| (spec.endpoint, Arc::make_mut(&mut spec.task).force_update) = (None, 1)));

    // A service that is already waiting still releases its ports.
    let mut waiting = before.clone();
    Arc::make_mut(&mut waiting.spec.task).force_update = 1;
    depends_on::defer_change(Some(&before), &mut waiting);
    let mut now = waiting.clone();
    now.spec.endpoint = publishing("web", &[81]).endpoint;
    depends_on::defer_change(Some(&waiting), &mut now);
    assert_eq!(now.effective_spec().mesh_ports().collect::<Vec<_>>(), [&testing::port(81)]);
    assert_eq!(now.effective_spec().task, before.spec.task);
}

#[test]
fn publishing_ssh_or_dns_port_warns_once() {
    let (with, without) = (publishing("git", &[22, 80]), publishing("git", &[2222]));
    let on_host = PortConfig { mode: PublishMode::Host, ..testing::port(22) };
    let endpoint = Some(EndpointSpec { mode: EndpointMode::Vip, ports: vec![on_host] });
    let on_host = ServiceSpec { endpoint, ..without.clone() };
    assert!(port_warning(&with, None).unwrap().starts_with("port 22 of every node now goes to service git"));
    assert!(port_warning(&with, Some(&on_host)).is_some());
    for (spec, before) in [(&with, Some(&with)), (&without, Some(&with)), (&on_host, None)] {
        assert_eq!(port_warning(spec, before), None);
    }
    let mut dns = publishing("dns", &[22, 53]);
    assert!(!port_warning(&dns, None).unwrap().contains("port 53"), "DNS uses UDP");
    dns.endpoint.as_mut().unwrap().ports[1].protocol = Protocol::Udp;
    let warnings = port_warning(&dns, None).unwrap();
    assert!(warnings.contains("port 22 of every node") && warnings.contains("port 53 of every node"), "{warnings}");
    assert!(port_warning(&dns, Some(&with)).unwrap().starts_with("port 53 of every node"));
}

/// Returns a spec that publishes target port 80 on these ports, and restricts the first one.
fn restricting(published: &[u16]) -> ServiceSpec {
    let mut spec = publishing("db", published);
    spec.endpoint.as_mut().unwrap().ports[0].allow_from = vec!["203.0.113.0/24".parse().unwrap()];
    spec
}

// Promise: network-allow-from
#[test]
fn lifting_a_restriction_warns() {
    let warning = |old: &[u16], new: ServiceSpec| allow_from::opened_port_warning(&restricting(old), &new);
    assert!(warning(&[8080], publishing("db", &[8080])).unwrap().starts_with("port 8080/tcp of service db was"));
    for moved in [publishing("db", &[9090]), publishing("db", &[0]), restricting(&[8080, 9090])] {
        assert!(warning(&[8080], moved).unwrap().starts_with("target port 80/tcp of service db was"));
    }
    for harmless in [restricting(&[8080, 9090]), restricting(&[7070]), publishing("db", &[9090])] {
        assert_eq!(warning(&[8080, 9090], harmless), None);
    }
}

// Promise: network-allow-from
#[test]
fn restriction_that_an_automatic_rollback_would_lift_warns() {
    let (open, mut spec) = (publishing("db", &[8080]), restricting(&[8080]));
    let update = model::UpdateConfig { failure_action: model::FailureAction::Rollback, ..Default::default() };
    spec.update = Some(update);
    assert_eq!(port_warning(&spec, Some(&open)), None, "an update that replaces no task cannot fail");
    Arc::make_mut(&mut spec.task).force_update = 1;
    assert!(port_warning(&spec, Some(&open)).unwrap().contains("its automatic rollback opens port 8080/tcp"));
    assert_eq!(port_warning(&spec, Some(&restricting(&[8080]))), None);
    spec.update = None;
    assert_eq!(port_warning(&spec, Some(&open)), None);
}

#[test]
fn scaling_during_update_keeps_rollback_target() {
    let with = |image: &str, auth: &str| {
        let registry_auth = Some(RegistryAuth(auth.into()));
        spec("web", ContainerSpec { image: image.into(), registry_auth, ..ContainerSpec::default() })
    };
    let step = |state: &Snapshot, spec, rollback| {
        let service = state.service(&id(9)).unwrap();
        let request = ServiceUpdate { version: service.meta.version, spec, rollback };
        after(state, &update(state, service, request, NOW).unwrap()).unwrap()
    };
    let nothing = Snapshot::default();
    let created = after(&nothing, &create(&nothing, id(9), with("r.org/web:1", "old"), NOW).unwrap()).unwrap();
    let in_progress = |updated: Snapshot| {
        let mut service = Service::clone(updated.service(&id(9)).unwrap());
        begin_rollback(&mut service, Some(String::new()), NOW);
        service.update_status.iter_mut().for_each(|status| status.state = UpdateState::Updating);
        let mut tx = Transaction::new(NOW);
        tx.update(service);
        after(&updated, &tx).unwrap()
    };
    let updating = in_progress(step(&created, with("r.org/web:2", "new"), false));
    let more = ServiceSpec { mode: Mode::Replicated { replicas: 5 }, ..with("r.org/web:2", "new") };
    let back = step(&step(&updating, more, false), with("r.org/web:2", "new"), true);
    let spec = &back.service(&id(9)).unwrap().spec;
    assert_eq!((spec.task.image_reference(), spec.replicas()), ("r.org/web:1", Some(5)));
    assert_eq!(spec.task.registry_auth().unwrap().0, "old", "a rollback restores the old credentials");
    // Send the same update twice. It changes both the image and the replica count, and a rollback reverts both.
    let none = || ServiceSpec { mode: Mode::Replicated { replicas: 0 }, ..with("r.org/web:2", "new") };
    let back = step(&step(&in_progress(step(&created, none(), false)), none(), false), none(), true);
    assert_eq!(back.service(&id(9)).unwrap().spec, created.service(&id(9)).unwrap().spec);
}

#[test]
fn invalid_update_is_reported_before_stale_version() {
    let before = Snapshot::default();
    let before = after(&before, &create(&before, id(9), spec("web", ContainerSpec::default()), NOW).unwrap()).unwrap();
    let service = before.service(&id(9)).unwrap();
    let update = |version, rollback, edit: fn(&mut ServiceSpec)| {
        let mut spec = service.spec.clone();
        edit(&mut spec);
        update(&before, service, ServiceUpdate { version, spec, rollback }, NOW).map(drop)
    };
    let late = service.meta.version + 1;
    let both = |s: &mut ServiceSpec| (s.mode, s.name) = (Mode::Global, "other".parse().unwrap());
    assert_eq!(update(late, true, both), Err(Rejection::ModeChange));
    assert_eq!(update(late, true, |s| s.name = "other".parse().unwrap()), Err(Rejection::Rename));
    assert_eq!(update(late, true, |_| {}), Err(Rejection::OutOfSequence));
    assert_eq!(update(late - 1, true, |_| {}), Err(Rejection::NoPreviousSpec(id(9))));
    assert_eq!(update(late - 1, false, |_| {}), Ok(()));
}
