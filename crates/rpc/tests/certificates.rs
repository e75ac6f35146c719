//! Tests of certificates that expire, are renewed or are revoked while connections and streams are open.
//!
//! The number in an `attack_` test name refers to the attack list in `docs/internals/security.md`.

use crate::common::{self, HOUR, MANAGER_ADDR, START, TestCluster, id};
use ca::{Identity, cross_sign};
use model::{NodeId, Role, RootCa};
use seams::Net as _;
use seams::real::OsRand;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use swarmlite_rpc::proto::ca::node_ca_server::NodeCa;
use swarmlite_rpc::proto::ca::{
    GetRootCertificateRequest, GetRootCertificateResponse, IssueNodeCertificateRequest, IssueNodeCertificateResponse,
    RenewNodeCertificateRequest, RenewNodeCertificateResponse,
};
use swarmlite_rpc::proto::logs::logs_server::Logs;
use swarmlite_rpc::proto::logs::*;
use swarmlite_rpc::{
    Admission, ChannelTimings, Channels, ServeConfig, ServerLimits, describe, logs_client, logs_server, node_ca_client,
    node_ca_server, not_sent, serve,
};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status, Streaming};

/// A log service that sends a message on the test's signal and reports what it receives.
struct ScriptedLogs {
    trigger: watch::Receiver<u32>,
    received: mpsc::UnboundedSender<Result<(), Code>>,
}

#[tonic::async_trait]
impl Logs for ScriptedLogs {
    type ListenStream = Pin<Box<dyn Stream<Item = Result<SubscriptionMessage, Status>> + Send>>;
    type RelayStream = Pin<Box<dyn Stream<Item = Result<LogBatch, Status>> + Send>>;

    async fn listen(&self, _: Request<ListenRequest>) -> Result<Response<Self::ListenStream>, Status> {
        let messages = tokio_stream::wrappers::WatchStream::new(self.trigger.clone());
        Ok(Response::new(Box::pin(messages.map(|_| Ok(SubscriptionMessage::default())))))
    }

    async fn publish(&self, request: Request<Streaming<PublishRequest>>) -> Result<Response<PublishResponse>, Status> {
        let mut stream = request.into_inner();
        loop {
            let next = stream.next().await.transpose();
            let received = next.as_ref().map(drop).map_err(Status::code);
            _ = self.received.send(received);
            if next?.is_none() {
                return Ok(Response::new(PublishResponse {}));
            }
        }
    }

    async fn relay(&self, _: Request<Subscription>) -> Result<Response<Self::RelayStream>, Status> {
        Ok(Response::new(Box::pin(tokio_stream::pending())))
    }
}

struct Fixture {
    world: TestCluster,
    trigger: watch::Sender<u32>,
    received: mpsc::UnboundedReceiver<Result<(), Code>>,
    identity: watch::Sender<Option<Arc<Identity>>>,
}

async fn setup() -> Fixture {
    let world = TestCluster::new();
    let (trigger, trigger_rx) = watch::channel(0);
    let (received_tx, received) = mpsc::unbounded_channel();
    let (identity, identity_rx) = watch::channel(Some(world.member('m', Role::Manager)));
    let routes = Routes::new(logs_server(ScriptedLogs { trigger: trigger_rx, received: received_tx }));
    world.serve_as(MANAGER_ADDR, identity_rx, routes, ServerLimits::default()).await;
    Fixture { world, trigger, received, identity }
}

/// A worker's active upload and download streams.
struct Streams {
    up: mpsc::Sender<PublishRequest>,
    published: tokio::task::JoinHandle<Result<(), Status>>,
    down: Streaming<SubscriptionMessage>,
}

impl Fixture {
    #[allow(clippy::disallowed_methods)] // the call runs concurrently with the test
    async fn streams(&mut self) -> Streams {
        let channel = self.world.channels(Some(self.world.member('w', Role::Worker))).manager(MANAGER_ADDR).unwrap();
        let mut client = logs_client(channel);
        let (up, up_rx) = mpsc::channel(4);
        let mut publisher = client.clone();
        let published = tokio::spawn(async move { publisher.publish(ReceiverStream::new(up_rx)).await.map(|_| ()) });
        up.send(PublishRequest::default()).await.unwrap();
        assert_eq!(self.received.recv().await, Some(Ok(())));
        let mut down = client.listen(ListenRequest::default()).await.unwrap().into_inner();
        assert!(down.message().await.unwrap().is_some());
        self.trigger.send_modify(|n| *n += 1);
        assert!(down.message().await.unwrap().is_some());
        Streams { up, published, down }
    }

    /// Asserts that both streams fail on their next message with the given code and text.
    async fn assert_both_terminated(&mut self, mut streams: Streams, code: Code, message: &str) {
        streams.up.send(PublishRequest::default()).await.unwrap();
        assert_eq!(self.received.recv().await, Some(Err(code)), "the handler receives no more messages");
        let error = streams.published.await.unwrap().unwrap_err();
        assert_eq!((error.code(), error.message().contains(message)), (code, true), "{error:?}");
        self.trigger.send_modify(|n| *n += 1);
        let ended = streams.down.message().await.unwrap_err();
        assert_eq!((ended.code(), ended.message().contains(message)), (code, true), "{ended:?}");
        assert!(matches!(streams.down.message().await, Ok(None) | Err(_)));
    }
}

// Promise: cert-removed
#[tokio::test]
async fn attack_08_removal_ends_open_streams() {
    let mut fixture = setup().await;
    let streams = fixture.streams().await;
    fixture.world.state.0.lock().remove(&id::<NodeId>('w'));
    fixture.assert_both_terminated(streams, Code::PermissionDenied, "is not a member of this swarm (any more)").await;
}

// Promise: cert-foreign
#[tokio::test]
async fn attack_08_expiry_ends_open_streams() {
    let mut fixture = setup().await;
    let streams = fixture.streams().await;
    fixture.world.clock.set(START + 25 * HOUR);
    let message = "the certificate of node wwwwwwwwwwwwwwwwwwwwwwwww has expired at 2027-01-16T08:00:00Z; the manager's clock shows 2027-01-16T09:00:00Z";
    fixture.assert_both_terminated(streams, Code::Unauthenticated, message).await;
}

// Promise: cert-foreign
#[tokio::test]
async fn attack_08_root_removal_ends_open_streams() {
    let mut fixture = setup().await;
    let streams = fixture.streams().await;
    // The manager has moved to a new root CA but still trusts the old one, so the streams continue.
    let (old, new) = (fixture.world.root.clone(), ca::generate_root(START, &OsRand).unwrap());
    let moved = |trust: String| {
        let identity = fixture.world.identity('m', Role::Manager, 'c', &new, HOUR);
        let crossed = cross_sign(&new, &old, START, &OsRand).unwrap();
        let leaf = identity.cert_chain_pem.split_inclusive("-----END CERTIFICATE-----\n").next().unwrap();
        Arc::new(Identity::new(format!("{leaf}{crossed}"), identity.key_pem.clone(), trust).unwrap())
    };
    fixture.identity.send_replace(Some(moved(format!("{}{}", old.cert_pem, new.cert_pem))));
    let Streams { up, published, mut down } = streams;
    up.send(PublishRequest::default()).await.unwrap();
    assert_eq!(fixture.received.recv().await, Some(Ok(())));
    fixture.trigger.send_modify(|n| *n += 1);
    assert!(down.message().await.unwrap().is_some());
    // A new client that trusts only the old root CA can connect too.
    let late = fixture.world.channels(Some(fixture.world.member('x', Role::Worker))).manager(MANAGER_ADDR).unwrap();
    assert!(logs_client(late).listen(ListenRequest::default()).await.is_ok());

    fixture.identity.send_replace(Some(moved(new.cert_pem.clone())));
    let message = "issued by a root CA that this swarm no longer trusts";
    fixture.assert_both_terminated(Streams { up, published, down }, Code::Unauthenticated, message).await;
}

// Promise: cert-quiet
#[tokio::test]
async fn renewal_keeps_open_streams() {
    let mut fixture = setup().await;
    let mut streams = fixture.streams().await;
    fixture.identity.send_replace(Some(fixture.world.member('m', Role::Manager)));
    for _ in 0..3 {
        streams.up.send(PublishRequest::default()).await.unwrap();
        assert_eq!(fixture.received.recv().await, Some(Ok(())));
        fixture.trigger.send_modify(|n| *n += 1);
        assert!(streams.down.message().await.unwrap().is_some());
    }
    drop(streams.up);
    assert_eq!(fixture.received.recv().await, Some(Ok(())));
    streams.published.await.unwrap().unwrap();
}

/// Counts the calls that reach it.
#[derive(Clone, Default)]
struct CountingCa(Arc<AtomicU32>);

#[tonic::async_trait]
impl NodeCa for CountingCa {
    async fn get_root_certificate(
        &self,
        _: Request<GetRootCertificateRequest>,
    ) -> Result<Response<GetRootCertificateResponse>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    async fn issue_node_certificate(
        &self,
        _: Request<IssueNodeCertificateRequest>,
    ) -> Result<Response<IssueNodeCertificateResponse>, Status> {
        Err(Status::unimplemented("unused in this test"))
    }

    async fn renew_node_certificate(
        &self,
        _: Request<RenewNodeCertificateRequest>,
    ) -> Result<Response<RenewNodeCertificateResponse>, Status> {
        self.0.fetch_add(1, Ordering::SeqCst);
        Ok(Response::new(RenewNodeCertificateResponse::default()))
    }
}

/// Counts admission checks.
struct CountingAdmission {
    state: common::FakeAdmission,
    count: watch::Sender<u32>,
}

impl Admission for CountingAdmission {
    fn current_role(&self, node: &NodeId, issued: &ca::IssuanceClaim) -> Option<Role> {
        self.count.send_modify(|n| *n += 1);
        self.state.current_role(node, issued)
    }
}

/// Holds a unary call open until the server has made `checks` admission checks. The first check is for the headers, and
/// the second is for the message. If `removed` is true, the caller is then removed from the swarm. Finally, this
/// function completes the call. Returns the call's result and the number of times that the handler ran.
#[allow(clippy::disallowed_methods)] // the call runs concurrently with the test
async fn hold_call_open(checks: u32, removed: bool) -> (Result<(), Status>, u32) {
    let (world, reached) = (TestCluster::new(), CountingCa::default());
    let (count, mut check_count) = watch::channel(0);
    let serve_config = ServeConfig {
        transfers: world.transfers.clone(),
        identity: watch::channel(Some(world.member('m', Role::Manager))).1,
        admission: Arc::new(CountingAdmission { state: world.state.clone(), count }),
        clock: Arc::new(world.clock.clone()),
        limits: ServerLimits::default(),
        workers: world.workers.clone(),
    };
    let listener = world.net.listen(MANAGER_ADDR.parse().unwrap()).await.unwrap();
    serve(listener, serve_config, Routes::new(node_ca_server(reached.clone())), &world.tasks);

    let channel = world.channels(Some(world.member('w', Role::Worker))).manager(MANAGER_ADDR).unwrap();
    let (trigger, messages) = mpsc::channel::<RenewNodeCertificateRequest>(1);
    let call = tokio::spawn(async move {
        let mut client = tonic::client::Grpc::new(channel);
        client.ready().await.unwrap();
        let codec = tonic_prost::ProstCodec::<RenewNodeCertificateRequest, RenewNodeCertificateResponse>::default();
        let path = http::uri::PathAndQuery::from_static("/swarmlite.ca.v1.NodeCa/RenewNodeCertificate");
        client.client_streaming(Request::new(ReceiverStream::new(messages)), path, codec).await.map(drop)
    });
    if checks > 1 {
        trigger.send(RenewNodeCertificateRequest::default()).await.unwrap();
    }
    let enough = tokio::time::timeout(Duration::from_secs(10), check_count.wait_for(|n| *n >= checks)).await;
    assert!(enough.map(drop).is_ok(), "the manager did not make {checks} admission checks");
    if removed {
        world.state.0.lock().remove(&id::<NodeId>('w'));
    }
    if checks == 1 {
        // The send fails if the call has already been denied.
        _ = trigger.send(RenewNodeCertificateRequest::default()).await;
    }
    drop(trigger);
    (call.await.unwrap(), reached.0.load(Ordering::SeqCst))
}

#[tokio::test]
async fn attack_08_held_call_fails_after_removal() {
    // Each case names the part of the request that arrives before the node is removed.
    for (what, checks) in [("headers", 1), ("headers and message", 2)] {
        let (done, reached) = hold_call_open(checks, false).await;
        assert!(done.is_ok() && reached == 1, "{what}: {done:?}");
        let (done, reached) = hold_call_open(checks, true).await;
        assert_eq!((done.unwrap_err().code(), reached), (Code::PermissionDenied, 0), "{what}");
    }
}

async fn renew_error(channels: &Channels) -> Status {
    let mut client = node_ca_client(channels.manager(MANAGER_ADDR).unwrap());
    client.renew_node_certificate(RenewNodeCertificateRequest::default()).await.unwrap_err()
}

/// Returns the channels of a node whose clock shows `now`.
fn channels_at(world: &TestCluster, identity: Arc<Identity>, now: Duration) -> Channels {
    let mut env = world.env();
    let clock = common::TestCluster::new().clock;
    clock.set(now);
    env.clock = Arc::new(clock);
    let (_, identity) = watch::channel(Some(identity));
    Channels::new(env, identity, ChannelTimings::default())
}

// Promise: cert-clocks
#[tokio::test]
async fn expiry_and_clock_skew_are_reported() {
    let fixture = setup().await;
    let worker = fixture.world.member('w', Role::Worker);
    let subject = "this node (wwwwwwwwwwwwwwwwwwwwwwwww)";
    for (what, now, message) in [(
        "the caller's certificate has expired",
        START + 25 * HOUR,
        format!(
            "cannot connect to 10.0.0.1:2377: the certificate of {subject} has expired at 2027-01-16T08:00:00Z; this \
                 node's clock shows 2027-01-16T09:00:00Z"
        ),
    )] {
        let status = renew_error(&channels_at(&fixture.world, worker.clone(), now)).await;
        assert!(not_sent(&status) && describe(&status).starts_with(&message), "{what}: {}", describe(&status));
    }
    // The caller's clock is behind, so the certificates appear not to be valid yet. They must still be accepted.
    // `Unimplemented` shows that the call reached the manager, which has no CA service in this test.
    assert_eq!(
        renew_error(&channels_at(&fixture.world, worker.clone(), START - 2 * HOUR)).await.code(),
        Code::Unimplemented
    );

    // According to the caller's clock, the manager's certificate has expired but the caller's has not.
    let long = fixture.world.identity('w', Role::Worker, 'c', &fixture.world.root, 1000 * HOUR);
    let status = renew_error(&channels_at(&fixture.world, long.clone(), START + 25 * HOUR)).await;
    let message =
        "cannot secure the connection to 10.0.0.1:2377: the certificate of the manager at 10.0.0.1:2377 has expired at";
    assert!(describe(&status).starts_with(message), "{}", describe(&status));

    // The manager's clock is ahead, so only the manager considers the caller's certificate expired. The manager rejects
    // the certificate, and the caller reports the reason.
    let short = fixture.world.identity('w', Role::Worker, 'c', &fixture.world.root, 2 * HOUR);
    fixture.world.clock.set(START + 5 * HOUR);
    let status = renew_error(&channels_at(&fixture.world, short, START)).await;
    let message = "cannot secure the connection to 10.0.0.1:2377: the manager at 10.0.0.1:2377 reports that this node's certificate has expired or is not valid yet; compare the two clocks";
    assert!(describe(&status).starts_with(message), "{}", describe(&status));
}

// Promise: tls-only, ca-marks
#[tokio::test]
async fn attack_09_forged_certificate_is_rejected() {
    let fixture = setup().await;
    let own: RootCa = ca::generate_root(START, &OsRand).unwrap();
    let forged = fixture.world.identity('m', Role::Manager, 'c', &own, HOUR);
    // The attacker trusts the cluster's root CA, so only the manager's verification can stop the connection.
    let chain = format!("{}{}", forged.cert_chain_pem, fixture.world.root.cert_pem);
    let forged =
        Identity::new(chain, forged.key_pem.clone(), format!("{}{}", fixture.world.root.cert_pem, own.cert_pem));
    let (_, identity) = watch::channel(Some(Arc::new(forged.unwrap())));
    let channels = Channels::new(fixture.world.env(), identity, ChannelTimings::default());
    let status = renew_error(&channels).await;
    assert!(status.code() != Code::Unimplemented && status.code() != Code::Ok, "{status:?}");

    // An attestation in a certificate proves that the swarm's managers requested the certificate. Here the client is
    // also a manager. When it requires attestations, it rejects a server certificate that has none, even if the root CA
    // signed that certificate.
    let member = fixture.world.member('w', Role::Manager);
    let channels = fixture.world.channels(Some(member));
    let attestation_key = model::AttestationKey { key: [7; 32], required: true };
    for (known, is_rejected) in [(None, false), (Some(attestation_key), true), (None, false)] {
        channels.set_attestation_key(known);
        let message = describe(&renew_error(&channels).await);
        assert_eq!(message.contains("lacks proof that a manager requested it"), is_rejected, "{message}");
    }

    // Without a certificate, only the join RPCs are allowed.
    let anonymous = fixture.world.channels(None).anonymous(MANAGER_ADDR, &fixture.world.root.cert_pem).unwrap();
    let status = logs_client(anonymous).listen(ListenRequest::default()).await.unwrap_err();
    assert_eq!(status.code(), Code::PermissionDenied);
}
