//! Property tests of the orchestrator. Each applies a random sequence of user actions and faults (`Op`) to a simulated
//! cluster (`World`). The cluster's invariants must hold at every commit, and the cluster must converge once the faults
//! stop.
use crate::common::*;
use crate::stop;
use model::*;
use proptest::prelude::*;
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
    /// Creates a global service or a job, with or without a schedule.
    CreateOther {
        mode: u8,
        schedule: u8,
        concurrent: u64,
    },
    /// Forces an update without other changes.
    Force {
        service: usize,
    },
    /// `service rollback`.
    Rollback {
        service: usize,
    },
    /// Changes a service's placement.
    SetPlacement {
        service: usize,
        kind: u8,
    },
    /// Reserves either nothing, or more memory than any node has.
    Reserve {
        service: usize,
        too_much: bool,
    },
    /// Changes a node's label.
    Label {
        node: usize,
        ssd: bool,
    },
    /// Requests a rebalance of all services.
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
    /// `service stop`, or `service start` for a stopped service.
    StopOrStart {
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
        failed: bool,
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
    /// Saves the current plan, which is the transaction that the leader would propose now.
    SavePlan,
    /// Commits the saved plan late.
    ApplyStalePlan,
}

fn op() -> impl Strategy<Value = Op> {
    let i = 0..8_usize;
    prop_oneof![
        2 => (0..6_u64, 0..7_u8).prop_map(|(replicas, kind)| Op::Create { replicas, kind }),
        2 => (0..3_u8, 0..5_u8, 0..4_u64).prop_map(|(mode, schedule, concurrent)| Op::CreateOther { mode, schedule, concurrent }),
        3 => (i.clone(), 0..8_u64).prop_map(|(service, replicas)| Op::Scale { service, replicas }),
        1 => i.clone().prop_map(|service| Op::Force { service }),
        1 => i.clone().prop_map(|service| Op::Rollback { service }),
        1 => (i.clone(), 0..5_u8).prop_map(|(service, kind)| Op::SetPlacement { service, kind }),
        2 => (i.clone(), any::<bool>()).prop_map(|(node, ssd)| Op::Label { node, ssd }),
        1 => Just(Op::Rebalance),
        1 => any::<bool>().prop_map(|on_join| Op::Policy { on_join }),
        3 => (i.clone(), 0..5_u8).prop_map(|(service, image)| Op::Image { service, image }),
        1 => (i.clone(), 0..4_u64, 0..3_u8, any::<bool>()).prop_map(|(service, parallelism, action, start_first)| {
            Op::Configure { service, parallelism, action, start_first }
        }),
        1 => i.clone().prop_map(|service| Op::RemoveService { service }),
        3 => i.clone().prop_map(|service| Op::StopOrStart { service }),
        1 => Just(Op::AddNode),
        2 => i.clone().prop_map(|node| Op::NodeDown { node }),
        2 => i.clone().prop_map(|node| Op::NodeUp { node }),
        1 => i.clone().prop_map(|node| Op::Hang { node }),
        2 => (i.clone(), 0..3_u8).prop_map(|(node, to)| Op::Availability { node, to }),
        1 => i.prop_map(|node| Op::RemoveNode { node }),
        4 => (0..64_usize, any::<bool>()).prop_map(|(task, failed)| Op::EndTask { task, failed }),
        1 => (-1..6_i64).prop_map(|limit| Op::History { limit }),
        12 => Just(Op::Agents),
        12 => Just(Op::Control),
        6 => (0..90_u64).prop_map(|seconds| Op::Pass { seconds }),
        1 => any::<bool>().prop_map(|back| Op::ClockJump { back }),
        3 => Just(Op::ChangeLeader),
        4 => Just(Op::SavePlan),
        4 => Just(Op::ApplyStalePlan),
    ]
}

/// Returns operations on one service, whose updates often wait for a node.
fn waiting_update_op() -> impl Strategy<Value = Vec<Op>> {
    let change = prop_oneof![
        3 => (0..4_u8, 0..5_u8).prop_map(|(image, kind)| {
            vec![Op::Image { service: 0, image }, Op::SetPlacement { service: 0, kind }]
        }),
        2 => any::<bool>().prop_map(|too_much| vec![Op::Reserve { service: 0, too_much }]),
        4 => (0..64_usize).prop_map(|task| vec![Op::EndTask { task, failed: true }]),
        6 => op().prop_map(|op| vec![op]),
    ];
    (change, 0..8_usize).prop_map(|(mut ops, rounds)| {
        ops.extend(std::iter::repeat_n([Op::Control, Op::Agents, Op::Pass { seconds: 3 }], rounds).flatten());
        ops
    })
}

#[derive(Default)]
struct Run {
    services: usize,
    stale_plan: Option<Transaction>,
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

/// Returns the placement that `kind` selects. Constraints and preferences use the label that `Op::Label` changes.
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

/// Changes the number of replicas or completions.
fn resize(world: &mut World, id: &ServiceId, n: u64) {
    world.change_service(id, |s| match &mut s.mode {
        Mode::Replicated { replicas } => *replicas = n,
        Mode::ReplicatedJob { total_completions, .. } => *total_completions = n,
        Mode::Global | Mode::GlobalJob => {}
    });
}

/// Requests a rebalance, as the API does for `node rebalance`.
fn request_rebalance(world: &mut World, id: &ServiceId) {
    let asked_at = world.now;
    if !matches!(world.service(id).spec.mode, Mode::Replicated { .. }) {
        return;
    }
    world.edit_service(id, |s| {
        let moving = s.progress.rebalance.take().and_then(|r| r.moving);
        s.progress.rebalance = Some(Rebalance { asked_at, moving, ..Rebalance::default() });
    });
}

/// Rolls a service back, as the API does for `service rollback`.
fn roll_back(world: &mut World, id: &ServiceId) {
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
            details: Default::default(),
        });
    });
}

impl Run {
    fn create_other(&mut self, world: &mut World, mode: u8, schedule: u8, concurrent: u64) {
        self.services += 1;
        let mode = match mode {
            0 => Mode::Global,
            1 => Mode::GlobalJob,
            _ => Mode::ReplicatedJob { max_concurrent: concurrent, total_completions: 3 },
        };
        let concurrency = [Concurrency::Forbid, Concurrency::Allow, Concurrency::Replace].get(usize::from(schedule));
        let cron = concurrency.filter(|_| mode.is_job()).map(|concurrency| CronSpec {
            schedule: "*/2 * * * *".parse().unwrap(),
            timezone: "UTC".parse().unwrap(),
            missed_run_window: SECOND * 60,
            concurrency: *concurrency,
            history: 2,
        });
        // Jobs must finish, because one that never ends would block its own schedule.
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
            Op::CreateOther { mode, schedule, concurrent } => self.create_other(world, mode, schedule, concurrent),
            Op::Scale { service, replicas } => _ = pick(services, service).map(|s| resize(world, &s, replicas)),
            Op::Force { service } => {
                _ = pick(services, service)
                    .map(|s| world.change_service(&s, |s| Arc::make_mut(&mut s.task).force_update += 1));
            }
            Op::Rollback { service } => _ = pick(services, service).map(|s| roll_back(world, &s)),
            Op::SetPlacement { service, kind } => {
                let placement = placement(kind);
                _ = pick(services, service)
                    .map(|s| world.change_service(&s, |s| Arc::make_mut(&mut s.task).placement = placement));
            }
            Op::Reserve { service, too_much } => {
                let resources = with_reservation(image("v1"), 0, 1 << 50).resources.filter(|_| too_much);
                _ = pick(services, service)
                    .map(|s| world.change_service(&s, |s| Arc::make_mut(&mut s.task).resources = resources));
            }
            Op::Label { node, ssd } => {
                let value = if ssd { "ssd" } else { "hdd" };
                _ = pick(nodes, node)
                    .map(|n| world.change_node(&n, |n| _ = n.spec.labels.insert("disk".into(), value.into())));
            }
            Op::Rebalance => services.iter().for_each(|s| request_rebalance(world, s)),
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
            Op::StopOrStart { service } => match pick(services, service) {
                Some(id) if world.service(&id).is_stopped() => stop::start(world, &[&id]),
                Some(id) => stop::stop(world, &[&id]),
                None => {}
            },
            Op::AddNode if nodes.len() < 8 => _ = world.add_node(),
            Op::NodeDown { node } => _ = pick(nodes, node).map(|n| world.node_down(&n)),
            Op::NodeUp { node } => _ = pick(nodes, node).map(|n| world.node_up(&n)),
            Op::Hang { node } => _ = pick(nodes, node).map(|n| world.offline.insert(n)),
            Op::Availability { node, to } => {
                let to = [Availability::Active, Availability::Pause, Availability::Drain][usize::from(to)];
                _ = pick(nodes, node).map(|n| world.set_availability(&n, to));
            }
            Op::RemoveNode { node } if nodes.len() > 1 => _ = pick(nodes, node).map(|n| world.remove_node(&n)),
            Op::AddNode | Op::RemoveNode { .. } => {}
            Op::EndTask { task, failed } => {
                let to = if failed { TaskState::Failed } else { TaskState::Complete };
                let running =
                    world.snapshot().tasks().filter(|t| t.status.state == TaskState::Running).cloned().collect();
                _ = pick(running, task).map(|t: Arc<Task>| world.set_status(&t.id, to));
            }
            Op::History { limit } => world.set_history_limit(limit),
            Op::Agents => _ = world.agents(),
            Op::Control => world.control_and_verify(),
            Op::Pass { seconds } => world.pass(SECOND * u32::try_from(seconds).unwrap()),
            Op::ClockJump { back: false } => world.pass(SECOND * 3600),
            Op::ClockJump { back: true } => {
                world.now = Timestamp(world.now.0 - 3_600_000_000_000);
                // A backward jump invalidates the leader's timers, so the real leader fires all of them. This test uses
                // a leader change instead, which reconciles every service.
                world.change_leader();
            }
            Op::ChangeLeader => world.change_leader(),
            Op::SavePlan => self.stale_plan = Some(world.plan()),
            Op::ApplyStalePlan => self.apply_stale_plan(world),
        }
    }

    /// Tries to commit the saved plan. Either the store must reject the plan, or the invariants must still hold. The
    /// plan is skipped if any service reserves resources or ports, because the plan could then overcommit a node that
    /// another service has since filled. This cannot happen in production: such a plan would come from a deposed
    /// leader, and the Raft log rejects that leader's proposals.
    fn apply_stale_plan(&mut self, world: &mut World) {
        let Some(transaction) = self.stale_plan.take() else { return };
        let reserves =
            world.snapshot().services().any(|s| s.spec.task.resources.is_some() || s.spec.endpoint.is_some());
        if !transaction.is_empty() && !reserves {
            let _rejected_or_harmless = world.apply(&transaction);
        }
    }
}

fn heal_all(world: &mut World) {
    world.all_images_succeed = true;
    world.offline.clear();
    world.snapshot().services().for_each(|service| stop::start(world, &[&service.id]));
    for node in world.node_ids() {
        world.node_up(&node);
        world.set_availability(&node, Availability::Active);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, max_shrink_iters: 4000, ..ProptestConfig::default() })]

    // Promise: L4
    #[test]
    fn invariants_hold_and_cluster_converges(nodes in 1..5_usize, ops in prop::collection::vec(op(), 1..80)) {
        let mut world = World::with_nodes(nodes);
        world.withholds_provisional_stops = true;
        world.set_history_limit(5);
        let mut run = Run::default();
        for op in ops {
            run.step(&mut world, op);
        }
        heal_all(&mut world);
        world.settle();
    }

    // Promise: S49
    #[test]
    fn invariants_hold_while_updates_wait(
        (nodes, replicas, start_first) in (1..4_usize, 1..4_u64, any::<bool>()),
        ops in prop::collection::vec(waiting_update_op(), 1..12),
    ) {
        let (mut world, mut run) = (World::with_nodes(nodes), Run::default());
        world.withholds_provisional_stops = true;
        run.step(&mut world, Op::Create { replicas, kind: 5 });
        run.step(&mut world, Op::Configure { service: 0, parallelism: 1, action: 0, start_first });
        world.settle();
        ops.into_iter().flatten().for_each(|op| run.step(&mut world, op));
        heal_all(&mut world);
        world.settle();
    }

    /// The budget limits the size of a transaction. The cluster must also converge if each plan needs several commits.
    // Promise: L4
    #[test]
    fn cluster_converges_with_small_budget(nodes in 1..4_usize, ops in prop::collection::vec(op(), 1..40)) {
        let mut world = World::with_nodes(nodes);
        world.budget = swarmlite_control::Budget { changes: 3, bytes: 100_000 };
        let mut run = Run::default();
        for op in ops {
            run.step(&mut world, op);
        }
        heal_all(&mut world);
        world.settle();
    }
}

/// Regression test: a finished run of a scheduled job was treated as active again when pruning had removed some, but
/// not all, of its tasks.
// Promise: sim-history
#[test]
fn partly_pruned_run_does_not_restart() {
    let mut world = World::with_nodes(1);
    world.budget = swarmlite_control::Budget { changes: 3, bytes: 100_000 };
    let mut run = Run::default();
    run.create_other(&mut world, 2, 0, 0);
    let id = world.snapshot().services().next().unwrap().id.clone();
    resize(&mut world, &id, 4);
    let mut iterations = std::collections::BTreeSet::new();
    for _ in 0..6 {
        world.run_for(SECOND * 120);
        iterations.extend(world.tasks(&id).into_iter().filter_map(|t| t.job_iteration));
        let runs: std::collections::BTreeSet<_> = world.tasks(&id).iter().map(|t| t.job_iteration).collect();
        assert!(runs.len() <= 3, "{runs:?}");
    }
    assert!(iterations.len() >= 5, "{iterations:?}");
}

/// Regression test: a plan moved one replica from node A to node B, and another from B to A. Only the first move fit in
/// the transaction, so B exceeded the limit of replicas per node.
// Promise: S18
#[test]
fn truncated_plan_respects_max_replicas() {
    for (nodes, changes, parallelism) in budget_cases() {
        let mut world = World::with_nodes(nodes);
        world.budget = swarmlite_control::Budget { changes, bytes: 100_000 };
        let mut run = Run::default();
        let ops = [
            Op::Create { replicas: 2 * nodes as u64, kind: 1 },
            Op::Control,
            Op::Configure { service: 0, parallelism, action: 0, start_first: false },
            Op::SetPlacement { service: 0, kind: 3 },
            Op::Image { service: 0, image: 1 },
        ];
        ops.into_iter().for_each(|op| run.step(&mut world, op));
        world.settle();
        let snapshot = world.snapshot();
        let running = |n: &NodeId| snapshot.tasks_on_node(n).filter(|t| t.status.state == TaskState::Running).count();
        assert_eq!(world.node_ids().iter().map(running).collect::<Vec<_>>(), vec![2; nodes]);
    }
}

/// Returns combinations of node count, changes per transaction and update parallelism.
fn budget_cases() -> impl Iterator<Item = (usize, usize, u64)> {
    (1..5).flat_map(|nodes| (1..9).flat_map(move |changes| (0..6).map(move |concurrent| (nodes, changes, concurrent))))
}

/// Regression test: a job's task was replaced because its node was down. The original task later reported success,
/// which completed its slot. The job then started the next slot while the replacement was still running, and exceeded
/// `max_concurrent`.
#[test]
fn late_success_does_not_exceed_job_concurrency() {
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
