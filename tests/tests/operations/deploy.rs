//! Tests that a bad release does not take the site down. `swarmlite deploy` updates a plain Compose file, while
//! requests arrive through a route and through a published port.

use crate::support::{TIMEOUT, enable_routes, ensure, hosts, wait_route};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::external_client::ExternalClient;
use swarmlite_tests::{Cli, Cluster, Outcome, image, wait};

/// Selects mistakes by name, separated by commas. By default, all of them run.
const ENV_MISTAKES: &str = "SWARMLITE_TEST_MISTAKES";
const HOST: &str = "shop.example.org";
const WEB_PORT: u16 = 8080;
const DB_PORT: u16 = 8081;
const GOOD: &str = "good";
const SERVICES: [&str; 4] = ["web", "worker", "migrate", "db"];
const DEPLOY_TIMEOUT: Duration = Duration::from_secs(180);
/// How long the tasks of a replaced release may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(20);

struct Mistake {
    name: &'static str,
    /// The text that `deploy` must print. It is not in the file, so the list of changes cannot contain it.
    cause: &'static str,
    /// Changes the services of a new release.
    make: fn(&mut Value),
}

const fn mistake(name: &'static str, cause: &'static str, make: fn(&mut Value)) -> Mistake {
    Mistake { name, cause, make }
}

const MISTAKES: &[Mistake] = &[
    mistake("loopback", "localhost", |s| s["web"]["environment"]["LISTEN"] = "127.0.0.1:80".into()),
    mistake("app-port", "does not listen on", |s| s["web"]["environment"]["LISTEN"] = "0.0.0.0:3000".into()),
    mistake("route-port", "does not listen on", |s| s["web"]["deploy"]["labels"] = route(3000)),
    // No task is replaced.
    mistake("route-port-alone", "does not listen on", |s| {
        s["web"]["deploy"]["labels"] = route(3000);
        SERVICES.into_iter().for_each(|name| s[name]["environment"]["RELEASE"] = GOOD.into());
    }),
    mistake("health-check", "executable file not found", |s| {
        s["web"]["healthcheck"] = json!({ "test": ["CMD", "curl", "http://127.0.0.1/"], "interval": "1s" });
    }),
    mistake("variable", "the application needs API_KEY", |s| s["web"]["environment"]["API_KEY"] = "".into()),
    mistake("architecture", "exec format error", |s| s["web"]["image"] = image::FOREIGN_APP.into()),
    mistake("memory", "out of memory", |s| s["web"]["deploy"]["resources"]["limits"]["memory"] = "16M".into()),
    mistake("late-crash", "fatal error", |s| {
        s["web"]["environment"]["LOAD_SECONDS"] = "20".into();
        s["web"]["environment"]["BEHAVIOR"] = "broken".into();
    }),
    mistake("worker", "fatal error", |s| s["worker"]["environment"]["BEHAVIOR"] = "broken".into()),
    mistake("migration", "fatal error", |s| s["migrate"]["environment"]["BEHAVIOR"] = "broken".into()),
    mistake("user", "Permission denied", |s| s["db"]["user"] = "1000".into()),
];

/// A project directory, and the swarm to which it is deployed.
struct Project<'a> {
    cluster: &'a Cluster,
    cli: Cli,
    dir: PathBuf,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn bad_releases_fail_no_request() -> Outcome<()> {
    let selected = std::env::var(ENV_MISTAKES).ok();
    let find = |name: &str| MISTAKES.iter().find(|m| m.name == name).ok_or(format!("{ENV_MISTAKES}: unknown {name}"));
    let mistakes: Vec<&Mistake> = match selected {
        Some(names) => names.split(',').map(find).collect::<Outcome<_>>()?,
        None => MISTAKES.iter().collect(),
    };
    with_project(async |project| {
        project.deploy_good().await?;
        project.ask_database("/add/order").await?;
        let mut failed: Vec<&str> = Vec::new();
        for mistake in mistakes {
            log_step(&format!("mistake {} …", mistake.name));
            if let Err(error) = project.under_traffic(project.deploy_mistake(mistake)).await {
                log_step(&format!("mistake {} FAILED: {error}", mistake.name));
                failed.push(mistake.name);
                let repaired = project.deploy_good().await;
                repaired.map_err(|error| format!("failed to deploy the good release after {failed:?}: {error}"))?;
            }
        }
        ensure(failed.is_empty(), format!("these mistakes failed, see above: {ENV_MISTAKES}={}", failed.join(",")))
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn slow_starts_succeed() -> Outcome<()> {
    with_project(async |project| {
        log_step("a first deployment that restarts until its database is up …");
        project.deploy_with_slow_database("first", "orders").await?;
        log_step("an update that restarts until its database is up …");
        let restarts = project.under_traffic(project.deploy_with_slow_database("second", "stock")).await;
        log_step("a slow start …");
        let mut services = project.services("slow");
        services["web"]["environment"]["LOAD_SECONDS"] = "25".into();
        all([restarts, project.under_traffic(project.deploy(&services, "slow")).await])
    })
    .await
}

async fn with_project(test: impl AsyncFnOnce(&Project) -> Outcome<()>) -> Outcome<()> {
    let parent = tempfile::tempdir().map_err(|error| error.to_string())?;
    let dir = parent.path().join("shop");
    std::fs::create_dir(&dir).map_err(|error| error.to_string())?;
    let cli = Cli::swarmlite().in_dir(dir.clone()).with_timeout(DEPLOY_TIMEOUT);
    let scenario = async |cluster: &mut Cluster| {
        image::import_app(&cluster.private_engines[0].api()).await?;
        image::import_foreign_app(&cluster.private_engines[0].api()).await?;
        enable_routes(cluster).await?;
        test(&Project { cluster, cli, dir }).await
    };
    Cluster::start(hosts(1, 0)).await?.run_scenario(scenario).await
}

fn route(port: u16) -> Value {
    json!({ "swarmlite.route": format!("{HOST}={port}") })
}

/// Fails with the errors of all checks that failed.
fn all(checks: impl IntoIterator<Item = Outcome<()>>) -> Outcome<()> {
    let errors: Vec<String> = checks.into_iter().filter_map(Result::err).collect();
    ensure(errors.is_empty(), errors.join("\n"))
}

/// Returns the parts of a task's spec that the releases change.
fn version(spec: &Value) -> Value {
    let container = ["Image", "Env", "User", "Healthcheck"].map(|key| &spec["ContainerSpec"][key]);
    json!([container, spec["Resources"]["Limits"]["MemoryBytes"]])
}

// === impl Project ===

impl Project<'_> {
    /// Returns the services of a release that works. The database is the same in all releases.
    fn services(&self, release: &str) -> Value {
        let migrated = json!({ "migrate": { "condition": "service_completed_successfully" } });
        let mut services = json!({
            "web": {
                "environment": { "BEHAVIOR": "strict large", "API_KEY": "key" },
                "ports": [format!("{WEB_PORT}:80")],
                "depends_on": migrated,
                "deploy": { "labels": route(80) },
            },
            "worker": { "environment": { "BEHAVIOR": "worker" }, "depends_on": migrated },
            "migrate": {
                "environment": { "BEHAVIOR": "records job" },
                "volumes": [format!("{}:/data", self.cluster.private_engines[0].host_data().display())],
                "depends_on": ["db"],
            },
            "db": {
                "environment": { "BEHAVIOR": "records" }, "ports": [format!("{DB_PORT}:80")], "volumes": ["db:/data"],
            },
        });
        for name in SERVICES {
            services[name]["image"] = image::APP.into();
            services[name]["environment"]["RELEASE"] = if name == "db" { GOOD } else { release }.into();
        }
        services
    }

    fn write(&self, services: &Value) -> Outcome<()> {
        let file = format!("services: {services}\nvolumes: {{db: {{}}}}\n");
        std::fs::write(self.dir.join("compose.yml"), file).map_err(|error| error.to_string())
    }

    async fn run(&self, args: &[&str]) -> Outcome<String> {
        self.cli.ok(&self.cluster.nodes[0], args).await
    }

    async fn deploy(&self, services: &Value, release: &str) -> Outcome<()> {
        self.write(services)?;
        self.run(&["deploy"]).await?;
        self.check_serves(release).await
    }

    async fn deploy_good(&self) -> Outcome<()> {
        self.deploy(&self.services(GOOD), GOOD).await
    }

    /// Adds a database that the web server needs at its start, without `depends_on`.
    async fn deploy_with_slow_database(&self, release: &str, database: &str) -> Outcome<()> {
        let mut services = self.services(release);
        services[database] = json!({ "image": image::APP, "environment": { "LOAD_SECONDS": "12" } });
        services["web"]["environment"]["DATABASE"] = database.into();
        services["web"]["depends_on"] = json!([]);
        self.deploy(&services, release).await?;
        let (spec, tasks) = self.inspect("web").await?;
        let mut new = tasks.iter().filter(|task| version(&task["Spec"]) == version(&spec["TaskTemplate"]));
        ensure(new.any(|task| task["Status"]["State"] == "failed"), "web never restarted, so the test shows nothing")
    }

    async fn deploy_mistake(&self, mistake: &Mistake) -> Outcome<()> {
        let (good, migrations, history) = (self.versions().await?, self.good_migrations()?, self.history().await?);
        let mut services = self.services(mistake.name);
        (mistake.make)(&mut services);
        self.write(&services)?;
        let output = self.cli.run(&self.cluster.nodes[0], &["deploy"]).await?;
        // The images' registry is no cause.
        let text = format!("{}{}", output.stdout, output.stderr).to_lowercase();
        let text = ["localhost/", "//localhost"].iter().fold(text, |text, name| text.replace(name, ""));
        let prints = |part: &str| ensure(text.contains(&part.to_lowercase()), format!("the output lacks {part:?}"));
        let is_new_rollback = |line: &str| line.ends_with(" rolled-back") && !history.lines().any(|old| old == line);
        let checks = all([
            ensure(output.code == 1, "expected exit code 1"),
            prints(mistake.cause),
            prints("rolled back"),
            self.versions().await.and_then(|now| ensure(now == good, format!("the services are {now}, not {good}"))),
            self.history().await.and_then(|now| ensure(now.lines().any(is_new_rollback), format!("history: {now}"))),
            self.check_serves(GOOD).await,
            self.ask_database("/rows").await.and_then(|rows| ensure(rows.contains("order"), "the data is lost")),
            ensure(self.good_migrations()? == migrations, "the old migration ran again"),
        ]);
        checks.map_err(|errors| output.report(&errors))
    }

    /// Checks that no request fails during `action`.
    async fn under_traffic(&self, action: impl Future<Output = Outcome<()>>) -> Outcome<()> {
        let start = |port: u16| {
            let from = self.cluster.network().namespace_path(self.cluster.nodes.len());
            ExternalClient::start_with_host(from, vec![self.cluster.nodes[0].socket_addr(port)], Some(HOST.into()))
        };
        let (started, routed, published) = (Instant::now(), start(80)?, start(WEB_PORT)?);
        let outcome = action.await;
        let (routed, published) = (routed.stop().await?, published.stop().await?);
        log_step(&format!("  {:.0?}, {} responses", started.elapsed(), routed.succeeded() + published.succeeded()));
        all([outcome, routed.check_no_failures("the route"), published.check_no_failures("the published port")])
    }

    /// Checks that the tasks of other releases stop, and that `release` then responds.
    async fn check_serves(&self, release: &str) -> Outcome<()> {
        for name in SERVICES {
            wait::until_command(&format!("{name} has no extra task"), STOP_TIMEOUT, || async {
                let (_, tasks) = self.inspect(name).await?;
                let states = tasks.iter().filter_map(|task| task["Status"]["State"].as_str());
                let ended = ["complete", "shutdown", "failed", "rejected"];
                let live: Vec<&str> = states.filter(|state| !ended.contains(state)).collect();
                ensure(if name == "migrate" { live.is_empty() } else { live == ["running"] }, format!("{live:?}"))
            })
            .await?;
        }
        self.run(&["status"]).await?;
        let published = self.cluster.fetch(self.cluster.nodes[0].socket_addr(WEB_PORT), "/").await?;
        let pages = [published, wait_route(self.cluster, 0, HOST).await?];
        ensure(pages.iter().all(|page| page.starts_with(release)), format!("expected {release}, but got {pages:?}"))
    }

    /// Returns the spec and the tasks of a service.
    async fn inspect(&self, name: &str) -> Outcome<(Value, Vec<Value>)> {
        let api = self.cluster.nodes[0].api();
        let (service, tasks) = (api.get(&format!("/services/shop_{name}")).await?, api.get("/tasks").await?);
        let tasks = tasks.as_array().into_iter().flatten().filter(|task| task["ServiceID"] == service["ID"]);
        Ok((service["Spec"].clone(), tasks.cloned().collect()))
    }

    /// Returns the version of each service, and of the tasks that should run.
    async fn versions(&self) -> Outcome<Value> {
        let mut versions = json!({});
        for name in SERVICES {
            let (spec, tasks) = self.inspect(name).await?;
            let wanted = tasks.iter().filter(|task| task["DesiredState"] == "running");
            let tasks: Value = wanted.map(|task| json!([task["Status"]["State"], version(&task["Spec"])])).collect();
            let route = &spec["Labels"]["swarmlite.route"];
            versions[name] = json!({ "spec": version(&spec["TaskTemplate"]), "route": route, "tasks": tasks });
        }
        Ok(versions)
    }

    async fn history(&self) -> Outcome<String> {
        self.run(&["stack", "history", "--format", "{{.Version}} {{.Outcome}}", "shop"]).await
    }

    /// Returns how often the migration of the good release has run.
    fn good_migrations(&self) -> Outcome<usize> {
        let rows = std::fs::read_to_string(self.cluster.private_engines[0].host_data_source().join("rows"));
        Ok(rows.map_err(|error| format!("no migration has run: {error}"))?.lines().filter(|row| *row == GOOD).count())
    }

    async fn ask_database(&self, path: &str) -> Outcome<String> {
        let address = self.cluster.nodes[0].socket_addr(DB_PORT);
        wait::until("the database responds", TIMEOUT, || self.cluster.fetch(address, path)).await
    }
}
