//! The two products under comparison: a real Docker Swarm and Swarmlite. Each product is a [`Side`]: a single-node
//! swarm on a dedicated Docker Engine. Both engines have the same version, labels and resources.

use crate::judge::MaskedOutput;
use crate::mask::mask;
use crate::script::{self, SUBSTITUTION_PREFIX, ScriptStep};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use swarmlite_tests::cli::CommandOutput;
use swarmlite_tests::network::{Network, NetworkKind};
use swarmlite_tests::private_engine::PrivateEngine;
use swarmlite_tests::{ApiClient, Cli, Node, Outcome, node, wait};
use tokio::time::Instant;

/// The control port of Docker's swarm mode.
const PORT: u16 = 2377;
/// The timeout for an `until` step, which polls a command for an expected output. On a host that also runs other tests,
/// a container can take seconds to start.
const UNTIL_TIMEOUT: Duration = Duration::from_secs(40);
/// Replaces [`UNTIL_TIMEOUT`] once a step has failed. It is short because the remaining steps will probably fail too.
const TIMEOUT_AFTER_FAILURE: Duration = Duration::from_secs(2);
/// The minimum and maximum delay between polls. Each poll starts a process, and many sections of the test script poll
/// concurrently. The delay therefore grows when polls are slow, to leave CPU time for the engines.
const POLL_DELAY_RANGE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(2));
/// The delay after a poll, as a multiple of the poll's duration.
const POLL_DELAY_FACTOR: u32 = 4;
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The newest API version that Debian's `docker.io` supports. Both sides must use the same version, because the version
/// determines which fields the CLI sends.
const API_VERSION: &str = "1.41";
/// The placeholder for the node's hostname in commands and output.
const HOST: &str = "HOST";
/// The label and resources of both engines, for testing constraints and reservations.
const ENGINE_ARGS: [&str; 6] =
    ["--label", "disk=ssd", "--node-generic-resource", "gpu=gpu-a", "--node-generic-resource", "gpu=gpu-b"];

/// Both products. Dropping this stops everything.
pub(crate) struct Sides {
    /// Docker Swarm.
    pub(crate) docker: Side,
    /// Swarmlite.
    pub(crate) lite: Side,
    // Drop order matters: the daemon runs in its engine's namespaces, which are attached to the network.
    _node: Node,
    _engines: [PrivateEngine; 2],
    _network: Network,
    _dir: tempfile::TempDir,
}

/// A client that runs `docker` commands against one product.
#[derive(Debug, Clone)]
pub(crate) struct Side {
    /// The server's name and version, which the comparison report shows.
    pub(crate) version: String,
    host: String,
    cli: Cli,
    hostname: String,
    /// Values specific to this side, such as its hostname, and the placeholders that replace them in the output.
    known: Vec<(String, String)>,
}

// === impl Sides ===

impl Sides {
    pub(crate) async fn start() -> Outcome<Self> {
        if !rustix::process::geteuid().is_root() {
            return Err("running engines in separate namespaces requires root".into());
        }
        let dir = tempfile::Builder::new().prefix("cmp-").tempdir().map_err(|error| error.to_string())?;
        let network = Network::new(NetworkKind::Namespaces, 2)?;
        let engine =
            |host: usize| PrivateEngine::new(host, dir.path().join(format!("e{host}"))).with_args(&ENGINE_ARGS);
        let (mut one, mut other) = (engine(0), engine(1));
        // `up` also compiles the program for the test image. Start one engine at a time, so that the two compilations
        // do not overlap.
        one.up(&network).await?;
        other.up(&network).await?;
        let docker = docker_swarm(&one, &network.address(0)).await?;
        let (node, lite) = swarmlite(&other, &network.address(1), dir.path()).await?;
        Ok(Self { docker, lite, _node: node, _engines: [one, other], _network: network, _dir: dir })
    }
}

async fn docker_swarm(engine: &PrivateEngine, address: &str) -> Outcome<Side> {
    let api = engine.api();
    let remote = format!("{address}:{PORT}");
    api.post("/swarm/init", &json!({ "ListenAddr": remote, "AdvertiseAddr": remote })).await?;
    Side::new(&api, engine.address(), address).await
}

async fn swarmlite(engine: &PrivateEngine, address: &str, dir: &Path) -> Outcome<(Node, Side)> {
    // Run the daemon in the engine's namespaces, so that containers can mount the secret files that the daemon writes.
    let mut command = Command::new("nsenter");
    command.args(["-t", &engine.dockerd_pid()?.to_string(), "-m", "-u", "-i", "-n", "-p", "--"]).arg(node::binary());
    let mut node = Node::new(0, true, address.to_string(), dir.join("lite"))?;
    node.start(command, &["--engine".into(), "docker".into(), "--docker-host".into(), engine.address()])?;
    node.wait_responsive().await?;
    node.init().await?;
    let side = Side::new(&node.api(), node.host(), address).await?;
    Ok((node, side))
}

// === impl Side ===

impl Side {
    async fn new(api: &ApiClient, host: String, address: &str) -> Outcome<Self> {
        let node = wait::until("its node is ready", START_TIMEOUT, || async {
            let nodes = api.get("/nodes").await?;
            let ready = nodes.as_array().into_iter().flatten().find(|node| node["Status"]["State"] == "ready");
            ready.cloned().ok_or_else(|| nodes.to_string())
        })
        .await?;
        let hostname = node["Description"]["Hostname"].as_str().unwrap_or_default().to_string();
        let tls = &node["Description"]["TLSInfo"];
        let mut known = vec![(hostname.clone(), HOST.into()), (address.to_string(), "ADDRESS".into())];
        for (key, placeholder) in [("TrustRoot", "ROOT"), ("CertIssuerPublicKey", "KEY")] {
            let text = tls[key].as_str().unwrap_or_default().trim();
            known.extend([text.to_string(), text.replace('\n', "\\n")].map(|text| (text, placeholder.to_string())));
        }
        let version = version(&api.get("/version").await?);
        let cli = Cli::docker().with_env("DOCKER_API_VERSION", API_VERSION);
        Ok(Self { version, host, cli, hostname, known })
    }

    /// Runs one section of the test script, and returns the output of each step. An `until` step only waits for a
    /// condition, so its output is `None`.
    pub(crate) async fn run_steps(&self, steps: &[ScriptStep]) -> Vec<Outcome<Option<MaskedOutput>>> {
        let mut limit = UNTIL_TIMEOUT;
        let mut output = Vec::new();
        for step in steps {
            let outcome = self.run(step, limit).await;
            if outcome.is_err() {
                limit = TIMEOUT_AFTER_FAILURE;
            }
            output.push(outcome);
        }
        output
    }

    async fn run(&self, step: &ScriptStep, limit: Duration) -> Outcome<Option<MaskedOutput>> {
        let Some(expected) = &step.until else { return self.run_once(step).await.map(Some) };
        let expected = expected.replace('|', "\n");
        let deadline = Instant::now() + limit;
        loop {
            let started = Instant::now();
            let output = self.run_once(step).await?;
            let printed = if output.code == 0 { output.stdout } else { output.stderr };
            if expected.split(" or ").any(|expected| crate::judge::matches(expected, &printed)) {
                return Ok(None);
            }
            if Instant::now() >= deadline {
                let line = &step.line;
                return Err(format!("{line}: timed out after {} s; the last output was `{printed}`", limit.as_secs()));
            }
            tokio::time::sleep((started.elapsed() * POLL_DELAY_FACTOR).clamp(POLL_DELAY_RANGE.0, POLL_DELAY_RANGE.1))
                .await;
        }
    }

    async fn raw(&self, words: &[String], input: &str) -> Outcome<CommandOutput> {
        let word = |word: &String| if word == HOST { self.hostname.clone() } else { word.clone() };
        let words: Vec<String> = words.iter().map(word).collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        self.cli.run_at(&self.host, &words, input).await
    }

    async fn run_once(&self, step: &ScriptStep) -> Outcome<MaskedOutput> {
        let mut words = Vec::new();
        for word in &step.words {
            words.push(match word.strip_prefix(SUBSTITUTION_PREFIX) {
                Some(inner) => self.raw(&script::split_words(inner)?[1..], "").await?.stdout.trim().to_string(),
                None => word.clone(),
            });
        }
        let done = self.raw(&words, &step.input).await?;
        let masked = |text: &str| mask(text, &self.known);
        let mut stdout = masked(&done.stdout);
        if step.sorted {
            let mut lines: Vec<&str> = stdout.lines().collect();
            let head = usize::from(lines.first().is_some_and(|first| first.starts_with("ID  NAME")));
            lines[head..].sort_unstable();
            stdout = lines.join("\n");
        }
        Ok(MaskedOutput { code: done.code, stdout, stderr: masked(&done.stderr) })
    }
}

/// Returns a server's name and version.
fn version(response: &Value) -> String {
    let engine = response["Components"].as_array().into_iter().flatten().next();
    let field = |key: &str| engine.and_then(|engine| engine[key].as_str()).unwrap_or_default().to_string();
    format!("{} {}", field("Name"), field("Version"))
}
