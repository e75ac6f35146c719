//! Tests which tasks a rehearsal starts, and the form in which nodes receive them.
use crate::common::*;
use diagnostics::why::explain_service;
use model::*;
use std::sync::Arc;
use swarmlite_control::rehearsal::{Obstacle, isolate_network, isolate_task};

/// Returns a swarm with the overlay network `back` and an ingress network.
fn swarm(is_rehearsal: bool) -> (World, NetworkId, NetworkId) {
    let mut world = World::with_nodes(1);
    world.change_cluster(|cluster| cluster.is_rehearsal = is_rehearsal);
    let [back, ingress] = [(1, "back"), (2, "ingress")].map(|(number, name)| {
        let (subnet, gateway) = (format!("10.0.{number}.0/24"), format!("10.0.{number}.1"));
        let (subnet, gateway) = (subnet.parse().unwrap(), gateway.parse().unwrap());
        let subnets = vec![Subnet { subnet, gateway, range: None, reserved: Vec::new() }];
        let mut network =
            Network { id: world.id().parse().unwrap(), vni: Vni(number), subnets, ..testing::network(name) };
        network.spec.ingress = name == "ingress";
        world.commit(|tx| _ = tx.create(network.clone()));
        network.id
    });
    (world, back, ingress)
}

fn on(targets: &[NetworkTarget]) -> TaskSpec {
    let request = |network| NetworkRequest { network, aliases: Vec::new(), options: Default::default() };
    TaskSpec { networks: targets.iter().cloned().map(request).collect(), ..image("app") }
}

fn with_volume(kind: &str, read_only: bool) -> TaskSpec {
    let (mut spec, volume_driver_opts) = (image("app"), [("type".to_owned(), kind.to_owned())].into());
    let mount =
        Mount { source: "files".into(), target: "/files".into(), read_only, volume_driver_opts, ..Mount::default() };
    spec.container_mut().unwrap().mounts.push(mount);
    spec
}

#[test]
fn nodes_receive_only_internal_networks() {
    let (mut world, back, ingress) = swarm(true);
    let [overlay, mesh] = [&back, &ingress].map(|id| NetworkTarget::Swarm(id.clone()));
    // The requested networks, a host-mode port, the network in the node's spec, and the networks with an address.
    let cases = [
        (vec![], None, &mesh, vec![&ingress]),
        (vec![NetworkTarget::Bridge], Some(81), &mesh, vec![&ingress]),
        (vec![NetworkTarget::None], None, &NetworkTarget::None, vec![]),
        (vec![NetworkTarget::Bridge, overlay.clone()], None, &overlay, vec![&back]),
        (vec![overlay.clone()], Some(82), &overlay, vec![&ingress, &back]),
    ];
    for (number, (requested, port, received, attached)) in cases.into_iter().enumerate() {
        let name = format!("app{number}");
        let id = world.create_service_with(&name, 1, on(&requested), |spec| spec.endpoint = port.map(host_port));
        world.settle();
        let task = isolate_task(&world.snapshot(), world.running(&id)[0].clone());
        assert!(task.should_run());
        assert_eq!(Vec::from_iter(task.spec.networks.iter().map(|request| &request.network)), [received], "{name}");
        assert_eq!(Vec::from_iter(task.attachments.iter().map(|at| &at.network)), attached, "{name}");
        assert_eq!(task.spec.container().unwrap().dns.is_none(), *received == overlay, "{name}");
    }
    let snapshot = world.snapshot();
    assert!(snapshot.networks().all(|network| isolate_network(&snapshot, network.clone()).spec.internal));
}

#[test]
fn logs_stay_on_the_node() {
    let driver = |name: &str| (!name.is_empty()).then(|| LogDriver { name: name.into(), ..LogDriver::default() });
    let snapshot = swarm(true).0.snapshot();
    for (own, default, received) in
        [("", "", ""), ("gelf", "", "local"), ("", "syslog", "local"), ("none", "syslog", "none")]
    {
        let inherited = Some(Arc::new(Inherited { log_driver: driver(default), ..Inherited::default() }));
        let spec = Arc::new(TaskSpec { log_driver: driver(own), ..image("app") });
        let task = isolate_task(&snapshot, Arc::new(Task { spec, inherited, ..testing::task() }));
        assert_eq!(task.spec.log_driver, driver(received));
    }
}

#[test]
fn task_that_cannot_be_isolated_stays_pending() {
    for (spec, obstacle) in [
        (on(&[NetworkTarget::Host]), Some(Obstacle::HostNetwork)),
        (with_volume("nfs", false), Some(Obstacle::SharedVolume("/files".into()))),
        (with_volume("nfs", true), None),
        (with_volume("tmpfs", false), None),
    ] {
        let mut world = swarm(true).0;
        let id = world.create_service("app", 2, spec);
        world.run_for(SECOND * 60);
        assert_eq!(world.running(&id).len(), if obstacle.is_some() { 0 } else { 2 });
        let Some(reason) = obstacle.map(|obstacle| obstacle.to_string()) else { continue };
        let task = world.active(&id)[0].clone();
        assert_eq!((&task.node_id, &task.status.err), (&None, &reason));
        assert!(!isolate_task(&world.snapshot(), task).should_run());
        assert!(explain_service(&world.snapshot(), &world.service(&id), world.now).lines[0].contains(&reason));
        world.change_service(&id, |spec| spec.task = Arc::new(image("app")));
        world.run_for(SECOND * 60);
        assert_eq!(world.running(&id).len(), 2);
    }
}

#[test]
fn scheduled_job_neither_resumes_nor_starts() {
    let mut world = swarm(false).0;
    let id = world.create_service_with("invoices", 0, image("done/600s"), |spec| {
        spec.mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
        spec.cron = Some(CronSpec {
            schedule: "* * * * *".parse().unwrap(),
            timezone: TimeZoneName::default(),
            missed_run_window: SECOND * 60,
            concurrency: Concurrency::Forbid,
            history: 100,
        });
    });
    world.run_for(SECOND * 90);
    let task = world.running(&id)[0].clone();
    assert_eq!(isolate_task(&world.snapshot(), task.clone()), task, "another swarm sends the stored task");
    world.change_cluster(|cluster| cluster.is_rehearsal = true);
    assert!(!isolate_task(&world.snapshot(), task).should_run());
    world.change_leader();
    world.run_for(SECOND * 3600);
    assert_eq!((world.tasks(&id).len(), world.active(&id).len()), (1, 0));
    let lines = explain_service(&world.snapshot(), &world.service(&id), world.now).lines;
    assert!(lines.iter().any(|line| line.starts_with("a rehearsal runs no scheduled job")), "{lines:?}");
}
