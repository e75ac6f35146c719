//! Runs the commands of the README's failover and of the getting-started pages, and checks their output.

mod page;

use super::TIMEOUT;
use super::shop::{self, COMMAND_TIMEOUT, Developer};
use page::Step;
use std::path::Path;
use std::process::{Command, Stdio};
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::network::{Network, NetworkKind};
use swarmlite_tests::node::binary;
use swarmlite_tests::ssh::SshServer;
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, panics, programs, wait};

/// The commands that cannot run in a test, as (command prefix, reason) pairs. Every other command is run.
const EXCEPTIONS: [(&str, &str); 3] = [
    ("swarmlite node add ", "needs machines with systemd; the package test runs it"),
    ("cargo install ", "makes a release build from crates.io; the binary under test is used instead"),
    ("sh v0.6.0/install.sh", "needs a release directory; the installer's tests run it"),
];
/// Fragments of warnings that appear only because the test's hosts cannot reach a registry. An output line that
/// contains a fragment is ignored, unless the documented output also contains that fragment.
const OFFLINE_WARNINGS: [&str; 4] = [
    "could not be accessed on a registry",
    "its digest. Each node will access",
    "possibly leading to different nodes",
    "versions of the image.",
];
/// The getting-started pages in reading order. Each continues where the previous one ends.
const PAGES: [&str; 3] = ["install.md", "concepts.md", "tutorial.md"];

fn read(path: &str) -> Outcome<String> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    std::fs::read_to_string(&path).map_err(|error| format!("failed to read {}: {error}", path.display()))
}

fn readme_failover() -> Outcome<Vec<Step>> {
    let readme = read("README.md")?;
    let section = readme.split("\n## ").find(|section| section.starts_with("A failed server\n"));
    page::steps(section.ok_or("the README has no section on a failed server")?)
}

fn getting_started() -> Outcome<Vec<Step>> {
    let pages: Outcome<Vec<String>> = PAGES.iter().map(|name| read(&format!("docs/getting-started/{name}"))).collect();
    page::steps(&pages?.join("\n"))
}

#[test]
fn every_page_is_tested_and_every_exception_is_used() -> Outcome<()> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/getting-started");
    assert_eq!(std::fs::read_dir(directory).unwrap().count(), PAGES.len(), "add the new page to PAGES");
    let steps: Vec<Step> = readme_failover()?.into_iter().chain(getting_started()?).collect();
    for (start, _) in EXCEPTIONS {
        let matches = |step: &Step| matches!(step, Step::Run { command, .. } if command.starts_with(start));
        assert!(steps.iter().any(matches), "no page has the command `{start}`");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn readme_failover_works_as_written() -> Outcome<()> {
    // A network namespace keeps the cluster's loopback addresses apart from those of other tests.
    let network = Network::new(NetworkKind::Namespaces, 1)?;
    let shell = |_: &str| -> Outcome<Command> { Ok(network.command(0, Path::new("sh"))) };
    let mut reader = Reader::new(&shell)?;
    let dev_dir = reader.dir.path().join("dev").display().to_string();
    reader.replacements.push(("/tmp/swarmlite-dev".into(), dev_dir.clone()));
    let outcome = reader.follow(readme_failover()?).await;
    if outcome.is_err() {
        // Stop the cluster here, because the section failed before its own `dev down` command.
        let _ = reader.run("", &format!("swarmlite dev --dir {dev_dir} down")).await;
    }
    outcome
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker and sshd"]
async fn getting_started_works_as_written() -> Outcome<()> {
    let (layers, pebble) = (swarmlite_tests::shop::base_layers()?, programs::from_debian("pebble")?);
    let options = ClusterOptions { managers: 3, workers: 0, private_engines: true, ..ClusterOptions::default() };
    let cluster = Cluster::start_daemons(options).await?;
    cluster.run_scenario(async |cluster| follow_getting_started(cluster, &layers, &pebble).await).await
}

async fn follow_getting_started(cluster: &Cluster, layers: &Path, pebble: &Path) -> Outcome<()> {
    let acme_dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    let (_acme_server, acme_flags) = shop::start_acme_server(cluster, acme_dir.path(), pebble).await?;
    let ssh = SshServer::start_on(cluster.network(), 0).await?;
    let developer = Developer::start(cluster, ssh, &acme_dir.path().join("root.pem")).await?;
    shop::import_base_images(cluster, &developer, layers).await?;

    let shell = |host: &str| -> Outcome<Command> {
        let index = cluster.nodes.iter().position(|node| node.name() == host);
        cluster.private_engines[index.ok_or_else(|| format!("unknown host {host}"))?].command(Path::new("sh"))
    };
    let mut reader = Reader::new(&shell)?;
    reader.developer = Some(&developer);
    // This stands in for the context that `node add` saves.
    reader.variables = format!("export SWARMLITE_HOST=ssh://good{}\n", cluster.nodes[0].socket().display());
    for node in &cluster.nodes {
        // Each host has its own /run, so the commands can use the default socket.
        reader.check(&node.name(), &format!("ln -s {} /run/swarmlite.sock", node.socket().display()), "").await?;
    }
    reader.replacements = vec![
        ("10.0.0.1".into(), cluster.nodes[0].address.clone()),
        // The developer's commands already run in a copy of the example.
        ("cd examples/shop".into(), "export COMPOSE_PROJECT_NAME=shop".into()),
        ("--acme-server letsencrypt".into(), acme_flags),
        ("curl -sS https://".into(), format!("{} https://", developer.curl)),
    ];
    reader.follow(getting_started()?).await
}

/// A simulated reader of the documentation, which runs the commands of a page and checks their output.
struct Reader<'a> {
    /// Returns a command that starts `sh` on the host with the given name.
    shell: &'a dyn Fn(&str) -> Outcome<Command>,
    /// The reader's own computer. If present, it runs the commands whose prompt names no host.
    developer: Option<&'a Developer>,
    /// The working directory of the other commands. Its `bin` subdirectory holds a link to the binary under test.
    dir: tempfile::TempDir,
    /// The sample values in the page's commands and output, each with its real value.
    replacements: Vec<(String, String)>,
    /// The `export` and `unset` commands so far. They are replayed before each command whose prompt names no host,
    /// because every command runs in a new shell.
    variables: String,
}

// === impl Reader ===

impl<'a> Reader<'a> {
    fn new(shell: &'a dyn Fn(&str) -> Outcome<Command>) -> Outcome<Self> {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let bin = dir.path().join("bin");
        std::fs::create_dir(&bin)
            .and_then(|()| std::os::unix::fs::symlink(binary().canonicalize()?, bin.join("swarmlite")))
            .map_err(|error| format!("failed to link the binary under test: {error}"))?;
        Ok(Self { shell, developer: None, dir, replacements: Vec::new(), variables: String::new() })
    }

    async fn follow(&mut self, steps: Vec<Step>) -> Outcome<()> {
        for step in steps {
            // Check before every step, because one of them removes the logs.
            panics::check_dev_cluster(&self.dir.path().join("dev"))?;
            match step {
                Step::Save { name, text } => {
                    std::fs::write(self.dir.path().join(name), text).map_err(|error| error.to_string())?;
                }
                Step::Run { host, command, output } => self.enter(&host, &command, &output.join("\n")).await?,
            }
        }
        Ok(())
    }

    async fn enter(&mut self, host: &str, command: &str, documented: &str) -> Outcome<()> {
        if let Some((_, reason)) = EXCEPTIONS.iter().find(|(start, _)| command.starts_with(*start)) {
            log_step(&format!("not run: `{command}` {reason}"));
            return Ok(());
        }
        log_step(command);
        let (command, expected) = (self.replace_samples(command), self.replace_samples(documented));
        // Retry listings, logs and HTTPS requests, because they show a state that the swarm reaches asynchronously.
        // Other commands get one attempt.
        let may_lag = command.split(' ').any(|word| ["ls", "ps", "services", "logs"].contains(&word))
            || (command.starts_with("curl ") && command.contains(" https://"));
        let printed = if may_lag {
            wait::until_command("the output matches the page", TIMEOUT, || self.check(host, &command, &expected))
                .await?
        } else {
            self.check(host, &command, &expected).await?
        };
        if command.starts_with("export ") || command.starts_with("unset ") {
            self.variables.push_str(&format!("{command}\n"));
        }
        // Use the printed join token in place of the page's sample token from now on, as a reader would.
        let token = |text: &str| text.split_whitespace().find(|word| word.starts_with("SWMTKN-")).map(String::from);
        self.replacements.extend(token(documented).zip(token(&printed)));
        Ok(())
    }

    fn replace_samples(&self, text: &str) -> String {
        self.replacements.iter().fold(text.to_string(), |text, (sample, real)| text.replace(sample.as_str(), real))
    }

    /// Runs a command, checks its exit code and its output, and returns the output.
    async fn check(&self, host: &str, command: &str, expected: &str) -> Outcome<String> {
        let (code, printed) = self.run(host, command).await?;
        // A dry run exits with 2 if there are changes to make. A comment marks the commands that must exit with 1.
        let expected_code = if command.contains(" --plan ") { 2 } else { i32::from(command.ends_with("# fails")) };
        if code != Some(expected_code) {
            return Err(format!("`{command}` exited with {code:?} instead of {expected_code}:\n{printed}"));
        }
        let is_warning =
            |line: &str| OFFLINE_WARNINGS.iter().any(|part| line.contains(*part) && !expected.contains(*part));
        let online: Vec<&str> = printed.lines().filter(|line| !is_warning(line)).collect();
        page::compare(expected, &online.join("\n")).map_err(|error| format!("`{command}`: {error}"))?;
        Ok(printed)
    }

    /// Returns a command's exit code, and its standard output and standard error combined.
    async fn run(&self, host: &str, command: &str) -> Outcome<(Option<i32>, String)> {
        let variables = if host.is_empty() { self.variables.as_str() } else { "" };
        let script = format!("exec 2>&1\n{variables}{command}");
        let mut shell = if let Some(developer) = self.developer.filter(|_| host.is_empty()) {
            developer.command(&script)
        } else {
            let dir = self.dir.path().display();
            let path = format!("{dir}/bin:{}", std::env::var("PATH").unwrap_or_default());
            let mut shell = tokio::process::Command::from((self.shell)(host)?);
            shell.arg("-c").arg(format!("cd {dir}\n{script}"));
            shell.env_clear().env("PATH", path).env("HOME", self.dir.path());
            shell
        };
        let output =
            tokio::time::timeout(COMMAND_TIMEOUT, shell.stdin(Stdio::null()).kill_on_drop(true).output()).await;
        let output = output
            .map_err(|_| format!("`{command}` took longer than {COMMAND_TIMEOUT:?}"))?
            .map_err(|error| format!("failed to run `{command}`: {error}"))?;
        Ok((output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned()))
    }
}
