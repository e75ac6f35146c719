//! Tests that a drain follows the update order, and keeps a service running if its tasks can run elsewhere.

use crate::common::*;
use model::*;
use std::sync::Arc;
use std::time::Duration;

const ORDERS: [UpdateOrder; 2] = [UpdateOrder::StartFirst, UpdateOrder::StopFirst];

/// A service whose replicas all run on the first of two nodes.
struct Case {
    world: World,
    id: ServiceId,
    node: NodeId,
}

impl Case {
    fn new(replicas: u64, order: UpdateOrder, spec: TaskSpec) -> Case {
        let mut world = World::with_nodes(1);
        world.all_images_succeed = true;
        let config = UpdateConfig { order, ..UpdateConfig::default() };
        let id = world.create_service_with("web", replicas, spec, |spec| spec.update = Some(config));
        world.settle();
        world.all_images_succeed = false;
        let node = world.node_ids().remove(0);
        world.add_node();
        Case { world, id, node }
    }

    fn serving(&self) -> Vec<Arc<Task>> {
        self.world.active(&self.id).into_iter().filter(|task| task.status.state == TaskState::Running).collect()
    }

    fn staying(&self) -> usize {
        self.serving().iter().filter(|task| task.node_id.as_ref() == Some(&self.node)).count()
    }

    /// Drains the node, and returns the lowest and the highest number of tasks that served at once.
    fn drain(&mut self) -> (usize, usize) {
        self.world.set_availability(&self.node, Availability::Drain);
        let mut counts = Vec::new();
        loop {
            counts.push(self.serving().len());
            self.world.control_and_verify();
            counts.push(self.serving().len());
            if !self.world.agents() {
                return (*counts.iter().min().unwrap(), *counts.iter().max().unwrap());
            }
        }
    }
}

// Promise: node-drained
#[test]
fn start_first_keeps_all_replicas_and_stop_first_keeps_half() {
    for replicas in [1, 2, 3, 10] {
        for (order, expected) in ORDERS.into_iter().zip([(replicas, 2 * replicas), (replicas / 2, replicas)]) {
            let mut case = Case::new(replicas as u64, order, image("v1"));
            assert_eq!(case.drain(), expected, "{order:?}");
            assert_eq!((case.serving().len(), case.staying()), (replicas, 0));
        }
    }
}

#[test]
fn old_task_runs_while_the_image_is_pulled() {
    let mut case = Case::new(1, UpdateOrder::StopFirst, image("slow/30s"));
    assert_eq!(case.drain(), (1, 1));
    case.world.run_for(Duration::from_secs(30));
    assert_eq!((case.serving().len(), case.staying()), (1, 0));
}

// Promise: node-drained
#[test]
fn wait_for_a_failing_replacement_is_bounded() {
    for (order, name) in ORDERS.into_iter().flat_map(|order| [(order, "reject"), (order, "slow/900s")]) {
        let mut case = Case::new(2, order, image(name));
        case.world.set_history_limit(0);
        case.drain();
        case.world.change_leader();
        case.world.run_for(limits::DRAIN_TIMEOUT - Duration::from_secs(1));
        assert_eq!(case.staying(), 2, "{order:?} {name}");
        case.world.run_for(Duration::from_secs(1));
        assert_eq!(case.staying(), 0, "{order:?} {name}");
    }
}

#[test]
fn tasks_that_fit_nowhere_else_stop_without_a_wait() {
    for order in ORDERS {
        let mut case = Case::new(3, order, image("v1"));
        let other = case.world.node_ids().into_iter().find(|id| *id != case.node).unwrap();
        case.world.set_availability(&other, Availability::Pause);
        case.drain();
        assert_eq!(case.serving().len(), 0, "{order:?}");
        case.world.set_availability(&other, Availability::Active);
        case.world.settle();
        assert_eq!(case.serving().len(), 3, "{order:?}");
    }
}

#[test]
fn reactivated_node_keeps_its_task() {
    for order in ORDERS {
        let mut case = Case::new(1, order, image("slow/30s"));
        let old = case.serving()[0].id.clone();
        for _ in 0..2 {
            case.drain();
            case.world.set_availability(&case.node, Availability::Active);
            case.world.run_for(limits::DRAIN_TIMEOUT);
            let ids: Vec<_> = case.world.tasks(&case.id).iter().map(|task| task.id.clone()).collect();
            assert_eq!(ids, std::slice::from_ref(&old), "{order:?}");
        }
    }
}

#[test]
fn paused_update_moves_the_old_version() {
    for (order, least) in ORDERS.into_iter().zip([2, 1]) {
        let mut case = Case::new(2, order, image("v1"));
        case.world.set_image(&case.id, "reject");
        case.world.run_for(Duration::from_secs(60));
        assert_eq!(case.world.update_state(&case.id).unwrap().0, UpdateState::Paused);
        assert_eq!(case.drain().0, least);
        assert_eq!((case.world.images(&case.id), case.staying()), (vec!["v1".to_owned(); 2], 0));
    }
}

#[test]
fn default_order_of_a_deployment_applies_to_a_task_that_listens() {
    for (ports, expected) in [(vec![80], (1, 2)), (Vec::new(), (0, 1))] {
        let mut case = Case::new(1, UpdateOrder::StopFirst, image("v1"));
        case.world.edit_service(&case.id, |service| service.progress.starts_first = true);
        let listeners = Listeners { ports: ports.iter().copied().collect(), ..Listeners::default() };
        let old = case.serving()[0].id.clone();
        case.world.set_status_with(&old, TaskState::Running, |status| status.listeners = Some(listeners.into()));
        assert_eq!(case.drain(), expected);
        let check = case.serving()[0].inherited.as_ref().and_then(|inherited| inherited.port_check.clone());
        assert_eq!(check.is_some(), !ports.is_empty());
    }
}

#[test]
fn replacement_must_listen_in_either_order() {
    for order in ORDERS {
        let mut case = Case::new(1, order, image("v1"));
        let (old, listeners) = (case.serving()[0].id.clone(), Listeners { ports: [80].into(), ..Listeners::default() });
        case.world.set_status_with(&old, TaskState::Running, |status| status.listeners = Some(listeners.into()));
        case.drain();
        assert!(case.serving()[0].inherited.as_ref().unwrap().port_check.as_ref().unwrap().needs_any_port);
    }
}

#[test]
fn replacement_need_not_listen_if_a_replica_has_long_run_without_the_port() {
    for order in ORDERS {
        // If two of three replicas listen, the third is hung rather than passive.
        let long = limits::DRAIN_TIMEOUT;
        for (replicas, age, must_listen) in [(2, long / 2, true), (2, long, false), (3, long, true)] {
            let mut case = Case::new(replicas, order, image("v1"));
            for task in case.serving() {
                let ports = (task.slot != 2).then_some(80).into_iter().collect();
                let open = Listeners { ports, ..Listeners::default() };
                case.world.set_status_with(&task.id, TaskState::Running, |status| status.listeners = Some(open.into()));
            }
            case.world.run_for(age);
            case.drain();
            let has_check = |task: &Arc<Task>| task.inherited.as_ref().is_some_and(|own| own.port_check.is_some());
            assert_eq!((case.serving().iter().any(has_check), case.staying()), (must_listen, 0), "{order:?} {age:?}");
        }
    }
}

#[test]
fn task_that_writes_data_never_runs_twice() {
    let mut spec = image("v1");
    let mount = Mount { kind: MountKind::Bind, source: "/srv/data".into(), target: "/data".into(), ..Mount::default() };
    spec.container_mut().unwrap().mounts.push(mount);
    assert_eq!(Case::new(1, UpdateOrder::StartFirst, spec).drain(), (0, 1));
}

#[test]
fn waiting_update_keeps_a_replica_of_the_old_version() {
    for order in ORDERS {
        let mut case = Case::new(2, order, image("v1"));
        case.world.change_service(&case.id, |spec| spec.task = Arc::new(with_reservation(image("v2"), 0, 1 << 50)));
        case.world.run();
        assert_eq!(case.drain().0, 1, "{order:?}");
        assert_eq!((case.serving().len(), case.staying()), (2, 0), "{order:?}");
    }
}

#[test]
fn failed_replacements_use_no_restart_attempt() {
    let policy = RestartPolicy { max_attempts: Some(1), ..RestartPolicy::default() };
    let mut case = Case::new(1, UpdateOrder::StartFirst, with_policy(image("reject"), policy));
    case.drain();
    case.world.run_for(Duration::from_secs(45));
    case.world.all_images_succeed = true;
    case.world.run_for(Duration::from_secs(15));
    assert_eq!(case.staying(), 0);
    let moved = case.serving()[0].id.clone();
    case.world.set_status(&moved, TaskState::Failed);
    case.world.settle();
    assert_eq!(case.serving().len(), 1);
}
