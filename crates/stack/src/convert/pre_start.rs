//! Converts `pre_start`. Each step becomes a job that waits for the previous one, and the service waits for the last.
//! The swarm therefore checks, plans and rolls back a step like any other service.

use super::reader::Field;
use super::{
    Definitions, DependencyCondition, IMAGE_LABEL, PullPolicy, StackScope, StackService, container, secret_env,
};
use docker_api::{
    ContainerSpec, EndpointSpec, GlobalService, HealthConfig, Privileges, ReplicatedJob, ResourceRequirements,
    RestartPolicy, ServiceMode, ServiceSpec, TaskSpec,
};
use model::ImageReference;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum length of a service's name.
const MAX_NAME_BYTES: usize = 63;
/// The labels that decide how a service uses its mounts. All users of a volume must agree on them.
const MOUNT_LABELS: [&str; 4] =
    [labels::DOCKER_SOCKET, labels::VOLUME_ON_NODE_LOSS, labels::VOLUME_RESTORE_AFTER, labels::VOLUME_SHARED];

/// Returns the name of the service for which `spec` runs a `pre_start` step.
pub fn pre_start_owner(spec: &ServiceSpec) -> Option<&String> {
    spec.task_template.container_spec.as_ref()?.labels.get(labels::CONTAINER_PRE_START)
}

/// Adds the jobs of all services. `entries` holds the services' definitions, in the order of `all`.
pub(super) fn add_jobs(
    scope: StackScope<'_>,
    all: &mut Vec<StackService>,
    entries: &[(&str, Field<'_>)],
    definitions: &Definitions,
) {
    let taken: BTreeSet<String> = all.iter().map(|service| service.spec.name.clone()).collect();
    let mut jobs = Vec::new();
    for (service, (_, field)) in all.iter_mut().zip(entries) {
        let Some(list) = field.child("pre_start") else { continue };
        let steps = list.items();
        if steps.is_empty() || !check_service(&service.spec, &list) {
            continue;
        }
        let (mut depends_on, mut last) = (service.depends_on.clone(), None);
        let mut written_dependencies = service.spec.labels.remove(labels::DEPENDS_ON);
        for (number, step) in (1_usize..).zip(&steps) {
            if !step.spend(|| serde_json::to_vec(&service.spec).map_or(0, |json| json.len()) + size_of::<ServiceSpec>())
            {
                break;
            }
            let name = format!("{}-pre-start-{number}", service.spec.name);
            if taken.contains(&name) || name.len() > MAX_NAME_BYTES {
                step.error(format_args!(
                    "the name of the step's job, {name}, is taken or exceeds {MAX_NAME_BYTES} characters: rename the \
                     service"
                ));
                break;
            }
            step.defines("service", &name);
            let mut spec = ServiceSpec { name: name.clone(), ..job(scope, &service.spec, step, definitions) };
            spec.labels.extend(written_dependencies.take().map(|names| (labels::DEPENDS_ON.to_owned(), names)));
            let has_same_image = spec.labels.get(IMAGE_LABEL) == service.spec.labels.get(IMAGE_LABEL);
            let pull_policy = if has_same_image { service.pull_policy } else { PullPolicy::Unset };
            jobs.push(StackService { spec, depends_on, pull_policy, ..StackService::default() });
            last = Some((name, DependencyCondition::Completed));
            depends_on = last.clone().into_iter().collect::<BTreeMap<_, _>>();
        }
        service.depends_on.extend(last);
    }
    all.extend(jobs);
}

fn replicas(spec: &ServiceSpec) -> u64 {
    let of_job = spec.mode.replicated_job.as_ref().and_then(|job| job.total_completions);
    spec.mode.replicated.as_ref().and_then(|mode| mode.replicas).or(of_job).unwrap_or(1)
}

/// Reports what a job cannot do for this service. Returns whether the steps run.
fn check_service(spec: &ServiceSpec, list: &Field<'_>) -> bool {
    if replicas(spec) == 0 {
        list.note("does not run until you deploy the service with a replica");
        return false;
    }
    if spec.labels.contains_key(labels::CRON_SCHEDULE) {
        list.error("a scheduled job waits only for its schedule: run the steps in its `command`");
    }
    for mount in spec.task_template.container_spec.iter().flat_map(|container| &container.mounts) {
        let is_per_task = [".Task.", ".Service."].iter().any(|name| mount.source.contains(name));
        if is_per_task && mount.source.contains("{{") || mount.kind == "volume" && mount.source.is_empty() {
            list.error(format_args!(
                "a step cannot share the mount at {}, which each task has for itself: mount a volume with a fixed name",
                mount.target
            ));
        }
    }
    if replicas(spec) > 1 && spec.task_template.container_spec.iter().any(|c| c.mounts.iter().any(|m| !m.read_only)) {
        list.note("runs on one node, so replicas on other nodes do not see the files that it writes to local mounts");
    }
    true
}

/// Returns the job of a step, without its name. It gets none of the service's ports, aliases, routes and host access.
fn job(scope: StackScope<'_>, service: &ServiceSpec, field: &Field<'_>, definitions: &Definitions) -> ServiceSpec {
    let (mut step, mut task) = (field.section(), service.task_template.clone());
    let base = task.container_spec.take().unwrap_or_default();
    let image = step.text("image");
    if !image.is_empty() && !ImageReference::new(&image).is_valid() {
        field.error(format_args!("invalid image reference `{image}`: expected NAME, NAME:TAG or HOST/NAME:TAG"));
    }
    let mut container = ContainerSpec {
        user: step.text_or("user", if image.is_empty() { &base.user } else { "" }),
        image: if image.is_empty() { base.image } else { image },
        labels: scope.label([(labels::CONTAINER_PRE_START.to_owned(), service.name.clone())].into()),
        args: container::command(step.take("command"), "the image's command runs"),
        dir: step.text_or("working_dir", &base.dir),
        // The image's health check is meant for its server.
        healthcheck: Some(HealthConfig { test: vec!["NONE".to_owned()], ..HealthConfig::default() }),
        privileges: Some(Privileges::default()),
        mounts: base.mounts,
        secrets: base.secrets,
        configs: base.configs,
        hosts: base.hosts,
        dns_config: base.dns_config,
        ..ContainerSpec::default()
    };
    let mut labels = service.labels.clone();
    labels.retain(|name, _| MOUNT_LABELS.contains(&name.as_str()));
    labels.insert(IMAGE_LABEL.to_owned(), container.image.clone());
    labels.extend(step.flag("privileged").then(|| (labels::PRIVILEGED.to_owned(), "true".to_owned())));
    if let Some(environment) = step.take("environment") {
        container.env = container::environment(scope, Some(environment.clone()));
        secret_env::convert(&environment, definitions, &mut container, &mut labels);
    }
    inherit_variables(base.env, service, &mut container, &mut labels);
    if step.flag("per_replica") && (replicas(service) > 1 || service.is_autoscaled()) {
        field.error("`per_replica` is not supported with several replicas: run the command from the entrypoint");
    }
    step.end();
    task.networks.iter_mut().for_each(|network| network.aliases.clear());
    let is_global = service.mode.global.is_some() || service.mode.global_job.is_some();
    ServiceSpec {
        labels: scope.label(labels),
        mode: ServiceMode {
            replicated_job: (!is_global).then(ReplicatedJob::default),
            global_job: is_global.then_some(GlobalService {}),
            ..ServiceMode::default()
        },
        endpoint_spec: Some(EndpointSpec { mode: "vip".to_owned(), ports: Vec::new() }),
        task_template: TaskSpec {
            container_spec: Some(container),
            resources: Some(ResourceRequirements::default()),
            restart_policy: Some(RestartPolicy { condition: "none".to_owned(), ..RestartPolicy::default() }),
            ..task
        },
        ..ServiceSpec::default()
    }
}

/// Gives a step the service's variables that it does not set itself, both the `plain` ones and those from secrets.
fn inherit_variables(
    plain: Vec<String>,
    service: &ServiceSpec,
    step: &mut ContainerSpec,
    step_labels: &mut BTreeMap<String, String>,
) {
    let name = |entry: &String| entry.split('=').next().unwrap_or_default().trim().to_owned();
    let of_secrets = |all: &BTreeMap<String, String>| -> Vec<String> {
        all.get(labels::SECRET_ENV).iter().flat_map(|list| list.split(',')).map(str::to_owned).collect()
    };
    let mut secrets = of_secrets(step_labels);
    let own: BTreeSet<String> = step.env.iter().chain(&secrets).map(name).collect();
    for (list, inherited) in [(&mut step.env, plain), (&mut secrets, of_secrets(&service.labels))] {
        list.extend(inherited.into_iter().filter(|entry| !own.contains(&name(entry))));
        list.sort();
    }
    let used: BTreeSet<&str> = secrets.iter().filter_map(|entry| Some(entry.split_once('=')?.1.trim())).collect();
    step.secrets.retain(|secret| {
        used.contains(secret.secret_name.as_str())
            || secret.file.as_ref().is_none_or(|file| !file.name.starts_with(secret_env::TARGET_PREFIX))
    });
    if !secrets.is_empty() {
        step_labels.insert(labels::SECRET_ENV.to_owned(), secrets.join(","));
    }
}
