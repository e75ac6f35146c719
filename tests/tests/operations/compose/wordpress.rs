//! Moves Debian's WordPress from Docker Compose into a swarm, with its file unchanged. Every step must keep the posts
//! and uploads of the steps before it.

use super::steps::{Steps, base_image};
use crate::support::hosts;
use std::cell::Cell;
use std::time::{Duration, Instant};
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::{Cluster, Outcome};

const PACKAGES: &str = "wordpress wordpress-theme-twentytwentyfive mariadb-server php-fpm php-mysql nginx";
/// The functions of `steps.sh` that run after the server has joined the swarm.
const STEPS: [&str; 8] = [
    "refusal",
    "takeover",
    "return_to_compose",
    "second_takeover",
    "update",
    "backup",
    "drain",
    "deployment_after_drain",
];
const SERVER: usize = 2;
const PORT: u16 = 8080;
/// A page that needs all three services.
const PAGE: &str = "/?rest_route=/wp/v2/posts/1";
const VISIT_INTERVAL: Duration = Duration::from_millis(200);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root, Docker, mmdebstrap and restic"]
async fn wordpress_moves_in_with_its_data() -> Outcome<()> {
    let layer = base_image(PACKAGES)?;
    let scenario = async |cluster: &mut Cluster| {
        let steps = Steps::start(cluster, "wordpress").await?;
        log_step("building the images …");
        steps.run(cluster, &["build_images", &layer.to_string_lossy()]).await?;
        log_step("installing WordPress under Compose …");
        steps.run(cluster, &["start_with_compose"]).await?;
        cluster.init_and_join().await?;
        for step in STEPS {
            let is_done = Cell::new(false);
            let run = async {
                steps.run(cluster, &[step]).await?;
                steps.run(cluster, &["check", step]).await.map(|_| is_done.set(true))
            };
            let visit = async { Ok(measure_downtime(cluster, &is_done).await) };
            let ((), downtime) = futures::future::try_join(run, visit).await?;
            log_step(&format!("{}: {:.1} s of downtime", step.replace('_', " "), downtime.as_secs_f64()));
        }
        Ok(())
    };
    Cluster::start_daemons(hosts(1, 2)).await?.run_scenario(scenario).await
}

/// Visits the server's address until the step is done, and returns the total time during which visits failed.
async fn measure_downtime(cluster: &Cluster, is_done: &Cell<bool>) -> Duration {
    let mut downtime = Duration::ZERO;
    while !is_done.get() {
        let sent = Instant::now();
        let response = cluster.fetch(cluster.nodes[SERVER].socket_addr(PORT), PAGE).await;
        tokio::time::sleep(VISIT_INTERVAL).await;
        if response.is_err() {
            downtime += sent.elapsed();
        }
    }
    downtime
}
