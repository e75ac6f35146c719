//! Privilege escalation attempts with a worker's certificate, modeled on CVE-2026-115539, a vulnerability outside
//! Swarmlite. The attacker sends gRPC metadata that claims the manager role. The tests call both the leader and the
//! followers, including during a leader change.
//!
//! A test named `attack_N_*` covers attack N in `docs/internals/security.md`.

use crate::support::{Host, cluster, state, until};
use ca::{NodeKey, Peer};
use model::{NodeId, Role};
use rpc::access::TABLE;
use rpc::proto::ca::RenewNodeCertificateRequest;
use rpc::{ChannelTimings, Channels, RequiredRole};
use std::time::Duration;
use tokio::sync::watch;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::{AsciiMetadataKey, MetadataValue};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

/// The gRPC metadata that the attacker forges. It includes the keys that SwarmKit's proxy trusted, and similar keys.
const CLAIMS: [(&str, &str); 5] = [
    ("tls-cert-organizational-unit", "swarm-manager"),
    ("forwarded-org-unit", "swarm-manager"),
    ("x-forwarded-node-id", "1111111111111111111111111"),
    ("remote_addr", "127.0.0.1:2377"),
    ("redirect", ""),
];

/// Returns the channels of an attacker who has copied this node's key and certificate.
fn stolen_channels(of: &Host) -> Channels {
    let identity = of.node().watch_identity().expect("it is in a swarm");
    let (_, watch) = watch::channel(Some(identity));
    Channels::new(seams::real::env(), watch, ChannelTimings::default())
}

fn addr(of: &Host) -> String {
    format!("{}:2377", of.ip)
}

fn claim<T>(mut request: Request<T>, manager: &NodeId) -> Request<T> {
    for (key, value) in CLAIMS {
        let key: AsciiMetadataKey = key.parse().expect("a key");
        request.metadata_mut().insert(key, value.parse().expect("a value"));
    }
    let manager: MetadataValue<_> = manager.as_str().parse().expect("a node ID is valid metadata");
    request.metadata_mut().insert("tls-cert-common-name", manager);
    request
}

async fn call(channel: Channel, path: &'static str, manager: &NodeId) -> Status {
    let mut grpc = tonic::client::Grpc::new(channel);
    grpc.ready().await.expect("a connection");
    let request = claim(Request::new(()), manager);
    let response = grpc.unary::<(), (), _>(request, PathAndQuery::from_static(path), ProstCodec::default()).await;
    response.err().unwrap_or_else(|| Status::ok("the call succeeded"))
}

#[tokio::test(flavor = "multi_thread")]
async fn attack_10_metadata_claims_grant_no_rights() {
    let hosts = cluster(3, 1).await;
    let worker = stolen_channels(&hosts[3]);
    for manager in &hosts[..3] {
        for row in TABLE.iter().filter(|r| matches!(r.required_role, RequiredRole::Manager | RequiredRole::RaftPeer)) {
            let channel = worker.manager(&addr(manager)).expect("an address");
            let status = call(channel, row.path, &manager.id()).await;
            assert_eq!(status.code(), Code::PermissionDenied, "{} at {}: {status:?}", row.path, manager.ip);
        }
    }
}

/// Renews the certificate and returns the identity in it, or `None` while the manager cannot sign.
async fn renew(channels: &Channels, at: &Host, manager: &NodeId) -> Option<Peer> {
    let key = NodeKey::generate().expect("a key");
    let request = RenewNodeCertificateRequest { csr_pem: key.csr_pem().expect("a request") };
    let mut client = rpc::node_ca_client(channels.manager(&addr(at)).expect("an address"));
    let response = client.renew_node_certificate(claim(Request::new(request), manager));
    let response = tokio::time::timeout(Duration::from_secs(10), response).await.ok()?.ok()?.into_inner();
    let chain = ca::Identity::new(response.certificate_pem, key.key_pem(), root_pem(at).await)
        .expect("the renewed certificate chains to the cluster's root CA");
    assert_eq!(
        response.role,
        ca::role_ou(chain.role).trim_start_matches("swarm-"),
        "the response and the certificate agree"
    );
    Some(Peer { node_id: chain.node_id, role: chain.role, cluster_id: chain.cluster_id })
}

async fn root_pem(at: &Host) -> String {
    at.node().watch_identity().expect("it is in a swarm").root_pem.clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn attack_11_stale_leader_cannot_promote_a_worker() {
    let mut hosts = cluster(3, 1).await;
    let (worker, victim, manager) = (stolen_channels(&hosts[3]), hosts[3].id(), hosts[0].id());
    // The leader and the followers all issue a worker certificate.
    for at in &hosts[..3] {
        let got = renew(&worker, at, &manager).await.expect("the renewal succeeds");
        assert_eq!((got.node_id, got.role), (victim.clone(), Role::Worker), "at {}", at.ip);
    }
    // Stop the leader while sending renewals to the followers, which may not have noticed yet.
    let (renewing, halting) = {
        let (founder, rest) = hosts.split_at_mut(1);
        let rest = &*rest;
        let renewing = async {
            let mut signed = 0;
            for round in 0..20 {
                if let Some(got) = renew(&worker, &rest[round % 2], &manager).await {
                    assert_eq!((got.node_id, got.role), (victim.clone(), Role::Worker), "round {round}");
                    signed += 1;
                }
            }
            signed
        };
        tokio::join!(renewing, founder[0].halt())
    };
    let ((), signed) = (halting, renewing);
    assert!(signed > 0, "at least one renewal succeeded");
    // The node is still a worker.
    until("a leader", async || hosts[1].store().current().await.ok().map(|_| ())).await;
    let state = state(&hosts[1]).await;
    let node = state.node(&victim).expect("it is still a node");
    assert_eq!((node.spec.role, node.manager.as_ref()), (Role::Worker, None));
    assert_eq!(state.nodes().filter(|n| n.spec.role == Role::Manager).count(), 3);
}
