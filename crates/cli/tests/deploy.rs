//! Tests of `deploy`, `status`, `logs` and `rollback`, with a real daemon and the embedded engine.

use crate::stack_copies::Swarm;
use crate::support::{RunOutput, finish};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::Duration;

const DEPLOY: &str = "deploy --resolve-image never";
/// Prints a line, and exits with 3 after a second.
const CRASHING: &str = "exit:3";

/// A swarm, and a directory whose project is named `myshop`.
pub(crate) struct Project {
    pub(crate) swarm: Swarm,
    pub(crate) path: PathBuf,
    _parent: tempfile::TempDir,
}

#[allow(clippy::disallowed_methods)] // The files are the user's input, not state of a node.
impl Project {
    pub(crate) async fn start(ip: &str) -> Project {
        let (swarm, parent) = (Swarm::start(ip).await, tempfile::tempdir().unwrap());
        swarm.ok("service create --no-resolve-image --quiet --update-monitor 1ms --name first app", "").await;
        let path = parent.path().join("My.Shop");
        std::fs::create_dir(&path).unwrap();
        Project { swarm, path, _parent: parent }
    }

    pub(crate) fn write(&self, file: &Value) -> &Project {
        std::fs::write(self.path.join("compose.yaml"), file.to_string()).unwrap();
        self
    }

    pub(crate) async fn run(&self, line: &str, code: i32) -> RunOutput {
        let mut command = self.swarm.command(line);
        command.current_dir(&self.path).env_remove("COMPOSE_PROJECT_NAME");
        let run = finish(command).await;
        assert_eq!(run.code, Some(code), "{line}: {run:?}");
        run
    }

    pub(crate) async fn deploy(&self, file: &Value, code: i32) -> Value {
        serde_json::from_str(&self.write(file).run(&format!("{DEPLOY} --format json"), code).await.stdout).unwrap()
    }

    pub(crate) async fn words(&self, line: &str) -> String {
        Vec::from_iter(self.run(line, 0).await.stdout.split_whitespace()).join(" ")
    }

    /// Repeats a command until its words meet `condition`, and returns them.
    async fn wait_for(&self, line: &str, condition: fn(&str) -> bool) -> String {
        let deadline = tokio::time::Instant::now() + Duration::from_secs(120);
        loop {
            let words = self.words(line).await;
            if condition(&words) {
                return words;
            }
            assert!(tokio::time::Instant::now() < deadline, "`{line}` still prints: {words}");
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }

    async fn images(&self) -> String {
        self.words("stack services --format {{.Image}} myshop").await
    }

    async fn config(&self) -> String {
        self.words("config inspect --pretty myshop_site").await.rsplit(' ').next().unwrap().to_owned()
    }
}

fn service(image: &str) -> Value {
    // A crash must fall into the monitoring period, however slow the machine is.
    let monitor = json!({"monitor": if image == CRASHING { "1m" } else { "10ms" }});
    let deploy = json!({"update_config": monitor, "rollback_config": {"monitor": "10ms"}});
    json!({"image": image, "configs": ["site"], "deploy": deploy})
}

fn release(web: &str, worker: &str, config: &str) -> Value {
    json!({"services": {"web": service(web), "worker": service(worker)}, "configs": {"site": {"content": config}}})
}

#[tokio::test]
async fn failed_release_returns_the_whole_stack_and_rollback_skips_it() {
    let project = Project::start("127.67.86.1").await;
    assert_eq!(project.deploy(&release("web:1", "worker:1", "one"), 0).await["Stack"], "myshop");
    assert_eq!(project.deploy(&release("web:1", "worker:1", "two"), 0).await["Version"], 2);
    let mut bad = release("web:3", CRASHING, "three");
    bad["services"]["added"] = service("added:3");
    let report = project.deploy(&bad, 1).await;
    assert_eq!((&report["State"], &report["Restored"]), (&json!("rolled-back"), &json!(2)), "{report}");
    assert_eq!(report["Failures"][0]["Service"], "myshop_worker");
    assert!(report["Failures"][0]["Cause"].as_str().unwrap().contains("exit (3)"), "{report}");
    assert_eq!([project.images().await, project.config().await], ["web:1 worker:1", "two"]);
    assert!(project.words("status").await.contains("version 2"));
    project.run("stack rollback --plan myshop", 0).await;

    project.deploy(&release("web:4", "worker:4", "four"), 0).await;
    let outcomes = project.words("stack history --format {{.Version}}:{{.Outcome}} myshop").await;
    assert_eq!(outcomes, "4:succeeded 3:rolled-back 2:succeeded 1:succeeded");
    for config in ["two", "one"] {
        project.run("rollback", 0).await;
        assert_eq!([project.images().await, project.config().await], ["web:1 worker:1", config]);
    }
    assert!(project.run("rollback", 1).await.stderr.contains("no earlier good version"));
}

#[tokio::test]
async fn automatic_rollback_keeps_a_started_database_and_runs_no_old_migration() {
    let project = Project::start("127.67.86.2").await;
    let file = |number: u8, worker: &str| {
        let mut file = release(&format!("db:{number}"), worker, "one");
        file["volumes"] = json!({"rows": {}});
        file["services"]["web"]["volumes"] = json!(["rows:/rows"]);
        let job = json!({"mode": "replicated-job"});
        file["services"]["migrate"] = json!({"image": "exit:0", "environment": {"N": number}, "deploy": job});
        file["services"]["worker"]["depends_on"] = json!({
            "web": {"condition": "service_started"}, "migrate": {"condition": "service_completed_successfully"}});
        file
    };
    project.deploy(&file(1, "worker:1"), 0).await;
    let run = project.write(&file(2, CRASHING)).run(DEPLOY, 1).await;
    assert!(
        run.stderr.contains("myshop_web was not rolled back") && run.stderr.contains("rollback --to 1 myshop"),
        "{run:?}"
    );
    assert_eq!(project.images().await, "exit:0 db:2 worker:1");
    let runs = project.words("service ps -q myshop_migrate").await;
    assert!(runs.split(' ').count() <= 2 && run.stdout.contains("restored without a run"), "{runs}: {run:?}");
    assert!(run.stderr.contains("Warning: job myshop_migrate ran before the rollback"), "{run:?}");
    let warning = "the rollback includes service myshop_web, although";
    assert!(project.run("rollback --to 1 myshop", 1).await.stderr.contains("rollback --to 1 --force myshop"));
    assert!(project.run("rollback --plan --force --to 1 myshop", 2).await.stdout.contains(warning));
    assert!(project.run("rollback --force --to 1 myshop", 0).await.stderr.contains(warning));
    assert_eq!(project.images().await, "exit:0 db:1 worker:1");
    assert_eq!(project.words("service ps -q myshop_migrate").await, runs);
}

#[tokio::test]
async fn automatic_rollback_keeps_a_renamed_database_a_setup_service_and_a_new_image_on_a_kept_volume() {
    let project = Project::start("127.67.86.8").await;
    let file = |database: &str, worker: &str| {
        let mut file = release("web:1", worker, "one");
        file["volumes"] = json!({"rows": {}});
        file["services"][database] = service(&format!("{database}:1"));
        file["services"][database]["volumes"] = json!(["rows:/rows"]);
        file["services"]["setup"] = json!({"image": "exit:0", "environment": {"DB": database}, "restart": "no"});
        file["services"]["worker"]["volumes"] = json!(["/cache"]);
        file
    };
    project.deploy(&file("db", "worker:1"), 0).await;
    assert!(project.write(&file("pg", CRASHING)).run(DEPLOY, 1).await.stderr.contains("still writes to volume"));
    let run = project.run(&format!("{DEPLOY} --prune"), 1).await;
    assert!(run.stderr.contains("myshop_setup was not rolled back"), "{run:?}");
    assert!(run.stderr.contains("myshop_worker was not rolled back"), "{run:?}");
    assert_eq!(project.images().await, format!("pg:1 exit:0 web:1 {CRASHING}"));
}

#[tokio::test]
async fn setup_service_and_restarting_dependent_start_again_only_after_a_change() {
    let project = Project::start("127.67.86.41").await;
    for (web, runs) in [("web:1", 1), ("web:1", 1), ("web:2", 2)] {
        let mut file = release(web, "worker:1", "one");
        file["services"]["setup"] = json!({"image": "exit:0"});
        file["services"]["worker"]["depends_on"] = json!({"web": {"condition": "service_started", "restart": true}});
        project.deploy(&file, 0).await;
        for name in ["setup", "worker"] {
            assert_eq!(project.words(&format!("service ps -q myshop_{name}")).await.split(' ').count(), runs, "{name}");
        }
    }
    assert!(project.words("status").await.contains("completed"));
}

#[tokio::test]
async fn unchanged_service_that_stops_working_fails_the_deployment_without_a_rollback() {
    let project = Project::start("127.67.86.43").await;
    let file = |web: &str| {
        let mut file = release(web, "worker:1", "one");
        // The canary keeps the deployment in progress until the worker has lost its node.
        file["services"]["web"]["deploy"]["replicas"] = json!(2);
        file["services"]["web"]["deploy"]["labels"] = json!({"swarmlite.update.canary": "1"});
        file["services"]["worker"]["deploy"]["placement"] = json!({"constraints": ["node.labels.closed!=yes"]});
        file
    };
    project.deploy(&file("web:1"), 0).await;
    assert_eq!(project.deploy(&file("web:2"), 0).await["AwaitingPromotion"], json!(["myshop_web"]));
    let node = project.words("node ls -q").await;
    project.run(&format!("node update --label-add closed=yes {node}"), 0).await;
    project.wait_for("service ps myshop_worker", |tasks| tasks.contains("Pending")).await;
    project.run("service promote myshop_web", 0).await;
    let outcomes = project.wait_for("stack history --format {{.Outcome}} myshop", |all| !all.contains("in-progress"));
    assert_eq!([outcomes.await, project.images().await], ["failed succeeded", "web:2 worker:1"]);

    project.run(&format!("node update --label-rm closed {node}"), 0).await;
    assert_eq!(project.deploy(&file("web:2"), 0).await["State"], "succeeded");
}

#[tokio::test]
async fn failed_first_deployment_stays_for_inspection() {
    let project = Project::start("127.67.86.3").await;
    let mut file = release("web:1", CRASHING, "one");
    file["services"]["worker"]["restart"] = json!("no");
    assert_eq!(project.deploy(&file, 1).await["State"], "failed");
    assert!(project.run("status", 1).await.stdout.contains("Problems:"));
    let logs = project.words("logs worker").await;
    assert!(logs.contains("worker") && !logs.contains("web"), "{logs}");
    assert!(project.run("logs wroker", 1).await.stderr.contains("worker"));
    project.deploy(&release("web:1", "worker:1", "one"), 0).await;
    project.run("status", 0).await;
}

#[tokio::test]
async fn plan_changes_nothing_and_the_commands_agree_on_an_unchanged_stack() {
    let project = Project::start("127.67.86.4").await;
    let mut file = release("web:1", "worker:1", "one");
    file["name"] = json!("MyShop");
    let plan = project.write(&file).run(&format!("{DEPLOY} --plan"), 2).await;
    assert!(plan.stdout.contains("myshop_web") && !plan.stderr.contains("ignored"), "{plan:?}");
    assert!(project.run("status", 1).await.stderr.contains("is not deployed"));
    project.run(DEPLOY, 0).await;
    let tasks = project.words("stack ps -q myshop").await;
    project.run(&format!("stack {DEPLOY} --wait myshop"), 0).await;
    project.run(&format!("{DEPLOY} --plan"), 0).await;
    let report = project.deploy(&file, 0).await;
    assert_eq!((&report["Version"], &report["Changes"]), (&json!(1), &json!([])), "{report}");
    assert_eq!(project.words("stack ps -q myshop").await, tasks);
    assert!(project.words("audit").await.contains("service create myshop_web"));
    assert!(project.run(&format!("{DEPLOY} web"), 1).await.stderr.contains("web is a service of stack myshop"));
    project.run("service update --detach --no-resolve-image --image web:9 myshop_web", 0).await;
    project.run("rollback --force", 0).await;
    assert_eq!(project.images().await, "web:1 worker:1");
}

#[tokio::test]
async fn copy_is_rolled_back_like_any_stack() {
    let project = Project::start("127.67.86.5").await;
    project.write(&release("web:1", "worker:1", "one")).run(&format!("{DEPLOY} --ttl 1h"), 0).await;
    assert_eq!(project.deploy(&release("web:2", CRASHING, "one"), 1).await["State"], "rolled-back");
    assert_eq!(project.images().await, "web:1 worker:1");
    assert_eq!(project.words("stack ls --copies --format {{.Name}}").await, "myshop");
}

#[tokio::test]
async fn failed_canary_returns_the_stack_and_a_good_one_awaits_promotion() {
    let project = Project::start("127.67.86.6").await;
    let file = |web: &str, worker: &str| {
        let mut file = release(web, worker, "one");
        file["services"]["web"]["deploy"]["replicas"] = json!(2);
        file["services"]["web"]["deploy"]["labels"] = json!({"swarmlite.update.canary": "1"});
        file
    };
    project.deploy(&file("web:1", "worker:1"), 0).await;
    assert_eq!(project.deploy(&file(CRASHING, "worker:2"), 1).await["State"], "rolled-back");
    assert_eq!(project.images().await, "web:1 worker:1");
    assert_eq!(project.deploy(&file("web:3", "worker:3"), 0).await["AwaitingPromotion"], json!(["myshop_web"]));
    project.run("service promote myshop_web", 0).await;
    let report = project.deploy(&file("web:3", "worker:3"), 0).await;
    assert_eq!((&report["State"], &report["Version"]), (&json!("succeeded"), &json!(3)), "{report}");
}

#[tokio::test]
async fn dependent_waits_until_its_dependency_has_new_data() {
    let project = Project::start("127.67.86.11").await;
    for (worker, config) in [("worker:1", "one"), ("worker:2", "two")] {
        let mut file = release("stubborn", worker, config);
        file["services"]["web"]["stop_grace_period"] = json!("3s");
        file["services"]["worker"]["configs"] = json!([]);
        file["services"]["worker"]["depends_on"] = json!(["web"]);
        project.deploy(&file, 0).await;
    }
    let logs = project.run("logs --timestamps", 0).await.stdout;
    let last = |service: &str| logs.lines().filter(|line| line.contains(service)).max().unwrap();
    assert!(last(" web.") < last(" worker."), "{logs}");
}

#[tokio::test]
async fn renamed_service_keeps_serving_if_its_successor_fails() {
    let project = Project::start("127.67.86.12").await;
    let file = |name: &str, image: &str| {
        let mut file = json!({"services": {name: service(image)}, "configs": {"site": {"content": "one"}}});
        file["services"][name]["deploy"]["labels"] = json!({"swarmlite.route": "shop.test=80"});
        file
    };
    // The embedded engine has no proxy, so the route fails.
    project.deploy(&file("web", "web:1"), 1).await;
    let tasks = project.words("service ps -q myshop_web").await;
    project.write(&file("app", CRASHING)).run(&format!("{DEPLOY} --prune"), 1).await;
    assert_eq!([project.images().await, project.words("service ps -q myshop_web").await], ["web:1", tasks.as_str()]);
}

#[tokio::test]
async fn leader_removes_a_renamed_service_after_the_command_has_ended() {
    let project = Project::start("127.67.86.13").await;
    let file = |name: &str| {
        let mut file = json!({"services": {name: service(name)}, "configs": {"site": {"content": "one"}}});
        file["services"][name]["deploy"]["labels"] = json!({"swarmlite.route": "shop.test=80"});
        file
    };
    project.swarm.ok("swarm update --route-nodes managers", "").await;
    project.deploy(&file("web"), 0).await;
    let run = project.write(&file("app")).run(&format!("{DEPLOY} --prune --detach"), 0).await;
    assert!(!run.stdout.contains("myshop_web: removed"), "{run:?}");
    project.wait_for("stack services --format {{.Name}} myshop", |names| names == "myshop_app").await;
}

#[tokio::test]
async fn update_of_data_is_a_judged_version_and_a_rollback_restores_no_secret() {
    let project = Project::start("127.67.86.14").await;
    let mut file = release("web:1", "worker:1", "one");
    file["secrets"] = json!({"key": {"content": "first"}});
    file["services"]["web"]["secrets"] = json!(["key"]);
    project.deploy(&file, 0).await;
    let history = "stack history --format {{.Version}}:{{.Outcome}} myshop";

    project.swarm.ok("config update myshop_site -", "two").await;
    project.wait_for(history, |all| all == "2:succeeded 1:succeeded").await;
    project.swarm.ok("secret update myshop_key -", "second").await;
    project.wait_for(history, |all| all.starts_with("3:succeeded")).await;

    let refused = project.run("rollback", 1).await;
    assert!(refused.stderr.contains("myshop_key") && refused.stderr.contains("may have leaked"), "{refused:?}");
    assert!(project.run("rollback --to 1", 0).await.stderr.contains("secret myshop_key has changed since version 1"));
    assert_eq!(project.config().await, "one");
}

#[tokio::test]
async fn rollback_also_undoes_the_version_that_the_failed_one_superseded() {
    let project = Project::start("127.67.86.15").await;
    for config in ["one", "two"] {
        project.deploy(&release("web:1", "worker:1", config), 0).await;
    }
    project.write(&release("slow:600000", "worker:1", "three")).run(&format!("{DEPLOY} --detach"), 0).await;
    assert_eq!(project.deploy(&release(CRASHING, "worker:1", "four"), 1).await["Restored"], 2);
    project.run("rollback", 0).await;
    assert_eq!(project.config().await, "one");
}

#[tokio::test]
async fn removed_route_is_shown() {
    let project = Project::start("127.67.86.7").await;
    let mut file = release("web:1", "worker:1", "one");
    for (label, warns) in [("swarmlite.route", false), ("swarmlight.route", true)] {
        file["services"]["web"]["deploy"]["labels"] = json!({label: "shop.test=80"});
        let run = project.write(&file).run(&format!("{DEPLOY} --detach"), 0).await;
        assert_eq!(run.stderr.contains("WARNING: this deployment removes the route shop.test"), warns, "{run:?}");
    }
}

#[tokio::test]
async fn pre_start_runs_with_each_new_container_and_goes_without_prune() {
    let project = Project::start("127.67.87.41").await;
    let file = |image: &str, replicas: u8, step: &str| {
        let mut file = release(image, "worker:1", "one");
        file["services"]["web"]["scale"] = json!(replicas);
        file["services"]["web"]["pre_start"] = json!([{"image": step}]);
        file
    };
    let run = "service inspect --format {{.JobStatus.JobIteration.Index}} myshop_web-pre-start-1";
    project.deploy(&file("web:1", 1, "exit:0"), 0).await;
    let first = project.words(run).await;
    project.deploy(&file("web:1", 2, "exit:0"), 0).await;
    assert_eq!(project.words(run).await, first);
    project.deploy(&file("web:2", 2, "exit:0"), 0).await;
    assert_ne!(project.words(run).await, first);
    let report = project.deploy(&file("web:3", 2, CRASHING), 1).await;
    assert_eq!(report["Failures"][0]["Service"], "myshop_web-pre-start-1");
    assert!(!project.words("service ps --format {{.Image}} myshop_web").await.contains("web:3"));
    project.deploy(&release("web:2", "worker:1", "one"), 0).await;
    assert_eq!(project.images().await, "web:2 worker:1");
}

#[tokio::test]
async fn one_run_lists_the_problems_of_the_file_and_of_the_swarm() {
    let project = Project::start("127.67.87.42").await;
    let web = json!({"image": "web", "pid": "host", "privileged": true, "devices": ["/dev/kmsg"],
        "networks": ["front"], "secrets": ["key"], "pre_start": [{"privileged": true}]});
    let external = json!({"external": true});
    let file = json!({"services": {"web": web}, "networks": {"front": external}, "secrets": {"key": external}});
    let errors = project.write(&file).run(DEPLOY, 1).await.stderr;
    for part in ["web.pid", "privileged=allow", "/dev/kmsg", "\"front\"", "secret not found: key", "web.pre_start[0]"] {
        assert!(errors.contains(part), "{part}: {errors}");
    }
    assert!(!errors.contains("myshop_0"), "the placeholder for `key` is rejected: {errors}");
    assert_eq!(project.words("service ls --format {{.Name}}").await, "first");
}

#[tokio::test]
async fn good_release_reports_no_crash_of_an_old_task() {
    let project = Project::start("127.67.109.5").await;
    let file = |worker: &str| {
        let deploy = json!({"restart_policy": {"delay": "10ms"}, "update_config": {"monitor": "10ms"}});
        json!({"services": {"worker": {"image": worker, "deploy": deploy}}})
    };
    project.write(&file(CRASHING)).run(&format!("{DEPLOY} --detach"), 0).await;
    // The worker's update waits for two jobs in turn, which is longer than its old task lives.
    let (mut good, completed) = (file("worker:2"), json!({"condition": "service_completed_successfully"}));
    good["services"]["migrate"] = json!({"image": "exit:0"});
    good["services"]["seed"] = json!({"image": "exit:0", "depends_on": {"migrate": completed}});
    good["services"]["worker"]["depends_on"] = json!({"seed": completed});
    let run = project.write(&good).run(DEPLOY, 0).await;
    assert!(!run.stderr.contains("failed task"), "{run:?}");
}
