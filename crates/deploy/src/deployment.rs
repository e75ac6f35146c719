//! Reconciles a stack's objects with Compose files.

pub(super) mod backup;
mod changes;
pub(super) mod guards;
mod image;
mod inputs;
pub(super) mod one_off;
mod options;
pub(super) mod partial;
mod pre_start;
pub(super) mod problems;
mod renames;
pub(super) mod restart;
pub(super) mod rollback;
mod selected;
mod sent_files;
mod unrestored;

pub use options::{Options, ResolveImage};

use crate::change_set::{Attempt, ChangeSet, NewObjects, remove_references};
use crate::compare::is_stable_spec;
use crate::compat;
use crate::context::Context;
use crate::copy::{CopyDeployment, CopyFlags};
use crate::error::CommandError;
use crate::lookup::Capability;
use crate::record::{DeployedSpecs, DeploymentRecord};
use crate::resolve::RegistryTimeouts;
use crate::session::StackSession;
use crate::version::names;
use crate::volume_order::volumes;
use crate::{plan, ports, references, secrets};
use async_trait::async_trait;
use docker_api::client::ClientError;
use docker_api::{
    CommitResponse, DryRunReport, Ipam, Mount, MountDriver, NetworkCreate, SecretOrConfig, SecretOrConfigSpec, Service,
    ServiceSpec, UpdateStatus,
};
use futures::future::LocalBoxFuture;
use guards::{Consent, Guards};
use model::familiar_name;
use stack::{STACK_LABEL, Stack, StackService};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The engine's predefined networks, which exist on every node.
const PREDEFINED_NETWORKS: [&str; 3] = ["host", "bridge", "none"];

/// How long a deployment starts over, because others commit first or because the swarm has no leader.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause before it asks a manager again that did not answer.
const RECONNECT_PAUSE: Duration = Duration::from_millis(500);

/// The images and registry credentials on the machine of the user who deploys.
#[async_trait(?Send)]
pub trait LocalImages {
    /// Builds the stack's images, and pins each service to the digest of its image.
    async fn build(&self, stack: &mut Stack) -> Result<(), CommandError>;

    /// Pushes the built images and the stack's large archives to the swarm. Called after validation, and before anything
    /// else changes.
    async fn push(&self, stack: &Stack) -> Result<(), CommandError>;

    /// Returns the `X-Registry-Auth` header for an image, which has an empty login if the user has none.
    async fn registry_auth(&self, image: &str) -> Result<String, CommandError>;
}

/// The result of a deployment or a rollback.
pub enum Outcome {
    /// Nothing was changed, because only a plan was requested.
    Planned(Box<DryRunReport>),
    /// The swarm accepted all changes. The services may still be converging.
    Applied(AppliedStack),
    /// Nothing was committed, because of [`Options::needs_service_change`].
    Unchanged,
}

/// A stack whose changes the swarm has accepted.
pub struct AppliedStack {
    /// The services, each after its dependencies.
    pub services: Vec<StackService>,
    /// The IDs of the services, by name.
    pub ids: BTreeMap<String, String>,
    /// Whether the stack is a copy, whose volumes may still be waiting for their data.
    pub is_copy: bool,
    /// The pruned services that still serve the routes of their successors.
    pub retired: Vec<String>,
    /// The manager's response, unless the changes were applied in sequence.
    pub committed: Option<Box<CommitResponse>>,
    /// The services before the deployment, by name.
    existing: BTreeMap<String, Service>,
    is_rollback: bool,
}

/// A deployment in progress.
struct Deployment<'a> {
    session: &'a StackSession<'a>,
    ctx: &'a dyn Context,
    stack: &'a str,
    options: Options,
    images: Option<&'a dyn LocalImages>,
    /// Present if the stack is a copy.
    copy: Option<CopyDeployment>,
    /// The names of the services to remove.
    to_remove: BTreeSet<String>,
    /// The names of the services that are removed after a success.
    retired: Vec<String>,
    /// The version that a `stack rollback` restores. A rollback must not wait for canaries to be promoted.
    restores: Option<u64>,
    /// The stack's existing services, by name.
    existing: BTreeMap<String, Service>,
    /// The IDs of the deployed services, by name.
    ids: BTreeMap<String, String>,
    /// Whether the copy's record was prepared and the images were pushed, which happens only once.
    has_begun: bool,
    /// The IDs of the operations that have backed up the stack.
    backups: Vec<String>,
    guards: Guards,
    known: image::KnownImages,
    registry_timeouts: RegistryTimeouts,
    /// Whether the search for rebuilt images has timed out. It is then skipped for the remaining services.
    has_engine_timed_out: Cell<bool>,
}

/// A service that is ready to be sent, with its image pinned. Its references are IDs, unless one of the objects does not
/// exist yet.
struct ResolvedService {
    spec: ServiceSpec,
    auth: Vec<(&'static str, String)>,
    /// A warning about its image.
    warning: Option<String>,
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

/// Deploys a stack whose files have been read. Without `images`, nothing is built and no credentials are sent. The caller
/// must have run the commands of the secrets, unless it requests a plan. A stack that is a copy stays one, whatever
/// `copy_flags` says.
///
/// # Errors
/// Fails if the swarm would reject the stack, or if a step fails. The message describes the state of the stack.
pub fn deploy<'a>(
    session: &'a StackSession<'a>,
    mut stack: Stack,
    options: Options,
    copy_flags: &'a CopyFlags,
    images: Option<&'a dyn LocalImages>,
) -> LocalBoxFuture<'a, Result<Outcome, CommandError>> {
    Box::pin(async move {
        let (ctx, stack_name): (&dyn Context, &str) = (session, session.stack);
        if let Some(problem) = DeploymentRecord::name_problem(stack_name).filter(|_| options.policy.rolls_back_stack) {
            return Err(CommandError::text(format!("cannot deploy stack {stack_name}: {problem}; name another stack")));
        }
        if !options.plan && stack.problems.is_empty() {
            secrets::reject_commands(&stack)?;
        }
        let mut copy = CopyDeployment::find(ctx, stack_name, copy_flags).await?;
        if let Some(copy) = &mut copy {
            copy.adapt(ctx, &mut stack).await.map_err(|error| problems::with_problems(&stack, error))?;
        }
        let mut deployment = Deployment { images, copy, ..Deployment::new(session, options) };
        deployment.refuse_missing_inputs().await?;
        deployment.skip_absent_dependencies(&mut stack).await?;
        deployment.check_problems(&mut stack).await?;
        deployment.build(&mut stack).await?;
        if let Some(copy) = &mut deployment.copy {
            copy.refresh_after_build(ctx, copy_flags).await?;
        }
        deployment.run(stack).await
    })
}

/// Returns a volume's normalized driver. The name `local` becomes empty, because the daemon may report this default
/// even if the Compose file omits it.
fn driver(mount: &Mount) -> MountDriver {
    let driver = mount.volume_options.as_ref().and_then(|options| options.driver_config.clone()).unwrap_or_default();
    if driver.name == "local" { MountDriver { name: String::new(), ..driver } } else { driver }
}

fn new_objects<'s>(
    networks: &[&'s NetworkCreate],
    files: &[(&'static str, &'s SecretOrConfigSpec, Option<SecretOrConfig>)],
) -> NewObjects<'s> {
    let files =
        files.iter().filter(|(.., existing)| existing.is_none()).map(|(kind, file, _)| (*kind, file.name.as_str()));
    networks.iter().map(|network| ("network", network.name.as_str())).chain(files).collect()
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
    /// Creates a deployment that has no local images.
    fn new(session: &'a StackSession<'a>, options: Options) -> Deployment<'a> {
        Deployment {
            session,
            ctx: session,
            stack: session.stack,
            options,
            images: None,
            copy: None,
            to_remove: BTreeSet::new(),
            retired: Vec::new(),
            restores: None,
            existing: BTreeMap::new(),
            ids: BTreeMap::new(),
            has_begun: false,
            backups: Vec::new(),
            guards: Guards::default(),
            known: image::KnownImages::default(),
            registry_timeouts: RegistryTimeouts::default(),
            has_engine_timed_out: Cell::new(false),
        }
    }

    fn supports(&self, capability: Capability) -> bool {
        self.ctx.lookup().supports(capability)
    }

    async fn build(&mut self, stack: &mut Stack) -> Result<(), CommandError> {
        self.prefer_published_images(stack).await?;
        if let Some(images) = self.images.filter(|_| stack.services.iter().any(|service| service.build.is_some())) {
            images.build(stack).await?;
            self.session.refresh().await?;
        }
        Ok(())
    }

    async fn run(mut self, mut stack: Stack) -> Result<Outcome, CommandError> {
        self.read_services(&stack).await?;
        compat::check_daemon(self.ctx, &stack).await?;
        crate::grant::drop_container_names(self.ctx, self.stack, &mut stack, &self.existing).await;
        self.choose_images(&mut stack).await?;
        secrets::note_line_endings(self.ctx, &stack, &self.existing);
        if let Some(version) = self.restores.filter(|_| !self.options.force) {
            self.keep_databases(&mut stack, version).await?;
        }
        if self.options.plan {
            return Ok(Outcome::Planned(Box::new(self.plan(&stack).await?)));
        }
        if self.options.needs_service_change && self.changes(&stack, &self.prepare(&stack).await?).services.is_empty() {
            return Ok(Outcome::Unchanged);
        }
        let mut committed = None;
        let deployed = self.change(&stack).await.map(|response| committed = response);
        match self.copy.as_ref().filter(|_| self.has_begun) {
            Some(copy) => copy.finish(self.ctx, deployed).await?,
            None => deployed?,
        }
        let is_judged = committed.as_ref().is_some_and(|response| response.deployment.is_some());
        if self.options.policy.rolls_back_stack && !is_judged {
            self.ctx.warn(
                "Warning: the managers cannot judge this deployment, because the daemon is Docker's or the stack's \
                 record is too large. It follows only the file's update_config, and the stack is not rolled back if it \
                 fails.",
            );
        }
        let Deployment { ids, existing, restores, copy, retired, .. } = self;
        let (is_copy, is_rollback) = (copy.is_some(), restores.is_some());
        Ok(Outcome::Applied(AppliedStack {
            services: stack.services,
            ids,
            is_copy,
            retired,
            committed,
            existing,
            is_rollback,
        }))
    }

    /// Reads the stack's services, and selects those to remove.
    async fn read_services(&mut self, stack: &Stack) -> Result<(), CommandError> {
        let existing = self.ctx.lookup().services(self.stack).await?;
        self.existing = existing.into_iter().map(|service| (service.spec.name.clone(), service)).collect();
        let named = names(stack.services.iter().map(|service| &service.spec));
        let left = self
            .existing
            .keys()
            .filter(|name| !named.contains(*name) && !self.options.unselected.contains(*name))
            .cloned();
        // A `pre_start` step is a part of its service, so it goes without `--prune`.
        let (steps, left): (Vec<String>, Vec<String>) = left.partition(|name| self.is_step_of(name, &named));
        if let Some(number) = self.restores {
            self.to_remove = self.check_rollback(number).await?;
        } else if self.options.prune {
            self.to_remove = left.iter().cloned().collect();
        } else if !left.is_empty() {
            self.ctx.warn(&format!(
                "Note: these services are no longer in the Compose file and were kept (use --prune to remove them): {}",
                left.join(", ")
            ));
        }
        self.to_remove.extend(steps);
        if self.options.policy.refuses_hazards { self.check_renames(stack, &left) } else { Ok(()) }
    }

    /// Makes the changes, in one commit if possible. Starts over from the new state if another client commits first, or
    /// if the outcome is unknown. The changes of a commit that did succeed are then empty.
    async fn change(&mut self, stack: &Stack) -> Result<Option<Box<CommitResponse>>, CommandError> {
        let (mut ends_at, mut earlier_files) = (None, Vec::new());
        let committed = loop {
            let steps = self.prepare(stack).await?;
            self.session.check_changes(&steps.deployed.services)?;
            let (backend, set) = (self.session.backend(), self.change_set(stack, &steps).await?);
            if !self.has_begun {
                // A commit validates the changes itself, but questions, backups, images and a copy's record come first.
                let asks = self.options.consent == Consent::Asked || self.options.backup.is_some();

                let commits_first =
                    set.is_atomic() && !asks && set.changes.copy.is_none() && set.changes.images.is_empty();
                let hazards = if commits_first { Vec::new() } else { backend.validate(self.ctx, &set).await? };
                if self.review(stack, hazards).await? {
                    self.read_again(stack).await?;
                    continue;
                }
                self.begin(stack).await?;
                earlier_files = self.earlier_files(&steps).await?;
                if self.back_up().await? {
                    self.read_again(stack).await?;
                    continue;
                }
            }
            let deadline = *ends_at.get_or_insert_with(|| Instant::now() + COMMIT_TIMEOUT);
            let attempt = match backend.apply(self.ctx, &set).await? {
                Attempt::TooLarge => self.apply_oversized(&set).await?,
                attempt => attempt,
            };
            match attempt {
                Attempt::Committed(response) => {
                    self.ids.clone_from(&response.service_ids);
                    break Some(response);
                }
                Attempt::Applied(ids) => {
                    self.ids = ids;
                    break None;
                }
                // The rest may fit, now that the new secrets and configs exist.
                Attempt::TooLarge => self.session.refresh().await?,
                Attempt::Hazardous(hazards) => {
                    self.review(stack, hazards).await?;
                    ends_at = None;
                }
                Attempt::Outdated if Instant::now() >= deadline => {
                    return Err(CommandError::text(format!(
                        "cannot deploy stack {}: other clients kept changing it for {COMMIT_TIMEOUT:?}; try again",
                        self.stack
                    )));
                }
                Attempt::Outdated => self.session.refresh().await?,
                Attempt::Unknown(error) => self.reconnect(&error, deadline).await?,
            }
            self.read_again(stack).await?;
        };
        self.warn_if_backup_is_unrecorded(committed.is_some());
        // A rollback with data has yet to happen, so its services still use these files.
        earlier_files.retain(|_| !self.options.restores_data);
        if let Err(error) = self.remove_unused_files(earlier_files).await {
            self.ctx.warn(&format!("Note: failed to remove the old files of stack {}: {error}", self.stack));
        }
        Ok(committed)
    }

    /// Deals with changes that exceed one commit. New secrets and configs go first, because unused ones are harmless.
    async fn apply_oversized(&self, set: &ChangeSet<'_>) -> Result<Attempt, CommandError> {
        if set.new_files().next().is_some() {
            for (kind, file) in set.new_files() {
                compat::create_secret_or_config(self.ctx, kind, file).await?;
            }
            return Ok(Attempt::TooLarge);
        }
        if self.options.policy.refuses_hazards {
            return Err(CommandError::text(format!(
                "cannot deploy stack {}, because its changes exceed the limit of one transaction ({} KiB, or {} \
                 objects): change fewer services at a time, split the stack, or use `swarmlite stack deploy`, which \
                 applies them one by one without the guards\nNo service was changed.",
                self.stack,
                model::limits::TRANSACTION_BYTES_MAX >> 10,
                model::limits::TRANSACTION_CHANGES_MAX
            )));
        }
        if !set.stack.directories.is_empty() {
            return Err(CommandError::text(format!(
                "cannot take over the directories of stack {}, because it is too large for one commit: deploy the \
                 services with data first",
                self.stack
            )));
        }
        compat::apply(&self.session.live(), set, "its changes exceed the size of one transaction").await
    }

    /// Takes in the new state, before the deployment starts over.
    async fn read_again(&mut self, stack: &Stack) -> Result<(), CommandError> {
        self.read_services(stack).await?;
        self.look_up_images(stack).await
    }

    /// Prepares the copy's record, and pushes the images.
    async fn begin(&mut self, stack: &Stack) -> Result<(), CommandError> {
        if let Some(copy) = &self.copy {
            copy.prepare(self.ctx).await?;
        }
        self.has_begun = true;
        if let Some(images) = self.images {
            images.push(stack).await?;
        }
        match &self.copy {
            Some(copy) => copy.check_after_push(self.ctx).await,
            None => Ok(()),
        }
    }

    /// Reads the state again after a commit has ended with `error`.
    async fn reconnect(&self, error: &ClientError, deadline: Instant) -> Result<(), CommandError> {
        self.ctx.warn(&format!("Note: {error}; trying again"));
        while Instant::now() < deadline {
            sleep(RECONNECT_PAUSE).await;
            match self.session.refresh().await {
                Ok(()) => return Ok(()),
                Err(error) if error.is_transient() => {}
                Err(_) => break,
            }
        }
        let stack = self.stack;
        Err(CommandError::text(format!(
            "{error}\nStack {stack} has either all of the changes or none: see `swarmlite stack history {stack}`."
        )))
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
                let existing = self.ctx.lookup().secret_or_config(kind, &object.name).await?;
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
        self.repeat_steps(&mut resolved);
        self.drop_repeated_notes(&mut resolved);
        let services = stack.services.iter().zip(&resolved).map(|(service, resolved)| resolved.pinned(&service.spec));
        let mut deployed = DeployedSpecs { networks: stack.networks.clone(), services: services.collect() };
        let order = ports::order(&deployed.services, &self.existing);
        let order = crate::volume_order::order(order, &deployed.services, &self.existing);
        let ordered: Vec<&ServiceSpec> = order.iter().map(|at| &deployed.services[*at]).collect();
        let port_releases = ports::early_releases(&ports::with_moving_ports(&ordered, &self.existing), &self.existing);
        let record = DeploymentRecord::read(self.ctx, self.stack).await?;
        let is_first = record.is_none() && self.existing.is_empty();
        record.iter().for_each(|record| self.add_unselected(&mut deployed, record));
        Ok(DeploySteps { new_networks, files, resolved, order, port_releases, deployed, is_first })
    }

    /// Returns whether the stack already has this network, and prints a note if it differs from the file.
    async fn has_network(&self, network: &NetworkCreate) -> Result<bool, CommandError> {
        let Some(existing) = self.ctx.lookup().network(&network.name).await? else { return Ok(false) };
        // `docker compose stop` leaves the project's networks. They stay, so that Compose can take over again.
        let is_of_compose =
            existing.labels.iter().any(|labels| labels.contains_key(model::ComposeMember::PROJECT_LABEL));
        if is_of_compose && existing.scope == "local" && self.supports(Capability::Commits) {
            return Ok(false);
        }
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
        for name in changed.collect::<BTreeSet<_>>() {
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

    /// Resolves a service's references and image. Fields that a Compose file cannot set keep their current values.
    async fn resolve_service(&self, spec: &ServiceSpec, new: &NewObjects<'_>) -> Result<ResolvedService, CommandError> {
        let (mut spec, existing) = (spec.clone(), self.existing.get(&spec.name));
        if !remove_references(&mut spec.task_template.clone(), new) {
            references::resolve_ids(self.ctx, &mut spec).await?;
        }
        let image = image::image_of(&spec).to_owned();
        let auth = self.known.auth(&image);
        if let Some(container) = &mut spec.task_template.container_spec {
            container.image = familiar_name(&image);
        }
        let warning = self.pin(&mut spec, &image, &auth);
        if let Some(existing) = existing {
            let is_rebuilt = self.is_rebuilt_locally(existing, &spec).await.unwrap_or(false);
            // A task stays confined for as long as it runs.
            let is_replaced = is_rebuilt
                || self.options.recreated.contains(&spec.name)
                || self.copy.as_ref().is_some_and(CopyDeployment::ends_confinement);
            spec.task_template.force_update =
                existing.spec.task_template.force_update.saturating_add(is_replaced.into());
        }
        Ok(ResolvedService { spec, auth, warning })
    }
}
