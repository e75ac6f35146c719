//! Attacks on the control port. The number in a test's name refers to the attack list in `docs/internals/security.md`.

use crate::common::{self, MANAGER_ADDR, START, TestCluster};
use model::Role;
use parking_lot::Mutex;
use seams::Net as _;
use seams::real::OsRand;
use std::sync::Arc;
use std::time::Duration;
use swarmlite_rpc::access::TABLE;
use swarmlite_rpc::proto::ca::node_ca_server::NodeCa;
use swarmlite_rpc::proto::ca::*;
use swarmlite_rpc::{JoinError, RequiredRole, ServerLimits, node_ca_client, node_ca_server};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status};
use tonic_prost::ProstCodec;

/// Serves a root certificate and records every request.
#[derive(Clone, Default)]
struct RecordingCa {
    root_pem: String,
    received: Arc<Mutex<Vec<String>>>,
}

#[tonic::async_trait]
impl NodeCa for RecordingCa {
    async fn get_root_certificate(
        &self,
        _: Request<GetRootCertificateRequest>,
    ) -> Result<Response<GetRootCertificateResponse>, Status> {
        self.received.lock().push("root".into());
        let certificate_pem = self.root_pem.clone();
        Ok(Response::new(GetRootCertificateResponse { certificate_pem }))
    }

    async fn issue_node_certificate(
        &self,
        request: Request<IssueNodeCertificateRequest>,
    ) -> Result<Response<IssueNodeCertificateResponse>, Status> {
        self.received.lock().push(request.into_inner().token);
        Ok(Response::new(IssueNodeCertificateResponse::default()))
    }

    async fn renew_node_certificate(
        &self,
        _: Request<RenewNodeCertificateRequest>,
    ) -> Result<Response<RenewNodeCertificateResponse>, Status> {
        self.received.lock().push("renew".into());
        Ok(Response::new(RenewNodeCertificateResponse::default()))
    }
}

async fn world(limits: ServerLimits) -> (TestCluster, RecordingCa) {
    let world = TestCluster::new();
    let service = RecordingCa { root_pem: world.root.cert_pem.clone(), ..RecordingCa::default() };
    let routes = Routes::new(node_ca_server(service.clone()));
    world.serve(MANAGER_ADDR, world.member('m', Role::Manager), routes, limits).await;
    (world, service)
}

#[tokio::test]
async fn attack_05_token_is_not_sent_to_an_impostor() {
    let (world, ours) = world(ServerLimits::default()).await;
    let token = ca::generate_join_tokens(&world.root.cert_pem, &OsRand).manager;
    // Two servers impersonate the manager. The first serves its own root certificate. The second serves the swarm's
    // root certificate, but does not have its key.
    let evil_root = ca::generate_root(START, &OsRand).unwrap();
    let received: Arc<Mutex<Vec<String>>> = Arc::default();
    let channels = world.channels(None);
    for (addr, root_pem) in [("10.0.0.66:2377", &evil_root.cert_pem), ("10.0.0.67:2377", &world.root.cert_pem)] {
        let service = RecordingCa { root_pem: root_pem.clone(), received: received.clone() };
        let identity = world.identity('e', Role::Manager, 'c', &evil_root, common::HOUR);
        world.serve(addr, identity, Routes::new(node_ca_server(service)), ServerLimits::default()).await;
        match channels.fetch_root(addr, &token.parse().unwrap()).await {
            Err(error) => assert!(matches!(error, JoinError::WrongRoot(_)), "{error}"),
            Ok(root) => {
                let mut client = node_ca_client(channels.anonymous(addr, &root).unwrap());
                let request = IssueNodeCertificateRequest { token: token.clone(), ..Default::default() };
                client.issue_node_certificate(request).await.expect_err("the server lacks the root CA key");
            }
        }
    }
    assert_eq!(*received.lock(), ["root", "root"], "the token was never sent");
    assert!(ours.received.lock().is_empty());
}

#[tokio::test]
async fn attack_06_worker_cannot_call_manager_rpcs() {
    let (world, service) = world(ServerLimits::default()).await;
    let channel = world.channels(Some(world.member('w', Role::Worker))).manager(MANAGER_ADDR).unwrap();
    let mut checked = 0;
    for row in TABLE.iter().filter(|row| matches!(row.required_role, RequiredRole::Manager | RequiredRole::RaftPeer)) {
        let mut grpc = tonic::client::Grpc::new(channel.clone());
        grpc.ready().await.unwrap();
        let path = PathAndQuery::try_from(row.path).unwrap();
        let status = grpc.unary::<(), (), _>(Request::new(()), path, ProstCodec::default()).await.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied, "{}: {status:?}", row.path);
        checked += 1;
    }
    assert!(checked >= 10 && service.received.lock().is_empty());
}

#[tokio::test]
async fn attack_14_oversized_requests_reach_no_handler() {
    let (world, service) = world(ServerLimits::default()).await;
    let mut client = node_ca_client(world.channels(None).anonymous(MANAGER_ADDR, &world.root.cert_pem).unwrap());
    for bytes in [65 * 1024, 17 << 20] {
        let request = IssueNodeCertificateRequest { token: "x".repeat(bytes), ..Default::default() };
        let status = client.issue_node_certificate(request).await.unwrap_err();
        assert!(matches!(status.code(), Code::OutOfRange | Code::Unknown | Code::Internal), "{status:?}");
    }
    let mut request = Request::new(IssueNodeCertificateRequest::default());
    request.metadata_mut().insert("x-long", "y".repeat(100 << 10).parse().unwrap());
    client.issue_node_certificate(request).await.unwrap_err();
    assert!(service.received.lock().is_empty());
    client
        .issue_node_certificate(IssueNodeCertificateRequest::default())
        .await
        .expect("valid requests are still served");
}

// Promise: limit-compressed
#[tokio::test]
async fn attack_17_compressed_messages_are_rejected() {
    let (world, service) = world(ServerLimits::default()).await;
    let mut client = node_ca_client(world.channels(None).anonymous(MANAGER_ADDR, &world.root.cert_pem).unwrap());
    for encoding in ["gzip", "zstd", "deflate", "snappy"] {
        let mut request = Request::new(IssueNodeCertificateRequest::default());
        request.metadata_mut().insert("grpc-encoding", encoding.parse().unwrap());
        let status = client.issue_node_certificate(request).await.unwrap_err();
        assert_eq!(status.code(), Code::Unimplemented, "{encoding}: {status:?}");
    }
    assert!(service.received.lock().is_empty());
}

// Promise: limit-strangers
#[tokio::test(start_paused = true)]
async fn attack_18_idle_connection_flood_is_closed() {
    let limits = ServerLimits::default();
    let (world, _) = world(limits).await;
    let addr = MANAGER_ADDR.parse().unwrap();
    let start = tokio::time::Instant::now();
    let mut idle = Vec::new();
    for n in 0..10_000 {
        let mut stream = world.net.connect(addr).await.unwrap();
        if n % 2 == 0 {
            // Sends only the start of a TLS handshake. The write may fail, because the server immediately closes
            // connections over its limit.
            let _ = stream.write_all(b"\x16\x03\x01\x02\x00\x01").await;
        }
        idle.push(stream);
    }
    for mut stream in idle {
        // The server sends at most an alert, then closes the connection.
        let mut rest = Vec::new();
        let _ = stream.read_to_end(&mut rest).await;
        assert!(rest.len() < 64, "{rest:?}");
    }
    assert!(start.elapsed() <= limits.handshake_timeout + Duration::from_secs(1), "{:?}", start.elapsed());
    let member = world.channels(Some(world.member('w', Role::Worker))).manager(MANAGER_ADDR).unwrap();
    node_ca_client(member).renew_node_certificate(RenewNodeCertificateRequest::default()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn attack_18_connection_limit_applies_to_members() {
    let (world, _) = world(ServerLimits { connections_max: 2, ..ServerLimits::default() }).await;
    let renew = async |channels: &swarmlite_rpc::Channels| {
        let mut client = node_ca_client(channels.manager(MANAGER_ADDR).unwrap());
        client.renew_node_certificate(RenewNodeCertificateRequest::default()).await
    };
    let [one, two, three] = ['u', 'v', 'w'].map(|node| world.channels(Some(world.member(node, Role::Worker))));
    renew(&one).await.unwrap();
    renew(&two).await.unwrap();
    let error = renew(&three).await.unwrap_err();
    assert!(swarmlite_rpc::not_sent(&error), "{error:?}");
    renew(&one).await.expect("existing connections are served");
    drop(one);
    let served = async {
        while renew(&three).await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), served).await.expect("the closed connection frees a slot");
}

// Promise: limit-strangers
#[tokio::test(start_paused = true)]
async fn attack_18_anonymous_streams_are_limited() {
    let (world, service) = world(ServerLimits::default()).await;
    let channel = world.channels(None).anonymous(MANAGER_ADDR, &world.root.cert_pem).unwrap();
    // An anonymous connection may have 8 streams. Occupy all of them with requests that never end.
    for _ in 0..8 {
        let mut grpc = tonic::client::Grpc::new(channel.clone());
        world.tasks.spawn("endless request", async move {
            let path: PathAndQuery = "/swarmlite.ca.v1.NodeCa/IssueNodeCertificate".parse().unwrap();
            let codec = ProstCodec::<IssueNodeCertificateRequest, IssueNodeCertificateResponse>::default();
            grpc.ready().await.unwrap();
            let endless = Request::new(tokio_stream::pending::<IssueNodeCertificateRequest>());
            drop(grpc.client_streaming(endless, path, codec).await);
        });
    }
    // Time is paused, so the sleep ends only when all other tasks are idle.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut client = node_ca_client(channel);
    let ninth = client.get_root_certificate(GetRootCertificateRequest {});
    // The ninth request must wait for a free stream.
    let waited = tokio::time::timeout(Duration::from_secs(30), ninth).await;
    assert!(waited.is_err(), "{waited:?}");
    assert!(service.received.lock().is_empty());
}
