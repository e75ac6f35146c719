//! Tests of certificate renewal, CA rotation and revocation. The tests run complete nodes in one process, on loopback
//! addresses. The nodes use a clock that the test can adjust.

use crate::support::{
    self, Host, OffsetClock, WAIT_TIMEOUT, all_ready, new_net, state, try_create, until, until_running,
};
use api::{InitOptions, LocalState, NewRoot, Swarm as _};
use ca::{CertificateGrant, Csr, Identity, LocalCa, NodeKey};
use model::{Cluster, NodeId, NodeState, Role, ServiceId, Timestamp};
use rpc::{ChannelTimings, Channels};
use seams::{Clock as _, Tasks};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use store::{Event, Object, Snapshot, Transaction};
use tokio::sync::watch;
use tonic::Code;

const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

impl Host {
    pub(crate) fn identity(&self) -> Arc<Identity> {
        self.node().watch_identity().expect("the node is in a swarm")
    }

    fn session_id(&self) -> String {
        self.node().watch_session().expect("the node is in a swarm").borrow().session_id.clone()
    }
}

async fn cluster_of(host: &Host) -> Arc<Cluster> {
    state(host).await.cluster().expect("a cluster").clone()
}

/// Starts a cluster with a shared clock and the given certificate validity.
async fn cluster(managers: u8, workers: u8, clock: &OffsetClock, expiry: Duration) -> Vec<Host> {
    let spec = model::ClusterSpec { node_cert_expiry: expiry, ..Default::default() };
    support::cluster_with(managers, workers, clock, InitOptions { spec, ..Default::default() }).await
}

/// Changes the cluster object as the API does.
async fn change(host: &Host, mut by: impl FnMut(&Cluster) -> Cluster) {
    until("the cluster to be changed", async || {
        let mut tx = Transaction::new(Timestamp(1));
        tx.update(by(&*cluster_of(host).await));
        host.store().propose(tx).await.ok()
    })
    .await;
}

async fn rotate(host: &Host) {
    until("the CA rotation to start", async || {
        let cluster = cluster_of(host).await;
        let mut tx = Transaction::new(Timestamp(1));
        tx.update(host.node().begin_rotation(&cluster, NewRoot::Generated).await.expect("a new root"));
        host.store().propose(tx).await.ok()
    })
    .await;
}

/// Promotes or demotes a node as the API does.
async fn set_role(by: &Host, id: &NodeId, role: Role) {
    until("the role to be written", async || {
        let state = state(by).await;
        let mut node = model::Node::clone(state.node(id)?);
        let mut tx = Transaction::new(Timestamp(1));
        if role == Role::Manager && node.spec.role == Role::Worker {
            let mut cluster = Cluster::clone(state.cluster()?);
            cluster.security.certificates.promoted_after.insert(id.clone(), state.index());
            tx.update(cluster);
        }
        node.spec.role = role;
        tx.update(node);
        by.store().propose(tx).await.ok()
    })
    .await;
}

/// Collects the nodes that are marked down from now on.
fn watch_for_down(host: &Host, tasks: &Tasks) -> watch::Receiver<BTreeSet<NodeId>> {
    let (seen, receiver) = watch::channel(BTreeSet::new());
    let mut changes = host.store().changes();
    tasks.spawn("watch for down", async move {
        loop {
            match changes.next().await {
                Event::Commit(commit) => {
                    for delta in &commit.deltas {
                        if let Some(Object::Node(node)) = &delta.after
                            && node.status.state == NodeState::Down
                        {
                            seen.send_modify(|s| _ = s.insert(node.id.clone()));
                        }
                    }
                }
                Event::Resync => {}
                Event::Closed => return,
            }
        }
    });
    receiver
}

// Promise: cert-quiet
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewal_drops_no_session_or_task() {
    let clock = OffsetClock::default();
    let mut hosts = cluster(1, 1, &clock, HOUR).await;
    let id = try_create(&*hosts[0].store(), "web", 4).await.expect("a service");
    let before = until_running(&hosts[0], &id, 4).await;
    let sessions: Vec<String> = hosts.iter().map(Host::session_id).collect();
    let old: Vec<Arc<Identity>> = hosts.iter().map(Host::identity).collect();

    // Advance the clock until all certificates are due for renewal but have not expired. Then change the cluster
    // object, which makes the nodes check their certificates.
    clock.set_offset(50 * HOUR / 60);
    change(&hosts[0], |cluster| {
        let mut cluster = cluster.clone();
        cluster.spec.labels.insert("look".into(), "now".into());
        cluster
    })
    .await;
    for (host, old) in hosts.iter().zip(&old) {
        until("the certificate to be renewed", async || {
            let new = host.identity();
            (new.validity().1 > old.validity().1 + 49 * HOUR / 60).then_some(())
        })
        .await;
        assert_eq!((host.identity().node_id.clone(), host.identity().role), (old.node_id.clone(), old.role));
        assert_ne!(host.identity().key_pem, old.key_pem, "renewal must generate a new key");
    }
    // A new node joins through the renewed manager, and no existing node has been disturbed.
    let newcomer = Host::start_with(new_net(), 9, &clock).await;
    newcomer.join(&hosts[0], &cluster_of(&hosts[0]).await.join_tokens.worker).await.expect("join");
    all_ready(&hosts[0], 3).await;
    assert_eq!(hosts.iter().map(Host::session_id).collect::<Vec<_>>(), sessions, "no session was dropped");
    assert_eq!(until_running(&hosts[0], &id, 4).await, before, "no task was restarted");

    // The renewed certificate is on disk.
    let serial = hosts[1].identity().cert_chain_pem.clone();
    hosts[1].halt().await;
    hosts[1].boot().await;
    assert_eq!(hosts[1].identity().cert_chain_pem, serial);
    hosts.push(newcomer);
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: cert-renewed
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_validity_applies_and_old_one_is_tracked() {
    let clock = OffsetClock::default();
    let mut hosts = cluster(1, 1, &clock, 90 * DAY).await;
    let now = Timestamp::from_unix(clock.unix_now());
    change(&hosts[0], |cluster| {
        let mut cluster = cluster.clone();
        cluster.set_node_cert_expiry(2 * HOUR, now);
        cluster
    })
    .await;
    for host in &hosts {
        until("a certificate of the new validity", async || {
            (host.identity().expiry().abs_diff(2 * HOUR) < Duration::from_secs(5)).then_some(())
        })
        .await;
    }
    // The cluster must remember that certificates with the old 90-day validity may still exist.
    let cluster = cluster_of(&hosts[0]).await;
    assert!(cluster.certificates_expire_by(now) >= now.plus(90 * DAY));
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: root-load
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ca_rotation_during_writes_loses_nothing() {
    let clock = OffsetClock::default();
    let mut hosts = cluster(3, 1, &clock, 90 * DAY).await;
    let tasks = Tasks::new();
    let down = watch_for_down(&hosts[0], &tasks);
    let id = try_create(&*hosts[1].store(), "web", 4).await.expect("a service");
    let before = until_running(&hosts[0], &id, 4).await;
    let old = cluster_of(&hosts[0]).await;

    let (acknowledged, written) = watch::channel(Vec::<ServiceId>::new());
    let stores: Vec<_> = hosts[..3].iter().map(Host::store).collect();
    tasks.spawn("writes", async move {
        for n in 0.. {
            if let Ok(id) = try_create(&*stores[n % stores.len()], &format!("empty{n}"), 0).await {
                acknowledged.send_modify(|ids| ids.push(id));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    until("writes to flow", async || (written.borrow().len() > 5).then_some(())).await;
    rotate(&hosts[0]).await;
    assert!(
        cluster_of(&hosts[1]).await.security.root_rotation.is_some()
            || cluster_of(&hosts[1]).await.root_ca != old.root_ca
    );
    let new = until("the CA rotation to finish", async || {
        let cluster = cluster_of(&hosts[2]).await;
        (cluster.security.root_rotation.is_none() && cluster.root_ca != old.root_ca).then_some(cluster)
    })
    .await;
    for host in &hosts {
        until("every node to trust the new root alone", async || {
            let identity = host.identity();
            (identity.root_pem == new.root_ca.cert_pem).then_some(())
        })
        .await;
        assert_eq!(Some(host.identity().issuer()), ca::describe_root(&new.root_ca.cert_pem).as_ref());
    }
    let at_the_end = written.borrow().len();
    until("writes to continue", async || (written.borrow().len() > at_the_end + 5).then_some(())).await;
    assert!(tasks.shutdown(WAIT_TIMEOUT).await);

    let state = state(&hosts[0]).await;
    let lost: Vec<_> = written.borrow().iter().filter(|id| state.service(id).is_none()).cloned().collect();
    assert_eq!(lost, [], "an acknowledged write is lost");
    assert_eq!(until_running(&hosts[0], &id, 4).await, before, "a task was restarted");
    assert_eq!(*down.borrow(), BTreeSet::new(), "a node was marked down");
    // The nodes report the new root CA, as `node ls` shows.
    until("every node to report the new root CA", async || {
        let state = hosts[0].store().local();
        let reported_root =
            |n: &Arc<model::Node>| n.description.as_ref().and_then(|d| d.tls.clone()).map(|t| t.trust_root_pem);
        state.nodes().all(|n| reported_root(n).as_ref() == Some(&new.root_ca.cert_pem)).then_some(())
    })
    .await;

    // A join token contains the fingerprint of the root CA, so only the new tokens work.
    let newcomer = Host::start_with(new_net(), 9, &clock).await;
    let error = newcomer.join(&hosts[0], &old.join_tokens.worker).await.unwrap_err();
    assert!(error.to_string().contains("remote CA does not match fingerprint"), "{error}");
    newcomer.join(&hosts[0], &new.join_tokens.manager).await.expect("join");
    // A restarted daemon rejoins.
    hosts[1].halt().await;
    hosts[1].boot().await;
    hosts.push(newcomer);
    all_ready(&hosts[0], 5).await;
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: root-end
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ca_rotation_waits_for_an_offline_node() {
    let clock = OffsetClock::default();
    let mut hosts = cluster(1, 2, &clock, 90 * DAY).await;
    let old = cluster_of(&hosts[0]).await;
    hosts[2].halt().await;
    rotate(&hosts[0]).await;
    let rotating = cluster_of(&hosts[0]).await;
    for host in &hosts[..2] {
        until("the running nodes to switch to the new root CA", async || {
            let issuer = ca::describe_root(&rotating.signing_root().cert_pem);
            (Some(host.identity().issuer()) == issuer.as_ref()).then_some(())
        })
        .await;
    }
    // A node joins with the old token and immediately gets a certificate from the new root CA.
    let newcomer = Host::start_with(new_net(), 9, &clock).await;
    newcomer.join(&hosts[0], &rotating.join_tokens.worker).await.expect("join");
    assert_eq!(newcomer.identity().root_pem, rotating.trusted_roots_pem());
    assert!(cluster_of(&hosts[0]).await.security.root_rotation.is_some(), "the rotation still waits for one node");
    assert_eq!(rotating.join_tokens, old.join_tokens);

    hosts[2].boot().await;
    until("the CA rotation to finish", async || {
        let cluster = cluster_of(&hosts[0]).await;
        (cluster.security.root_rotation.is_none() && cluster.root_ca == *rotating.signing_root()).then_some(())
    })
    .await;
    hosts.push(newcomer);
    all_ready(&hosts[0], 4).await;
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: cert-late
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn expired_worker_errors_and_sole_manager_renews() {
    let clock = OffsetClock::default();
    let mut hosts = cluster(1, 1, &clock, 90 * DAY).await;
    for host in &mut hosts {
        host.halt().await;
    }
    clock.set_offset(100 * DAY);
    for host in &mut hosts {
        host.boot().await;
    }
    until("the manager to resume", async || (hosts[0].node().local().state == LocalState::Manager).then_some(())).await;
    let worker = hosts[1].id();
    let LocalState::Error(message) = hosts[1].node().local().state else {
        panic!("the worker's certificate should have expired")
    };
    assert!(
        message.starts_with("Swarm certificates have expired. To replace them, leave the swarm and join again."),
        "{message}"
    );
    assert!(message.contains(&format!("the certificate of this node ({worker}) has expired at 20")), "{message}");
    // Follows the advice in the message.
    hosts[1].node().leave(true).await.expect("it leaves");
    hosts[1].join(&hosts[0], &cluster_of(&hosts[0]).await.join_tokens.worker).await.expect("it joins again");
    until("both to be ready", async || {
        let state = state(&hosts[0]).await;
        let ready = |id: &NodeId| state.node(id).is_some_and(|n| n.status.state == NodeState::Ready);
        (ready(&hosts[0].id()) && ready(&hosts[1].id())).then_some(())
    })
    .await;
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: cert-clocks
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn swarm_survives_correction_of_a_fast_clock() {
    let clock = OffsetClock::default();
    clock.set_offset(5 * DAY);
    let mut hosts = cluster(2, 1, &clock, 90 * DAY).await;
    for host in &mut hosts {
        host.halt().await;
    }
    clock.set_offset(Duration::ZERO);
    for host in &mut hosts {
        host.boot().await;
    }
    for host in &hosts {
        until("a valid certificate", async || (host.identity().validity().0 < clock.unix_now()).then_some(())).await;
    }
    let id = try_create(&*hosts[1].store(), "web", 3).await.expect("a service");
    until_running(&hosts[0], &id, 3).await;
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: cert-clocks
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn swarm_works_after_a_boot_in_the_past_and_after_the_correction() {
    let clock = OffsetClock::default();
    clock.set_offset(200 * DAY);
    let mut hosts = cluster(1, 1, &clock, 90 * DAY).await;
    let issued: Vec<_> = hosts.iter().map(|host| host.identity().validity()).collect();
    for host in &mut hosts {
        host.halt().await;
    }
    clock.set_offset(Duration::ZERO);
    for host in &mut hosts {
        host.boot().await;
    }
    for (name, offset) in [("past", Duration::ZERO), ("present", 200 * DAY)] {
        clock.set_offset(offset);
        until("a leader", async || hosts[0].node().store().ok()?.current().await.ok()).await;
        let id = try_create(&*hosts[0].store(), name, 2).await.expect("a service");
        until_running(&hosts[0], &id, 2).await;
    }
    assert_eq!(hosts.iter().map(|host| host.identity().validity()).collect::<Vec<_>>(), issued);
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: cert-clocks
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_reports_clock_skew() {
    let clock = OffsetClock::default();
    clock.set_offset(1000 * DAY);
    let mut hosts = cluster(1, 0, &clock, 90 * DAY).await;
    let token = cluster_of(&hosts[0]).await.join_tokens.worker.clone();
    for (ahead, message) in [(0, "is not valid before"), (2000, "has expired at")] {
        let own = OffsetClock::default();
        own.set_offset(ahead * DAY);
        let mut joiner = Host::start_with(new_net(), 9, &own).await;
        let error = joiner.join(&hosts[0], &token).await.unwrap_err().to_string();
        let expected = format!("the certificate of the manager at {}:2377 {message} ", hosts[0].ip);
        assert!(error.contains(&expected) && error.contains("; this node's clock shows 20"), "{error}");
        joiner.halt().await;
    }
    hosts[0].halt().await;
}

/// Returns channels that present this identity.
fn channels(host: &Host, identity: Identity) -> Channels {
    let (_, identity) = watch::channel(Some(Arc::new(identity)));
    Channels::new(host.env(), identity, ChannelTimings::default())
}

/// Calls three manager-only RPCs (read index, pre-vote and report) and returns their status codes.
async fn call_manager_rpcs(channels: &Channels, at: &Host) -> (Code, Code, Code) {
    let code = |r: Result<(), tonic::Status>| r.map_or_else(|s| s.code(), |()| Code::Ok);
    let channel = channels.manager(&format!("{}:2377", at.ip)).expect("an address");
    let read = rpc::cluster_client(channel.clone()).read_index(rpc::proto::cluster::ReadIndexRequest::default()).await;
    let vote = rpc::raft_client(channel.clone()).pre_vote(rpc::proto::raft::VoteRequest::default()).await;
    let report = rpc::cluster_client(channel).report(rpc::proto::cluster::ReportRequest::default()).await;
    (code(read.map(drop)), code(vote.map(drop)), code(report.map(drop)))
}

// Promise: cert-demoted
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attack_08_demoted_certificate_is_denied() {
    let clock = OffsetClock::default();
    let mut hosts = cluster(3, 0, &clock, 90 * DAY).await;
    let id = hosts[2].id();
    let stolen = Identity::clone(&hosts[2].identity());
    let open = call_manager_rpcs(&channels(&hosts[0], stolen.clone()), &hosts[0]).await;
    assert!(open.0 != Code::PermissionDenied && open.1 != Code::PermissionDenied, "before demotion: {open:?}");

    set_role(&hosts[0], &id, Role::Worker).await;
    let denied = (Code::PermissionDenied, Code::PermissionDenied, Code::PermissionDenied);
    for at in [0, 1] {
        until("the old certificate to be denied", async || {
            (call_manager_rpcs(&channels(&hosts[0], stolen.clone()), &hosts[at]).await == denied).then_some(())
        })
        .await;
    }
    until("the node to become a worker", async || (hosts[2].node().local().state == LocalState::Worker).then_some(()))
        .await;
    // After a new promotion, only the new certificate has manager rights.
    set_role(&hosts[0], &id, Role::Manager).await;
    until("the node to be a Raft voter again", async || {
        let view = hosts[0].node().raft()?;
        (view.managers.values().filter(|m| m.voter).count() == 3 && hosts[2].identity().role == Role::Manager)
            .then_some(())
    })
    .await;
    until("the node to serve reads", async || hosts[2].node().store().ok()?.current().await.ok()).await;
    for at in [0, 1, 2] {
        until("this manager to know of the promotion", async || hosts[at].store().current().await.ok()).await;
        assert_eq!(call_manager_rpcs(&channels(&hosts[0], stolen.clone()), &hosts[at]).await, denied, "manager {at}");
    }
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: manager-retry
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[allow(clippy::disallowed_methods)] // simulates another process on the node's port
async fn promotion_retries_until_the_port_is_free() {
    let mut hosts = cluster(1, 1, &OffsetClock::default(), 90 * DAY).await;
    let taken =
        tokio::net::TcpListener::bind((hosts[1].ip.as_str(), 2377)).await.expect("a worker does not bind this port");
    set_role(&hosts[0], &hosts[1].id(), Role::Manager).await;
    until("a manager certificate", async || (hosts[1].identity().role == Role::Manager).then_some(())).await;
    // Trigger another renewal. One background task both starts the manager and renews the certificate, so a completed
    // renewal proves that the node has tried to start the manager.
    let before = hosts[1].identity().cert_chain_pem.clone();
    change(&hosts[0], |cluster| {
        let mut cluster = cluster.clone();
        cluster.spec.node_cert_expiry = 60 * DAY;
        cluster
    })
    .await;
    until("another certificate", async || (hosts[1].identity().cert_chain_pem != before).then_some(())).await;
    drop(taken);
    until("the node to be a Raft voter", async || {
        let view = hosts[0].node().raft()?;
        (view.managers.values().filter(|m| m.voter).count() == 2).then_some(())
    })
    .await;
    for host in &mut hosts {
        host.halt().await;
    }
}

/// A demoted manager stops forwarding agent reports to the leader. The nodes that were connected to that manager must
/// not be marked down as a result.
// Promise: manager-demoted
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demotion_marks_no_node_down() {
    let clock = OffsetClock::default();
    let mut hosts = cluster(2, 3, &clock, 90 * DAY).await;
    let tasks = Tasks::new();
    let down = watch_for_down(&hosts[0], &tasks);
    let id = try_create(&*hosts[0].store(), "web", 5).await.expect("a service");
    let before = until_running(&hosts[0], &id, 5).await;
    for _ in 0..2 {
        set_role(&hosts[0], &hosts[1].id(), Role::Worker).await;
        until("the node to become a worker", async || {
            (hosts[1].node().local().state == LocalState::Worker).then_some(())
        })
        .await;
        all_ready(&hosts[0], 5).await;
        set_role(&hosts[0], &hosts[1].id(), Role::Manager).await;
        until("the node to be a Raft voter again", async || {
            let view = hosts[0].node().raft()?;
            (view.managers.values().filter(|m| m.voter).count() == 2).then_some(())
        })
        .await;
    }
    assert_eq!(*down.borrow(), BTreeSet::new(), "a node was marked down");
    assert_eq!(until_running(&hosts[0], &id, 5).await, before, "a task was restarted");
    tasks.shutdown(WAIT_TIMEOUT).await;
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: cert-removed
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attack_08_removed_certificate_is_denied() {
    let clock = OffsetClock::default();
    let mut hosts = cluster(1, 1, &clock, 90 * DAY).await;
    let id = hosts[1].id();
    let worker = Identity::clone(&hosts[1].identity());
    // Also tests a manager certificate, which an attacker with past access to the CA key could have issued.
    let cluster = cluster_of(&hosts[0]).await;
    let key = NodeKey::generate().expect("a key");
    let csr = Csr::parse(&key.csr_pem().expect("a request")).expect("a request");
    let grant = CertificateGrant { node_id: id.clone(), role: Role::Manager, expiry: 90 * DAY };
    let index = state(&hosts[0]).await.index();
    let authority = LocalCa::for_cluster(&cluster).expect("an authority");
    let chain =
        authority.issue_from(index, &csr, &grant, clock.unix_now(), &seams::real::OsRand).expect("a certificate");
    let manager = Identity::new(chain, key.key_pem(), cluster.trusted_roots_pem()).expect("an identity");

    hosts[1].halt().await;
    until("the node to be removed", async || {
        let state = state(&hosts[0]).await;
        let node = state.node(&id)?;
        let mut tx = Transaction::new(Timestamp(1));
        tx.remove(&id, node.meta.version);
        hosts[0].store().propose(tx).await.ok()
    })
    .await;
    // The test does not add the node to the list of removed nodes. The manager must still reject both certificates. Its
    // copy of the state is newer than the certificates, so it has already seen the node join. If the node is missing
    // now, it must have been removed.
    for (what, identity) in [("worker", worker), ("manager", manager)] {
        let channels = channels(&hosts[0], identity);
        let denied = (Code::PermissionDenied, Code::PermissionDenied, Code::PermissionDenied);
        assert_eq!(call_manager_rpcs(&channels, &hosts[0]).await, denied, "{what}");
        let channel = channels.manager(&format!("{}:2377", hosts[0].ip)).expect("an address");
        let renew = rpc::proto::ca::RenewNodeCertificateRequest { csr_pem: key.csr_pem().expect("a request") };
        let error = rpc::node_ca_client(channel).renew_node_certificate(renew).await.unwrap_err();
        assert_eq!(error.code(), Code::PermissionDenied, "{what}");
    }
    hosts[0].halt().await;
}

// Promise: S25
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attack_12_another_nodes_raft_id_is_rejected() {
    let clock = OffsetClock::default();
    let mut hosts = cluster(2, 1, &clock, 90 * DAY).await;
    let raft_id_of = |state: &Snapshot, id: &NodeId| state.node(id).and_then(|n| n.manager.as_ref()).map(|m| m.raft_id);
    let taken = raft_id_of(&state(&hosts[0]).await, &hosts[1].id()).expect("a manager");
    // One manager requests the other's Raft ID.
    let channels = channels(&hosts[0], Identity::clone(&hosts[0].identity()));
    let try_join = async |raft_id: u64| {
        let request =
            rpc::proto::cluster::JoinRequest { raft_id, addr: format!("{}:2377", hosts[0].ip), ..Default::default() };
        for at in [0, 1] {
            let channel = channels.manager(&format!("{}:2377", hosts[at].ip)).expect("an address");
            let response = rpc::cluster_client(channel).join(request.clone()).await.expect("an answer").into_inner();
            if let Some(rpc::proto::cluster::join_response::Outcome::Refused(reason)) = response.outcome {
                return Some(reason);
            }
        }
        None
    };
    let reason = try_join(taken).await.expect("the join is rejected");
    assert!(reason.contains("another node, and ids are never reused"), "{reason}");
    // The ID stays reserved after its owner has left the group.
    let id = hosts[1].id();
    set_role(&hosts[0], &id, Role::Worker).await;
    until("the demotion", async || state(&hosts[0]).await.node(&id).is_some_and(|n| n.manager.is_none()).then_some(()))
        .await;
    let reason = until("the join to be rejected", async || try_join(taken).await).await;
    assert!(reason.contains("another node, and ids are never reused"), "{reason}");
    for host in &mut hosts {
        host.halt().await;
    }
}
