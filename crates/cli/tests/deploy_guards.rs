//! Tests of what `deploy` refuses, asks and waits for, with a real daemon and the embedded engine.

use crate::stack_copies::Swarm;
use crate::support::{RunOutput, finish, finish_with_input, in_terminal};
use serde_json::{Value, json};

pub(crate) const DEPLOY: &str = "deploy --resolve-image never";
/// Never completes.
const SLOW_JOB: &str = "slow:1";

/// A swarm, and a directory with a Compose file.
pub(crate) struct Project {
    swarm: Swarm,
    directory: tempfile::TempDir,
}

impl Project {
    pub(crate) async fn start(ip: &str) -> Project {
        Project { swarm: Swarm::start(ip).await, directory: tempfile::tempdir().unwrap() }
    }

    #[allow(clippy::disallowed_methods)] // The file is the user's input, not state of a node.
    pub(crate) fn write(&self, file: &Value) {
        std::fs::write(self.directory.path().join("compose.yaml"), file.to_string()).unwrap();
    }

    /// Runs a command line, which may begin with assignments of variables. Checks the exit code.
    pub(crate) async fn run(&self, line: &str, code: i32) -> RunOutput {
        let (variables, words): (Vec<&str>, Vec<&str>) = line.split(' ').partition(|word| word.contains('='));
        let mut command = self.swarm.command(&words.join(" "));
        command.current_dir(self.directory.path()).envs(variables.iter().filter_map(|pair| pair.split_once('=')));
        let run = finish(command).await;
        assert_eq!(run.code, Some(code), "{line}: {run:?}");
        run
    }

    pub(crate) async fn fails(&self, line: &str, expected: &[&str]) {
        let run = self.run(line, 1).await;
        assert!(expected.iter().all(|text| run.stderr.contains(text)), "{line}: {run:?}");
    }

    async fn in_terminal(&self, line: &str, input: &str) -> RunOutput {
        let mut command = in_terminal(&self.swarm.command(DEPLOY), line);
        command.current_dir(self.directory.path());
        finish_with_input(command, input.as_bytes()).await
    }

    async fn services(&self, stack: &str) -> String {
        let list = self.swarm.stdout(&format!("stack services --format {{{{.Mode}}}}:{{{{.Image}}}} {stack}")).await;
        Vec::from_iter(list.lines()).join(", ")
    }
}

pub(crate) fn service(image: &str) -> Value {
    let quick = json!({"monitor": "10ms"});
    json!({"image": image, "deploy": {"update_config": quick, "rollback_config": quick}})
}

fn with_migration(image: &str, release: u8) -> Value {
    let mut web = service(&format!("web:{release}"));
    web["depends_on"] = json!({"migrate": {"condition": "service_completed_successfully"}});
    json!({"services": {"web": web, "migrate": {"image": image, "environment": {"RELEASE": release}}}})
}

#[tokio::test]
async fn route_of_another_stack_is_refused_unless_the_user_insists() {
    let project = Project::start("127.67.121.1").await;
    project.swarm.ok("swarm update --route-nodes node.labels.proxy==true", "").await;
    let mut file = with_migration("exit:0", 1);
    file["services"]["web"]["deploy"]["labels"] = json!({"swarmlite.route": "${HOST:-shop.test}=80"});
    file["services"]["web"]["volumes"] = json!(["rows:/rows"]);
    file["volumes"] = json!({"rows": {}});
    project.write(&file);
    project.run(&format!("{DEPLOY} --detach shop"), 0).await;
    for flag in ["--detach", "--plan"] {
        let expected = ["route shop.test of service fix_web", "stack shop holds it", "Nothing was changed"];
        project.fails(&format!("{DEPLOY} {flag} fix"), &expected).await;
    }
    assert!(!project.swarm.stdout("stack ls").await.contains("fix"));
    project.run(&format!("{DEPLOY} --detach --yes fix"), 0).await;
    project.run(&format!("stack {DEPLOY} other"), 0).await;

    // This update waits for its migration, so its route is not in effect yet.
    project.run(&format!("HOST=blog.test {DEPLOY} --detach blog"), 0).await;
    file["services"]["web"]["image"] = json!("web:2");
    project.write(&file);
    project.fails(&format!("HOST=shop.test {DEPLOY} --detach blog"), &["stack shop holds it"]).await;
}

#[tokio::test]
async fn deployment_waits_for_a_job_that_it_would_stop() {
    let project = Project::start("127.67.121.2").await;
    project.write(&with_migration(SLOW_JOB, 1));
    for _ in 0..2 {
        project.run(&format!("{DEPLOY} --detach shop"), 0).await;
    }
    let expected = ["Waiting up to 1s for job shop_migrate", "`swarmlite service rm shop_migrate`"];
    for file in [json!({"services": {"web": service("web:2")}}), with_migration("exit:0", 2)] {
        project.write(&file);
        project.fails(&format!("{DEPLOY} --detach --prune --yes --timeout 1s shop"), &expected).await;
    }
    assert!(project.run(&format!("{DEPLOY} --plan shop"), 2).await.stdout.contains("wait for job shop_migrate"));
    assert_eq!(project.services("shop").await, format!("replicated job:{SLOW_JOB}, replicated:web:1"));

    project.run("service rm shop_migrate", 0).await;
    project.run(&format!("{DEPLOY} --detach shop"), 0).await;
    project.write(&with_migration("exit:0", 3));
    project.run(&format!("{DEPLOY} shop"), 0).await;
    let tasks = project.swarm.stdout("service ps --format {{.CurrentState}} shop_migrate").await;
    assert_eq!(tasks.matches("Complete").count(), 2, "{tasks}");
}

#[tokio::test]
async fn rollback_and_stack_deploy_do_not_wait_for_a_job() {
    let project = Project::start("127.67.121.3").await;
    project.write(&with_migration("exit:0", 1));
    project.run(&format!("{DEPLOY} shop"), 0).await;
    for (release, command) in [(2, DEPLOY.to_owned()), (3, format!("stack {DEPLOY}"))] {
        project.write(&with_migration(SLOW_JOB, release));
        project.run(&format!("{command} --detach --timeout 1m shop"), 0).await;
    }
    project.run("rollback --detach --to 1 --timeout 1m shop", 0).await;
}

#[tokio::test]
async fn job_that_is_scheduled_or_cannot_succeed_does_not_hold_up_the_next_deployment() {
    let project = Project::start("127.67.121.7").await;
    let file = |release: u8| {
        let job = |image: &str, mut deploy: Value| {
            deploy["mode"] = json!("replicated-job");
            json!({"image": image, "environment": {"RELEASE": release}, "deploy": deploy})
        };
        json!({"services": {
            "crashing": job("exit:3", json!({"restart_policy": {"condition": "on-failure"}})),
            "unplaced": job(SLOW_JOB, json!({"placement": {"constraints": ["node.labels.absent==true"]}})),
            "scheduled": job(SLOW_JOB, json!({"labels": {"swarmlite.cron.schedule": "@yearly"}})),
        }})
    };
    for release in 1..=2 {
        project.write(&file(release));
        project.run(&format!("{DEPLOY} --detach --timeout 1m shop"), 0).await;
    }
}

#[tokio::test]
async fn unset_variable_takes_nothing_away() {
    let project = Project::start("127.67.121.4").await;
    let mut file = json!({"services": {"web": service("web:1")}});
    file["services"]["web"]["ports"] = json!(["8443:80"]);
    file["services"]["web"]["environment"] = json!({"LEVEL": "${LEVEL:-info}"});
    file["services"]["web"]["deploy"]["labels"] = json!({"swarmlite.route": "live.test=80"});
    project.write(&file);
    let deploy = format!("{DEPLOY} --detach shop");
    project.run(&format!("LEVEL=debug {deploy}"), 0).await;

    // A deployment that changes nothing records its variables too.
    file["services"]["web"]["ports"] = json!(["${WEB_PORT:-8080}:80"]);
    file["services"]["web"]["deploy"]["labels"] = json!({"swarmlite.route": "${DOMAIN:-dev.test}=80"});
    project.write(&file);
    let repeated = project.run(&format!("LEVEL=debug WEB_PORT=8443 DOMAIN=live.test {deploy}"), 0).await;
    assert!(repeated.stdout.contains("Nothing changed") && repeated.stdout.contains("Version 1 "), "{repeated:?}");
    project.fails(&format!("WEB_PORT=8443 {deploy} --plan"), &["route live.test", "variable DOMAIN"]).await;
    project.fails(&format!("DOMAIN=live.test {deploy}"), &["port 8443/tcp", "variable WEB_PORT"]).await;
    project.run(&format!("WEB_PORT=8443 DOMAIN=new.test {deploy}"), 0).await;
    project.run(&format!("{deploy} --yes"), 0).await;

    // A rollback restores the variables of its version.
    project.run("rollback --detach --to 1 shop", 0).await;
    project.fails(&deploy, &["variable DOMAIN", "variable WEB_PORT"]).await;
    project.run(&format!("stack {DEPLOY} shop"), 0).await;
}

#[tokio::test]
async fn variable_that_had_a_value_is_empty_only_if_the_user_names_it() {
    let project = Project::start("127.67.121.31").await;
    let mut file = json!({"services": {"cache": service("cache:1")}});
    file["services"]["cache"]["command"] = json!(["--requirepass", "${PASSWORD:-}"]);
    project.write(&file);
    let deploy = format!("{DEPLOY} --detach shop");
    project.run(&format!("PASSWORD=horse {deploy}"), 0).await;
    for line in [format!("{deploy} --yes"), format!("PASSWORD= {deploy} --plan"), format!("stack {DEPLOY} shop")] {
        project.fails(&line, &["--allow-empty PASSWORD"]).await;
    }
    project.run(&format!("{deploy} --allow-empty PASSWORD"), 0).await;
    project.run(&deploy, 0).await;
}

#[tokio::test]
#[allow(clippy::disallowed_methods)] // The file is the user's input, not state of a node.
async fn deployment_that_names_no_files_leaves_none_out() {
    let project = Project::start("127.67.121.32").await;
    project.write(&json!({"services": {"web": service("web:1")}}));
    std::fs::write(project.directory.path().join("login.yaml"), "services: {web: {environment: [LOGIN=1]}}").unwrap();
    let deploy = format!("{DEPLOY} --detach shop");
    project.run(&format!("{deploy} -c compose.yaml -c login.yaml"), 0).await;
    let remedies = ["-c compose.yaml -c login.yaml", "COMPOSE_FILE=compose.yaml:login.yaml"];
    project.fails(&format!("{deploy} --yes"), &remedies).await;
    project.run(&format!("{} {deploy}", remedies[1]), 0).await;
    project.run(&format!("{deploy} -c ./compose.yaml"), 0).await;
    project.run(&deploy, 0).await;
}

#[tokio::test]
async fn unset_variable_does_not_take_the_data_of_a_service() {
    let project = Project::start("127.67.121.9").await;
    let mut file = json!({"services": {"db": service("db:1")}});
    file["volumes"] = json!({"live": {}, "test": {}, "logs": {"name": "${LOGS:-test_logs}"}});
    file["services"]["db"]["environment"] = json!({"LEVEL": "${LEVEL:-info}"});
    file["services"]["db"]["volumes"] = json!([
        "${ROWS:-test}:/rows:rw",
        "logs:/logs",
        {"type": "volume", "source": "$WAL", "target": "/wal"},
        "${ROOT}/shop:/files",
    ]);
    project.write(&file);
    let deploy = format!("{DEPLOY} shop");
    let all = format!("ROWS=live LOGS=live_logs WAL=live ROOT=/srv {deploy}");
    project.run(&format!("LEVEL=debug {all}"), 0).await;
    for (variable, data) in [
        ("ROWS=live", "shop_live at /rows"),
        ("LOGS=live_logs", "live_logs at /logs"),
        ("WAL=live", "shop_live at /wal"),
        ("ROOT=/srv", "/srv/shop at /files"),
    ] {
        let line = format!("{} --yes --allow-empty WAL --allow-empty ROOT", all.replace(&format!("{variable} "), ""));
        project.fails(&line, &[data, "--release-data"]).await;
    }
    project.fails(&format!("WAL=live ROOT=/srv {deploy} --plan"), &["shop_live at /rows"]).await;
    project.run(&format!("{} --release-data live_logs", all.replace("live_logs", "new_logs")), 0).await;
}

#[tokio::test]
async fn terminal_gets_one_question_about_removals_and_secrets() {
    let project = Project::start("127.67.121.5").await;
    let mut file = json!({"services": {"web": service("web:1"), "old": service("old:1")}});
    file["services"]["web"]["ports"] = json!(["8080:80"]);
    file["services"]["web"]["secrets"] = json!(["key"]);
    file["secrets"] = json!({"key": {"environment": "KEY"}});
    project.write(&file);
    project.run(&format!("KEY=first {DEPLOY} shop"), 0).await;
    file["services"].as_object_mut().unwrap().remove("old");
    file["services"]["web"]["ports"] = json!([]);
    project.write(&file);
    for (answer, code, services) in [("n\n", 1, 2), ("y\n", 0, 1)] {
        let run = project.in_terminal(&format!("KEY=second \"$CLI\" {DEPLOY} --prune shop"), answer).await;
        assert_eq!((run.code, run.stdout.matches("[y/N]").count()), (Some(code), 1), "{run:?}");
        for line in ["remove service shop_old", "published port 8080/tcp", "the value of secret shop_key"] {
            assert!(run.stdout.contains(line), "{run:?}");
        }
        assert_eq!(project.services("shop").await.split(", ").count(), services);
    }
    let unattended = [("", "--yes"), ("", "--quiet"), ("", "--detach"), ("", "--format json"), ("CI=1", "")];
    for (key, (variable, flag)) in unattended.into_iter().enumerate() {
        let run = project.in_terminal(&format!("{variable} KEY={key} \"$CLI\" {DEPLOY} {flag} shop"), "").await;
        assert!(run.code == Some(0) && !run.stdout.contains("[y/N]"), "{variable}{flag}: {run:?}");
    }
}

#[tokio::test]
async fn deployment_waits_for_a_setup_service_that_has_finished_before() {
    let project = Project::start("127.67.121.8").await;
    let file = |image: &str| json!({"services": {"migrate": {"image": image, "restart": "no"}}});
    project.write(&file("exit:0"));
    project.run(&format!("{DEPLOY} shop"), 0).await;
    project.write(&file(SLOW_JOB));
    project.fails(&format!("{DEPLOY} --timeout 3s shop"), &["did not converge"]).await;
    project.write(&file("exit:00"));
    project.fails(&format!("{DEPLOY} --timeout 1s shop"), &["job shop_migrate is still running"]).await;
}

#[tokio::test]
async fn service_becomes_a_job_and_a_service_again() {
    let project = Project::start("127.67.121.6").await;
    project.write(&json!({"services": {"web": service("web:1"), "migrate": service("app:1")}}));
    project.run(&format!("{DEPLOY} shop"), 0).await;
    project.write(&with_migration("exit:0", 2));
    project.fails(&format!("stack {DEPLOY} shop"), &["mode change is not allowed"]).await;
    project.run(&format!("{DEPLOY} --plan shop"), 2).await;
    project.run(&format!("{DEPLOY} shop"), 0).await;
    assert_eq!(project.services("shop").await, "replicated job:exit:0, replicated:web:2");
    project.run("rollback shop", 0).await;
    assert_eq!(project.services("shop").await, "replicated:app:1, replicated:web:1");
}
