//! A user runs `swarmlite deploy` with a good release, a bad one and its correction. The bad one must fail, name its
//! service, and be rolled back completely. No request may fail, and no row may be lost.
//!
//! The step has its own stack, because a generated one may have no good version to return to.

use crate::checks::leaks;
use crate::checks::progress::is_complete;
use crate::checks::status::proxy_nodes;
use crate::compose::{self, BUILT_LABEL};
use crate::features::Feature::{self, *};
use crate::features::Features;
use crate::finding::{Checked, fail_finally, unresponsive};
use crate::generate::Random;
use crate::scenario::{Service, Stack};
use crate::shell::{Client, Shell};
use crate::snapshot::{Snapshot, items, text};
use crate::swarm::Swarm;
use crate::visitors::{Site, Visitors};
use std::time::Duration;
use swarmlite_tests::{Outcome, wait};

pub(crate) const STACK: &str = "releases";
/// The features that the web server may have. None keeps it from starting its new task first.
const OPTIONS: [Feature; 9] =
    [Replicas, SentFile, DependsOn, Terminal, Init, HealthCheck, SlowStart, IgnoresSignals, OddOutput];
/// Each defect is a service, and the keys that break it.
const DEFECTS: [(&str, &str); 7] = [
    ("web", "{environment: {BEHAVIOR: broken}}"),
    ("web", "{environment: {LISTEN: '127.0.0.1:80'}}"),
    ("web", "{environment: {LISTEN: '0.0.0.0:81'}}"),
    ("web", "{entrypoint: [/missing]}"),
    ("web", "{healthcheck: {test: [CMD, /missing], interval: 1s}}"),
    ("web", "{build: !reset null, image: 'localhost/swarmlite-app:missing'}"),
    ("migrate", "{environment: {BEHAVIOR: broken}, deploy: {restart_policy: {max_attempts: 1}}}"),
];
const ROW: &str = "from-the-first-release";
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns whether the swarm has a node that can serve the stack.
pub(crate) async fn run(seed: u64, now: &Snapshot, swarm: &Swarm, shell: &mut Shell) -> Checked<bool> {
    let Some(node) = proxy_nodes(now, swarm).last() else { return Ok(false) };
    let (mut random, mut web) = (Random(seed), Features::from([Route, Secret, Config]));
    OPTIONS.into_iter().filter(|_| random.chance(40)).for_each(|feature| feature.add_to(&mut web));
    web.extend(shell.builder.is_some().then_some(Build));
    let manager = swarm.manager(random.below(3));

    let deploy = write(1, &web, swarm, shell)?;
    shell.require(manager, &deploy).await?;
    check_release(1, &format!("/add/{ROW}"), swarm).await?;
    let (site, mut visitors) = (Site::new(swarm, node, 80, Some(&format!("web.{STACK}.test"))), Visitors::default());
    wait::until_command("the first release responds", TIMEOUT, || site.fetch()).await.map_err(unresponsive)?;
    visitors.add(site, format!("{STACK}_web"));

    let (service, defect) = DEFECTS[seed as usize % DEFECTS.len()];
    shell.write("defect.yml", &format!("services:\n  {service}: {defect}\n"))?;
    let deploy = write(2, &web, swarm, shell)? + " -c defect.yml";
    let output = shell.run(Client::Administrator, manager, &deploy).await?;
    let report = output.deployment(STACK);
    let is_named = items(&report["Failures"]).any(|failure| text(&failure["Service"]).ends_with(service));
    if output.code != Some(1) || report["State"] != "rolled-back" || !is_named {
        return fail_finally("releases/outcome", format!("{service} has {defect}, but {}", output.describe()));
    }
    check_release(1, "/rows", swarm).await?;

    let deploy = write(3, &web, swarm, shell)?;
    shell.require(manager, &deploy).await?;
    check_release(3, "/rows", swarm).await?;
    visitors.stop("releases/traffic", &format!("a release in which {service} has {defect}, or its correction")).await?;
    leaks::remove_stack(STACK, swarm, shell).await.map(|()| true)
}

/// Writes a release that changes every service, secret and config. Returns the arguments that deploy it.
fn write(release: u32, web: &Features, swarm: &Swarm, shell: &mut Shell) -> Outcome<String> {
    let services = [("db", [NamedVolume].into()), ("migrate", [Job].into()), ("web", web.clone())];
    let services =
        services.map(|(name, features)| Service { name: name.into(), features, node: 0, release, is_broken: false });
    let stack =
        Stack { name: STACK.into(), features: Features::new(), services: services.into(), secret_revision: release };
    compose::files(&stack, swarm).iter().try_for_each(|(name, text)| shell.write(name, text))?;
    Ok(format!("deploy {STACK} --format json --resolve-image never -c {STACK}.yml"))
}

/// Waits until the servers run only this release, and the database responds to `path` with the row.
async fn check_release(release: u32, path: &str, swarm: &Swarm) -> Checked {
    let (web, db) = (format!("_web {release} {release} {release}"), format!("_db {release} "));
    let runs = wait::until_command("the stack runs the expected release with its data", TIMEOUT, || async {
        let now = Snapshot::take(swarm).await?;
        for (name, path, expected) in [("web", "/", web.as_str()), ("db", "/", db.as_str()), ("db", path, ROW)] {
            let service = now.service(&format!("{STACK}_{name}"));
            let service = service.filter(|service| is_complete(&now, service) && now.instances(service).count() > 0);
            for (_, container) in now.instances(service.ok_or(format!("{name} has not converged"))?) {
                let response = container.request(swarm, path).await?;
                let built = container.json["Labels"][BUILT_LABEL].as_str();
                if !response.contains(expected) || built.is_some_and(|built| built != release.to_string()) {
                    return Err(format!("{name} responds with `{response}` from build {built:?}, not `{expected}`"));
                }
            }
        }
        Ok(())
    });
    runs.await.or_else(|message| fail_finally("releases/version", message))
}
