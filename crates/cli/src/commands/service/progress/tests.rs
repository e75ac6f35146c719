//! Tests of the progress output for services that do and do not converge.

use super::*;
use serde_json::{Value, json};

fn service(mode: Value, more: Value) -> Service {
    let mut service = json!({"ID": "svc", "CreatedAt": "2026-01-01T00:00:00Z", "UpdatedAt": "2026-01-01T00:00:00Z", "Spec": {"Mode": mode}});
    service.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    serde_json::from_value(service).unwrap()
}

fn replicated(replicas: u64, status: Value) -> Service {
    service(json!({"Replicated": {"Replicas": replicas}}), json!({"UpdateStatus": status}))
}

fn on(node: &str, slot: u64, state: &str, error: &str) -> Task {
    serde_json::from_value(json!({"ID": format!("t{slot}"), "Slot": slot, "NodeID": node, "DesiredState": "running",
        "Status": {"State": state, "Err": error}}))
    .unwrap()
}

fn task(slot: u64, state: &str, error: &str) -> Task {
    on("n", slot, state, error)
}

fn of_job(iteration: u64, node: &str, slot: u64, state: &str) -> Task {
    serde_json::from_value(
        json!({"ID": format!("t{slot}{state}"), "Slot": slot, "NodeID": node, "DesiredState": "complete",
        "JobIteration": {"Index": iteration}, "Status": {"State": state}}),
    )
    .unwrap()
}

fn nodes() -> Vec<Node> {
    let node = |id: &str, state: &str| json!({"ID": id, "Status": {"State": state}});
    serde_json::from_value(json!([node("n", "ready"), node("m", "ready"), node("gone", "down")])).unwrap()
}

/// Feeds `polls` to a watcher, one per simulated second. Returns the text that would be printed without a TTY, and the
/// last outcome.
fn replay(polls: &[(Service, Vec<Task>)]) -> (String, Outcome) {
    let (mut watcher, mut painter) = (ProgressWatcher::default(), Painter::new(false));
    let (mut text, mut outcome) = (String::new(), Outcome::InProgress);
    for (second, (service, tasks)) in polls.iter().enumerate() {
        outcome = watcher.observe(service, tasks, &nodes(), Duration::from_secs(second as u64));
        text += &painter.paint(&mut watcher.lines);
    }
    (text, outcome)
}

#[test]
fn convergence_is_printed_line_by_line() {
    let up = || (replicated(2, json!(null)), vec![task(1, "running", ""), task(2, "running", "")]);
    let mut polls = vec![
        (replicated(2, json!(null)), vec![]),
        (replicated(2, json!(null)), vec![task(1, "preparing", ""), task(2, "running", "")]),
    ];
    polls.extend((0..6).map(|_| up()));
    let want = "overall progress: 0 out of 2 tasks\n\
        overall progress: 1 out of 2 tasks\n1/2: preparing\n2/2: running\n\
        overall progress: 2 out of 2 tasks\n1/2: running\nverify: Waiting 5 seconds to verify that tasks are stable...\n\
        verify: Waiting 4 seconds to verify that tasks are stable...\n\
        verify: Waiting 3 seconds to verify that tasks are stable...\n\
        verify: Waiting 2 seconds to verify that tasks are stable...\n\
        verify: Waiting 1 seconds to verify that tasks are stable...\n\
        verify: Service svc converged\n";
    assert_eq!(replay(&polls), (want.to_owned(), Outcome::Converged));
}

#[test]
fn task_failure_interrupts_verification() {
    let polls = [
        (replicated(1, json!(null)), vec![task(1, "running", "")]),
        (replicated(1, json!(null)), vec![task(1, "pending", "no suitable node (insufficient resources on 3 nodes)")]),
    ];
    let (text, outcome) = replay(&polls);
    assert!(
        text.ends_with("1/1: no suitable node (insufficient resources on 3 nodes)\nverify: Detected task failure\n"),
        "{text}"
    );
    assert_eq!(outcome, Outcome::InProgress);
}

#[test]
fn update_status_determines_outcome() {
    for (state, message, want) in [
        (
            "paused",
            "update paused due to failure",
            Outcome::Failed("service update paused: update paused due to failure".to_owned()),
        ),
        ("rollback_paused", "x", Outcome::Failed("service rollback paused: x".to_owned())),
        ("completed", "update completed", Outcome::Converged),
        ("updating", "update in progress", Outcome::InProgress),
    ] {
        let status = replicated(1, json!({"State": state, "Message": message}));
        assert_eq!(replay(&[(status, vec![])]).1, want, "{state}");
    }
}

#[test]
fn canary_phase_determines_outcome() {
    let poll = |state: &str, field: &str, value: &str| {
        (replicated(1, json!({"State": state, "Message": "x", field: value})), vec![task(1, "running", "")])
    };
    let waiting = poll("updating", "CanaryPhase", "waiting");
    assert!(matches!(replay(&[waiting.clone(), poll("paused", "CanaryPhase", "paused")]).1, Outcome::Failed(_)));
    let (text, outcome) = replay(&vec![waiting; 10]);
    assert!(text.contains("swarmlite service promote"), "{text}");
    assert_eq!(outcome, Outcome::Converged);

    // The update has not converged while the comparison is in progress. This holds even if all new tasks are running,
    // as in a blue-green deployment.
    let mut polls = vec![poll("updating", "CanaryPhase", "analyzing"); 10];
    assert_eq!(replay(&polls).1, Outcome::InProgress);
    polls.push(poll("rollback_completed", "CanaryFailure", "too slow"));
    assert!(matches!(replay(&polls).1, Outcome::Failed(reason) if reason.ends_with("too slow")));
}

#[test]
fn update_that_completes_between_two_polls_shows_its_result() {
    let poll = |update: &str, state: &str| (replicated(1, json!({"State": update})), vec![task(1, state, "")]);
    for (state, end) in [("running", "1/1: running\nverify: Service svc converged\n"), ("pending", "1/1: pending\n")] {
        let (text, outcome) = replay(&[poll("updating", "starting"), poll("completed", state)]);
        assert!(text.ends_with(end), "{text}");
        assert_eq!(outcome, Outcome::Converged);
    }
}

#[test]
fn deploy_waits_for_tasks_after_update() {
    let completed = replicated(1, json!({"State": "completed", "Message": "update completed"}));
    for (state, want) in [("pending", Outcome::InProgress), ("running", Outcome::Converged)] {
        let mut watcher = ProgressWatcher { require_all_running: true, ..ProgressWatcher::default() };
        assert_eq!(watcher.observe(&completed, &[task(1, state, "")], &nodes(), Duration::ZERO), want, "{state}");
    }
}

#[test]
fn partial_update_does_not_blame_restart_policy() {
    let message = "update completed, but for 1 task the replacement failed and the old task is still running";
    let service = replicated(1, json!({"State": "completed", "Message": message, "OldTasksKept": true}));
    let error = permanent_failure_message(&service, &task(1, "failed", "no such file"));
    assert!(error.ends_with(&format!("ended (failed: no such file); {message}")), "{error}");
}

#[test]
fn rollback_is_reported() {
    let back = |state: &str| replicated(1, json!({"State": state, "Message": format!("{state} it is")}));
    let mut polls = vec![
        (replicated(1, json!({"State": "updating"})), vec![task(1, "failed", "task: non-zero exit (1)")]),
        (back("rollback_started"), vec![task(1, "ready", "")]),
    ];
    polls.extend((0..7).map(|_| (back("rollback_completed"), vec![task(1, "running", "")])));
    let (text, outcome) = replay(&polls);
    let want = "overall progress: 0 out of 1 tasks\n1/1: task: non-zero exit (1)\n\
        overall progress: rolling back update: 0 out of 1 tasks\n1/1: ready\nrollback: rollback_started it is\n\
        overall progress: rolling back update: 1 out of 1 tasks\n1/1: running\nverify: Waiting 5 seconds";
    assert!(text.starts_with(want), "{text}");
    assert!(
        text.ends_with("verify: Service svc converged\n") || text.contains("rollback: rollback_completed it is\n"),
        "{text}"
    );
    assert_eq!(outcome, Outcome::Converged);
}

#[test]
fn zero_replicas_converge() {
    let polls: Vec<_> = (0..7).map(|_| (replicated(0, json!(null)), vec![])).collect();
    assert_eq!(replay(&polls).1, Outcome::Converged);
}

#[test]
fn global_service_shows_one_line_per_live_node() {
    let global = || service(json!({"Global": {}}), json!({}));
    let mut polls = vec![
        (global(), vec![]),
        (global(), vec![on("n", 0, "running", ""), on("m", 0, "starting", ""), on("gone", 0, "running", "")]),
    ];
    polls.extend((0..6).map(|_| (global(), vec![on("n", 0, "running", ""), on("m", 0, "running", "")])));
    let (text, outcome) = replay(&polls);
    let want = "overall progress: waiting for new tasks\n\
        overall progress: 1 out of 2 tasks\nm: starting\nn: running\n\
        overall progress: 2 out of 2 tasks\nm: running\nverify: Waiting 5 seconds to verify that tasks are stable...\n";
    assert!(text.starts_with(want), "{text}");
    assert_eq!(outcome, Outcome::Converged);
}

// Promise: cli-hopeless
#[test]
fn global_service_without_eligible_nodes_converges() {
    let nowhere: Diagnosis =
        serde_json::from_value(json!({"Exclusions": {"Message": "left out: m: drained"}})).unwrap();
    for mode in [json!({"Global": {}}), json!({"GlobalJob": {}})] {
        let (service, mut watcher) = (service(mode, json!({})), ProgressWatcher::default());
        let mut poll = |tasks: &[Task], millis: u64| {
            let outcome = watcher.observe(&service, tasks, &nodes(), Duration::from_millis(millis));
            assert_eq!(outcome, Outcome::InProgress);
            watcher.is_stuck()
        };
        assert_eq!([poll(&[], 0), poll(&[], 900), poll(&[], 1000)], [false, false, true]);
        assert_eq!(watcher.apply_explanation(None), Outcome::InProgress);
        assert_eq!(watcher.apply_explanation(Some(&nowhere)), Outcome::Converged);
        let text = Painter::new(false).paint(&mut watcher.lines);
        assert!(text.ends_with("no eligible nodes; left out: m: drained\n"), "{text}");
    }
}

#[test]
fn replicated_job_completes_with_last_task() {
    let job = || {
        let mode = json!({"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 3}});
        service(mode, json!({"JobStatus": {"JobIteration": {"Index": 7}, "LastExecution": "2026-01-01T00:00:00Z"}}))
    };
    let polls = [
        (job(), vec![of_job(6, "n", 0, "complete")]),
        (job(), vec![of_job(7, "n", 0, "running"), of_job(7, "n", 1, "failed"), of_job(7, "n", 1, "preparing")]),
        (job(), vec![of_job(7, "n", 0, "complete"), of_job(7, "n", 1, "complete"), of_job(7, "n", 2, "running")]),
        (job(), (0..3).map(|slot| of_job(7, "n", slot, "complete")).collect()),
    ];
    let want = "job progress: 0 out of 3 complete\nactive tasks: 0 out of 2 tasks\n\
        active tasks: 2 out of 2 tasks\n1/3: running\n2/3: preparing\n\
        job progress: 2 out of 3 complete\nactive tasks: 1 out of 1 tasks\n1/3: complete\n2/3: complete\n3/3: running\n\
        job progress: 3 out of 3 complete\nactive tasks: 0 out of 0 tasks\n3/3: complete\njob complete\n";
    assert_eq!(replay(&polls), (want.to_owned(), Outcome::Converged));
}

#[test]
fn global_job_waits_only_for_initial_nodes() {
    let job = || service(json!({"GlobalJob": {}}), json!({"JobStatus": {"JobIteration": {"Index": 1}}}));
    let polls = [
        (job(), vec![]),
        (job(), vec![of_job(1, "n", 0, "running"), of_job(1, "m", 0, "complete")]),
        (job(), vec![of_job(1, "n", 0, "complete"), of_job(1, "m", 0, "complete"), of_job(1, "later", 0, "running")]),
    ];
    let want = "job progress: waiting for tasks\n\
        job progress: 1 out of 2 complete\nm: complete\nn: running\n\
        job progress: 2 out of 2 complete\nn: complete\njob complete\n";
    assert_eq!(replay(&polls), (want.to_owned(), Outcome::Converged));
}

/// Returns a task with the given observed and desired states.
fn ended(slot: u64, state: &str, desired: &str) -> Task {
    let mut task = task(slot, state, if state == "failed" { "task: non-zero exit (1)" } else { "" });
    task.desired_state = desired.to_owned();
    task
}

// Promise: cli-hopeless
#[test]
fn wait_ends_when_tasks_are_not_restarted() {
    let repeat = |service: &Service, tasks: &[Task]| replay(&[(); 3].map(|()| (service.clone(), tasks.to_vec())));
    let service = replicated(2, json!(null));
    let (text, outcome) = repeat(&service, &[ended(1, "complete", "shutdown"), ended(2, "complete", "shutdown")]);
    assert!(text.ends_with("all tasks completed successfully\n") && !text.contains("verify"), "{text}");
    assert_eq!(outcome, Outcome::Converged);
    let message = "service  cannot converge: task t2 ended (failed: task: non-zero exit (1)), and the restart policy does not allow a replacement";
    let failed = Outcome::Failed(message.to_owned());
    let tasks = [ended(1, "running", "running"), ended(2, "failed", "shutdown")];
    assert_eq!(repeat(&service, &tasks).1, failed);
    // While an update is in progress, its failure action decides whether to continue, pause or roll back.
    assert_eq!(repeat(&replicated(2, json!({"State": "updating"})), &tasks).1, Outcome::InProgress);
    assert_eq!(repeat(&replicated(2, json!({"State": "completed"})), &tasks).1, failed);
    // A task that is about to be restarted, or has only just ended, has not failed permanently.
    for more in [ended(2, "ready", "ready"), ended(2, "failed", "running")] {
        let tasks = [ended(1, "running", "running"), ended(2, "failed", "shutdown"), more];
        assert_eq!(repeat(&service, &tasks).1, Outcome::InProgress);
    }
    // One completed task and one running task count as converged.
    let polls =
        [(); 7].map(|()| (service.clone(), vec![ended(1, "running", "running"), ended(2, "complete", "shutdown")]));
    assert_eq!(replay(&polls).1, Outcome::Converged);
}

// Promise: cli-hopeless
#[test]
fn wait_ends_when_job_fails_permanently() {
    for mode in [json!({"ReplicatedJob": {"TotalCompletions": 2}}), json!({"GlobalJob": {}})] {
        let job = service(mode, json!({"JobStatus": {"JobIteration": {"Index": 1}}}));
        let mut failed = of_job(1, "n", 0, "failed");
        let polls = |failed: &Task| [(); 3].map(|()| (job.clone(), vec![failed.clone(), of_job(1, "m", 1, "running")]));
        assert_eq!(replay(&polls(&failed)).1, Outcome::InProgress);
        failed.desired_state = "shutdown".to_owned();
        assert!(matches!(replay(&polls(&failed)).1, Outcome::Failed(_)));
        failed.job_iteration = None;
        assert_eq!(replay(&polls(&failed)).1, Outcome::InProgress, "the task belongs to another iteration");
    }
}

#[test]
fn scheduled_job_is_awaited_only_when_forced() {
    let mut job = service(json!({"ReplicatedJob": {}}), json!({}));
    job.spec.labels.insert("swarmlite.cron.schedule".to_owned(), "0 3 * * *".to_owned());
    let mut forced = ProgressWatcher { runs_now: true, ..ProgressWatcher::default() };
    assert_eq!(forced.observe(&job, &[], &nodes(), Duration::ZERO), Outcome::InProgress);
    let not_now = "schedule: \"0 3 * * *\" (UTC); the job will run at the next scheduled time\n";
    assert_eq!(replay(&[(job, vec![])]), (not_now.to_owned(), Outcome::Converged));
}

#[test]
fn explanation_is_shown_only_while_stalled() {
    let mut watcher = ProgressWatcher { columns: Some(20), ..ProgressWatcher::default() };
    let mut painter = Painter::new(true);
    let poll = |watcher: &mut ProgressWatcher, state: &str, second: u64| {
        let now = Duration::from_secs(second);
        watcher.observe(&replicated(1, json!(null)), &[task(1, state, "")], &nodes(), now);
        watcher.is_stuck()
    };
    assert_eq!([poll(&mut watcher, "pending", 0), poll(&mut watcher, "pending", 1)], [false, false]);
    assert!(poll(&mut watcher, "pending", 2));
    watcher.explain(Some("no node has 1 GiB\nto spare".to_owned()));
    assert!(painter.paint(&mut watcher.lines).contains("why: no node has 1…\n"));
    watcher.columns = None;
    watcher.explain(Some("no node has 1 GiB\nto spare".to_owned()));
    assert!(painter.paint(&mut watcher.lines).contains("why: no node has 1 GiB to spare\n"));
    // Showing the explanation does not count as progress.
    assert!(poll(&mut watcher, "pending", 3));
    assert!(!poll(&mut watcher, "running", 4));
    let text = painter.paint(&mut watcher.lines);
    assert!(!text.contains("why") && text.contains("1/1: running") && text.ends_with("\x1b[J"), "{text}");
}

#[test]
fn running_job_is_not_stalled() {
    let job = service(json!({"ReplicatedJob": {}}), json!({"JobStatus": {"JobIteration": {"Index": 1}}}));
    for (state, stuck) in [("running", false), ("pending", true)] {
        let mut watcher = ProgressWatcher::default();
        for second in [0, 9] {
            watcher.observe(&job, &[of_job(1, "n", 0, state)], &nodes(), Duration::from_secs(second));
        }
        assert_eq!(watcher.is_stuck(), stuck, "{state}");
    }
}

#[test]
fn terminal_output_is_redrawn_in_place() {
    let (mut watcher, mut painter) = (ProgressWatcher::default(), Painter::new(true));
    watcher.observe(&replicated(1, json!(null)), &[task(1, "ready", "")], &nodes(), Duration::ZERO);
    let first = painter.paint(&mut watcher.lines);
    assert!(first.contains("1/1: ready     [======================================>           ]\n"), "{first}");
    watcher.observe(&replicated(1, json!(null)), &[task(1, "running", "")], &nodes(), Duration::from_secs(1));
    let second = painter.paint(&mut watcher.lines);
    assert!(second.starts_with("\x1b[2A") && second.contains(&"=".repeat(50)), "{second}");
}

#[test]
fn global_service_does_not_wait_for_a_node_that_it_has_left() {
    for (status, expected) in [(json!(null), Outcome::Converged), (json!({"State": "updating"}), Outcome::InProgress)] {
        let global = service(json!({"Global": {}}), json!({"UpdateStatus": status}));
        let tasks = vec![on("m", 0, "running", ""), ended(0, "shutdown", "shutdown")];
        let (text, outcome) = replay(&vec![(global, tasks); 6]);
        assert_eq!(outcome, expected, "{text}");
    }
}
