//! Tests of gRPC connections to a manager: joining, limits, timeouts, partitions and shutdown.

use crate::common::{HOUR, MANAGER_ADDR, OTHER_MANAGER, START, TestCluster, id};
use model::Role;
use parking_lot::Mutex;
use seams::real::OsRand;
use seams::{DedicatedRuntime, Net as _};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use swarmlite_rpc::proto::ca::node_ca_server::NodeCa;
use swarmlite_rpc::proto::ca::*;
use swarmlite_rpc::proto::logs::logs_server::Logs;
use swarmlite_rpc::proto::logs::*;
use swarmlite_rpc::{
    JoinError, ServerLimits, caller, describe, logs_client, logs_server, node_ca_client, node_ca_server, not_sent,
    remote_addr,
};
use tokio_stream::{Stream, StreamExt as _};
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status, Streaming};

/// A CA service that records its calls.
#[derive(Clone, Default)]
struct RecordingCa {
    root_pem: String,
    calls: Arc<Mutex<Vec<String>>>,
}

#[tonic::async_trait]
impl NodeCa for RecordingCa {
    async fn get_root_certificate(
        &self,
        request: Request<GetRootCertificateRequest>,
    ) -> Result<Response<GetRootCertificateResponse>, Status> {
        assert!(remote_addr(&request).is_some());
        assert_eq!(caller(&request).unwrap_err().code(), Code::PermissionDenied);
        self.calls.lock().push("root".into());
        Ok(Response::new(GetRootCertificateResponse { certificate_pem: self.root_pem.clone() }))
    }

    async fn issue_node_certificate(
        &self,
        request: Request<IssueNodeCertificateRequest>,
    ) -> Result<Response<IssueNodeCertificateResponse>, Status> {
        self.calls.lock().push(format!("issue {}", request.get_ref().token));
        Ok(Response::new(IssueNodeCertificateResponse::default()))
    }

    async fn renew_node_certificate(
        &self,
        request: Request<RenewNodeCertificateRequest>,
    ) -> Result<Response<RenewNodeCertificateResponse>, Status> {
        let role = format!("{:?} {}", caller(&request)?.role, caller(&request)?.node_id);
        Ok(Response::new(RenewNodeCertificateResponse { role, ..Default::default() }))
    }
}

/// A log service whose streams never send, and whose `Publish` discards its input.
struct IdleLogs;

#[tonic::async_trait]
impl Logs for IdleLogs {
    type ListenStream = Pin<Box<dyn Stream<Item = Result<SubscriptionMessage, Status>> + Send>>;
    type RelayStream = Pin<Box<dyn Stream<Item = Result<LogBatch, Status>> + Send>>;

    async fn listen(&self, _: Request<ListenRequest>) -> Result<Response<Self::ListenStream>, Status> {
        Ok(Response::new(Box::pin(tokio_stream::pending())))
    }

    async fn publish(&self, request: Request<Streaming<PublishRequest>>) -> Result<Response<PublishResponse>, Status> {
        let mut stream = request.into_inner();
        while stream.next().await.transpose()?.is_some() {}
        Ok(Response::new(PublishResponse {}))
    }

    async fn relay(&self, _: Request<Subscription>) -> Result<Response<Self::RelayStream>, Status> {
        Ok(Response::new(Box::pin(tokio_stream::pending())))
    }
}

async fn world(limits: ServerLimits) -> (TestCluster, RecordingCa) {
    let world = TestCluster::new();
    let ca_service = RecordingCa { root_pem: world.root.cert_pem.clone(), ..RecordingCa::default() };
    let routes = Routes::new(node_ca_server(ca_service.clone())).add_service(logs_server(IdleLogs));
    world.serve(MANAGER_ADDR, world.member('m', Role::Manager), routes, limits).await;
    (world, ca_service)
}

// Promise: join-digest
#[tokio::test]
async fn join_checks_root_digest_before_sending_token() {
    let (world, ca_service) = world(ServerLimits::default()).await;
    let tokens = ca::generate_join_tokens(&world.root.cert_pem, &OsRand);
    let channels = world.channels(None);
    let root = channels.fetch_root(MANAGER_ADDR, &tokens.worker.parse().unwrap()).await.unwrap();
    assert_eq!(root, world.root.cert_pem);
    let mut client = node_ca_client(channels.anonymous(MANAGER_ADDR, &root).unwrap());
    let request = IssueNodeCertificateRequest { token: "a-token".into(), ..Default::default() };
    client.issue_node_certificate(request).await.unwrap();
    assert_eq!(*ca_service.calls.lock(), ["root", "issue a-token"]);
}

#[tokio::test]
async fn impostor_manager_receives_no_token() {
    let (world, _) = world(ServerLimits::default()).await;
    let tokens = ca::generate_join_tokens(&world.root.cert_pem, &OsRand);
    let evil_root = ca::generate_root(START, &OsRand).unwrap();
    let evil = RecordingCa { root_pem: evil_root.cert_pem.clone(), ..RecordingCa::default() };
    let addr = "10.0.0.66:2377";
    let routes = Routes::new(node_ca_server(evil.clone()));
    world.serve(addr, world.identity('e', Role::Manager, 'c', &evil_root, HOUR), routes, ServerLimits::default()).await;

    let channels = world.channels(None);
    let error = channels.fetch_root(addr, &tokens.worker.parse().unwrap()).await.unwrap_err();
    assert!(matches!(error, JoinError::WrongRoot(_)), "{error}");
    // An impostor can serve the right root certificate, but lacks its key.
    let relayed = RecordingCa { root_pem: world.root.cert_pem.clone(), calls: evil.calls.clone() };
    let addr = "10.0.0.67:2377";
    let routes = Routes::new(node_ca_server(relayed));
    world.serve(addr, world.identity('e', Role::Manager, 'c', &evil_root, HOUR), routes, ServerLimits::default()).await;
    let root = channels.fetch_root(addr, &tokens.worker.parse().unwrap()).await.unwrap();
    let mut client = node_ca_client(channels.anonymous(addr, &root).unwrap());
    let status = client.issue_node_certificate(IssueNodeCertificateRequest::default()).await.unwrap_err();
    assert!(not_sent(&status), "{status:?}");
    assert_eq!(*evil.calls.lock(), ["root", "root"]);
}

#[tokio::test]
async fn handler_sees_the_caller() {
    let (world, _) = world(ServerLimits::default()).await;
    let mut client =
        node_ca_client(world.channels(Some(world.member('w', Role::Worker))).manager(MANAGER_ADDR).unwrap());
    let response = client.renew_node_certificate(RenewNodeCertificateRequest::default()).await.unwrap().into_inner();
    assert_eq!(response.role, format!("Worker {}", id::<model::NodeId>('w')));
}

/// A log service whose `Listen` blocks its thread until the test releases it.
struct BlockingLogs {
    started: Arc<tokio::sync::Notify>,
    resume_rx: Mutex<std::sync::mpsc::Receiver<()>>,
}

#[tonic::async_trait]
impl Logs for BlockingLogs {
    type ListenStream = <IdleLogs as Logs>::ListenStream;
    type RelayStream = <IdleLogs as Logs>::RelayStream;

    async fn listen(&self, request: Request<ListenRequest>) -> Result<Response<Self::ListenStream>, Status> {
        self.started.notify_one();
        self.resume_rx
            .lock()
            .recv_timeout(Duration::from_secs(60))
            .map_err(|_| Status::aborted("the test never released the handler"))?;
        IdleLogs.listen(request).await
    }

    async fn publish(&self, request: Request<Streaming<PublishRequest>>) -> Result<Response<PublishResponse>, Status> {
        IdleLogs.publish(request).await
    }

    async fn relay(&self, request: Request<Subscription>) -> Result<Response<Self::RelayStream>, Status> {
        IdleLogs.relay(request).await
    }
}

// Promise: raft-first
#[tokio::test]
async fn busy_workers_do_not_block_managers() {
    let world = TestCluster { workers: DedicatedRuntime::new("workers", 1), ..TestCluster::new() };
    let (started, (resume_tx, resume_rx)) = (Arc::new(tokio::sync::Notify::new()), std::sync::mpsc::channel());
    let busy = BlockingLogs { started: started.clone(), resume_rx: Mutex::new(resume_rx) };
    let limits = ServerLimits { main_runtime_connections: 0, anonymous_max: 1, ..ServerLimits::default() };
    world.serve(MANAGER_ADDR, world.member('m', Role::Manager), Routes::new(logs_server(busy)), limits).await;
    let client =
        |node, role| logs_client(world.channels(Some(world.member(node, role))).manager(MANAGER_ADDR).unwrap());
    let (mut worker, mut manager_behind_nat) = (client('w', Role::Worker), client('n', Role::Manager));
    manager_behind_nat.relay(Subscription::default()).await.unwrap();
    let meanwhile = async {
        started.notified().await;
        manager_behind_nat.relay(Subscription::default()).await.unwrap();
        // Every connection counts as anonymous during its handshake, and this one uses up `anonymous_max`. Connections
        // from managers' addresses have a separate quota, so the manager below can still connect.
        let _anonymous = world.net.connect(MANAGER_ADDR.parse().unwrap()).await.unwrap();
        *world.net.source.lock() = Some(OTHER_MANAGER);
        client('o', Role::Manager).relay(Subscription::default()).await.unwrap();
        resume_tx.send(()).unwrap();
    };
    tokio::join!(worker.listen(ListenRequest::default()), meanwhile).0.unwrap();
}

// Promise: limit-message
#[tokio::test]
async fn oversized_messages_are_rejected() {
    let (world, ca_service) = world(ServerLimits::default()).await;
    let channels = world.channels(None);
    let mut client = node_ca_client(channels.anonymous(MANAGER_ADDR, &world.root.cert_pem).unwrap());
    let request = |bytes| IssueNodeCertificateRequest { token: "x".repeat(bytes), ..Default::default() };
    for bytes in [65 * 1024, 5 << 20] {
        let status = client.issue_node_certificate(request(bytes)).await.unwrap_err();
        assert_eq!(status.code(), Code::OutOfRange, "{status:?}");
    }
    assert!(ca_service.calls.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn unreachable_address_errors_are_descriptive() {
    let (world, _) = world(ServerLimits::default()).await;
    let channels = world.channels(Some(world.member('w', Role::Worker)));
    let call = async |addr: &str| {
        let mut client = node_ca_client(channels.manager(addr).unwrap());
        client.renew_node_certificate(RenewNodeCertificateRequest::default()).await.unwrap_err()
    };
    let status = call("10.0.0.2:2377").await;
    assert_eq!((status.code(), not_sent(&status)), (Code::Unavailable, true));
    assert_eq!(describe(&status), "cannot connect to 10.0.0.2:2377: connection refused");

    // Accepts connections but never responds.
    let _unresponsive = world.net.listen("10.0.0.3:2377".parse().unwrap()).await.unwrap();
    let status = call("10.0.0.3:2377").await;
    assert!(not_sent(&status), "{status:?}");
    assert_eq!(describe(&status), "cannot connect to 10.0.0.3:2377: no answer within 12000 ms");
    let token = ca::generate_join_tokens("", &OsRand).worker.parse().unwrap();
    let error = channels.fetch_root("10.0.0.3:2377", &token).await.unwrap_err().to_string();
    assert!(error.starts_with("cannot get the root certificate from 10.0.0.3:2377: "), "{error}");

    for bad in ["", "manager1:2377", "10.0.0.1", "10.0.0.1:99999", "[::1]"] {
        let error = channels.manager(bad).unwrap_err().to_string();
        assert!(error.contains("is not an address"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn half_open_connection_is_detected_and_replaced() {
    let (world, _) = world(ServerLimits::default()).await;
    let channels = world.channels(Some(world.member('w', Role::Worker)));
    let mut client = logs_client(channels.manager(MANAGER_ADDR).unwrap());
    let mut stream = client.listen(ListenRequest::default()).await.unwrap().into_inner();
    let cut_at = tokio::time::Instant::now();
    world.net.partitioned.store(true, Ordering::SeqCst);
    let ended = tokio::time::timeout(Duration::from_secs(60), stream.message()).await.expect("the ping times out");
    let message = describe(&ended.unwrap_err());
    assert!(message.contains("stream closed"), "{message}");
    assert!(cut_at.elapsed() <= Duration::from_secs(6), "{:?}", cut_at.elapsed());

    world.net.partitioned.store(false, Ordering::SeqCst);
    let mut client = node_ca_client(channels.manager(MANAGER_ADDR).unwrap());
    client.renew_node_certificate(RenewNodeCertificateRequest::default()).await.unwrap();
}

// Promise: limit-strangers
#[tokio::test(start_paused = true)]
async fn anonymous_connections_have_count_and_time_limits() {
    let limits = ServerLimits { anonymous_max: 3, anonymous_per_source_max: 3, ..ServerLimits::default() };
    let (world, _) = world(limits).await;
    // Every connection occupies an anonymous slot during its handshake. Three connections that never start TLS take all
    // the slots, so even a member cannot connect.
    let addr = MANAGER_ADDR.parse().unwrap();
    let mut slow = Vec::new();
    for _ in 0..3 {
        slow.push(world.net.connect(addr).await.unwrap());
    }
    let channels = world.channels(Some(world.member('w', Role::Worker)));
    let mut client = node_ca_client(channels.manager(MANAGER_ADDR).unwrap());
    let renew = RenewNodeCertificateRequest::default;
    assert!(client.renew_node_certificate(renew()).await.is_err());
    // The handshake timeout frees the slots.
    tokio::time::sleep(limits.handshake_timeout).await;
    client.renew_node_certificate(renew()).await.unwrap();

    // An anonymous TLS client may stay long enough to join; a member may stay indefinitely.
    let anonymous = channels.anonymous(MANAGER_ADDR, &world.root.cert_pem).unwrap();
    let mut joiner = node_ca_client(anonymous);
    joiner.get_root_certificate(GetRootCertificateRequest {}).await.unwrap();
    let before = world.net.connections.load(Ordering::SeqCst);
    tokio::time::sleep(limits.anonymous_lifetime * 2).await;
    client.renew_node_certificate(renew()).await.unwrap();
    assert_eq!(world.net.connections.load(Ordering::SeqCst), before, "the member's connection stays open");
    joiner.get_root_certificate(GetRootCertificateRequest {}).await.unwrap();
    assert_eq!(world.net.connections.load(Ordering::SeqCst), before + 1, "the anonymous connection was closed");
}

// Promise: limit-strangers
#[tokio::test(start_paused = true)]
async fn anonymous_clients_cannot_lock_out_members() {
    let limits = ServerLimits { anonymous_max: 3, anonymous_per_source_max: 4, ..ServerLimits::default() };
    let (world, _) = world(limits).await;
    let mut idle = Vec::new();
    for _ in 0..3 {
        let channels = world.channels(None);
        let mut client = node_ca_client(channels.anonymous(MANAGER_ADDR, &world.root.cert_pem).unwrap());
        client.get_root_certificate(GetRootCertificateRequest {}).await.unwrap();
        idle.push((channels, client));
    }
    let channels = world.channels(Some(world.member('w', Role::Worker)));
    let mut client = node_ca_client(channels.manager(MANAGER_ADDR).unwrap());
    client.renew_node_certificate(RenewNodeCertificateRequest::default()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn members_can_share_one_source_address() {
    let limits = ServerLimits { anonymous_max: 2, anonymous_per_source_max: 1, ..ServerLimits::default() };
    let (world, _) = world(limits).await;
    let mut clients = Vec::new();
    // Each member has its own connection. All come from one address, and all stay open.
    for name in ['a', 'b', 'c', 'd', 'e'] {
        let channels = world.channels(Some(world.member(name, Role::Worker)));
        let mut client = node_ca_client(channels.manager(MANAGER_ADDR).unwrap());
        client.renew_node_certificate(RenewNodeCertificateRequest::default()).await.unwrap();
        clients.push((channels, client));
    }
    for (_, client) in &mut clients {
        client.renew_node_certificate(RenewNodeCertificateRequest::default()).await.unwrap();
    }
    assert_eq!(world.net.connections.load(Ordering::SeqCst), 5);
}

#[tokio::test(start_paused = true)]
async fn endless_request_times_out() {
    let (world, _) = world(ServerLimits::default()).await;
    let channel = world.channels(None).anonymous(MANAGER_ADDR, &world.root.cert_pem).unwrap();
    let mut grpc = tonic::client::Grpc::new(channel);
    grpc.ready().await.unwrap();
    let path = "/swarmlite.ca.v1.NodeCa/IssueNodeCertificate".parse().unwrap();
    let codec = tonic_prost::ProstCodec::<IssueNodeCertificateRequest, IssueNodeCertificateResponse>::default();
    let endless = Request::new(tokio_stream::pending::<IssueNodeCertificateRequest>());
    let started = tokio::time::Instant::now();
    let ended = tokio::time::timeout(Duration::from_secs(600), grpc.client_streaming(endless, path, codec)).await;
    assert!(ended.expect("the server ends the request").is_err());
    assert!(started.elapsed() <= Duration::from_secs(61), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_streams_within_drain_timeout() {
    let (world, _) = world(ServerLimits::default()).await;
    let channels = world.channels(Some(world.member('w', Role::Worker)));
    let mut client = logs_client(channels.manager(MANAGER_ADDR).unwrap());
    let mut stream = client.listen(ListenRequest::default()).await.unwrap().into_inner();
    assert!(world.tasks.shutdown(Duration::from_secs(2)).await, "all connections ended");
    assert!(!matches!(stream.message().await, Ok(Some(_))));
    let mut client = node_ca_client(channels.manager(MANAGER_ADDR).unwrap());
    let error = client.renew_node_certificate(RenewNodeCertificateRequest::default()).await.unwrap_err();
    assert!(not_sent(&error), "{error:?}");
}
