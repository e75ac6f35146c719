//! Applies all changes of a stack's deployment or removal to a copy of the swarm's state. The API then reports the
//! errors, simulates the result, or commits it. [`offline`] runs the checks that need no swarm, for `stack config`.

mod deployment;
mod hazards;
mod mode_change;
mod restart;
mod start_rules;
mod with_data;

use crate::body_size::check_body_size;
use crate::rejection::{ChangeError, propose_failure};
use crate::{lookup, registry_auth, secrets};
use control::change::service::{AuthFrom, ServiceUpdate};
use control::change::{displacement, image, network, secret, service};
use docker_api::{
    Data, DeploymentRequest, Failure, Hazard, NetworkCreate, SecretOrConfigSpec, ServiceSpec, StackChanges,
    ValidationError,
};
use features::stack_copies::{self, CopyError};
use ipnet::IpNet;
use model::{DependencyKind, Digest, Image, Meta, Network, STACK_LABEL, Service, Timestamp, Vni, image_key, limits};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use store::{Check, Draft, Kind, Object, Snapshot, Transaction};

/// The maximum number of errors that one validation reports.
const ERRORS_MAX: usize = 20;

/// Checks whether the client may commit a transaction in a state.
pub type Authorize<'a> = &'a dyn Fn(&Snapshot, &Transaction) -> Result<(), Failure>;

/// The definitions that a change adds to the record of a stack.
#[derive(Debug, Clone, Default)]
pub struct NewlyRecorded {
    /// The new networks.
    pub networks: Vec<NetworkCreate>,
    /// The networks that were recorded earlier and that the new services use. They may not exist.
    pub used_networks: Vec<NetworkCreate>,
    /// The new services.
    pub services: Vec<ServiceSpec>,
}

/// The client on whose behalf changes are applied.
#[derive(Clone, Copy)]
pub struct Author<'a> {
    /// Checks each step.
    pub authorize: Authorize<'a>,
    /// Whether a grant limits the client to some stacks.
    pub is_limited: bool,
    /// The IDs for new objects, in order. If they run out, IDs are made up that are unique only in the copy.
    pub ids: &'a [String],
    /// The results of probing the stack's routes, if the changes are about to be committed.
    pub answers: Option<&'a rollouts::ProbeRound>,
}

/// Changes that are valid.
pub struct AppliedChanges {
    /// The copy of the state, with one step for each changed object.
    pub draft: Draft,
    /// The number of leading steps that the client asked for. The others hand the deployment over to the leader.
    pub requested_steps: usize,
    /// The version of the stack that the leader judges.
    pub version: Option<u64>,
    /// The warnings that the resulting state does not show.
    pub warnings: Vec<String>,
    /// The warnings about a rollback or addresses, and those of the API about existing data. Plans show them too.
    pub data_warnings: Vec<String>,
    /// Notes about the objects that a rollback does not restore, and about adopted data.
    pub notes: Vec<String>,
    /// The hazards that prevent the commit, from [`AppliedChanges::find_hazards`].
    pub hazards: Vec<Hazard>,
    /// The checks that no other hazard has arisen by the time of the commit.
    pub checks: Vec<Check>,
}

/// A private copy of the state, to which the changes are applied one by one.
struct DryRun<'a> {
    store: Draft,
    author: Author<'a>,
    notes: Vec<String>,
    warnings: Vec<String>,
    data_warnings: Vec<String>,
    /// Whether the state was copied from a real swarm. If not, validation skips the checks that need the swarm's policy
    /// or its existing objects.
    has_swarm: bool,
    now: Timestamp,
    /// The number of ids generated so far.
    ids: usize,
    /// The ids of the new networks, by name.
    networks: BTreeMap<String, String>,
    /// The subnets of the new networks, with the network's name. Used only without a swarm.
    subnets: BTreeMap<IpNet, String>,
    errors: Vec<ValidationError>,
}

/// Applies `changes` to a copy of a swarm's state.
///
/// # Errors
/// Returns the changes that the swarm would reject.
pub fn apply(
    state: Snapshot,
    changes: StackChanges,
    now: Timestamp,
    author: Author<'_>,
) -> Result<AppliedChanges, Vec<ValidationError>> {
    DryRun { author, ..DryRun::new(state, true, now, author.authorize) }.run(changes)
}

/// Validates `changes` without a swarm, and returns the errors that any swarm would report. Networks, secrets and
/// configs that are referenced but not defined in `changes` are assumed to exist.
pub fn offline(changes: StackChanges, unix_now: Duration) -> Vec<ValidationError> {
    DryRun::new(Snapshot::default(), false, Timestamp::from_unix(unix_now), &|_, _| Ok(()))
        .run(changes)
        .err()
        .unwrap_or_default()
}

/// Returns whether the API accepts a request body of this size.
pub fn fits_in_request(body: &impl Serialize) -> bool {
    check_size(body).is_ok()
}

fn check_size(body: &impl Serialize) -> Result<(), Failure> {
    check_body_size(&serde_json::to_vec(body).map_err(Failure::bad_request)?)
}

/// Checks that the client could itself deploy the networks and services that it writes to the record of a stack. The
/// objects that they refer to may not exist yet.
///
/// # Errors
/// Fails if one of them is invalid or denied.
pub fn recorded(
    state: Snapshot,
    NewlyRecorded { networks, used_networks, services }: NewlyRecorded,
    now: Timestamp,
    authorize: Authorize<'_>,
) -> Result<(), Failure> {
    let mut run = DryRun::new(state, true, now, authorize);
    let new = networks.into_iter().map(|network| (network, true));
    for (network, is_new) in new.chain(used_networks.into_iter().map(|network| (network, false))) {
        if run.store.snapshot().named(Kind::Network, &network.name).is_none() {
            run.create_network(network)?;
        } else if is_new {
            // A rollback uses this definition once the network of that name is gone.
            run.authorize_network(network)?;
        }
    }
    Ok(services.into_iter().try_for_each(|service| run.authorize_service(service))?)
}

/// Converts recorded services without a swarm, so that they can be compared. Equal names of networks, secrets and
/// configs get equal IDs. An invalid service becomes `None`.
pub fn comparable<const N: usize>(services: [&ServiceSpec; N]) -> [Option<model::ServiceSpec>; N] {
    let allow: Authorize<'_> = &|_, _| Ok(());
    let mut run = DryRun::new(Snapshot::default(), false, Timestamp(0), allow);
    let mut ids: BTreeMap<String, String> = BTreeMap::new();
    services.map(|sent| {
        let mut sent = sent.clone();
        if let Some(container) = &mut sent.task_template.container_spec {
            let secrets = container.secrets.iter_mut().map(|r| (&r.secret_name, &mut r.secret_id));
            for (name, id) in secrets.chain(container.configs.iter_mut().map(|r| (&r.config_name, &mut r.config_id))) {
                id.clone_from(ids.entry(name.clone()).or_insert_with(|| run.next_id()));
            }
        }
        run.resolve_references(&mut sent).ok()?;
        crate::service_spec(&run.store.snapshot(), sent, None).ok()
    })
}

/// Describes a new service as a plan does, but without a swarm. Returns `None` if the service is invalid.
pub fn summarize_service(service: &ServiceSpec) -> Option<String> {
    let [converted] = comparable([service]);
    converted.as_ref().map(diagnostics::dry_run::service_summary)
}

// === impl DryRun ===

impl<'a> DryRun<'a> {
    fn new(state: Snapshot, has_swarm: bool, now: Timestamp, authorize: Authorize<'a>) -> DryRun<'a> {
        let (networks, subnets, errors, warnings, data_warnings, notes) = Default::default();
        let author = Author { authorize, is_limited: false, ids: &[], answers: None };
        DryRun {
            store: Draft::new(state),
            author,
            warnings,
            data_warnings,
            notes,
            has_swarm,
            now,
            ids: 0,
            networks,
            subnets,
            errors,
        }
    }

    fn run(mut self, changes: StackChanges) -> Result<AppliedChanges, Vec<ValidationError>> {
        let StackChanges {
            networks,
            secrets,
            configs,
            removed_services,
            services,
            skip_canaries,
            copy_name,
            copy,
            images,
            removed_secrets,
            removed_configs,
            removed_networks,
            rolled_back_services,
            logins,
            deployment,
            restart,
        } = changes;
        for name in images {
            self.check("image", name.clone(), |run| run.authorize_push(&name));
        }
        for network in networks {
            self.check("network", network.name.clone(), |run| run.create_network(network));
        }
        for (kind, objects) in [(DependencyKind::Secret, secrets), (DependencyKind::Config, configs)] {
            for object in objects {
                self.check(kind.as_str(), object.name.clone(), |run| run.put_dependency(kind, object));
            }
        }
        let kept_data = deployment.as_ref().map(|deployment| self.restore_configs(deployment)).unwrap_or_default();
        // Stop here: services that refer to a rejected network, secret or config would only add "not found" errors.
        if self.has_swarm && !self.errors.is_empty() {
            return Err(self.errors);
        }
        for name in removed_services {
            if let Some(id) = lookup::service_exact(&self.store.snapshot(), &name).map(|found| found.id.clone()) {
                self.check("service", name, |run| run.apply(&service::remove(&id, run.now)));
            }
        }
        let sent = services.iter().map(|spec| spec.name.clone()).collect::<BTreeSet<_>>();
        let rolled_back = rolled_back_services.into_iter().collect::<BTreeSet<_>>();
        let restores = deployment.as_ref().is_some_and(|deployment| deployment.restores.is_some());
        let may_recreate = deployment.as_ref().is_some_and(|deployment| deployment.policy.follows_compose);
        for spec in services {
            let (login, is_rollback) =
                (logins.get(&spec.name).map_or("", |login| &login.0), rolled_back.contains(&spec.name));
            let name = spec.name.clone();
            self.check("service", name.clone(), |run| {
                run.put_service(spec, login, is_rollback, skip_canaries, may_recreate)?;
                match lookup::service_exact(&run.store.snapshot(), &name) {
                    Some(new) if restores || is_rollback => {
                        Ok(displacement::check_rollback(run.store.base(), &new.spec)?)
                    }
                    Some(new) => Ok(displacement::check(run.store.base(), &new.spec)?),
                    None => Ok(()),
                }
            });
        }
        for (name, login) in logins.iter().filter(|(name, _)| !sent.contains(*name)) {
            self.check("service", name.clone(), |run| run.renew_login(name, &login.0));
        }
        restart.iter().for_each(|request| self.restart(request));
        if let Some(deployment) = deployment.as_ref().filter(|_| self.errors.is_empty()) {
            self.report_kept_data(deployment, kept_data);
        }
        // A service that stays would only add "in use" errors.
        if !self.errors.is_empty() {
            return Err(self.errors);
        }
        for (kind, names) in [(DependencyKind::Secret, removed_secrets), (DependencyKind::Config, removed_configs)] {
            for name in names {
                self.check(kind.as_str(), name.clone(), |run| run.remove_dependency(kind, &name));
            }
        }
        for name in removed_networks {
            self.check("network", name.clone(), |run| run.remove_network(&name));
        }
        deployment.iter().for_each(|deployment| self.check_addresses(deployment));
        let recorded = deployment.as_ref().and_then(|deployment| Some((deployment, self.record(deployment)?)));
        recorded.iter().for_each(|(deployment, version)| self.amend_record(deployment, *version));
        let requested_steps = self.store.steps().len();
        deployment.iter().for_each(|deployment| self.set_start_rules(deployment));
        deployment.iter().for_each(|deployment| self.follow_compose(deployment));
        deployment.iter().for_each(|deployment| self.choose_local_ports(deployment));
        let version = recorded.and_then(|(deployment, version)| self.hand_over(deployment, version));
        deployment.iter().for_each(|deployment| self.tie_to_data(deployment, version));
        let stack = deployment.as_ref().map_or(&copy_name, |deployment| &deployment.stack);
        // Without a deployment or a copy, nothing has checked that the user may see this stack.
        if deployment.is_some() || copy.is_some() {
            self.notes.extend(stack_copies::uncopied_volume_notes(&self.store.snapshot(), stack));
        }
        if let Some(copy) = copy.filter(|_| self.errors.is_empty()) {
            self.check(ValidationError::STACK_COPY, copy_name.clone(), |run| run.start_copy(&copy_name, copy.fresh));
        }
        if !self.errors.is_empty() {
            return Err(self.errors);
        }
        Ok(AppliedChanges {
            draft: self.store,
            requested_steps,
            version,
            warnings: self.warnings,
            data_warnings: self.data_warnings,
            notes: self.notes,
            hazards: Vec::new(),
            checks: Vec::new(),
        })
    }

    /// Stores the new facts about a version that the deployment only repeats. They are no reason to reject it.
    fn amend_record(&mut self, request: &DeploymentRequest, version: u64) {
        if let Some(record) = request.amended_record.clone().filter(|_| request.repeats == Some(version)) {
            let name = format!("{}{}", control::STACK_RECORD_PREFIX, request.stack);
            _ = self.put_dependency(DependencyKind::Config, SecretOrConfigSpec { name, ..record });
        }
    }

    /// Checks the last step of a copy's deployment, which counts its volumes and chooses the ones to read.
    fn start_copy(&mut self, stack: &str, is_fresh: bool) -> Result<(), ChangeError> {
        match stack_copies::start(&self.store.snapshot(), stack, is_fresh, None, self.now) {
            Ok(start) => self.apply(&start),
            Err(CopyError::TooManyVolumes(_, reason)) => Err(Failure::new(409, reason).into()),
            // The client may not see the volume.
            Err(CopyError::NoBackup(_, source, _)) => {
                let advice = "add --fresh to take one now, or run `swarmlite volume backup VOLUME`";
                Err(Failure::new(409, format!("no volume of stack {source} has a backup; {advice}")).into())
            }
            // These errors can name a volume that the client may not see, so the deployment reports them.
            Err(_) => Ok(()),
        }
    }

    fn check(&mut self, kind: &str, name: String, change: impl FnOnce(&mut Self) -> Result<(), ChangeError>) {
        if self.errors.len() < ERRORS_MAX
            && let Err(error) = change(self)
        {
            self.errors.push(ValidationError { kind: kind.to_owned(), name, message: Failure::from(error).message });
        }
    }

    fn apply(&mut self, change: &Transaction) -> Result<(), ChangeError> {
        change.encode().map_err(|too_large| propose_failure(too_large.into()))?;
        (self.author.authorize)(&self.store.snapshot(), change)?;
        let applied = self.store.apply(change.clone());
        Ok(applied.map_err(|conflict| propose_failure(conflict.into()))?)
    }

    fn next_id(&mut self) -> String {
        self.ids += 1;
        self.author.ids.get(self.ids - 1).cloned().unwrap_or_else(|| format!("new{:022}", self.ids))
    }

    fn create_network(&mut self, sent: NetworkCreate) -> Result<(), ChangeError> {
        check_size(&sent)?;
        let (name, spec) = (sent.name.clone(), crate::network_spec(sent)?);
        if !self.has_swarm {
            let mut subnets = spec.subnets.iter().filter_map(|subnet| subnet.subnet);
            return Ok(subnets.try_for_each(|subnet| self.reserve_subnet(subnet, &name))?);
        }
        let id = self.next_id();
        let state = self.store.snapshot();
        self.apply(&network::create(&state, id.parse().expect("next_id returns a valid ID"), spec, self.now)?)?;
        self.networks.insert(name, id);
        Ok(())
    }

    /// Authorizes the creation of a network without the checks against other networks, such as for a free name.
    fn authorize_network(&mut self, sent: NetworkCreate) -> Result<(), ChangeError> {
        let mut change = Transaction::new(self.now);
        change.create(Network {
            id: self.next_id().parse().expect("next_id returns a valid ID"),
            meta: Meta::default(),
            spec: crate::network_spec(sent)?,
            vni: Vni::FIRST,
            subnets: Vec::new(),
        });
        Ok((self.author.authorize)(&self.store.snapshot(), &change)?)
    }

    /// Authorizes the push of an image whose data the swarm does not have yet.
    fn authorize_push(&self, name: &str) -> Result<(), ChangeError> {
        let id: Digest = format!("sha256:{:064}", 0).parse().expect("zeros are a valid digest");
        let (meta, platform, other_platforms, size, pushed_at) = Default::default();
        let (tags, mut change) = ([image_key(name)].into(), Transaction::new(self.now));
        change.create(Image { manifest: id.clone(), id, meta, tags, platform, other_platforms, size, pushed_at });
        Ok((self.author.authorize)(&self.store.snapshot(), &change)?)
    }

    fn remove_dependency(&mut self, kind: DependencyKind, name: &str) -> Result<(), ChangeError> {
        let state = self.store.snapshot();
        let Some(old) = state.named(kind.into(), name).and_then(|object| object.dependency()) else { return Ok(()) };
        self.apply(&secrets::build_removal(&state, &old, self.now)?)
    }

    fn remove_network(&mut self, name: &str) -> Result<(), ChangeError> {
        let Some(Object::Network(old)) = self.store.snapshot().named(Kind::Network, name) else { return Ok(()) };
        self.apply(&network::prepare_removal(&self.store.snapshot(), &old, self.now)?)?;
        self.apply(&network::remove(&self.store.snapshot(), &old, self.now)?)
    }

    /// Reserves a subnet, or rejects it if it overlaps an earlier one. The reserved subnets are disjoint, so it is
    /// enough to check the two neighbors of `subnet` in sort order.
    fn reserve_subnet(&mut self, subnet: IpNet, network: &str) -> Result<(), Failure> {
        // A subnet such as `0.0.0.0/24` specifies only a size, so it cannot overlap another.
        if subnet.addr().is_unspecified() {
            return Ok(());
        }
        let neighbors = self.subnets.range(..subnet).next_back().into_iter().chain(self.subnets.range(subnet..).next());
        for (other, owner) in neighbors {
            if other.contains(&subnet) || subnet.contains(other) {
                return Err(Failure::bad_request(format_args!(
                    "subnet {subnet} overlaps subnet {other} of network {owner}: choose another subnet"
                )));
            }
        }
        self.subnets.insert(subnet, network.to_owned());
        Ok(())
    }

    fn put_dependency(&mut self, kind: DependencyKind, sent: SecretOrConfigSpec) -> Result<(), ChangeError> {
        let state = self.store.snapshot();
        if model::ArchiveLink::decode(&sent.data.0).is_some() {
            state.require_upgrade("sending a large directory").map_err(control::change::Rejection::UpgradeRequired)?;
        }
        if let Some(old) = state.named(kind.into(), &sent.name).and_then(|object| object.dependency()) {
            let update = secrets::build_update(&state, &old, &sent, old.meta.version, self.now)?;
            // Only the managers can tell whether a secret has changed, so a deployment sends all of them.
            let is_same = update.changes == [store::Change::Put(old.into())];
            return if is_same { Ok((self.author.authorize)(&state, &update)?) } else { self.apply(&update) };
        }
        let (new, data) = secrets::parse_new(kind, &self.next_id(), sent, self.now)?;
        if self.has_swarm { self.apply(&secret::create(&state, new, data, self.now)?) } else { Ok(()) }
    }

    /// Authorizes a service without the checks against other services, such as for a free port.
    fn authorize_service(&mut self, mut sent: ServiceSpec) -> Result<(), ChangeError> {
        let stack = sent.labels.get_key_value(STACK_LABEL).map(|(key, stack)| (key.clone(), stack.clone()));
        let container = sent.task_template.container_spec.clone().unwrap_or_default();
        let secrets = container.secrets.into_iter().map(|reference| (DependencyKind::Secret, reference.secret_name));
        let configs = container.configs.into_iter().map(|reference| (DependencyKind::Config, reference.config_name));
        for (kind, name) in secrets.chain(configs) {
            if self.store.snapshot().named(kind.into(), &name).is_none() {
                let (labels, data) = (stack.iter().cloned().collect::<BTreeMap<_, _>>(), Data(b"-".to_vec()));
                self.put_dependency(kind, SecretOrConfigSpec { name, labels, data, ..SecretOrConfigSpec::default() })?;
            }
        }
        self.resolve_references(&mut sent)?;
        let state = self.store.snapshot();
        self.authorize_spec(crate::service_spec(&state, sent, None)?)
    }

    fn authorize_spec(&self, spec: model::ServiceSpec) -> Result<(), ChangeError> {
        let state = self.store.snapshot();
        let unused = || "0".repeat(25).parse().expect("zeros are a valid ID");
        let id = state.service_named(&spec.name).map_or_else(unused, |existing| existing.id.clone());
        let (meta, progress, endpoint) = Default::default();
        let mut change = Transaction::new(self.now);
        change.create(Service {
            id,
            meta,
            spec,
            spec_version: 1,
            previous_spec: None,
            update_status: None,
            progress,
            endpoint,
        });
        Ok((self.author.authorize)(&state, &change)?)
    }

    fn renew_login(&mut self, name: &str, login: &str) -> Result<(), ChangeError> {
        let state = self.store.snapshot();
        let (Some(service), Some(auth)) = (lookup::service_exact(&state, name), registry_auth::parse(login)?) else {
            return Ok(());
        };
        match control::change::registry_auth::renew(&state, service, &auth, self.now) {
            Ok(renewal) if renewal.is_empty() => {}
            Ok(renewal) => self.apply(&renewal)?,
            Err(reason) => self.warnings.push(registry_auth::kept_warning(name, &reason.to_string())),
        }
        Ok(())
    }

    fn put_service(
        &mut self,
        mut sent: ServiceSpec,
        login: &str,
        rollback: bool,
        skip_canaries: bool,
        may_recreate: bool,
    ) -> Result<(), ChangeError> {
        let auth = registry_auth::parse(login)?;
        self.resolve_references(&mut sent)?;
        check_size(&sent)?;
        let state = self.store.snapshot();
        if let Some(old) = sent.name.parse().ok().and_then(|name| state.service_named(&name)) {
            let requested = sent.task_template.container_spec.as_ref().map(|container| container.image.clone());
            let replicas = sent.mode.replicated.as_ref().and_then(|mode| mode.replicas);
            let may_keep = !self.author.is_limited || registry_auth::keeps_repository(old, AuthFrom::Spec, &sent);
            let auth = auth.or(service::kept_auth(old, AuthFrom::Spec)?.filter(|_| may_keep));
            crate::reconcile_update(&mut sent, old, rollback);
            let mut spec = crate::service_spec(&state, sent, auth)?;
            if may_recreate && spec.mode.is_job() != old.spec.mode.is_job() {
                return self.recreate_service(old, spec);
            }
            self.warnings.extend(crate::port_exposure_warning(old, &spec).filter(|_| !rollback));
            requested.iter().for_each(|requested| image::keep_unchanged(&mut spec.task, requested, &old.spec.task));
            let update = ServiceUpdate { version: old.meta.version, spec, rollback };
            self.warnings.extend(service::autoscaling_warning(old, &update, replicas));
            let build = if skip_canaries { service::update_without_canaries } else { service::update };
            return self.apply(&build(&state, old, update, self.now)?);
        }
        let spec = crate::service_spec(&state, sent, auth)?;
        if self.has_swarm {
            let id = self.next_id().parse().expect("next_id returns a valid ID");
            return self.apply(&service::create(&state, id, spec, self.now)?);
        }
        let labels: usize = spec.labels.iter().map(|(name, value)| name.len() + value.len()).sum();
        match store::bytes_of_task(&spec.task) + labels as u64 {
            bytes if bytes > limits::TRANSACTION_BYTES_MAX as u64 => Err(Failure::bad_request(format_args!(
                "the service definition is too large ({bytes} bytes, limit {}): move large values into configs",
                limits::TRANSACTION_BYTES_MAX
            ))
            .into()),
            _ => Ok(()),
        }
    }

    /// Adds the ids of the networks, secrets and configs that a service refers to by name.
    fn resolve_references(&mut self, sent: &mut ServiceSpec) -> Result<(), ChangeError> {
        for attachment in &mut sent.task_template.networks {
            let name = &mut attachment.target;
            if !self.has_swarm && crate::predefined(name).is_none() && !self.networks.contains_key(name) {
                self.assume_network(name)?;
            }
            if let Some(id) = self.networks.get(name) {
                name.clone_from(id);
            }
        }
        let Some(container) = &mut sent.task_template.container_spec else { return Ok(()) };
        let secrets = container.secrets.iter_mut().map(|r| (Kind::Secret, &r.secret_name, &mut r.secret_id));
        let configs = container.configs.iter_mut().map(|r| (Kind::Config, &r.config_name, &mut r.config_id));
        let state = self.store.snapshot();
        for (kind, name, id) in secrets.chain(configs).filter(|(.., id)| id.is_empty()) {
            *id = match state.named(kind, name).and_then(|object| object.dependency()) {
                Some(found) => found.id.as_str().to_owned(),
                None if !self.has_swarm => self.next_id(),
                None => return Err(Failure::references_not_found(&kind.to_string(), std::slice::from_ref(name)).into()),
            };
        }
        Ok(())
    }

    /// Stores a placeholder for a network that is assumed to exist. The placeholder uses its ID as its name, because
    /// `name` may be invalid. `create_network` reports an invalid name, and that error must not be repeated for each
    /// service.
    fn assume_network(&mut self, name: &str) -> Result<(), ChangeError> {
        let id = self.next_id();
        let mut change = Transaction::new(self.now);
        change.create(Network {
            id: id.parse().expect("next_id returns a valid ID"),
            meta: Meta::default(),
            spec: model::NetworkSpec::named(id.parse().expect("an id is a valid name")),
            vni: Vni::FIRST,
            subnets: Vec::new(),
        });
        self.networks.insert(name.to_owned(), id);
        self.apply(&change)
    }
}
