//! Tests Raft elections, snapshots, membership changes and reads. The members use real disks, and connect over gRPC on
//! loopback.
#![allow(clippy::disallowed_methods)] // measures with the real clock

use crate::support::{AtRest, Cluster, LIMIT, ListMachine, Node, PlainDialer};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use swarmlite_raft::{
    COMMAND_BYTES_MAX, Member, MembershipError, ProposeError, Raft, RaftConfig, RaftParts, RaftView, ReadError, Role,
    SledLog, Witness,
};

fn commands(cluster: &Cluster) -> Vec<Bytes> {
    cluster.alive().next().unwrap().state().commands.into_iter().map(|(_, c)| c).collect()
}

// Promise: bench-1
#[tokio::test(flavor = "multi_thread")]
async fn killed_leader_is_replaced_and_restarts() {
    let mut cluster = Cluster::new(3, RaftConfig::default()).await;
    for i in 0..20 {
        cluster.write(format!("before {i}")).await;
    }
    let rounds = std::env::var("FAILOVERS").ok().and_then(|v| v.parse().ok()).unwrap_or(2);
    let mut pauses = Vec::new();
    for round in 0..rounds {
        let leader = cluster.leader().await;
        let term = cluster.node(leader).raft.leading_term().unwrap();
        let member_info = cluster.kill(leader);
        let started = Instant::now();
        let applied = cluster.write(format!("after {round}")).await;
        pauses.push(started.elapsed());
        assert!(cluster.alive().all(|n| n.raft.view().term > term));
        cluster.restart(leader, member_info).await;
        cluster.wait_all_applied(applied.index).await;
    }
    cluster.assert_consistent().await;
    let commands = commands(&cluster);
    for i in 0..20 {
        assert!(commands.contains(&Bytes::from(format!("before {i}"))), "before {i}");
    }
    pauses.sort();
    println!("leader killed to next acknowledged write: {pauses:?}");
    assert!(pauses.iter().all(|p| *p < Duration::from_secs(5)), "{pauses:?}");
}

/// Starts three members that hold an election only if the leader refuses connections.
async fn cluster_without_election_timeout() -> Cluster {
    let hour = Duration::from_secs(3600);
    let config = RaftConfig { election_min: hour, election_max: 2 * hour, ..RaftConfig::default() };
    // Followers campaign one after another, with a delay that grows with the heartbeat interval. A long interval
    // therefore rules out a split vote.
    Cluster::new(3, RaftConfig { heartbeat: Duration::from_secs(4), ..config }).await
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_leader_is_replaced_without_an_election_timeout() {
    let mut cluster = cluster_without_election_timeout().await;
    let before = cluster.write("before").await;
    cluster.wait_all_applied(before.index).await;
    let leader = cluster.leader().await;
    cluster.kill(leader);
    assert!(cluster.write("after").await.index > before.index);
}

// Until the next write, a follower that has restarted receives only heartbeats.
#[tokio::test(flavor = "multi_thread")]
async fn restarted_follower_of_an_idle_cluster_notices_a_dead_leader() {
    let mut cluster = cluster_without_election_timeout().await;
    let first = cluster.write("first").await;
    cluster.wait_all_applied(first.index).await;
    let former_leader = cluster.leader().await;
    let (id, member) = cluster.kill(former_leader);
    let before = cluster.write("before").await;
    let leader = cluster.leader().await;
    cluster.restart(former_leader, (id, member)).await;
    cluster.wait_all_applied(before.index).await;
    let caught_up = Instant::now();
    let has_heartbeat = |view: &RaftView| view.followers[&id].silent_for.is_some_and(|age| age < caught_up.elapsed());
    cluster.node(leader).raft.wait_view("a heartbeat response", LIMIT, has_heartbeat).await.unwrap();
    cluster.kill(leader);
    assert!(cluster.write("after").await.index > before.index);
}

// Promise: raft-ticks
#[tokio::test(flavor = "multi_thread")]
async fn members_with_different_timeouts_interoperate() {
    let (quick, slow) = (RaftConfig::default(), RaftConfig::default().with_ticks(3, 30));
    let mut cluster = Cluster::new(3, quick.clone()).await;
    // Performs three rolling restarts: to long timeouts, to short ones, and to long ones again. The leader restarts
    // last when the timeouts get longer, and first when they get shorter.
    for (config, leader_last) in [(slow.clone(), true), (quick, false), (slow, true)] {
        cluster.config = config;
        let leader = cluster.leader().await;
        let mut order: Vec<usize> = (0..3).collect();
        order.sort_by_key(|at| (*at == leader) == leader_last);
        for at in order {
            let before = cluster.write(format!("with {at}")).await;
            let member_info = cluster.kill(at);
            cluster.write(format!("without {at}")).await;
            cluster.restart(at, member_info).await;
            cluster.wait_all_applied(before.index).await;
        }
        cluster.assert_consistent().await;
    }
    // Failover now takes longer, because no member campaigns before the leader's lease expires.
    let leader = cluster.leader().await;
    let last_heartbeat_before = Duration::from_millis(600);
    let min_failover = cluster.config.election_max + cluster.config.election_min - last_heartbeat_before;
    let started = Instant::now();
    // Keep the leader's port open, so that only a timeout can start the election. Followers would campaign early if
    // their connections were refused.
    let _port = cluster.node(leader).port.try_clone().unwrap();
    cluster.kill(leader);
    cluster.write("after").await;
    println!("leader with long timeouts silenced to next acknowledged write: {:?}", started.elapsed());
    assert!(started.elapsed() > min_failover, "{:?}", started.elapsed());
}

// Promise: raft-dials
#[tokio::test(flavor = "multi_thread")]
async fn dead_member_is_dialed_with_backoff() {
    const WATCHED: Duration = Duration::from_secs(2);
    let mut cluster = Cluster::new(3, RaftConfig::default()).await;
    let leader = cluster.leader().await;
    let (_, member) = cluster.kill((leader + 1) % 3);
    // Replaces the member with a listener that counts connections and closes them.
    let started = Instant::now();
    let listener = loop {
        match tokio::net::TcpListener::bind(&member.addr).await {
            Ok(listener) => break listener,
            Err(e) => assert!(started.elapsed() < LIMIT, "the killed member's port is still in use: {e}"),
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    let mut calls = 0;
    let counting = async {
        loop {
            drop(listener.accept().await.unwrap());
            calls += 1;
        }
    };
    assert!(tokio::time::timeout(WATCHED, counting).await.is_err());
    cluster.write("without it").await;
    // The leader dials every 150 ms to send a heartbeat, and at most once every 50 ms to send log entries.
    assert!((1..100).contains(&calls), "{calls} calls in {WATCHED:?}");
}

// Promise: bench-2
#[tokio::test(flavor = "multi_thread")]
async fn leadership_transfers_on_request_and_shutdown() {
    let mut cluster = Cluster::new(3, RaftConfig::default()).await;
    cluster.write("first").await;
    let leader = cluster.leader().await;
    let started = Instant::now();
    let to = cluster.node(leader).raft.transfer_leadership(LIMIT).await.unwrap();
    cluster.write("second").await;
    println!("transfer to next acknowledged write: {:?}", started.elapsed());
    assert_ne!(to, cluster.node(leader).id);
    let leader = cluster.leader().await;
    assert_eq!(cluster.node(leader).id, to);
    let started = Instant::now();
    cluster.node(leader).raft.shutdown(LIMIT).await;
    cluster.kill(leader);
    cluster.write("third").await;
    println!("graceful stop to next acknowledged write: {:?}", started.elapsed());
    assert!(started.elapsed() < Duration::from_secs(3));
    cluster.assert_consistent().await;
}

// Promise: raft-snapshot
#[tokio::test(flavor = "multi_thread")]
async fn lagging_member_receives_a_snapshot() {
    let config = RaftConfig { snapshot_every: 50, keep_behind_snapshot: 5, ..RaftConfig::default() };
    let mut cluster = Cluster::new(3, config).await;
    let behind = (0..3).find(|at| cluster.node(*at).raft.leading_term().is_none()).unwrap();
    // Makes the snapshot larger than one chunk.
    let command = Bytes::from(vec![5; 20_000]);
    // On a busy host, leadership may move to a member that still has the whole log and so sends no snapshot. The test
    // then tries again.
    for _ in 0..5 {
        let member_info = cluster.kill(behind);
        for _ in 0..200 {
            cluster.write(command.clone()).await;
        }
        let leader = cluster.leader().await;
        let purged = |v: &swarmlite_raft::RaftView| v.purged.is_some_and(|p| p > 100);
        cluster.node(leader).raft.wait_view("a purged log", LIMIT, purged).await.unwrap();
        cluster.restart(behind, member_info).await;
        cluster.assert_consistent().await;
        if cluster.node(behind).state().restored > 0 {
            break;
        }
    }
    assert!(cluster.node(behind).state().restored > 0, "the member caught up without a snapshot");
    let snapshots = std::fs::read_dir(cluster.dir.path().join(format!("node{behind}/snapshots"))).unwrap().count();
    assert_eq!(snapshots, 1, "only the newest snapshot is kept");
    // The member restarts from that snapshot.
    let member_info = cluster.kill(behind);
    cluster.restart(behind, member_info).await;
    cluster.assert_consistent().await;
}

// Promise: manager-learner
#[tokio::test(flavor = "multi_thread")]
async fn new_member_receives_a_snapshot() {
    let config = RaftConfig { snapshot_every: 50, keep_behind_snapshot: 5, ..RaftConfig::default() };
    let mut cluster = Cluster::new(1, config).await;
    for i in 0..120 {
        cluster.write(format!("{i}")).await;
    }
    let raft = cluster.node(0).raft.clone();
    raft.wait_view("a purged log", LIMIT, |v| v.purged.is_some()).await.unwrap();
    let at = cluster.add(7).await;
    let (id, member) = (cluster.node(at).id, cluster.node(at).member.clone());
    raft.add_learner(id, member.clone(), LIMIT).await.unwrap();
    // Adding it again does nothing.
    raft.add_learner(id, member, LIMIT).await.unwrap();
    raft.promote_to_voter(id, LIMIT).await.unwrap();
    cluster.assert_consistent().await;
    assert!(cluster.node(at).state().restored > 0);
    assert!(raft.view().voters.contains(&7));
}

// Promise: manager-quorum
#[tokio::test(flavor = "multi_thread")]
async fn changes_that_lose_quorum_are_rejected() {
    let mut cluster = Cluster::new(3, RaftConfig::default()).await;
    let leader = cluster.leader().await;
    let raft = cluster.node(leader).raft.clone();
    let absent = Member { addr: "127.0.0.1:1".into(), node_id: "absent".into() };
    raft.add_learner(99, absent.clone(), LIMIT).await.unwrap();
    let error = raft.promote_to_voter(99, Duration::from_millis(300)).await.unwrap_err();
    assert!(matches!(error, MembershipError::NotCaughtUp { id: 99, .. }), "{error}");
    let other = Member { node_id: "other".into(), ..absent };
    let error = raft.add_learner(99, other, LIMIT).await.unwrap_err();
    assert!(matches!(error, MembershipError::IdTaken { id: 99, .. }), "{error}");
    assert_eq!(raft.promote_to_voter(98, LIMIT).await, Err(MembershipError::NotFound { id: 98 }));
    raft.remove_member(99, LIMIT).await.unwrap();
    assert!(!raft.view().nodes.contains_key(&99));
    assert_eq!(raft.failures_tolerated(), 1);

    let follower = (0..3).find(|at| *at != leader).unwrap();
    let follower_raft = cluster.node(follower).raft.clone();
    let error = follower_raft.remove_member(1, LIMIT).await.unwrap_err();
    assert!(matches!(error, MembershipError::NotLeader { leader: Some((id, _)) } if id == raft.raft_id()), "{error}");

    // With one follower dead, the live one cannot be removed but the dead one can.
    let alive_id = cluster.node(3 - leader - follower).id;
    let (dead, _) = cluster.kill(follower);
    let unreachable = RaftConfig::default().unreachable_after;
    let started = Instant::now();
    while raft.view().keeps_up(dead, unreachable) {
        assert!(started.elapsed() < LIMIT);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(raft.failures_tolerated(), 0);
    let error = raft.remove_member(alive_id, LIMIT).await.unwrap_err();
    assert_eq!(error, MembershipError::QuorumWouldBeLost { voters: 2, reachable: 1, needed: 2 });
    assert!(error.to_string().contains("would result in a loss of quorum"));
    raft.remove_member(dead, LIMIT).await.unwrap();
    raft.remove_member(alive_id, LIMIT).await.unwrap();
    assert_eq!(raft.remove_member(raft.raft_id(), LIMIT).await, Err(MembershipError::LastVoter));
    assert_eq!(raft.transfer_leadership(LIMIT).await, Err(MembershipError::NoSuccessor));
    raft.propose(Bytes::from("alone"), LIMIT).await.unwrap();
}

// Promise: manager-quorum
#[tokio::test(flavor = "multi_thread")]
async fn reads_continue_when_the_last_peer_leaves() {
    for _ in 0..5 {
        let cluster = Cluster::new(2, RaftConfig::default()).await;
        let leader = cluster.leader().await;
        let (raft, other) = (cluster.node(leader).raft.clone(), cluster.node(1 - leader).id);
        let removed = Arc::new(AtomicBool::new(false));
        let reads = (0..16).map(|_| {
            let (raft, removed) = (raft.clone(), removed.clone());
            tokio::spawn(async move {
                let mut longest = Duration::ZERO;
                while !removed.load(Ordering::Relaxed) {
                    let started = Instant::now();
                    raft.read_index(LIMIT).await.expect("the group has a majority all the time");
                    longest = longest.max(started.elapsed());
                }
                longest
            })
        });
        let reads: Vec<_> = reads.collect();
        raft.remove_member(other, LIMIT).await.unwrap();
        removed.store(true, Ordering::Relaxed);
        for read in reads {
            let longest = read.await.unwrap();
            assert!(longest < LIMIT / 2, "a read took {longest:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn member_address_can_change() {
    let mut cluster = Cluster::new(3, RaftConfig::default()).await;
    let leader = cluster.leader().await;
    let moving = (0..3).find(|at| *at != leader).unwrap();
    let (id, _) = cluster.kill(moving);
    let anywhere = Member { addr: "127.0.0.1:0".into(), node_id: String::new() };
    cluster.restart(moving, (id, anywhere)).await;
    let addr = cluster.node(moving).member.addr.clone();
    cluster.node(leader).raft.set_addr(id, addr.clone(), LIMIT).await.unwrap();
    cluster.assert_consistent().await;
    assert_eq!(cluster.node(moving).raft.view().nodes[&id].addr, addr);
}

// Promise: api-unknown
#[tokio::test(flavor = "multi_thread")]
async fn proposal_outcomes_are_reported_accurately() {
    let mut cluster = Cluster::new(3, RaftConfig::default()).await;
    let leader = cluster.leader().await;
    let raft = cluster.node(leader).raft.clone();
    let applied = raft.propose(Bytes::from(vec![1; COMMAND_BYTES_MAX]), LIMIT).await.unwrap();
    assert_eq!(applied.response, format!("applied {}", applied.index));
    cluster.wait_all_applied(applied.index).await;
    let error = raft.propose(Bytes::from(vec![1; COMMAND_BYTES_MAX + 1]), LIMIT).await.unwrap_err();
    assert_eq!(error, ProposeError::TooLarge { bytes: COMMAND_BYTES_MAX + 1 });
    assert!(raft.read_index(LIMIT).await.unwrap() >= applied.index);

    let follower = (0..3).find(|at| *at != leader).unwrap();
    let other = cluster.node(follower).raft.clone();
    let leader_hint = (raft.raft_id(), cluster.node(leader).member.clone());
    assert_eq!(
        other.propose(Bytes::from("x"), LIMIT).await,
        Err(ProposeError::NotLeader { leader: Some(leader_hint.clone()) })
    );
    assert_eq!(other.read_index(LIMIT).await, Err(ReadError::NotLeader { leader: Some(leader_hint) }));
    let error = other.wait_applied(applied.index + 1000, Duration::from_millis(50)).await.unwrap_err();
    assert!(error.to_string().contains("timed out after"), "{error}");

    // Without a majority nothing is acknowledged, and reads are not confirmed.
    for at in (0..3).filter(|at| *at != leader) {
        cluster.kill(at);
    }
    let limit = Duration::from_millis(300);
    for _ in 0..5 {
        let outcome = raft.propose(Bytes::from("nobody hears it"), limit).await;
        assert!(
            matches!(outcome, Err(ProposeError::Unknown { .. } | ProposeError::NotAccepting { .. })),
            "{outcome:?}"
        );
        assert!(raft.read_index(limit).await.is_err());
    }
    // The leader keeps its role and term, because the majority may return.
    let outcome = raft.propose_in_term(raft.leading_term().unwrap(), Bytes::from("nor that"), limit).await;
    assert!(matches!(outcome, Err(ProposeError::NotAccepting { .. })), "{outcome:?}");
    assert!(!raft.view().leads_with_quorum(limit));
    raft.abort().await;
    assert!(matches!(raft.propose(Bytes::new(), limit).await, Err(ProposeError::Stopped(_))));
    assert_eq!(raft.view().role, Role::Stopped);
}

/// The followers are killed, so that no heartbeat can confirm a read.
// Promise: api-reads
#[tokio::test(flavor = "multi_thread")]
async fn follower_in_the_leaders_term_confirms_its_own_read() {
    // Long timeouts, so that the leader does not change on a busy host.
    let mut cluster = Cluster::new(3, RaftConfig::default().with_ticks(1, 100)).await;
    let written = cluster.write("x").await;
    cluster.wait_all_applied(written.index).await;
    let leader = cluster.leader().await;
    let raft = cluster.node(leader).raft.clone();
    let witness = cluster.node((leader + 1) % 3).raft.witness().await.unwrap();
    let other = cluster.node((leader + 2) % 3).raft.read_index_for(witness, LIMIT).await;
    assert!(matches!(other, Err(ReadError::NotLeader { .. })), "{other:?}");
    for at in (0..3).filter(|at| *at != leader) {
        cluster.kill(at);
    }
    let limit = Duration::from_millis(100);
    // A killed member's threads may respond for a moment longer.
    while raft.read_index(limit).await.is_ok() {}
    assert_eq!(raft.read_index_for(witness, LIMIT).await, Ok(written.index));
    for invalid in [
        Witness { term: witness.term + 1, ..witness },
        Witness { raft_id: raft.raft_id(), ..witness },
        Witness { raft_id: 0, term: 0 },
    ] {
        let outcome = raft.read_index_for(invalid, limit).await;
        assert!(matches!(outcome, Err(ReadError::NoQuorum { .. })), "{invalid:?}: {outcome:?}");
    }
}

// Promise: raft-patience
/// A read keeps waiting for slow members. Retrying would take longer: a read is confirmed only by heartbeats sent after
/// it began, so a retry could not use those already in flight.
#[tokio::test(flavor = "multi_thread")]
async fn read_waits_for_a_slow_majority() {
    let mut cluster = Cluster::new(3, RaftConfig::default()).await;
    let leader = cluster.leader().await;
    let others: Vec<usize> = (0..3).filter(|at| *at != leader).collect();
    let gone: Vec<_> = others.iter().map(|at| (*at, cluster.kill(*at))).collect();
    let raft = cluster.node(leader).raft.clone();
    let read = tokio::spawn(async move { raft.read_index(LIMIT).await });
    // Waits until the majority has been unresponsive for far longer than the leader's lease.
    let silent = |v: &swarmlite_raft::RaftView| !v.leads_with_quorum(Duration::from_secs(2));
    let raft = cluster.node(leader).raft.clone();
    while !silent(&raft.view()) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert!(!read.is_finished());
    for (at, member_info) in gone {
        cluster.restart(at, member_info).await;
    }
    // The restarted members may elect another leader.
    let outcome = read.await.unwrap();
    assert!(matches!(outcome, Ok(_) | Err(ReadError::NotLeader { .. })), "{outcome:?}");
}

/// A command that was prepared in one term is rejected in any other term, even if the same member leads again. Another
/// leader may have changed the state in between.
// Promise: S31
#[tokio::test(flavor = "multi_thread")]
async fn propose_in_term_rejects_other_terms() {
    let cluster = Cluster::new(3, RaftConfig::default()).await;
    let leader = cluster.leader().await;
    let raft = cluster.node(leader).raft.clone();
    let term = raft.leading_term().unwrap();
    let applied = raft.propose_in_term(term, Bytes::from("of the first term"), LIMIT).await.unwrap();
    cluster.wait_all_applied(applied.index).await;
    for wrong in [term - 1, term + 1] {
        let outcome = raft.propose_in_term(wrong, Bytes::from("of no term"), LIMIT).await;
        assert!(matches!(outcome, Err(ProposeError::NotLeader { .. })), "{outcome:?}");
    }
    // Transfers leadership until it returns to the original leader.
    loop {
        let at = cluster.leader().await;
        let now = cluster.node(at).raft.clone();
        if at == leader && now.leading_term().is_some_and(|t| t > term) {
            break;
        }
        if let Ok(to) = now.transfer_leadership(LIMIT).await {
            now.wait_view("the successor", LIMIT, |v| v.leader == Some(to)).await.unwrap();
        }
    }
    let outcome = raft.propose_in_term(term, Bytes::from("too late"), LIMIT).await;
    assert!(matches!(outcome, Err(ProposeError::NotLeader { .. })), "{outcome:?}");
    let again = raft.leading_term().unwrap();
    let applied = raft.propose_in_term(again, Bytes::from("of a later term"), LIMIT).await.unwrap();
    cluster.wait_all_applied(applied.index).await;
    for at in 0..3 {
        let commands: Vec<Bytes> = cluster.node(at).state().commands.into_iter().map(|(_, c)| c).collect();
        assert_eq!(commands, ["of the first term", "of a later term"]);
    }
}

// Promise: raft-new-disk
#[tokio::test(flavor = "multi_thread")]
async fn wiped_member_rejects_calls_for_its_old_id() {
    let mut cluster = Cluster::new(3, RaftConfig::default()).await;
    let leader = cluster.leader().await;
    let lost = (0..3).find(|at| *at != leader).unwrap();
    let (former, member) = cluster.kill(lost);
    let dir = tempfile::tempdir().unwrap();
    let addr = member.addr.parse().unwrap();
    let replacement = Node::start(77, dir.path().to_owned(), addr, RaftConfig::default(), AtRest::Plain).await;
    let applied = cluster.write("without it").await;
    let raft = cluster.node(leader).raft.clone();
    let limit = RaftConfig::default().unreachable_after;
    let started = Instant::now();
    while raft.view().keeps_up(former, limit) {
        assert!(started.elapsed() < LIMIT);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(replacement.raft.view().last_log, None, "the replacement accepted entries sent to the old ID");
    raft.remove_member(former, LIMIT).await.unwrap();
    raft.add_learner(77, replacement.member.clone(), LIMIT).await.unwrap();
    raft.promote_to_voter(77, LIMIT).await.unwrap();
    replacement.raft.wait_applied(applied.index, LIMIT).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_command_stops_the_member() {
    let cluster = Cluster::new(1, RaftConfig::default()).await;
    cluster.write("fine").await;
    let raft = cluster.node(0).raft.clone();
    let outcome = raft.propose(Bytes::from("poison"), LIMIT).await;
    assert!(matches!(outcome, Err(ProposeError::Unknown { .. })), "{outcome:?}");
    let error = raft.wait_view("never", LIMIT, |_| false).await.unwrap_err().to_string();
    assert!(error.contains("unknown command") && error.contains("upgrade"), "{error}");
    assert_eq!(cluster.node(0).state().commands.len(), 1, "no later entry is applied");
}

#[tokio::test(flavor = "multi_thread")]
async fn initialize_succeeds_only_once() {
    let cluster = Cluster::new(1, RaftConfig::default()).await;
    let node = cluster.node(0);
    assert!(node.raft.is_initialized().await.unwrap());
    let error = node.raft.initialize(node.member.clone()).await.unwrap_err();
    assert_eq!(error, swarmlite_raft::InitializeError::AlreadyInitialized);
}

#[tokio::test(flavor = "multi_thread")]
async fn watched_view_tracks_the_member() {
    let cluster = Cluster::new(1, RaftConfig::default()).await;
    let tasks = seams::Tasks::new();
    let mut views = cluster.node(0).raft.watch(&tasks);
    let applied = cluster.write("x").await;
    views.wait_for(|v| v.last_applied >= Some(applied.index) && v.role == Role::Leader).await.unwrap();
    assert!(tasks.shutdown(LIMIT).await);
}

// Promise: daemon-errors
#[tokio::test(flavor = "multi_thread")]
async fn damaged_snapshot_is_reported_as_damage() {
    let config = RaftConfig { snapshot_every: 20, keep_behind_snapshot: 5, ..RaftConfig::default() };
    let mut cluster = Cluster::new(1, config.clone()).await;
    // These commands trigger exactly one snapshot, so no other is written during the test.
    for i in 0..30 {
        cluster.write(format!("{i}")).await;
    }
    let compacted = |v: &swarmlite_raft::RaftView| v.snapshot.is_some();
    cluster.node(0).raft.wait_view("a snapshot", LIMIT, compacted).await.unwrap();
    cluster.node(0).raft.shutdown(LIMIT).await;
    cluster.kill(0);
    let dir = cluster.dir.path().join("node0");
    let snapshot = std::fs::read_dir(dir.join("snapshots")).unwrap().next().unwrap().unwrap().path();
    let mut bytes = std::fs::read(&snapshot).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    std::fs::write(&snapshot, bytes).unwrap();
    let parts = RaftParts {
        raft_id: 1,
        config,
        log: Arc::new(SledLog::open(&dir.join("raft")).await.unwrap()),
        machine: Arc::new(ListMachine::default()),
        disk: Arc::new(seams::real::FileDisk),
        snapshot_dir: dir.join("snapshots"),
    };
    let error = Raft::start(parts, Arc::new(PlainDialer)).await.unwrap_err();
    assert!(
        matches!(&error, swarmlite_raft::StartError::Damaged(text) if text.contains("checksum of its state is wrong")),
        "{error}"
    );
}
