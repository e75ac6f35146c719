use super::*;
use crate::balance::{HostRules, Mesh, Ruleset, rules};
use crate::driver::{KnownNetwork, NewEndpoint};
use crate::fabric::{MemoryFabric, NameSockets};
use crate::testing::{
    address, front, id, network, publish, put_container, put_container_on, put_network, put_nodes, put_service,
};
use async_trait::async_trait;
use model::Protocol;
use seams::MemoryDisk;
use std::sync::atomic::{AtomicBool, Ordering};

const SUBNET: &str = "10.0.1.0/24";
const ENDPOINT: &str = "0123456789abcdef";
const SANDBOX: &str = "/run/sandbox";

struct Bench {
    fabric: Arc<MemoryFabric>,
    seams: Seams,
    wanted: watch::Sender<Option<Arc<Wanted>>>,
    tasks: Tasks,
}

impl Bench {
    /// A node that wants a network with a container elsewhere.
    fn new() -> Bench {
        let mut wanted = front(SUBNET, [("10.0.1.6", "192.0.2.2")]);
        put_service(&mut wanted, &id(1), 1, "web", "10.0.1.2");
        let seams = Seams { disk: Arc::new(MemoryDisk::default()), ..seams::real::seams() };
        Bench { fabric: Arc::default(), seams, wanted: watch::Sender::new(Some(Arc::new(wanted))), tasks: Tasks::new() }
    }

    fn want(&self, wanted: Wanted) {
        self.wanted.send_replace(Some(Arc::new(wanted)));
    }

    async fn open(&self) -> Arc<DataPath> {
        self.open_on(self.fabric.clone()).await
    }

    async fn open_on(&self, fabric: Arc<dyn Fabric>) -> Arc<DataPath> {
        let (seams, wanted) = (self.seams.clone(), self.wanted.subscribe());
        DataPath::open(fabric, seams, "/state/driver".into(), "/resolv".into(), wanted, &self.tasks).await.unwrap()
    }

    /// Waits until the fabric is so; what the data path has begun goes on meanwhile.
    async fn until(&self, what: impl Fn(&MemoryFabric) -> bool) {
        while !what(&self.fabric) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

fn new_endpoint(id: &str, address: &str) -> Request {
    let addresses = vec![address.parse().unwrap()];
    Request::CreateEndpoint(NewEndpoint {
        network: "n".into(),
        id: id.into(),
        addresses,
        mac: None,
        has_resolvers: false,
    })
}

async fn start_container(data_path: &Arc<DataPath>) {
    let known = KnownNetwork::from(&network(1, "front", SUBNET));
    for request in [
        Request::CreateNetwork("n".into(), known),
        new_endpoint(ENDPOINT, "10.0.1.5/24"),
        Request::Join(ENDPOINT.into(), SANDBOX.into()),
    ] {
        data_path.ask(request).await.unwrap();
    }
}

fn vni() -> Vni {
    network(1, "front", SUBNET).vni
}

fn plugs(fabric: &MemoryFabric) -> usize {
    fabric.segments().get(&vni()).map_or(0, |segment| segment.plugs.len())
}

#[tokio::test(start_paused = true)]
async fn follows_what_is_wanted_and_repairs_what_others_did() {
    let bench = Bench::new();
    let data_path = bench.open().await;
    bench.tasks.spawn("data path", async move { data_path.run().await });
    let neighbours = |fabric: &MemoryFabric| fabric.segments().get(&vni()).map(|segment| segment.neighbours.len());
    bench.until(|fabric| neighbours(fabric) == Some(1)).await;
    bench.want(front(SUBNET, []));
    bench.until(|fabric| neighbours(fabric) == Some(0)).await;
    bench.fabric.segments().clear();
    bench.until(|fabric| fabric.segments().get(&vni()).is_some_and(|segment| segment.tunnel.is_some())).await;
    bench.want(crate::testing::nothing());
    bench.until(|fabric| fabric.segments().is_empty()).await;
}

#[tokio::test]
async fn a_container_is_there_when_the_engine_has_its_answer_and_after_a_restart() {
    let bench = Bench::new();
    start_container(&bench.open().await).await;
    assert_eq!(plugs(&bench.fabric), 1);
    let again = bench.open().await;
    again.reconcile().await.unwrap();
    assert_eq!(plugs(&bench.fabric), 1);
    again.ask(Request::Leave(ENDPOINT.into())).await.unwrap();
    assert_eq!(plugs(&bench.fabric), 0);
}

#[tokio::test]
async fn nothing_changes_until_somebody_has_said_what_is_wanted() {
    let bench = Bench::new();
    start_container(&bench.open().await).await;
    let before = bench.fabric.segments().clone();
    bench.wanted.send_replace(None);
    let again = bench.open().await;
    again.reconcile().await.unwrap();
    assert_eq!(*bench.fabric.segments(), before);
    // A container that is started again meanwhile finds its network.
    again.ask(Request::Leave(ENDPOINT.into())).await.unwrap();
    again.ask(Request::Join(ENDPOINT.into(), SANDBOX.into())).await.unwrap();
    assert_eq!(plugs(&bench.fabric), 1);
}

#[tokio::test(start_paused = true)]
async fn a_container_that_ended_without_a_word_is_forgotten() {
    let bench = Bench::new();
    start_container(&bench.open().await).await;
    bench.fabric.segments().get_mut(&vni()).unwrap().plugs.clear();
    let again = bench.open().await;
    again.reconcile().await.unwrap();
    let mut state = again.state();
    assert_eq!((state.borrow().plugged(vni()).count(), state.borrow().endpoints.len()), (0, 1));
    // Nor will the engine say again that it has removed the end.
    bench.tasks.spawn("data path", async move { again.run().await });
    state.wait_for(|state| state.endpoints.is_empty()).await.unwrap();
}

#[tokio::test]
async fn an_address_is_one_containers_and_no_end_that_is_left_is_in_its_way() {
    const OTHER: &str = "fedcba9876543210";
    let bench = Bench::new();
    let data_path = bench.open().await;
    start_container(&data_path).await;
    bench.fabric.sandboxes().insert(SANDBOX.into(), Ruleset::default());
    data_path.ask(new_endpoint(OTHER, "10.0.1.5/24")).await.unwrap();
    let join = async |sandbox: &str| {
        let joined = data_path.ask(Request::Join(OTHER.into(), sandbox.into())).await.map(drop);
        data_path.ask(Request::Leave(OTHER.into())).await.unwrap();
        joined
    };
    let tell = |is_ready| {
        let mut wanted = Wanted::clone(bench.wanted.borrow().as_ref().unwrap());
        put_container(&mut wanted, &id(1), (2, 5), "db", "10.0.1.5", is_ready);
        bench.want(wanted);
    };
    tell(true);
    assert_eq!(join("/run/other").await, Err(Refusal::Taken(address("10.0.1.5"))));
    assert_eq!(join(SANDBOX).await, Ok(()), "it is the same container");
    tell(false);
    assert_eq!(join("/run/other").await, Ok(()), "the other one is about to stop");
    tell(true);
    bench.fabric.sandboxes().clear();
    assert_eq!(join("/run/other").await, Ok(()), "the engine was killed, and its container ended");
}

#[tokio::test]
async fn a_container_takes_no_port_that_something_else_has_and_keeps_its_own() {
    let bench = Bench::new();
    let data_path = bench.open().await;
    start_container(&data_path).await;
    let publish = |published| {
        let port = driver::HostPort { protocol: Protocol::Tcp, target: 80, published, host_ip: None };
        Request::HostPorts(ENDPOINT.into(), vec![port])
    };
    bench.fabric.taken().insert((Protocol::Tcp, 22));
    let refused = data_path.ask(publish(22)).await.unwrap_err();
    assert_eq!(refused.to_string(), "Bind for 0.0.0.0:22 failed: port is already allocated");
    assert_eq!(data_path.state().borrow().host_ports().count(), 0);
    data_path.ask(publish(2222)).await.unwrap();
    // Somebody listens there from now on, to whom nobody gets.
    bench.fabric.taken().insert((Protocol::Tcp, 2222));
    let again = bench.open().await;
    again.reconcile().await.unwrap();
    again.ask(publish(2222)).await.unwrap();
    assert_eq!(again.state().borrow().host_ports().count(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_container_has_the_virtual_addresses_of_its_networks_while_it_is_on_them() {
    let bench = Bench::new();
    let made = || bench.fabric.sandboxes().get(SANDBOX).cloned();
    let wanted = || Some(rules(bench.wanted.borrow().as_ref().unwrap(), [&id(1)]));
    bench.fabric.sandboxes().insert(SANDBOX.into(), Ruleset::default());
    let data_path = bench.open().await;
    start_container(&data_path).await;
    assert!(made() == wanted() && made() != Some(Ruleset::default()), "they are there with the engine's answer");
    let mut changed = Wanted::clone(bench.wanted.borrow().as_ref().unwrap());
    put_service(&mut changed, &id(1), 2, "db", "10.0.1.3");
    bench.want(changed);
    data_path.reconcile().await.unwrap();
    assert_eq!(made(), wanted());
    // It may have other networks, and live on.
    data_path.ask(Request::Leave(ENDPOINT.into())).await.unwrap();
    bench.until(|_| made() == Some(Ruleset::default())).await;
}

#[tokio::test(start_paused = true)]
async fn what_a_container_asks_for_first_waits_for_its_virtual_addresses() {
    let bench = Bench::new();
    let data_path = bench.open().await;
    let is_held = || data_path.names.is_held(&id(1), address("10.0.1.5"));
    start_container(&data_path).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(is_held());
    bench.fabric.sandboxes().insert(SANDBOX.into(), Ruleset::default());
    bench.until(|_| !is_held()).await;
    assert_ne!(bench.fabric.sandboxes()[SANDBOX], Ruleset::default());
    // One that never started.
    bench.fabric.sandboxes().clear();
    data_path.ask(Request::Leave(ENDPOINT.into())).await.unwrap();
    data_path.ask(Request::Join(ENDPOINT.into(), SANDBOX.into())).await.unwrap();
    assert!(is_held());
    data_path.ask(Request::Leave(ENDPOINT.into())).await.unwrap();
    bench.until(|_| !is_held()).await;
}

#[tokio::test]
async fn published_ports_are_open_before_a_container_is_here_and_gone_with_the_swarm() {
    let bench = Bench::new();
    let mut wanted = crate::testing::nothing();
    let ingress = put_network(&mut wanted, 2, "ingress", "10.0.0.0/16");
    put_nodes(&mut wanted, &ingress, ["192.0.2.1", "192.0.2.2"]);
    put_service(&mut wanted, &ingress, 1, "web", "10.0.0.2");
    publish(&mut wanted, &ingress, 1, 8080);
    put_container_on(&mut wanted, &ingress, "192.0.2.2", (1, 1), "web.1", "10.0.0.6", true);
    bench.want(wanted);
    let data_path = bench.open().await;
    data_path.reconcile().await.unwrap();
    assert!(bench.fabric.segments().is_empty() && bench.fabric.published().0 != Mesh::default());
    // One look, one lock: a second one in the same statement would wait for the first for ever.
    let there = bench.fabric.ingress().clone();
    assert_eq!((there.peers.len(), there.routes.len()), (1, 1));

    let known = KnownNetwork::from(&network(2, "ingress", "10.0.0.0/16"));
    data_path.ask(Request::CreateNetwork("n".into(), known)).await.unwrap();
    data_path.ask(new_endpoint(ENDPOINT, "10.0.0.5/16")).await.unwrap();
    let said = data_path.ask(Request::Join(ENDPOINT.into(), SANDBOX.into())).await.unwrap();
    assert_eq!(said["Gateway"], "169.254.83.83", "the same on all nodes, whatever subnet the network has");
    assert_eq!(bench.fabric.ingress().containers.len(), 1);
    // It answers clients that came through the other node.
    data_path.reconcile().await.unwrap();
    assert_eq!(bench.fabric.ingress().routes.len(), 2);

    data_path.ask(Request::Leave(ENDPOINT.into())).await.unwrap();
    bench.want(crate::testing::nothing());
    data_path.reconcile().await.unwrap();
    assert_eq!(*bench.fabric.ingress(), Ingress::default());
    assert_eq!(*bench.fabric.published(), HostRules::default());
}

#[tokio::test(start_paused = true)]
async fn an_address_that_no_link_has_is_a_routers_unless_one_has_had_it() {
    let bench = Bench::new();
    // Each time after a start of the machine.
    let with = async |other: Option<&str>| {
        *bench.fabric.other_address() = other.map(address);
        bench.open().await.reconcile().await
    };
    assert_eq!(with(Some("10.9.0.1")).await, Ok(()), "behind NAT");
    assert_eq!(with(None).await, Ok(()));
    let lost = with(Some("10.9.0.1")).await.unwrap_err();
    assert!(lost.why.starts_with("no link of this machine has it any more"), "{lost}");
    assert_eq!(with(None).await, Ok(()), "the VPN is up again");
    bench.want(front(SUBNET, []));
    assert_eq!(with(Some("10.9.0.1")).await, Ok(()), "nobody sends to a node that is alone");
}

/// A kernel that does nothing while it is told to.
#[derive(Default)]
struct Stuck(MemoryFabric, AtomicBool);

#[async_trait]
impl Fabric for Stuck {
    async fn underlay(&self, data_path: IpAddr, another: Option<IpAddr>) -> Result<Uplink, FabricError> {
        self.0.underlay(data_path, another).await
    }
    async fn see(&self) -> Result<Segments, FabricError> {
        self.0.see().await
    }
    async fn apply(&self, steps: &[Step]) -> Result<(), FabricError> {
        if self.1.load(Ordering::Relaxed) { std::future::pending().await } else { self.0.apply(steps).await }
    }
    async fn see_ingress(&self) -> Result<Ingress, FabricError> {
        self.0.see_ingress().await
    }
    async fn change_ingress(&self, changes: &[IngressChange]) -> Result<(), FabricError> {
        self.0.change_ingress(changes).await
    }
    async fn publish(&self, rules: HostRules) -> Result<(), FabricError> {
        self.0.publish(rules).await
    }
    async fn identify(&self, network: Vni, containers: Identities) -> Result<(), FabricError> {
        self.0.identify(network, containers).await
    }
    async fn name_sockets(&self, network: Vni, gateway: IpAddr) -> Result<NameSockets, FabricError> {
        self.0.name_sockets(network, gateway).await
    }
    async fn is_there(&self, sandbox: &str) -> bool {
        self.0.is_there(sandbox).await
    }
    async fn balance(&self, sandbox: &str, rules: &(dyn Fn() -> Ruleset + Sync)) -> Result<bool, FabricError> {
        if self.1.load(Ordering::Relaxed) { std::future::pending().await } else { self.0.balance(sandbox, rules).await }
    }
}

#[tokio::test(start_paused = true)]
async fn a_services_name_is_known_when_containers_reach_its_address() {
    let (bench, stuck) = (Bench::new(), Arc::new(Stuck::default()));
    stuck.0.sandboxes().insert(SANDBOX.into(), Ruleset::default());
    let data_path = bench.open_on(stuck.clone()).await;
    start_container(&data_path).await;
    let is_known = || !data_path.names.lack_a_service(bench.wanted.borrow().as_ref().unwrap());
    let mut changed = Wanted::clone(bench.wanted.borrow().as_ref().unwrap());
    put_service(&mut changed, &id(1), 2, "db", "10.0.1.3");
    bench.want(changed);
    stuck.1.store(true, Ordering::Relaxed);
    tokio::time::timeout(Duration::from_secs(1), data_path.reconcile()).await.unwrap_err();
    assert!(!is_known());
    stuck.1.store(false, Ordering::Relaxed);
    data_path.reconcile().await.unwrap();
    assert!(is_known());
}

#[tokio::test(start_paused = true)]
async fn a_kernel_that_hangs_is_said_and_tried_again() {
    let (bench, stuck) = (Bench::new(), Arc::new(Stuck::default()));
    let data_path = bench.open_on(stuck.clone()).await;
    start_container(&data_path).await;
    data_path.ask(Request::Leave(ENDPOINT.into())).await.unwrap();
    stuck.1.store(true, Ordering::Relaxed);
    let refused = data_path.ask(Request::Join(ENDPOINT.into(), SANDBOX.into())).await.unwrap_err();
    assert_eq!(refused.to_string(), "cannot change network 4097: it takes too long");
    // Ending a container never waits for the kernel's success.
    data_path.ask(Request::Leave(ENDPOINT.into())).await.unwrap();
    stuck.1.store(false, Ordering::Relaxed);
    data_path.ask(Request::Join(ENDPOINT.into(), SANDBOX.into())).await.unwrap();
    assert_eq!(plugs(&stuck.0), 1);
}

#[tokio::test(start_paused = true)]
async fn an_end_is_made_while_the_kernel_is_busy_with_another() {
    let (bench, stuck) = (Bench::new(), Arc::new(Stuck::default()));
    let data_path = bench.open_on(stuck.clone()).await;
    start_container(&data_path).await;
    data_path.ask(Request::Leave(ENDPOINT.into())).await.unwrap();
    stuck.1.store(true, Ordering::Relaxed);
    tokio::select! {
        biased;
        joined = data_path.ask(Request::Join(ENDPOINT.into(), SANDBOX.into())) => panic!("{joined:?}"),
        made = data_path.ask(new_endpoint("fedcba9876543210", "10.0.1.7/24")) => drop(made.unwrap()),
    }
}

#[tokio::test(start_paused = true)]
async fn who_waits_to_be_plugged_in_is_not_forgotten() {
    let (bench, stuck) = (Bench::new(), Arc::new(Stuck::default()));
    let data_path = bench.open_on(stuck.clone()).await;
    start_container(&data_path).await;
    let ends: Vec<String> = (0..6).map(|number| format!("fedcba987654321{number}")).collect();
    for (number, end) in ends.iter().enumerate() {
        data_path.ask(new_endpoint(end, &format!("10.0.1.{}/24", 10 + number))).await.unwrap();
    }
    stuck.1.store(true, Ordering::Relaxed);
    let joins = ends.iter().map(|end| data_path.ask(Request::Join(end.clone(), SANDBOX.into())));
    for joined in join_all(joins).await {
        assert_eq!(joined.unwrap_err().to_string(), "cannot change network 4097: it takes too long");
    }
}

/// Gives each container the first address of its network, and says which that was.
struct Giver(watch::Sender<Option<NetworkId>>);

#[async_trait]
impl Addresses for Giver {
    async fn give(&self, wish: AddressWish) -> Result<IpNet, String> {
        self.0.send_replace(Some(wish.network));
        Ok("10.0.1.9/24".parse().unwrap())
    }
}

#[tokio::test]
async fn an_address_is_of_the_network_that_the_pool_is_for() {
    let bench = Bench::new();
    let data_path = bench.open().await;
    let asked = watch::Sender::new(None);
    data_path.ask_for_addresses(Arc::new(Giver(asked.clone())));
    // The engine has those that were removed for a moment longer, and the node does while it stops their containers.
    for (engines, number) in [("a", 2), ("b", 1), ("c", 3)] {
        let known = KnownNetwork::from(&network(number, "front", SUBNET));
        data_path.ask(Request::CreateNetwork(engines.into(), known)).await.unwrap();
    }
    for number in 1..=3 {
        let options = driver::options(&network(number, "front", SUBNET));
        let body = json!({ "Pool": SUBNET, "Options": options }).to_string();
        let pool = data_path.ask(Request::parse("IpamDriver.RequestPool", body.as_bytes()).unwrap()).await.unwrap();
        let wish = json!({ "PoolID": pool["PoolID"] }).to_string();
        data_path.ask(Request::parse("IpamDriver.RequestAddress", wish.as_bytes()).unwrap()).await.unwrap();
        assert_eq!(*asked.borrow(), Some(id(number)));
    }
}

// Promise: network-names
#[tokio::test]
#[allow(clippy::disallowed_methods)] // the engine's files
async fn mapped_address_in_the_hosts_file_is_repaired() {
    let (bench, containers) = (Bench::new(), tempfile::tempdir().unwrap());
    let write = |container: &str, text: &str| {
        let dir = containers.path().join(container);
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join("hosts"), text).unwrap();
        move || std::fs::read_to_string(dir.join("hosts")).unwrap()
    };
    let own = write("own", "::1\tlocalhost\n10.0.1.5\textra\n::ffff:10.0.1.5\tmq.example mq\n172.17.0.2\tmq\n");
    let other = write("other", "10.0.1.5\textra\n::ffff:10.0.1.50\tother\n");
    bench.want(Wanted { mapped_hosts_dir: Some(containers.path().into()), ..front(SUBNET, []) });
    let data_path = bench.open().await;
    start_container(&data_path).await;
    for _ in 0..2 {
        data_path.ask(Request::EndpointInfo(ENDPOINT.into())).await.unwrap();
        assert_eq!(own(), "::1\tlocalhost\n10.0.1.5\textra\n10.0.1.5\tmq.example mq\n172.17.0.2\tmq\n");
    }
    data_path.ask(Request::Leave(ENDPOINT.into())).await.unwrap();
    assert_eq!(own(), "::1\tlocalhost\n10.0.1.5\textra\n172.17.0.2\tmq\n");
    assert_eq!(other(), "10.0.1.5\textra\n::ffff:10.0.1.50\tother\n");
}
