//! Converts command-line flags to the service spec that the Docker CLI would send. `service create` applies the flags
//! to a new spec. `service update` applies them to the existing spec.

use super::flags::Flags;
use super::removal::Removals;
use super::spec_fields::container;
use super::{changes, extensions, flag_table};
use crate::context::Context;
use crate::error::CliError;
use crate::opts;
use docker_api::{
    ContainerSpec, DnsConfig, EndpointSpec, GlobalService, Limit, Placement, ReplicatedJob, ReplicatedService,
    ResourceRequirements, Resources, ServiceMode, ServiceSpec, TaskSpec,
};
use model::ImageReference;
use std::path::Path;

/// The error for `--max-concurrent` in any mode other than replicated job.
const ONLY_JOBS_CONCURRENT: &str = "max-concurrent can only be used with replicated-job mode";

/// Reads the variables from the `--env-file` files.
pub(crate) async fn env_files(ctx: &Context, flags: &Flags) -> Result<Vec<String>, CliError> {
    let mut env = Vec::new();
    for path in flags.many::<String>("env-file") {
        let text = ctx.read_text(Path::new(&path)).await?;
        env.extend(opts::env_file(&text).map_err(|e| CliError::text(format!("invalid env file {path}: {e}")))?);
    }
    Ok(env)
}

/// Builds the spec of a new service. `env` holds the variables from `--env-file`, which `--env` flags override.
pub(crate) fn create(flags: &Flags, env: Vec<String>) -> Result<ServiceSpec, CliError> {
    let words = flags.many::<String>("words");
    let (image, args) = words.split_first().ok_or_else(|| CliError::text("an image is required"))?;
    let mut container = ContainerSpec {
        image: with_default_tag(image)?,
        args: args.to_vec(),
        init: Some(false),
        dns_config: Some(DnsConfig::default()),
        ..ContainerSpec::default()
    };
    changes::upsert_env(&mut container.env, env);
    let resources = ResourceRequirements {
        limits: Some(Limit::default()),
        reservations: Some(Resources::default()),
        ..ResourceRequirements::default()
    };
    let mut spec = ServiceSpec {
        task_template: TaskSpec {
            container_spec: Some(container),
            resources: Some(resources),
            placement: Some(Placement::default()),
            ..TaskSpec::default()
        },
        mode: mode(flags)?,
        endpoint_spec: Some(EndpointSpec { mode: "vip".to_owned(), ..EndpointSpec::default() }),
        ..ServiceSpec::default()
    };
    apply_flags(flags, &mut Removals::default(), &mut spec)?;
    Ok(spec)
}

/// Applies the flags to an existing spec. If a `--*-rm` flag matches nothing in the spec, it is recorded in `removals`.
pub(crate) fn update(flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    if let Some(replicas) = flags.one::<u64>("replicas") {
        let replicated = spec.mode.replicated.as_mut();
        replicated.ok_or_else(|| CliError::text("replicas can only be used with replicated mode"))?.replicas =
            Some(replicas);
    }
    if let Some(concurrent) = flags.one::<u64>("max-concurrent") {
        let job = spec.mode.replicated_job.as_mut();
        job.ok_or_else(|| CliError::text(ONLY_JOBS_CONCURRENT))?.max_concurrent = Some(concurrent);
    }
    if let Some(image) = flags.one::<String>("image") {
        container(spec).image = with_default_tag(&image)?;
    }
    spec.task_template.force_update += u64::from(flags.switch("force"));
    apply_flags(flags, removals, spec)?;
    if flags.given("replicas") {
        check_not_autoscaled(spec)?;
    }
    let task = &mut spec.task_template;
    let Some(plugin) = &task.plugin_spec else { return Ok(()) };
    // This is a plugin service. Drop the empty container spec that the `spec_fields` accessors may have created.
    if task.container_spec.take().is_none_or(|container| container == ContainerSpec::default()) {
        return Ok(());
    }
    let remote = &plugin.remote;
    Err(CliError::text(format!(
        "this service runs a plugin ({remote}), not containers: update its PluginSpec through the API"
    )))
}

/// Applies the flags that both commands share.
fn apply_flags(flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    for flag in flag_table::flags(flags.is_create()) {
        flag.apply(flags, removals, spec)?;
    }
    changes::capabilities(flags, spec);
    changes::healthcheck(flags, spec)?;
    changes::log_driver(flags, spec);
    extensions::check(flags, is_job(&spec.mode), spec)
}

/// Fails if the service is autoscaled, because the swarm would ignore a replica count that the user sets.
fn check_not_autoscaled(spec: &ServiceSpec) -> Result<(), CliError> {
    if !spec.is_autoscaled() {
        return Ok(());
    }
    Err(CliError::text(format!(
        "cannot set the replicas of an autoscaled service: change min= and max= with --autoscale, or run `swarmlite service update --autoscale off --replicas N {}`",
        spec.name
    )))
}

/// Sets the number of tasks, for `service scale`.
pub(crate) fn set_replicas(spec: &mut ServiceSpec, replicas: u64) -> Result<(), CliError> {
    check_not_autoscaled(spec)?;
    match (&mut spec.mode.replicated, &mut spec.mode.replicated_job) {
        (Some(replicated), _) => replicated.replicas = Some(replicas),
        (_, Some(job)) => job.total_completions = Some(replicas),
        _ => return Err(CliError::text("scale can only be used with replicated or replicated-job mode")),
    }
    Ok(())
}

/// Adds the tag `latest` to an image without tag or digest, as Docker does. Invalid references are rejected here, so
/// that they do not fail later on every node.
pub(super) fn with_default_tag(image: &str) -> Result<String, CliError> {
    let (reference, lowercase) = (ImageReference::new(image), image.to_ascii_lowercase());
    // `Team/app` names the registry `Team`, but is more likely a mistake.
    let (repository, in_lowercase) = (reference.name(), ImageReference::new(&lowercase));
    if in_lowercase.is_valid() && !repository.ends_with(in_lowercase.path()) {
        return Err(CliError::text(format!(
            "invalid reference format: repository name ({repository}) must be lowercase"
        )));
    }
    if !reference.is_valid() {
        return Err(CliError::text(format!("invalid reference format: {image:?} is not an image reference")));
    }
    Ok(reference.with_default_tag())
}

/// Builds the mode and task count of a new service.
fn mode(flags: &Flags) -> Result<ServiceMode, CliError> {
    let mode = flags.one::<String>("mode").unwrap_or_else(|| "replicated".to_owned());
    let replicas = flags.one::<u64>("replicas");
    let max_concurrent = flags.one::<u64>("max-concurrent");
    let per_node = flags.one::<u64>("replicas-max-per-node").is_some_and(|n| n > 0);
    let reject_counts = || match () {
        () if replicas.is_some() => Some("replicas can only be used with replicated or replicated-job mode"),
        () if per_node => Some("replicas-max-per-node can only be used with replicated or replicated-job mode"),
        () => max_concurrent.map(|_| ONLY_JOBS_CONCURRENT),
    };
    let mut desired = ServiceMode::default();
    let error = match mode.as_str() {
        "replicated" => {
            desired.replicated = Some(ReplicatedService { replicas });
            max_concurrent.map(|_| ONLY_JOBS_CONCURRENT)
        }
        "global" => {
            desired.global = Some(GlobalService {});
            reject_counts()
        }
        // The daemon fills in the defaults.
        "replicated-job" | "cron-job" => {
            let max_concurrent = max_concurrent.or(replicas);
            desired.replicated_job = Some(ReplicatedJob { max_concurrent, total_completions: replicas });
            None
        }
        "global-job" => {
            desired.global_job = Some(GlobalService {});
            reject_counts()
        }
        _ => return Err(CliError::text(format!("Unknown mode: {mode}, only replicated and global supported"))),
    };
    let update_or_rollback = || flags.any_given(|flag| flag.starts_with("update-") || flag.starts_with("rollback-"));
    match error {
        Some(error) => Err(CliError::text(error)),
        None if is_job(&desired) && update_or_rollback() => {
            Err(CliError::text("update and rollback configuration is not supported for jobs"))
        }
        None => Ok(desired),
    }
}

/// Returns whether the mode is a replicated or global job.
pub(super) fn is_job(mode: &ServiceMode) -> bool {
    mode.replicated_job.is_some() || mode.global_job.is_some()
}
