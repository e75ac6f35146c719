//! Moves Debian's RabbitMQ and an SQLite application in WAL mode from Docker Compose into a swarm. Each interruption
//! must keep every write that they have acknowledged.

use super::steps::{Steps, base_image};
use crate::support::hosts;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::{Cluster, Outcome};

const PACKAGES: &str = "rabbitmq-server python3";
/// The one step that is not a function of `steps.sh`.
const POWER_CUT: &str = "power_cut";
const STEPS: [&str; 8] =
    ["takeover", "crash", POWER_CUT, "update", "remove", "backup", "restore", "crash_without_history"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker, mmdebstrap and restic"]
async fn acknowledged_writes_survive() -> Outcome<()> {
    let layer = base_image(PACKAGES)?;
    let scenario = async |cluster: &mut Cluster| {
        let steps = Steps::start(cluster, "durability").await?;
        log_step("building the images …");
        steps.run(cluster, &["build_images", &layer.to_string_lossy()]).await?;
        log_step("writing under Compose …");
        steps.run(cluster, &["start_with_compose"]).await?;
        cluster.init_and_join().await?;
        for step in STEPS {
            log_step(&format!("{} …", step.replace('_', " ")));
            if step == POWER_CUT {
                cluster.cut_power(0);
                cluster.boot(0).await?;
            } else {
                steps.run(cluster, &[step]).await?;
            }
            steps.run(cluster, &["check", step]).await?;
        }
        Ok(())
    };
    Cluster::start_daemons(hosts(1, 0)).await?.run_scenario(scenario).await
}
