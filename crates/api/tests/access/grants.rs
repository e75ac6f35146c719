//! Tests of granting and revoking access.

use super::{PATIENCE, Team, User, assert_denied, read_until};
use http_body_util::BodyExt as _;
use serde_json::{Value, json};
use swarmlite_api::{AccessLevel, Credential};

const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOimiiPUnnbtFR73oTpERND2KaZp63Z7V2IV1GFlDUVH";
const FINGERPRINT: &str = "SHA256:HMt5RdCByai3CNDiAkR6TPuPWiJIdmzYCG1OEh6scSw";

async fn role(user: &User<'_>) -> Value {
    user.get("/swarmlite/whoami").await.ok(200).json()["Role"].clone()
}

#[tokio::test]
async fn grant_adds_and_revoke_takes_away() {
    let team = Team::new().await;
    let (ann, root) = (team.user("ann"), team.root());
    for incomplete in [json!({"Stacks": ["shop"]}), json!({"Role": "view"}), json!({"Role": "owner", "Stacks": ["a"]})]
    {
        root.post("/swarmlite/access/ann/grant", &incomplete).await.ok(400);
    }
    assert_eq!(role(&ann).await, "viewer");
    team.grant("ann", json!({"Role": "view", "Stacks": ["blog"], "Logs": true})).await;
    assert_denied(ann.create("shop_web", json!({})).await, "/services/create", "--role deploy");
    team.grant("ann", json!({"Role": "deploy"})).await;
    let granted = team.grant("ann", json!({"Stacks": ["shop"], "Ports": ["80"]})).await;
    let all = json!({"User": "ann", "Role": "deploy", "Stacks": ["blog", "shop"], "Ports": ["80"], "Logs": true});
    assert_eq!(granted, all);
    assert_eq!(ann.get("/swarmlite/whoami").await.json(), all);
    assert_eq!(root.get("/swarmlite/access").await.json()[0], all);
    ann.create("shop_web", json!({})).await.ok(201);

    // A mistyped name must not look like a revocation.
    root.post("/swarmlite/access/ann/revoke", &json!({"Stacks": ["shpo"]})).await.ok(400);
    let left = team.revoke("ann", json!({"Stacks": ["shop"], "Logs": true})).await;
    assert_eq!(left, json!({"User": "ann", "Role": "deploy", "Stacks": ["blog"], "Ports": ["80"]}));
    ann.get("/services/shop_web").await.ok(404);
    assert_denied(ann.get("/services/shop_web/logs?stdout=1").await, "logs", "--logs");
}

#[tokio::test]
async fn grant_replaces_the_rights_of_every_credential_but_root() {
    let team = Team::new().await;
    for credential in [Credential::Certificate, Credential::Login, Credential::Socket] {
        let ann = team.client("ann", AccessLevel::Admin, credential);
        team.grant("ann", json!({"Role": "view", "Stacks": ["shop"]})).await;
        assert_eq!(role(&ann).await, "view");
        assert_eq!(team.revoke("ann", json!({})).await, json!({"User": "ann", "Role": "revoked"}));
        ann.get("/services").await.ok(403);
        team.root().delete("/swarmlite/access/ann").await.ok(204);
        ann.get("/services").await.ok(403);
    }
    team.world.post("/swarmlite/access/root/revoke?force=1", &json!({})).await;
    assert_eq!(role(&team.root()).await, "admin");
}

#[tokio::test]
async fn administrators_cannot_lock_themselves_out() {
    let team = Team::new().await;
    team.grant("ada", json!({"Role": "admin"})).await;
    for user in [team.user("ada"), team.client("bob", AccessLevel::Admin, Credential::Certificate)] {
        let path = format!("/swarmlite/access/{}", user.caller.name);
        user.post(&format!("{path}/revoke?force=1"), &json!({})).await.ok(409);
        user.post(&format!("{path}/grant"), &json!({"Role": "view", "Stacks": ["shop"]})).await.ok(409);
        assert!(user.delete(&path).await.status.is_client_error());
        assert_eq!(role(&user).await, "admin");
    }
    team.user("ada").post("/swarmlite/access/bob/revoke?force=1", &json!({})).await.ok(200);
}

#[tokio::test]
async fn ssh_key_identifies_one_user_while_the_grant_lists_it() {
    let team = Team::new().await;
    let ci = team.client("ci", AccessLevel::GrantOnly, Credential::SshKey(FINGERPRINT.to_owned()));
    ci.get("/services").await.ok(403);
    assert_eq!(team.grant("ci", json!({"SSHKeys": [KEY]})).await["SSHKeys"], json!([FINGERPRINT]));
    assert_eq!(role(&ci).await, "deploy");
    let second = json!({"Role": "admin", "SSHKeys": [format!("{KEY} another comment")]});
    let message = team.world.post("/swarmlite/access/ann/grant", &second).await.ok(400).message();
    assert!(message.contains("user ci"), "{message}");
    team.revoke("ci", json!({"SSHKeys": [FINGERPRINT]})).await;
    ci.get("/services").await.ok(403);
    team.grant("ann", second).await;
}

#[tokio::test]
async fn revocation_closes_open_streams() {
    for revoked in [json!({}), json!({"Stacks": ["shop"]})] {
        let team = Team::new().await;
        let ci = team.user("ci");
        let streams = [ci.stream("/events").await, ci.stream("/swarmlite/watch").await];
        // Neither more rights nor another user's loss close a stream.
        team.grant("ci", json!({"Stacks": ["blog"]})).await;
        team.revoke("ann", json!({})).await;
        ci.create("shop_web", json!({})).await.ok(201);
        let mut open = Vec::new();
        for mut stream in streams {
            read_until(&mut stream, "shop_web").await;
            open.push(stream);
        }
        team.revoke("ci", revoked).await;
        for stream in open {
            assert!(tokio::time::timeout(PATIENCE, stream.collect()).await.is_ok(), "the stream is still open");
        }
    }
}
