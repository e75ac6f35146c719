//! `GET /swarmlite/stacks/{name}/history`: the versions of a stack, and their differences in the words of a plan.

use crate::Api;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use convert::validate::comparable;
use deploy::{DeployedSpecs, RecordedVersion, VersionKind};
use diagnostics::dry_run::{service_changes, service_summary};
use docker_api::{Failure, NetworkCreate, StackVersion, VersionBackup};
use model::{Dependency, PayloadId, StackRollouts, VersionOutcome};
use std::collections::BTreeMap;
use store::{Kind, Snapshot};

/// The maximum number of objects that a summary names.
const SUMMARY_OBJECTS_MAX: usize = 3;

/// A change to one object of a stack.
struct Difference<'a> {
    kind: &'static str,
    name: &'a str,
    /// `new`, `changed` or `removed`.
    verb: &'static str,
    details: String,
}

/// `GET /swarmlite/stacks/{name}/history`
pub(crate) async fn list(api: &Api, request: &Request, stack: &str) -> Result<Reply, Failure> {
    let wanted = requested_version(request)?;
    // The snapshot of a limited user has only the configs that the user may read.
    let snapshot = api.read(request).await?;
    let versions = read(&snapshot, stack)?;
    let listed = versions.iter().enumerate().filter(|(_, version)| wanted.is_none_or(|n| n == version.stamp.number));
    let rollouts =
        control::stack_record(&snapshot, stack).and_then(|record| record.rollouts.clone()).unwrap_or_default();
    // A version that was rolled back completely is not what the next one replaced.
    let has_stayed = |version: &&RecordedVersion| {
        rollouts
            .versions
            .get(&version.stamp.number)
            .is_none_or(|outcome| outcome.restored.is_none() || !outcome.kept.is_empty())
    };
    let listed = listed.map(|(at, version)| {
        describe(&snapshot, &rollouts, stack, version, versions[at + 1..].iter().find(has_stayed))
    });
    let listed: Vec<StackVersion> = listed.collect();
    match wanted {
        Some(number) if listed.is_empty() => {
            Err(Failure::new(404, format_args!("version {number} of stack {stack} is not recorded")))
        }
        _ => Ok(json(&listed)),
    }
}

/// Parses the optional parameter `version`.
pub(super) fn requested_version(request: &Request) -> Result<Option<u64>, Failure> {
    match request.query.get("version") {
        "" => Ok(None),
        text => text.parse().map(Some).map_err(|_| {
            Failure::bad_request(format_args!("invalid version `{text:.64}`: expected the number of a version"))
        }),
    }
}

pub(super) fn read(snapshot: &Snapshot, stack: &str) -> Result<Vec<RecordedVersion>, Failure> {
    let name = deploy::record_name(stack);
    let Some(config) = snapshot.named(Kind::Config, &name).and_then(|object| object.dependency()) else {
        return Ok(Vec::new());
    };
    let Some(payload) = snapshot.payload(&config.payload_id()) else { return Ok(Vec::new()) };
    let written_at = convert::time(payload.meta.created_at);
    deploy::recorded_versions(payload.data.expose(), config.data_version, written_at).map_err(|error| {
        let advice = format!("discard it with `swarmlite config rm {name}`");
        Failure::new(409, format_args!("cannot read the history of stack {stack}: {error}; {advice}"))
    })
}

/// Returns the secrets and configs whose data differs between two versions.
fn changed_data(snapshot: &Snapshot, before: &VersionOutcome, after: &VersionOutcome) -> Vec<Dependency> {
    let earlier = before.data.iter().map(|id| (&id.of, id)).collect::<BTreeMap<_, _>>();
    let is_changed = |new: &&PayloadId| {
        let is_equal =
            |old: &PayloadId| snapshot.payload(old).zip(snapshot.payload(new)).is_some_and(|(a, b)| a.data == b.data);
        earlier.get(&new.of).is_some_and(|old| old != new && !is_equal(old))
    };
    after.data.iter().filter(is_changed).filter_map(|id| snapshot.dependency(&id.of)).collect()
}

fn describe(
    snapshot: &Snapshot,
    rollouts: &StackRollouts,
    stack: &str,
    version: &RecordedVersion,
    previous: Option<&RecordedVersion>,
) -> StackVersion {
    let (stamp, none) = (&version.stamp, DeployedSpecs::default());
    let outcome = rollouts.versions.get(&stamp.number);
    let both = previous.and_then(|previous| rollouts.versions.get(&previous.stamp.number)).zip(outcome);
    let data = both.map(|(before, after)| changed_data(snapshot, before, after)).unwrap_or_default();
    let mut differences = differences(previous.map_or(&none, |previous| &previous.specs), &version.specs);
    differences.extend(data.iter().map(|object| Difference {
        kind: object.id.kind().as_str(),
        name: object.spec.name.as_str(),
        verb: "changed",
        details: "data".to_owned(),
    }));
    let (kind, restores, origin) = match stamp.kind {
        VersionKind::Deploy => ("deploy", None, String::new()),
        VersionKind::Rollback(number) => ("rollback", Some(number), format!("rollback to {number}: ")),
        VersionKind::Found => ("found", None, "found by the next deployment: ".to_owned()),
    };
    let summary = match previous {
        _ if stamp.restart_of.is_some() => "restart".to_owned(),
        Some(_) => summarize(stack, &differences),
        None if stamp.number == 1 => "first version".to_owned(),
        None => "oldest recorded version".to_owned(),
    };
    let line = |difference: &Difference<'_>| {
        printable(&format!("{} {}: {}", difference.kind, difference.name, difference.details))
    };
    StackVersion {
        version: stamp.number,
        created_at: stamp.at,
        user: printable(&stamp.user),
        kind: kind.to_owned(),
        restores,
        summary: printable(&format!("{origin}{summary}")),
        previous: previous.map(|previous| previous.stamp.number),
        changes: differences.iter().map(line).collect(),
        outcome: outcome.and_then(|outcome| outcome.state).map_or("", |state| state.as_str()).to_owned(),
        cause: outcome
            .and_then(|outcome| outcome.failures.first())
            .map(|failure| printable(&failure.cause))
            .unwrap_or_default(),
        commit: printable(&stamp.commit),
        backup: outcome.and_then(backup),
        variables: stamp.inputs.variables.iter().map(|name| printable(name)).collect(),
    }
}

fn backup(outcome: &VersionOutcome) -> Option<VersionBackup> {
    let volumes = outcome.backups.iter().map(|(name, backup)| (name.to_string(), convert::volume_backup(backup)));
    Some(VersionBackup {
        version: outcome.backed_up_version,
        time: convert::time(outcome.backups.values().map(|backup| backup.time).min()?),
        volumes: volumes.collect(),
    })
}

/// Replaces control characters, because anyone who deploys the stack can write to its record.
pub(super) fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn summarize(stack: &str, differences: &[Difference<'_>]) -> String {
    let prefix = format!("{stack}_");
    let words = |difference: &Difference<'_>| {
        let kind = if difference.kind == "service" { String::new() } else { format!("{} ", difference.kind) };
        format!("{kind}{} {}", difference.name.strip_prefix(&prefix).unwrap_or(difference.name), difference.verb)
    };
    let named = differences.iter().take(SUMMARY_OBJECTS_MAX).map(words).collect::<Vec<_>>().join(", ");
    match differences.len().saturating_sub(SUMMARY_OBJECTS_MAX) {
        _ if differences.is_empty() => "no differences".to_owned(),
        0 => named,
        more => format!("{named}, and {more} more"),
    }
}

fn differences<'a>(before: &'a DeployedSpecs, after: &'a DeployedSpecs) -> Vec<Difference<'a>> {
    let mut all = compare("service", &before.by_name(), &after.by_name(), |old, new| match old {
        None => match comparable([new]) {
            [Some(new)] => format!("new: {}", service_summary(&new)),
            [None] => "new".to_owned(),
        },
        Some(old) => match comparable([old, new]) {
            [Some(old), Some(new)] => service_changes(&old, &new).join(", "),
            _ => "settings".to_owned(),
        },
    });
    let details = |old: Option<&NetworkCreate>, _: &NetworkCreate| old.map_or("new", |_| "settings").to_owned();
    all.extend(compare("network", &networks(before), &networks(after), details));
    all
}

fn networks(specs: &DeployedSpecs) -> BTreeMap<&str, &NetworkCreate> {
    specs.networks.iter().map(|network| (network.name.as_str(), network)).collect()
}

/// Compares objects by name. `details` describes a new or changed one, and is empty if the change has no effect.
fn compare<'a, T: PartialEq>(
    kind: &'static str,
    before: &BTreeMap<&'a str, &T>,
    after: &BTreeMap<&'a str, &T>,
    details: impl Fn(Option<&T>, &T) -> String,
) -> Vec<Difference<'a>> {
    let mut all = Vec::new();
    for (&name, &new) in after {
        let old = before.get(name).copied();
        if old != Some(new) {
            let verb = if old.is_some() { "changed" } else { "new" };
            all.push(Difference { kind, name, verb, details: details(old, new) });
        }
    }
    for &name in before.keys().filter(|name| !after.contains_key(*name)) {
        all.push(Difference { kind, name, verb: "removed", details: "removed".to_owned() });
    }
    all.retain(|difference| !difference.details.is_empty());
    all
}
