//! Tests `-H ssh://` and contexts against a real `sshd`.

use super::{SHORT_MONITOR, check_contains};
use rustix::process::Signal;
use serde_json::json;
use std::fs::{self, File};
use std::process::{Command, Stdio};
use std::time::Duration;
use swarmlite_tests::network::NetworkKind;
use swarmlite_tests::programs::{self, BackgroundProcess};
use swarmlite_tests::ssh::SshServer;
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, image, wait};

/// The SHA-256 of `prod`, which Docker uses as the directory name for the context `prod`.
const PROD_HASH: &str = "6754af9632a2745e85c293e5aac0863370d9bd3330b9938c00cadfd215227d77";

/// Runs `swarmlite` or `docker`, checks its exit code, and returns its standard output followed by its standard error.
fn run(server: &SshServer, line: &str, code: i32) -> Outcome<String> {
    run_with_input(server, line, Stdio::null(), code)
}

fn run_with_input(server: &SshServer, line: &str, input: Stdio, code: i32) -> Outcome<String> {
    let output = server.command(&format!("timeout 60 {line}")).stdin(input).output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    if output.status.code() == Some(code) { Ok(text) } else { Err(format!("`{line}`: {}\n{text}", output.status)) }
}

/// Starts a command that keeps running, and waits until it prints `expected`.
async fn start(server: &SshServer, name: &str, line: &str, expected: &str) -> Outcome<BackgroundProcess> {
    let process = BackgroundProcess::start(name, server.home(), &mut server.command(line))?;
    wait::until_sync(line, Duration::from_secs(30), || check_contains(&process.log_tail(), expected)).await?;
    Ok(process)
}

fn logins(server: &SshServer) -> usize {
    fs::read_to_string(server.home().join("sshd.log")).unwrap().matches("Accepted publickey").count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and sshd"]
async fn commands_work_over_ssh() -> Outcome<()> {
    let network = NetworkKind::Loopback;
    let options = ClusterOptions { managers: 1, workers: 1, network, ..ClusterOptions::default() };
    Cluster::start(options).await?.run_scenario(async |cluster| scenario(cluster).await).await
}

async fn scenario(cluster: &Cluster) -> Outcome<()> {
    let server = SshServer::start().await?;
    let url = |host: &str, node: usize| format!("ssh://{host}{}", cluster.nodes[node].socket().display());
    let good = url("good", 0);

    // Requesting events makes a new manager start recording them.
    run(&server, &format!("swarmlite -H {good} events --since 1 --until 1"), 0)?;
    let before = logins(&server);
    let update = format!("swarmlite -H {good} node update --label-add zone=east {}", cluster.nodes[0].id);
    run(&server, &update, 0)?;
    assert_eq!(logins(&server), before + 1, "a command with several requests logs in once");
    let events = run(&server, &format!("swarmlite -H {good} events --since 1 --until 0s"), 0)?;
    check_contains(&events, ", by.user=root")?;
    check_streams(&server, &format!("swarmlite -H {good}")).await?;

    for (host, expected) in [
        (url("down", 0), "the connection failed"),
        (url("stranger", 0), "its host key is unknown"),
        (url("changed", 0), "its host key has changed"),
        (url("refused", 0), "the login was refused"),
        (format!("{good}.absent"), "daemon is not running"),
    ] {
        check_contains(&run(&server, &format!("swarmlite -H {host} node ls"), 1)?, expected)?;
    }
    check_contains(&run(&server, &format!("swarmlite -H {good} restore file"), 1)?, "acts only on this machine")?;

    // Swarmlite reads a context that Docker created.
    run(&server, &format!("docker context create prod --docker host={good}"), 0)?;
    check_contains(&run(&server, "swarmlite --context prod node ls", 0)?, "Leader")?;

    let write_context = |managers: &[&String], swarm_id: &str| {
        let endpoints = json!({"docker": {"Host": managers[0], "SkipTLSVerify": false}});
        let metadata = json!({"SwarmliteManagers": managers, "SwarmliteSwarmID": swarm_id});
        let context = json!({"Name": "prod", "Metadata": metadata, "Endpoints": endpoints});
        let path = server.home().join(format!(".docker/contexts/meta/{PROD_HASH}/meta.json"));
        fs::write(path, context.to_string()).unwrap();
    };
    let swarm_id = run(&server, "swarmlite --context prod info --format {{.Swarm.Cluster.ID}}", 0)?;
    write_context(&[&good], "other");
    check_contains(&run(&server, "swarmlite --context prod node ls", 1)?, "manages a different swarm")?;
    write_context(&[&good, &url("down", 0)], swarm_id.trim());
    check_contains(&run(&server, "docker --context prod node ls", 0)?, "Leader")?;
    write_context(&[&url("down", 0), &url("good", 1), &good], swarm_id.trim());
    let listed = run(&server, "swarmlite --context prod node ls", 0)?;
    for expected in ["the connection failed", "not an active manager", "Leader"] {
        check_contains(&listed, expected)?;
    }
    check_contains(&run(&server, "swarmlite --context prod leave", 1)?, "acts on one node")?;

    // Promote the worker and then pause its process, so that the manager at `good` loses quorum. The CLI should skip
    // `good` at first, find the context's other address unreachable, and then fall back to `good`.
    let second = &cluster.nodes[1];
    run(&server, &format!("swarmlite -H {good} node promote {}", second.id), 0)?;
    wait::until_sync("both managers vote", Duration::from_secs(60), || {
        check_contains(&run(&server, &format!("swarmlite -H {good} node ls"), 0)?, "Reachable")
    })
    .await?;
    write_context(&[&good, &url("down", 0)], swarm_id.trim());
    second.signal(Signal::STOP)?;
    let skipped = wait::until_sync("the manager is skipped", Duration::from_secs(60), || {
        let output = run(&server, "swarmlite --context prod version", 0)?;
        check_contains(&output, "no contact with a leader")?;
        check_contains(&output, "Trying good.")
    });
    let skipped = skipped.await;
    second.signal(Signal::CONT)?;
    skipped
}

/// Checks the commands whose connections stay open. `cli` is the command line up to the subcommand.
async fn check_streams(server: &SshServer, cli: &str) -> Outcome<()> {
    let options = format!("--no-resolve-image {SHORT_MONITOR} --constraint node.role==manager");
    run(server, &format!("{cli} service create {options} --name web {}", image::WEB_1), 0)?;

    // The input is larger than a stream's flow-control window of 2 MiB. `cat` exits only at EOF, so this also checks
    // that EOF is forwarded.
    let (input, path) = ("through and back\n".repeat(200_000), server.home().join("input"));
    fs::write(&path, &input).unwrap();
    let exec = format!("{cli} service exec -i web /web cat");
    let output = run_with_input(server, &exec, File::open(path).unwrap().into(), 0)?;
    assert!(output == input, "{} of {} bytes came back", output.len(), input.len());

    drop(start(server, "logs", &format!("{cli} service logs -f web"), "web 1 listens on port 80").await?);

    let dashboard = start(server, "dashboard", &format!("{cli} dashboard"), "/#").await?;
    let printed = dashboard.log_tail();
    let (origin, link_token) = printed.split_whitespace().find_map(|word| word.split_once("/#")).unwrap();
    let request = |method: &str, path: &str, token: &str| {
        let mut curl = Command::new("curl");
        curl.args(["--fail", "--silent", "--show-error", "--noproxy", "*", "--max-time", "30", "--request", method]);
        programs::output(curl.args(["--oauth2-bearer", token, &format!("{origin}{path}")]))
    };
    let session = swarmlite_tests::http::json(&request("POST", "/enter", link_token)?);
    let services = request("GET", "/api/services", session["Word"].as_str().unwrap())?;
    check_contains(&String::from_utf8_lossy(&services), image::WEB_1)
}
