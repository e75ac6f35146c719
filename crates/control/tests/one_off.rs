//! Tests the job of a one-off command: its start, its volumes and its lease.
use crate::common::*;
use crate::stop::stop;
use crate::volumes::database;
use crate::volumes::{hosts, mounting};
use features::one_off::{self, Command};
use model::*;

fn create(world: &mut World, service: &ServiceId, shares_volumes: bool) -> (ServiceId, Vec<String>) {
    let (id, command) = (world.id().parse().unwrap(), Command { shares_volumes, ..Command::default() });
    let (tx, notes) = one_off::create(&world.snapshot(), &world.service(service), &id, &command, world.now).unwrap();
    world.apply(&tx).unwrap();
    world.run();
    (id, notes)
}

fn attach(world: &mut World, job: &ServiceId) {
    world.apply(&one_off::renew(&world.service(job), true, world.now)).unwrap();
    world.run();
}

// Promise: service-run, S50
#[test]
fn command_runs_only_while_it_has_a_client() {
    let mut world = World::with_nodes(1);
    let web = world.create_service_with("web", 0, image("v1"), |spec| spec.endpoint = Some(host_port(80)));
    let (job, _) = create(&mut world, &web, false);
    world.run_for(SECOND * 10);
    assert!(world.running(&job).is_empty());
    attach(&mut world, &job);
    assert!(world.running(&job)[0].host_ports.is_empty());

    // The client could not renew its lease while the swarm had no leader.
    world.pass(SECOND * 3600);
    world.change_leader();
    world.run_for(SECOND * 5);
    world.apply(&one_off::renew(&world.service(&job), false, world.now)).unwrap();
    world.run_for(SECOND * 30);
    assert_eq!(world.running(&job).len(), 1);

    world.run_for(SECOND * 30);
    assert!(world.snapshot().service(&job).is_none() && world.tasks(&job).is_empty());
}

// Promise: service-run
#[test]
fn command_mounts_the_data_but_is_no_second_instance_of_its_service() {
    for (is_stopped, shares, args, is_accepted) in [
        (false, false, None, false),
        (false, true, None, true),
        (false, false, Some("psql"), true),
        (true, false, None, true),
    ] {
        let (mut world, db, _) = database();
        if is_stopped {
            stop(&mut world, &[&db]);
            world.settle();
        }
        let command =
            Command { shares_volumes: shares, args: Vec::from_iter(args.map(str::to_owned)), ..Command::default() };
        let (job, other): (ServiceId, ServiceId) = (world.id().parse().unwrap(), world.id().parse().unwrap());
        let created = one_off::create(&world.snapshot(), &world.service(&db), &job, &command, world.now);
        assert_eq!(created.is_ok(), is_accepted);
        let Ok((tx, _)) = created else { continue };
        world.apply(&tx).unwrap();
        world.run();
        attach(&mut world, &job);
        assert_eq!((world.running(&job)[0].spec.mounts().len(), hosts(&world, &job)), (1, "a".into()));
        assert_eq!(world.running(&job)[0].one_off().unwrap().forbids_default_command, args.is_some());
        assert_eq!(one_off::has_data_of(&world.snapshot(), &world.service(&db)), is_stopped);
        assert!(
            one_off::create(&world.snapshot(), &world.service(&db), &other, &Command::default(), world.now).is_err()
        );
    }
}

// Promise: service-run
#[test]
fn read_only_mount_leads_the_command_to_the_data() {
    let (mut world, db, _) = database();
    let mut task = TaskSpec::clone(&world.service(&db).spec.task);
    task.container_mut().unwrap().mounts[0].read_only = true;
    let backup = world.create_service_with("backup", 0, image("v1"), |spec| spec.task = task.clone().into());
    let (job, notes) = create(&mut world, &backup, false);
    attach(&mut world, &job);
    assert_eq!((world.running(&job)[0].spec.mounts().len(), notes.len()), (1, 0));
    assert_eq!(hosts(&world, &job), "a");
}

#[test]
fn service_starts_where_an_earlier_command_wrote_its_volume() {
    let mut world = World::with_nodes(3);
    let load = world.create_service("load", 2, image("v1"));
    let db = world.create_service("db", 0, mounting(&["rows"]));
    world.settle();
    let (job, _) = create(&mut world, &db, false);
    attach(&mut world, &job);
    let node = world.running(&job)[0].node_id.clone();
    world.remove_service(&job);
    world.remove_service(&load);
    world.run_for(SECOND * 3600);
    world.scale(&db, 1);
    world.settle();
    assert_eq!(world.running(&db)[0].node_id, node);
}
