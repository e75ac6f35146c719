//! Tests that a move or a restore checks its target first, and goes back if the tasks do not run there.

use crate::volume_operations::{MINUTE, assert_failed, back_up, database, move_to, restore};
use crate::volume_operations_swarm::{Swarm, name, node};
use diagnostics::why::explain_service;
use features::volume_operations::*;
use model::OperationOutcome::Succeeded;
use model::OperationPhase::{CleaningUp, Copying};
use model::*;
use std::sync::Arc;
use store::Transaction;
use tokio::time::sleep;

/// Waits until a return has had time to finish, and returns the error of the operation `id`.
async fn error_of(swarm: &Swarm, id: &VolumeOperationId) -> String {
    swarm.finish(id).await;
    sleep(MINUTE).await;
    swarm.snapshot().volume_operation(id).unwrap().error().expect("the operation failed").to_owned()
}

fn why(swarm: &Swarm) -> String {
    explain_service(&swarm.snapshot(), &swarm.service("db"), swarm.now()).lines.join("\n")
}

#[tokio::test(start_paused = true)]
async fn obstacle_on_the_target_fails_a_move_or_restore_before_a_task_stops() {
    let swarm = database(&[]).await;
    swarm.state().obstacles.insert(node("b"), "service db: no such device".into());
    swarm.finish(&back_up(&swarm).await).await;
    assert_failed(&swarm.finish(&move_to(&swarm, "b").await).await, "node b cannot run service db: no such device");
    assert_failed(&swarm.finish(&restore(&swarm, Some(node("b"))).await).await, "no such device");
    assert!(swarm.operations()[1..].iter().all(|operation| operation.stopped_at.is_none()));

    let anywhere = swarm.begin(|s, id, now| start_move(s, &name("rows"), None, None, id, now)).await;
    assert_eq!(swarm.finish(&anywhere).await, Succeeded);
    swarm.assert_intact("db", "rows", &node("c"));
}

#[tokio::test(start_paused = true)]
async fn task_that_started_while_the_clock_was_ahead_delays_no_move() {
    let swarm = database(&[]).await;
    let id = move_to(&swarm, "b").await;
    swarm.reach(&id, CleaningUp).await;
    while swarm.running_on("db") != Some(node("b")) {
        sleep(MINUTE / 600).await;
    }
    let (state, start) = (swarm.snapshot(), swarm.now());
    assert!(state.volume_operation(&id).unwrap().awaits_tasks());
    let mut task = Task::clone(state.tasks().find(|task| task.should_run()).unwrap());
    task.status.message = "started".into();
    swarm.commit(Transaction::new(start.plus(60 * MINUTE)).update(task).clone()).await;
    assert_eq!(swarm.finish(&id).await, Succeeded);
    assert!(swarm.now().since(start) < MINUTE);
}

#[tokio::test(start_paused = true)]
async fn move_goes_back_with_the_writes_of_the_failed_tasks_whatever_the_restart_policy() {
    for condition in [RestartCondition::Any, RestartCondition::None] {
        let mut swarm = database(&[]).await;
        let mut service = swarm.service("db");
        Arc::make_mut(&mut service.spec.task).restart =
            Some(RestartPolicy { condition: Some(condition), ..RestartPolicy::default() });
        service.spec_version += 1;
        swarm.update(service).await;
        sleep(MINUTE).await;
        swarm.state().crashing.push(node("b"));
        let id = move_to(&swarm, "b").await;
        assert!(swarm.reach(&id, CleaningUp).await.awaits_tasks());
        swarm.change_leader();
        let error = error_of(&swarm, &id).await;
        assert!(error.contains("do not run on node b (service db") && error.contains("go back to node a"), "{error}");
        swarm.assert_intact("db", "rows", &node("a"));
        assert_eq!(swarm.operations().len(), 2, "{condition:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn drain_goes_back_and_tries_each_node_only_once() {
    let swarm = database(&[]).await;
    swarm.state().crashing.extend([node("b"), node("c")]);
    swarm.change_node("a", |node| node.spec.availability = Availability::Drain).await;
    sleep(30 * MINUTE).await;
    let targets: Vec<_> = swarm.operations().iter().filter_map(|operation| operation.target.clone()).collect();
    assert_eq!(targets, ["b", "a", "c", "a"].map(node));
    swarm.assert_intact("db", "rows", &node("a"));
    assert!(why(&swarm).contains("the drain does not try that node again"), "{}", why(&swarm));
}

#[tokio::test(start_paused = true)]
async fn restore_on_another_node_is_undone_if_the_task_fails_there() {
    let swarm = database(&[]).await;
    swarm.finish(&back_up(&swarm).await).await;
    swarm.state().crashing.push(node("b"));
    let id = restore(&swarm, Some(node("b"))).await;
    swarm.reach(&id, CleaningUp).await;
    let before = swarm.state().data[&(node("a"), name("rows"))];
    assert!(error_of(&swarm, &id).await.contains("go back to node a with the data from before the restore"));
    assert_eq!(swarm.running_on("db"), Some(node("a")));
    assert!(swarm.state().data[&(node("a"), name("rows"))] > before);
    assert_eq!(swarm.volume("rows").replaced, []);
}

#[tokio::test(start_paused = true)]
async fn volume_stays_on_the_target_if_the_source_is_lost_or_the_wait_is_canceled() {
    for is_canceled in [false, true] {
        let swarm = database(&[]).await;
        swarm.state().crashing.push(node("b"));
        let id = move_to(&swarm, "b").await;
        swarm.reach(&id, CleaningUp).await;
        assert!(swarm.plan(|s, id, now| start_backup(s, &name("rows"), id, now)).is_err());
        if is_canceled {
            swarm.commit(cancel(&swarm.snapshot(), &id, swarm.now()).unwrap()).await;
            swarm.finish(&id).await;
        } else {
            swarm.set_state("a", NodeState::Down).await;
            assert!(error_of(&swarm, &id).await.contains("cannot go back to node a"));
            assert!(why(&swarm).contains("the data stays on node b"), "{}", why(&swarm));
        }
        assert_eq!(swarm.operations().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn move_leaves_room_for_the_data_that_another_move_has_yet_to_copy() {
    let swarm = database(&[]).await;
    assert_eq!(swarm.create("search", &["index"], &[]).await, node("b"));
    let size = |bytes, files| VolumeUsage { bytes, files, ..VolumeUsage::default() };
    swarm.state().sizes.extend([((node("a"), name("rows")), size(900, 9)), ((node("b"), name("index")), size(50, 5))]);
    swarm.state().delays.insert("receive", MINUTE);
    let first = move_to(&swarm, "c").await;
    let staging = swarm.reach(&first, Copying).await.volumes[&name("rows")].staging.clone().unwrap();
    swarm.state().sizes.insert((node("c"), staging.name), size(200, 2));
    let second = swarm.begin(|s, id, now| start_move(s, &name("index"), Some(&node("c")), None, id, now)).await;
    swarm.reach(&second, Copying).await;
    let state = swarm.state();
    assert_eq!((state.required_bytes, state.required_files), (size(750, 12).disk_bytes(), 12));
}

#[tokio::test(start_paused = true)]
async fn tasks_on_a_lost_node_do_not_block_a_restore() {
    let swarm = database(&[]).await;
    swarm.finish(&back_up(&swarm).await).await;
    let mut job = testing::service("dump");
    job.spec.task = swarm.service("db").spec.task;
    job.spec.mode = Mode::ReplicatedJob { max_concurrent: 1, total_completions: 1 };
    job.progress.job = Some(JobRun { iteration: 0, last_execution: swarm.now() });
    swarm.commit(Transaction::new(swarm.now()).create(job).clone()).await;
    sleep(MINUTE / 6).await;
    swarm.set_state("a", NodeState::Down).await;
    assert_eq!(swarm.finish(&restore(&swarm, Some(node("b"))).await).await, Succeeded);
    let snapshot = swarm.snapshot();
    assert_eq!(snapshot.tasks_on_node(&node("a")).filter(|task| task.status.state == TaskState::Running).count(), 2);
    assert_eq!(swarm.running_on("db"), Some(node("b")));
}

#[tokio::test(start_paused = true)]
async fn listed_time_restores_the_backup_of_another_swarm() {
    let swarm = database(&[]).await;
    swarm.finish(&back_up(&swarm).await).await;
    let listed = BackupInfo {
        id: "listed".into(),
        time: swarm.now(),
        swarm: "other".into(),
        bytes: None,
        files: 0,
        is_on_own_disk: false,
    };
    swarm.state().backups.push((name("rows"), listed.clone(), 1000));
    let id = swarm.begin(|s, id, now| start_restore(s, &name("rows"), Some(listed.time), None, id, now)).await;
    assert_eq!(swarm.finish(&id).await, Succeeded);
    assert!(swarm.state().data[&(node("a"), name("rows"))] >= 1000);
}
