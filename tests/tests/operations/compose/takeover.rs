//! Takes over projects of the real Docker Compose whose servers differ from their Compose files. Each takeover must
//! continue what Compose ran, or be refused with a remedy that works.

use super::steps::Steps;
use crate::support::{ensure, hosts};
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, laptop, registry};

/// The functions of `steps.sh`. Each receives the address of the registry.
const SITUATIONS: [&str; 8] = [
    "moved_tag",
    "missing_secret",
    "other_mounts",
    "neighbor",
    "port_of_another_server",
    "second_writer",
    "replicas",
    "return_to_compose",
];

// Promise: takeover-continues
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn takeover_continues_what_compose_ran() -> Outcome<()> {
    let (busybox, dir) = (laptop::busybox()?, tempfile::tempdir().map_err(|error| error.to_string())?);
    let scenario = async |cluster: &mut Cluster| {
        let _registry = registry::start(cluster, dir.path()).await?;
        let (steps, address) = (Steps::start(cluster, "takeover").await?, registry::address(cluster).to_string());
        steps.run(cluster, &["import_images", &busybox.to_string_lossy()]).await?;
        let mut failures = Vec::new();
        for situation in SITUATIONS {
            log_step(&format!("{} …", situation.replace('_', " ")));
            failures.extend(steps.run(cluster, &[situation, &address]).await.err());
        }
        ensure(failures.is_empty(), failures.join("\n"))
    };
    let options = ClusterOptions { engine_args: vec![registry::engine_args(); 2], ..hosts(1, 1) };
    Cluster::start(options).await?.run_scenario(scenario).await
}
