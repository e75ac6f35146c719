//! Swarms over IPv6, and joins that would mix address families.

use crate::support::{Host, all_ready, create, ip, new_net, state, until_running};
use api::{InitOptions, JoinOptions, LocalState, Swarm as _};
use swarmlite_node::{Node, NodeConfig};

async fn join_options(manager: &Host, remote: String) -> JoinOptions {
    let join_token = state(manager).await.cluster().unwrap().join_tokens.worker.clone();
    JoinOptions { remote_addrs: vec![remote], join_token, ..Default::default() }
}

// Promise: join-family
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ipv6_manager_runs_tasks_and_refuses_an_ipv4_node() {
    // A wildcard address needs ports that no other test uses.
    let port = 20_000 + (std::process::id() % 10_000) as u16;
    let mut manager = Host::stopped("::1");
    let listen_addr = format!("0.0.0.0:{port}");
    let config = NodeConfig { listen_addr, gossip_port: port, ..NodeConfig::new(manager.dir.path()) };
    manager.node = Some(Node::open(config, manager.context()).await.unwrap());
    manager.node().init(InitOptions { advertise_addr: "::1".into(), ..Default::default() }).await.unwrap();
    let service = create(&manager, "web", 1).await;
    until_running(&manager, &service, 1).await;

    // The manager also answers over IPv4, so the second mismatch shows only in its response.
    let mut host = Host::start(new_net(), 1).await;
    for remote in [format!("[::1]:{port}"), format!("127.0.0.1:{port}")] {
        let error = host.node().join(join_options(&manager, remote).await).await.unwrap_err().to_string();
        assert!(error.contains(&format!("the IPv6 manager [::1]:{port} with the IPv4 address")), "{error}");
        assert_eq!(host.node().local().state, LocalState::Inactive);
        assert_eq!(state(&manager).await.nodes().len(), 1);
    }
    host.halt().await;
    manager.halt().await;
}

// Promise: join-family
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_paths_have_one_family() {
    let net = new_net();
    let (mut manager, mut host) = (Host::start(net, 1).await, Host::start(net, 2).await);
    manager.node().init(InitOptions { data_path_addr: "fd00::1".into(), ..Default::default() }).await.unwrap();
    all_ready(&manager, 1).await;
    let options = join_options(&manager, ip(net, 1)).await;
    let error = host.node().join(options.clone()).await.unwrap_err().to_string();
    assert!(error.contains("an IPv6 address of this host with --data-path-addr"), "{error}");
    assert_eq!(state(&manager).await.nodes().len(), 1);
    host.node().join(JoinOptions { data_path_addr: "fd00::2".into(), ..options }).await.unwrap();
    all_ready(&manager, 2).await;
    host.halt().await;
    manager.halt().await;
}
