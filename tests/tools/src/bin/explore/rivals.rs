//! Two users run `swarmlite deploy` at once, and a client or the leader is killed. The stack must end on one good
//! version, apart from what an outcome names, and each version must get an outcome.
//!
//! The step has its own stack, because a generated one may have no good version to return to.

use crate::checks::data::Ledger;
use crate::checks::leaks;
use crate::events;
use crate::faults::{self, Fault};
use crate::features::Feature::DaemonCrash;
use crate::finding::{Checked, fail, fail_finally, unresponsive};
use crate::generate::Random;
use crate::shell::{COMMAND_TIMEOUT, Client, Output, Shell};
use crate::snapshot::{Snapshot, items, text, variable};
use crate::swarm::Swarm;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use swarmlite_tests::{Outcome, image};
use tokio::time::{Instant, sleep};

const STACK: &str = "rivals";
/// All but the last can be broken.
const SERVICES: [&str; 4] = ["web", "worker", "migrate", "db"];
const FIRST: Release = Release { name: "first", broken: None };
const FINAL_OUTCOMES: [&str; 4] = ["succeeded", "failed", "rolled-back", "superseded"];
/// The limits of a random delay, which aim at the commit, the update, the verdict and the rollback.
const DELAYS_MS: [usize; 5] = [100, 400, 3000, 10_000, 40_000];
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(150);
/// The checks must pass twice, this far apart, because the request of a killed client may still be in transit.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy)]
struct Release {
    name: &'static str,
    /// The service that exits with an error at its start.
    broken: Option<&'static str>,
}

/// A deployment whose client has ended.
struct Rival {
    release: Release,
    output: Output,
    /// The object that the client printed, or null.
    report: Value,
}

/// The outcome of each version.
type History = BTreeMap<u64, String>;

pub(crate) async fn run(seed: u64, swarm: &mut Swarm, shell: &mut Shell, ledger: &mut Ledger) -> Checked {
    let deploy = FIRST.write(swarm, shell)?;
    shell.require(swarm.manager(0), &deploy).await?;
    let rivals = race(&mut Random(seed), swarm, shell, ledger).await?;
    let (deadline, mut previous) = (Instant::now() + OUTCOME_TIMEOUT, None::<History>);
    loop {
        match check(&rivals, swarm, shell).await {
            Ok(history) if previous.as_ref() == Some(&history) => {
                return leaks::remove_stack(STACK, swarm, shell).await;
            }
            Ok(history) if Instant::now() >= deadline && previous.is_some() => {
                return fail_finally("rivals/outcome", format!("the history keeps changing: {history:?}"));
            }
            Err(finding) if finding.is_final || Instant::now() >= deadline => return Err(finding),
            checked => previous = checked.ok(),
        }
        sleep(CHECK_INTERVAL).await;
    }
}

async fn race(random: &mut Random, swarm: &mut Swarm, shell: &mut Shell, ledger: &mut Ledger) -> Checked<[Rival; 2]> {
    let [a, b] =
        ["a", "b"].map(|name| Release { name, broken: random.chance(40).then(|| *random.pick(&SERVICES[..3])) });
    let limits = if a.broken.or(b.broken).is_some() { &DELAYS_MS[..] } else { &DELAYS_MS[..4] };
    let gap = if random.chance(50) { Duration::ZERO } else { delay(random, limits) };
    // One bit for each victim, and at least one victim.
    let victims = 1 + random.below(7);
    let [kill_a, kill_b, kill_leader] = [1, 2, 4].map(|bit| (victims & bit != 0).then(|| delay(random, limits)));

    let mut managers: Vec<usize> = swarm.managers.iter().copied().collect();
    let fault = Fault { kind: DaemonCrash, node: swarm.cluster.leader_among(&managers).await? };
    managers.retain(|node| *node != fault.node);
    if kill_leader.is_some() {
        events::simulate(fault, swarm, shell, ledger).await?;
    }
    let (deploy_a, deploy_b) = (a.write(swarm, shell)?, b.write(swarm, shell)?);
    let client_a = shell.start(Client::Administrator, swarm.manager(random.below(3)), &deploy_a)?;
    shell.record(format!("# {gap:?} after the start of that command:"));
    sleep(gap).await;
    let client_b = shell.start(Client::Administrator, swarm.manager(random.below(3)), &deploy_b)?;
    for (victim, after) in [("the first client", kill_a), ("the second client", kill_b), ("the leader", kill_leader)] {
        after.into_iter().for_each(|after| shell.record(format!("# Kill {victim} after {after:?}")));
    }
    let failover = async {
        let Some(after) = kill_leader else { return Ok(()) };
        sleep(after).await;
        faults::inject(swarm, shell, fault, 0).await?;
        if swarm.fault.is_some() {
            swarm.cluster.leader_among(&managers).await.map_err(unresponsive)?;
        }
        faults::heal(swarm, shell).await
    };
    let [limit_a, limit_b] = [kill_a, kill_b].map(|after| after.unwrap_or(COMMAND_TIMEOUT));
    let (output_a, output_b, healed) = tokio::join!(client_a.finish(limit_a), client_b.finish(limit_b), failover);
    shell.review(&output_a).and(shell.review(&output_b)).and(healed)?;
    let rivals = [Rival::new(a, output_a), Rival::new(b, output_b)];
    for (rival, kill) in rivals.iter().zip([kill_a, kill_b]) {
        if kill.is_none() || rival.output.code.is_some() {
            rival.check_exit(kill_leader.is_some())?;
        }
    }
    Ok(rivals)
}

fn delay(random: &mut Random, limits_ms: &[usize]) -> Duration {
    let limit = *random.pick(limits_ms);
    Duration::from_millis(random.below(limit) as u64)
}

async fn check(rivals: &[Rival], swarm: &Swarm, shell: &mut Shell) -> Checked<History> {
    let args = format!("stack history {STACK} --format {{{{.Version}}}}={{{{.Outcome}}}}");
    let output = shell.query(Client::Administrator, swarm.manager(0), &args).await?;
    let entries = output.text.lines().filter_map(|line| line.split_once('='));
    let history: History =
        entries.filter_map(|(version, outcome)| Some((version.parse().ok()?, outcome.into()))).collect();
    if history.is_empty() || history.values().any(|outcome| !FINAL_OUTCOMES.contains(&outcome.as_str())) {
        return fail("rivals/outcome", format!("a version has no outcome: {}", output.describe()));
    }
    let found = releases(rivals, swarm).await?;
    let mut good = rivals.iter().map(|rival| rival.release).chain([FIRST]).filter(|release| release.broken.is_none());
    let Some(current) = good.find(|release| found.values().all(|name| name == release.name)) else {
        return fail("rivals/version", format!("the stack is not on one good version: {found:?}, after {history:?}"));
    };
    let last_good = history.iter().rfind(|(_, outcome)| *outcome == "succeeded").map(|(version, _)| *version);
    for rival in rivals.iter().filter(|rival| rival.output.code == Some(0)) {
        let version = rival.report["Version"].as_u64();
        let is_recorded = version.and_then(|version| history.get(&version)).is_some_and(|found| found == "succeeded");
        let is_replaced = version < last_good && current.name != FIRST.name;
        if !is_recorded || !(current.name == rival.release.name || is_replaced) {
            let (name, output) = (current.name, rival.output.describe());
            return fail("rivals/success", format!("the stack runs release {name} after {history:?}, but {output}"));
        }
    }
    Ok(history)
}

/// Returns the release of each spec, task and mounted config that no outcome names as kept.
async fn releases(rivals: &[Rival], swarm: &Swarm) -> Checked<BTreeMap<String, String>> {
    let (now, mut found) = (Snapshot::take(swarm).await.map_err(unresponsive)?, BTreeMap::new());
    let is_kept = |name: &str| {
        let mut kept = rivals.iter().flat_map(|rival| items(&rival.report["Kept"]));
        kept.any(|object| text(&object["Name"]).rsplit('_').next() == Some(name))
    };
    for name in SERVICES.into_iter().filter(|name| !is_kept(name)) {
        let service = now.service(&format!("{STACK}_{name}"));
        let Some(service) = service.filter(|service| service.is_job() || service.running().count() == 1) else {
            return fail("rivals/version", format!("{STACK}_{name} does not run exactly one task"));
        };
        found.insert(format!("spec of {name}"), variable(service.template(), "RELEASE").into());
        for task in service.tasks.iter().filter(|task| !task.has_ended()) {
            found.insert(format!("task {name}.{}", task.id), variable(&task.json["Spec"], "RELEASE").into());
        }
        for (_, container) in now.instances(service).filter(|_| name == "web" && !is_kept("page")) {
            let identity = container.request(swarm, "/").await.map_err(unresponsive)?;
            found.insert("config".into(), identity.rsplit(' ').next().unwrap_or_default().into());
        }
    }
    Ok(found)
}

// === impl Release ===

impl Release {
    /// Writes the files, and returns the arguments that deploy them.
    fn write(self, swarm: &Swarm, shell: &mut Shell) -> Outcome<String> {
        let mut file = String::from("configs: {page: {file: ./page}}\nvolumes: {db: {}}\nservices:\n");
        file.extend(SERVICES.map(|name| format!("  {name}: {}\n", self.service(name, swarm.is_embedded))));
        let dir = format!("{STACK}-{}", self.name);
        shell.write(&format!("{dir}/page"), &format!("page-{}\n", self.name))?;
        shell.write(&format!("{dir}/compose.yml"), &file)?;
        Ok(format!("deploy --format json --resolve-image never -c {dir}/compose.yml {STACK}"))
    }

    fn service(self, name: &str, is_embedded: bool) -> Value {
        let (behavior, simulated) = match name {
            _ if self.broken == Some(name) => ("broken", "localhost/exit:3"),
            "migrate" => ("job", "localhost/exit:0"),
            _ => ("", "localhost/app:1"),
        };
        let mut service = match name {
            "web" => json!({
                "configs": ["page"], "depends_on": { "migrate": { "condition": "service_completed_successfully" } },
            }),
            "db" => json!({ "volumes": ["db:/data"] }),
            _ => json!({}),
        };
        service["image"] = if is_embedded { simulated } else { image::APP }.into();
        service["environment"] = json!({ "SERVICE": name, "RELEASE": self.name, "BEHAVIOR": behavior });
        if name == "web" && !is_embedded {
            service["deploy"]["labels"]["swarmlite.route"] = format!("{STACK}.test").into();
        }
        service
    }
}

// === impl Rival ===

impl Rival {
    fn new(release: Release, output: Output) -> Self {
        Self { release, report: output.deployment(STACK), output }
    }

    /// Checks a client that was not killed. One that loses the leader may be unable to tell the outcome.
    fn check_exit(&self, has_lost_leader: bool) -> Checked {
        self.output.require_end()?;
        let is_right = match (self.output.code, text(&self.report["State"])) {
            (code, "succeeded") => code == Some(0) && self.release.broken.is_none(),
            (Some(1), "superseded" | "error") => true,
            (Some(1), "failed" | "rolled-back") => self.release.broken.is_some(),
            (code, _) => code == Some(1) && has_lost_leader,
        };
        let message = format!("the broken service is {:?}, and {}", self.release.broken, self.output.describe());
        if is_right { Ok(()) } else { fail_finally("rivals/exit", message) }
    }
}
