//! Tests the verdict on releases of real servers under traffic: a Python application in gunicorn, which has a route of
//! its own and another through nginx, and Redis.

use crate::support::{enable_routes, ensure, hosts, wait_route};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;
use swarmlite_tests::cli::CommandOutput;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::external_client::{ExternalClient, RequestStats};
use swarmlite_tests::{Cli, Cluster, Outcome, image, programs};

const HOST: &str = "shop.example.org";
const DEPLOY_TIMEOUT: Duration = Duration::from_secs(240);
/// The longest outage that a wrong port behind nginx may cause.
const OUTAGE_MAX: Duration = Duration::from_secs(15);
/// gunicorn opens its port before it imports this module.
const APPLICATION: &str = r#"
import os, time
setting = os.environ.get
time.sleep(int(setting("IMPORT_SECONDS", 0)))
if setting("IMPORT_FAILS"):
    import no_such_module
ready_at = time.time() + int(setting("WARM_UP_SECONDS", 0))

def app(request, respond):
    status = "503" if time.time() < ready_at else "500" if request["HTTP_HOST"].startswith("bad.") else setting("STATUS", "200")
    body = setting("RELEASE").encode()
    respond(status + " Status", [("Content-Length", str(len(body)))])
    return [body]
"#;
const NGINX: &str = "daemon off; user root root; pid /tmp/pid; events {} http { access_log off; \
    client_body_temp_path /tmp/a; proxy_temp_path /tmp/b; fastcgi_temp_path /tmp/c; uwsgi_temp_path /tmp/d; \
    scgi_temp_path /tmp/e; server { listen 80; location / { proxy_pass http://app:8000; proxy_read_timeout 120s; } } }";

struct Project<'a> {
    cluster: &'a Cluster,
    cli: Cli,
    dir: PathBuf,
}

/// Where the application's route is.
#[derive(Clone, Copy)]
enum Front {
    Own,
    Nginx,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker, gunicorn and nginx"]
async fn bad_releases_of_real_servers_are_rolled_back() -> Outcome<()> {
    with_project(async |project| {
        project.deploy(&services(Front::Own, "good", json!({})), 0).await?;
        for (name, variables, cause) in [
            ("late-import", json!({"IMPORT_SECONDS": 12, "IMPORT_FAILS": 1}), "no_such_module"),
            ("status", json!({"STATUS": 500}), "status 500"),
        ] {
            log_step(&format!("mistake {name} …"));
            let (output, requests) = project.under_traffic(&services(Front::Own, name, variables), 1).await?;
            ensure(output.stderr.contains(cause), output.report(&format!("the output has {cause:?}")))?;
            requests.check_no_failures(name)?;
            project.check_serves("good").await?;
        }

        log_step("a wrong port behind nginx …");
        project.deploy(&services(Front::Nginx, "good", json!({})), 0).await?;
        let (output, requests) =
            project.under_traffic(&services(Front::Nginx, "port", json!({"PORT": 3000})), 1).await?;
        ensure(output.stderr.contains("but on 3000"), output.report("the output names the port"))?;
        let (first, last) = requests.failed_at.first().zip(requests.failed_at.last()).ok_or("no request failed")?;
        let outage = last.1.saturating_sub(first.0);
        log_step(&format!("  the site was down for {outage:.1?}"));
        ensure(outage <= OUTAGE_MAX, format!("the site was down for {outage:?}"))?;
        project.check_serves("good").await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker, gunicorn and nginx"]
async fn unusual_good_releases_succeed() -> Outcome<()> {
    with_project(async |project| {
        project.deploy(&services(Front::Own, "first", json!({})), 0).await?;
        for (name, variables) in [("slow", json!({"IMPORT_SECONDS": 70})), ("warm-up", json!({"WARM_UP_SECONDS": 20}))]
        {
            log_step(&format!("release {name} …"));
            project.under_traffic(&services(Front::Own, name, variables), 0).await?.1.check_no_failures(name)?;
            project.check_serves(name).await?;
        }

        log_step("a client that causes errors all the time …");
        let mut with_errors = services(Front::Own, "errors", json!({}));
        with_errors["app"]["deploy"]["labels"]["swarmlite.route"] = "*.example.org=8000".into();
        project.deploy(&with_errors, 0).await?;
        let client = project.client("bad.example.org")?;
        with_errors["app"]["environment"]["RELEASE"] = "more-errors".into();
        project.deploy(&with_errors, 0).await?;
        project.check_serves("more-errors").await?;
        ensure(client.stop().await?.succeeded() == 0, "the client's requests must fail")?;

        for status in [401, 404] {
            log_step(&format!("a site that answers with {status} …"));
            project.deploy(&services(Front::Own, "status", json!({"STATUS": status})), 0).await?;
        }

        log_step("a slow start behind nginx …");
        project.deploy(&services(Front::Nginx, "first", json!({})), 0).await?;
        project.deploy(&services(Front::Nginx, "slow", json!({"IMPORT_SECONDS": 70})), 0).await?;
        project.check_serves("slow").await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and Redis"]
async fn rollback_leaves_no_database_down() -> Outcome<()> {
    with_project(async |project| {
        let api = project.cluster.private_engines[0].api();
        for tag in ["7", "8", "9"] {
            api.raw("POST", &format!("/images/{}/tag?repo=localhost/redis&tag={tag}", image::HOST_PROGRAMS), Vec::new()).await?;
        }
        // Debian's `redis-check-rdb` is the server under another name.
        // The newer release keeps its data in an append-only file, which the earlier one refuses.
        let redis = |tag: u8, script: &str| {
            json!({"db": {
                "image": format!("localhost/redis:{tag}"), "volumes": [image::HOST_USR, "db:/data"], "working_dir": "/data",
                "restart": "unless-stopped", "command": ["sh", "-c", format!("ln -s /usr/bin/redis-check-rdb /tmp/redis-server; chmod 700 .; {script}")],
            }})
        };
        let earlier = redis(7, "[ -e appendonlydir ] && echo unknown format && exit 1; exec /tmp/redis-server --save 1 1");
        project.deploy(&earlier, 0).await?;
        project.run(&["service", "exec", "shop_db", "redis-cli", "set", "order", "1"]).await?;

        log_step("a release that fails without a write …");
        let output = project.deploy(&redis(9, "exec /tmp/redis-server --no-such-option 1"), 1).await?;
        ensure(output.stderr.contains("was rolled back to version 1"), output.report("the database is rolled back"))?;
        let stored = project.run(&["service", "exec", "shop_db", "redis-cli", "get", "order"]).await?;
        ensure(stored.trim() == "1", format!("the order is {stored:?}"))?;

        log_step("a rollback to a release that cannot read the data …");
        project.deploy(&redis(8, "exec /tmp/redis-server --appendonly yes"), 0).await?;
        let output = project.cli.run(&project.cluster.nodes[0], &["rollback"]).await?;
        ensure(output.code == 1 && output.stderr.contains("Nothing was changed"), output.report("it is refused"))?;
        let output = project.cli.run(&project.cluster.nodes[0], &["rollback", "--force"]).await?;
        ensure(output.code == 1 && output.stderr.contains("unknown format"), output.report("it fails with the cause"))?;
        let status = project.run(&["status"]).await?;
        ensure(status.contains("redis:8"), status)
    })
    .await
}

async fn with_project(test: impl AsyncFnOnce(&Project) -> Outcome<()>) -> Outcome<()> {
    let parent = tempfile::tempdir().map_err(|error| error.to_string())?;
    let dir = parent.path().join("shop");
    std::fs::create_dir(&dir).map_err(|error| error.to_string())?;
    let cli = Cli::swarmlite().in_dir(dir.clone()).with_timeout(DEPLOY_TIMEOUT);
    let scenario = async |cluster: &mut Cluster| {
        image::import_host_programs(&cluster.private_engines[0].api()).await?;
        enable_routes(cluster).await?;
        test(&Project { cluster, cli, dir }).await
    };
    Cluster::start(hosts(1, 0)).await?.run_scenario(scenario).await
}

/// Returns the services of a release, whose application has these `variables`.
fn services(front: Front, release: &str, mut variables: Value) -> Value {
    let port = variables["PORT"].as_u64().unwrap_or(8000);
    variables["RELEASE"] = release.into();
    let server = |command: &str, config: &str| {
        json!({
            "image": image::HOST_PROGRAMS, "volumes": [image::HOST_USR], "restart": "unless-stopped",
            "command": command, "configs": [{"source": config, "target": format!("/{config}")}],
        })
    };
    let route = |port: u16| json!({"labels": {"swarmlite.route": format!("{HOST}={port}")}});
    let mut services = json!({"app": server(&format!("gunicorn --timeout 120 --bind :{port} shop:app"), "shop.py")});
    services["app"]["environment"] = variables;
    match front {
        Front::Own => services["app"]["deploy"] = route(8000),
        Front::Nginx => {
            let program = programs::from_debian("nginx").unwrap().with_file_name("sbin/nginx");
            services["nginx"] = server("/nginx -e stderr -c /nginx.conf", "nginx.conf");
            services["nginx"]["volumes"] = json!([image::HOST_USR, format!("{}:/nginx:ro", program.display())]);
            (services["nginx"]["deploy"], services["nginx"]["depends_on"]) = (route(80), json!(["app"]));
        }
    }
    services
}

impl Project<'_> {
    async fn run(&self, args: &[&str]) -> Outcome<String> {
        self.cli.ok(&self.cluster.nodes[0], args).await
    }

    /// Deploys the services, and expects an exit code.
    async fn deploy(&self, services: &Value, code: i32) -> Outcome<CommandOutput> {
        let configs = json!({"shop.py": {"content": APPLICATION}, "nginx.conf": {"content": NGINX}});
        let file = json!({"services": services, "configs": configs, "volumes": {"db": {}}});
        std::fs::write(self.dir.join("compose.yml"), file.to_string()).map_err(|error| error.to_string())?;
        let output = self.cli.run(&self.cluster.nodes[0], &["deploy", "--resolve-image", "never"]).await?;
        ensure(output.code == code, output.report(&format!("exit code {code}"))).map(|()| output)
    }

    fn client(&self, host: &str) -> Outcome<ExternalClient> {
        let from = self.cluster.network().namespace_path(self.cluster.nodes.len());
        ExternalClient::start_with_host(from, vec![self.cluster.nodes[0].socket_addr(80)], Some(host.into()))
    }

    async fn under_traffic(&self, services: &Value, code: i32) -> Outcome<(CommandOutput, RequestStats)> {
        wait_route(self.cluster, 0, HOST).await?;
        let client = self.client(HOST)?;
        let output = self.deploy(services, code).await;
        let requests = client.stop().await?;
        Ok((output?, requests))
    }

    async fn check_serves(&self, release: &str) -> Outcome<()> {
        self.run(&["status"]).await?;
        let page = wait_route(self.cluster, 0, HOST).await?;
        ensure(page == release, format!("expected release {release}, but got {page:?}"))
    }
}
