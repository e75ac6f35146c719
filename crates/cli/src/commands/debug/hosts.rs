//! Collects the parts of a bundle that come from hosts: facts about the system, the daemon's settings and its log. This
//! needs no running daemon. The scripts change nothing, so they do not wait for the lock of `node upgrade`.

use super::{Content, Part, api};
use crate::client::Host;
use crate::context::Context;
use docker_api::Node;
use futures::StreamExt as _;
use provision::ssh::{Destination, Session};
use provision::{SSH_LABEL, parallel_logins};
use serde::Deserialize as _;
use serde_json::Value;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::Instant;

/// The maximum number of other nodes to log in to.
const MAX_NODES: usize = 20;
/// The time after which no further login starts.
const LOGIN_PERIOD: Duration = Duration::from_secs(180);
/// The timeout for one script.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of bytes that are kept from the end of a script's output.
const MAX_OUTPUT_BYTES: usize = 1 << 20;

/// Runs its arguments as root if that needs no password, and otherwise as the user.
const PREFER_ROOT: &str =
    r#"if [ "$(id -u)" != 0 ] && sudo -n true 2>/dev/null; then exec sudo -n -- "$@"; fi; exec "$@""#;
/// The environment and the command lines of the units are left out, because they can hold credentials.
const FACTS: &str = "uname -a; grep '^PRETTY_NAME=' /etc/os-release | cut -d = -f 2; date -u; uptime; \
    swarmlite --version; df -Pk /var/lib/swarmlite /var/lib/docker; \
    systemctl show --property Id,ActiveState,SubState,Result,NRestarts,ActiveEnterTimestamp,DropInPaths \
    swarmlite.service swarmlite.socket swarmlite-network.service docker.service";
const SETTINGS: &str = r#"cat -- "${SWARMLITE_CONFIG:-/etc/swarmlite/daemon.toml}""#;
/// The units are named, because a pattern would also match the user's own units, whose output can hold anything.
const LOG: &str = "journalctl --unit swarmlite.service --unit swarmlite.socket --unit swarmlite-network.service \
    --unit swarmlite-shutdown.service --lines 5000 --output short-iso --no-pager --quiet";

/// Collects from the host of the selected daemon. With `visits_others`, also collects from the nodes in `from_api` that
/// have an SSH destination.
pub(super) async fn collect(ctx: &Context, from_api: &[Part], visits_others: bool) -> Vec<Part> {
    let (host, mut parts) = (ctx.client.host(), Vec::new());
    let mut destinations: Vec<Destination> = Vec::new();
    match &host {
        Host::Unix(_) | Host::Tcp(_) => parts.extend(read_host("hosts/local", None).await),
        Host::Ssh(destination) => destinations.push((**destination).clone()),
        Host::Tls { .. } => {}
    }
    let is_tls = matches!(host, Host::Tls { .. });
    let own_id = response(from_api, api::INFO).and_then(|info| info["Swarm"]["NodeID"].as_str());
    let nodes = response(from_api, api::NODES).and_then(|nodes| Vec::<Node>::deserialize(nodes).ok());
    let lacks_nodes = visits_others && nodes.is_none();
    let mut nodes = nodes.filter(|_| visits_others).unwrap_or_default();
    nodes.retain(|node| is_tls || Some(node.id.as_str()) != own_id);
    // The limits should spare the managers and the nodes that have a problem.
    nodes.sort_by_key(|node| (node.manager_status.is_none(), node.status.state == "ready"));

    let (limit, mut skipped) = (destinations.len() + MAX_NODES, Vec::new());
    for node in &nodes {
        match node.spec.labels.get(SSH_LABEL).and_then(|label| label.parse::<Destination>().ok()) {
            Some(destination) if destinations.contains(&destination) => {}
            Some(destination) if destinations.len() < limit => destinations.push(destination),
            _ => skipped.push(node.description.hostname.as_str()),
        }
    }
    let advice = "To collect from a host, run `swarmlite -H ssh://HOST debug bundle --no-ssh`";
    if !skipped.is_empty() {
        let reason = format!(
            "these nodes have no valid label {SSH_LABEL}, or exceed the limit of {MAX_NODES}: {}. {advice}",
            skipped.join(", ")
        );
        parts.push(Part::new("hosts/others", Err(reason)));
    } else if is_tls && destinations.is_empty() {
        parts.push(Part::new("hosts", Err(format!("the API does not serve the daemon's log and settings. {advice}"))));
    } else if lacks_nodes {
        parts.push(Part::new("hosts/others", Err(format!("the list of nodes is unavailable. {advice}"))));
    }

    let deadline = Instant::now() + LOGIN_PERIOD;
    let visits = destinations.iter().map(|destination| visit(destination, deadline));
    let visited: Vec<Vec<Part>> = futures::stream::iter(visits).buffered(parallel_logins()).collect().await;
    parts.extend(visited.into_iter().flatten());
    parts
}

fn response<'a>(parts: &'a [Part], name: &str) -> Option<&'a Value> {
    match &parts.iter().find(|part| part.name == name)?.content {
        Ok(Content::Json(value, _)) => Some(value),
        _ => None,
    }
}

async fn visit(destination: &Destination, deadline: Instant) -> Vec<Part> {
    let directory = format!("hosts/ssh-{}", destination.to_string().replace([':', '[', ']'], "_"));
    if Instant::now() > deadline {
        return vec![Part::new(directory, Err(format!("the other hosts took longer than {LOGIN_PERIOD:?}")))];
    }
    match Session::connect(destination, |text| eprintln!("{text}")).await {
        Ok(session) => read_host(&directory, Some(&session)).await,
        Err(error) => vec![Part::new(directory, Err(error.to_string()))],
    }
}

/// Collects from the host of `session`, or from this machine.
async fn read_host(directory: &str, session: Option<&Session>) -> Vec<Part> {
    let facts = run(session, FACTS).await;
    let settings = run(session, SETTINGS).await;
    let log = run(session, LOG).await.map_err(|reason| {
        format!("{reason}. The log requires a daemon under systemd, and root or the group systemd-journal")
    });
    vec![
        Part::new(format!("{directory}/system.txt"), facts.map(Content::Facts)),
        Part::new(format!("{directory}/daemon.toml"), settings.map(Content::Settings)),
        Part::new(format!("{directory}/daemon.log"), log.map(Content::Log)),
    ]
}

/// Returns the end of a script's output. A script has failed if it prints nothing.
async fn run(session: Option<&Session>, script: &str) -> Result<String, String> {
    let script = format!("export LC_ALL=C; ({script}) | tail -c {MAX_OUTPUT_BYTES}");
    let (stdout, stderr) = match session {
        Some(session) => {
            let words = ["sh", "-c", PREFER_ROOT, "sh", "sh", "-c", script.as_str()];
            let output = session.run(&words, b"", SCRIPT_TIMEOUT).await.map_err(|error| error.to_string())?;
            (output.stdout, output.stderr)
        }
        None => {
            let mut shell = Command::new("sh");
            shell.args(["-c", script.as_str()]).stdin(Stdio::null()).kill_on_drop(true);
            let output = tokio::time::timeout(SCRIPT_TIMEOUT, shell.output())
                .await
                .map_err(|_| format!("the command did not finish within {SCRIPT_TIMEOUT:?}"))?
                .map_err(|error| format!("failed to start sh: {error}"))?;
            (String::from_utf8_lossy(&output.stdout).into_owned(), String::from_utf8_lossy(&output.stderr).into_owned())
        }
    };
    if stdout.trim().is_empty() {
        return Err(stderr.trim().lines().last().unwrap_or("it is empty").trim_end_matches('.').to_owned());
    }
    if stdout.len() < MAX_OUTPUT_BYTES {
        return Ok(stdout);
    }
    // A credential could not be recognized in a line that has lost its beginning.
    Ok(stdout.split_once('\n').map_or("", |(_, rest)| rest).to_owned())
}
