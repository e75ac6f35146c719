//! Converts loaded Compose files to the API objects that `docker stack deploy` would request.

mod build;
mod build_order;
mod build_secrets;
mod container;
mod depends_on;
mod deploy;
mod files;
mod links;
mod mounts;
mod networks;
mod one_shot;
mod own_proxy;
mod ports;
mod pre_start;
mod pull_policy;
mod reader;
mod secret_command;
mod secret_env;
mod service;
#[cfg(test)]
mod tests;
mod unsupported;

pub use build::{BuildMode, ImageBuild};
pub use pre_start::pre_start_owner;
pub use pull_policy::PullPolicy;
pub use secret_env::SECRET_ENV_LABEL;

use crate::file_source::Variables;
use crate::secret_use::build_only_secrets;
use crate::{Diagnostic, Dialect, FileSource, LoadedProject, Location, ProjectDirectory};
use docker_api::Data;
use docker_api::{NetworkCreate, SecretOrConfigSpec, ServiceSpec};
use reader::{Field, Report};
use std::collections::{BTreeMap, BTreeSet};

/// The label with the name of an object's stack.
pub const STACK_LABEL: &str = "com.docker.stack.namespace";
/// The label with a service's image as written in its file, without the resolved digest.
pub const IMAGE_LABEL: &str = "com.docker.stack.image";

/// The label that lists a service's dependencies. The swarm waits for them before it starts or updates the service.
pub const DEPENDS_ON_LABEL: &str = labels::DEPENDS_ON;

/// The objects of a stack.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Stack {
    /// The networks to create if they do not exist.
    pub networks: Vec<NetworkCreate>,
    /// The networks that must already exist.
    pub external_networks: Vec<String>,
    /// The volumes that should already exist on a node.
    pub external_volumes: Vec<String>,
    /// Secrets, with their data.
    pub secrets: Vec<SecretOrConfigSpec>,
    /// The program and arguments that print a secret's data, by the secret's name. A secret that is listed here has no
    /// data yet. The CLI removes the entry when it runs the command.
    pub secret_commands: BTreeMap<String, Vec<String>>,
    /// Configs, with their data.
    pub configs: Vec<SecretOrConfigSpec>,
    /// The services, each after its dependencies. They refer to other objects by name.
    pub services: Vec<StackService>,
    /// The location of each object's definition. The key is the object's kind (`service`, `network`, `secret` or
    /// `config`) and its name in the swarm.
    pub origins: BTreeMap<(String, String), Origin>,
    /// The sources of the bind mounts that the files give as relative paths, by their absolute paths.
    pub relative_sources: BTreeMap<String, RelativeSource>,
    /// The reasons why the stack cannot be deployed. If there are any, its objects may be incomplete.
    pub problems: Vec<Diagnostic>,
    /// For each volume that replaces such mounts, the directories in which a node may already have its data.
    pub directories: BTreeMap<String, Vec<String>>,
    /// The archives that exceed a config, by the name of the config that links to each.
    pub archives: BTreeMap<String, LargeArchive>,
}

/// The source of a relative mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RelativeSource {
    /// The path from the directory of the first Compose file, such as `./data` or `../data`, or one such as `~/data`.
    pub path: String,
    /// The first mount with this source.
    pub origin: Origin,
    /// Whether a mount states `rw` or `read_only: false`.
    pub needs_writes: bool,
}

/// The location of an object's definition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// The file and line.
    pub location: Location,
    /// The path to the key, such as `services.web`.
    pub key: String,
}

/// A service of a stack.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct StackService {
    /// The spec to send to the API.
    pub spec: ServiceSpec,
    /// The services that it depends on, by full name.
    pub depends_on: BTreeMap<String, DependencyCondition>,
    /// The dependencies that may be absent.
    pub optional: BTreeSet<String>,
    /// The dependencies whose deployment also restarts it.
    pub restarts_with: BTreeSet<String>,
    /// Whether it is a job only because another service waits for its completion.
    pub is_implied_job: bool,
    /// How to build its image, if the image is to be built.
    pub build: Option<ImageBuild>,
    /// Whether it has no `image`, and its `build` section is ignored. The swarm must already have its image.
    pub is_unbuilt: bool,
    /// Whether it has both `build` and `image`, and `docker compose up` would try to pull that image first.
    pub is_published: bool,
    /// When its image is pulled.
    pub pull_policy: PullPolicy,
    /// The ports with `mode: ingress`, each by its published number, or else by its target.
    pub ingress_ports: Vec<u16>,
}

/// The files of a relative mount that travel as a pushed image.
#[derive(Debug, Clone, PartialEq)]
pub struct LargeArchive {
    /// The name of the image.
    pub image: String,
    /// The tar archive.
    pub data: Data,
}

/// The condition that a dependency must meet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DependencyCondition {
    /// Its containers have started. `stack deploy` treats this as `Running`.
    Started,
    /// Its tasks are running, and healthy if they have a health check.
    Running,
    /// It is a job that has completed.
    Completed,
}

/// The stack's name, which prefixes its objects, and the directory of its files.
#[derive(Debug, Clone, Copy)]
struct StackScope<'a> {
    name: &'a str,
    directory: &'a ProjectDirectory,
    dialect: Dialect,
}

/// The top-level definitions that services refer to by name.
struct Definitions {
    networks: BTreeMap<String, networks::NetworkDefinition>,
    volumes: BTreeMap<String, mounts::VolumeDefinition>,
    secrets: BTreeMap<String, String>,
    configs: BTreeMap<String, String>,
}

/// Converts loaded files to the stack `name`. Returns the stack with its notes (warnings), or all errors.
pub fn convert(
    name: &str,
    loaded: &LoadedProject,
    directory: &ProjectDirectory,
    file_source: &dyn FileSource,
) -> Result<(Stack, Vec<Diagnostic>), Vec<Diagnostic>> {
    convert_with(name, loaded, directory, file_source, BuildMode::Never, Dialect::Swarm)
}

/// Like [`convert`], but in the given dialect, and with the `build` sections that `builds` selects.
pub fn convert_with(
    name: &str,
    loaded: &LoadedProject,
    directory: &ProjectDirectory,
    file_source: &dyn FileSource,
    builds: BuildMode,
    dialect: Dialect,
) -> Result<(Stack, Vec<Diagnostic>), Vec<Diagnostic>> {
    let (stack, notes) = convert_leniently(name, loaded, directory, file_source, builds, dialect);
    if stack.problems.is_empty() { Ok((stack, notes)) } else { Err(stack.problems) }
}

/// Like [`convert_with`], but leaves the errors in [`Stack::problems`], so that later checks can add theirs.
pub fn convert_leniently(
    name: &str,
    loaded: &LoadedProject,
    directory: &ProjectDirectory,
    file_source: &dyn FileSource,
    builds: BuildMode,
    dialect: Dialect,
) -> (Stack, Vec<Diagnostic>) {
    let (report, scope) = (Report::new(dialect), StackScope { name, directory, dialect });
    let variables = Variables { file_source, defaults: loaded.defaults.clone() };
    let tree = &loaded.tree;
    let mut top = report.root(tree).section();
    // The loader has already handled these keys. Consume them, so that they are not reported as unknown.
    let _ = (top.take("version"), top.take("name"));
    let mut stack = Stack::default();
    let (build_only, build_secrets) = (build_only_secrets(tree), build_secrets::definitions(tree));
    let secrets = top.take("secrets");
    let definitions = Definitions {
        networks: networks::definitions(scope, top.take("networks")),
        volumes: mounts::volumes(scope, top.take("volumes")),
        secrets: files::objects(
            scope,
            "secret",
            secrets.clone(),
            &build_only,
            &variables,
            &mut stack.secrets,
            &mut stack.secret_commands,
        ),
        configs: files::objects(
            scope,
            "config",
            top.take("configs"),
            &BTreeSet::new(),
            &variables,
            &mut stack.configs,
            &mut BTreeMap::new(),
        ),
    };
    match top.take("services").map(|services| (services.entries(), services)) {
        Some((entries, services)) if !entries.is_empty() => {
            let all = entries.iter().map(|(name, field)| {
                service::service(scope, name, field, &definitions, builds, &build_secrets, &variables)
            });
            let mut all: Vec<StackService> = all.collect();
            check_names(&all, &entries);
            links::apply(scope, &mut all, &entries, &networks::own(&definitions.networks));
            check_dependencies(scope, &mut all, &entries);
            build_order::check(scope, &all, &entries);
            depends_on::note_health_waits(scope, &all, &entries);
            one_shot::convert_to_jobs(scope.dialect, &mut all, &entries);
            check_ports(scope, &all, &entries);
            if dialect == Dialect::Compose {
                own_proxy::prepare(&mut all, &entries);
            }
            pre_start::add_jobs(scope, &mut all, &entries, &definitions);
            stack.services = sort_by_dependencies(scope, all, |cycle| services.error(cycle));
            label_dependencies(&mut stack.services);
        }
        _ => report.root(tree).error("no services are defined: add them under the top-level `services` key"),
    }
    if let Some(section) = secrets {
        secret_command::drop_unused(&section, &definitions.secrets, &mut stack);
    }
    stack.external_volumes = definitions.volumes.values().filter_map(mounts::VolumeDefinition::external_name).collect();
    networks::add_used(definitions.networks, &mut stack);
    top.ignore(&[("models", unsupported::NO_MODELS)]);
    top.end();
    stack.origins = report.origins.take();
    stack.relative_sources = report.relative_sources.take();
    let (problems, notes) = report.end();
    (Stack { problems, ..stack }, notes)
}

/// Reports services whose keys differ only in dots and hyphens. `entries` holds their definitions, in the order of `all`.
fn check_names(all: &[StackService], entries: &[(&str, Field<'_>)]) {
    let mut first: BTreeMap<&String, &str> = BTreeMap::new();
    for (StackService { spec, .. }, (key, field)) in all.iter().zip(entries) {
        if let Some(other) = first.insert(&spec.name, key) {
            let name = &spec.name;
            field.error(format_args!("the service `{other}` is also named `{name}` in the swarm: rename one of them"));
        }
    }
}

/// Checks that all dependencies are defined, and drops optional ones that are absent. `entries` holds the
/// services' definitions, in the order of `all`.
fn check_dependencies(scope: StackScope<'_>, all: &mut [StackService], entries: &[(&str, Field<'_>)]) {
    let defined: BTreeSet<String> = all.iter().map(|service| service.spec.name.clone()).collect();
    for (StackService { depends_on, optional, .. }, (_, field)) in all.iter_mut().zip(entries) {
        depends_on.retain(|name, _| defined.contains(name) || !optional.contains(name));
        for key in depends_on.keys().filter(|name| !defined.contains(*name)).map(|name| scope.key(name)) {
            field.error(format_args!(
                "depends on undefined service `{key}`: check its name and profile, or set `required: false`"
            ));
        }
    }
}

/// Reports services that publish the same port, if at least one of them uses the routing mesh. The swarm also detects
/// this conflict, but only partway through a deployment, when the first service already exists.
fn check_ports(scope: StackScope<'_>, all: &[StackService], entries: &[(&str, Field<'_>)]) {
    // Both maps record the first service that publishes each port. `any` covers every publish mode, and `on_all_nodes`
    // covers only the routing mesh.
    let (mut any, mut on_all_nodes) = (BTreeMap::new(), BTreeMap::new());
    for (StackService { spec, .. }, (_, field)) in all.iter().zip(entries) {
        let ports = spec.endpoint_spec.iter().flat_map(|endpoint| &endpoint.ports);
        let mut conflict = None;
        for port in ports.filter(|port| port.published_port != 0) {
            let (key, own) = ((port.published_port, &port.protocol), &spec.name);
            let first = *any.entry(key).or_insert(own);
            let holder = if port.publish_mode == "host" {
                on_all_nodes.get(&key).copied()
            } else {
                on_all_nodes.entry(key).or_insert(own);
                Some(first)
            };
            // A service does not conflict with itself. Compare the names' pointers, which is cheaper than comparing
            // long names.
            conflict = conflict.or(holder.filter(|holder| !std::ptr::eq(*holder, own)).map(|name| (name, key.0)));
        }
        if let Some((name, port)) = conflict {
            field.error(format_args!("service `{}` also publishes port {port}: change one of them", scope.key(name)));
        }
    }
}

/// Sorts services after their dependencies, and otherwise keeps their order.
fn sort_by_dependencies(
    scope: StackScope<'_>,
    all: Vec<StackService>,
    report_cycle: impl FnOnce(String),
) -> Vec<StackService> {
    /// The maximum number of services listed in a cycle error.
    const MAX_LISTED: usize = 20;
    let positions: BTreeMap<&String, usize> = all.iter().enumerate().map(|(at, s)| (&s.spec.name, at)).collect();
    let (mut blockers, mut dependents) = (vec![0_usize; all.len()], vec![Vec::new(); all.len()]);
    for (at, service) in all.iter().enumerate() {
        for before in service.depends_on.keys().filter_map(|name| positions.get(name)) {
            blockers[at] += 1;
            dependents[*before].push(at);
        }
    }
    let mut ready: BTreeSet<usize> = (0..all.len()).filter(|at| blockers[*at] == 0).collect();
    let mut left: Vec<Option<StackService>> = all.into_iter().map(Some).collect();
    let mut ordered = Vec::new();
    while let Some(next) = ready.pop_first() {
        ordered.extend(left[next].take());
        for &dependent in &dependents[next] {
            blockers[dependent] -= 1;
            if blockers[dependent] == 0 {
                ready.insert(dependent);
            }
        }
    }
    let names: Vec<&str> = left.iter().flatten().take(MAX_LISTED).map(|s| scope.key(&s.spec.name)).collect();
    if !names.is_empty() {
        let more = if left.len() - ordered.len() > MAX_LISTED { ", …" } else { "" };
        let names = names.join(", ");
        report_cycle(format!("circular `depends_on`; these services are in a cycle or depend on one: {names}{more}"));
    }
    ordered
}

/// Stores each service's dependencies in its label.
fn label_dependencies(services: &mut [StackService]) {
    for StackService { spec, depends_on, .. } in services.iter_mut().filter(|service| !service.depends_on.is_empty()) {
        let before = depends_on.iter().map(|(name, condition)| match condition {
            DependencyCondition::Started | DependencyCondition::Running => name.clone(),
            DependencyCondition::Completed => format!("{name}:complete"),
        });
        spec.labels.insert(DEPENDS_ON_LABEL.to_owned(), before.collect::<Vec<_>>().join(","));
    }
}

// === impl StackScope ===

impl StackScope<'_> {
    fn name(self, name: &str) -> String {
        format!("{}_{name}", self.name)
    }

    /// Returns a service's name in the swarm. As in Docker Swarm, a key with dots is invalid for `stack deploy`.
    fn service(self, key: &str) -> String {
        match self.dialect {
            Dialect::Compose => model::compose_service_name(self.name, key),
            Dialect::Swarm => self.name(key),
        }
    }

    /// Returns a service's name for messages: its key in the Compose file, with hyphens for any dots.
    fn key(self, name: &str) -> &str {
        name.strip_prefix(self.name).and_then(|rest| rest.strip_prefix('_')).unwrap_or(name)
    }

    fn label(self, mut labels: BTreeMap<String, String>) -> BTreeMap<String, String> {
        labels.insert(STACK_LABEL.to_owned(), self.name.to_owned());
        labels
    }
}
