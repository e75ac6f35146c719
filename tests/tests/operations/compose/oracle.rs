//! Runs the same Git projects under `docker compose up` and `swarmlite deploy`, and compares what their containers
//! observe. Compose uses the engine of the host outside the swarm.

use super::differences::{self, LIST, matches};
use super::keys;
use super::steps::Steps;
use crate::support::{ensure, hosts};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::shop::source;
use swarmlite_tests::{Cluster, Outcome, laptop};

/// Selects projects by name, separated by commas. By default, all of them run.
const ENV_PROJECTS: &str = "SWARMLITE_TEST_PROJECTS";
/// `repeat` deploys the same commit again, `crash` kills the containers of [`CRASHING`], and `restart` cuts the power of
/// all hosts.
const PHASES: [&str; 5] = ["start", "repeat", "update", "crash", "restart"];
/// The projects that observe their files outside mounts and their host names.
const CRASHING: [&str; 2] = ["names", "process"];
/// How long the expected facts must stay the same. It exceeds the restart delay, so that an extra run is noticed.
const QUIET_PERIOD: Duration = Duration::from_secs(10);
/// How long other facts must stay the same before they count as the result.
const FAILURE_PERIOD: Duration = Duration::from_secs(45);
const SETTLE_TIMEOUT: Duration = Duration::from_secs(240);
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The values of each `PROJECT/SERVICE/FACT`, one for each replica.
type Facts = BTreeMap<String, Vec<String>>;

struct Comparison {
    steps: Steps,
    projects: Vec<String>,
    expected: Vec<String>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn containers_observe_the_same_as_under_compose() -> Outcome<()> {
    let (all, expected, busybox) = (all_projects()?, differences::expected()?, laptop::busybox()?);
    let selected = std::env::var(ENV_PROJECTS).map(|names| names.split(',').map(String::from).collect());
    let projects: Vec<String> = selected.unwrap_or_else(|_| all.clone());
    let scenario = async |cluster: &mut Cluster| {
        let steps = Steps::start(cluster, "oracle").await?;
        steps.run(cluster, &["import_images", &busybox.to_string_lossy()]).await?;
        let mut problems = Vec::from_iter(keys::check(cluster, &steps, &all).await.err());
        let (mut comparison, mut found) = (Comparison { steps, projects, expected }, Vec::new());
        for phase in PHASES {
            log_step(&format!("{phase} …"));
            let mut failures = comparison.enter(cluster, phase).await?;
            let lines = comparison.settle(cluster, phase).await?;
            failures.extend(comparison.unexpected(&lines).map(|line| format!("unexpected: {line}")));
            failures.iter().for_each(|failure| log_step(failure));
            problems.extend(failures);
            found.extend(lines);
        }
        let missing = comparison.missing("", &found);
        problems.extend(missing.map(|pattern| format!("tests/{LIST}: no longer occurs: {pattern}")));
        ensure(problems.is_empty(), problems.join("\n"))
    };
    Cluster::start(hosts(1, 1)).await?.run_scenario(scenario).await
}

fn all_projects() -> Outcome<Vec<String>> {
    let directories = std::fs::read_dir(source("compose/oracle/projects")).map_err(|error| error.to_string())?;
    let mut names: Vec<String> = directories.flatten().map(|dir| dir.file_name().to_string_lossy().into()).collect();
    names.sort();
    Ok(names)
}

/// Returns a line for each fact that differs, in the format of [`LIST`].
fn compare(phase: &str, compose: &Facts, swarm: &Facts) -> Vec<String> {
    let value = |facts: &Facts, name: &str| facts.get(name).map_or("(none)".into(), |values| values.join(" | "));
    let names: BTreeSet<&String> = compose.keys().chain(swarm.keys()).collect();
    let different = names.into_iter().filter(|name| compose.get(*name) != swarm.get(*name));
    different.map(|name| format!("{phase} {name}: {} => {}", value(compose, name), value(swarm, name))).collect()
}

// === impl Comparison ===

impl Comparison {
    /// Takes both sides to a phase. Returns the errors of `swarmlite deploy`, which do not end the test.
    async fn enter(&mut self, cluster: &mut Cluster, phase: &str) -> Outcome<Vec<String>> {
        if phase == "restart" {
            return self.restart(cluster).await.map(|()| Vec::new());
        }
        let (cluster, steps) = (&*cluster, &self.steps);
        let deployments = self.projects.iter().map(|project| async move {
            if phase == "crash" {
                for side in ["compose", "swarm"].into_iter().filter(|_| CRASHING.contains(&project.as_str())) {
                    steps.run(cluster, &["crash", side, project]).await?;
                }
                return Ok(None);
            }
            if phase != "repeat" {
                steps.run(cluster, &[if phase == "start" { "create" } else { "release" }, project]).await?;
            }
            steps.run(cluster, &["up", "compose", project]).await?;
            Outcome::Ok(steps.run(cluster, &["up", "swarm", project]).await.err())
        });
        Ok(futures::future::try_join_all(deployments).await?.into_iter().flatten().collect())
    }

    async fn restart(&mut self, cluster: &mut Cluster) -> Outcome<()> {
        self.steps.laptop.engine.kill();
        (0..cluster.nodes.len()).for_each(|node| cluster.cut_power(node));
        // The manager starts last, so that it never finds a node down.
        for node in (0..cluster.nodes.len()).rev() {
            cluster.boot(node).await?;
        }
        self.steps.laptop.engine.up(cluster.network()).await?;
        cluster.wait_all_ready().await
    }

    /// Waits until the facts of both sides stop changing, and returns their differences.
    async fn settle(&self, cluster: &Cluster, phase: &str) -> Outcome<Vec<String>> {
        let (started, mut changed, mut last) = (Instant::now(), Instant::now(), None);
        loop {
            let unchanged_for = changed.elapsed();
            let sides = (self.observe(cluster, "compose", phase), self.observe(cluster, "swarm", phase));
            // An observation fails if a container exits meanwhile.
            let facts = futures::future::try_join(sides.0, sides.1).await;
            let is_unchanged = last.as_ref() == Some(&facts);
            if let Ok((compose, swarm)) = &facts {
                let lines = compare(phase, compose, swarm);
                let is_expected = self.unexpected(&lines).chain(self.missing(phase, &lines)).next().is_none();
                if is_unchanged && unchanged_for >= if is_expected { QUIET_PERIOD } else { FAILURE_PERIOD } {
                    log_step(&format!("{} facts, {} differences", compose.len(), lines.len()));
                    return Ok(lines);
                }
            }
            if started.elapsed() > SETTLE_TIMEOUT {
                let (compose, swarm) = facts?;
                return Err(format!("the facts keep changing:\n{}", compare(phase, &compose, &swarm).join("\n")));
            }
            if !is_unchanged {
                (changed, last) = (Instant::now(), Some(facts));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn observe(&self, cluster: &Cluster, side: &str, phase: &str) -> Outcome<Facts> {
        let mut facts = Facts::new();
        for project in &self.projects {
            let report = self.steps.run(cluster, &["observe", side, project, phase]).await?;
            ensure(side == "swarm" || !report.is_empty(), format!("Compose runs no container of {project}"))?;
            for line in report.lines() {
                let (name, value) = line.split_once(' ').unwrap_or((line, ""));
                facts.entry(format!("{project}/{name}")).or_default().push(value.trim().to_owned());
            }
        }
        facts.values_mut().for_each(|values| values.sort());
        Ok(facts)
    }

    fn unexpected<'a>(&'a self, lines: &'a [String]) -> impl Iterator<Item = &'a String> {
        lines.iter().filter(|line| !self.expected.iter().any(|pattern| matches(pattern, line)))
    }

    /// Returns the patterns of the selected projects that start with `prefix` and match no line.
    fn missing<'a>(&'a self, prefix: &'a str, lines: &'a [String]) -> impl Iterator<Item = &'a String> {
        self.expected.iter().filter(move |pattern| {
            let is_selected = std::env::var_os(ENV_PROJECTS).is_none()
                || self.projects.iter().any(|project| pattern.contains(&format!(" {project}/")));
            is_selected && pattern.starts_with(prefix) && !lines.iter().any(|line| matches(pattern, line))
        })
    }
}
