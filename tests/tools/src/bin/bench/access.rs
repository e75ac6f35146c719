//! Benchmarks the cost of authorization and auditing (row 29 of the results table). Alternates between a `deploy` user
//! and root, who may use an earlier build without either.

use crate::hosts::{self, BenchCluster as _};
use crate::lite::SwarmliteCluster;
use crate::plan::{BenchPlan, Rounds};
use crate::rates;
use crate::table::{Measurement, Product, ResultTable};
use rustix::process::{Uid, geteuid};
use serde_json::json;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;
use swarmlite_tests::{ApiClient, Outcome, wait};

pub(crate) const ROW: u8 = 29;
const WORKERS: usize = 2;
/// The two users alternate for this many rounds, so that background load affects them equally.
const ROUNDS: usize = 11;
/// The user ID of `nobody`, who gets the grant.
const NOBODY: u32 = 65534;
/// The numbers of concurrent clients, with the IDs of their results.
const CLIENTS: [(usize, &str); 2] = [(1, "access-writes-1"), (16, "access-writes-16")];

/// Writes per second for each entry of [`CLIENTS`].
type Rates = [f64; 2];

pub(crate) async fn measure(plan: &BenchPlan, table: &mut ResultTable) {
    match compare(plan.baseline.as_deref(), &plan.lite_rounds()).await {
        Ok(samples) => {
            for (index, (_, id)) in CLIENTS.into_iter().enumerate() {
                let median =
                    |user: usize| Measurement::median_of(samples.iter().map(|round| round[user][index]).collect());
                let (limited, root) = (median(0).value, median(1).value);
                // The host's speed drifts between rounds, so only the rates of one round are compared.
                let ratios = samples.iter().map(|[limited, root]| limited[index] / root[index]).collect();
                let detail = format!("{limited:.0} /s, {root:.0} /s");
                table.put(Product::Lite, id, Measurement::with_detail(Measurement::median_of(ratios).value, detail));
            }
        }
        Err(reason) => table.mark_missing(Product::Lite, ROW, &reason),
    }
}

/// Returns the rates of the limited user and of root, for each round.
async fn compare(baseline: Option<&Path>, rounds: &Rounds) -> Outcome<Vec<[Rates; 2]>> {
    if !geteuid().is_root() {
        return Err("connecting as another user requires root".into());
    }
    let mut samples = Vec::new();
    for round in 1..=ROUNDS {
        let (limited, root) = (measure_user(NOBODY, None, rounds), measure_user(0, baseline, rounds));
        let sample = if round % 2 == 1 {
            [limited.await?, root.await?]
        } else {
            let root = root.await?;
            [limited.await?, root]
        };
        eprintln!("swarmlite: row {ROW}, turn {round} of {ROUNDS}: {sample:.0?}");
        samples.push(sample);
    }
    Ok(samples)
}

async fn measure_user(uid: u32, binary: Option<&Path>, rounds: &Rounds) -> Outcome<Rates> {
    let cluster = SwarmliteCluster::embedded_with(WORKERS, binary.map(Path::to_owned)).await?;
    let admin = cluster.api(hosts::leader(&cluster).await?);
    let api = if uid == 0 { admin } else { grant_to_nobody(&admin).await? };
    let mut all = Rates::default();
    for (rate, (clients, _)) in all.iter_mut().zip(CLIENTS) {
        let (api, time) = (api.clone(), Duration::from_secs(rounds.seconds));
        // The daemon identifies a client by the user of the thread that connects.
        let thread = std::thread::spawn(move || {
            rustix::thread::set_thread_res_uid(None, Uid::from_raw(uid), None).map_err(|error| error.to_string())?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.map_err(|error| error.to_string())?.block_on(rates::writes_through(&api, clients, time))
        });
        let joined = tokio::task::spawn_blocking(move || thread.join()).await;
        *rate = joined.ok().and_then(Result::ok).ok_or("a client panicked")??;
        cluster.remove_all().await?;
    }
    cluster.tear_down().await?;
    Ok(all)
}

/// Lets `nobody` deploy the benchmark's stack, and returns a client for the manager's access socket.
async fn grant_to_nobody(admin: &ApiClient) -> Outcome<ApiClient> {
    admin.post("/swarmlite/access/nobody/grant", &json!({"Role": "deploy", "Stacks": [rates::STACK]})).await?;
    let socket = admin.socket().with_file_name("s-access.sock");
    let exists = || if socket.exists() { Ok(()) } else { Err("it does not exist".into()) };
    wait::until_sync("the manager opens its access socket", Duration::from_secs(10), exists).await?;
    // The node's directory, and that of the cluster.
    for dir in socket.ancestors().skip(1).take(2).filter(|dir| *dir != std::env::temp_dir()) {
        fs::set_permissions(dir, Permissions::from_mode(0o755)).map_err(|error| error.to_string())?;
    }
    Ok(ApiClient::new(socket))
}
