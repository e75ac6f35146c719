//! Tests of the defaults that keep ports closed and databases intact, with a real daemon and the embedded engine.

use crate::deploy_guards::{DEPLOY, Project, service};
use serde_json::{Value, json};

fn with_data(image: &str) -> Value {
    let mut db = service(image);
    db["volumes"] = json!(["rows:/data"]);
    db
}

fn file(services: &Value) -> Value {
    json!({"services": services, "volumes": {"rows": {}}})
}

async fn inspect(project: &Project, service: &str) -> Value {
    serde_json::from_str::<Value>(&project.run(&format!("service inspect {service}"), 0).await.stdout).unwrap()[0]
        .take()
}

async fn image(project: &Project, service: &str) -> Value {
    inspect(project, service).await["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"].take()
}

#[tokio::test]
async fn port_stays_bound_until_it_is_opened_explicitly() {
    let project = Project::start("127.67.123.1").await;
    for (port, is_removed_first, command, bound, warns) in [
        ("127.0.0.1:5432:5432", false, DEPLOY, json!(["127.0.0.1"]), false),
        ("5432:5432", false, DEPLOY, json!(["127.0.0.1"]), true),
        ("5433:5432", false, "stack deploy --resolve-image never", json!(["127.0.0.1"]), true),
        ("5434:5432", true, DEPLOY, json!(["127.0.0.1"]), true),
        ("0.0.0.0:5433:5432", false, DEPLOY, json!(["0.0.0.0"]), false),
        ("5433:5432", false, DEPLOY, Value::Null, false),
        ("5434:5432", true, DEPLOY, Value::Null, false),
    ] {
        if is_removed_first {
            project.run("stack rm --detach=false shop", 0).await;
        }
        let mut db = service("db:1");
        db["ports"] = json!([port]);
        project.write(&json!({"services": {"db": db}}));
        let run = project.run(&format!("{command} --wait shop"), 0).await;
        assert_eq!(run.stderr.contains("stays bound to 127.0.0.1"), warns, "{port}: {run:?}");
        assert_eq!(inspect(&project, "shop_db").await["Endpoint"]["Ports"][0]["HostIPs"], bound, "{port}");
    }
}

#[tokio::test]
async fn rollback_keeps_a_database_unless_it_is_forced() {
    let project = Project::start("127.67.123.2").await;
    for (web, db) in [("web:1", "db:17"), ("web:2", "db:18")] {
        project.write(&file(&json!({"web": service(web), "db": with_data(db)})));
        project.run(&format!("{DEPLOY} shop"), 0).await;
    }
    project.fails("service rollback shop_db", &["may have converted its data", "service update --image"]).await;
    let run = project.run("rollback shop", 0).await;
    assert!(run.stderr.contains("service shop_db stays as it is"), "{run:?}");
    assert_eq!([image(&project, "shop_web").await, image(&project, "shop_db").await], ["web:1", "db:18"]);

    project.fails("rollback --to 1 shop", &["only service shop_db differs", "--force", "Nothing was changed"]).await;
    project.run("rollback --to 1 --force shop", 0).await;
    assert_eq!(image(&project, "shop_db").await, "db:17");
}

#[tokio::test]
async fn unhealthy_start_with_data_is_awaited_until_its_deployment_has_failed() {
    let project = Project::start("127.67.123.3").await;
    let write = |image: &str| {
        let mut db = with_data(image);
        db["healthcheck"] = json!({"test": ["CMD", "false"]});
        project.write(&file(&json!({"db": db})));
    };
    write("fail:health");
    project.fails(&format!("{DEPLOY} --timeout 4s shop"), &["did not converge", "its health check fails"]).await;
    let states = project.run("service ps --format {{.CurrentState}} shop_db", 0).await.stdout;
    assert!(states.starts_with("Starting") && states.lines().count() == 1, "{states}");

    // Unlike the deployment that has failed, this one still awaits the start.
    project.run(&format!("{DEPLOY} --detach --timeout 5s shop"), 0).await;
    write("db:2");
    let expected =
        ["for service shop_db to become ready", "`swarmlite service scale shop_db=0`", "Nothing was changed"];
    project.fails(&format!("{DEPLOY} --timeout 100ms shop"), &expected).await;
    project.run(&format!("{DEPLOY} shop"), 0).await;
    assert_eq!(image(&project, "shop_db").await, "db:2");
}

#[tokio::test]
async fn replaced_secret_is_restored_on_request() {
    let project = Project::start("127.67.123.4").await;
    let deploy = async |value: &str| {
        let mut web = service("web:1");
        web["secrets"] = json!(["key"]);
        project.write(&json!({"services": {"web": web}, "secrets": {"key": {"content": value}}}));
        project.run(&format!("{DEPLOY} shop"), 0).await;
    };
    deploy("right").await;
    deploy("wrong").await;
    project.fails("rollback shop", &["the old value may have leaked", "--with-secrets"]).await;
    project.run("rollback --with-secrets shop", 0).await;
    project.write(&json!({"services": {"web": service("web:1")}, "secrets": {"key": {"content": "right"}}}));
    let plan = project.run(&format!("{DEPLOY} --plan shop"), 2).await.stdout;
    assert!(!plan.contains("secret shop_key"), "{plan}");
}
