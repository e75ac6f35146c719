//! A test fixture that runs a node's data path (its container networking) in a network namespace. The fixture replaces
//! Docker Engine: it calls the network driver and configures the containers' interfaces.

use super::lab::{NetnsLab, ip};
use seams::{Env, MemoryDisk, Tasks};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_network::driver::{DriverNetwork, DriverRequest, NewEndpoint, RequestedAddress};
use swarmlite_network::linux::LinuxFabric;
use swarmlite_network::{DataPath, DesiredNetworks, VethName};
use tokio::runtime::Runtime;
use tokio::sync::watch;

pub(crate) struct TestNode {
    /// The node's network namespace.
    host: String,
    runtime: Runtime,
    disk: Arc<MemoryDisk>,
    data_path: Arc<DataPath>,
    desired: watch::Sender<Option<Arc<DesiredNetworks>>>,
    tasks: Tasks,
}

/// Returns the engine's endpoint ID for a container address.
pub(crate) fn endpoint_id(at: &str) -> String {
    at.replace('.', "").repeat(8)
}

fn open(
    runtime: &Runtime,
    host: &str,
    disk: &Arc<MemoryDisk>,
    desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
) -> (Arc<DataPath>, Tasks) {
    let (tasks, host, disk) = (Tasks::new(), host.to_owned(), Arc::clone(disk));
    let group = tasks.clone();
    let open = async move {
        let fabric = Arc::new(LinuxFabric::new(&host, group.clone()));
        let env = Env { disk, ..seams::real::env() };
        DataPath::open(fabric, env, "/driver".into(), "/none".into(), desired, &group).await.unwrap()
    };
    (runtime.block_on(runtime.spawn(open)).unwrap(), tasks)
}

// === impl TestNode ===

impl TestNode {
    /// Starts a node at one of the lab's addresses.
    pub(crate) fn start(lab: &NetnsLab, at: &str) -> TestNode {
        // Build the runtime inside the namespace, so that its threads inherit the namespace.
        let runtime = lab.inside(at, || tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap());
        let (host, desired, disk) = (lab.host(at), watch::Sender::new(None), Arc::new(MemoryDisk::default()));
        let (data_path, tasks) = open(&runtime, &host, &disk, desired.subscribe());
        TestNode { host, runtime, disk, data_path, desired, tasks }
    }

    /// Restarts the data path, which reads the kernel's state again.
    pub(crate) fn restart(&mut self) {
        self.shut_down();
        (self.data_path, self.tasks) = open(&self.runtime, &self.host, &self.disk, self.desired.subscribe());
        self.reconcile();
    }

    fn shut_down(&self) {
        let tasks = self.tasks.clone();
        assert!(self.runtime.block_on(async move { tasks.shutdown(Duration::from_secs(5)).await }));
    }

    /// Sets the desired state and reconciles.
    pub(crate) fn set_desired(&self, desired: &DesiredNetworks) {
        self.desired.send_replace(Some(Arc::new(desired.clone())));
        self.reconcile();
    }

    /// Like `set_desired`, but returns the error of the reconciliation.
    pub(crate) fn try_set_desired(&self, desired: &DesiredNetworks) -> Result<(), swarmlite_network::FabricError> {
        self.desired.send_replace(Some(Arc::new(desired.clone())));
        let data_path = Arc::clone(&self.data_path);
        self.runtime.block_on(self.runtime.spawn(async move { data_path.reconcile().await })).unwrap()
    }

    /// Ends the data path. Its successor changes nothing until the desired state is set again.
    pub(crate) fn crash(&mut self) {
        self.shut_down();
        (self.data_path, self.tasks) = open(&self.runtime, &self.host, &self.disk, self.desired.subscribe());
    }

    pub(crate) fn applied_encryption(&self) -> model::EncryptionStage {
        *self.data_path.applied_encryption().borrow()
    }

    /// Starts the reconciliation loop.
    pub(crate) fn run(&self) {
        let data_path = Arc::clone(&self.data_path);
        let _entered = self.runtime.enter();
        drop(self.tasks.spawn("data path", async move { data_path.run().await }));
    }

    fn reconcile(&self) {
        let data_path = Arc::clone(&self.data_path);
        self.runtime.block_on(self.runtime.spawn(async move { data_path.reconcile().await })).unwrap().unwrap();
    }

    pub(crate) fn request(&self, request: DriverRequest) -> serde_json::Value {
        let data_path = Arc::clone(&self.data_path);
        self.runtime.block_on(self.runtime.spawn(async move { data_path.handle(request).await })).unwrap().unwrap()
    }

    /// Detaches a container, as the engine does after its last process exits.
    pub(crate) fn stop_container(&self, at: &str) {
        self.request(DriverRequest::Leave(endpoint_id(at)));
        self.request(DriverRequest::DeleteEndpoint(endpoint_id(at)));
    }

    /// Starts a container with an address on a network.
    pub(crate) fn start_container(&self, lab: &mut NetnsLab, known: DriverNetwork, at: &str) {
        let (id, pool) = (endpoint_id(at), known.subnets[0].subnet);
        self.request(DriverRequest::CreateNetwork("n".into(), known));
        let granted =
            self.request(DriverRequest::RequestAddress(pool.into(), RequestedAddress::Specific(at.parse().unwrap())));
        let address = granted["Address"].as_str().unwrap();
        let addresses = vec![address.parse().unwrap()];
        let new = NewEndpoint {
            network: "n".into(),
            id: id.clone(),
            addresses,
            mac: None,
            has_custom_dns: false,
            host_address: None,
        };
        self.request(DriverRequest::CreateEndpoint(new));
        let container = lab.add(at);
        let response = self.request(DriverRequest::Join(id.clone(), lab.path(at)));
        let veth = VethName::from_endpoint_id(&id).unwrap().container_end();
        ip(&format!("-n {} link set {veth} netns {container}", self.host));
        ip(&format!("-n {container} link set {veth} name eth0"));
        ip(&format!("-n {container} addr add {address} dev eth0"));
        ip(&format!("-n {container} link set eth0 up"));
        for route in response["StaticRoutes"].as_array().into_iter().flatten() {
            ip(&format!("-n {container} route add {} dev eth0", route["Destination"].as_str().unwrap()));
        }
        if let Some(gateway) = response["Gateway"].as_str() {
            ip(&format!("-n {container} route add default via {gateway} dev eth0"));
        }
    }
}

impl Drop for TestNode {
    fn drop(&mut self) {
        let tasks = self.tasks.clone();
        self.runtime.block_on(async move { tasks.shutdown(Duration::from_secs(5)).await });
    }
}
