//! Validation and conversion of a service spec from Docker's JSON to the model. The order of the checks and their
//! messages follow SwarmKit.

use super::container_in::{container, not_negative};
use super::labels::{check_update_label, extensions};
use super::network::{check_requests, requests_in};
use super::placement::{placement_in, resources_in};
use super::ports::{apply_host_ip_label, port};
use super::secret::apply_variable_label;
use super::{allow_from, plugin, templates};
use crate::rejection::ChangeError;
use docker_api::{Failure, unsupported_in_service_spec};
use model::{
    EndpointMode, EndpointSpec, FailureAction, LogDriver, Mode, NetworkRequest, PublishMode, RegistryAuth,
    RestartCondition, RestartPolicy, Runtime, ServiceName, ServiceSpec, TaskSpec, UpdateConfig, UpdateOrder, limits,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use store::Snapshot;

/// Returns [`ServiceSpec::asks_for_separate_copies`] for a spec whose networks and files may not exist yet.
pub fn asks_for_separate_copies(spec: &docker_api::ServiceSpec) -> bool {
    let container = docker_api::ContainerSpec { image: "any".into(), ..Default::default() };
    let mut bare = docker_api::ServiceSpec {
        name: spec.name.clone(),
        mode: spec.mode.clone(),
        endpoint_spec: spec.endpoint_spec.clone(),
        labels: spec.labels.clone(),
        ..Default::default()
    };
    bare.labels.retain(|key, _| [labels::VOLUME_ON_NODE_LOSS, model::STACK_LABEL].contains(&key.as_str()));
    bare.task_template.container_spec = Some(container);
    bare.task_template.placement.clone_from(&spec.task_template.placement);
    service_spec(&Snapshot::default(), bare, None).is_ok_and(|spec| spec.asks_for_separate_copies())
}

/// Validates and converts a service spec. Unsupported fields are rejected, never dropped. `state` resolves network
/// names; the swarm's host access policy is not checked here.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn service_spec(
    state: &Snapshot,
    mut spec: docker_api::ServiceSpec,
    auth: Option<RegistryAuth>,
) -> Result<ServiceSpec, ChangeError> {
    let name: ServiceName = spec.name.parse().map_err(Failure::invalid)?;
    if let Some(unsupported) = unsupported_in_service_spec(&spec) {
        return Err(Failure::bad_request(unsupported).into());
    }
    apply_host_ip_label(&mut spec)?;
    // Old clients list the networks in the service spec instead of the task template.
    let networks = std::mem::take(&mut spec.task_template.networks);
    let networks = if networks.is_empty() { spec.networks } else { networks };
    check_update_label(&spec.labels)?;
    let mut task = task_spec(spec.task_template, auth)?;
    apply_variable_label(&spec.labels, &mut task)?;
    let mode = match &task.runtime {
        Runtime::Container(container) => {
            templates::check(container, &spec.labels)?;
            allow_from::check_container_labels(&container.labels)?;
            mode(&spec.mode)?
        }
        Runtime::Plugin(_) => mode(&plugin::mode(spec.mode)?)?,
    };
    let extensions = extensions(&spec.labels, &mode, state.cluster().map(|cluster| &cluster.spec.policy))?;
    let update = spec.update_config.map(|config| update_config(config, "update")).transpose()?;
    if mode.is_job() && update.is_some() {
        return Err(Failure::invalid("Jobs may not have an update config").into());
    }
    let rollback = spec.rollback_config.map(|config| update_config(config, "rollback")).transpose()?;
    let mut endpoint = spec.endpoint_spec.map(endpoint_spec).transpose()?;
    allow_from::apply(&spec.labels, endpoint.as_mut().map_or(&mut [][..], |endpoint| &mut endpoint.ports))?;
    match &mut task.runtime {
        Runtime::Container(container) => {
            container.host_access = extensions.host_access;
            control::change::image::pin(state, container);
        }
        Runtime::Plugin(_) => plugin::check(&extensions.host_access, endpoint.as_ref(), &networks)?,
    }
    task.networks = requests_in(state, networks)?;
    check_requests(state, name.as_str(), &task.networks)?;
    let mut spec = ServiceSpec {
        name,
        labels: spec.labels,
        task: Arc::new(task),
        mode,
        update,
        rollback,
        endpoint,
        cron: extensions.cron,
        backoff: extensions.backoff,
        prefer_local: extensions.prefer_local,
        shutdown_delay: extensions.shutdown_delay,
        after: extensions.depends_on,
        routes: extensions.routes,
        has_traefik_routes: extensions.has_traefik_routes,
        route_limits: extensions.route_limits,
    };
    let is_host_or_none = |r: &NetworkRequest| !r.network.has_own_interface();
    // If the service is on the network `host` or `none`, ignore its Traefik labels instead of rejecting them: Traefik
    // itself could not reach such a service either.
    spec.has_traefik_routes &= !spec.task.networks.iter().any(is_host_or_none);
    if spec.task.networks.iter().any(is_host_or_none) && spec.mesh_ports().next().is_some() {
        return Err(Failure::invalid(
            "EndpointSpec: a port published in ingress mode cannot be used with the network host or none: publish it in host mode, or remove that network",
        )
        .into());
    }
    if spec.task.networks.iter().any(is_host_or_none) && !spec.routes.is_empty() {
        return Err(Failure::invalid(
            "an HTTP route cannot be used with the network host or none: remove either that network or the route \
             (--route or the label swarmlite.route)",
        )
        .into());
    }
    Ok(spec)
}

/// Converts a task template, without its networks.
fn task_spec(task: docker_api::TaskSpec, auth: Option<RegistryAuth>) -> Result<TaskSpec, Failure> {
    let resources = task.resources.map(resources_in).transpose()?;
    let restart = task.restart_policy.map(restart_policy).transpose()?;
    let placement = task.placement.map(placement_in).transpose()?;
    let runtime = runtime(&task.runtime, task.container_spec, task.plugin_spec, auth)?;
    let log_driver = task.log_driver.map(log_driver);
    let force_update = task.force_update;
    Ok(TaskSpec { runtime, resources, restart, placement, log_driver, networks: Vec::new(), force_update })
}

/// Converts the task's runtime. `runtime_name` selects either the container spec or the plugin spec. The selected spec
/// must be present, and the other must be absent.
fn runtime(
    runtime_name: &str,
    container_spec: Option<docker_api::ContainerSpec>,
    plugin_spec: Option<docker_api::PluginSpec>,
    auth: Option<RegistryAuth>,
) -> Result<Runtime, Failure> {
    match (runtime_name, container_spec, plugin_spec) {
        ("" | "container", Some(spec), None) => {
            let mut container = container(spec)?;
            container.registry_auth = auth;
            Ok(container.into())
        }
        ("plugin", None, Some(spec)) => Ok(plugin::plugin_in(spec, auth)?.into()),
        ("" | "container" | "plugin", ..) => Err(Failure::bad_request("mismatched Runtime and *Spec fields")),
        _ => Err(Failure::bad_request("unsupported runtime")),
    }
}

/// Converts a log driver.
pub(super) fn log_driver(d: docker_api::Driver) -> LogDriver {
    LogDriver { name: d.name, options: d.options }
}

fn restart_policy(p: docker_api::RestartPolicy) -> Result<RestartPolicy, Failure> {
    // The API returns omitted fields as their defaults (`any`, 0 attempts). Store those defaults as `None`, so that the
    // spec is unchanged when a client reads it and sends it back.
    let condition = match p.condition.as_str() {
        "" | "any" => None,
        "none" => Some(RestartCondition::None),
        "on-failure" => Some(RestartCondition::OnFailure),
        other => {
            return Err(Failure::bad_request(format_args!(
                "invalid RestartCondition: {other:?}: use none, on-failure or any"
            )));
        }
    };
    let delay = p.delay.map(|d| not_negative(d, "TaskSpec: restart-delay cannot be negative")).transpose()?;
    let window = p.window.map(|d| not_negative(d, "TaskSpec: restart-window cannot be negative")).transpose()?;
    Ok(RestartPolicy { condition, delay, max_attempts: p.max_attempts.filter(|n| *n > 0), window })
}

/// Validates and converts the service mode. As in SwarmKit, a count above `i64::MAX` is reported as negative.
fn mode(mode: &docker_api::ServiceMode) -> Result<Mode, Failure> {
    let given =
        [mode.replicated.is_some(), mode.global.is_some(), mode.replicated_job.is_some(), mode.global_job.is_some()];
    if given.into_iter().filter(|g| *g).count() > 1 {
        return Err(Failure::bad_request("must specify only one service mode"));
    }
    if mode.global.is_some() {
        return Ok(Mode::Global);
    }
    if mode.global_job.is_some() {
        return Ok(Mode::GlobalJob);
    }
    if let Some(job) = &mode.replicated_job {
        let max_concurrent = job.max_concurrent.unwrap_or(1);
        let total_completions = job.total_completions.unwrap_or(max_concurrent);
        let max_concurrent =
            bounded(max_concurrent, "concurrent tasks", "Maximum concurrent jobs must not be negative")?;
        let total_completions = bounded(total_completions, "replicas", "Total completed jobs must not be negative")?;
        return Ok(Mode::ReplicatedJob { max_concurrent, total_completions });
    }
    let replicas = mode.replicated.as_ref().and_then(|r| r.replicas).unwrap_or(1);
    Ok(Mode::Replicated { replicas: bounded(replicas, "replicas", "Number of replicas must be non-negative")? })
}

fn bounded(number: u64, noun: &str, when_negative: &str) -> Result<u64, Failure> {
    if i64::try_from(number).is_err() {
        return Err(Failure::invalid(when_negative));
    }
    if number > limits::REPLICAS_MAX {
        return Err(Failure::invalid(format_args!(
            "too many {noun} ({number}): a service can have at most {}",
            limits::REPLICAS_MAX
        )));
    }
    Ok(number)
}

/// Validates and converts update or rollback settings. `kind` is "update" or "rollback". As in Docker, the errors for
/// the failure action and the order say "update" for both.
fn update_config(c: docker_api::UpdateConfig, kind: &str) -> Result<UpdateConfig, Failure> {
    let failure_action = match c.failure_action.as_str() {
        "" | "pause" => FailureAction::Pause,
        "continue" => FailureAction::Continue,
        "rollback" => FailureAction::Rollback,
        other => return Err(Failure::bad_request(format_args!("unrecognized update failure action {other}"))),
    };
    let order = match c.order.as_str() {
        "" | "stop-first" => UpdateOrder::StopFirst,
        "start-first" => UpdateOrder::StartFirst,
        other => return Err(Failure::bad_request(format_args!("unrecognized update order {other}"))),
    };
    let delay = not_negative(c.delay, &format!("TaskSpec: {kind}-delay cannot be negative"))?;
    let monitor = not_negative(c.monitor, &format!("TaskSpec: {kind}-monitor cannot be negative"))?;
    let ratio = c.max_failure_ratio.0;
    if !(0.0..=1.0).contains(&ratio) {
        return Err(Failure::invalid(format_args!(
            "TaskSpec: {kind}-maxfailureratio cannot be less than 0 or bigger than 1"
        )));
    }
    Ok(UpdateConfig {
        parallelism: c.parallelism,
        delay,
        failure_action,
        monitor: (monitor > Duration::ZERO).then_some(monitor),
        max_failure_ratio_ppm: (f64::from(ratio) * 1e6).round() as u32,
        order,
    })
}

fn endpoint_spec(e: docker_api::EndpointSpec) -> Result<EndpointSpec, Failure> {
    let mode = match e.mode.to_ascii_lowercase().as_str() {
        "" | "vip" => EndpointMode::Vip,
        "dnsrr" => EndpointMode::DnsRr,
        _ => return Err(Failure::bad_request(format_args!("invalid resolution mode: {:?}", e.mode))),
    };
    let ports = e.ports.into_iter().map(port).collect::<Result<Vec<_>, _>>()?;
    let mut seen = BTreeSet::new();
    for p in &ports {
        if p.mode == PublishMode::Ingress && mode == EndpointMode::DnsRr {
            return Err(Failure::invalid(
                "EndpointSpec: port published with ingress mode can't be used with dnsrr mode",
            ));
        }
        if p.published_port != 0 && !seen.insert((p.published_port, p.protocol)) {
            return Err(Failure::invalid("EndpointSpec: duplicate published ports provided"));
        }
    }
    // A container with ingress ports uses the ingress network as its gateway. The engine cannot choose a host port for
    // such a container, so each host-mode port must set `published_port`.
    let automatic = ports.iter().find(|p| p.mode == PublishMode::Host && p.published_port == 0);
    if let Some(automatic) = automatic.filter(|_| ports.iter().any(|p| p.mode == PublishMode::Ingress)) {
        return Err(Failure::invalid(format_args!(
            "EndpointSpec: host-mode port {} needs an explicit published port, because the service also publishes ports in ingress mode",
            automatic.target_port
        )));
    }
    Ok(EndpointSpec { mode, ports })
}
