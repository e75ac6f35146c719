//! Fills the managers' bounded histories before the soak test measures memory. The scenarios would need hours to fill the
//! event history and the audit log, and their growth would look like a leak until then.
//!
//! The same writes take the Raft log through many snapshots, which fills its caches.

use serde_json::json;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use swarmlite_tests::http::percent_encode;
use swarmlite_tests::{ApiClient, Cluster, Outcome};

/// The number of concurrent clients.
const CLIENTS: usize = 16;
/// The number of times that each client repeats its requests between two checks.
const REPETITIONS: usize = 50;
const TIMEOUT: Duration = Duration::from_mins(30);

/// Returns once the histories are full. The evidence is that they have dropped all their earlier entries, so the test
/// does not depend on their limits.
pub(crate) async fn fill(cluster: &Cluster) -> Outcome<()> {
    let api = cluster.nodes[0].api();
    add_entries(&api, 0, 1).await?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_err(|error| error.to_string())?;
    let (until, started) = (format!("{}.{:09}", now.as_secs(), now.subsec_nanos()), Instant::now());
    let mut kept = earlier_entries(cluster, &until).await?;
    if kept.contains(&0) {
        return Err(format!("expected events and audit entries until {until}, but found {kept:?}"));
    }
    while kept != [0, 0] {
        if started.elapsed() > TIMEOUT {
            return Err(format!("the histories did not fill: they still have {kept:?} events and audit entries"));
        }
        futures::future::try_join_all((0..CLIENTS).map(|client| add_entries(&api, client, REPETITIONS))).await?;
        kept = earlier_entries(cluster, &until).await?;
    }
    println!("replaced all events and audit entries in {} s", started.elapsed().as_secs());
    Ok(())
}

/// Adds events, and entries to the audit log's parts for changes and for commands.
async fn add_entries(api: &ApiClient, client: usize, repetitions: usize) -> Outcome<()> {
    // The name is long, so that the entries of the scenarios do not take more memory than those that they replace.
    let name = format!("{client:0>40}");
    let config = json!({ "Name": name, "Data": "eA==" }).to_string();
    let mut connection = api.connect().await?;
    for _ in 0..repetitions {
        connection.raw("POST", "/configs/create", config.clone()).await?;
        connection.raw("DELETE", &format!("/configs/{name}"), "").await?;
        connection.raw("GET", "/swarm/unlockkey", "").await?;
    }
    Ok(())
}

/// Returns the number of events and of audit entries up to a Unix time. Rejections do not count, because their rate
/// limit keeps them from being replaced.
async fn earlier_entries(cluster: &Cluster, until: &str) -> Outcome<[usize; 2]> {
    let path = format!("/events?since=1&until={until}&filters={}", percent_encode(r#"{"scope":{"swarm":true}}"#));
    let events = cluster.nodes[0].api().raw("GET", &path, "").await?;
    let audit = cluster.nodes[0].api().get(&format!("/swarmlite/audit?until={until}&tail=100")).await?;
    let entries = audit.as_array().into_iter().flatten().filter(|entry| entry["Result"] == "ok");
    Ok([String::from_utf8_lossy(&events).lines().count(), entries.count()])
}
