//! Reconciles a stack's objects with Compose files.

mod checks;
mod dry_run;
mod image;
pub(super) mod rollback;
mod sent_files;
mod undo;

use crate::compare::{is_equivalent, is_stable_spec};
use crate::context::Context;
use crate::copy::{CopyDeployment, CopyFlags};
use crate::error::CommandError;
use crate::lookup::{find_network, find_secret_or_config};
use crate::record::{DeployedSpecs, DeploymentRecord};
use crate::resolve::RegistryTimeouts;
use crate::update::ServiceUpdate;
use crate::volume_order::volumes;
use crate::{plan, ports, references, secrets};
use async_trait::async_trait;
use compact::Collect;
use docker_api::client::{decode, filters_query};
use docker_api::{
    DryRunReport, Ipam, Mount, MountDriver, NetworkCreate, SecretOrConfig, SecretOrConfigSpec, Service,
    ServiceCreateResponse, ServiceSpec, TaskSpec, UpdateStatus,
};
use futures::future::LocalBoxFuture;
use model::familiar_name;
use stack::{STACK_LABEL, Stack, StackService};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

/// The engine's predefined networks, which exist on every node.
const PREDEFINED_NETWORKS: [&str; 3] = ["host", "bridge", "none"];

/// How many times to retry an update after a version conflict.
const MAX_CONFLICT_RETRIES: u32 = 10;

/// The options of a deployment.
#[derive(Debug, Clone, Copy, Default)]
pub struct Options {
    /// Whether to return a plan instead of changing anything.
    pub plan: bool,
    /// Whether to remove the stack's services that the Compose files do not define.
    pub prune: bool,
    /// When to query the registry for an image's digest.
    pub resolve_image: ResolveImage,
}

/// When to query the registry for an image's digest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ResolveImage {
    /// On every deployment.
    #[default]
    Always,
    /// Only if the image in the file has changed.
    Changed,
    /// Never query the registry.
    Never,
}

/// The images and registry credentials on the machine of the user who deploys.
#[async_trait(?Send)]
pub trait LocalImages {
    /// Builds the stack's images, and pins each service to the digest of its image.
    async fn build(&self, stack: &mut Stack) -> Result<(), CommandError>;

    /// Pushes the built images to the swarm. Called after validation, and before anything else changes.
    async fn push(&self) -> Result<(), CommandError>;

    /// Returns the `X-Registry-Auth` header for an image, or `None` if no credentials are to be sent.
    async fn registry_auth(&self, image: &str) -> Result<Option<String>, CommandError>;
}

/// The result of a deployment or a rollback.
pub enum Outcome {
    /// Nothing was changed, because only a plan was requested.
    Planned(Box<DryRunReport>),
    /// The swarm accepted all changes. The services may still be converging.
    Applied(AppliedStack),
}

/// A stack whose changes the swarm has accepted.
pub struct AppliedStack {
    /// The services, each after its dependencies.
    pub services: Vec<StackService>,
    /// The IDs of the services, by name.
    pub ids: BTreeMap<String, String>,
    /// Whether the stack is a copy, whose volumes may still be waiting for their data.
    pub is_copy: bool,
    /// The services before the deployment, by name.
    existing: BTreeMap<String, Service>,
    is_rollback: bool,
}

/// A deployment in progress.
struct Deployment<'a> {
    ctx: &'a dyn Context,
    stack: &'a str,
    options: Options,
    images: Option<&'a dyn LocalImages>,
    /// Present if the stack is a copy.
    copy: Option<CopyDeployment>,
    /// The names of the services to remove.
    to_remove: BTreeSet<String>,
    /// The version that a `stack rollback` restores. A rollback must not wait for canaries to be promoted.
    restores: Option<u64>,
    /// The stack's existing services, by name.
    existing: BTreeMap<String, Service>,
    /// The IDs of the deployed services, by name.
    ids: BTreeMap<String, String>,
    /// The names of the services that were created or updated.
    changed: BTreeSet<String>,
    registry_timeouts: RegistryTimeouts,
    /// Whether the search for rebuilt images has timed out. It is then skipped for the remaining services.
    has_engine_timed_out: Cell<bool>,
}

/// A service that is ready to be sent, with its references resolved to IDs and its image pinned.
struct ResolvedService {
    spec: ServiceSpec,
    auth: Vec<(&'static str, String)>,
    /// A warning about its image.
    warning: Option<String>,
    /// Whether the service refers to a network, secret or config that does not exist yet. If so, `spec` has names
    /// instead of IDs.
    needs_new_objects: bool,
}

/// The validated steps of a deployment.
struct DeploySteps<'s> {
    new_networks: Vec<&'s NetworkCreate>,
    /// The secrets and configs: the kind, the definition, and the existing object if there is one.
    files: Vec<(&'static str, &'s SecretOrConfigSpec, Option<SecretOrConfig>)>,
    /// The services, in the order of the stack.
    resolved: Vec<ResolvedService>,
    /// The order in which the services are deployed, as indexes into `resolved`.
    order: Vec<usize>,
    /// Updates that free ports before any other service is changed.
    port_releases: Vec<ServiceSpec>,
    deployed: DeployedSpecs,
    /// Whether this is the first deployment: the stack has no services and no deployment record.
    is_first: bool,
}

/// The objects that a deployment creates before its services, by kind and name.
type NewObjects<'s> = BTreeSet<(&'static str, &'s str)>;

/// Deploys a stack whose files have been read. Without `images`, nothing is built and no credentials are sent. The caller
/// must have run the commands of the secrets, unless it requests a plan. A stack that is a copy stays one, whatever
/// `copy_flags` says.
///
/// # Errors
/// Fails if the swarm would reject the stack, or if a step fails. The message describes the state of the stack.
pub fn deploy<'a>(
    ctx: &'a dyn Context,
    stack_name: &'a str,
    mut stack: Stack,
    options: Options,
    copy_flags: &'a CopyFlags,
    images: Option<&'a dyn LocalImages>,
) -> LocalBoxFuture<'a, Result<Outcome, CommandError>> {
    Box::pin(async move {
        if !options.plan {
            secrets::reject_commands(&stack)?;
        }
        let mut copy = CopyDeployment::find(ctx, stack_name, copy_flags).await?;
        if let Some(copy) = &mut copy {
            copy.adapt(ctx, &mut stack).await?;
        }
        for name in stack.external_networks.iter().filter(|name| !PREDEFINED_NETWORKS.contains(&name.as_str())) {
            let why = match find_network(ctx, name).await? {
                Some(network) if network.scope == "swarm" => continue,
                Some(network) => format!("it is not in the right scope: \"{}\" instead of \"swarm\"", network.scope),
                None => match crate::grant::hidden_object_advice(ctx, "network", name).await {
                    Some(advice) => format!("could not be found: {advice}"),
                    None => format!("could not be found: create it with `swarmlite network create -d overlay {name}`"),
                },
            };
            return Err(CommandError::text(format!("network \"{name}\" is declared as external, but {why}")));
        }
        if let Some(images) = images {
            images.build(&mut stack).await?;
        }
        if let Some(copy) = &mut copy {
            copy.refresh_after_build(ctx, copy_flags).await?;
        }
        let new = Deployment::new(ctx, stack_name, options).await?;
        let named = names(stack.services.iter().map(|service| &service.spec));
        let mut to_remove: BTreeSet<String> =
            new.existing.keys().filter(|name| !named.contains(*name)).cloned().collect_set();
        if !options.prune && !to_remove.is_empty() {
            let left: Vec<String> = std::mem::take(&mut to_remove).into_iter().collect();
            ctx.warn(&format!(
                "Note: these services are no longer in the Compose file and were kept (use --prune to remove them): {}",
                left.join(", ")
            ));
        }
        Deployment { to_remove, images, copy, ..new }.run(stack).await
    })
}

fn names<'a>(specs: impl IntoIterator<Item = &'a ServiceSpec>) -> BTreeSet<String> {
    specs.into_iter().map(|spec| spec.name.clone()).collect_set()
}

/// Returns whether a service uses the given `secret` or `config`.
fn uses(spec: &ServiceSpec, kind: &str, name: &str) -> bool {
    let container = spec.task_template.container_spec.as_ref();
    container.is_some_and(|container| match kind {
        "secret" => container.secrets.iter().any(|secret| secret.secret_name == name),
        _ => container.configs.iter().any(|config| config.config_name == name),
    })
}

/// Returns a volume's normalized driver. The name `local` becomes empty, because the daemon may report this default
/// even if the Compose file omits it.
fn driver(mount: &Mount) -> MountDriver {
    let driver = mount.volume_options.as_ref().and_then(|options| options.driver_config.clone()).unwrap_or_default();
    if driver.name == "local" { MountDriver { name: String::new(), ..driver } } else { driver }
}

/// Removes a task's references to objects that do not exist yet, and returns whether it had any.
fn remove_references(task: &mut TaskSpec, new: &NewObjects<'_>) -> bool {
    let count = |task: &TaskSpec| {
        task.networks.len() + task.container_spec.as_ref().map_or(0, |c| c.secrets.len() + c.configs.len())
    };
    let before = count(task);
    task.networks.retain(|network| !new.contains(&("network", &network.target)));
    if let Some(container) = &mut task.container_spec {
        container.secrets.retain(|secret| !new.contains(&("secret", &secret.secret_name)));
        container.configs.retain(|config| !new.contains(&("config", &config.config_name)));
    }
    count(task) < before
}

fn new_objects<'s>(
    networks: &[&'s NetworkCreate],
    files: &[(&'static str, &'s SecretOrConfigSpec, Option<SecretOrConfig>)],
) -> NewObjects<'s> {
    let files =
        files.iter().filter(|(.., existing)| existing.is_none()).map(|(kind, file, _)| (*kind, file.name.as_str()));
    networks.iter().map(|network| ("network", network.name.as_str())).chain(files).collect_set()
}

// === impl ResolvedService ===

impl ResolvedService {
    /// Returns the requested spec with the resolved image and platforms.
    fn pinned(&self, requested: &ServiceSpec) -> ServiceSpec {
        let mut pinned = requested.clone();
        let sent = self.spec.task_template.container_spec.as_ref();
        if let (Some(container), Some(sent)) = (&mut pinned.task_template.container_spec, sent) {
            container.image.clone_from(&sent.image);
        }
        if let (Some(at), Some(sent)) = (&mut pinned.task_template.placement, &self.spec.task_template.placement) {
            at.platforms.clone_from(&sent.platforms);
        }
        pinned
    }
}

// === impl AppliedStack ===

impl AppliedStack {
    /// Fails if the service was rolled back during this deployment. A rolled-back service converges, but does not match
    /// the Compose files.
    ///
    /// # Errors
    /// Also fails if the service cannot be read.
    pub async fn check_not_rolled_back(&self, ctx: &dyn Context, name: &str, id: &str) -> Result<(), CommandError> {
        let Some(before) = self.existing.get(name) else { return Ok(()) };
        let now: Service = ctx.client().get(&format!("/services/{id}"), &[]).await?;
        let is_new =
            |status: &UpdateStatus| before.update_status.as_ref().is_none_or(|s| s.started_at != status.started_at);
        let stops_canaries = self.is_rollback && is_stable_spec(before, &now.spec);
        match now.update_status.filter(|status| status.state.starts_with("rollback") && is_new(status)) {
            Some(status) if stops_canaries && status.canary_failure.is_none() => Ok(()),
            Some(_) => Err(CommandError::text(format!(
                "service {name} was rolled back to its previous spec: run `swarmlite service ps {name}` to see what failed"
            ))),
            None => Ok(()),
        }
    }
}

// === impl Deployment ===

impl<'a> Deployment<'a> {
    /// Creates a deployment that prunes nothing and has no local images.
    async fn new(ctx: &'a dyn Context, stack: &'a str, options: Options) -> Result<Deployment<'a>, CommandError> {
        let filter = filters_query(&[("label".to_owned(), format!("{STACK_LABEL}={stack}"))]);
        let mut existing: Vec<Service> = ctx.client().get("/services", &filter).await?;
        existing.retain(|service| service.one_off_of.is_empty());
        Ok(Deployment {
            ctx,
            stack,
            options,
            images: None,
            copy: None,
            to_remove: BTreeSet::new(),
            restores: None,
            existing: existing.into_iter().map(|service| (service.spec.name.clone(), service)).collect_map(),
            ids: BTreeMap::new(),
            changed: BTreeSet::new(),
            registry_timeouts: RegistryTimeouts::default(),
            has_engine_timed_out: Cell::new(false),
        })
    }

    async fn run(mut self, mut stack: Stack) -> Result<Outcome, CommandError> {
        secrets::check_variable_support(self.ctx, &stack).await?;
        crate::host_ip::adapt(self.ctx, &mut stack, &self.existing).await?;
        let steps = self.prepare(&stack).await?;
        let changes = self.validate(&stack, &steps).await?;
        secrets::note_line_endings(self.ctx, &stack, &self.existing);
        if self.options.plan {
            let mut report = self.plan(&stack, steps, &changes).await?;
            report.notes.extend(self.copy.as_ref().map(CopyDeployment::describe));
            return Ok(Outcome::Planned(Box::new(report)));
        }
        if let Some(copy) = &self.copy {
            copy.prepare(self.ctx).await?;
        }
        let deployed = self.push_and_apply(&stack, steps).await;
        match &self.copy {
            Some(copy) => copy.finish(self.ctx, deployed).await?,
            None => deployed?,
        }
        let Deployment { ids, existing, restores, copy, .. } = self;
        let (is_copy, is_rollback) = (copy.is_some(), restores.is_some());
        Ok(Outcome::Applied(AppliedStack { services: stack.services, ids, is_copy, existing, is_rollback }))
    }

    async fn push_and_apply(&mut self, stack: &Stack, steps: DeploySteps<'_>) -> Result<(), CommandError> {
        if let Some(images) = self.images {
            images.push().await?;
        }
        if let Some(copy) = &self.copy {
            copy.check_after_push(self.ctx).await?;
        }
        let (is_first, mut created) = (steps.is_first, Vec::new());
        let restored = self.restores.map(|number| (number, steps.deployed.clone()));
        let earlier_files = self.earlier_files(&steps).await?;
        if let Err(error) = self.apply(stack, steps, &mut created).await {
            return Err(self.after_failure(error, is_first, created).await);
        }
        if let Some((number, restored)) = restored {
            self.record_rollback(number, restored).await?;
        }
        if let Err(error) = self.remove_unused_files(earlier_files).await {
            self.ctx.warn(&format!("Note: failed to remove the old files of stack {}: {error}", self.stack));
        }
        Ok(())
    }

    /// Returns whether an object with these labels belongs to this stack.
    fn owns(&self, labels: &BTreeMap<String, String>) -> bool {
        labels.get(STACK_LABEL).is_some_and(|stack| stack == self.stack)
    }

    /// Works out the steps of the deployment without changing anything.
    async fn prepare<'s>(&self, stack: &'s Stack) -> Result<DeploySteps<'s>, CommandError> {
        let mut new_networks = Vec::new();
        for network in &stack.networks {
            if !self.has_network(network).await? {
                new_networks.push(network);
            }
        }
        self.note_volumes(stack);
        let mut files = Vec::new();
        for (kind, objects) in [("secret", &stack.secrets), ("config", &stack.configs)] {
            for object in objects {
                let existing = find_secret_or_config(self.ctx, kind, &object.name).await?;
                if let Some(existing) = existing.as_ref().filter(|existing| !self.owns(&existing.spec.labels)) {
                    // The existing object does not belong to this stack. Dry-run its update, so that a rejection is
                    // found before anything changes.
                    self.check_secret_or_config_update(kind, object, existing).await?;
                }
                // An unset variable of a CI system often becomes an empty one.
                if existing.is_some() && object.data.0.is_empty() && !stack.secret_commands.contains_key(&object.name) {
                    self.ctx.warn(&format!(
                        "Note: the source of {kind} {} is empty, so it keeps its current data",
                        object.name
                    ));
                }
                files.push((kind, object, existing));
            }
        }
        let new = new_objects(&new_networks, &files);
        let mut resolved = Vec::new();
        for service in &stack.services {
            resolved.push(self.resolve_service(&service.spec, &new).await?);
        }
        let services = stack.services.iter().zip(&resolved).map(|(service, resolved)| resolved.pinned(&service.spec));
        let deployed = DeployedSpecs { networks: stack.networks.clone(), services: services.collect() };
        let order = ports::order(&deployed.services, &self.existing);
        let order = crate::volume_order::order(order, &deployed.services, &self.existing);
        let ordered: Vec<&ServiceSpec> = order.iter().map(|at| &deployed.services[*at]).collect();
        let port_releases = ports::early_releases(&ports::with_moving_ports(&ordered, &self.existing), &self.existing);
        let is_first = DeploymentRecord::read(self.ctx, self.stack).await?.is_none() && self.existing.is_empty();
        Ok(DeploySteps { new_networks, files, resolved, order, port_releases, deployed, is_first })
    }

    /// Makes the changes. `created` collects the kind and name of each new network, secret and config.
    async fn apply(
        &mut self,
        stack: &Stack,
        steps: DeploySteps<'_>,
        created: &mut Vec<(&'static str, String)>,
    ) -> Result<(), CommandError> {
        let DeploySteps { new_networks, files, mut resolved, order, port_releases, deployed, .. } = steps;
        for network in new_networks {
            self.create_network(network).await?;
            created.push(("network", network.name.clone()));
        }
        let mut to_update = Vec::new();
        for (kind, object, existing) in files {
            match existing {
                Some(existing) => to_update.push((kind, object, existing)),
                None => {
                    self.create_secret_or_config(kind, object).await?;
                    created.push((kind, object.name.clone()));
                }
            }
        }
        for service in resolved.iter_mut().filter(|service| service.needs_new_objects) {
            references::resolve_ids(self.ctx, &mut service.spec).await?;
        }
        // Record a deployment now, because the stack changes from here on even if a later step fails.
        if !self.is_rollback() {
            self.record_deployment(deployed).await?;
            created.push(("config", DeploymentRecord::name(self.stack)));
        }
        self.prune().await?;
        for spec in port_releases {
            self.update_service(&self.existing[&spec.name].id, &spec, &[]).await?;
        }
        for (service, resolved) in order.into_iter().map(|at| (&stack.services[at], &resolved[at])) {
            // Update each secret or config together with the first service that uses it. Normally the data is updated
            // just before the service. If this deployment changed a service listed in `depends_on`, send the service
            // update first instead. The swarm then holds back both that update and the new data until the dependency is
            // ready.
            let waits = service.depends_on.keys().any(|name| self.changed.contains(name));
            let own = to_update.extract_if(.., |(kind, object, _)| uses(&service.spec, kind, &object.name)).collect();
            if waits {
                self.apply_service(resolved).await?;
                self.update_secrets_and_configs(own).await?;
            } else {
                self.update_secrets_and_configs(own).await?;
                self.apply_service(resolved).await?;
            }
        }
        self.update_secrets_and_configs(to_update).await
    }

    /// Removes the services that are no longer in the files.
    async fn prune(&self) -> Result<(), CommandError> {
        for service in self.services_to_remove() {
            self.ctx.step(&format!("Removing service {}", service.spec.name))?;
            self.ctx.client().delete(&format!("/services/{}", service.id), &[]).await?;
        }
        Ok(())
    }

    fn services_to_remove(&self) -> impl Iterator<Item = &Service> {
        self.existing.values().filter(|service| self.to_remove.contains(&service.spec.name))
    }

    /// Returns whether the stack already has this network, and prints a note if it differs from the file.
    async fn has_network(&self, network: &NetworkCreate) -> Result<bool, CommandError> {
        let Some(existing) = find_network(self.ctx, &network.name).await? else { return Ok(false) };
        if !existing.labels.as_ref().is_some_and(|labels| self.owns(labels)) {
            return Err(CommandError::text(format!(
                "network with name {0} already exists and does not belong to stack {1}: declare it as `external: true` to join it, or rename your network",
                network.name, self.stack
            )));
        }
        let has_options = network.options.iter().all(|(name, value)| existing.options.get(name) == Some(value));
        let is_encrypted = |options: &BTreeMap<String, String>| options.contains_key("encrypted");
        let subnets = |ipam: &Ipam| -> Vec<String> { ipam.config.iter().map(|part| part.subnet.clone()).collect() };
        let (has, wants) = (subnets(&existing.ipam), network.ipam.as_ref().map(subnets).unwrap_or_default());
        let has_subnets = wants.iter().all(|subnet| has.contains(subnet));
        if (existing.internal, existing.attachable) != (network.internal, network.attachable)
            || is_encrypted(&existing.options) != is_encrypted(&network.options)
            || !has_options
            || !has_subnets
        {
            self.ctx.warn(&format!(
                    "Note: network {} differs from the Compose file and was not updated: remove the network first to apply the change",
                    network.name
                ));
        }
        Ok(true)
    }

    async fn create_network(&self, network: &NetworkCreate) -> Result<(), CommandError> {
        self.ctx.step(&format!("Creating network {}", network.name))?;
        let created = self.ctx.client().post("/networks/create", &[], network).await;
        created
            .map(drop)
            .map_err(|error| CommandError::text(format!("failed to create network {}: {error}", network.name)))
    }

    /// Prints a note for each volume whose driver settings changed, because a node never re-creates an existing volume.
    fn note_volumes(&self, stack: &Stack) {
        let mut existing: BTreeMap<&String, Vec<MountDriver>> = BTreeMap::new();
        for mount in self.existing.values().flat_map(|service| volumes(&service.spec)) {
            let drivers = existing.entry(&mount.source).or_default();
            drivers.push(driver(mount));
            drivers.dedup();
            // The check below looks for any driver that differs from the Compose file. Two distinct drivers are enough,
            // because they cannot both match the file.
            drivers.truncate(2);
        }
        let is_own = |mount: &Mount| mount.volume_options.as_ref().is_some_and(|options| self.owns(&options.labels));
        let was_other =
            |mount: &Mount| existing.get(&mount.source).is_some_and(|was| was.iter().any(|was| *was != driver(mount)));
        let desired = stack.services.iter().flat_map(|service| volumes(&service.spec));
        let changed = desired.filter(|mount| is_own(mount) && was_other(mount)).map(|mount| &mount.source);
        for name in changed.collect_set() {
            self.ctx.warn(&format!(
                "Note: volume {name} differs from the Compose file and is not updated on nodes where it exists: \
                 rename it, or back up its data and remove it from those nodes. Once the change is deployed, this \
                 note is not repeated"
            ));
        }
    }

    async fn check_secret_or_config_update(
        &self,
        kind: &str,
        desired: &SecretOrConfigSpec,
        existing: &SecretOrConfig,
    ) -> Result<(), CommandError> {
        let version = [("version", existing.version.index.to_string())];
        let tried = plan::request(self.ctx, &format!("/{kind}s/{}/update", existing.id), &version, desired, &[]).await;
        tried
            .map(drop)
            .map_err(|error| CommandError::text(format!("failed to update {kind} {}: {error}", desired.name)))
    }

    async fn create_secret_or_config(&self, kind: &str, desired: &SecretOrConfigSpec) -> Result<(), CommandError> {
        self.ctx.step(&format!("Creating {kind} {}", desired.name))?;
        let created = self.ctx.client().post(&format!("/{kind}s/create"), &[], desired).await;
        created
            .map(drop)
            .map_err(|error| CommandError::text(format!("failed to create {kind} {}: {error}", desired.name)))
    }

    /// Updates secrets and configs, given as (kind, desired, existing). The swarm then rolls out the new data to each
    /// service that uses it, according to that service's update settings.
    async fn update_secrets_and_configs(
        &self,
        files: Vec<(&str, &SecretOrConfigSpec, SecretOrConfig)>,
    ) -> Result<(), CommandError> {
        for (kind, desired, mut existing) in files {
            let path = format!("/{kind}s/{}", existing.id);
            let mut conflicts = 0;
            loop {
                let version = [("version", existing.version.index.to_string())];
                let updated = self.ctx.client().post(&format!("{path}/update"), &version, desired).await;
                match updated.map_err(CommandError::Client) {
                    Ok(_) => break,
                    Err(error) if error.is_version_conflict() && conflicts < MAX_CONFLICT_RETRIES => conflicts += 1,
                    Err(error) => {
                        return Err(CommandError::text(format!("failed to update {kind} {}: {error}", desired.name)));
                    }
                }
                existing = self.ctx.client().get(&path, &[]).await?;
            }
        }
        Ok(())
    }

    async fn apply_service(&mut self, resolved: &ResolvedService) -> Result<(), CommandError> {
        let ResolvedService { spec, auth, warning, .. } = resolved;
        let (id, is_changed) = match self.existing.get(&spec.name) {
            Some(existing) => (existing.id.clone(), self.update_service(&existing.id, spec, auth).await?),
            None => (self.create_service(spec, auth).await?, true),
        };
        warning.iter().for_each(|warning| self.ctx.warn(warning));
        if is_changed {
            self.changed.insert(spec.name.clone());
        }
        self.ids.insert(spec.name.clone(), id);
        Ok(())
    }

    async fn create_service(
        &self,
        spec: &ServiceSpec,
        auth: &[(&'static str, String)],
    ) -> Result<String, CommandError> {
        self.ctx.step(&format!("Creating service {}", spec.name))?;
        let created = self.ctx.client().post_with("/services/create", &[], spec, auth).await;
        let created =
            created.map_err(|error| CommandError::text(format!("failed to create service {}: {error}", spec.name)))?;
        let created: ServiceCreateResponse = decode("POST /services/create", &created)?;
        created.warnings.iter().flatten().for_each(|warning| self.ctx.warn(warning));
        Ok(created.id)
    }

    /// Updates a service if it differs from `spec`, and returns whether it differed. An unchanged service only receives
    /// the registry credentials, because even an identical update reruns a job.
    async fn update_service(
        &self,
        id: &str,
        spec: &ServiceSpec,
        auth: &[(&'static str, String)],
    ) -> Result<bool, CommandError> {
        let mut conflicts = 0;
        loop {
            // Fetch the service again, because another client or the swarm may have changed it.
            let existing = self.ctx.client().get::<Service>(&format!("/services/{id}"), &[]).await?;
            let mut spec = spec.clone();
            spec.task_template.force_update =
                spec.task_template.force_update.max(existing.spec.task_template.force_update);
            let is_changed = !is_equivalent(&existing.spec, &spec);
            let result = if is_changed {
                if conflicts == 0 {
                    self.ctx.step(&format!("Updating service {} (id: {id})", spec.name))?;
                }
                let extra_query = &self.query(&existing, &spec, auth);
                ServiceUpdate { service: &existing, spec: &spec, extra_query, auth }.send(self.ctx).await
            } else {
                self.renew_registry_auth(&existing, auth).await.map(drop)
            };
            match result {
                Ok(()) => return Ok(is_changed),
                Err(error) if error.is_version_conflict() && conflicts < MAX_CONFLICT_RETRIES => conflicts += 1,
                Err(error) => {
                    return Err(CommandError::text(format!("failed to update service {}: {error}", spec.name)));
                }
            }
        }
    }

    fn query(&self, old: &Service, spec: &ServiceSpec, auth: &[(&str, String)]) -> Vec<(&'static str, &'static str)> {
        let auth_from = auth.is_empty().then_some(("registryAuthFrom", "spec"));
        // `stack rollback` normally sends an update that skips the canary phase. To undo an unfinished canary
        // deployment, it requests a service rollback instead. With an update, the service would still adopt the
        // canaries' new secret and config data.
        let method = || if is_stable_spec(old, spec) { ("rollback", "previous") } else { ("canary", "skip") };
        auth_from.into_iter().chain(self.is_rollback().then(method)).collect()
    }

    /// Resolves a service's references and image. Fields that a Compose file cannot set keep their current values.
    async fn resolve_service(&self, spec: &ServiceSpec, new: &NewObjects<'_>) -> Result<ResolvedService, CommandError> {
        let (mut spec, existing) = (spec.clone(), self.existing.get(&spec.name));
        let needs_new_objects = remove_references(&mut spec.task_template.clone(), new);
        if !needs_new_objects {
            references::resolve_ids(self.ctx, &mut spec).await?;
        }
        let image = spec.task_template.container_spec.as_ref().map(|c| c.image.clone()).unwrap_or_default();
        let mut auth: Vec<(&'static str, String)> = Vec::new();
        if let Some(images) = self.images {
            auth.extend(images.registry_auth(&image).await?.map(|header| ("X-Registry-Auth", header)));
        }
        if let Some(container) = &mut spec.task_template.container_spec {
            container.image = familiar_name(&image);
        }
        let warning = self.pin(&mut spec, &image, &auth).await;
        if let Some(existing) = existing {
            let is_rebuilt = self.is_rebuilt_locally(existing, &spec).await.unwrap_or(false);
            spec.task_template.force_update =
                existing.spec.task_template.force_update.saturating_add(is_rebuilt.into());
        }
        Ok(ResolvedService { spec, auth, warning, needs_new_objects })
    }
}
