//! External CAs, which sign node certificates instead of the managers. The tests run whole nodes in one process on
//! loopback addresses, with a scriptable signing service.
//!
//! An attestation is a value embedded in a certificate. It proves that a manager requested the certificate.

use crate::support::cfssl::{CaBehavior, Cfssl, new_root, sign};
use crate::support::{self, Host, OffsetClock, all_ready, ip, new_net, state, until};
use api::{InitOptions, LocalState, NewRoot, Swarm as _, SwarmError};
use ca::{CertificateGrant, Csr, Identity, NodeKey};
use model::{Cluster, CustomJoinToken, ExternalCa, NodeId, NodeState, Role, RootCa, Timestamp};
use rpc::{ChannelTimings, Channels};
use seams::Clock as _;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use store::Transaction;
use swarmlite_node::NodeConfig;
use swarmlite_node::backup::{BackupKey, restore};
use tokio::sync::watch;
use tonic::Code;

const HOUR: Duration = Duration::from_secs(3600);
const DENIED: (Code, Code) = (Code::PermissionDenied, Code::PermissionDenied);

async fn cluster_of(host: &Host) -> Cluster {
    Cluster::clone(state(host).await.cluster().expect("a cluster"))
}

/// Changes the cluster object as the API does.
async fn change(host: &Host, mut by: impl FnMut(&mut Cluster)) {
    until("the cluster to be changed", async || {
        let mut cluster = cluster_of(host).await;
        by(&mut cluster);
        let mut tx = Transaction::new(Timestamp(1));
        tx.update(cluster);
        host.store().propose(tx).await.ok()
    })
    .await;
}

/// Returns the cluster with these external CAs, as the API would set them.
fn with_external_cas(mut cluster: Cluster, cas: &[ExternalCa]) -> Cluster {
    cluster.spec.external_cas = cas.to_vec();
    if cluster.security.attestation.is_none() {
        cluster.security.attestation = Some(ca::generate_attestation_key(&seams::real::OsRand));
    }
    cluster
}

/// Runs `swarm ca --rotate` and waits until every node has switched.
async fn rotate(host: &Host, cas: &[ExternalCa], to: impl Fn() -> NewRoot) -> Result<(), SwarmError> {
    until("the CA rotation to start", async || {
        let cluster = with_external_cas(cluster_of(host).await, cas);
        match host.node().begin_rotation(&cluster, to()).await {
            Err(e) => Some(Err(e)),
            Ok(cluster) => {
                let mut tx = Transaction::new(Timestamp(1));
                tx.update(cluster);
                host.store().propose(tx).await.ok().map(|_| Ok(()))
            }
        }
    })
    .await?;
    until("the CA rotation to finish", async || cluster_of(host).await.security.root_rotation.is_none().then_some(()))
        .await;
    Ok(())
}

fn external_root(root: &RootCa) -> NewRoot {
    NewRoot::External { cert_pem: root.cert_pem.clone() }
}

async fn until_attestations_required(host: &Host) {
    until("attestations to be required", async || {
        cluster_of(host).await.security.attestation.is_some_and(|g| g.required).then_some(())
    })
    .await;
}

/// Starts a cluster and rotates its root to an external CA.
async fn cluster_with_external_ca(managers: u8, workers: u8, clock: &OffsetClock) -> (Vec<Host>, Cfssl) {
    let hosts = support::cluster_with(managers, workers, clock, InitOptions::default()).await;
    let old = cluster_of(&hosts[0]).await.root_ca.cert_pem;
    let ca = Cfssl::start(&hosts[0].ip, new_root(), &[&old], clock).await;
    rotate(&hosts[0], &[ca.spec()], || external_root(&ca.root)).await.expect("the CA rotation succeeds");
    until_attestations_required(&hosts[0]).await;
    (hosts, ca)
}

/// Promotes or demotes a node as the API does.
async fn set_role(by: &Host, id: &NodeId, role: Role) {
    until("the role to be written", async || {
        let state = state(by).await;
        let mut node = model::Node::clone(state.node(id)?);
        let mut tx = Transaction::new(Timestamp(1));
        if role == Role::Manager {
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

/// Calls two manager-only RPCs (read index and pre-vote) and returns their status codes.
async fn call_manager_rpcs(identity: &Identity, at: &Host) -> (Code, Code) {
    let (_, identity) = watch::channel(Some(Arc::new(identity.clone())));
    let channels = Channels::new(at.env(), identity, ChannelTimings::default());
    let code = |r: Result<(), tonic::Status>| r.map_or_else(|s| s.code(), |()| Code::Ok);
    let channel = channels.manager(&format!("{}:2377", at.ip)).expect("an address");
    let read = rpc::cluster_client(channel.clone()).read_index(rpc::proto::cluster::ReadIndexRequest::default()).await;
    let vote = rpc::raft_client(channel).pre_vote(rpc::proto::raft::VoteRequest::default()).await;
    (code(read.map(drop)), code(vote.map(drop)))
}

async fn until_voters(host: &Host, count: usize) {
    until("the managers to be in the group", async || {
        let view = host.node().raft()?;
        (view.managers.values().filter(|m| m.voter).count() == count).then_some(())
    })
    .await;
}

async fn until_role(host: &Host, role: Role) {
    let expected = if role == Role::Manager { LocalState::Manager } else { LocalState::Worker };
    until("the node to have the role", async || {
        (host.identity().role == role && host.node().local().state == expected).then_some(())
    })
    .await;
}

// Promise: ca-signs
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn external_ca_signs_joins_renewals_and_promotions() {
    let clock = OffsetClock::default();
    let (mut hosts, ca) = cluster_with_external_ca(1, 1, &clock).await;
    let net = new_net();
    let cluster = cluster_of(&hosts[0]).await;
    assert_eq!((cluster.root_ca.cert_pem.trim(), cluster.root_ca.has_key()), (ca.root.cert_pem.trim(), false));
    let before = ca.requests().len();
    for (n, token) in [(2, &cluster.join_tokens.worker), (3, &cluster.join_tokens.manager)] {
        let host = Host::start_with(net, n, &clock).await;
        host.join(&hosts[0], token).await.expect("join");
        hosts.push(host);
    }
    all_ready(&hosts[0], 4).await;
    until_voters(&hosts[0], 2).await;
    let requests = ca.requests();
    assert!(
        requests.len() >= before + 2 && requests.iter().all(|(_, authenticated)| *authenticated),
        "managers must send the signing requests with a client certificate"
    );
    for host in &hosts {
        assert!(host.identity().issuance().is_attested());
    }

    // Certificates are renewed in time, whatever validity the CA gives them.
    ca.valid_for(50 * HOUR);
    clock.set_offset(25 * 24 * HOUR);
    change(&hosts[0], |cluster| drop(cluster.spec.labels.insert("look".into(), "now".into()))).await;
    for host in &hosts {
        until("the certificate to be renewed", async || {
            let until = host.identity().validity().1;
            (until > clock.unix_now() && until < clock.unix_now() + 51 * HOUR).then_some(())
        })
        .await;
    }

    // After promotion, demotion and another promotion, only the newest certificate has manager rights.
    let id = hosts[1].id();
    set_role(&hosts[0], &id, Role::Manager).await;
    until_role(&hosts[1], Role::Manager).await;
    until_voters(&hosts[0], 3).await;
    let stolen = Identity::clone(&hosts[1].identity());
    assert_ne!(call_manager_rpcs(&stolen, &hosts[0]).await, DENIED, "a valid manager is accepted");
    set_role(&hosts[0], &id, Role::Worker).await;
    until_role(&hosts[1], Role::Worker).await;
    until("the old certificate to be denied", async || {
        (call_manager_rpcs(&stolen, &hosts[0]).await == DENIED).then_some(())
    })
    .await;
    set_role(&hosts[0], &id, Role::Manager).await;
    until_role(&hosts[1], Role::Manager).await;
    until_voters(&hosts[0], 3).await;
    assert_ne!(call_manager_rpcs(&hosts[1].identity(), &hosts[0]).await, DENIED);
    assert_eq!(call_manager_rpcs(&stolen, &hosts[0]).await, DENIED);
    ca.stop().await;
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: ca-answers
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ca_failure_is_reported_and_keeps_the_token() {
    let clock = OffsetClock::default();
    let (mut hosts, ca) = cluster_with_external_ca(1, 0, &clock).await;
    // A single-use token.
    let standing = cluster_of(&hosts[0]).await.join_tokens.worker;
    let token = format!("{}-{:0>25}", standing.rsplit_once('-').expect("a token").0, "once");
    let made = CustomJoinToken {
        role: Role::Worker,
        digest: ca::token_digest(&token),
        created_at: Timestamp(1),
        expires_at: None,
        uses_left: Some(1),
        labels: Default::default(),
        root_digest: String::new(),
    };
    change(&hosts[0], |cluster| drop(cluster.security.tokens.insert("once".into(), made.clone()))).await;
    let (channel, csr_pem) = {
        let (_, no_identity) = watch::channel(None);
        let channels = Channels::new(hosts[0].env(), no_identity, ChannelTimings::default());
        let channel = channels.anonymous(&format!("{}:2377", hosts[0].ip), &ca.root.cert_pem).expect("an address");
        (channel, NodeKey::generate().and_then(|key| key.csr_pem()).expect("a request"))
    };
    let request_certificate = async || {
        let request = rpc::proto::ca::IssueNodeCertificateRequest {
            token: token.clone(),
            csr_pem: csr_pem.clone(),
            reads_format: model::persisted::FORMAT,
            ..Default::default()
        };
        rpc::node_ca_client(channel.clone()).issue_node_certificate(request).await
    };
    for (mood, message) in [
        (CaBehavior::Rejects, "it rejected the request: not on a Sunday (code 5200)"),
        (CaBehavior::Garbage, "is not from a cfssl signing service"),
        (CaBehavior::Oversized, "its response is longer than 256 KiB"),
        (CaBehavior::Slow, "no response within"),
        (CaBehavior::OtherKey, "its public key differs from the one in the signing request"),
        (CaBehavior::OtherRoot, "not a client and server certificate signed by the swarm's root CA"),
        (CaBehavior::Promotes, "its node, role or swarm differs from the request"),
        (CaBehavior::Unattested, "its names differ from the requested ones"),
    ] {
        ca.set_behavior(mood);
        let rejection = request_certificate().await.expect_err("there is no certificate");
        assert_eq!(rejection.code(), Code::Unavailable, "{mood:?}: {rejection}");
        let text = rejection.message();
        let prefix = format!("cannot get a certificate from the swarm's external certificate authority: {}", ca.url);
        assert!(text.contains(&prefix) && text.contains(message), "{mood:?}: {text}");
        let state = state(&hosts[0]).await;
        assert_eq!(state.nodes().len(), 1, "{mood:?}: nothing is left behind");
        assert_eq!(state.cluster().expect("a cluster").security.tokens["once"].uses_left, Some(1), "{mood:?}");
    }
    // A joining node that disconnects while the CA is slow leaves nothing behind either.
    ca.set_behavior(CaBehavior::Slow);
    let before = ca.requests().len();
    tokio::select! {
        biased;
        response = request_certificate() => panic!("the request should still be pending: {response:?}"),
        () = until("the CA to receive the request", async || (ca.requests().len() > before).then_some(())) => {}
    }
    until("the admission to be rolled back", async || {
        let state = state(&hosts[0]).await;
        let left = state.cluster()?.security.tokens["once"].uses_left;
        (state.nodes().len() == 1 && left == Some(1)).then_some(())
    })
    .await;
    // A real join reports the same error to the user. A second CA then takes over.
    ca.set_behavior(CaBehavior::Rejects);
    let joiner = Host::start_with(new_net(), 1, &clock).await;
    let error = joiner.join(&hosts[0], &token).await.expect_err("no certificate");
    let error = error.to_string();
    assert!(error.contains("cannot join the swarm through") && error.contains("not on a Sunday"), "{error}");
    let second = Cfssl::start(&ip(new_net(), 1), ca.root.clone(), &[], &clock).await;
    change(&hosts[0], |cluster| cluster.spec.external_cas.push(second.spec())).await;
    until("the node to join", async || {
        if joiner.node().local().state == LocalState::Inactive {
            let _again = joiner.join(&hosts[0], &token).await;
        }
        (joiner.node().local().state == LocalState::Worker).then_some(())
    })
    .await;
    assert_eq!(cluster_of(&hosts[0]).await.security.tokens["once"].uses_left, Some(0));
    assert!(!second.requests().is_empty());
    hosts.push(joiner);
    for host in &mut hosts {
        host.halt().await;
    }
    ca.stop().await;
    second.stop().await;
}

// Promise: ca-marks
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn attack_09_unrequested_certificate_is_denied() {
    let clock = OffsetClock::default();
    let (mut hosts, ca) = cluster_with_external_ca(2, 1, &clock).await;
    let cluster = cluster_of(&hosts[0]).await;
    let identity = |key: &NodeKey, request: &serde_json::Value| {
        let leaf = sign(&ca.root, request, clock.unix_now(), 24 * HOUR, true);
        Identity::new(format!("{leaf}{}", ca.root.cert_pem), key.key_pem(), ca.root.cert_pem.clone())
    };
    let honest = ca.requests().into_iter().map(|(request, _)| request);
    let manager = honest.clone().find(|r| r["hosts"][0] == "swarm-manager").expect("a manager's request");
    // Forges certificates for an existing and a nonexistent manager, with and without an attestation copied from
    // another certificate.
    let mut unknown = manager.clone();
    unknown["subject"]["CN"] = json!("x".repeat(25));
    unknown["hosts"][1] = json!("x".repeat(25));
    let key = NodeKey::generate().expect("a key");
    for mut request in [manager, unknown] {
        request["certificate_request"] = json!(key.csr_pem().expect("a request"));
        for attested in [true, false] {
            if !attested {
                request["hosts"].as_array_mut().expect("names").pop();
            }
            let forged = identity(&key, &request).expect("a chain to the root");
            assert_eq!((forged.role, forged.cluster_id.clone()), (Role::Manager, cluster.id.clone()));
            for at in &hosts[..2] {
                assert_eq!(call_manager_rpcs(&forged, at).await, DENIED, "{request}");
            }
        }
    }
    // A worker's attestation does not work in a manager certificate.
    let worker = hosts[2].identity();
    let key = NodeKey::generate().expect("a key");
    let csr_pem = key.csr_pem().expect("a request");
    let grant = CertificateGrant { node_id: hosts[2].id(), role: Role::Worker, expiry: HOUR };
    let authority = ca::ExternalSigner::for_cluster(&cluster).expect("a root").expect("an external CA");
    let csr = Csr::parse(&csr_pem).expect("a request");
    let granted = authority.request(worker.state_index(), &csr, &grant).expect("a request");
    let as_manager = granted.body().replace("swarm-worker", "swarm-manager");
    let forged = identity(&key, &serde_json::from_str(&as_manager).expect("JSON")).expect("a chain to the root");
    assert_eq!((forged.role, call_manager_rpcs(&forged, &hosts[0]).await), (Role::Manager, DENIED));
    assert_ne!(call_manager_rpcs(&hosts[1].identity(), &hosts[0]).await, DENIED, "a valid manager is accepted");
    ca.stop().await;
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: ca-marks
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn adding_an_external_ca_requires_attestations() {
    let clock = OffsetClock::default();
    let mut hosts = support::cluster_with(1, 1, &clock, InitOptions::default()).await;
    let root = cluster_of(&hosts[0]).await.root_ca;
    let unattested = Identity::clone(&hosts[0].identity());
    assert_ne!(call_manager_rpcs(&unattested, &hosts[0]).await, DENIED, "a valid manager is accepted");
    let ca = Cfssl::start(&hosts[0].ip, root.clone(), &[], &clock).await;
    // `swarm update --external-ca` keeps the root CA and its key.
    change(&hosts[0], |cluster| *cluster = with_external_cas(cluster.clone(), &[ca.spec()])).await;
    until_attestations_required(&hosts[0]).await;
    assert!(hosts.iter().all(|host| host.identity().issuance().is_attested()));
    assert_eq!(call_manager_rpcs(&unattested, &hosts[0]).await, DENIED);
    assert_eq!(cluster_of(&hosts[0]).await.root_ca, root);
    // Without the external CA, the managers sign again, still with attestations.
    change(&hosts[0], |cluster| cluster.spec.external_cas.clear()).await;
    let requests = ca.requests().len();
    ca.stop().await;
    let host = Host::start_with(new_net(), 3, &clock).await;
    let token = cluster_of(&hosts[0]).await.join_tokens.manager;
    host.join(&hosts[0], &token).await.expect("join");
    hosts.push(host);
    until_voters(&hosts[0], 2).await;
    assert!(hosts[2].identity().issuance().is_attested());
    assert_eq!(ca.requests().len(), requests);
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: ca-marks
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn init_with_external_ca_attests_first_certificate() {
    let clock = OffsetClock::default();
    let ca = Cfssl::start(&ip(new_net(), 1), new_root(), &[], &clock).await;
    // The external CA has a root that the swarm does not use yet, so the managers sign.
    let spec = model::ClusterSpec { external_cas: vec![ca.spec()], ..Default::default() };
    let options = InitOptions { spec, ..Default::default() };
    let mut hosts = support::cluster_with(1, 1, &clock, options).await;
    assert!(hosts.iter().all(|host| host.identity().issuance().is_attested()));
    assert!(cluster_of(&hosts[0]).await.security.attestation.is_some_and(|g| g.required));
    assert!(ca.requests().is_empty());
    // An external CA configured without a root certificate is assumed to sign under the swarm's root. This one has a
    // different root, so the join fails.
    change(&hosts[0], |cluster| cluster.spec.external_cas[0].ca_cert_pem.clear()).await;
    let late = Host::start_with(new_net(), 1, &clock).await;
    let token = cluster_of(&hosts[0]).await.join_tokens.worker;
    let message = late.join(&hosts[0], &token).await.expect_err("no CA can sign").to_string();
    assert!(
        message.contains(&ca.url)
            && message.contains("the external CA's HTTPS certificate must be issued by the swarm's root CA"),
        "{message}"
    );
    hosts.push(late);
    ca.stop().await;
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: ca-restore
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_without_root_key_uses_the_external_ca() {
    let clock = OffsetClock::default();
    let (mut hosts, ca) = cluster_with_external_ca(1, 1, &clock).await;
    let key = BackupKey::generate(&seams::real::OsRand);
    let file = {
        let key = seal::Key::parse(seal::KeyFormat::Backup, &key.to_text()).expect("a key");
        hosts[0].node().backup(key).await.expect("a backup")
    };
    let mut gone = hosts.remove(0);
    gone.halt().await;
    let new_host = || {
        let host = Host { clock: clock.clone(), ..Host::stopped(&gone.ip) };
        let config = NodeConfig { listen_addr: format!("{}:2377", host.ip), ..NodeConfig::new(host.dir.path()) };
        (host, config)
    };
    ca.set_behavior(CaBehavior::Rejects);
    let (first, config) = new_host();
    let rejection = restore(&file, &key, &config, &first.context()).await.expect_err("no certificate").to_string();
    assert!(rejection.contains("not on a Sunday"), "{rejection}");
    ca.set_behavior(CaBehavior::Honest);
    let (mut new, config) = new_host();
    restore(&file, &key, &config, &new.context()).await.expect("restored");
    assert!(!ca.requests().last().expect("a request").1, "a restore has no client certificate yet");
    new.boot().await;
    assert!(new.identity().issuance().is_attested());
    until("the worker to be back", async || {
        state(&new).await.node(&hosts[0].id()).is_some_and(|n| n.status.state == NodeState::Ready).then_some(())
    })
    .await;
    ca.stop().await;
    new.halt().await;
    for host in &mut hosts {
        host.halt().await;
    }
}

// Promise: ca-moves
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_rotates_to_an_external_ca_and_back() {
    let clock = OffsetClock::default();
    let mut hosts = support::cluster_with(1, 1, &clock, InitOptions::default()).await;
    let rejection = async |cas: &[ExternalCa], to: NewRoot| {
        let cluster = with_external_cas(cluster_of(&hosts[0]).await, cas);
        match hosts[0].node().begin_rotation(&cluster, to).await {
            Err(SwarmError::Invalid(reason)) => reason,
            other => panic!("{other:?}"),
        }
    };
    let no_ca_error = |which: &str| {
        format!("there must be at least one valid, reachable external CA corresponding to the {which} CA certificate")
    };
    let old = cluster_of(&hosts[0]).await.root_ca.cert_pem;
    let ca = Cfssl::start(&hosts[0].ip, new_root(), &[&old], &clock).await;
    let unreachable = ExternalCa { url: format!("https://{}:9/sign", hosts[0].ip), ..ca.spec() };
    let of_another_root = ExternalCa { ca_cert_pem: new_root().cert_pem, ..ca.spec() };
    for cas in [vec![], vec![unreachable.clone()], vec![of_another_root]] {
        assert_eq!(rejection(&cas, external_root(&ca.root)).await, no_ca_error("desired"));
    }
    assert!(rejection(&[ca.spec()], NewRoot::External { cert_pem: "junk".into() }).await.contains("CA certificate"));

    rotate(&hosts[0], &[unreachable.clone(), ca.spec()], || external_root(&ca.root))
        .await
        .expect("one CA is reachable");
    assert!(!cluster_of(&hosts[0]).await.root_ca.has_key());
    // The swarm lacks the root's key, so it must keep a reachable external CA for that root, even to start a rotation.
    // It also cannot rotate directly to another external root.
    let without = with_external_cas(cluster_of(&hosts[0]).await, std::slice::from_ref(&unreachable));
    let Err(SwarmError::Invalid(reason)) = hosts[0].node().check_external_cas(&without).await else {
        panic!("an unreachable CA should be rejected")
    };
    assert_eq!(reason, no_ca_error("current"));
    assert_eq!(rejection(&[], NewRoot::Generated).await, no_ca_error("current"));
    // The check passes if one CA responds, even if an unresponsive CA is listed first.
    let silent = hosts[0].env().net.listen(format!("{}:0", hosts[0].ip).parse().expect("an address")).await;
    let silent = silent.expect("a port");
    let mute = ExternalCa { url: format!("https://{}/sign", silent.local_addr().expect("an address")), ..ca.spec() };
    let with_both = with_external_cas(cluster_of(&hosts[0]).await, &[mute, ca.spec()]);
    hosts[0].node().check_external_cas(&with_both).await.expect("one CA responds");
    drop(silent);
    let other = Cfssl::start(&hosts[0].ip, new_root(), &[&ca.root.cert_pem], &clock).await;
    assert_eq!(
        rejection(&[ca.spec(), other.spec()], external_root(&other.root)).await,
        "rotating from one external CA to a different external CA is not supported"
    );

    // Cross-signing fails if the signing profile of the external CA does not allow CA certificates.
    ca.set_behavior(CaBehavior::Unconstrained);
    let cluster = with_external_cas(cluster_of(&hosts[0]).await, &[ca.spec()]);
    let reason = hosts[0].node().begin_rotation(&cluster, NewRoot::Generated).await.unwrap_err().to_string();
    assert!(reason.contains("needs `\"ca_constraint\": {\"is_ca\": true}`"), "{reason}");
    ca.set_behavior(CaBehavior::Honest);
    // Rotates to a generated root CA, which the external CA cross-signs.
    rotate(&hosts[0], &[ca.spec()], || NewRoot::Generated).await.expect("rotation to a generated root");
    let cluster = cluster_of(&hosts[0]).await;
    assert!(
        cluster.root_ca.has_key() && !cluster.root_ca.has_certificate(&ca.root.cert_pem) && !cluster.uses_external_ca()
    );
    let cross_signed = ca.requests().into_iter().find(|(request, _)| request["profile"] == "CA").expect("a request");
    assert_eq!(cross_signed.0["extensions"][0]["value"], "30030101ff");
    let host = Host::start_with(new_net(), 3, &clock).await;
    host.join(&hosts[0], &cluster.join_tokens.manager).await.expect("join");
    hosts.push(host);
    until_voters(&hosts[0], 2).await;
    // Rotates back to the external root, then supplies its key, so that the managers sign under that root themselves.
    rotate(&hosts[0], &[ca.spec()], || external_root(&ca.root)).await.expect("rotation to the external root");
    let bring = || NewRoot::Given { cert_pem: ca.root.cert_pem.clone(), key_pem: ca.root.key_pem.clone() };
    ca.stop().await;
    // The request still lists the stopped CA, because clients leave the external CAs unchanged when they supply a key.
    rotate(&hosts[0], &[ca.spec()], bring).await.expect("rotation with a supplied key");
    let cluster = cluster_of(&hosts[0]).await;
    assert!(
        cluster.root_ca.has_key() && cluster.root_ca.has_certificate(&ca.root.cert_pem) && !cluster.uses_external_ca()
    );
    other.stop().await;
    for host in &mut hosts {
        host.halt().await;
    }
}
