//! Tests of scheduled jobs. A job runs exactly once at each scheduled time, unless a policy skips the run. This holds
//! even if the leader changes or the clock jumps.
use crate::common::*;
use model::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The start time of the test cluster: 13:46:40 on a day in January 1970.
const BEGIN: u64 = 1_000_000;

fn cron(schedule: &str) -> CronSpec {
    CronSpec {
        schedule: schedule.parse().unwrap(),
        timezone: TimeZoneName::default(),
        missed_run_window: SECOND * 60,
        concurrency: Concurrency::Forbid,
        history: 100,
    }
}

fn create(world: &mut World, task: TaskSpec, cron: CronSpec) -> ServiceId {
    world.create_service_with("backup", 0, task, |s| {
        s.mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
        s.cron = Some(cron);
    })
}

/// Returns the creation time of each run's first task, in seconds since `BEGIN`.
fn runs(world: &World, id: &ServiceId) -> Vec<u64> {
    let mut runs: BTreeMap<u64, u64> = BTreeMap::new();
    for task in world.tasks(id) {
        let at = task.meta.created_at.0 / 1_000_000_000 - BEGIN;
        let first = runs.entry(task.job_iteration.unwrap()).or_insert(at);
        *first = at.min(*first);
    }
    runs.into_values().collect()
}

fn state(world: &World, id: &ServiceId) -> CronState {
    world.service(id).progress.cron.unwrap()
}

#[test]
fn runs_on_schedule_and_not_at_creation() {
    let mut world = World::with_nodes(1);
    let id = create(&mut world, image("done/5s"), cron("*/5 * * * *"));
    world.settle();
    assert!(world.tasks(&id).is_empty());
    world.run_for(SECOND * 200 + SECOND * 600);
    assert_eq!(runs(&world, &id), [200, 500, 800], "13:50, 13:55, 14:00");
    assert!(world.tasks(&id).iter().all(|t| t.job_iteration <= Some(2)));
    world.run_for(SECOND * 10);
    world.settle();
    assert_eq!(state(&world, &id).left_out, 0);
    assert_eq!(state(&world, &id).started, Some(2));
}

#[test]
fn schedule_uses_its_time_zone() {
    let mut world = World::with_nodes(1);
    let spec = CronSpec { timezone: "Asia/Kolkata".parse().unwrap(), ..cron("20 19 * * *") };
    let id = create(&mut world, image("done"), spec);
    world.run_for(SECOND * 3600);
    assert_eq!(runs(&world, &id), [200], "19:20 in Kolkata is 13:50 UTC");
}

// Promise: cron-once
#[test]
fn concurrency_policy_handles_overlapping_runs() {
    let every = vec![20, 80, 140, 200, 260, 320, 380, 440, 500, 560, 620];
    // Each case is (policy, start times, skipped runs, (completed, stopped, active) tasks).
    for (concurrency, expected, skipped, counts) in [
        (Concurrency::Forbid, vec![20, 140, 260, 380, 500, 620], 5, (5, 0, 1)),
        (Concurrency::Allow, every.clone(), 0, (10, 0, 1)),
        (Concurrency::Replace, every, 0, (0, 10, 1)),
    ] {
        let mut world = World::with_nodes(1);
        let id = create(&mut world, image("done/70s"), CronSpec { concurrency, ..cron("* * * * *") });
        world.run_for(SECOND * 630);
        assert_eq!((runs(&world, &id), state(&world, &id).left_out), (expected, skipped), "{concurrency:?}");
        let tasks = world.tasks(&id);
        let count = |f: fn(&Task) -> bool| tasks.iter().filter(|t| f(t)).count();
        let ended = count(|t| t.status.state == TaskState::Complete);
        let stopped = count(|t| t.desired == TaskState::Shutdown);
        assert_eq!(
            (ended, stopped, count(Task::is_active)),
            counts,
            "{concurrency:?}: stopped tasks stay in the history"
        );
    }
}

// Promise: cron-once
#[test]
fn overlapping_runs_are_limited() {
    let mut world = World::with_nodes(1);
    let spec = CronSpec { concurrency: Concurrency::Allow, ..cron("* * * * *") };
    let id = create(&mut world, image("done/100000s"), spec);
    world.run_for(SECOND * 60 * 40);
    let active = world.tasks(&id).iter().filter(|t| t.is_active()).count();
    assert_eq!(active, limits::CRON_RUNS_MAX);
    assert_eq!(state(&world, &id).left_out, 40 - limits::CRON_RUNS_MAX as u64);
}

// Promise: cron-once
#[test]
fn missed_run_starts_only_within_its_window() {
    // Each case is (window, seconds without a leader, start times, skipped runs). The run is due after 200 s.
    for (window, leaderless, expected, skipped) in [
        (60, 199, vec![200], 0),
        (60, 230, vec![230], 0),
        (60, 260, vec![260], 0),
        (60, 261, vec![], 1),
        (0, 201, vec![], 1),
        (3600, 3700, vec![3700], 0),
        (3600, 3801, vec![], 1),
    ] {
        let mut world = World::with_nodes(1);
        let spec = CronSpec { missed_run_window: Duration::from_secs(window), ..cron("50 13 * * *") };
        let id = create(&mut world, image("done"), spec);
        world.control();
        world.pass(Duration::from_secs(leaderless));
        world.change_leader();
        world.run_for(SECOND * 300);
        assert_eq!((runs(&world, &id), state(&world, &id).left_out), (expected, skipped), "{window} {leaderless}");
    }
    // Many scheduled runs are missed, and only the last one is within the window.
    let mut world = World::with_nodes(1);
    let id = create(&mut world, image("done"), cron("* * * * *"));
    world.control();
    world.pass(SECOND * 86_400 * 400);
    world.change_leader();
    world.run();
    assert_eq!(runs(&world, &id).len(), 1);
}

// Promise: cron-once
#[test]
fn no_duplicate_runs_across_leaders_and_clocks() {
    let mut world = World::with_nodes(2);
    let id = create(&mut world, image("done/2s"), cron("* * * * *"));
    let (mut stale_plan, mut late_proposals) = (None, 0);
    for step in 0..2_000_u64 {
        world.change_leader();
        if step % 7 == 0 {
            stale_plan = Some(world.plan());
        }
        world.control();
        world.agents();
        if let Some(plan) = stale_plan.take_if(|p| step % 7 == 3 && !p.is_empty()) {
            assert!(world.apply(&plan).is_err(), "a former leader's late proposal conflicts");
            late_proposals += 1;
        }
        match step % 100 {
            50 => world.now = Timestamp(world.now.0 - 45_000_000_000),
            99 => world.pass(SECOND * 44),
            _ => world.pass(Duration::from_millis(700)),
        }
    }
    world.control();
    let runs = runs(&world, &id);
    let elapsed = world.now.0 / 1_000_000_000 - BEGIN;
    assert!(late_proposals > 0, "the test made no late proposal");
    // The job runs once per minute, even if the clock is set back and the same minute starts twice.
    let mut minutes: Vec<u64> = runs.iter().map(|at| (at + BEGIN) / 60).collect();
    minutes.dedup();
    assert_eq!(minutes.len(), runs.len(), "no minute has two runs: {runs:?}");
    assert_eq!(state(&world, &id).left_out, 0);
    let expected = (elapsed + BEGIN) / 60 - BEGIN / 60;
    assert_eq!(runs.len() as u64, expected, "{runs:?}");
}

// Promise: cron-once
#[test]
fn update_affects_only_future_runs() {
    let mut world = World::with_nodes(1);
    let id = create(&mut world, image("done/30s"), cron("*/5 * * * *"));
    world.set_image(&id, "done/31s");
    world.run_for(SECOND * 100);
    assert!(world.tasks(&id).is_empty(), "an update does not start a run");
    world.run_for(SECOND * 110);
    let first = world.tasks(&id)[0].clone();
    assert!(first.is_active());
    world.set_image(&id, "done/32s");
    world.run_for(SECOND * 60);
    assert_eq!(world.snapshot().task(&first.id).unwrap().status.state, TaskState::Complete);
    assert_eq!(world.tasks(&id).len(), 1);
    world.run_for(SECOND * 300);
    let images: Vec<_> = world.tasks(&id).iter().map(|t| t.spec.image_reference().to_owned()).collect();
    assert_eq!(images, ["done/31s", "done/32s"]);
    // A forced update runs the job now and does not affect the schedule.
    world.change_service(&id, |s| Arc::make_mut(&mut s.task).force_update += 1);
    world.run();
    assert_eq!(world.tasks(&id).len(), 3);
    world.run_for(SECOND * 60);
    world.settle();
    assert_eq!(runs(&world, &id), [200, 500, 570]);
}

#[test]
fn new_schedule_starts_when_it_is_set() {
    let mut world = World::with_nodes(1);
    let id = create(&mut world, image("done"), CronSpec { missed_run_window: SECOND * 86_400, ..cron("0 0 1 1 *") });
    world.run_for(SECOND * 3600);
    // 13:50 passed before the schedule was set.
    world.change_service(&id, |s| s.cron.as_mut().unwrap().schedule = "50 13,15 * * *".parse().unwrap());
    world.run_for(SECOND * 3600);
    assert!(world.tasks(&id).is_empty());
    world.run_for(SECOND * 3600);
    assert_eq!(runs(&world, &id), [7400]);
    // Without a schedule it is an ordinary job, and every update starts a run.
    world.change_service(&id, |s| s.cron = None);
    world.settle();
    assert_eq!(world.tasks(&id).len(), 2);
    assert_eq!(world.service(&id).progress.cron, None);
}

#[test]
fn history_limit_bounds_kept_runs() {
    for (history, kept) in [(0, 1), (1, 1), (3, 3)] {
        let mut world = World::with_nodes(2);
        let id = create(&mut world, image("done/1s"), CronSpec { history, ..cron("* * * * *") });
        world.run_for(SECOND * 900);
        world.settle();
        assert_eq!(runs(&world, &id).len(), kept, "{history}");
        assert_eq!(state(&world, &id).started, Some(14));
    }
}

#[test]
fn global_job_runs_on_nodes_present_when_due() {
    let mut world = World::with_nodes(3);
    let id = world.create_service_with("sweep", 0, image("done/1s"), |s| {
        s.mode = Mode::GlobalJob;
        s.cron = Some(cron("*/10 * * * *"));
    });
    world.run_for(SECOND * 210);
    assert_eq!(world.tasks(&id).len(), 3);
    let late = world.add_node();
    world.run_for(SECOND * 20);
    assert_eq!(world.tasks(&id).len(), 4, "a node that joins within the window gets a task");
    world.run_for(SECOND * 60);
    world.add_node();
    let first = world.node_ids()[0].clone();
    world.set_availability(&first, Availability::Drain);
    world.run_for(SECOND * 60);
    world.settle();
    assert_eq!(world.tasks(&id).len(), 4, "a node that joins later waits for the next run");
    world.node_down(&late);
    world.run_for(SECOND * 500);
    world.settle();
    let of = |run| world.tasks(&id).iter().filter(|t| t.job_iteration == Some(run)).count();
    assert_eq!((of(0), of(1)), (4, 3));
}

#[test]
fn new_constraint_does_not_evict_current_run() {
    let mut world = World::with_nodes(1);
    let id = create(&mut world, image("done/50s"), cron("* * * * *"));
    world.run_for(SECOND * 25);
    let running = world.running(&id);
    assert_eq!(running.len(), 1);
    let placement = Placement { constraints: vec!["node.labels.disk==ssd".parse().unwrap()], ..Placement::default() };
    world.change_service(&id, |s| Arc::make_mut(&mut s.task).placement = Some(placement));
    world.run();
    let node = world.node_ids().remove(0);
    world.change_node(&node, |n| _ = n.spec.labels.insert("rack".into(), "7".into()));
    world.run();
    assert_eq!(world.active(&id), running);
}
