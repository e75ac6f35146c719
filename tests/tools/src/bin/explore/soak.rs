//! `cargo xtask soak`: runs scenarios on one swarm, and fails if its resource usage grows.

use crate::checks::leaks::CLEANUP_TIMEOUT;
use crate::growth::{Limits, Series};
use crate::options::Options;
use crate::scenario::{Scenario, SwarmSize};
use crate::shell::Shell;
use crate::swarm::Swarm;
use crate::usage::{self, Usage};
use crate::{generate, histories, run, saved};
use serde_json::json;
use std::time::Duration;
use swarmlite_tests::{Outcome, wait};
use tokio::time::{Instant, sleep};

const SIZE: SwarmSize = SwarmSize { managers: 3, workers: 2 };
/// The number of entries between two snapshots, and the number that the log keeps after one: about one scenario. A
/// longer log varies by megabytes with its content, which would hide a leak.
const LOG_ENTRIES: u64 = 100;
/// The number of scenarios that establish the baseline.
const WARM_UP_SCENARIOS: usize = 5;
/// The test ends after this many consecutive scenarios that it could not clean up or measure.
const UNMEASURED_MAX: usize = 3;
/// The pause between two measurements while the swarm cleans up.
const POLL_INTERVAL: Duration = Duration::from_secs(3);

struct Soak<'a> {
    options: &'a Options,
    swarm: Swarm,
    started: Instant,
    limits: Limits,
    series: Series,
    /// The test continues after a failure, so that an early one does not hide growth.
    failures: Vec<String>,
}

// Promise: chaos-day
pub(crate) async fn soak(options: &Options) -> Outcome<()> {
    let first_use = generate::first_use(SIZE);
    let swarm = Swarm::start(&first_use, &options.engine).await?;
    let (limits, series, failures) = Default::default();
    let mut soak = Soak { options, swarm, started: Instant::now(), limits, series, failures };
    soak.prepare().await?;
    soak.run_scenario(&first_use, 0).await?;
    let (mut seed, mut unmeasured) = (options.seed, 0);
    while unmeasured < UNMEASURED_MAX && (seed == options.seed || soak.started.elapsed() < options.time) {
        let scenario = generate::scenario(seed, soak.swarm.is_embedded, Some(SIZE));
        match soak.run_scenario(&scenario, seed).await {
            Ok(()) => unmeasured = 0,
            Err(error) => {
                soak.fail(format!("after the scenario of seed {seed}: {error}"));
                unmeasured += 1;
            }
        }
        seed += 1;
    }
    soak.finish()
}

// === impl Soak ===

impl Soak<'_> {
    async fn prepare(&mut self) -> Outcome<()> {
        let fresh = self.measure().await?;
        self.limits.raise_baseline(&fresh);
        // Set this first, because sled's file grows for a while after the log becomes shorter (ADR 10).
        self.limit_raft_log().await?;
        histories::fill(&self.swarm.cluster).await?;
        self.started = Instant::now();
        Ok(())
    }

    async fn limit_raft_log(&self) -> Outcome<()> {
        let api = self.swarm.cluster.nodes[0].api();
        let version = &api.get("/swarm").await?["Version"]["Index"];
        let spec = json!({ "Raft": { "SnapshotInterval": LOG_ENTRIES, "LogEntriesForSlowFollowers": LOG_ENTRIES } });
        api.post(&format!("/swarm/update?version={version}"), &spec).await?;
        Ok(())
    }

    async fn run_scenario(&mut self, scenario: &Scenario, seed: u64) -> Outcome<()> {
        let options = self.options;
        let mut report = run::run(scenario, &mut self.swarm, Shell::new()?).await;
        let repository_files = usage::files(&report.shell.shared_dir().join("repository")).len() as u64;
        self.limits.repository_files = self.limits.repository_files.max(repository_files);
        if let Some(finding) = &report.finding {
            self.fail(format!("the scenario in {}/{seed} failed: {finding}", options.output.display()));
            saved::save(options, seed, scenario, &report, &self.swarm.logs())?;
            let cleaned = run::clean_up(scenario, &mut self.swarm, &mut report.shell).await;
            cleaned.map_err(|error| format!("failed to clean up: {error}"))?;
        }
        // The warm-up waits too, so that the baseline has nothing that is about to be removed.
        let (deadline, mut now) = (Instant::now() + CLEANUP_TIMEOUT, self.measure().await?);
        while !self.limits.exceeded(&now).is_empty() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            now = self.measure().await?;
        }
        if self.series.0.len() < WARM_UP_SCENARIOS {
            self.limits.raise_baseline(&now);
        }
        for excess in self.limits.report(&now) {
            self.fail(format!("after the scenario of seed {seed}: {excess}"));
        }
        self.series.0.push((self.started.elapsed(), now));
        let file = options.output.join("soak.txt");
        let saved = std::fs::create_dir_all(&options.output).and_then(|()| std::fs::write(&file, self.series.table()));
        println!("minute {}, seed {seed}: measured, see {}", self.started.elapsed().as_secs() / 60, file.display());
        saved.map_err(|error| format!("failed to write {}: {error}", file.display()))
    }

    async fn measure(&self) -> Outcome<Usage> {
        wait::until_command("resource usage is measured", CLEANUP_TIMEOUT, || usage::measure(&self.swarm.cluster)).await
    }

    fn fail(&mut self, failure: String) {
        println!("{failure}");
        self.failures.push(failure);
    }

    /// Prints the time series and all verdicts.
    fn finish(self) -> Outcome<()> {
        let Self { swarm, series, mut failures, .. } = self;
        println!("\n{}\n", series.table());
        if failures.is_empty() {
            println!("ok      all {} scenarios passed, and stayed within the limits", series.0.len());
        }
        for verdict in series.verdicts(&swarm.name(0)) {
            match verdict {
                Ok(text) => println!("ok      {text}"),
                Err(text) => failures.push(text),
            }
        }
        swarm.stop();
        if failures.is_empty() { Ok(()) } else { Err(format!("FAILED  {}", failures.join("\nFAILED  "))) }
    }
}
