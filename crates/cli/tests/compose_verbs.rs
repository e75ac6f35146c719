//! Tests of a Compose user's daily commands, with a real daemon and the embedded engine.
#![allow(clippy::disallowed_methods)] // The files are the user's input, not state of a node.

use crate::deploy::Project;
use crate::support::{finish, finish_with_input, interrupt_at_prompt};
use serde_json::{Value, json};
use tokio::process::Command;

const UP: &str = "up -d --resolve-image never";

fn shop(web: &str) -> Value {
    let deploy = json!({"update_config": {"monitor": "10ms"}});
    json!({"volumes": {"rows": {}}, "services": {
        "web": {"image": web, "environment": {"MODE": "${MODE:-plain}"}, "deploy": deploy},
        "db": {"image": "db:1", "volumes": ["rows:/rows"], "deploy": deploy},
        "migrate": {"image": "exit:0", "deploy": {"mode": "replicated-job"}},
    }})
}

/// Runs a shell command on a terminal of 60 columns, on which `swarmlite` is the CLI. Returns all of its output.
async fn on_terminal(project: &Project, line: &str, answer: &str) -> String {
    let cli = project.swarm.command("version");
    let line = line.replace("swarmlite", cli.as_std().get_program().to_str().unwrap());
    let mut command = Command::new("script");
    command.args(["--quiet", "--command", &format!("stty cols 60 rows 24; {line}"), "/dev/null"]);
    command.env_clear().envs(cli.as_std().get_envs().filter_map(|(name, value)| Some((name, value?))));
    command.env("TERM", "xterm").env("PATH", "/usr/bin:/bin").current_dir(&project.path).kill_on_drop(true);
    finish_with_input(command, answer.as_bytes()).await.stdout.replace('\r', "")
}

// Promise: cli-compose
#[tokio::test]
async fn daily_commands_act_on_the_project() {
    let project = Project::start("127.67.109.1").await;
    assert!(project.write(&shop("web:1")).run("ps", 0).await.stderr.contains("stack myshop is not deployed"));
    assert!(project.run("up wbe", 1).await.stderr.contains("db, migrate, web"));
    assert!(project.run(UP, 0).await.stdout.contains("Version 1 of stack myshop is deployed"));
    let names = async |line: &str| project.words(&format!("ps --format {{{{.Name}}}}{line}")).await;
    assert_eq!([names("").await, names(" web").await], ["myshop_db.1 myshop_web.1", "myshop_web.1"]);
    assert_eq!(
        [project.words("ps --services").await, project.words("ps -a --services").await],
        ["db web", "db migrate web"]
    );
    assert!(project.run("exec wbe sh", 1).await.stderr.contains("choose from db, migrate, web"));

    let ids = async || {
        let of = async |name: &str| project.words(&format!("ps --format {{{{.ID}}}} {name}")).await;
        [of("web").await, of("db").await, of("-a migrate").await]
    };
    let (first, containers) = (ids().await, project.words("ps -q").await);
    assert!(project.run("restart web", 0).await.stdout.ends_with("Restarted web\n"));
    let second = ids().await;
    assert!(first[0] != second[0] && first[1..] == second[1..], "{first:?} {second:?}");
    assert!(project.run("restart", 0).await.stdout.ends_with("Restarted db, web\n"));
    let third = ids().await;
    assert!(second[0] != third[0] && second[1] != third[1] && second[2] == third[2], "{second:?} {third:?}");
    assert_eq!(project.words("stack history --format {{.Summary}}").await, "first version");
    assert_eq!(project.words("ps -q").await, containers);
    assert!(project.run("rollback", 1).await.stderr.contains("no earlier good version"));
    assert!(project.run(UP, 0).await.stdout.contains("Nothing changed"));
    project.write(&shop("web:2")).run(UP, 0).await;
    for line in ["service scale -d web=2", "restart db", "rollback"] {
        project.run(line, 0).await;
    }
    assert_eq!(project.words("service inspect --format {{.Spec.TaskTemplate.ContainerSpec.Image}} web").await, "web:1");

    project.run("stop web", 0).await;
    project.run("restart web", 0).await;
    assert_eq!(project.words("ps --services --status running").await, "db web");
    project.run("stop", 0).await;
    assert_eq!(names("").await, "");
    project.run("start db", 0).await;
    assert_eq!(names("").await, "myshop_db.1");
    project.run(UP, 0).await;
    assert_eq!(names("").await, "myshop_db.1 myshop_web.1");

    project.run("stop", 0).await;
    let mut broken = shop("web:2");
    broken["services"]["migrate"] = json!({"image": "exit:1", "restart": "no", "deploy": {"mode": "replicated-job"}});
    project.deploy(&broken, 0).await;
    let failed = project.run("start", 1).await.stderr;
    assert!(failed.contains("the job is not retried\n") && failed.contains("\n  | exit:1: line 2\n"), "{failed}");

    for line in ["swarmlite down", "swarmlite down -v"] {
        assert!(on_terminal(&project, line, "n\n").await.contains("to only pause it"), "{line}");
    }
    project.run("down --volumes", 1).await;
    assert_eq!(interrupt_at_prompt(project.swarm.command("-p myshop down --volumes")).await, Some(130));
    project.run("down", 0).await;
    assert_eq!(
        [project.words("service ls --format {{.Name}}").await, project.words("volume ls -q").await],
        ["first", "myshop_rows"]
    );
}

// Promise: cli-compose
#[tokio::test]
async fn short_names_and_project_flags_select_only_the_project() {
    let project = Project::start("127.67.109.2").await;
    let mut file = shop("web:1");
    file["services"]["first"] = file["services"]["web"].clone();
    project.deploy(&file, 0).await;
    for (line, expected) in [
        ("service inspect --format {{.Spec.Name}} web first", "myshop_web first"),
        ("service ps --format {{.Name}} db", "myshop_db.1"),
        ("service scale -d web=2", "web scaled to 2"),
        ("volume inspect --format {{.Name}} rows", "myshop_rows"),
        ("stack services --format {{.Name}}", "myshop_db myshop_first myshop_migrate myshop_web"),
        ("complete-names -- logs -f", "db first migrate web"),
        ("complete-names -- volume rm", "myshop_rows"),
    ] {
        assert_eq!(project.words(line).await, expected, "{line}");
    }
    for line in [
        "service rm web",
        "volume rm -f rows",
        "stack rm",
        "-p other stack stop myshop",
        "-f none service inspect first",
    ] {
        project.run(line, 1).await;
    }

    std::fs::rename(project.path.join("compose.yaml"), project.path.join("other.yaml")).unwrap();
    std::fs::write(project.path.join("live.env"), "MODE=live").unwrap();
    assert!(project.run(&format!("{UP} -f other.yaml --env-file none"), 1).await.stderr.contains("none"));
    project.run(&format!("-f other.yaml {UP} -p live --env-file live.env"), 0).await;
    let mode = "-p live service inspect --format {{.Spec.TaskTemplate.ContainerSpec.Env}} web";
    assert!(finish(project.swarm.command(mode)).await.stdout.contains("MODE=live"));
}

// Promise: cli-compose
#[tokio::test]
async fn named_files_limit_a_command_to_their_services() {
    let project = Project::start("127.67.109.4").await;
    let extra = json!({"services": {
        "mon": {"image": "mon:1", "profiles": ["ops"], "deploy": {"update_config": {"monitor": "10ms"}}},
    }});
    std::fs::write(project.path.join("extra.yaml"), extra.to_string()).unwrap();
    project.deploy(&shop("web:1"), 0).await;
    project.write(&shop("web:2")).run("-f extra.yaml stop", 0).await;
    assert_eq!(project.words("ps --services").await, "db web");
    project.run(&format!("-f extra.yaml --profile ops {UP}"), 0).await;
    project.run("-f extra.yaml stop", 0).await;
    assert_eq!([project.words("ps --services mon").await, project.words("ps -a --services mon").await], ["", "mon"]);
    assert_eq!(project.words("ps --format {{.Name}}").await, "myshop_db.1 myshop_web.1");
    assert!(project.run("-f extra.yaml down -v -y", 1).await.stderr.contains("myshop_db, myshop_migrate, myshop_web;"));
    project.run("-p myshop -f none.yaml down", 1).await;
    std::fs::write(project.path.join("extra.env"), "COMPOSE_FILE=extra.yaml").unwrap();
    project.run("--env-file extra.env down", 1).await;
    std::fs::write(project.path.join("latin1.env"), b"COMPOSE_PROJECT_NAME=test\n# caf\xe9").unwrap();
    assert!(project.run("--env-file latin1.env down", 1).await.stderr.contains("latin1.env:2"));
    std::fs::rename(project.path.join("extra.env"), project.path.join(".env")).unwrap();
    project.run("down", 1).await;
    std::fs::write(project.path.join("unset.yaml"), r#"services: {web: {image: "${TAG:?}"}}"#).unwrap();
    assert_eq!(project.words("-f unset.yaml ps --format {{.Name}} web").await, "myshop_web.1");
    std::fs::remove_file(project.path.join(".env")).unwrap();
    assert_eq!(project.words("ps --format {{.Name}}").await, "myshop_db.1 myshop_web.1");

    project.run("-f compose.yaml -f extra.yaml down", 0).await;
    assert!(project.run("-f extra.yaml down -v -y", 0).await.stderr.contains("myshop_rows: the Compose files do not"));
    assert_eq!(project.words("volume ls -q").await, "myshop_rows");
    let mut protected = shop("web:2");
    protected["volumes"]["rows"] = json!({"external": true, "name": "myshop_rows"});
    assert!(project.write(&protected).run("down -v -y", 0).await.stderr.contains("myshop_rows: it is external"));
    assert_eq!(project.words("volume ls -q").await, "myshop_rows");
    project.write(&shop("web:2")).run("-f compose.yaml down -v -y", 0).await;
    assert_eq!(project.words("volume ls -q").await, "");
}

// Promise: cli-compose
#[tokio::test]
async fn start_and_up_start_what_the_selected_services_need() {
    let project = Project::start("127.67.109.6").await;
    let mut file = shop("web:1");
    file["services"]["web"]["depends_on"] = json!({"migrate": {"condition": "service_completed_successfully"}});
    file["services"]["migrate"]["depends_on"] = json!(["db"]);
    file["services"]["admin"] =
        json!({"image": "admin:1", "profiles": ["ops"], "deploy": file["services"]["db"]["deploy"]});
    project.write(&file).run(&format!("--profile ops {UP}"), 0).await;
    project.run("stop", 0).await;
    assert_eq!(project.words("start -q web").await, "myshop_db myshop_migrate myshop_web");
    assert_eq!(project.words("ps --services").await, "db web");

    project.run("stop", 0).await;
    project.run(UP, 0).await;
    assert_eq!(project.words("ps --services").await, "db web");

    project.run("stop", 0).await;
    file["services"]["seed"] = json!({"image": "exit:1", "restart": "no", "deploy": {"mode": "replicated-job"}});
    let failed = project.write(&file).run(&format!("{UP} --format json"), 1).await;
    let report: Value = serde_json::from_str(&failed.stdout).unwrap();
    assert_eq!(report["State"], "error");
    assert!(report["Error"].as_str().unwrap().contains("nothing was rolled back"), "{report}");
}

// Promise: cli-terminal
#[tokio::test]
async fn terminal_gets_short_changes_color_and_one_offer_of_https() {
    let project = Project::start("127.67.109.3").await;
    project.run("swarm update --route-nodes managers", 0).await;
    let routed = |image| {
        let mut file = shop(image);
        file["services"]["web"]["labels"] = json!({"swarmlite.route": "shop.example.org"});
        file
    };
    project.write(&routed("http:200"));
    let first = on_terminal(&project, &format!("swarmlite {UP}"), "n\n").await;
    assert!(
        first.contains("Serve shop.example.org over HTTPS") && first.contains("\nhttp://shop.example.org\n"),
        "{first}"
    );
    project.write(&routed("http:201"));
    let plan = on_terminal(&project, &format!("MODE=fast swarmlite {UP} --plan"), "").await;
    assert!(plan.contains("\nweb: image 200 → 201, variable MODE\n") && !plan.contains("com.docker"), "{plan}");
    assert!(project.run(&format!("{UP} --plan"), 2).await.stdout.contains("service myshop_web: label com.docker"));
    let second = on_terminal(&project, &format!("MODE=fast swarmlite {UP}"), "").await;
    assert!(second.contains("\nweb: image 200 → 201, variable MODE\n") && !second.contains("HTTPS"), "{second}");

    let back = on_terminal(&project, "swarmlite rollback", "").await;
    assert!(back.contains("Version 3 of stack myshop is deployed, and restores version 1"), "{back}");

    // A deployment does not wait until its old tasks have ended, but `stop` does.
    for line in ["stop web", "start web"] {
        project.run(line, 0).await;
    }
    let logs = on_terminal(&project, "NO_COLOR=1 swarmlite logs web", "").await;
    let is_marked = |text: &str| {
        logs.lines().filter(|line| line.contains(text)).map(|line| line.contains(" (ended) ")).collect::<Vec<_>>()
    };
    assert_eq!(is_marked("http:201: line 1"), [true], "{logs}");
    assert!(is_marked("http:200: line 1").contains(&false), "{logs}");
    assert!(!project.run("logs web", 0).await.stdout.contains("(ended)"));

    assert!(on_terminal(&project, "swarmlite status", "").await.contains("\x1b[32mhealthy"));
    let plain = on_terminal(&project, "NO_COLOR=1 swarmlite status", "").await;
    let table = Vec::from_iter(plain.split("\n\n").nth(1).unwrap().lines());
    assert!(table.iter().all(|line| line.len() <= 60) && table.len() > 3 && !plain.contains('\x1b'), "{plain}");
    assert!(!project.run("status", 0).await.stdout.contains('\x1b'));
}
