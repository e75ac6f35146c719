//! Tests of the swarm's CA settings: root CA rotation, external CAs, certificate expiry and the TLS info of nodes.
//!
//! The number in a test name such as `attack_08_*` refers to the attack table in `docs/internals/security.md`.

use crate::support::{self, World, manager, node_id};
use model::{Cluster, NodeTls, Role};
use serde_json::{Value, json};
use std::time::Duration;
use store::{StoreClient as _, Transaction};
use swarmlite_api::{NewRoot, SwarmError};

const INVALID: &str = "rpc error: code = InvalidArgument desc = ";

async fn cluster(world: &World) -> Cluster {
    Cluster::clone(world.store.current().await.expect("a state").cluster().expect("a cluster"))
}

/// Reads the swarm's spec, applies `change` to its `CAConfig` and sends the spec back, as Docker's clients do.
async fn update(world: &World, change: impl FnOnce(&mut Value)) -> support::TestResponse {
    let swarm = world.get("/swarm").await.ok(200).json();
    let mut spec = swarm["Spec"].clone();
    change(&mut spec["CAConfig"]);
    world.post(&format!("/swarm/update?version={}", swarm["Version"]["Index"]), &spec).await
}

// Promise: root-cli
#[tokio::test]
async fn only_increased_force_rotate_starts_a_rotation() {
    let world = manager().await;
    assert_eq!(world.get("/swarm").await.json()["RootRotationInProgress"], false);
    // Sending the spec back unchanged omits `ForceRotate`, and starts no rotation.
    update(&world, |_| {}).await.ok(200);
    assert!(world.swarm.rotations.lock().is_empty());

    update(&world, |ca| ca["ForceRotate"] = json!(1)).await.ok(200);
    assert_eq!(*world.swarm.rotations.lock(), [NewRoot::Generated]);
    let swarm = world.get("/swarm").await.json();
    assert_eq!(
        (&swarm["RootRotationInProgress"], &swarm["Spec"]["CAConfig"]["ForceRotate"]),
        (&json!(true), &json!(1))
    );
    assert_eq!(world.get("/info").await.json()["Swarm"]["Cluster"]["RootRotationInProgress"], true);

    for same in [json!(1), json!(0), Value::Null] {
        update(&world, |ca| ca["ForceRotate"] = same).await.ok(200);
    }
    assert_eq!(world.swarm.rotations.lock().len(), 1, "an unchanged or omitted value starts no rotation");
    update(&world, |ca| ca["ForceRotate"] = json!(2)).await.ok(200);
    assert_eq!(world.swarm.rotations.lock().len(), 2);
}

// Promise: root-cli
#[tokio::test]
async fn custom_root_is_accepted_and_never_returned() {
    let world = manager().await;
    let invalid = INVALID;
    update(&world, |ca| ca["SigningCAKey"] = json!("KEY"))
        .await
        .is(400, &format!("{invalid}if a signing CA key is provided, the signing CA cert must also be provided"));
    let long = update(&world, |ca| (ca["SigningCACert"], ca["SigningCAKey"]) = (json!("C".repeat(70_000)), json!("K")));
    assert!(long.await.ok(400).message().contains("must not exceed 65536 bytes"));
    assert!(world.swarm.rotations.lock().is_empty());

    update(&world, |ca| (ca["SigningCACert"], ca["SigningCAKey"]) = (json!("CERT\n"), json!("KEY\n"))).await.ok(200);
    let given = NewRoot::Given { cert_pem: "CERT".into(), key_pem: "KEY".into() };
    assert_eq!(*world.swarm.rotations.lock(), [given]);
    for shown in ["/swarm", "/info"] {
        let text = world.get(shown).await.ok(200).json().to_string();
        assert!(!text.contains("SECRET") && !text.contains("\"KEY\"") && !text.contains("SigningCA"), "{text}");
    }
    assert!(!format!("{:?}", world.swarm.rotations.lock()).contains("KEY"));

    *world.swarm.outcome.lock() = Err(SwarmError::Invalid("CA certificate expires too soon".into()));
    let bad = update(&world, |ca| (ca["SigningCACert"], ca["SigningCAKey"]) = (json!("OLD"), json!("KEY"))).await;
    bad.is(400, &format!("{invalid}CA certificate expires too soon"));
}

// Promise: ca-signs
#[tokio::test]
async fn external_cas_are_stored_and_checked_on_change() {
    let world = manager().await;
    assert!(cluster(&world).await.security.attestation.is_none());
    let root = ca::generate_root(std::time::Duration::from_secs(1_800_000_000), &seams::real::OsRand).unwrap();
    let cas = json!([
        {"Protocol": "cfssl", "URL": "https://ca:8888/sign", "Options": {"a": "b"}, "CACert": ""},
        {"Protocol": "cfssl", "URL": "https://[::1]", "CACert": root.cert_pem},
    ]);
    update(&world, |ca| ca["ExternalCAs"] = cas.clone()).await.ok(200);
    for shown in ["/swarm", "/info"] {
        let shown = world.get(shown).await.ok(200).json();
        let spec = shown.get("Spec").unwrap_or(&shown["Swarm"]["Cluster"]["Spec"]);
        assert_eq!(spec["CAConfig"]["ExternalCAs"], cas);
    }
    let urls = || vec!["https://ca:8888/sign".to_owned(), "https://[::1]".to_owned()];
    assert_eq!(*world.swarm.checked_cas.lock(), [urls()]);
    // Adding an external CA creates the attestation key, with which managers mark the certificates that they approve.
    let grants = cluster(&world).await.security.attestation.expect("an external CA requires an attestation key");
    assert!(!grants.required && !format!("{grants:?}").contains(&format!("{:?}", grants.key)));
    // Make the check of the external CAs fail. Only an update that changes the list of CAs runs this check.
    *world.swarm.outcome.lock() = Err(SwarmError::Invalid("there is none".into()));
    update(&world, |_| {}).await.ok(200);
    update(&world, |ca| ca["ExternalCAs"] = Value::Null).await.is(400, &format!("{INVALID}there is none"));
    *world.swarm.outcome.lock() = Ok(());
    update(&world, |ca| ca["ExternalCAs"] = json!([])).await.ok(200);
    assert_eq!(world.get("/swarm").await.json()["Spec"]["CAConfig"].get("ExternalCAs"), None);
    assert_eq!(cluster(&world).await.security.attestation, Some(grants), "the attestation key is kept");
    // If a root certificate is sent without its key, an external CA is assumed to hold the key.
    update(&world, |ca| (ca["SigningCACert"], ca["ExternalCAs"]) = (json!("CERT\n"), cas)).await.ok(200);
    assert_eq!(*world.swarm.rotations.lock(), [NewRoot::External { cert_pem: "CERT".into() }]);
}

// Promise: ca-answers
#[tokio::test]
async fn invalid_external_cas_are_rejected() {
    let world = manager().await;
    let ca = |protocol: &str, url: &str, cert: &str| json!([{"Protocol": protocol, "URL": url, "CACert": cert}]);
    let too_long = "x".repeat(17_000);
    for (cas, expected_message) in [
        (ca("acme", "https://ca", ""), "invalid protocol: \"acme\"".to_owned()),
        (ca("", "https://ca", ""), "invalid protocol: \"\"".to_owned()),
        (ca("cfssl", "http://ca", ""), format!("{INVALID}invalid external CA URL \"http://ca\": use")),
        (ca("cfssl", "https://me:secret@ca", ""), format!("{INVALID}invalid external CA URL")),
        (ca("cfssl", "https://too:many:colons:1", ""), format!("{INVALID}invalid external CA URL")),
        (ca("cfssl", "https://ca:88888/sign", ""), format!("{INVALID}invalid external CA URL")),
        (ca("cfssl", "", ""), format!("{INVALID}invalid external CA URL \"\": use https://HOST[:PORT]/PATH")),
        (ca("cfssl", "https://ca", "junk"), format!("{INVALID}CA cert for external CA must be in PEM format")),
        (
            ca("cfssl", "https://ca", &too_long),
            format!("{INVALID}an external CA's URL, options and certificate must not exceed"),
        ),
        (json!(vec![&ca("cfssl", "https://ca", "")[0]; 17]), format!("{INVALID}at most 16 external CAs are accepted")),
    ] {
        let rejected = update(&world, |config| config["ExternalCAs"] = cas.clone()).await.ok(400);
        assert!(rejected.message().starts_with(&expected_message), "{cas:.200}: {}", rejected.message());
    }
    assert!(cluster(&world).await.spec.external_cas.is_empty());
}

#[tokio::test]
async fn init_rejects_custom_root_but_keeps_force_rotate() {
    let world = World::new(None);
    let config = json!({"SigningCACert": "C", "SigningCAKey": "K"});
    let rejected = world.post("/swarm/init", &json!({"Spec": {"CAConfig": config}})).await.ok(400);
    assert!(rejected.message().contains("init does not accept"), "{}", rejected.message());
    assert!(world.swarm.inits.lock().is_empty());
    world.post("/swarm/init", &json!({"Spec": {"CAConfig": {"ForceRotate": 7}}})).await.ok(200);
    assert_eq!(world.swarm.inits.lock().remove(0).force_rotate, 7);
    let cas = json!([{"Protocol": "CFSSL", "URL": "https://ca"}]);
    world.post("/swarm/init", &json!({"Spec": {"CAConfig": {"ExternalCAs": cas}}})).await.ok(200);
    assert_eq!(world.swarm.inits.lock()[0].spec.external_cas[0].url, "https://ca");
}

#[tokio::test]
async fn shorter_expiry_accounts_for_issued_certificates() {
    let world = manager().await;
    update(&world, |ca| ca["NodeCertExpiry"] = json!(3_600_000_000_000_u64)).await.ok(200);
    let cluster = cluster(&world).await;
    assert_eq!(cluster.spec.node_cert_expiry, Duration::from_secs(3600));
    assert!(
        cluster.security.certificates.longest_until > cluster.meta.updated_at.plus(Duration::from_secs(89 * 86400))
    );
    let short = update(&world, |ca| ca["NodeCertExpiry"] = json!(1_000_000_000)).await.ok(400);
    assert!(short.message().contains("minimum certificate expiry time is: 1h0m0s"), "{}", short.message());

    // A node that is removed now may hold a certificate that was issued before the expiry was shortened. Its revocation
    // must therefore last for the old, longer validity period.
    world.add_node(2, Role::Worker).await;
    world.delete(&format!("/nodes/{}?force=1", node_id(2))).await.ok(200);
    let after = self::cluster(&world).await;
    let revoked_until = after.removed_nodes[&node_id(2)];
    assert!(revoked_until > after.meta.updated_at.plus(Duration::from_secs(89 * 86400)), "{revoked_until:?}");
}

// Promise: cert-demoted
#[tokio::test]
async fn attack_08_promotion_invalidates_older_certificates() {
    let world = manager().await;
    world.add_node(2, Role::Worker).await;
    let before = world.store.current().await.expect("a state").index();
    let version = world.version_of(&format!("/nodes/{}", node_id(2))).await;
    let spec = json!({"Role": "manager", "Availability": "active"});
    world.post(&format!("/nodes/{}/update?version={version}", node_id(2)), &spec).await.ok(200);
    let promoted = &cluster(&world).await.security.certificates.promoted_after;
    assert_eq!(promoted.get(&node_id(2)), Some(&before));
    assert_eq!(promoted.len(), 1);
}

#[tokio::test]
async fn node_shows_its_reported_tls_info() {
    let world = manager().await;
    let shown = world.get("/nodes").await.ok(200).json();
    assert_eq!(shown[0]["Description"]["TLSInfo"], json!({}), "the node has not reported its certificate");
    let state = world.store.current().await.expect("a state");
    let mut node = model::Node::clone(state.node(&node_id(1)).expect("a node"));
    node.description.as_mut().expect("a description").tls = Some(NodeTls {
        trust_root_pem: "ITS PEM".into(),
        issuer_subject_der: vec![9],
        issuer_public_key_der: vec![1, 2],
        ..NodeTls::default()
    });
    let mut tx = Transaction::new(model::Timestamp(1));
    tx.update(node);
    world.store.propose(tx).await.expect("an update");
    let shown = world.get(&format!("/nodes/{}", node_id(1))).await.ok(200).json();
    assert_eq!(
        shown["Description"]["TLSInfo"],
        json!({"TrustRoot": "ITS PEM", "CertIssuerSubject": "CQ==", "CertIssuerPublicKey": "AQI="})
    );
}
