//! Tests of how the API handles failures of the Raft store: no leader, stale local state, a write conflict, and a write
//! whose outcome is unknown.

use crate::support::{self, manager, minimal, node_id};
use async_trait::async_trait;
use model::{JobRun, Timestamp, UpdateState, UpdateStatus};
use parking_lot::Mutex;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use store::{Change, Changes, Conflict, LocalStore, ProposeError, ReadError, Snapshot, StoreClient, Transaction};
use swarmlite_api::NotManager;

/// A store with injected failures.
struct FaultyStore {
    store: Arc<LocalStore>,
    read: Mutex<Option<ReadError>>,
    /// Errors to inject, one per proposal. When the list is empty, proposals go to the real store.
    proposals: Mutex<Vec<ProposeError>>,
    /// An outdated snapshot for `local` to return, which simulates a lagging manager.
    stale: Mutex<Option<Snapshot>>,
    /// A node that stops being a manager during the next successful proposal.
    demoted: Mutex<Option<Arc<support::FakeSwarm>>>,
}

#[async_trait]
impl StoreClient for FaultyStore {
    fn local(&self) -> Snapshot {
        self.stale.lock().clone().unwrap_or_else(|| self.store.local())
    }
    async fn current(&self) -> Result<Snapshot, ReadError> {
        match self.read.lock().clone() {
            Some(e) => Err(e),
            None => Ok(self.store.local()),
        }
    }
    async fn propose(&self, transaction: Transaction) -> Result<u64, ProposeError> {
        let next = self.proposals.lock().pop();
        match next {
            Some(e) => Err(e),
            None => {
                let demoted = self.demoted.lock().take();
                demoted.into_iter().for_each(|swarm| *swarm.store.lock() = Err(NotManager::Worker));
                self.store.propose(transaction).await
            }
        }
    }
    fn changes(&self) -> Changes {
        self.store.changes()
    }
}

const OUT_OF_SEQUENCE: &str = "rpc error: code = Unknown desc = update out of sequence";
const NO_LEADER: &str = "rpc error: code = Unknown desc = The swarm does not have a leader. It's possible that too few managers are online. Make sure more than half of the managers are online.";

async fn with_faulty_store() -> (support::World, Arc<FaultyStore>) {
    add_faults(manager().await)
}

fn add_faults(world: support::World) -> (support::World, Arc<FaultyStore>) {
    let store = Arc::new(FaultyStore {
        store: world.store.clone(),
        read: Mutex::default(),
        proposals: Mutex::default(),
        stale: Mutex::default(),
        demoted: Mutex::default(),
    });
    *world.swarm.store.lock() = Ok(store.clone());
    (world, store)
}

// Promise: api-reads, api-leaderless
#[tokio::test]
async fn only_stale_reads_succeed_without_a_leader() {
    let (world, store) = with_faulty_store().await;
    world.service("web", 1).await;
    *store.read.lock() = Some(ReadError::NoLeader { waited: Duration::from_secs(5) });
    for path in ["/services", "/services/web", "/nodes", "/tasks", "/swarm"] {
        world.get(path).await.is(500, NO_LEADER);
        world.get(&format!("{path}?stale=true")).await.ok(200);
    }
    let request = http::Request::get("/services/web").header("x-swarmlite-read", "stale");
    world.send(request.body(Default::default()).expect("a request")).await.ok(200);
    store.proposals.lock().push(ProposeError::NoLeader { waited: Duration::from_secs(5) });
    world.delete("/services/web").await.is(500, NO_LEADER);
    world.delete("/services/unknown").await.is(500, NO_LEADER);
}

#[tokio::test]
async fn stale_manager_rereads_before_rejecting() {
    let (world, store) = with_faulty_store().await;
    let before = world.store.local();
    world.service("web", 1).await;
    let version = world.version_of("/services/web").await;
    *store.stale.lock() = Some(before);
    let update = format!("/services/web/update?version={version}");
    world.post(&update, &minimal("web", 2)).await.ok(200);
    world.post(&update, &minimal("web", 3)).await.is(500, OUT_OF_SEQUENCE);

    // Freeze the local snapshot, and then remove `web` directly from the store, as another manager would.
    *store.stale.lock() = Some(world.store.local());
    let removed = world.store.local().services().next().expect("a service").id.clone();
    let mut tx = Transaction::default();
    tx.changes.push(Change::Remove(removed.into()));
    world.store.propose(tx).await.expect("removed");
    world.delete("/services/web").await.is(404, "service web not found");
    world.service("web", 1).await;
    // The request must remove the new `web`, although the frozen snapshot still maps the name to the old service.
    world.delete("/services/web").await.ok(200);
    assert_eq!(world.store.local().services().len(), 0);
}

#[tokio::test]
async fn committed_change_succeeds_although_the_manager_is_demoted() {
    let (world, store) = add_faults(crate::volume_operations::swarm().await);
    crate::volume_operations::set_repository(&world).await;
    let post = async |path: &str, body: serde_json::Value, status: u16| {
        *store.demoted.lock() = Some(world.swarm.clone());
        // A manager that is stopping no longer applies the commit.
        *store.stale.lock() = Some(world.store.local());
        let reply = world.post(path, &body).await.ok(status).json();
        assert!(std::mem::replace(&mut *world.swarm.store.lock(), Ok(store.clone())).is_err(), "{path}");
        reply
    };
    post("/services/create", minimal("shop", 1), 201).await;
    let version = world.version_of("/services/shop").await;
    post(&format!("/services/shop/update?version={version}"), minimal("shop", 2), 200).await;
    assert_eq!(post("/swarmlite/volumes/rows/verify", json!({}), 202).await["State"], "queued");
    let started = post("/swarmlite/volumes/rows/move", json!({"Node": "host2"}), 202).await;
    let cancel = format!("/swarmlite/volume-operations/{}/cancel", started["ID"].as_str().expect("an ID"));
    assert_eq!(post(&cancel, json!({}), 200).await["Outcome"], "canceled");
}

// Promise: api-unknown
#[tokio::test]
async fn unknown_outcome_is_reported_as_unknown() {
    let (world, store) = with_faulty_store().await;
    store.proposals.lock().push(ProposeError::Unknown { reason: "the leader was lost".into() });
    let reply = world.post("/services/create", &minimal("web", 1)).await.ok(500);
    assert_eq!(
        reply.message(),
        "the outcome of the change is unknown: the leader was lost; it may have been applied or may still be applied, so check before you retry"
    );
    store.proposals.lock().push(ProposeError::NoLeader { waited: Duration::from_secs(5) });
    world.post("/services/create", &minimal("web", 1)).await.is(500, NO_LEADER);
    store.proposals.lock().push(ProposeError::NotManager);
    world.post("/services/create", &minimal("web", 1)).await.ok(503);
    world.post("/services/create", &minimal("web", 1)).await.ok(201);
}

#[tokio::test(start_paused = true)]
async fn change_outlasts_a_burst_of_cluster_changes_but_not_endless_ones() {
    let (world, store) = with_faulty_store().await;
    let id = world.store.local().cluster().expect("a cluster").id.clone();
    let lost = ProposeError::Conflict(Conflict::Changed { id: id.into(), expected: 1, actual: 2 });
    *store.proposals.lock() = vec![lost.clone(); 30];
    world.post("/services/create", &minimal("web", 1)).await.ok(201);
    *store.proposals.lock() = vec![lost; 100];
    world.post("/services/create", &minimal("db", 1)).await.is(500, OUT_OF_SEQUENCE);
}

#[tokio::test]
async fn unversioned_changes_are_retried_on_conflict() {
    let (world, store) = with_faulty_store().await;
    let version = world.version_of("/swarm").await;
    let lost = || {
        let id = world.store.local().cluster().expect("a cluster").id.clone();
        store.proposals.lock().push(Conflict::Changed { id: id.into(), expected: version, actual: version + 1 }.into());
    };
    lost();
    world.post("/swarmlite/tokens", &json!({"Role": "worker"})).await.ok(201);
    let created = world.get("/swarmlite/tokens").await.ok(200).json();
    assert_eq!(created.as_array().map(Vec::len), Some(1), "{created}");
    lost();
    world.delete(&format!("/swarmlite/tokens/{}", created[0]["ID"].as_str().expect("an id"))).await.ok(204);
    lost();
    world.post("/swarmlite/gossip/rotate", &json!({})).await.ok(200);
    assert!(world.store.local().cluster().expect("a cluster").security.gossip_rotation.asked);
}

// Promise: api-sequence
#[tokio::test]
async fn concurrent_user_update_is_out_of_sequence() {
    let (world, store) = with_faulty_store().await;
    world.service("web", 1).await;
    let version = world.version_of("/services/web").await;
    let service = world.store.local().services().next().expect("a service").clone();
    let lost = || {
        let lost = Conflict::Changed { id: (&service.id).into(), expected: version, actual: version + 1 };
        store.proposals.lock().push(lost.into());
    };
    // The update conflicts with a status write by the swarm. The spec is unchanged, so the server retries the update.
    lost();
    write_status(&world, |s| s.progress.joins_considered = Timestamp(1)).await;
    let update = format!("/services/web/update?version={version}");
    world.post(&update, &minimal("web", 2)).await.ok(200);
    // The update above changed the spec, so a second update that is based on the same version fails.
    lost();
    world.post(&update, &minimal("web", 3)).await.is(500, OUT_OF_SEQUENCE);
    assert_eq!(world.get("/services/web").await.json()["Spec"]["Mode"]["Replicated"]["Replicas"], 2);
}

/// Writes status to the first service, as the control loops would.
async fn write_status(world: &support::World, f: impl FnOnce(&mut model::Service)) {
    let mut service = world.store.local().services().next().expect("a service").as_ref().clone();
    f(&mut service);
    let mut tx = Transaction::default();
    tx.update(service);
    world.store.propose(tx).await.expect("committed");
}

// Promise: api-notes
#[tokio::test]
async fn service_status_writes_cause_no_conflict() {
    let world = manager().await;
    world.service("web", 1).await;
    let read = world.version_of("/services/web").await;
    let update = |version: u64| format!("/services/web/update?version={version}");
    let status = |state, spec_version| UpdateStatus {
        state,
        started_at: Timestamp(1),
        completed_at: None,
        message: String::new(),
        spec_version,
        details: Default::default(),
    };
    // Each status write (update progress or a job run) increases the service's version. The spec stays the same, so an
    // update that is based on the older version is still accepted.
    for n in 1..4 {
        write_status(&world, |s| s.update_status = Some(status(UpdateState::Updating, s.spec_version))).await;
        write_status(&world, |s| s.progress.job = Some(JobRun { iteration: n, last_execution: Timestamp(n) })).await;
        assert_eq!(world.version_of("/services/web").await, read + 2 * n);
    }
    world.post(&update(read), &minimal("web", 2)).await.ok(200);
    // Versions from before the last user change, and future versions, are rejected.
    let now = world.version_of("/services/web").await;
    for version in [0, read, now - 1, now + 1] {
        world.post(&update(version), &minimal("web", 3)).await.is(500, OUT_OF_SEQUENCE);
    }
    // An automatic rollback changes the spec, so versions from before the rollback are rejected.
    write_status(&world, |s| {
        s.spec = s.previous_spec.take().expect("there was an update");
        s.spec_version += 1;
        s.update_status = Some(status(UpdateState::RollbackStarted, s.spec_version));
    })
    .await;
    world.post(&update(now), &minimal("web", 3)).await.is(500, OUT_OF_SEQUENCE);
    let now = world.version_of("/services/web").await;
    write_status(&world, |s| s.update_status = Some(status(UpdateState::RollbackCompleted, s.spec_version))).await;
    world.post(&format!("{}&plan=1", update(now)), &minimal("web", 3)).await.ok(200);
    world.post(&format!("{}&rollback=previous", update(now)), &minimal("web", 1)).await.is(
        400,
        &format!(
            "rpc error: code = FailedPrecondition desc = service {} does not have a previous spec",
            world.store.local().services().next().expect("a service").id
        ),
    );
    world.post(&update(now), &minimal("web", 3)).await.ok(200);
}

// Promise: api-notes
#[tokio::test]
async fn node_and_swarm_status_writes_cause_no_conflict() {
    let world = manager().await;
    world.add_node(2, model::Role::Worker).await;
    let path = format!("/nodes/{}", node_id(2));
    let read = world.version_of(&path).await;
    let mut node = world.store.local().node(&node_id(2)).expect("a node").as_ref().clone();
    node.status.message = "heard of".into();
    let mut tx = Transaction::default();
    tx.update(node);
    world.store.propose(tx).await.expect("committed");
    let labels = |n: u64| json!({"Labels": {"n": n.to_string()}, "Role": "worker", "Availability": "active"});
    world.post(&format!("{path}/update?version={read}"), &labels(1)).await.ok(200);
    world.post(&format!("{path}/update?version={read}"), &labels(2)).await.is(500, OUT_OF_SEQUENCE);

    let swarm = world.get("/swarm").await.json();
    let read = swarm["Version"]["Index"].as_u64().expect("a version");
    world.post("/swarmlite/gossip/rotate", &json!({})).await.ok(200);
    assert!(world.version_of("/swarm").await > read);
    let mut spec = swarm["Spec"].clone();
    for (limit, status) in [(2, 200), (3, 500)] {
        spec["Orchestration"]["TaskHistoryRetentionLimit"] = json!(limit);
        world.post(&format!("/swarm/update?version={read}"), &spec).await.ok(status);
    }
    assert_eq!(world.get("/swarm").await.json()["Spec"]["Orchestration"]["TaskHistoryRetentionLimit"], 2);
}

/// The second of two concurrent rotations must fail. If it succeeded, it would invalidate the key or token that the
/// first client has just received.
// Promise: api-sequence
#[tokio::test]
async fn concurrent_key_rotations_conflict() {
    let world = manager().await;
    let swarm = world.get("/swarm").await.json();
    let mut spec = swarm["Spec"].clone();
    spec["EncryptionConfig"]["AutoLockManagers"] = json!(true);
    world.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &spec).await.ok(200);
    for (query, roots) in [
        ("&rotateManagerUnlockKey=true", ["", ""]),
        ("&rotateWorkerToken=true", ["", ""]),
        ("&rotateManagerToken=true", ["", ""]),
        ("", ["ONE", "TWO"]),
    ] {
        let update = format!("/swarm/update?version={}{query}", world.version_of("/swarm").await);
        let with = |root: &str| {
            let mut spec = spec.clone();
            (spec["CAConfig"]["SigningCACert"], spec["CAConfig"]["SigningCAKey"]) = (json!(root), json!(root));
            spec
        };
        world.post(&update, &with(roots[0])).await.ok(200);
        world.post(&update, &with(roots[1])).await.is(500, OUT_OF_SEQUENCE);
    }
    let read = world.version_of("/swarm").await;
    world.post("/swarmlite/tokens", &json!({"Role": "worker", "Uses": 2})).await.ok(201);
    world.post(&format!("/swarm/update?version={read}"), &spec).await.is(500, OUT_OF_SEQUENCE);

    // Simulate two changes that the swarm makes automatically: it counts a use of a join token, and it completes the CA
    // rotation. Neither conflicts with a user's update.
    let read = world.version_of("/swarm").await;
    let mut cluster = world.store.local().cluster().expect("a cluster").as_ref().clone();
    cluster.security.tokens.values_mut().for_each(|t| t.uses_left = Some(1));
    cluster.root_ca = cluster.security.root_rotation.take().expect("a pending CA rotation").new;
    cluster.join_tokens.worker = "SWMTKN-1-new-new".into();
    let mut tx = Transaction::default();
    tx.update(cluster);
    world.store.propose(tx).await.expect("committed");
    world.post(&format!("/swarm/update?version={read}&rotateWorkerToken=true"), &spec).await.ok(200);
}

// Promise: manager-quorum
#[tokio::test]
async fn demotion_is_revalidated_after_conflict() {
    let (world, store) = with_faulty_store().await;
    for n in [2, 3] {
        world.add_node(n, model::Role::Manager).await;
    }
    let other = Conflict::Changed { id: node_id(2).into(), expected: 1, actual: 2 };
    store.proposals.lock().push(other.into());
    let node = node_id(3);
    let version = world.version_of(&format!("/nodes/{node}")).await;
    let spec = json!({"Labels": {}, "Role": "worker", "Availability": "active"});
    world.post(&format!("/nodes/{node}/update?version={version}"), &spec).await.ok(200);
    assert!(store.proposals.lock().is_empty());
}
