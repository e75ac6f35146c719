//! `cargo xtask soak`: runs scenarios on one swarm, and fails if its resource usage grows.

use crate::checks::leaks::CLEANUP_TIMEOUT;
use crate::features::Features;
use crate::options::Options;
use crate::scenario::{Scenario, SwarmSize};
use crate::shell::Shell;
use crate::swarm::Swarm;
use crate::usage::ResourceUsage;
use crate::{generate, histories, run, saved};
use serde_json::json;
use swarmlite_tests::{Outcome, memory_trend, wait};
use tokio::time::Instant;

const SIZE: SwarmSize = SwarmSize { managers: 3, workers: 2 };
/// The number of scenarios that establish the baseline.
const WARM_UP_SCENARIOS: usize = 4;

// Promise: chaos-day
pub(crate) async fn soak(options: &Options) -> Outcome<()> {
    let empty = Scenario { size: SIZE, settings: Features::new(), stacks: Vec::new(), steps: Vec::new() };
    let mut swarm = Swarm::start(&empty, &options.engine).await?;
    let api = swarm.cluster.nodes[0].api();
    // Snapshot often. Otherwise the Raft log's growth before the first snapshot would look like a leak.
    let version = &api.get("/swarm").await?["Version"]["Index"];
    api.post(&format!("/swarm/update?version={version}"), &json!({ "Raft": { "SnapshotInterval": 500 } })).await?;
    histories::fill(&swarm.cluster).await?;
    let started = Instant::now();
    let (mut baseline, mut manager_memory) = (ResourceUsage::measure(&swarm.cluster).await?, Vec::new());
    // The test continues after a failure, so that an early one does not hide what grows in two hours.
    let mut failures = Vec::new();
    let mut record = |failure: String| {
        println!("{failure}");
        failures.push(failure);
    };
    for (number, seed) in (options.seed..).enumerate() {
        let scenario = generate::scenario(seed, swarm.is_embedded, Some(SIZE));
        let mut report = run::run(&scenario, &mut swarm, Shell::new()?).await;
        if let Some(finding) = &report.finding {
            saved::save(options, seed, &scenario, &report, &swarm.logs())?;
            record(format!("the scenario in {}/{seed} failed: {finding}", options.output.display()));
            if let Err(error) = run::clean_up(&scenario, &mut swarm, &mut report.shell).await {
                record(format!("failed to clean up after that scenario: {error}"));
                break;
            }
        }
        if number < WARM_UP_SCENARIOS {
            baseline = baseline.max_with(&ResourceUsage::measure(&swarm.cluster).await?);
            continue;
        }
        // Any manager can become the leader, and the allocator keeps memory after a demotion.
        baseline.level_daemon_memory(swarm.past_managers.iter().map(|node| swarm.name(*node)));
        let cleared = wait::until_command("resource usage returns to the baseline", CLEANUP_TIMEOUT, || async {
            ResourceUsage::measure(&swarm.cluster).await?.check_growth(&baseline)
        });
        let now = match cleared.await {
            Ok(now) => now,
            Err(growth) => {
                record(format!("after the scenario of seed {seed}: {growth}"));
                let now = ResourceUsage::measure(&swarm.cluster).await?;
                baseline.accept_growth(&now);
                now
            }
        };
        println!("minute {}, seed {seed}: {}", started.elapsed().as_secs() / 60, now.memory());
        manager_memory.push((started.elapsed(), now.first_manager_kib(&swarm.cluster)?));
        if started.elapsed() >= options.time {
            println!("\n{}", now.comparison_table(&baseline));
            break;
        }
    }
    swarm.stop();
    failures.extend(memory_trend::check(&manager_memory).map(|report| println!("{report}")).err());
    if failures.is_empty() { Ok(()) } else { Err(failures.join("\n")) }
}
