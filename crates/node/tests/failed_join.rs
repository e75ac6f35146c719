//! `init` and `join` on a host that cannot become a member.

use crate::support::{Host, all_ready, cluster, ip, new_net, state, until};
use api::{InitOptions, LocalState, Swarm as _};
use engine::EmbeddedEngine;
use engine::embedded::EmbeddedOptions;

fn engine_in_swarm_mode(host: &Host) -> EmbeddedEngine {
    let options = EmbeddedOptions { swarm_mode: true, ..EmbeddedOptions::default() };
    EmbeddedEngine::new(options, host.env().clock, host.env().rand)
}

// Promise: join-engine
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn engine_in_swarm_mode_blocks_new_members_only() {
    let mut manager = cluster(1, 0).await.remove(0);
    let token = state(&manager).await.cluster().unwrap().join_tokens.worker.clone();
    let mut host = Host::stopped(&ip(new_net(), 1));
    host.engine = engine_in_swarm_mode(&host);
    host.boot().await;
    let init = host.node().init(InitOptions::default()).await.unwrap_err();
    let join = host.join(&manager, &token).await.unwrap_err();
    for error in [init, join].map(|error| error.to_string()) {
        assert!(error.contains("swarm mode") && error.contains("docker swarm leave"), "{error}");
    }
    assert_eq!(host.node().local().state, LocalState::Inactive);
    assert_eq!(state(&manager).await.nodes().len(), 1);

    manager.halt().await;
    manager.engine = engine_in_swarm_mode(&manager);
    manager.boot().await;
    until("the manager to lead again", async || manager.node().store().ok()?.current().await.ok()).await;
    all_ready(&manager, 1).await;
    host.halt().await;
    manager.halt().await;
}

// Promise: join-failed
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_with_a_port_in_use_leaves_no_node() {
    let mut manager = cluster(1, 0).await.remove(0);
    let tokens = state(&manager).await.cluster().unwrap().join_tokens.clone();
    let mut host = Host::start(new_net(), 1).await;
    let (net, address) = (host.env().net, |port: u16| format!("{}:{port}", host.ip).parse().unwrap());

    let gossip_port = net.bind_udp(address(7946)).await.unwrap();
    let error = host.join(&manager, &tokens.worker).await.unwrap_err().to_string();
    assert!(error.contains("cannot bind the gossip address"), "{error}");
    assert_eq!(state(&manager).await.nodes().len(), 1);
    drop(gossip_port);

    let control_port = net.listen(address(2377)).await.unwrap();
    let error = host.join(&manager, &tokens.manager).await.unwrap_err().to_string();
    assert!(error.contains("address already in use"), "{error}");
    assert_eq!(state(&manager).await.nodes().len(), 1);
    drop(control_port);

    host.join(&manager, &tokens.manager).await.unwrap();
    all_ready(&manager, 2).await;
    host.halt().await;
    manager.halt().await;
}

// Promise: join-failed
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving_an_unfinished_join_removes_the_node() {
    let net = new_net();
    let (mut manager, mut host) = (Host::start(net, 1).await, Host::start(net, 2).await);
    // The manager advertises an address where nothing listens. The joining node is admitted but cannot open its agent
    // session, so the join never finishes.
    let options = InitOptions { advertise_addr: format!("{}:2377", ip(net, 9)), ..InitOptions::default() };
    manager.node().init(options).await.unwrap();
    let token = state(&manager).await.cluster().unwrap().join_tokens.worker.clone();
    tokio::select! {
        biased;
        result = host.join(&manager, &token) => panic!("the join ended: {result:?}"),
        _ = until("the node to be admitted", async || host.node().member()) => {}
    }
    assert_eq!(state(&manager).await.nodes().len(), 2);
    host.node().leave(false).await.unwrap();
    assert_eq!(state(&manager).await.nodes().len(), 1);
    host.halt().await;
    manager.halt().await;
}
