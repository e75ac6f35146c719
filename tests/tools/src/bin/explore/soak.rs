//! `cargo xtask soak`: runs scenarios on one swarm, and fails if its resource usage grows.

use crate::checks::leaks::CLEANUP_TIMEOUT;
use crate::options::Options;
use crate::scenario::SwarmSize;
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
    let mut swarm = Swarm::start(SIZE, &options.engine).await?;
    let api = swarm.cluster.nodes[0].api();
    // Snapshot often. Otherwise the Raft log's growth before the first snapshot would look like a leak.
    let version = &api.get("/swarm").await?["Version"]["Index"];
    api.post(&format!("/swarm/update?version={version}"), &json!({ "Raft": { "SnapshotInterval": 500 } })).await?;
    histories::fill(&swarm.cluster).await?;
    let started = Instant::now();
    let (mut baseline, mut manager_memory) = (ResourceUsage::measure(&swarm.cluster).await?, Vec::new());
    let mut leaks = Vec::new();
    for (number, seed) in (options.seed..).enumerate() {
        let scenario = generate::scenario(seed, swarm.is_embedded, Some(SIZE));
        let report = run::run(&scenario, &mut swarm, Shell::new()?).await;
        if report.finding.is_some() {
            return Err(saved::save(options, seed, &scenario, &report, &swarm.stop())?);
        }
        if number < WARM_UP_SCENARIOS {
            baseline = baseline.max_with(&ResourceUsage::measure(&swarm.cluster).await?);
            continue;
        }
        let cleared = wait::until_command("resource usage returns to the baseline", CLEANUP_TIMEOUT, || async {
            ResourceUsage::measure(&swarm.cluster).await?.check_growth(&baseline)
        });
        let now = match cleared.await {
            Ok(now) => now,
            // The test continues, to show whether the resource grows again, and whether others do.
            Err(growth) => {
                let leak = format!("after the scenario of seed {seed}: {growth}");
                println!("{leak}");
                leaks.push(leak);
                let now = ResourceUsage::measure(&swarm.cluster).await?;
                baseline = baseline.max_with(&now);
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
    leaks.extend(memory_trend::check(&manager_memory).map(|report| println!("{report}")).err());
    if leaks.is_empty() { Ok(()) } else { Err(leaks.join("\n")) }
}
