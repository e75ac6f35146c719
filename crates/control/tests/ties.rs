//! Tests that single replicas stay with their host paths, with each other, and with their Compose project.

use crate::common::*;
use model::*;
use std::collections::BTreeSet;

fn binding(path: &str, read_only: bool) -> TaskSpec {
    let mut spec = image("db");
    let mount =
        Mount { kind: MountKind::Bind, source: path.into(), target: path.into(), read_only, ..Mount::default() };
    spec.container_mut().unwrap().mounts.push(mount);
    spec
}

/// Creates a service of the Compose project `shop`.
fn member(world: &mut World, name: &str, spec: TaskSpec) -> ServiceId {
    world.change_cluster(|cluster| cluster.spec.initial_on_node_loss = OnNodeLoss::Wait);
    let id = world.create_service(name, 1, spec);
    world.edit_service(&id, |service| {
        service.spec.labels.insert(STACK_LABEL.into(), "shop".into());
        service.progress.data.is_compose = true;
    });
    id
}

fn node_of(world: &World, id: &ServiceId) -> NodeId {
    world.running(id)[0].node_id.clone().unwrap()
}

fn nodes_of(world: &World, ids: &[&ServiceId]) -> BTreeSet<NodeId> {
    ids.iter().map(|id| node_of(world, id)).collect()
}

fn crash(world: &mut World, id: &ServiceId) {
    world.set_status(&world.running(id)[0].id, TaskState::Failed);
    world.run_for(std::time::Duration::from_secs(30));
    if world.running(id).is_empty() {
        world.settle();
    }
}

// Promise: data-safety
#[test]
fn crashing_task_stays_with_its_directory_and_a_failover_is_recorded() {
    let mut world = World::with_nodes(3);
    world.set_history_limit(20);
    let db = world.create_service("db", 1, binding("/srv/db", false));
    world.settle();
    let home = node_of(&world, &db);
    for _ in 0..8 {
        crash(&mut world, &db);
        assert_eq!(node_of(&world, &db), home);
    }
    world.node_down(&home);
    world.settle();
    crash(&mut world, &db);
    let left: Vec<_> =
        world.running(&db)[0].data().left_behind.iter().map(|l| (l.node.clone(), l.source.clone())).collect();
    assert_eq!(left, [(home, DataSource::Bind("/srv/db".into()))]);
}

// Promise: data-marks
#[test]
fn host_path_must_have_the_mark_of_the_last_task_until_a_user_releases_it() {
    let mut world = World::with_nodes(1);
    let db = member(&mut world, "db", binding("/srv/db", false));
    let expected = |world: &World, id: &ServiceId| world.running(id)[0].data().path_marks["/srv/db"];
    world.settle();
    let first = world.running(&db)[0].meta.created_at;
    assert_eq!(expected(&world, &db), Timestamp::default());
    crash(&mut world, &db);
    assert_eq!(expected(&world, &db), first);

    world.edit_service(&db, |service| _ = service.spec.labels.insert(labels::VOLUME_RELEASE.into(), "/srv/db".into()));
    crash(&mut world, &db);
    assert_eq!(expected(&world, &db), Timestamp::default());

    let reader = member(&mut world, "reader", binding("/srv/db", true));
    world.settle();
    assert!(world.running(&reader)[0].data().path_marks.is_empty());
}

// Promise: data-replicas
#[test]
fn first_replicas_of_a_new_volume_start_on_one_node() {
    let mut world = World::with_nodes(3);
    let web = world.create_service("web", 3, crate::volumes::mounting(&["uploads"]));
    world.edit_service(&web, |service| service.progress.data.is_compose = true);
    world.settle();
    let nodes = Vec::from_iter(world.running(&web).iter().map(|task| task.node_id.clone().unwrap()));
    assert_eq!(nodes, vec![node_of(&world, &web); 3]);
}

#[test]
fn only_a_written_directory_keeps_services_together() {
    for (is_written, nodes) in [(true, 1), (false, 3)] {
        let mut world = World::with_nodes(3);
        let [a, b, c] = [("a", true), ("b", !is_written), ("c", true)]
            .map(|(name, read_only)| world.create_service(name, 1, binding("/srv/assets", read_only)));
        world.settle();
        assert_eq!(nodes_of(&world, &[&a, &b, &c]).len(), nodes);
    }
}

#[test]
fn replicas_avoid_the_nodes_without_their_path() {
    let mut world = World::with_nodes(3);
    let (web, lacking) = (world.create_service("web", 4, binding("/srv/site", true)), world.node_ids().remove(0));
    let location = PathLocation { lacking: [lacking.clone()].into(), ..PathLocation::default() };
    world.edit_service(&web, |service| service.progress.data.paths = [("/srv/site".into(), location)].into());
    world.settle();
    let nodes: BTreeSet<_> = world.running(&web).iter().map(|task| task.node_id.clone().unwrap()).collect();
    assert!(nodes.len() == 2 && !nodes.contains(&lacking));
}

/// Records that these nodes have files at `/srv/site`.
fn find_site_on(world: &mut World, id: &ServiceId, found: &[&NodeId]) {
    let (state, content) = (world.snapshot(), PathContent { has_files: true, is_remote: false });
    let nodes = Vec::from_iter(state.nodes().map(AsRef::as_ref));
    let presence = Some(PathPresence::new(content, &nodes, |node| found.contains(&&node.id)).into());
    let location = PathLocation { presence, ..PathLocation::default() };
    world.edit_service(id, |service| service.progress.data.paths = [("/srv/site".into(), location)].into());
}

// Promise: S18
#[test]
fn replicas_wait_for_a_node_that_is_known_to_have_their_path() {
    for is_drain in [false, true] {
        let mut world = World::with_nodes(3);
        let (web, nodes) = (world.create_service("web", 3, binding("/srv/site", true)), world.node_ids());
        let used = |world: &World| BTreeSet::from_iter(world.running(&web).iter().flat_map(|t| t.node_id.clone()));
        find_site_on(&mut world, &web, &[&nodes[1]]);
        world.settle();
        world.edit_service(&web, |service| service.progress.rebalance = Some(Rebalance::default()));
        world.settle();
        assert_eq!(used(&world), [nodes[1].clone()].into());

        if is_drain {
            world.set_availability(&nodes[1], Availability::Drain)
        } else {
            world.node_down(&nodes[1])
        }
        world.settle();
        let why = diagnostics::why::explain_service(&world.snapshot(), &world.service(&web), world.now);
        let waiting =
            why.tasks.iter().filter(|task| task.line.contains("not known to have files at host path /srv/site"));
        assert_eq!(waiting.count(), 3, "{why:?}");

        find_site_on(&mut world, &web, &[&nodes[1], &nodes[2]]);
        world.settle();
        assert_eq!((world.running(&web).len(), used(&world)), (3, [nodes[2].clone()].into()));
    }
}

#[test]
fn pinned_task_restarts_although_another_node_has_files_at_its_path() {
    let (mut world, mut spec) = (World::with_nodes(2), binding("/srv/site", true));
    spec.container_mut().unwrap().mounts.push(Mount {
        source: "rows".into(),
        target: "/rows".into(),
        ..Mount::default()
    });
    let db = world.create_service("db", 1, spec);
    world.settle();
    let home = node_of(&world, &db);
    let other = world.node_ids().into_iter().find(|id| *id != home).unwrap();
    find_site_on(&mut world, &db, &[&other]);
    crash(&mut world, &db);
    assert_eq!(node_of(&world, &db), home);
}

// Promise: data-safety
#[test]
fn project_gathers_at_its_data_and_only_services_without_data_fail_over() {
    let mut world = World::with_nodes(3);
    let proxy = member(&mut world, "proxy", binding("/var/run/docker.sock", true));
    let (web, db) = (member(&mut world, "web", image("web")), member(&mut world, "db", binding("/srv/db", false)));
    let home = world.node_ids().remove(2);
    let location = PathLocation { with_data: [home.clone()].into(), ..PathLocation::default() };
    world.edit_service(&db, |service| service.progress.data.paths = [("/srv/db".into(), location)].into());
    world.settle();
    assert_eq!(nodes_of(&world, &[&proxy, &web, &db]), [home.clone()].into());

    world.node_down(&home);
    world.settle();
    let elsewhere = nodes_of(&world, &[&proxy, &web]);
    assert!(elsewhere.len() == 1 && !elsewhere.contains(&home));
    assert!(world.active(&db)[0].status.err.starts_with("the data in /srv/db is on node"));

    world.node_up(&home);
    world.settle();
    assert_eq!(nodes_of(&world, &[&proxy, &web, &db]), [home].into());
}

#[test]
fn history_keeps_the_last_container_until_another_has_run() {
    let mut world = World::with_nodes(1);
    world.set_history_limit(0);
    let id = member(&mut world, "db", image("db"));
    world.settle();
    let first = world.running(&id)[0].id.clone();
    world.is_held = |_, _, _| true;
    world.set_status(&first, TaskState::Failed);
    for state in [TaskState::Rejected, TaskState::Starting] {
        world.run_for(SECOND * 60);
        let next = world.tasks(&id).into_iter().find(|task| task.is_active()).unwrap();
        world.set_status_with(&next.id, state, |status| status.container = None);
    }
    world.run_for(SECOND * 60);
    assert!(world.snapshot().task(&first).is_some(), "{}", list(world.tasks(&id).into_iter()));
    world.is_held = |_, _, _| false;
    world.run_for(SECOND * 60);
    assert_eq!((world.running(&id).len(), world.tasks(&id).len()), (1, 1));
}
