//! Tests of the sessions of nodes that serve HTTP routes.

use crate::common::{Manager, as_node, description};
use model::{Cluster, limits, testing};
use rpc::proto::dispatcher::dispatcher_client::DispatcherClient;
use store::{StoreClient as _, Transaction};
use tokio_stream::StreamExt as _;
use tonic::service::interceptor::InterceptedService;

// Promise: network-growth
#[tokio::test]
async fn session_carries_routes_larger_than_an_rpc_message() {
    let manager = Manager::start().await;
    let mut cluster = Cluster::clone(manager.store.local().cluster().unwrap());
    cluster.spec.policy.route_nodes = Some(Vec::new());
    let mut transaction = Transaction::new(model::Timestamp(2));
    transaction.update(cluster);
    manager.store.propose(transaction).await.unwrap();
    let domain = vec!["a".repeat(60); 4].join(".");
    let routes: Vec<_> = (0..limits::ROUTES_MAX).map(|n| format!("h{n}.{domain}").parse().unwrap()).collect();
    for number in 0..300 {
        let mut service =
            model::Service { id: testing::id(100 + number), ..testing::service(&format!("site{number}")) };
        service.spec.routes.clone_from(&routes);
        let mut transaction = Transaction::new(model::Timestamp(2));
        transaction.create(service);
        manager.store.propose(transaction).await.unwrap();
    }
    let server = InterceptedService::new(rpc::dispatcher_server(manager.dispatcher.clone()), as_node(1));
    let mut client = DispatcherClient::new(server).max_decoding_message_size(limits::SESSION_MESSAGE_BYTES_MAX);
    let requests = tokio_stream::once(description("host")).chain(tokio_stream::pending());
    let first = client.session(requests).await.unwrap().into_inner().message().await.unwrap().unwrap();
    let services = first.routing.unwrap().services;
    let bytes: usize = services.iter().flat_map(|service| &service.labels).map(|(_, value)| value.len()).sum();
    assert!(services.len() == 300 && bytes > limits::RPC_MESSAGE_BYTES_MAX, "{bytes}");
}
