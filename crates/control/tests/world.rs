//! Whatever users, nodes, tasks, leaders and clocks do, in any order: the invariants hold at every commit, and once it is
//! quiet everything comes to be as it is wanted.
use crate::common::*;
use model::*;
use proptest::prelude::*;
use proptest::test_runner::FileFailurePersistence;
use std::sync::Arc;
use store::Transaction;

#[derive(Debug, Clone)]
enum Op {
    Create {
        replicas: u64,
        kind: u8,
    },
    Scale {
        service: usize,
        replicas: u64,
    },
    /// Of another mode than replicated: of each of them with each schedule.
    CreateOther {
        mode: u8,
        schedule: u8,
        at_once: u64,
    },
    /// Another image, and the same once more.
    Force {
        service: usize,
    },
    /// `service rollback`.
    Back {
        service: usize,
    },
    /// Where its tasks may be.
    Place {
        service: usize,
        kind: u8,
    },
    /// A node gets another label.
    Label {
        node: usize,
        ssd: bool,
    },
    /// Somebody asks for services to be spread anew, or it is the cluster's policy.
    Rebalance,
    Policy {
        on_join: bool,
    },
    Image {
        service: usize,
        image: u8,
    },
    Configure {
        service: usize,
        parallelism: u64,
        action: u8,
        start_first: bool,
    },
    RemoveService {
        service: usize,
    },
    AddNode,
    NodeDown {
        node: usize,
    },
    NodeUp {
        node: usize,
    },
    Hang {
        node: usize,
    },
    Availability {
        node: usize,
        to: u8,
    },
    RemoveNode {
        node: usize,
    },
    EndTask {
        task: usize,
        badly: bool,
    },
    History {
        limit: i64,
    },
    Agents,
    Control,
    Pass {
        seconds: u64,
    },
    ClockJump {
        back: bool,
    },
    ChangeLeader,
    /// An old leader makes a plan of what it sees...
    Overhear,
    /// ...and it reaches the log only now.
    Belated,
}

fn op() -> impl Strategy<Value = Op> {
    let i = 0..8_usize;
    prop_oneof![
        2 => (0..6_u64, 0..7_u8).prop_map(|(replicas, kind)| Op::Create { replicas, kind }),
        2 => (0..3_u8, 0..5_u8, 0..4_u64).prop_map(|(mode, schedule, at_once)| Op::CreateOther { mode, schedule, at_once }),
        3 => (i.clone(), 0..8_u64).prop_map(|(service, replicas)| Op::Scale { service, replicas }),
        1 => i.clone().prop_map(|service| Op::Force { service }),
        1 => i.clone().prop_map(|service| Op::Back { service }),
        1 => (i.clone(), 0..5_u8).prop_map(|(service, kind)| Op::Place { service, kind }),
        2 => (i.clone(), any::<bool>()).prop_map(|(node, ssd)| Op::Label { node, ssd }),
        1 => Just(Op::Rebalance),
        1 => any::<bool>().prop_map(|on_join| Op::Policy { on_join }),
        3 => (i.clone(), 0..5_u8).prop_map(|(service, image)| Op::Image { service, image }),
        1 => (i.clone(), 0..4_u64, 0..3_u8, any::<bool>()).prop_map(|(service, parallelism, action, start_first)| {
            Op::Configure { service, parallelism, action, start_first }
        }),
        1 => i.clone().prop_map(|service| Op::RemoveService { service }),
        1 => Just(Op::AddNode),
        2 => i.clone().prop_map(|node| Op::NodeDown { node }),
        2 => i.clone().prop_map(|node| Op::NodeUp { node }),
        1 => i.clone().prop_map(|node| Op::Hang { node }),
        2 => (i.clone(), 0..3_u8).prop_map(|(node, to)| Op::Availability { node, to }),
        1 => i.prop_map(|node| Op::RemoveNode { node }),
        4 => (0..64_usize, any::<bool>()).prop_map(|(task, badly)| Op::EndTask { task, badly }),
        1 => (-1..6_i64).prop_map(|limit| Op::History { limit }),
        12 => Just(Op::Agents),
        12 => Just(Op::Control),
        6 => (0..90_u64).prop_map(|seconds| Op::Pass { seconds }),
        1 => any::<bool>().prop_map(|back| Op::ClockJump { back }),
        3 => Just(Op::ChangeLeader),
        4 => Just(Op::Overhear),
        4 => Just(Op::Belated),
    ]
}

#[derive(Default)]
struct Run {
    services: usize,
    belated: Option<Transaction>,
}

fn pick<T>(all: Vec<T>, i: usize) -> Option<T> {
    let n = all.len();
    all.into_iter().nth(i % n.max(1))
}

fn spec(kind: u8) -> TaskSpec {
    let attempts = RestartPolicy { max_attempts: Some(2), ..RestartPolicy::default() };
    let none = RestartPolicy { condition: Some(RestartCondition::None), ..RestartPolicy::default() };
    let soon = RestartPolicy { delay: Some(std::time::Duration::ZERO), ..RestartPolicy::default() };
    match kind {
        0 => with_reservation(image("v1"), 1_500_000_000, 1 << 30),
        1 => with_policy(image("v1"), attempts),
        2 => with_policy(image("v1"), none),
        3 => with_policy(image("v1"), soon),
        _ => image("v1"),
    }
}

/// Constraints and preferences over a label that nodes get and lose.
fn placement(kind: u8) -> Option<Placement> {
    let constraint = |text: &str| vec![text.parse().unwrap()];
    let preferences = vec![Preference::Spread("node.labels.disk".into())];
    match kind {
        0 => Some(Placement { constraints: constraint("node.labels.disk==ssd"), ..Placement::default() }),
        1 => Some(Placement { constraints: constraint("node.labels.disk!=ssd"), ..Placement::default() }),
        2 => Some(Placement { preferences, ..Placement::default() }),
        3 => Some(Placement { max_replicas: 2, ..Placement::default() }),
        _ => None,
    }
}

/// Another number of replicas, or of completions.
fn resize(world: &mut World, id: &ServiceId, n: u64) {
    world.change_service(id, |s| match &mut s.mode {
        Mode::Replicated { replicas } => *replicas = n,
        Mode::ReplicatedJob { total_completions, .. } => *total_completions = n,
        Mode::Global | Mode::GlobalJob => {}
    });
}

/// What the API does with `node rebalance`.
fn ask_to_rebalance(world: &mut World, id: &ServiceId) {
    let asked_at = world.now;
    if !matches!(world.service(id).spec.mode, Mode::Replicated { .. }) {
        return;
    }
    world.edit_service(id, |s| {
        let moving = s.progress.rebalance.take().and_then(|r| r.moving);
        s.progress.rebalance = Some(Rebalance { asked_at, moving, ..Rebalance::default() });
    });
}

/// What the API does with `service rollback`.
fn back(world: &mut World, id: &ServiceId) {
    let Some(previous) = world.service(id).previous_spec.filter(|p| !p.mode.is_job()) else { return };
    let now = world.now;
    world.edit_service(id, |s| {
        s.previous_spec = Some(std::mem::replace(&mut s.spec, previous));
        s.spec_version += 1;
        s.update_status = Some(UpdateStatus {
            state: UpdateState::RollbackStarted,
            started_at: now,
            completed_at: None,
            message: "manually requested rollback".into(),
            spec_version: s.spec_version,
        });
    });
}

impl Run {
    fn create_other(&mut self, world: &mut World, mode: u8, schedule: u8, at_once: u64) {
        self.services += 1;
        let mode = match mode {
            0 => Mode::Global,
            1 => Mode::GlobalJob,
            _ => Mode::ReplicatedJob { max_concurrent: at_once, total_completions: 3 },
        };
        let concurrency = [Concurrency::Forbid, Concurrency::Allow, Concurrency::Replace].get(usize::from(schedule));
        let cron = concurrency.filter(|_| mode.is_job()).map(|concurrency| CronSpec {
            schedule: "*/2 * * * *".parse().unwrap(),
            timezone: "UTC".parse().unwrap(),
            missed_run_window: SECOND * 60,
            concurrency: *concurrency,
            history: 2,
        });
        // A job that does not end would be in the way of its own schedule, which is another story.
        let task = if mode.is_job() { image("done/20s") } else { image("v1") };
        world.create_service_with(&format!("s{}", self.services), 0, task, |s| (s.mode, s.cron) = (mode, cron));
    }

    fn step(&mut self, world: &mut World, op: Op) {
        let services: Vec<ServiceId> = world.snapshot().services().map(|s| s.id.clone()).collect();
        let nodes = world.node_ids();
        match op {
            Op::Create { replicas, kind } => {
                self.services += 1;
                world.create_service_with(&format!("s{}", self.services), replicas, spec(kind), |s| {
                    s.endpoint = (kind == 4).then(|| host_port(8080));
                });
            }
            Op::CreateOther { mode, schedule, at_once } => self.create_other(world, mode, schedule, at_once),
            Op::Scale { service, replicas } => _ = pick(services, service).map(|s| resize(world, &s, replicas)),
            Op::Force { service } => {
                _ = pick(services, service)
                    .map(|s| world.change_service(&s, |s| Arc::make_mut(&mut s.task).force_update += 1));
            }
            Op::Back { service } => _ = pick(services, service).map(|s| back(world, &s)),
            Op::Place { service, kind } => {
                let placement = placement(kind);
                _ = pick(services, service)
                    .map(|s| world.change_service(&s, |s| Arc::make_mut(&mut s.task).placement = placement));
            }
            Op::Label { node, ssd } => {
                let value = if ssd { "ssd" } else { "hdd" };
                _ = pick(nodes, node)
                    .map(|n| world.change_node(&n, |n| _ = n.spec.labels.insert("disk".into(), value.into())));
            }
            Op::Rebalance => services.iter().for_each(|s| ask_to_rebalance(world, s)),
            Op::Policy { on_join } => {
                world.change_cluster(|c| {
                    c.spec.policy.rebalance = if on_join { RebalancePolicy::OnJoin } else { RebalancePolicy::Off };
                });
            }
            Op::Image { service, image } => {
                let image = ["v1", "v2", "crash", "reject", "done"][usize::from(image)];
                _ = pick(services, service).map(|s| world.set_image(&s, image));
            }
            Op::Configure { service, parallelism, action, start_first } => {
                let actions = [FailureAction::Pause, FailureAction::Continue, FailureAction::Rollback];
                let order = if start_first { UpdateOrder::StartFirst } else { UpdateOrder::StopFirst };
                let failure_action = actions[usize::from(action)];
                let update = UpdateConfig { parallelism, failure_action, order, ..UpdateConfig::default() };
                let services = services.into_iter().filter(|s| !world.service(s).spec.mode.is_job()).collect();
                _ = pick(services, service).map(|s| world.change_service(&s, |s| s.update = Some(update)));
            }
            Op::RemoveService { service } => _ = pick(services, service).map(|s| world.remove_service(&s)),
            Op::AddNode if nodes.len() < 8 => _ = world.add_node(),
            Op::NodeDown { node } => _ = pick(nodes, node).map(|n| world.node_down(&n)),
            Op::NodeUp { node } => _ = pick(nodes, node).map(|n| world.node_up(&n)),
            Op::Hang { node } => _ = pick(nodes, node).map(|n| world.off.insert(n)),
            Op::Availability { node, to } => {
                let to = [Availability::Active, Availability::Pause, Availability::Drain][usize::from(to)];
                _ = pick(nodes, node).map(|n| world.set_availability(&n, to));
            }
            Op::RemoveNode { node } if nodes.len() > 1 => _ = pick(nodes, node).map(|n| world.remove_node(&n)),
            Op::AddNode | Op::RemoveNode { .. } => {}
            Op::EndTask { task, badly } => {
                let to = if badly { TaskState::Failed } else { TaskState::Complete };
                let running =
                    world.snapshot().tasks().filter(|t| t.status.state == TaskState::Running).cloned().collect();
                _ = pick(running, task).map(|t: Arc<Task>| world.set_status(&t.id, to));
            }
            Op::History { limit } => world.set_history_limit(limit),
            Op::Agents => _ = world.agents(),
            Op::Control => world.control_to_the_end(),
            Op::Pass { seconds } => world.pass(SECOND * u32::try_from(seconds).unwrap()),
            Op::ClockJump { back: false } => world.pass(SECOND * 3600),
            Op::ClockJump { back: true } => {
                world.now = Timestamp(world.now.0 - 3_600_000_000_000);
                // Timers do not mean what they meant: the driver looks at everything then.
                world.change_leader();
            }
            Op::ChangeLeader => world.change_leader(),
            Op::Overhear => self.belated = Some(world.plan()),
            Op::Belated => self.belated(world),
        }
    }

    /// A plan that is out of date is refused, or harmless. (Two plans for *different* services could together overbook a
    /// node; that the log refuses proposals of a leader that is none any more is not the loops' business.)
    fn belated(&mut self, world: &mut World) {
        let Some(transaction) = self.belated.take() else { return };
        let reserves =
            world.snapshot().services().any(|s| s.spec.task.resources.is_some() || s.spec.endpoint.is_some());
        if !transaction.is_empty() && !reserves {
            let _refused_or_harmless = world.apply(&transaction);
        }
    }
}

fn calm_down(world: &mut World) {
    world.all_is_well = true;
    world.off.clear();
    for node in world.node_ids() {
        world.node_up(&node);
        world.set_availability(&node, Availability::Active);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 300,
        max_shrink_iters: 4000,
        failure_persistence: Some(Box::new(FileFailurePersistence::Direct("tests/world.regressions"))),
        ..ProptestConfig::default()
    })]

    // Promise: L4
    #[test]
    fn everything_holds_and_comes_to_rest(nodes in 1..5_usize, ops in prop::collection::vec(op(), 1..80)) {
        let mut world = World::with_nodes(nodes);
        world.set_history_limit(5);
        let mut run = Run::default();
        for op in ops {
            run.step(&mut world, op);
        }
        calm_down(&mut world);
        world.settle();
    }

    /// A small budget splits every plan, and changes nothing else.
    // Promise: L4
    #[test]
    fn it_comes_to_rest_in_small_steps(nodes in 1..4_usize, ops in prop::collection::vec(op(), 1..40)) {
        let mut world = World::with_nodes(nodes);
        world.budget = swarmlite_control::Budget { changes: 3, bytes: 100_000 };
        let mut run = Run::default();
        for op in ops {
            run.step(&mut world, op);
        }
        calm_down(&mut world);
        world.settle();
    }
}

/// Found by the properties: history that was given up in several steps was taken for a run that goes on.
// Promise: sim-history
#[test]
fn a_run_that_is_half_forgotten_does_not_begin_again() {
    let mut world = World::with_nodes(1);
    world.budget = swarmlite_control::Budget { changes: 3, bytes: 100_000 };
    let mut run = Run::default();
    run.create_other(&mut world, 2, 0, 0);
    let id = world.snapshot().services().next().unwrap().id.clone();
    resize(&mut world, &id, 4);
    let mut made = std::collections::BTreeSet::new();
    for _ in 0..6 {
        world.run_for(SECOND * 120);
        made.extend(world.tasks(&id).into_iter().filter_map(|t| t.job_iteration));
        let runs: std::collections::BTreeSet<_> = world.tasks(&id).iter().map(|t| t.job_iteration).collect();
        assert!(runs.len() <= 3, "{runs:?}");
    }
    assert!(made.len() >= 5, "{made:?}");
}

/// Of two slots that changed places in one plan only the first fitted the transaction, and its node had a task too many.
// Promise: S18
#[test]
fn a_plan_that_is_cut_short_keeps_to_the_tasks_that_a_node_may_have() {
    for (nodes, changes, parallelism) in every_cut() {
        let mut world = World::with_nodes(nodes);
        world.budget = swarmlite_control::Budget { changes, bytes: 100_000 };
        let mut run = Run::default();
        let ops = [
            Op::Create { replicas: 2 * nodes as u64, kind: 1 },
            Op::Control,
            Op::Configure { service: 0, parallelism, action: 0, start_first: false },
            Op::Place { service: 0, kind: 3 },
            Op::Image { service: 0, image: 1 },
        ];
        ops.into_iter().for_each(|op| run.step(&mut world, op));
        world.settle();
        let snapshot = world.snapshot();
        let running = |n: &NodeId| snapshot.tasks_on_node(n).filter(|t| t.status.state == TaskState::Running).count();
        assert_eq!(world.node_ids().iter().map(running).collect::<Vec<_>>(), vec![2; nodes]);
    }
}

/// Nodes, changes in a transaction, and slots that are updated at a time.
fn every_cut() -> impl Iterator<Item = (usize, usize, u64)> {
    (1..5).flat_map(|nodes| (1..9).flat_map(move |changes| (0..6).map(move |at_once| (nodes, changes, at_once))))
}

/// The place counted as done, and another one was opened beside the successor.
#[test]
fn a_job_runs_no_more_at_once_when_a_task_that_was_given_up_turns_out_to_have_ended_well() {
    let mut world = World::with_nodes(2);
    let id = world.create_service_with("job", 0, image("done/20s"), |s| {
        s.mode = Mode::ReplicatedJob { max_concurrent: 2, total_completions: 3 };
    });
    world.run();
    let lost = world.running(&id).remove(0);
    world.node_down(lost.node_id.as_ref().unwrap());
    world.run();
    world.set_status(&lost.id, TaskState::Complete);
    world.run();
    assert_eq!(world.running(&id).len(), 2);
    let successor = world.running(&id).into_iter().find(|t| t.slot == lost.slot).unwrap();
    world.set_status(&successor.id, TaskState::Failed);
    world.settle();
    let done = world.tasks(&id).into_iter().filter(|t| t.status.state == TaskState::Complete);
    assert_eq!(done.map(|t| t.slot).collect::<std::collections::BTreeSet<_>>(), [0, 1, 2].into());
}
