//! Tests of the explanations of `service why`.
use crate::common::*;
use diagnostics::why::{self, ServiceExplanation};
use model::*;
use std::sync::Arc;
use swarmlite_control::scheduler::Filter;

const CPU: i64 = 1_000_000_000;
const MIB: i64 = 1 << 20;

/// Creates a cluster of nodes with these host names.
fn world(names: &[&str]) -> (World, Vec<NodeId>) {
    let mut world = World::with_nodes(names.len());
    let ids = world.node_ids();
    for (id, name) in ids.iter().zip(names) {
        world.change_node(id, |n| n.description.as_mut().unwrap().hostname = (*name).into());
    }
    (world, ids)
}

fn explain(world: &World, id: &ServiceId) -> ServiceExplanation {
    let why = why::explain_service(&world.snapshot(), &world.service(id), world.now);
    assert_eq!(&why.service, id);
    for task in &why.tasks {
        assert!(!task.line.is_empty());
        let one = why::explain_task(&world.snapshot(), world.snapshot().task(&task.id).unwrap(), world.now).unwrap();
        assert_eq!(one.tasks, std::slice::from_ref(task), "explaining a task alone gives the same result");
    }
    why
}

/// Formats each task's explanation as `web.1: line`.
fn lines(why: &ServiceExplanation) -> Vec<String> {
    why.tasks.iter().map(|t| format!("{}: {}", t.name, t.line)).collect()
}

/// Masks task IDs: `(0000abc…)` becomes `(..)`.
fn mask_ids(text: &str) -> String {
    let mut output = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('(') {
        output.push_str(before);
        let id =
            after.split_once(')').filter(|(id, _)| id.len() == 12 && id.bytes().all(|b| b.is_ascii_alphanumeric()));
        rest = id.map_or(after, |(_, after)| after);
        output.push_str(if id.is_some() { "(..)" } else { "(" });
    }
    output + rest
}

#[test]
fn converged_service_reports_summary_only() {
    let (mut world, _) = world(&["a", "b"]);
    let id = world.create_service("web", 3, image("nginx"));
    let agent = world.create_service_with("agent", 0, image("agent"), |s| s.mode = Mode::Global);
    world.settle();
    assert_eq!((explain(&world, &id).lines, explain(&world, &id).tasks), (vec!["all 3 tasks run".to_owned()], vec![]));
    assert_eq!(explain(&world, &agent).lines, ["it runs on 2 of 2 nodes"]);
    let task = world.running(&id)[0].clone();
    let why = why::explain_task(&world.snapshot(), &task, world.now).unwrap();
    assert_eq!((why.tasks[0].state, why.tasks[0].line.as_str()), (TaskState::Running, "is running on node a"));
    assert_eq!(why.lines, ["web.1: is running on node a"]);
}

// Promise: place-why
#[test]
fn each_filter_explains_its_rejection() {
    type OnNode = fn(&mut Node);
    type OnTask = fn(&mut TaskSpec);
    fn constrained(t: &mut TaskSpec, text: &str) {
        t.placement = Some(Placement { constraints: vec![text.parse().unwrap()], ..Placement::default() });
    }
    let table: [(OnNode, OnTask, Filter, &str); 18] = [
        (|n| n.spec.availability = Availability::Pause, |_| {}, Filter::Ready, "paused"),
        (|n| n.spec.availability = Availability::Drain, |_| {}, Filter::Ready, "drained"),
        (
            |n| {
                n.status.state = NodeState::Down;
                n.status.message = "heartbeat failure".into();
            },
            |_| {},
            Filter::Ready,
            "down (heartbeat failure)",
        ),
        (|n| n.status.state = NodeState::Unknown, |_| {}, Filter::Ready, "no heartbeat received yet"),
        (
            |n| n.description.as_mut().unwrap().resources.memory_bytes = 512 * MIB,
            |t| *t = with_reservation(t.clone(), 0, 1024 * MIB),
            Filter::Resources,
            "512 MiB short of 1 GiB of memory",
        ),
        (
            |n| n.description.as_mut().unwrap().resources = Resources { nano_cpus: CPU / 2, memory_bytes: 0 },
            |t| *t = with_reservation(t.clone(), 2 * CPU, 4 * MIB),
            Filter::Resources,
            "1.5 CPUs short of 2 CPUs, 4 MiB short of 4 MiB of memory",
        ),
        (
            |n| {
                let gpu = GenericResource::Named { kind: "gpu".into(), value: "a".into() };
                n.description.as_mut().unwrap().generic = vec![gpu];
            },
            |t| {
                let generic = vec![GenericRequest { kind: "gpu".into(), amount: 3 }];
                t.resources = Some(ResourceRequirements { generic, ..ResourceRequirements::default() });
            },
            Filter::Resources,
            "2 short of 3 gpu",
        ),
        (
            |n| {
                let gpu = GenericResource::Named { kind: "gpu".into(), value: "a".into() };
                n.description.as_mut().unwrap().generic = vec![gpu];
            },
            |t| {
                let named = vec![GenericResource::Named { kind: "gpu".into(), value: "a".into() }];
                t.resources = Some(ResourceRequirements { named, ..ResourceRequirements::default() });
            },
            Filter::Resources,
            "generic resource gpu cannot be reserved by name: request a count, such as gpu=1",
        ),
        (
            |_| {},
            |t| t.container_mut().unwrap().mounts.push(Mount { volume_driver: "nfs".into(), ..Mount::default() }),
            Filter::Plugins,
            "volume driver nfs missing",
        ),
        (|_| {}, |t| constrained(t, "node.labels.disk==ssd"), Filter::Constraints, "label disk=ssd missing"),
        (
            |n| _ = n.spec.labels.insert("disk".into(), "hdd".into()),
            |t| constrained(t, "node.labels.disk==ssd"),
            Filter::Constraints,
            "label disk is hdd, not ssd",
        ),
        (
            |n| _ = n.spec.labels.insert("disk".into(), "hdd".into()),
            |t| constrained(t, "node.labels.disk!=hdd"),
            Filter::Constraints,
            "label disk is hdd",
        ),
        (|_| {}, |t| constrained(t, "engine.labels.tier==1"), Filter::Constraints, "engine label tier=1 missing"),
        (|_| {}, |t| constrained(t, "node.role==manager"), Filter::Constraints, "node.role is worker, not manager"),
        (|_| {}, |t| constrained(t, "node.ip==10.0.0.1"), Filter::Constraints, "node.ip is unknown, expected 10.0.0.1"),
        (|_| {}, |t| constrained(t, "node.colour!=red"), Filter::Constraints, "unknown constraint key node.colour"),
        (
            |_| {},
            |t| {
                let arm = Platform { architecture: "arm64".into(), os: "linux".into() };
                t.placement = Some(Placement { platforms: vec![arm], ..Placement::default() });
            },
            Filter::Platform,
            "platform is linux/x86_64, but the image supports only linux/arm64",
        ),
        (
            |_| {},
            |t| t.log_driver = None,
            Filter::MaxReplicas,
            "already has 1 replica, and --replicas-max-per-node is 1",
        ),
    ];
    for (on_node, on_task, filter, reason) in table {
        let (mut world, nodes) = world(&["a"]);
        let mut task = image("nginx");
        on_task(&mut task);
        if filter == Filter::MaxReplicas {
            task.placement = Some(Placement { max_replicas: 1, ..Placement::default() });
        }
        let id = world.create_service("web", 2, task);
        world.change_node(&nodes[0], on_node);
        world.run();
        let why = explain(&world, &id);
        let waiting = why.tasks.last().unwrap();
        assert_eq!(waiting.rejected.len(), 1, "{reason}");
        let rejected = &waiting.rejected[0];
        assert_eq!((rejected.filter, rejected.reason.as_str(), rejected.hostname.as_str()), (filter, reason, "a"));
        assert_eq!(waiting.line, format!("no node fits: a: {reason}"));
        assert!(why.lines[0].ends_with(&waiting.line), "{:?}", why.lines);
    }
}

#[test]
fn rejections_are_grouped_with_capacity_first() {
    let (mut world, nodes) = world(&["a", "b", "c", "d"]);
    let id = world.create_service_with("lb", 3, image("lb"), |s| s.endpoint = Some(host_port(8080)));
    world.set_availability(&nodes[0], Availability::Pause);
    world.set_availability(&nodes[1], Availability::Pause);
    world.run();
    let why = explain(&world, &id);
    assert_eq!(lines(&why), ["lb.3: no node fits: c, d: port 8080/tcp in use; a, b: paused"]);
    assert_eq!(why.lines, ["2 of 3 tasks run; lb.3: no node fits: c, d: port 8080/tcp in use; a, b: paused"]);
}

// Promise: place-why
#[test]
fn restart_reports_delay_and_last_error() {
    let (mut world, _) = world(&["a"]);
    let id = world.create_service_with("web", 1, image("nginx"), |s| s.backoff.on = false);
    world.settle();
    for failures in ["last error: oops", "2nd failure in a row, last error: oops"] {
        let task = world.running(&id)[0].clone();
        world.set_status_with(&task.id, TaskState::Failed, |s| s.err = "oops".into());
        world.run();
        world.pass(SECOND);
        assert_eq!(lines(&explain(&world, &id)), [format!("web.1: restarts in 4 s: {failures}")]);
        world.run_for(SECOND * 4);
    }
}

#[test]
fn starting_task_reports_the_previous_failure() {
    let (mut world, _) = world(&["a"]);
    let id = world.create_service_with("web", 1, image("nginx"), |s| s.backoff.on = false);
    world.settle();
    let first = world.running(&id)[0].clone();
    world.set_status_with(&first.id, TaskState::Failed, |s| s.err = "unhealthy".into());
    world.run();
    world.pass(SECOND * 5);
    world.control();
    let second = world.active(&id)[0].clone();
    world.set_status(&second.id, TaskState::Starting);
    world.pass(SECOND);
    assert_eq!(lines(&explain(&world, &id)), ["web.1: has been starting on node a for 1 s; last error: unhealthy"]);
}

#[test]
fn oom_kill_is_reported() {
    let (mut world, _) = world(&["a"]);
    let none = RestartPolicy { condition: Some(RestartCondition::None), ..RestartPolicy::default() };
    let id = world.create_service("web", 1, with_policy(image("nginx"), none));
    world.settle();
    let task = world.running(&id)[0].clone();
    // The error that the agent reports for an OOM kill.
    let err = "task: non-zero exit (137): OOMKilled (out of memory: the task's limit is 16777216 bytes)";
    world.set_status_with(&task.id, TaskState::Failed, |s| {
        s.err = err.into();
        s.container = Some(ContainerStatus { exit_code: Some(137), ..ContainerStatus::default() });
    });
    world.run();
    let why = explain(&world, &id);
    assert_eq!(why.lines, [format!("0 of 1 task runs; web.1: failed: {err}; it will not restart (condition: none)")]);
}

#[test]
fn finished_slot_explains_restart_policy() {
    let policy = |condition, max_attempts| RestartPolicy {
        condition: Some(condition),
        delay: Some(SECOND),
        max_attempts: Some(max_attempts),
        window: None,
    };
    use RestartCondition::{Any, OnFailure};
    for (image_name, policy, line) in [
        ("done", policy(RestartCondition::None, 0), "completed; it will not restart (condition: none)"),
        ("done", policy(OnFailure, 0), "completed; it will not restart (condition: on-failure)"),
        ("crash", policy(Any, 2), "failed; its 2 restart attempts are used up"),
        ("crash", policy(Any, 7), "failed; its 7 restart attempts are used up"),
    ] {
        let (mut world, _) = world(&["a"]);
        let id = world.create_service("web", 1, with_policy(image(image_name), policy));
        world.run_for(SECOND * 600);
        assert_eq!(lines(&explain(&world, &id)), [format!("web.1: {line}")]);
        assert_eq!(explain(&world, &id).lines, [format!("0 of 1 task runs; web.1: {line}")]);
    }
}

#[test]
fn starting_task_reports_state_and_duration() {
    let (mut world, nodes) = world(&["a"]);
    let mut task = image("nginx:1");
    task.container_mut().unwrap().healthcheck = Some(Healthcheck::default());
    let id = world.create_service("web", 1, task);
    world.control();
    let task = world.active(&id)[0].clone();
    for (state, line) in [
        (TaskState::Assigned, "(meanwhile assigned on a)"),
        (TaskState::Preparing, "has been preparing on node a for 3 s: pulling nginx:1 or creating the container"),
        (TaskState::Starting, "has been starting on node a for 3 s; it is reported as running once it is healthy"),
    ] {
        if state > task.status.state {
            world.set_status_with(&task.id, state, |_| {});
            world.control();
        }
        world.pass(SECOND * 3);
        let output = lines(&explain(&world, &id));
        assert!(output[0].ends_with(line) || state == TaskState::Assigned, "{output:?}");
    }
    world.change_node(&nodes[0], |n| n.status.state = NodeState::Unknown);
    let output = lines(&explain(&world, &id));
    assert_eq!(output, ["web.1: waiting for a heartbeat from node a (last known task state: starting)"]);
}

#[test]
fn eviction_and_down_node_are_explained() {
    let (mut world, nodes) = world(&["a", "b"]);
    for id in &nodes {
        world.change_node(id, |n| _ = n.spec.labels.insert("disk".into(), "ssd".into()));
    }
    let placement = Placement { constraints: vec!["node.labels.disk==ssd".parse().unwrap()], ..Placement::default() };
    let id = world.create_service("db", 2, TaskSpec { placement: Some(placement), ..image("db") });
    world.settle();
    world.change_node(&nodes[0], |n| _ = n.spec.labels.remove("disk"));
    world.control();
    let output: Vec<String> = lines(&explain(&world, &id)).iter().map(|l| mask_ids(l)).collect();
    assert!(
        output.iter().any(|l| l.contains("is leaving node a, which no longer meets its constraints")),
        "{output:?}"
    );
    assert!(output.iter().any(|l| l.contains("(..) on node a to stop (meanwhile assigned on b)")), "{output:?}");
    world.settle();
    world.node_down(&nodes[1]);
    world.run();
    world.pass(SECOND * 3600);
    let why = explain(&world, &id);
    let down = why.tasks.iter().filter(|t| t.line.starts_with("node b is down")).count();
    assert_eq!(down, 2);
    assert!(why.tasks[0].line.ends_with("it will be marked as orphaned in 23 h"), "{}", why.tasks[0].line);
    assert!(lines(&why)[1].ends_with("no node fits: a: label disk=ssd missing; b: down"), "{:?}", lines(&why));
}

// Promise: place-why
#[test]
fn update_reports_what_it_waits_for() {
    let (mut world, nodes) = world(&["a", "b"]);
    let id = world.create_service_with("web", 3, image("v1"), |s| {
        let delay = SECOND * 20;
        s.update = Some(UpdateConfig { delay, monitor: Some(SECOND * 5), ..UpdateConfig::default() });
    });
    world.settle();
    assert_eq!(explain(&world, &id).update, "");
    world.set_image(&id, "v2");
    world.control();
    let why = explain(&world, &id);
    assert_eq!(mask_ids(&why.update), "update: 0 of 3 tasks updated; waiting for web.1 (..) to start (assigned)");
    assert!(why.tasks.iter().any(|t| t.line.ends_with("the update has not replaced it yet")), "{:?}", lines(&why));
    world.run();
    world.pass(SECOND * 8);
    assert_eq!(explain(&world, &id).update, "update: 1 of 3 tasks updated; 12 s left of the update delay");
    // The next task never starts.
    nodes.iter().for_each(|n| _ = world.offline.insert(n.clone()));
    world.run_for(SECOND * 12);
    world.run_for(SECOND * 61);
    assert_eq!(
        mask_ids(&explain(&world, &id).update),
        "update: 1 of 3 tasks updated; waiting for web.2 (..) to start (assigned)"
    );
}

// Promise: place-why
#[test]
fn paused_update_reports_cause_and_remedy() {
    let (mut world, _) = world(&["a"]);
    let id = world.create_service_with("web", 2, image("v1"), |s| {
        s.update = Some(UpdateConfig { delay: SECOND, ..UpdateConfig::default() });
    });
    world.settle();
    world.set_image(&id, "crash");
    world.run_for(SECOND * 60);
    let why = explain(&world, &id);
    assert!(why.update.starts_with("update paused due to failure or early termination of task "), "{}", why.update);
    assert!(why.update.ends_with("; it resumes with the next update of the service"), "{}", why.update);
    assert!(lines(&why).iter().any(|l| l.ends_with("with the previous spec; the update is paused")), "{why:?}");
    assert!(why.lines.contains(&why.update));
}

#[test]
fn start_first_names_the_running_old_task() {
    let (mut world, nodes) = world(&["a"]);
    let id = world.create_service_with("web", 1, image("v1"), |s| {
        s.update = Some(UpdateConfig { order: UpdateOrder::StartFirst, ..UpdateConfig::default() });
    });
    world.settle();
    world.offline.insert(nodes[0].clone());
    world.set_image(&id, "v2");
    world.control();
    let output: Vec<String> = lines(&explain(&world, &id)).iter().map(|l| mask_ids(l)).collect();
    let waits =
        "web.1: has been waiting for node a to accept it for 0 ms; web.1 (..) on node a runs until this task is up";
    assert!(output.contains(&waits.to_owned()), "{output:?}");
}

// Promise: place-why
#[test]
fn global_service_lists_excluded_nodes() {
    let (mut world, nodes) = world(&["a", "b", "c"]);
    world.change_node(&nodes[0], |n| _ = n.spec.labels.insert("disk".into(), "ssd".into()));
    world.change_node(&nodes[1], |n| n.spec.availability = Availability::Drain);
    let placement = Placement { constraints: vec!["node.labels.disk==ssd".parse().unwrap()], ..Placement::default() };
    let spec = with_reservation(TaskSpec { placement: Some(placement), ..image("agent") }, 8 * CPU, 0);
    let id = world.create_service_with("agent", 0, spec, |s| s.mode = Mode::Global);
    world.settle();
    let why = explain(&world, &id);
    assert_eq!(
        why.lines,
        [
            "it runs on 0 of 1 node; agent.a: waiting for node a: 4 CPUs short of 8 CPUs",
            "left out: b: drained; c: label disk=ssd missing"
        ]
    );
    assert_eq!(why.tasks[0].rejected.len(), 1);
    assert_eq!(why.exclusions, None, "one node is eligible");
}

// Promise: place-why
#[test]
fn excluded_nodes_list_eligible_down_nodes_first() {
    let (mut world, nodes) = world(&["a", "b", "c", "d", "e", "f", "db"]);
    world.node_down(&nodes[0]);
    world.node_down(&nodes[6]);
    let placement = Placement { constraints: vec!["node.hostname==db".parse().unwrap()], ..Placement::default() };
    let spec = TaskSpec { placement: Some(placement), ..image("agent") };
    let id = world.create_service_with("agent", 0, spec, |s| s.mode = Mode::Global);
    world.settle();
    let line = &explain(&world, &id).lines[1];
    assert_eq!(explain(&world, &id).exclusions, Some(why::Exclusions { message: line.clone(), is_provisional: true }));
    assert!(line.starts_with("left out: db: down") && line.ends_with("and 2 other reasons"), "{line}");
    assert!(
        line.contains("; a: node.hostname is a, not db; "),
        "the constraint excludes the node even when it returns: {line}"
    );
}

#[test]
fn job_reports_its_progress() {
    let (mut world, nodes) = world(&["a"]);
    let id = world.create_service_with("job", 0, image("done"), |s| {
        s.mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 3 };
    });
    world.settle();
    assert_eq!(explain(&world, &id).lines, ["3 of 3 completions, 0 running"]);
    assert_eq!(explain(&world, &id).tasks, []);
    // One more run fails, and the next succeeds.
    for image in ["reject", "done"] {
        world.set_image(&id, image);
        world.run_for(SECOND * 2);
    }
    assert_eq!(explain(&world, &id).lines, ["3 of 3 completions, 0 running"]);
    world.offline.insert(nodes[0].clone());
    let other = world.create_service_with("other", 0, image("done"), |s| s.mode = Mode::GlobalJob);
    world.control();
    let why = explain(&world, &other);
    assert!(why.lines[0].starts_with("done on 0 of 1 node, 0 running; other.a: "), "{:?}", why.lines);
}

#[test]
fn scheduled_job_reports_next_run() {
    let (mut world, _) = world(&["a"]);
    let id = world.create_service_with("backup", 0, image("done"), |s| {
        s.mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
        s.cron = Some(CronSpec {
            schedule: "20 19 * * *".parse().unwrap(),
            timezone: "Asia/Kolkata".parse().unwrap(),
            missed_run_window: SECOND * 60,
            concurrency: Concurrency::Forbid,
            history: 5,
        });
    });
    // The test clock starts at 19:16:40 in that zone.
    world.run();
    assert_eq!(explain(&world, &id).lines[1], "next run: 1970-01-12 19:20 Asia/Kolkata");
    world.run_for(SECOND * 600);
    assert_eq!(explain(&world, &id).lines[1], "next run: 1970-01-13 19:20 Asia/Kolkata");
}

#[test]
fn replacement_on_paused_node_is_reported_as_waiting() {
    let (mut world, nodes) = world(&["a"]);
    let id = world.create_service_with("agent", 0, image("agent"), |s| s.mode = Mode::Global);
    world.settle();
    let task = world.running(&id)[0].clone();
    world.set_availability(&nodes[0], Availability::Pause);
    world.set_status(&task.id, TaskState::Failed);
    world.run();
    assert_eq!(lines(&explain(&world, &id)), ["agent.a: failed; it will be replaced when node a accepts tasks again"]);
}

#[test]
fn task_of_finished_run_reports_no_restart() {
    let (mut world, _) = world(&["a"]);
    let id = world.create_service_with("job", 0, image("crash"), |s| {
        s.mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    });
    world.run();
    world.set_image(&id, "done");
    world.run();
    let failed = world.tasks(&id).into_iter().find(|t| t.status.state == TaskState::Failed).unwrap();
    let why = why::explain_task(&world.snapshot(), &failed, world.now).unwrap();
    assert_eq!(why.tasks[0].line, "failed; the job run that it belongs to has finished");
}

#[test]
fn task_of_removed_service_has_no_explanation() {
    let (mut world, nodes) = world(&["a"]);
    let id = world.create_service("web", 1, image("nginx"));
    world.settle();
    world.offline.insert(nodes[0].clone());
    world.remove_service(&id);
    world.control();
    let task: Arc<Task> = world.tasks(&id)[0].clone();
    assert_eq!(why::explain_task(&world.snapshot(), &task, world.now), None);
}
