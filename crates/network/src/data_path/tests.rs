//! Tests `DataPath` against `MemoryFabric`, an in-memory fake of the kernel's networking.

use super::*;
use crate::balance::{HostRules, Mesh, VipRules, vip_rules};
use crate::driver::{DriverNetwork, NewEndpoint};
use crate::fabric::{DnsSockets, MemoryFabric};
use crate::testing::{
    address, front, id, network, publish, put_container, put_container_on, put_network, put_nodes, put_service,
    set_encryption,
};
use async_trait::async_trait;
use futures::future::join_all;
use model::Protocol;
use seams::MemoryDisk;
use std::sync::atomic::{AtomicBool, Ordering};

const SUBNET: &str = "10.0.1.0/24";
const ENDPOINT: &str = "0123456789abcdef";
const SANDBOX: &str = "/run/sandbox";

struct Fixture {
    fabric: Arc<MemoryFabric>,
    env: Env,
    desired: watch::Sender<Option<Arc<DesiredNetworks>>>,
    tasks: Tasks,
}

impl Fixture {
    /// Creates a node whose desired state has one network with a remote container.
    fn new() -> Fixture {
        let mut desired = front(SUBNET, [("10.0.1.6", "192.0.2.2")]);
        put_service(&mut desired, &id(1), 1, "web", "10.0.1.2");
        let env = Env { disk: Arc::new(MemoryDisk::default()), ..seams::real::env() };
        Fixture {
            fabric: Arc::default(),
            env,
            desired: watch::Sender::new(Some(Arc::new(desired))),
            tasks: Tasks::new(),
        }
    }

    fn set_desired(&self, desired: DesiredNetworks) {
        self.desired.send_replace(Some(Arc::new(desired)));
    }

    fn set_stage(&self, stage: EncryptionStage) {
        let mut desired = DesiredNetworks::clone(self.desired.borrow().as_ref().unwrap());
        set_encryption(&mut desired, stage);
        self.set_desired(desired);
    }

    async fn open(&self) -> Arc<DataPath> {
        self.open_on(self.fabric.clone()).await
    }

    async fn open_on(&self, fabric: Arc<dyn Fabric>) -> Arc<DataPath> {
        let (env, desired) = (self.env.clone(), self.desired.subscribe());
        DataPath::open(fabric, env, "/state/driver".into(), "/resolv".into(), desired, &self.tasks).await.unwrap()
    }

    /// Waits until the fabric satisfies the condition, while background work continues.
    async fn until(&self, condition: impl Fn(&MemoryFabric) -> bool) {
        while !condition(&self.fabric) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

fn new_endpoint(id: &str, address: &str) -> DriverRequest {
    let addresses = vec![address.parse().unwrap()];
    DriverRequest::CreateEndpoint(NewEndpoint {
        network: "n".into(),
        id: id.into(),
        addresses,
        mac: None,
        has_custom_dns: false,
        host_address: None,
    })
}

async fn start_container(data_path: &Arc<DataPath>) {
    let known = DriverNetwork::from(&network(1, "front", SUBNET));
    for request in [
        DriverRequest::CreateNetwork("n".into(), known),
        new_endpoint(ENDPOINT, "10.0.1.5/24"),
        DriverRequest::Join(ENDPOINT.into(), SANDBOX.into()),
    ] {
        data_path.handle(request).await.unwrap();
    }
}

fn vni() -> Vni {
    network(1, "front", SUBNET).vni
}

fn veth_count(fabric: &MemoryFabric) -> usize {
    fabric.overlays().get(&vni()).map_or(0, |segment| segment.veths.len())
}

#[tokio::test(start_paused = true)]
async fn converges_and_repairs_external_changes() {
    let fixture = Fixture::new();
    let data_path = fixture.open().await;
    fixture.tasks.spawn("data path", async move { data_path.run().await });
    let neighbours = |fabric: &MemoryFabric| fabric.overlays().get(&vni()).map(|segment| segment.neighbors.len());
    fixture.until(|fabric| neighbours(fabric) == Some(1)).await;
    fixture.set_desired(front(SUBNET, []));
    fixture.until(|fabric| neighbours(fabric) == Some(0)).await;
    fixture.fabric.overlays().clear();
    fixture.until(|fabric| fabric.overlays().get(&vni()).is_some_and(|segment| segment.tunnel.is_some())).await;
    fixture.set_desired(crate::testing::no_networks());
    fixture.until(|fabric| fabric.overlays().is_empty()).await;
}

#[tokio::test]
async fn join_attaches_container_and_survives_restart() {
    let fixture = Fixture::new();
    start_container(&fixture.open().await).await;
    assert_eq!(veth_count(&fixture.fabric), 1);
    let restarted = fixture.open().await;
    restarted.reconcile().await.unwrap();
    assert_eq!(veth_count(&fixture.fabric), 1);
    restarted.handle(DriverRequest::Leave(ENDPOINT.into())).await.unwrap();
    assert_eq!(veth_count(&fixture.fabric), 0);
}

#[tokio::test]
async fn kernel_is_unchanged_without_desired_state() {
    let fixture = Fixture::new();
    start_container(&fixture.open().await).await;
    let before = fixture.fabric.overlays().clone();
    fixture.desired.send_replace(None);
    let restarted = fixture.open().await;
    restarted.reconcile().await.unwrap();
    assert_eq!(*fixture.fabric.overlays(), before);
    // A container that restarts before the desired state arrives can still join its network.
    restarted.handle(DriverRequest::Leave(ENDPOINT.into())).await.unwrap();
    restarted.handle(DriverRequest::Join(ENDPOINT.into(), SANDBOX.into())).await.unwrap();
    assert_eq!(veth_count(&fixture.fabric), 1);
}

#[tokio::test(start_paused = true)]
async fn endpoint_without_veth_is_pruned() {
    let fixture = Fixture::new();
    start_container(&fixture.open().await).await;
    fixture.fabric.overlays().get_mut(&vni()).unwrap().veths.clear();
    let restarted = fixture.open().await;
    restarted.reconcile().await.unwrap();
    let mut state = restarted.state();
    assert_eq!((state.borrow().attached(vni()).count(), state.borrow().endpoints.len()), (0, 1));
    // If the data path misses a `DeleteEndpoint` request, the engine does not send it again. The data path must
    // therefore remove the endpoint itself.
    fixture.tasks.spawn("data path", async move { restarted.run().await });
    state.wait_for(|state| state.endpoints.is_empty()).await.unwrap();
}

#[tokio::test]
async fn duplicate_address_is_rejected_unless_stale() {
    const OTHER: &str = "fedcba9876543210";
    let fixture = Fixture::new();
    let data_path = fixture.open().await;
    start_container(&data_path).await;
    fixture.fabric.sandboxes().insert(SANDBOX.into(), VipRules::default());
    data_path.handle(new_endpoint(OTHER, "10.0.1.5/24")).await.unwrap();
    let join = async |sandbox: &str| {
        let joined = data_path.handle(DriverRequest::Join(OTHER.into(), sandbox.into())).await.map(drop);
        data_path.handle(DriverRequest::Leave(OTHER.into())).await.unwrap();
        joined
    };
    let set_ready = |is_ready| {
        let mut desired = DesiredNetworks::clone(fixture.desired.borrow().as_ref().unwrap());
        put_container(&mut desired, &id(1), (2, 5), "db", "10.0.1.5", is_ready);
        fixture.set_desired(desired);
    };
    set_ready(true);
    assert_eq!(join("/run/other").await, Err(DriverError::AddressInUse(address("10.0.1.5"))));
    assert_eq!(join(SANDBOX).await, Ok(()), "a container does not conflict with its own endpoint");
    set_ready(false);
    assert_eq!(join("/run/other").await, Ok(()), "a stopping container's address may be reused");
    set_ready(true);
    fixture.fabric.sandboxes().clear();
    assert_eq!(join("/run/other").await, Ok(()), "an endpoint in a deleted sandbox is ignored");
}

#[tokio::test]
async fn used_host_port_is_rejected_unless_owned() {
    let fixture = Fixture::new();
    let data_path = fixture.open().await;
    start_container(&data_path).await;
    let publish = |published| {
        let port = driver::HostPort { protocol: Protocol::Tcp, target: 80, published, host_ip: None };
        DriverRequest::HostPorts(ENDPOINT.into(), vec![port])
    };
    fixture.fabric.used_ports().insert((Protocol::Tcp, 22));
    let rejection = data_path.handle(publish(22)).await.unwrap_err();
    assert_eq!(rejection.to_string(), "Bind for 0.0.0.0:22 failed: port is already allocated");
    assert_eq!(data_path.state().borrow().host_ports().count(), 0);
    data_path.handle(publish(2222)).await.unwrap();
    // Another process starts to listen on the published port. The container must keep the port when the data path
    // restarts.
    fixture.fabric.used_ports().insert((Protocol::Tcp, 2222));
    let restarted = fixture.open().await;
    restarted.reconcile().await.unwrap();
    restarted.handle(publish(2222)).await.unwrap();
    assert_eq!(restarted.state().borrow().host_ports().count(), 1);
}

#[tokio::test(start_paused = true)]
async fn vip_rules_follow_network_membership() {
    let fixture = Fixture::new();
    let applied = || fixture.fabric.sandboxes().get(SANDBOX).cloned();
    let desired = || Some(vip_rules(fixture.desired.borrow().as_ref().unwrap(), [&id(1)]));
    fixture.fabric.sandboxes().insert(SANDBOX.into(), VipRules::default());
    let data_path = fixture.open().await;
    start_container(&data_path).await;
    assert!(applied() == desired() && applied() != Some(VipRules::default()), "the rules exist when `Join` returns");
    let mut changed = DesiredNetworks::clone(fixture.desired.borrow().as_ref().unwrap());
    put_service(&mut changed, &id(1), 2, "db", "10.0.1.3");
    fixture.set_desired(changed);
    data_path.reconcile().await.unwrap();
    assert_eq!(applied(), desired());
    // Leaving must remove the network's rules, because the container may keep running on other networks.
    data_path.handle(DriverRequest::Leave(ENDPOINT.into())).await.unwrap();
    fixture.until(|_| applied() == Some(VipRules::default())).await;
}

#[tokio::test(start_paused = true)]
async fn dns_queries_wait_for_vip_rules() {
    let fixture = Fixture::new();
    let data_path = fixture.open().await;
    let is_held = || data_path.dns.is_held(&id(1), address("10.0.1.5"));
    start_container(&data_path).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(is_held());
    fixture.fabric.sandboxes().insert(SANDBOX.into(), VipRules::default());
    fixture.until(|_| !is_held()).await;
    assert_ne!(fixture.fabric.sandboxes()[SANDBOX], VipRules::default());
    // If a container joins but never starts, its queries are held until it leaves.
    fixture.fabric.sandboxes().clear();
    data_path.handle(DriverRequest::Leave(ENDPOINT.into())).await.unwrap();
    data_path.handle(DriverRequest::Join(ENDPOINT.into(), SANDBOX.into())).await.unwrap();
    assert!(is_held());
    data_path.handle(DriverRequest::Leave(ENDPOINT.into())).await.unwrap();
    fixture.until(|_| !is_held()).await;
}

#[tokio::test]
async fn ingress_is_set_up_and_torn_down() {
    let fixture = Fixture::new();
    let mut desired = crate::testing::no_networks();
    let ingress = put_network(&mut desired, 2, "ingress", "10.0.0.0/16");
    put_nodes(&mut desired, &ingress, ["192.0.2.1", "192.0.2.2"]);
    put_service(&mut desired, &ingress, 1, "web", "10.0.0.2");
    publish(&mut desired, &ingress, 1, 8080);
    put_container_on(&mut desired, &ingress, "192.0.2.2", (1, 1), "web.1", "10.0.0.6", true);
    fixture.set_desired(desired);
    let data_path = fixture.open().await;
    data_path.reconcile().await.unwrap();
    assert!(fixture.fabric.overlays().is_empty() && fixture.fabric.published().0 != Mesh::default());
    // Clone under one lock, because locking twice in one statement would deadlock.
    let there = fixture.fabric.ingress().clone();
    assert_eq!((there.peers.len(), there.routes.len()), (1, 1));

    let known = DriverNetwork::from(&network(2, "ingress", "10.0.0.0/16"));
    data_path.handle(DriverRequest::CreateNetwork("n".into(), known)).await.unwrap();
    data_path.handle(new_endpoint(ENDPOINT, "10.0.0.5/16")).await.unwrap();
    let response = data_path.handle(DriverRequest::Join(ENDPOINT.into(), SANDBOX.into())).await.unwrap();
    assert_eq!(response["Gateway"], "169.254.83.83", "the gateway must not depend on the node or the subnet");
    assert_eq!(fixture.fabric.ingress().containers.len(), 1);
    // The container needs a return route for clients that came through the other node.
    data_path.reconcile().await.unwrap();
    assert_eq!(fixture.fabric.ingress().routes.len(), 2);

    data_path.handle(DriverRequest::Leave(ENDPOINT.into())).await.unwrap();
    fixture.set_desired(crate::testing::no_networks());
    data_path.reconcile().await.unwrap();
    assert_eq!(*fixture.fabric.ingress(), Ingress::default());
    assert_eq!(*fixture.fabric.published(), HostRules::default());
}

#[tokio::test(start_paused = true)]
async fn missing_address_means_nat_unless_it_was_local() {
    let fixture = Fixture::new();
    // Each call simulates a reboot. If `other` is set, the host boots with that address instead of its data path
    // address.
    let with = async |other: Option<&str>| {
        *fixture.fabric.other_address() = other.map(address);
        fixture.open().await.reconcile().await
    };
    assert_eq!(with(Some("10.9.0.1")).await, Ok(()), "an address that was never local is treated as NAT");
    assert_eq!(with(None).await, Ok(()));
    let lost = with(Some("10.9.0.1")).await.unwrap_err();
    assert!(lost.why.starts_with("no interface of this host has that address any more"), "{lost}");
    assert_eq!(with(None).await, Ok(()), "the error clears when the address returns");
    fixture.set_desired(front(SUBNET, []));
    assert_eq!(with(Some("10.9.0.1")).await, Ok(()), "a single node needs no data path address");
}

/// A fabric whose changes hang while the flag is set.
#[derive(Default)]
struct HangingFabric(MemoryFabric, AtomicBool);

#[async_trait]
impl Fabric for HangingFabric {
    async fn uplink(&self, data_path: IpAddr, peer: Option<IpAddr>) -> Result<Uplink, FabricError> {
        self.0.uplink(data_path, peer).await
    }
    async fn read_overlays(&self) -> Result<Overlays, FabricError> {
        self.0.read_overlays().await
    }
    async fn apply(&self, steps: &[OverlayStep]) -> Result<(), FabricError> {
        if self.1.load(Ordering::Relaxed) { std::future::pending().await } else { self.0.apply(steps).await }
    }
    async fn read_ingress(&self) -> Result<Ingress, FabricError> {
        self.0.read_ingress().await
    }
    async fn change_ingress(&self, changes: &[IngressChange]) -> Result<(), FabricError> {
        self.0.change_ingress(changes).await
    }
    async fn publish(&self, rules: HostRules) -> Result<(), FabricError> {
        self.0.publish(rules).await
    }
    async fn set_anti_spoof_rules(&self, network: Vni, containers: AntiSpoofRules) -> Result<(), FabricError> {
        self.0.set_anti_spoof_rules(network, containers).await
    }
    async fn open_dns_sockets(&self, network: Vni, gateway: IpAddr) -> Result<DnsSockets, FabricError> {
        self.0.open_dns_sockets(network, gateway).await
    }
    async fn sandbox_exists(&self, sandbox: &str) -> bool {
        self.0.sandbox_exists(sandbox).await
    }
    async fn set_vip_rules(&self, sandbox: &str, rules: &(dyn Fn() -> VipRules + Sync)) -> Result<bool, FabricError> {
        if self.1.load(Ordering::Relaxed) {
            std::future::pending().await
        } else {
            self.0.set_vip_rules(sandbox, rules).await
        }
    }
}

#[tokio::test(start_paused = true)]
async fn new_service_resolves_only_after_vip_rules() {
    let (fixture, hanging) = (Fixture::new(), Arc::new(HangingFabric::default()));
    hanging.0.sandboxes().insert(SANDBOX.into(), VipRules::default());
    let data_path = fixture.open_on(hanging.clone()).await;
    start_container(&data_path).await;
    let is_known = || !data_path.dns.has_new_vips(fixture.desired.borrow().as_ref().unwrap());
    let mut changed = DesiredNetworks::clone(fixture.desired.borrow().as_ref().unwrap());
    put_service(&mut changed, &id(1), 2, "db", "10.0.1.3");
    fixture.set_desired(changed);
    hanging.1.store(true, Ordering::Relaxed);
    tokio::time::timeout(Duration::from_secs(1), data_path.reconcile()).await.unwrap_err();
    assert!(!is_known());
    hanging.1.store(false, Ordering::Relaxed);
    data_path.reconcile().await.unwrap();
    assert!(is_known());
}

#[tokio::test(start_paused = true)]
async fn hanging_kernel_times_out_and_recovers() {
    let (fixture, hanging) = (Fixture::new(), Arc::new(HangingFabric::default()));
    let data_path = fixture.open_on(hanging.clone()).await;
    start_container(&data_path).await;
    data_path.handle(DriverRequest::Leave(ENDPOINT.into())).await.unwrap();
    hanging.1.store(true, Ordering::Relaxed);
    let rejection = data_path.handle(DriverRequest::Join(ENDPOINT.into(), SANDBOX.into())).await.unwrap_err();
    assert_eq!(rejection.to_string(), "cannot configure the network with VXLAN ID 4097: timed out");
    // Stopping a container succeeds even if the kernel change fails.
    data_path.handle(DriverRequest::Leave(ENDPOINT.into())).await.unwrap();
    hanging.1.store(false, Ordering::Relaxed);
    data_path.handle(DriverRequest::Join(ENDPOINT.into(), SANDBOX.into())).await.unwrap();
    assert_eq!(veth_count(&hanging.0), 1);
}

#[tokio::test(start_paused = true)]
async fn create_endpoint_does_not_wait_for_kernel() {
    let (fixture, hanging) = (Fixture::new(), Arc::new(HangingFabric::default()));
    let data_path = fixture.open_on(hanging.clone()).await;
    start_container(&data_path).await;
    data_path.handle(DriverRequest::Leave(ENDPOINT.into())).await.unwrap();
    hanging.1.store(true, Ordering::Relaxed);
    tokio::select! {
        biased;
        joined = data_path.handle(DriverRequest::Join(ENDPOINT.into(), SANDBOX.into())) => panic!("{joined:?}"),
        applied = data_path.handle(new_endpoint("fedcba9876543210", "10.0.1.7/24")) => drop(applied.unwrap()),
    }
}

#[tokio::test(start_paused = true)]
async fn queued_joins_are_not_pruned() {
    let (fixture, hanging) = (Fixture::new(), Arc::new(HangingFabric::default()));
    let data_path = fixture.open_on(hanging.clone()).await;
    start_container(&data_path).await;
    let endpoints: Vec<String> = (0..6).map(|number| format!("fedcba987654321{number}")).collect();
    for (number, endpoint) in endpoints.iter().enumerate() {
        data_path.handle(new_endpoint(endpoint, &format!("10.0.1.{}/24", 10 + number))).await.unwrap();
    }
    hanging.1.store(true, Ordering::Relaxed);
    let joins =
        endpoints.iter().map(|endpoint| data_path.handle(DriverRequest::Join(endpoint.clone(), SANDBOX.into())));
    for joined in join_all(joins).await {
        assert_eq!(joined.unwrap_err().to_string(), "cannot configure the network with VXLAN ID 4097: timed out");
    }
}

#[tokio::test(start_paused = true)]
async fn stage_is_reported_only_once_it_is_applied() {
    use EncryptionStage::{Accepting, Off, Sending};
    let (fixture, hanging) = (Fixture::new(), Arc::new(HangingFabric::default()));
    let data_path = fixture.open_on(hanging.clone()).await;
    let stages = || (*data_path.applied_encryption().borrow(), hanging.0.published().1.encryption());
    // The second failure withdraws a stage that was already reported.
    for _ in 0..2 {
        fixture.set_desired(DesiredNetworks { encryption: Accepting, ..front(SUBNET, []) });
        let error = data_path.reconcile().await.unwrap_err();
        assert!(error.why.contains("have not sent its key"), "{error}");
        assert_eq!(stages(), (Off, Accepting), "the network has no key");
        fixture.set_stage(Accepting);
        data_path.reconcile().await.unwrap();
        assert_eq!(stages(), (Accepting, Accepting));
    }

    fixture.set_stage(Sending);
    data_path.publish().await.unwrap();
    assert_eq!(stages(), (Accepting, Accepting), "the filter waits for the tunnels");
    hanging.1.store(true, Ordering::Relaxed);
    data_path.reconcile().await.unwrap_err();
    assert_eq!(stages(), (Accepting, Sending), "a node that fails to switch drops its VXLAN packets");
    hanging.1.store(false, Ordering::Relaxed);
    data_path.reconcile().await.unwrap();
    assert_eq!(stages(), (Sending, Sending));

    fixture.set_stage(Accepting);
    hanging.1.store(true, Ordering::Relaxed);
    tokio::time::timeout(Duration::from_secs(1), data_path.reconcile()).await.unwrap_err();
    assert_eq!(stages(), (Sending, Accepting), "the filter opens before the tunnels switch back");
}

#[tokio::test(start_paused = true)]
async fn stuck_vip_rules_do_not_block_a_stage() {
    let (fixture, hanging) = (Fixture::new(), Arc::new(HangingFabric::default()));
    hanging.0.sandboxes().insert(SANDBOX.into(), VipRules::default());
    fixture.set_stage(EncryptionStage::Required);
    start_container(&fixture.open_on(hanging.clone()).await).await;
    hanging.1.store(true, Ordering::Relaxed);
    let restarted = fixture.open_on(hanging.clone()).await;
    tokio::time::timeout(Duration::from_secs(1), restarted.reconcile()).await.unwrap_err();
    assert_eq!(*restarted.applied_encryption().borrow(), EncryptionStage::Required);
}

/// Returns a fixed address, and records the network of the request.
struct RecordingAllocator(watch::Sender<Option<NetworkId>>);

#[async_trait]
impl AddressAllocator for RecordingAllocator {
    async fn allocate(&self, address_request: AddressRequest) -> Result<IpNet, String> {
        self.0.send_replace(Some(address_request.network));
        Ok("10.0.1.9/24".parse().unwrap())
    }
}

#[tokio::test]
async fn address_comes_from_the_pools_network() {
    let fixture = Fixture::new();
    let data_path = fixture.open().await;
    let requested = watch::Sender::new(None);
    data_path.set_allocator(Arc::new(RecordingAllocator(requested.clone())));
    // Create three networks with the same subnet. This can happen because removed networks linger in the engine, for
    // example while their containers stop.
    for (engines, number) in [("a", 2), ("b", 1), ("c", 3)] {
        let known = DriverNetwork::from(&network(number, "front", SUBNET));
        data_path.handle(DriverRequest::CreateNetwork(engines.into(), known)).await.unwrap();
    }
    for number in 1..=3 {
        let options = driver::options(&network(number, "front", SUBNET));
        let body = json!({ "Pool": SUBNET, "Options": options }).to_string();
        let pool =
            data_path.handle(DriverRequest::parse("IpamDriver.RequestPool", body.as_bytes()).unwrap()).await.unwrap();
        let address_request = json!({ "PoolID": pool["PoolID"] }).to_string();
        data_path
            .handle(DriverRequest::parse("IpamDriver.RequestAddress", address_request.as_bytes()).unwrap())
            .await
            .unwrap();
        assert_eq!(*requested.borrow(), Some(id(number)));
    }
}

// Promise: network-names
#[tokio::test]
#[allow(clippy::disallowed_methods)] // the test writes real hosts files
async fn mapped_address_in_the_hosts_file_is_repaired() {
    let (fixture, containers) = (Fixture::new(), tempfile::tempdir().unwrap());
    let write = |container: &str, text: &str| {
        let dir = containers.path().join(container);
        std::fs::create_dir_all(&dir).unwrap();
        std::fs::write(dir.join("hosts"), text).unwrap();
        move || std::fs::read_to_string(dir.join("hosts")).unwrap()
    };
    let own = write("own", "::1\tlocalhost\n10.0.1.5\textra\n::ffff:10.0.1.5\tmq.example mq\n172.17.0.2\tmq\n");
    let other = write("other", "10.0.1.5\textra\n::ffff:10.0.1.50\tother\n");
    fixture.set_desired(DesiredNetworks { hosts_dir: Some(containers.path().into()), ..front(SUBNET, []) });
    let data_path = fixture.open().await;
    start_container(&data_path).await;
    for _ in 0..2 {
        data_path.handle(DriverRequest::EndpointInfo(ENDPOINT.into())).await.unwrap();
        assert_eq!(own(), "::1\tlocalhost\n10.0.1.5\textra\n10.0.1.5\tmq.example mq\n172.17.0.2\tmq\n");
    }
    data_path.handle(DriverRequest::Leave(ENDPOINT.into())).await.unwrap();
    assert_eq!(own(), "::1\tlocalhost\n10.0.1.5\textra\n172.17.0.2\tmq\n");
    assert_eq!(other(), "10.0.1.5\textra\n::ffff:10.0.1.50\tother\n");
}

#[tokio::test]
#[allow(clippy::disallowed_methods)] // the test writes real hosts files
async fn host_name_keeps_only_the_chosen_address() {
    for (chosen, written, expected) in [
        ("10.0.2.7", "10.0.1.5\tweb\n10.0.2.7\tweb\n", "10.0.2.7\tweb\n"),
        ("10.0.2.7", "::ffff:10.0.1.5\tweb\n10.0.2.7\tweb\n", "10.0.2.7\tweb\n"),
        ("10.0.1.5", "10.0.1.5\tweb\n", "10.0.1.5\tweb\n"),
    ] {
        let (fixture, containers) = (Fixture::new(), tempfile::tempdir().unwrap());
        let hosts = containers.path().join("own/hosts");
        std::fs::create_dir_all(hosts.parent().unwrap()).unwrap();
        std::fs::write(&hosts, written).unwrap();
        fixture.set_desired(DesiredNetworks { hosts_dir: Some(containers.path().into()), ..front(SUBNET, []) });
        fixture.fabric.sandboxes().insert(SANDBOX.into(), VipRules::default());
        let data_path = fixture.open().await;
        let DriverRequest::CreateEndpoint(new) = new_endpoint(ENDPOINT, "10.0.1.5/24") else { unreachable!() };
        for request in [
            DriverRequest::CreateNetwork("n".into(), DriverNetwork::from(&network(1, "front", SUBNET))),
            DriverRequest::CreateEndpoint(NewEndpoint { host_address: chosen.parse().ok(), ..new }),
            DriverRequest::Join(ENDPOINT.into(), SANDBOX.into()),
            DriverRequest::EndpointInfo(ENDPOINT.into()),
        ] {
            data_path.handle(request).await.unwrap();
        }
        assert_eq!(std::fs::read_to_string(&hosts).unwrap(), expected);
        assert_eq!(fixture.fabric.sandboxes()[SANDBOX].has_host_address(), chosen == "10.0.1.5");
    }
}
