//! Tests of Swarmlite's extensions: service labels, swarm labels and the host access policy.
//!
//! The number in a test name such as `attack_26_*` refers to the attack table in `docs/internals/security.md`.

use crate::support::{TestResponse, World, id, manager, minimal};
use model::{AllowedDevices, DependencyCondition, Device, Gpus, HostAccess, Rebalance, RebalancePolicy, Service};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use store::{Changes, LocalStore, ProposeError, ReadError, Snapshot, StoreClient, Transaction};

const DENIED: &str = "rpc error: code = PermissionDenied desc = the swarm's policy ";

fn labeled(name: &str, labels: Value) -> Value {
    let mut spec = minimal(name, 1);
    spec["Labels"] = labels;
    spec
}

fn service(world: &World, name: &str) -> Arc<Service> {
    world.store.local().service_named(&name.parse().expect("a name")).expect("the service").clone()
}

/// Sets the swarm's labels and leaves its other settings unchanged.
async fn label_swarm(world: &World, labels: Value) -> TestResponse {
    let swarm = world.get("/swarm").await.ok(200).json();
    let mut spec = swarm["Spec"].clone();
    spec["Labels"] = labels;
    world.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &spec).await
}

async fn update(world: &World, name: &str, query: &str, spec: &Value) -> TestResponse {
    let version = world.version_of(&format!("/services/{name}")).await;
    world.post(&format!("/services/{name}/update?version={version}{query}"), spec).await
}

// Promise: api-policy
#[tokio::test]
async fn attack_26_host_access_requires_swarm_policy() {
    let world = manager().await;
    for (service_labels, policy_labels, denied) in [
        (
            json!({"swarmlite.privileged": "true"}),
            json!({"swarmlite.policy.privileged": "allow"}),
            "does not allow privileged services",
        ),
        (
            json!({"swarmlite.devices": "/dev/fuse"}),
            json!({"swarmlite.policy.devices": "/dev/kvm,/dev/fuse"}),
            "does not allow the device /dev/fuse",
        ),
        (
            json!({"swarmlite.shm-size": "2g"}),
            json!({"swarmlite.policy.shm-size": "2g"}),
            "limits /dev/shm to at most 1073741824 bytes",
        ),
        (json!({"swarmlite.gpus": "all"}), json!({"swarmlite.policy.gpus": "allow"}), "does not allow GPUs"),
    ] {
        let spec = labeled("web", service_labels.clone());
        let assert_denied = |reply: TestResponse| {
            let text = reply.ok(403).message();
            assert!(text.starts_with(&format!("{DENIED}{denied}")), "{text}");
            let (label, _) = policy_labels.as_object().and_then(|o| o.iter().next()).expect("a label");
            assert!(text.contains(label.as_str()), "the error names the label that allows it: {text}");
        };
        assert_denied(world.post("/services/create", &spec).await);
        label_swarm(&world, policy_labels.clone()).await.ok(200);
        world.post("/services/create", &spec).await.ok(201);
        assert_eq!(world.get("/services/web").await.json()["Spec"]["Labels"], service_labels);
        // After the policy is tightened, the service keeps running, but even an identical spec is rejected.
        label_swarm(&world, json!({})).await.ok(200);
        let before = service(&world, "web");
        assert_denied(update(&world, "web", "", &spec).await);
        assert_eq!(service(&world, "web"), before);
        update(&world, "web", "", &minimal("web", 1)).await.ok(200);
        assert_eq!(service(&world, "web").spec.task.container().unwrap().host_access, HostAccess::default());
        // A rollback to the forbidden spec is also rejected.
        assert_denied(update(&world, "web", "&rollback=previous", &minimal("web", 1)).await);
        world.delete("/services/web").await.ok(200);
    }
}

/// A store that resets the swarm's policy after the API has validated a change, just before the change is committed.
struct PolicyResettingStore {
    store: Arc<LocalStore>,
    /// Whether the reset is still pending. Only the first proposal triggers it.
    open: AtomicBool,
}

#[async_trait::async_trait]
impl StoreClient for PolicyResettingStore {
    fn local(&self) -> Snapshot {
        self.store.local()
    }
    async fn current(&self) -> Result<Snapshot, ReadError> {
        self.store.current().await
    }
    async fn propose(&self, transaction: Transaction) -> Result<u64, ProposeError> {
        if self.open.swap(false, Ordering::SeqCst) {
            let mut cluster = model::Cluster::clone(self.store.local().cluster().expect("a cluster"));
            cluster.spec.policy = Default::default();
            let mut tx = Transaction::new(model::Timestamp(1));
            tx.update(cluster);
            self.store.propose(tx).await?;
        }
        self.store.propose(transaction).await
    }
    fn changes(&self) -> Changes {
        self.store.changes()
    }
}

#[tokio::test]
async fn attack_26_policy_is_rechecked_at_commit() {
    let world = manager().await;
    world.service("web", 1).await;
    let version = world.version_of("/services/web").await;
    let privileged = |name: &str| labeled(name, json!({"swarmlite.privileged": "true"}));
    for (path, spec) in [
        ("/services/create".to_owned(), privileged("db")),
        (format!("/services/web/update?version={version}"), privileged("web")),
    ] {
        label_swarm(&world, json!({"swarmlite.policy.privileged": "allow"})).await.ok(200);
        let closing = PolicyResettingStore { store: world.store.clone(), open: AtomicBool::new(true) };
        *world.swarm.store.lock() = Ok(Arc::new(closing));
        let text = world.post(&path, &spec).await.ok(403).message();
        assert!(text.starts_with(DENIED), "{text}");
        *world.swarm.store.lock() = Ok(world.store.clone());
    }
    assert!(world.store.local().services().all(|s| !s.spec.task.container().unwrap().host_access.privileged));
    assert_eq!(world.store.local().services().len(), 1);
}

#[tokio::test]
async fn service_labels_are_parsed_into_the_spec() {
    let world = manager().await;
    let open = json!({
        "swarmlite.policy.privileged": "allow", "swarmlite.policy.devices": "*", "swarmlite.policy.shm-size": "1g",
        "swarmlite.policy.gpus": "allow", "team": "core"
    });
    label_swarm(&world, open.clone()).await.ok(200);
    assert_eq!(world.get("/swarm").await.json()["Spec"]["Labels"], open);
    let labels = json!({
        "swarmlite.privileged": "true", "swarmlite.devices": "/dev/sda:/dev/xvda:r", "swarmlite.shm-size": "1g",
        "swarmlite.gpus": "device=0,1", "swarmlite.restart.backoff": "off", "swarmlite.restart.backoff-max": "1m",
        "swarmlite.shutdown-delay": "0s", "swarmlite.depends-on": "db, setup:complete"
    });
    world.post("/services/create", &labeled("web", labels)).await.ok(201);
    let spec = service(&world, "web").spec.clone();
    let device = Device { on_host: "/dev/sda".into(), in_container: "/dev/xvda".into(), permissions: "r".into() };
    assert_eq!(
        spec.task.container().unwrap().host_access,
        HostAccess {
            privileged: true,
            devices: vec![device],
            shm_size_bytes: Some(1 << 30),
            gpus: Some(Gpus::Ids(vec!["0".into(), "1".into()])),
            ..HostAccess::default()
        }
    );
    assert_eq!((spec.backoff.on, spec.backoff.max.as_secs()), (false, 60));
    assert_eq!(spec.shutdown_delay, Some(std::time::Duration::ZERO));
    let after = [("db", DependencyCondition::Running), ("setup", DependencyCondition::Complete)];
    assert_eq!(spec.after, after.map(|(name, until)| (name.parse().unwrap(), until)).into());
    let too_much = labeled("db", json!({"swarmlite.shm-size": "2g"}));
    let text = world.post("/services/create", &too_much).await.ok(403).message();
    let at_most = "limits /dev/shm to at most 1073741824 bytes, but the service requests 2147483648";
    assert!(text.starts_with(&format!("{DENIED}{at_most}")), "{text}");
    let typo = labeled("db", json!({"swarmlite.privilegd": "true"}));
    let text = world.post("/services/create", &typo).await.ok(400).message();
    assert!(text.contains("unknown service label swarmlite.privilegd"), "{text}");
}

#[tokio::test]
async fn swarm_labels_set_the_policy() {
    let world = manager().await;
    let policy = || world.store.local().cluster().expect("a cluster").spec.policy.clone();
    let labels = json!({
        "swarmlite.policy.devices": "/dev/fuse", "swarmlite.rebalance": "on-join", "swarmlite.autopilot": "on",
        "swarmlite.autopilot.after": "2m"
    });
    label_swarm(&world, labels).await.ok(200);
    let set = policy();
    assert_eq!(set.host.devices, AllowedDevices::These(vec!["/dev/fuse".into()]));
    assert_eq!((set.rebalance, set.autopilot.on), (RebalancePolicy::OnJoin, true));
    assert_eq!(set.autopilot.after.as_secs(), 120);
    for (label, value, part) in [
        ("swarmlite.policy.privileged", "yes", "expected allow or deny"),
        ("swarmlite.policy.privilegd", "allow", "unknown swarm label swarmlite.policy.privilegd"),
        ("swarmlite.autopilot", "true", "expected on or off"),
    ] {
        let text = label_swarm(&world, json!({label: value})).await.ok(400).message();
        assert!(text.contains(part), "{text}");
        assert_eq!(policy(), set, "a rejected update changes nothing");
    }
    label_swarm(&world, json!({})).await.ok(200);
    assert_eq!(policy(), Default::default());
}

#[tokio::test]
async fn spare_manager_label_must_be_boolean() {
    let world = manager().await;
    let node = id('n', 1);
    let label = async |value: &str| {
        let version = world.version_of(&format!("/nodes/{node}")).await;
        let spec = json!({"Role": "manager", "Availability": "active", "Labels": {"swarmlite.spare-manager": value}});
        world.post(&format!("/nodes/{node}/update?version={version}"), &spec).await
    };
    label("true").await.ok(200);
    label("false").await.ok(200);
    label("yes").await.is(
        400,
        "rpc error: code = InvalidArgument desc = invalid value \"yes\" for the node label swarmlite.spare-manager: expected true or false",
    );
}

#[tokio::test]
async fn default_log_driver_is_set_kept_and_cleared() {
    let world = manager().await;
    let set = async |driver: Value| {
        let swarm = world.get("/swarm").await.ok(200).json();
        let mut spec = swarm["Spec"].clone();
        spec["TaskDefaults"] = driver;
        world.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &spec).await.ok(200);
        world.get("/swarm").await.json()["Spec"]["TaskDefaults"].clone()
    };
    let syslog = json!({"LogDriver": {"Name": "syslog", "Options": {"tag": "x"}}});
    assert_eq!(set(syslog.clone()).await, syslog);
    // An update that omits the driver keeps the current setting. A driver without a name restores the engine's default.
    assert_eq!(set(json!({})).await, syslog);
    assert_eq!(set(json!({"LogDriver": {}})).await, json!({}));
}

#[tokio::test]
async fn rebalance_request_is_stored_in_services() {
    let world = manager().await;
    for name in ["web", "db"] {
        world.service(name, 2).await;
    }
    let mut global = minimal("agent", 1);
    global["Mode"] = json!({"Global": {}});
    world.post("/services/create", &global).await.ok(201);
    let rebalance_of = |name: &str| service(&world, name).progress.rebalance.clone();
    let reply = world.post("/swarmlite/rebalance", &json!({"Services": ["web"]})).await.ok(200).json();
    assert_eq!(reply, json!({"Services": ["web"]}));
    let requested_at = model::Timestamp(1_700_000_000_000_000_000);
    assert_eq!(rebalance_of("web"), Some(Rebalance { asked_at: requested_at, ..Rebalance::default() }));
    assert_eq!(rebalance_of("db"), None);
    let mut all = world.post("/swarmlite/rebalance", &json!({})).await.ok(200).json()["Services"].clone();
    all.as_array_mut().expect("a list").sort_by_key(|v| v.to_string());
    assert_eq!(all, json!(["db", "web"]));
    assert_eq!((rebalance_of("db").is_some(), rebalance_of("agent")), (true, None));
    world.post("/swarmlite/rebalance", &json!({"Services": ["agent"]})).await.is(
        400,
        "service agent cannot be rebalanced: its mode is global, and only replicated services support rebalancing",
    );
    world.post("/swarmlite/rebalance", &json!({"Services": ["none"]})).await.is(404, "service none not found");
}
