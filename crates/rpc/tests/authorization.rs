//! Tests the authorization of every RPC for every kind of caller, over real TLS and HTTP/2.

use crate::common::{HOUR, MANAGER_ADDR, START, TestCluster, id};
use model::Role;
use std::sync::Arc;
use swarmlite_rpc::access::TABLE;
use swarmlite_rpc::{ChannelTimings, Channels, RequiredRole, ServerLimits, describe, not_sent};
use tokio::sync::watch;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

/// Calls a path with an empty message. A server without handlers returns `UNIMPLEMENTED` for calls that it authorizes.
async fn call(channel: Channel, path: &str) -> Status {
    let mut grpc = tonic::client::Grpc::new(channel);
    let path = PathAndQuery::try_from(path).unwrap();
    if let Err(e) = grpc.ready().await {
        return Status::from_error(Box::new(e));
    }
    grpc.unary::<(), (), _>(Request::new(()), path, ProstCodec::default()).await.expect_err("there are no handlers")
}

async fn world() -> TestCluster {
    let world = TestCluster::new();
    let manager = world.member('m', Role::Manager);
    world.serve(MANAGER_ADDR, manager, Routes::default(), ServerLimits::default()).await;
    world
}

// Promise: rpc-table
#[tokio::test]
async fn each_role_reaches_only_its_rpcs() {
    let world = world().await;
    let manager = world.member('n', Role::Manager);
    let worker = world.member('w', Role::Worker);
    let demoted = world.member('d', Role::Manager);
    world.state.0.lock().insert(id('d'), Role::Worker);
    let removed = world.member('r', Role::Manager);
    world.state.0.lock().remove(&id::<model::NodeId>('r'));

    let everything = [
        RequiredRole::Anonymous,
        RequiredRole::Certified,
        RequiredRole::Member,
        RequiredRole::Manager,
        RequiredRole::RaftPeer,
    ];
    let channel_for = |identity| world.channels(Some(identity)).manager(MANAGER_ADDR).unwrap();
    let anonymous = world.channels(None).anonymous(MANAGER_ADDR, &world.root.cert_pem).unwrap();
    for (what, channel, open) in [
        ("manager", channel_for(manager), &everything[..]),
        ("worker", channel_for(worker), &everything[..3]),
        ("demoted manager", channel_for(demoted), &everything[..3]),
        ("removed manager", channel_for(removed), &everything[..1]),
        ("anonymous", anonymous, &everything[..1]),
    ] {
        for row in TABLE {
            let status = call(channel.clone(), row.path).await;
            let expected = if open.contains(&row.required_role) { Code::Unimplemented } else { Code::PermissionDenied };
            assert_eq!(status.code(), expected, "{what} on {}: {status:?}", row.path);
        }
        for unlisted in ["/grpc.health.v1.Health/Check", "/swarmlite.raft.v1.Raft/vote", "/"] {
            assert_eq!(call(channel.clone(), unlisted).await.code(), Code::PermissionDenied, "{what} on {unlisted}");
        }
    }
}

// Promise: cert-foreign
#[tokio::test]
async fn foreign_certificate_is_rejected() {
    let world = world().await;
    let path = "/swarmlite.dispatcher.v1.Dispatcher/Assignments";
    let foreign_root = ca::generate_root(START, &seams::real::OsRand).unwrap();
    let foreign = world.identity('w', Role::Worker, 'c', &foreign_root, HOUR);
    let channel = world.channels(Some(foreign)).manager(MANAGER_ADDR).unwrap();
    let status = call(channel, path).await;
    assert!(not_sent(&status), "{status:?}");
    assert!(describe(&status).starts_with("cannot secure the connection to 10.0.0.1:2377: "), "{}", describe(&status));

    // Signed by the right root CA, but for another cluster ID. The client itself rejects the connection.
    let wrong_cluster = world.identity('w', Role::Worker, 'x', &world.root, HOUR);
    let status = call(world.channels(Some(wrong_cluster)).manager(MANAGER_ADDR).unwrap(), path).await;
    assert!(describe(&status).contains("belongs to a different cluster, cccc"), "{}", describe(&status));
}

// Promise: cert-foreign, cert-removed, cert-demoted
#[tokio::test]
async fn revocation_applies_to_open_connections() {
    let world = world().await;
    let channel = world.channels(Some(world.member('n', Role::Manager))).manager(MANAGER_ADDR).unwrap();
    let propose = "/swarmlite.cluster.v1.Cluster/Propose";
    let renew = "/swarmlite.ca.v1.NodeCa/RenewNodeCertificate";
    assert_eq!(call(channel.clone(), propose).await.code(), Code::Unimplemented);

    world.state.0.lock().insert(id('n'), Role::Worker);
    let denied = call(channel.clone(), propose).await;
    assert_eq!((denied.code(), denied.message().contains("is not a manager")), (Code::PermissionDenied, true));
    assert_eq!(call(channel.clone(), renew).await.code(), Code::Unimplemented, "a demoted node can still renew");

    world.state.0.lock().insert(id('n'), Role::Manager);
    world.clock.set(START + 25 * HOUR);
    let denied = call(channel.clone(), propose).await;
    assert_eq!((denied.code(), denied.message().contains("has expired")), (Code::Unauthenticated, true));

    world.clock.set(START);
    world.state.0.lock().remove(&id::<model::NodeId>('n'));
    let denied = call(channel, renew).await;
    assert_eq!((denied.code(), denied.message().contains("is not a member")), (Code::PermissionDenied, true));
}

#[tokio::test]
async fn a_renewed_identity_is_used_for_the_next_channel() {
    let world = world().await;
    let worker = world.member('w', Role::Worker);
    let (identity, watch) = watch::channel(Some(worker));
    let channels = Channels::new(world.env(), watch, ChannelTimings::default());
    let propose = "/swarmlite.cluster.v1.Cluster/Propose";
    let first = channels.manager(MANAGER_ADDR).unwrap();
    assert_eq!(call(first, propose).await.code(), Code::PermissionDenied);
    let connections = || world.net.connections.load(std::sync::atomic::Ordering::SeqCst);
    assert_eq!(call(channels.manager(MANAGER_ADDR).unwrap(), propose).await.code(), Code::PermissionDenied);
    assert_eq!(connections(), 1, "the channel is cached");

    identity.send_replace(Some(world.member('w', Role::Manager)));
    assert_eq!(call(channels.manager(MANAGER_ADDR).unwrap(), propose).await.code(), Code::Unimplemented);
    channels.evict(MANAGER_ADDR);
    assert_eq!(call(channels.manager(MANAGER_ADDR).unwrap(), propose).await.code(), Code::Unimplemented);
    assert_eq!(connections(), 3);
}

#[tokio::test]
async fn server_must_be_the_expected_node() {
    let world = world().await;
    let channels = world.channels(Some(world.member('w', Role::Worker)));
    let path = "/swarmlite.logs.v1.Logs/Listen";
    let right = channels.manager_node(MANAGER_ADDR, &id('m')).unwrap();
    assert_eq!(call(right, path).await.code(), Code::Unimplemented);
    let wrong = call(channels.manager_node(MANAGER_ADDR, &id('x')).unwrap(), path).await;
    assert!(not_sent(&wrong) && describe(&wrong).contains("not the expected node"), "{}", describe(&wrong));
}

#[tokio::test]
async fn node_without_identity_does_not_connect() {
    let world = TestCluster::new();
    let (tx, watch) = watch::channel(None::<Arc<ca::Identity>>);
    let channels = Channels::new(world.env(), watch, ChannelTimings::default());
    let status = call(channels.manager(MANAGER_ADDR).unwrap(), TABLE[0].path).await;
    assert!(not_sent(&status) && describe(&status).contains("has no certificate"), "{}", describe(&status));
    assert_eq!(world.net.connections.load(std::sync::atomic::Ordering::SeqCst), 0);
    drop(tx);
}
