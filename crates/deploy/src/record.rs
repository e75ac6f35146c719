//! Records the last ten versions of a stack, for `stack history` and `stack rollback`. The record is a config of
//! the stack, so that it is available from any host and is removed with the stack. The managers protect the record's
//! images from cleanup, and read them with [`model::RecordedImages`].
//!
//! The record is one JSON object with the fields of [`History`] and of [`LastTwo`]. Release 0.2.0 reads the latter,
//! and drops the former when it writes.

use crate::context::Context;
use crate::error::CommandError;
use crate::lookup::Verdicts;
use docker_api::{Data, GoTime, NetworkCreate, SecretOrConfig, SecretOrConfigSpec, ServiceSpec};
use model::limits::STACK_VERSIONS_MAX as MAX_VERSIONS;
use serde::{Deserialize, Serialize};
use stack::{STACK_LABEL, Stack, StackService};
use std::collections::{BTreeMap, BTreeSet};

/// The size limit of a config.
const MAX_RECORD_BYTES: usize = 500 << 10;
/// The length limit of a config name.
const MAX_NAME_LEN: usize = 64;

/// The networks and services of a deployment as sent to the API, except that they refer to other objects by name
/// instead of by ID.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct DeployedSpecs {
    /// The stack's own networks.
    pub networks: Vec<NetworkCreate>,
    /// The services, each after its dependencies.
    pub services: Vec<ServiceSpec>,
}

/// The origin of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VersionKind {
    /// A deployment, or any version that release 0.2.0 recorded.
    #[default]
    Deploy,
    /// A rollback to the version with this number.
    Rollback(u64),
    /// The state in which a deployment found the services, if it differed from the record.
    Found,
}

/// The number and origin of a version, as reported by the client that recorded it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct VersionStamp {
    /// The version's number.
    pub number: u64,
    /// The time at which it was recorded, if known.
    pub at: Option<GoTime>,
    /// The user's name, or empty.
    pub user: String,
    /// The origin.
    pub kind: VersionKind,
    /// The Git commit of the deployed files, or empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub commit: String,
    /// The variables and files of its deployment.
    #[serde(flatten)]
    pub inputs: Inputs,
    /// The version whose release it only restarted, as release 0.6.0 recorded it. A rollback goes back from that one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart_of: Option<u64>,
}

/// The inputs of a deployment that a later one could leave out by accident.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inputs {
    /// The names of the variables that the files used, and that were not empty. Their values may be secret.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub variables: BTreeSet<String>,
    /// The files as the user named them. Empty if a deployment without `-c` would read them all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub files: Vec<String>,
}

/// A version of a stack.
#[derive(Debug, Clone, PartialEq)]
pub struct RecordedVersion {
    /// The number and origin.
    pub stamp: VersionStamp,
    /// The networks and services.
    pub specs: DeployedSpecs,
}

/// The record of a stack. The default is that of a stack without one.
#[derive(Debug, Default)]
pub(super) struct DeploymentRecord {
    /// The versions, newest first.
    pub(super) versions: Vec<RecordedVersion>,
    /// When the record's config was last changed.
    pub(super) written_at: GoTime,
    /// The ID and object version of that config.
    config: Option<(String, u64)>,
    verdicts: Verdicts,
}

/// The stored form of the newest two versions.
#[derive(Serialize, Deserialize)]
struct LastTwo<S> {
    now: S,
    before: Option<S>,
}

/// The stored form of everything else.
#[derive(Default, Serialize, Deserialize)]
struct History {
    /// The stamps of all versions, newest first.
    stamps: Vec<VersionStamp>,
    /// The versions after [`LastTwo`], newest first.
    older: Vec<OlderSpecs>,
}

#[derive(Serialize, Deserialize)]
struct OlderSpecs {
    networks: Vec<NetworkCreate>,
    services: Vec<OlderService>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum OlderService {
    /// The name of a service that has the same spec in the next newer version.
    Same(String),
    Spec(Box<ServiceSpec>),
}

/// The stored form of a record. The newest two versions come last, because managers up to release 0.5.0 tell nodes to
/// keep only the images from there on.
#[derive(Serialize)]
struct Stored<'a> {
    #[serde(flatten)]
    history: Option<History>,
    #[serde(flatten)]
    last_two: LastTwo<&'a DeployedSpecs>,
}

/// Returns the name of the config that holds the record of a stack.
pub fn record_name(stack: &str) -> String {
    DeploymentRecord::name(stack)
}

/// Returns the versions in the data of a record, newest first. `data_version` and `written_at` are those of its config.
///
/// # Errors
/// Fails if no release could read the record.
pub fn recorded_versions(
    data: &[u8],
    data_version: u64,
    written_at: GoTime,
) -> Result<Vec<RecordedVersion>, serde_json::Error> {
    // Parse the parts separately. Release 0.2.0 deploys the last two versions even if the history is invalid, so
    // `newly_recorded` must still see them.
    let LastTwo::<DeployedSpecs> { now, before } = serde_json::from_slice(data)?;
    let History { mut stamps, older } = serde_json::from_slice(data).unwrap_or_default();
    let mut all: Vec<DeployedSpecs> = [now].into_iter().chain(before).collect();
    for specs in older.into_iter().take(MAX_VERSIONS - 2) {
        let Some(specs) = all.last().and_then(|newer| specs.expand(newer)) else { break };
        all.push(specs);
    }
    if stamps.len() < all.len() {
        // A write adds at most two versions, and the first write adds one. These numbers are therefore higher than any
        // that the config has held.
        all.truncate(2);
        let newest = data_version.saturating_mul(2).saturating_sub(1).max(all.len() as u64);
        let stamp = |number, at| VersionStamp { number, at, ..VersionStamp::default() };
        stamps = vec![stamp(newest, Some(written_at)), stamp(newest - 1, None)];
    }
    Ok(stamps.into_iter().zip(all).map(|(stamp, specs)| RecordedVersion { stamp, specs }).collect())
}

/// If the config `name` is the record of a stack, returns what any version in `data` has and all those in `old` lack.
pub fn newly_recorded(name: &str, data: &[u8], old: Option<&[u8]>) -> Option<convert::validate::NewlyRecorded> {
    name.strip_prefix(&DeploymentRecord::name(""))?;
    // A rollback cannot use a record that it cannot read.
    let read = |data: &[u8]| recorded_versions(data, 0, GoTime::default()).unwrap_or_default();
    let (versions, old) = (read(data), old.map(read).unwrap_or_default());
    let (mut networks, mut services) = (Seen::default(), Seen::default());
    for RecordedVersion { specs, .. } in &old {
        for network in &specs.networks {
            networks.insert(&network.name, network);
        }
        for service in &specs.services {
            services.insert(&service.name, service);
        }
    }
    let mut new = convert::validate::NewlyRecorded::default();
    for RecordedVersion { specs, .. } in &versions {
        let added: Vec<&ServiceSpec> =
            specs.services.iter().filter(|&spec| services.insert(&spec.name, spec)).collect();
        let used: BTreeSet<&String> = added.iter().flat_map(|s| &s.task_template.networks).map(|n| &n.target).collect();
        for network in &specs.networks {
            if networks.insert(&network.name, network) {
                new.networks.push(network.clone());
            } else if used.contains(&network.name) {
                new.used_networks.push(network.clone());
            }
        }
        new.services.extend(added.into_iter().cloned());
    }
    Some(new)
}

/// A set of definitions, grouped by name.
#[derive(Default)]
struct Seen<'a, T>(BTreeMap<&'a str, Vec<&'a T>>);

impl<'a, T: PartialEq> Seen<'a, T> {
    /// Adds a definition, and returns whether it is new. Two valid records have at most one definition of a name per
    /// version. Further ones always count as new, so that a forged record cannot make the cost quadratic.
    fn insert(&mut self, name: &'a str, definition: &'a T) -> bool {
        let known = self.0.entry(name).or_default();
        let is_new = !known.contains(&definition);
        if is_new && known.len() < 2 * MAX_VERSIONS {
            known.push(definition);
        }
        is_new
    }
}

/// Returns the JSON of as many of the newest versions as fit into a config, and their count.
fn encode(versions: &[RecordedVersion]) -> Option<(Vec<u8>, usize)> {
    let attempt = |count: usize, has_history: bool| {
        let kept = &versions[..count];
        let history = has_history.then(|| History {
            stamps: kept.iter().map(|version| version.stamp.clone()).collect(),
            older: kept.windows(2).skip(1).map(|pair| OlderSpecs::new(&pair[1].specs, &pair[0].specs)).collect(),
        });
        let last_two = LastTwo { now: &kept[0].specs, before: kept.get(1).map(|version| &version.specs) };
        let data = serde_json::to_vec(&Stored { history, last_two }).ok()?;
        (data.len() < MAX_RECORD_BYTES).then_some((data, count))
    };
    // The last two versions matter more than their stamps.
    let counts = 1..=versions.len().min(MAX_VERSIONS);
    counts
        .rev()
        .find_map(|count| attempt(count, true).or_else(|| if count <= 2 { attempt(count, false) } else { None }))
}

// === impl DeployedSpecs ===

impl DeployedSpecs {
    /// Returns the services by name.
    pub fn by_name(&self) -> BTreeMap<&str, &ServiceSpec> {
        self.services.iter().map(|spec| (spec.name.as_str(), spec)).collect()
    }
}

// === impl OlderSpecs ===

impl OlderSpecs {
    fn new(specs: &DeployedSpecs, newer: &DeployedSpecs) -> OlderSpecs {
        let mut newer = newer.by_name();
        let store = |spec: &ServiceSpec| match newer.remove(spec.name.as_str()) {
            Some(same) if same == spec => OlderService::Same(spec.name.clone()),
            _ => OlderService::Spec(Box::new(spec.clone())),
        };
        OlderSpecs { networks: specs.networks.clone(), services: specs.services.iter().map(store).collect() }
    }

    /// Returns `None` if `newer` lacks a service. Each one can be named only once, which bounds the size of the result.
    fn expand(self, newer: &DeployedSpecs) -> Option<DeployedSpecs> {
        let mut newer = newer.by_name();
        let load = |service: OlderService| match service {
            OlderService::Same(name) => newer.remove(name.as_str()).cloned(),
            OlderService::Spec(spec) => Some(*spec),
        };
        let services = self.services.into_iter().map(load).collect::<Option<Vec<_>>>()?;
        Some(DeployedSpecs { networks: self.networks, services })
    }
}

// === impl DeploymentRecord ===

impl DeploymentRecord {
    pub(super) fn name(stack: &str) -> String {
        format!("swarmlite.stack.{stack}")
    }

    /// Reads a stack's record. Returns `None` if there is no record, for example because the stack was deployed with
    /// the `docker` CLI.
    pub(super) async fn read(ctx: &dyn Context, stack: &str) -> Result<Option<DeploymentRecord>, CommandError> {
        let name = DeploymentRecord::name(stack);
        let Some(config) = ctx.lookup().secret_or_config("config", &name).await? else { return Ok(None) };
        let SecretOrConfig { id, version, updated_at, spec, data_version, .. } = config;
        let versions = recorded_versions(&spec.data.0, data_version, updated_at).map_err(|error| {
            CommandError::text(format!(
                "cannot read the rollback history of stack {stack} from config {name}: {error}; \
                 discard the history with `swarmlite config rm {name}`, and deploy again"
            ))
        })?;
        let verdicts = ctx.lookup().verdicts();
        Ok(Some(DeploymentRecord { versions, written_at: updated_at, config: Some((id, version.index)), verdicts }))
    }

    /// Returns the versions, newest first, without those that the leader has rolled back completely.
    pub(super) fn effective(&self) -> impl Iterator<Item = &RecordedVersion> {
        self.versions.iter().filter(|version| self.verdicts.rolled_back.get(&version.stamp.number) != Some(&true))
    }

    /// Returns the current version.
    pub(super) fn now(&self) -> Option<&DeployedSpecs> {
        self.effective().next().map(|version| &version.specs)
    }

    /// Returns the numbers of the newest `count` versions.
    pub(super) fn numbers(&self, count: usize) -> Vec<u64> {
        self.versions.iter().take(count).map(|version| version.stamp.number).collect()
    }

    /// Returns the number of the version that the current one replaces, or 0.
    pub(super) fn replaced_number(&self) -> u64 {
        self.effective().nth(1).map_or(0, |version| version.stamp.number)
    }

    /// Returns the inputs of the version `number`, or else of the last deployment that still applies.
    pub(super) fn inputs(&self, number: Option<u64>) -> Inputs {
        let version = match number {
            Some(number) => self.versions.iter().find(|version| version.stamp.number == number),
            None => {
                self.effective().find(|v| v.stamp.kind != VersionKind::Found || v.stamp.inputs != Inputs::default())
            }
        };
        version.map(|version| version.stamp.inputs.clone()).unwrap_or_default()
    }

    /// Returns the services of the current version and of the one before it, which defaults to the current one.
    pub(super) fn last_two(&self) -> [BTreeMap<&str, &ServiceSpec>; 2] {
        [self.effective().next(), self.effective().take(2).last()]
            .map(|version| version.map(|version| version.specs.by_name()).unwrap_or_default())
    }

    /// Returns the versions that are not known to be bad, newest first. The state that a deployment found is bad if a
    /// failed version had left it behind.
    pub(super) fn good(&self) -> impl Iterator<Item = &RecordedVersion> {
        self.versions.iter().filter(|RecordedVersion { stamp, .. }| {
            let previous = stamp.number.saturating_sub(1);
            let follows_failure =
                self.verdicts.unproven.contains(&previous) && !self.verdicts.rolled_back.contains_key(&previous);
            !(self.verdicts.unproven.contains(&stamp.number) || stamp.kind == VersionKind::Found && follows_failure)
        })
    }

    /// Returns the last good version before the one that introduced the current release.
    pub(super) fn previous_good(&self) -> Option<&RecordedVersion> {
        let origin = self.origin()?;
        self.good().find(|version| version.stamp.number < origin)
    }

    /// Returns the number of the version that introduced the current release, before any rollback to it or restart.
    pub(super) fn origin(&self) -> Option<u64> {
        let mut origin = self.effective().next()?.stamp.number;
        for RecordedVersion { stamp, .. } in &self.versions {
            match (stamp.number == origin, stamp.kind, stamp.restart_of) {
                (true, VersionKind::Rollback(earlier), _) | (true, _, Some(earlier)) => origin = earlier,
                _ => {}
            }
        }
        Some(origin)
    }

    /// Adds a version, and gives it the next number and the time. A series of failures does not push the
    /// last two good releases out.
    pub(super) fn push(&mut self, ctx: &dyn Context, stamp: VersionStamp, specs: DeployedSpecs) {
        let needed: Vec<u64> =
            self.good().take(2).chain(self.previous_good()).map(|version| version.stamp.number).collect();
        let oldest = self.versions.iter().rposition(|version| !needed.contains(&version.stamp.number));
        if let Some(oldest) = oldest.filter(|_| self.versions.len() >= MAX_VERSIONS) {
            self.versions.remove(oldest);
        }
        let number = self.versions.first().map_or(1, |newest| newest.stamp.number.saturating_add(1));
        let at = Some(GoTime::from_unix_ns(u64::try_from(ctx.unix_now().as_nanos()).unwrap_or(u64::MAX)));
        self.versions.insert(0, RecordedVersion { stamp: VersionStamp { number, at, ..stamp }, specs });
    }

    /// Returns the record as a config, with the number of versions that fit into it. Prints a note if a rollback will
    /// not be possible.
    pub(super) fn to_config(&self, ctx: &dyn Context, stack: &str) -> Option<(SecretOrConfigSpec, usize)> {
        let name = DeploymentRecord::name(stack);
        let warn =
            |why: &str| ctx.warn(&format!("Note: `swarmlite stack rollback` cannot undo this deployment: {why}"));
        if let Some(problem) = DeploymentRecord::name_problem(stack) {
            warn(&problem);
            return None;
        }
        let encoded = encode(&self.versions);
        if encoded.as_ref().is_none_or(|(_, count)| *count < self.versions.len().min(2)) {
            warn(&format!("the specs of the last two deployments together exceed {} KiB", MAX_RECORD_BYTES >> 10));
        }
        let ((data, count), labels) = (encoded?, BTreeMap::from([(STACK_LABEL.to_owned(), stack.to_owned())]));
        Some((SecretOrConfigSpec { name, labels, data: Data(data), ..SecretOrConfigSpec::default() }, count))
    }

    /// Returns why a stack with this name can have no record.
    pub(super) fn name_problem(stack: &str) -> Option<String> {
        let max = MAX_NAME_LEN - DeploymentRecord::name("").len();
        if stack.len() > max {
            return Some(format!("the stack name is too long (maximum {max} characters)"));
        }
        stack.ends_with(['-', '_', '.']).then(|| "the stack name must end with a letter or a digit".to_owned())
    }

    /// Makes a dry run of [`DeploymentRecord::write`].
    pub(super) async fn check_write(self, ctx: &dyn Context, stack: &str) -> Result<(), CommandError> {
        let Some((config, _)) = self.to_config(ctx, stack) else { return Ok(()) };
        self.send(ctx, config, vec![("plan", "1".to_owned())]).await
    }

    /// Stores the record. Fails if another client has written it since it was read, because that would repeat a number.
    pub(super) async fn write(self, ctx: &dyn Context, stack: &str) -> Result<(), CommandError> {
        match (self.to_config(ctx, stack), &self.config) {
            (Some((config, _)), _) => self.send(ctx, config, Vec::new()).await,
            // A rollback that used the old record would go back by more than one deployment.
            (None, Some((id, _))) => Ok(ctx.client().delete(&format!("/configs/{id}"), &[]).await?),
            (None, None) => Ok(()),
        }
    }

    async fn send(
        self,
        ctx: &dyn Context,
        config: SecretOrConfigSpec,
        mut query: Vec<(&'static str, String)>,
    ) -> Result<(), CommandError> {
        match self.config {
            None => ctx.client().post("/configs/create", &query, &config).await?,
            Some((id, version)) => {
                query.push(("version", version.to_string()));
                ctx.client().post(&format!("/configs/{id}/update"), &query, &config).await?
            }
        };
        Ok(())
    }
}

impl From<DeployedSpecs> for Stack {
    fn from(deployed: DeployedSpecs) -> Stack {
        let service = |spec| StackService { spec, ..StackService::default() };
        Stack {
            networks: deployed.networks,
            services: deployed.services.into_iter().map(service).collect(),
            ..Stack::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    /// Returns the versions `count` to 1. The service `web` differs in each of them, and `db` in none.
    fn versions(count: u64, web_bytes: usize, db_bytes: usize) -> Vec<RecordedVersion> {
        let service = |name: &str, label: String| ServiceSpec {
            name: name.into(),
            labels: [("a".to_owned(), label)].into(),
            ..ServiceSpec::default()
        };
        let version = |number: u64| {
            let web = service("web", format!("{number}{}", "w".repeat(web_bytes)));
            let services = vec![service("db", "d".repeat(db_bytes)), web];
            let stamp = VersionStamp { number, ..VersionStamp::default() };
            RecordedVersion { stamp, specs: DeployedSpecs { networks: Vec::new(), services } }
        };
        (1..=count).rev().map(version).collect()
    }

    fn decode(data: &[u8], data_version: u64) -> Vec<RecordedVersion> {
        recorded_versions(data, data_version, GoTime::default()).unwrap()
    }

    #[test]
    fn oldest_versions_are_dropped_first() {
        for (web_bytes, db_bytes, kept) in [(1, 200_000, 10), (120_000, 1, 4), (300_000, 1, 1)] {
            let all = versions(12, web_bytes, db_bytes);
            assert!(decode(&encode(&all).unwrap().0, 12) == all[..kept], "{web_bytes}");
        }
    }

    #[test]
    fn newest_two_versions_end_the_record() {
        let text = String::from_utf8(encode(&versions(4, 1, 1)).unwrap().0).unwrap();
        let (_, end) = text.split_once(r#""now":{"#).unwrap();
        assert_eq!(["4w", "3w", "2w", "1w"].map(|label| end.contains(label)), [true, true, false, false]);
    }

    #[test]
    fn managers_find_the_images_of_all_versions() {
        let mut all = versions(4, 1, 1);
        for RecordedVersion { stamp, specs } in &mut all {
            let web = specs.services[1].task_template.container_spec.get_or_insert_default();
            web.image = format!("web:{}", stamp.number);
            web.labels.insert("Image".into(), "label".into());
        }
        let data = encode(&all).unwrap().0;
        let images = model::RecordedImages::new(&data);
        assert_eq!(images.last_two(), ["web:4", "web:3"]);
        assert_eq!(images.all(), ["web:4", "web:3", "web:2", "web:1"]);
        let mut broken: Value = serde_json::from_slice(&data).unwrap();
        broken["older"] = json!(1);
        assert_eq!(model::RecordedImages::new(broken.to_string().as_bytes()).all(), ["web:4", "web:3"]);
        assert!(model::RecordedImages::new(b"{").all().is_empty());
    }

    #[test]
    fn two_versions_that_fit_without_stamps_are_kept() {
        let small = versions(2, 0, 0);
        let overhead = serde_json::to_vec(&LastTwo { now: &small[0].specs, before: Some(&small[1].specs) }).unwrap();
        let all = versions(3, (MAX_RECORD_BYTES - 1 - overhead.len()) / 2, 0);
        assert_eq!(encode(&all).unwrap().1, 2);
    }

    #[test]
    fn numbers_increase_after_an_earlier_release_rewrites_the_record() {
        // Three writes can add five versions.
        let all = versions(5, 1, 1);
        let LastTwo::<DeployedSpecs> { now, before } = serde_json::from_slice(&encode(&all).unwrap().0).unwrap();
        let swapped = serde_json::to_vec(&LastTwo { now: before.unwrap(), before: Some(now) }).unwrap();
        let read = decode(&swapped, 4);
        assert_eq!(Vec::from_iter(read.iter().map(|version| version.stamp.number)), [7, 6]);
        assert_eq!(read[0].specs, all[1].specs);
    }

    #[test]
    fn definitions_of_one_name_are_compared_with_a_bounded_number() {
        let (definitions, mut seen) = (Vec::from_iter(0..100_u32), Seen::default());
        for definition in &definitions {
            assert!(seen.insert("web", definition));
        }
        assert_eq!(seen.0["web"].len(), 2 * MAX_VERSIONS);
        assert!(!seen.insert("web", &definitions[0]) && seen.insert("web", &definitions[99]));
    }

    #[test]
    fn every_usable_version_is_checked() {
        let old = encode(&versions(10, 1, 1)).unwrap().0;
        let count_new = |data: &[u8]| newly_recorded(&record_name("shop"), data, Some(&old)).unwrap().services.len();
        assert_eq!(count_new(&old), 0);
        for at in 0..MAX_VERSIONS {
            let mut all = versions(10, 1, 1);
            all[at].specs.services[0].name = "planted".into();
            assert_eq!(count_new(&encode(&all).unwrap().0), 1, "{at}");
        }
        let mut broken: Value = serde_json::from_slice(&old).unwrap();
        broken["older"] = json!(1);
        broken["before"]["services"][0]["Name"] = json!("planted");
        assert_eq!(count_new(broken.to_string().as_bytes()), 1);
    }
}
