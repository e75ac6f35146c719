//! The endpoints from which a client learns what to deploy, how its deployment goes, and what runs.

use crate::Api;
use crate::extensions::{access, stack_history};
use crate::handlers::secrets::record_response;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use control::change::stop::services_of;
use control::stack_record;
use convert::secrets::certificate_scope;
use diagnostics::alerts::AlertInputs;
use docker_api::{Failure, StackReport, StackState};
use features::access::Purpose;
use model::{RolloutState, StackRollouts};
use std::collections::BTreeMap;
use store::{Kind, Snapshot};

/// `GET /swarmlite/stacks/{name}/state`
pub(crate) async fn state(api: &Api, request: &Request, stack: &str) -> Result<Reply, Failure> {
    let (state, record_name) = (api.read(request).await?, deploy::record_name(stack));
    let list = |kind: Kind| {
        let all = state.objects_of(kind).filter_map(|object| object.dependency());
        let is_record = |name: &str| kind == Kind::Config && name == record_name;
        all.map(|d| {
            if is_record(d.spec.name.as_str()) { record_response(&d, &state) } else { convert::dependency(&d, None) }
        })
        .collect()
    };
    let rollouts = stack_record(&state, stack).and_then(|record| record.rollouts.clone()).unwrap_or_default();
    let versions = || rollouts.versions.iter().map(|(number, outcome)| (*number, outcome));
    Ok(json(&StackState {
        revision: convert::rollout::revision(&state, stack),
        swarm_id: state.cluster().map(|cluster| cluster.id.to_string()).unwrap_or_default(),
        manager: api.own_hostname().unwrap_or_default(),
        client: access::own_grant(api),
        delivers_files: true,
        adopts_files: true,
        checks_releases: true,
        policy: rollouts.latest.policy,
        lacks_subpaths: super::volumes::host_paths::lacks_subpaths(&state),
        is_copy: state.cluster().is_some_and(|cluster| cluster.stack_copies.contains_key(stack)),
        services: services_of(&state, stack).map(convert::service).collect(),
        networks: state.networks().map(|network| convert::network(network)).collect(),
        secrets: list(Kind::Secret),
        configs: list(Kind::Config),
        unproven_versions: versions()
            .filter(|(_, v)| v.state.is_some() && !v.has_worked)
            .map(|(number, _)| number)
            .collect(),
        rolled_back_versions: rolled_back(&rollouts),
    }))
}

/// Returns the versions that automatic rollbacks have undone, each with whether nothing of it was kept. A rollback also
/// undoes the unproven versions whose restore point it has inherited.
fn rolled_back(all: &StackRollouts) -> BTreeMap<u64, bool> {
    let mut undone = BTreeMap::new();
    for (number, outcome) in &all.versions {
        let Some(restored) = outcome.restored else { continue };
        let passed = all.versions.range(..*number).filter(|(other, own)| **other > restored && !own.has_worked);
        for other in passed.map(|(other, _)| other).chain([number]) {
            undone.entry(*other).or_insert(outcome.kept.is_empty());
        }
    }
    undone
}

/// `GET /swarmlite/stacks/{name}/deployment`
pub(crate) async fn deployment(api: &Api, request: &Request, stack: &str) -> Result<Reply, Failure> {
    let (version, state) =
        (stack_history::requested_version(request)?, api.read_for(request, Purpose::Diagnosis).await?);
    let (load, now, may_read_logs) = (api.deps().swarm.load().unwrap_or_default(), api.now(), api.may_read_logs());
    let name = stack.to_owned();
    let progress =
        api.compute(move || convert::rollout::progress(&state, &name, version, may_read_logs, &load, now)).await?;
    progress.map(|progress| json(&progress)).ok_or_else(|| {
        Failure::new(404, format_args!("stack {stack:.128} has no such deployment; see `swarmlite stack history`"))
    })
}

/// `GET /swarmlite/status`
pub(crate) async fn status(api: &Api, request: &Request) -> Result<Reply, Failure> {
    let (state, now) = (api.read_for(request, Purpose::Diagnosis).await?, api.now());
    let only = Some(request.query.get("stack").to_owned()).filter(|stack| !stack.is_empty());
    let (managers, load) =
        (api.deps().swarm.raft().unwrap_or_default().group(), api.deps().swarm.load().unwrap_or_default());
    let is_stale = request.wants_stale();
    let report = move || {
        let inputs = AlertInputs { managers, load, parse_certificate: certificate_scope };
        let mut report = convert::status::report(&state, only.as_deref(), &inputs, is_stale, now);
        for stack in &mut report.stacks {
            report.problems.extend(add_version(&state, stack));
        }
        report
    };
    Ok(json(&api.compute(report).await?))
}

/// Adds the version that runs. Returns the problem if the latest deployment was rolled back.
fn add_version(state: &Snapshot, stack: &mut StackReport) -> Option<String> {
    let versions = stack_history::read(state, &stack.name).ok()?;
    let rollouts = stack_record(state, &stack.name)?.rollouts.clone().unwrap_or_default();
    let newest = versions.first()?.stamp.number;
    let rolled_back = rollouts.versions.get(&newest).filter(|outcome| outcome.restored.is_some());
    let running = rolled_back.and_then(|outcome| outcome.restored).unwrap_or(newest);
    if let Some(stamp) = versions.iter().map(|version| &version.stamp).find(|stamp| stamp.number == running) {
        (stack.version, stack.deployed_at, stack.commit) =
            (Some(running), stamp.at, stack_history::printable(&stamp.commit));
        stack.outcome =
            rollouts.versions.get(&running).and_then(|v| v.state).map_or("", |state| state.as_str()).to_owned();
    }
    let kept = Vec::from_iter(
        rolled_back.filter(|_| rollouts.latest.version == newest)?.kept.iter().map(|(name, _)| name.as_str()),
    );
    let exceptions = if kept.is_empty() { String::new() } else { format!(", except for {}", kept.join(", ")) };
    let secrets = rollouts.restored_secrets.iter().filter(|(_, at)| *at >= rollouts.latest.started_at);
    let secrets = secrets.filter_map(|(id, _)| state.dependency(&id.of));
    let secrets = String::from_iter(secrets.map(|own| format!("; secret {} has its old value again", own.spec.name)));
    let result = match rolled_back?.state {
        Some(RolloutState::RollingBack) => format!("is being rolled back{exceptions}"),
        Some(RolloutState::Failed) => "so did its rollback".to_owned(),
        _ => format!("was rolled back{exceptions}"),
    };
    Some(format!("version {newest} of stack {} failed and {result}{secrets}", stack.name))
}
