//! Tests of managers that cannot heal when files are missing, damaged or restored. The simulation covers healing.
#![allow(clippy::disallowed_methods)] // changes real files

use crate::support::{Host, all_ready, cluster, create, running, service, state, until, until_running};
use api::{InitOptions, Swarm as _};
use control::outdated_state;
use engine::ContainerPhase;
use engine::embedded::EngineCall;
use model::{
    Availability, ContainerSpec, Mount, Node, NodeId, NodeState, OnNodeLoss, Role, TaskSpec, Timestamp, testing,
};
use seams::Clock as _;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use store::Transaction;

pub(crate) type Files = BTreeMap<PathBuf, Vec<u8>>;

pub(crate) fn read_files(dir: &Path) -> Files {
    let mut files = Files::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        match entry.path().is_dir() {
            true => files.extend(read_files(&entry.path()).into_iter().map(|(path, bytes)| (name.join(path), bytes))),
            false => drop(files.insert(name, fs::read(entry.path()).unwrap())),
        }
    }
    files
}

pub(crate) fn write_files(dir: &Path, files: &Files) {
    fs::remove_dir_all(dir).unwrap();
    for (path, bytes) in files {
        fs::create_dir_all(dir.join(path).parent().unwrap()).unwrap();
        fs::write(dir.join(path), bytes).unwrap();
    }
}

fn now(host: &Host) -> Timestamp {
    Timestamp::from_unix(host.clock.unix_now())
}

/// Writes entries of about 1 MB that leave the state small.
async fn churn(host: &Host, entries: usize) {
    for _ in 0..entries {
        let mut large = service("large", 0);
        large.spec.labels.insert("ballast".into(), "x".repeat(1_000_000));
        let mut tx = Transaction::new(now(host));
        tx.changes = vec![store::Change::Put(large.clone().into()), store::Change::Remove(large.id.into())];
        host.store().propose(tx).await.unwrap();
    }
}

// Promise: disk-last-copy
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn refused_start_changes_no_file() {
    let mut host = cluster(1, 0).await.remove(0);
    let web = create(&host, "web", 0).await;
    host.halt().await;
    let intact = read_files(host.dir.path());
    let without = |names: &[&str]| {
        intact.clone().into_iter().filter(|(path, _)| !names.iter().any(|name| path.starts_with(name))).collect()
    };
    let mut damaged = intact.clone();
    damaged.get_mut(Path::new("raft/log/log/db")).unwrap()[1500] ^= 4;
    for files in [
        without(&["node.json"]),
        without(&["node.json", "data-keys"]),
        without(&["raft"]),
        without(&["raft/log/log"]),
        damaged,
    ] {
        write_files(host.dir.path(), &files);
        let error = host.try_boot().await.expect_err("the start is refused");
        assert!(read_files(host.dir.path()) == files, "a file has changed after: {error}");
    }
    write_files(host.dir.path(), &intact);
    host.boot().await;
    assert!(state(&host).await.service(&web).is_some());
    host.halt().await;
}

// Promise: disk-last-copy, disk-size
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_entries_are_compacted_and_a_damaged_snapshot_is_replaced() {
    let mut host = cluster(1, 0).await.remove(0);
    let web = create(&host, "web", 0).await;
    churn(&host, 18).await;
    until("a purge", async || host.node().watch_manager()?.raft.borrow().purged).await;
    for file in fs::read_dir(host.dir.path().join("raft/snapshots")).unwrap() {
        fs::write(file.unwrap().path(), "damaged").unwrap();
    }
    host.halt().await;
    host.boot().await;
    assert!(state(&host).await.service(&web).is_some());
    host.halt().await;
}

// Promise: disk-back-in-time
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_manager_waits_and_keeps_a_moved_volume() {
    let mut hosts = cluster(1, 1).await;
    let ids = [hosts[0].id(), hosts[1].id()];
    let (volume, mut db) = ("data".parse().unwrap(), service("db", 1));
    let mounts = vec![Mount { source: "data".into(), target: "/data".into(), ..Mount::default() }];
    let container = ContainerSpec { image: "db:1".into(), mounts, ..Default::default() };
    db.spec.task = Arc::new(TaskSpec { runtime: container.into(), ..Default::default() });
    let mut tx = Transaction::new(now(&hosts[0]));
    tx.create(db.clone());
    hosts[0].store().propose(tx).await.unwrap();
    until("the volume's record", async || state(&hosts[0]).await.volume(&volume).map(drop)).await;
    let move_to = async |manager: &Host, to: usize| {
        if until_running(manager, &db.id, 1).await[0].1 != ids[to] {
            let id: model::VolumeOperationId = testing::id(to as u64 + 1);
            let started = features::volume_operations::start_move(
                &state(manager).await,
                &volume,
                Some(&ids[to]),
                None,
                id.clone(),
                now(manager),
            );
            manager.store().propose(started.unwrap().transaction).await.unwrap();
            until("the move", async || {
                (state(manager).await.volume_operation(&id)?.phase == model::OperationPhase::Finished).then_some(())
            })
            .await;
        }
        assert_eq!(until_running(manager, &db.id, 1).await[0].1, ids[to]);
    };
    move_to(&hosts[0], 0).await;
    hosts[0].halt().await;
    let old = read_files(hosts[0].dir.path());
    hosts[0].boot().await;
    until("the worker's session", async || hosts[1].node().watch_session()?.borrow().connected.then_some(())).await;
    move_to(&hosts[0], 1).await;
    let (newest, containers) = (state(&hosts[0]).await.index(), hosts[1].engine.containers());
    hosts[1].halt().await;
    hosts[0].halt().await;

    write_files(hosts[0].dir.path(), &old);
    hosts[0].boot().await;
    // The worker returns only after the log has passed its index and its term again.
    while hosts[0].store().propose(Transaction::new(now(&hosts[0]))).await.unwrap() <= newest {}
    hosts[1].boot().await;
    let is_listed = |lines: &Vec<String>| lines.iter().any(|line| line.contains("volume data has moved here"));
    until("the list", async || Some(outdated_state::describe(&state(&hosts[0]).await)).filter(is_listed)).await;
    let paused = state(&hosts[0]).await;
    assert!(outdated_state::is_paused(&paused));
    assert_eq!(paused.node(&ids[1]).unwrap().status.state, NodeState::Disconnected);
    assert_eq!(hosts[1].engine.containers(), containers);

    hosts[0].node().init(force()).await.unwrap();
    all_ready(&hosts[0], 2).await;
    until("the task at its data", async || {
        (running(&state(&hosts[0]).await, &db.id).first()?.1 == ids[1]).then_some(())
    })
    .await;
    assert_eq!(state(&hosts[0]).await.volume(&volume).unwrap().replaced.last().unwrap().node, ids[0]);
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: disk-last-copy
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_cluster_is_forced_only_from_an_intact_manager() {
    let mut hosts = cluster(3, 0).await;
    until_voters(&hosts, 3).await;
    let web = create(&hosts[0], "web", 0).await;
    hosts[2].halt().await;
    hosts[1].halt().await;
    fs::remove_dir_all(hosts[1].dir.path().join("raft/log")).unwrap();
    hosts[1].boot().await;
    let error = hosts[1].node().init(force()).await.unwrap_err().to_string();
    assert!(error.contains(&format!("run the command on the manager at {}", hosts[0].ip)), "{error}");
    hosts[0].node().init(force()).await.unwrap();
    until("a worker", async || (hosts[1].node().local().state == api::LocalState::Worker).then_some(())).await;
    assert!(state(&hosts[0]).await.service(&web).is_some());
    for host in &mut hosts[..2] {
        host.halt().await;
    }
}

fn force() -> InitOptions {
    InitOptions { force_new_cluster: true, ..Default::default() }
}

/// Waits until every host is one of `count` voters.
async fn until_voters(hosts: &[Host], count: usize) {
    for host in hosts {
        let votes = |view: &raft::RaftView| view.voters.len() == count && view.voters.contains(&view.raft_id);
        until("the voters", async || votes(&host.node().watch_manager()?.raft.borrow()).then_some(())).await;
    }
}

// Promise: history-regroup
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn intact_one_of_two_managers_heals_the_other() {
    let mut hosts = cluster(2, 0).await;
    until_voters(&hosts, 2).await;
    let web = create(&hosts[0], "web", 0).await;
    hosts[1].halt().await;
    fs::remove_dir_all(hosts[1].dir.path().join("raft/log")).unwrap();
    hosts[1].boot().await;
    until_voters(&hosts[1..], 2).await;
    assert!(state(&hosts[1]).await.service(&web).is_some());
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: history-one-writer
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn former_managers_that_were_removed_stop_and_leave_the_swarm_alone() {
    let mut hosts = cluster(3, 0).await;
    until_voters(&hosts, 3).await;
    let former = [hosts[1].id(), hosts[2].id()];
    hosts[1].halt().await;
    hosts[2].halt().await;
    hosts[0].node().init(force()).await.unwrap();
    until("the removals", async || {
        let (state, mut tx) = (state(&hosts[0]).await, Transaction::new(now(&hosts[0])));
        let mut cluster = model::Cluster::clone(state.cluster()?);
        for id in &former {
            tx.remove(id, state.node(id)?.meta.version);
            cluster.removed_nodes.insert(id.clone(), Timestamp(u64::MAX));
        }
        tx.update(cluster);
        hosts[0].store().propose(tx).await.ok()
    })
    .await;
    hosts[1].boot().await;
    hosts[2].boot().await;
    let is_revoked =
        |host: &Host| matches!(host.node().local().state, api::LocalState::Error(text) if text.contains("or removed"));
    until("the end of the old quorum", async || hosts[1..].iter().any(is_revoked).then_some(())).await;
    until_running(&hosts[0], &create(&hosts[0], "web", 1).await, 1).await;
    assert_eq!(hosts[0].node().fork(), None);
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: history-one-writer
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demoted_manager_that_is_restored_to_its_time_alone_stops() {
    let mut hosts = cluster(1, 1).await;
    let ids = [hosts[0].id(), hosts[1].id()];
    hosts[0].halt().await;
    let alone = read_files(hosts[0].dir.path());
    hosts[0].boot().await;
    change_node(&hosts[0], &ids[1], |node| node.spec.role = Role::Manager).await;
    until_voters(&hosts, 2).await;
    change_node(&hosts[1], &ids[0], |node| node.spec.role = Role::Worker).await;
    until_voters(&hosts[1..], 1).await;
    hosts[0].halt().await;
    write_files(hosts[0].dir.path(), &alone);
    hosts[0].boot().await;
    let is_revoked =
        || matches!(hosts[0].node().local().state, api::LocalState::Error(text) if text.contains("demoted"));
    until("the end of the second swarm", async || is_revoked().then_some(())).await;
    until_running(&hosts[1], &create(&hosts[1], "web", 1).await, 1).await;
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: disk-back-in-time
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_swarm_waits_for_an_unknown_task_that_must_not_run_twice() {
    let mut hosts = cluster(1, 1).await;
    let (ids, mut db) = ([hosts[0].id(), hosts[1].id()], service("db", 1));
    db.spec.labels.insert(OnNodeLoss::LABEL.into(), "wait".into());
    change_node(&hosts[0], &ids[1], |node| node.spec.availability = Availability::Pause).await;
    let mut tx = Transaction::new(now(&hosts[0]));
    tx.create(db.clone());
    hosts[0].store().propose(tx).await.unwrap();
    until_running(&hosts[0], &db.id, 1).await;
    hosts[0].halt().await;
    let old = read_files(hosts[0].dir.path());
    hosts[0].boot().await;
    change_node(&hosts[0], &ids[1], |node| node.spec.availability = Availability::Active).await;
    change_node(&hosts[0], &ids[0], |node| node.spec.availability = Availability::Drain).await;
    let runs_on = async |manager: &Host, node| running(&state(manager).await, &db.id).iter().any(|task| task.1 == node);
    until("the move", async || runs_on(&hosts[0], ids[1].clone()).await.then_some(())).await;
    let mut tx = Transaction::new(now(&hosts[0]));
    tx.create(service("newer", 0));
    hosts[0].store().propose(Transaction { by: ids[0].to_string(), ..tx }).await.unwrap();
    until_running(&hosts[0], &create(&hosts[0], "witness", 1).await, 1).await;
    hosts[0].halt().await;

    write_files(hosts[0].dir.path(), &old);
    hosts[0].boot().await;
    until("the pause", async || outdated_state::is_paused(&state(&hosts[0]).await).then_some(())).await;
    hosts[1].engine.faults().slow(EngineCall::Stop, Duration::from_secs(2));
    hosts[0].node().init(force()).await.unwrap();
    let has_db = |host: &Host| {
        host.engine
            .containers()
            .iter()
            .any(|container| container.name.starts_with("db.") && container.phase == ContainerPhase::Running)
    };
    until("the replacement", async || has_db(&hosts[0]).then_some(())).await;
    assert!(!has_db(&hosts[1]));
    for host in &mut hosts {
        host.halt().await;
    }
}

/// Changes a node, and repeats that after a conflict with its status.
async fn change_node(manager: &Host, id: &NodeId, change: impl Fn(&mut Node)) {
    until("the change of the node", async || {
        let (mut node, mut tx) = (Node::clone(state(manager).await.node(id)?), Transaction::new(now(manager)));
        change(&mut node);
        tx.update(node);
        manager.store().propose(tx).await.ok()
    })
    .await;
}

// Promise: disk-last-copy
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_manager_replaces_deleted_files() {
    let mut host = cluster(1, 0).await.remove(0);
    let (web, dir) = (create(&host, "web", 0).await, host.dir.path().to_owned());
    for stops_at_once in [true, false] {
        let (trash, before) = (tempfile::tempdir().unwrap(), state(&host).await.index());
        fs::rename(dir.join("raft"), trash.path().join("raft")).unwrap();
        fs::remove_file(dir.join("data-keys")).unwrap();
        if !stops_at_once {
            let is_new = |index: &u64| *index > before + 1000;
            until("a new log", async || host.node().watch_manager()?.raft.borrow().last_applied.filter(is_new)).await;
        }
        host.halt().await;
        host.boot().await;
        assert!(state(&host).await.service(&web).is_some());
    }
    host.halt().await;
}

// Promise: disk-one-state
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn manager_restored_to_its_time_alone_does_not_pause_the_swarm() {
    let mut hosts = cluster(1, 2).await;
    hosts[0].halt().await;
    let alone = read_files(hosts[0].dir.path());
    hosts[0].boot().await;
    until("the promotions", async || {
        let mut tx = Transaction::new(now(&hosts[0]));
        for node in state(&hosts[0]).await.nodes() {
            let mut node = model::Node::clone(node);
            node.spec.role = model::Role::Manager;
            tx.update(node);
        }
        hosts[0].store().propose(tx).await.ok()
    })
    .await;
    let voters =
        |host: &Host| Some(host.node().watch_manager()?.raft.borrow().voters.clone()).filter(|all| all.len() == 3);
    let before = until("three voters", async || voters(&hosts[1]).and(voters(&hosts[2]))).await;
    // The next leader learns how far the first manager's log reaches.
    hosts[0].halt().await;
    hosts[0].boot().await;
    let web = create(&hosts[0], "web", 0).await;
    assert!(state(&hosts[0]).await.service(&web).is_some());
    hosts[0].halt().await;
    write_files(hosts[0].dir.path(), &alone);
    hosts[0].boot().await;
    until("a new Raft ID", async || voters(&hosts[0]).filter(|now| *now != before)).await;
    all_ready(&hosts[1], 3).await;
    until_running(&hosts[1], &create(&hosts[1], "later", 3).await, 3).await;
    assert!(!outdated_state::is_reported(&state(&hosts[1]).await));
    for host in &mut hosts {
        host.halt().await;
    }
}
