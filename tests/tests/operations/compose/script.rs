//! Runs one script of everyday commands with the real Docker Compose, and with `swarmlite` in its place.

use super::steps::Steps;
use crate::support::hosts;
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::private_engine::USERNS_REMAP;
use swarmlite_tests::{Cluster, ClusterOptions, Outcome, laptop};

async fn compare(engine_args: Vec<String>) -> Outcome<()> {
    let busybox = laptop::busybox()?;
    let options = ClusterOptions { engine_args: vec![engine_args.clone()], ..hosts(1, 0) };
    let scenario = async |cluster: &mut Cluster| {
        let steps = Steps::start_with(cluster, "script", &engine_args).await?;
        steps.run(cluster, &["import_image", &busybox.to_string_lossy()]).await?;
        steps.run(cluster, &["compare"]).await?.lines().for_each(log_step);
        Ok(())
    };
    Cluster::start(options).await?.run_scenario(scenario).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn commands_have_the_results_of_compose() -> Outcome<()> {
    compare(Vec::new()).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires root and Docker"]
async fn commands_have_them_with_userns_remap() -> Outcome<()> {
    compare(vec![USERNS_REMAP.to_owned()]).await
}
