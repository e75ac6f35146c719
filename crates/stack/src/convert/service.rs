//! Converts one service of a Compose file to a Docker API service spec.

use super::build::{self, BuildMode};
use super::build_secrets::SecretDefinitions;
use super::deploy::{self, LegacyResources};
use super::reader::{Field, Section};
use super::unsupported;
use super::{Definitions, IMAGE_LABEL, StackScope, StackService, container, networks, ports, secret_env};
use crate::file_source::Variables;
use docker_api::{Driver, EndpointSpec, Limit, NetworkAttachmentConfig, Platform, ServiceSpec, TaskSpec};
use model::ImageReference;
use std::collections::BTreeMap;

pub(super) fn service(
    scope: StackScope<'_>,
    name: &str,
    field: &Field<'_>,
    definitions: &Definitions,
    builds: BuildMode,
    build_secrets: &SecretDefinitions<'_>,
    variables: &Variables<'_>,
) -> StackService {
    field.defines("service", &scope.service(name));
    let mut service = field.section();
    // The loader has already handled these keys. Consume them, so that they are not reported as unknown.
    let _ = ["env_file", "extends", "profiles"].map(|key| service.take(key));
    // These keys are converted once all services are known.
    let _ = ["links", "pre_start"].map(|key| service.take(key));
    let is_compose = scope.dialect == crate::Dialect::Compose;
    if is_compose {
        let _ = service.take("expose");
    }
    let dependent = service.take("depends_on").map(|field| super::depends_on::read(scope, &field)).unwrap_or_default();
    let (access_labels, all_gpus) = (host_access_labels(&mut service), all_gpus(&mut service));
    let (legacy, scale) =
        (legacy_resources(&mut service, is_compose), service.take("scale").and_then(|scale| scale.number()));
    let restart = service.take("restart");
    let networks = attachments((name, field), &mut service, definitions);
    let platform = service.text("platform");
    let log_driver = service.section("logging").map(|mut logging| {
        let driver = Driver { name: logging.text("driver"), options: logging.labels("options") };
        logging.end();
        driver
    });
    let mut ingress_ports = Vec::new();
    let published = ports::ports(service.take("ports"), &mut ingress_ports);
    let environment = service.take("environment");
    let mut container = container::container(scope, &mut service, environment.clone(), definitions);
    if is_compose && name.contains('.') {
        container.labels.insert(model::ComposeMember::SERVICE_LABEL.to_owned(), name.to_owned());
    }
    let chosen_name = field.child("container_name").and_then(|name| name.scalar()).filter(|_| is_compose);
    container.labels.extend(chosen_name.map(|name| (labels::CONTAINER_NAME.to_owned(), name)));
    let always_builds = field.child("pull_policy").and_then(|policy| policy.scalar()).is_some_and(|own| own == "build");
    let has_image = !container.image.is_empty();
    let build = service.take("build").and_then(|field| {
        if !has_image {
            container.image = build::default_image_name(scope.name, name);
        }
        match (builds, has_image) {
            (BuildMode::Never, false) if !is_compose => {
                field.error("the service has no `image`: deploy with --build to build it")
            }
            (BuildMode::Never, _) | (BuildMode::IfNoImage, true) => {
                field.note("is ignored unless you deploy with --build")
            }
            _ => return Some(build::build(scope, &field, &platform, build_secrets, variables)),
        }
        None
    });
    let mut deploy = service.section("deploy").unwrap_or_else(|| field.empty_section());
    let pull_policy = super::pull_policy::read(scope.dialect, &mut service);
    unsupported::service_keys(&mut service);
    if let Some(others) = service.take("volumes_from").filter(|others| !others.one_or_many().is_empty()) {
        others.error("not supported; to share a volume, define it in the top-level `volumes` section and mount it in each service");
    }
    let provider = service.take("provider");
    service.end();
    if let Some(provider) = provider {
        provider.error("a swarm cannot run Compose provider plugins: use an `image`, or put the service into a profile that you do not deploy");
    } else if container.image.is_empty() {
        field.error("a service requires an `image` or a `build` section");
    } else if !ImageReference::new(&container.image).is_valid() {
        field.error(format_args!(
            "invalid image reference `{}`: expected NAME, NAME:TAG or HOST/NAME:TAG, with NAME in lowercase; \
             check for an empty variable",
            container.image
        ));
    }
    let endpoint = EndpointSpec { mode: deploy.text_or("endpoint_mode", "vip"), ports: published };
    let (resources, gpus) = deploy::resources(deploy.section("resources"), field, legacy);
    let mut placement = deploy::placement(deploy.section("placement"));
    if let Some((os, architecture)) = platform.split_once('/') {
        let architecture = architecture.split('/').next().unwrap_or_default().to_owned();
        placement.platforms = vec![Platform { architecture, os: os.to_owned() }];
    } else if !platform.is_empty() {
        field.note(format_args!("`platform: {platform}` is ignored: use OS/ARCHITECTURE, such as `linux/amd64`"));
    }
    let mut labels = scope.label(deploy.labels("labels"));
    networks::rename_in_labels(&definitions.networks, &mut labels);
    networks::rename_in_labels(&definitions.networks, &mut container.labels);
    let protects_data =
        |label: &str| label.starts_with(labels::BACKUP_PREFIX) || label.starts_with(labels::VOLUME_PREFIX);
    if is_compose {
        // Compose users know only `labels`. On the container, a changed route would also restart the tasks.
        let is_for_service = |label: &str| {
            protects_data(label)
                || [labels::ROUTE, labels::RESTART_BACKOFF].iter().any(|start| label.starts_with(start))
        };
        let moved = container.labels.extract_if(.., |label, _| is_for_service(label) && !labels.contains_key(label));
        labels.append(&mut moved.collect::<BTreeMap<_, _>>());
    }
    let is_route = |label: &&String| {
        label.starts_with("traefik.") && !is_compose
            || label.starts_with(labels::PREFIX) && *label != labels::CONTAINER_NAME
    };
    let misplaced_route = container.labels.keys().find(is_route).filter(|_| !labels.keys().any(|own| is_route(&own)));
    // Traefik and Swarmlite labels belong in `deploy.labels`, not on the container. Warn if the container has such
    // labels and `deploy.labels` has none. The check is stricter for backup and volume labels, because data is at risk:
    // warn if any of them is on the container but not in `deploy.labels`.
    let misplaced_data = container.labels.keys().find(|label| protects_data(label) && !labels.contains_key(*label));
    if let Some(label) = misplaced_data.or(misplaced_route) {
        field.note(format_args!("the label `{label}` has no effect on the container: move it to `deploy.labels`"));
    }
    labels.extend(gpus.or(all_gpus).map(|gpus| (labels::GPUS.to_owned(), gpus)));
    labels.extend(access_labels);
    if let Some(environment) = environment {
        secret_env::convert(&environment, definitions, &mut container, &mut labels);
    }
    labels.insert(IMAGE_LABEL.to_owned(), container.image.clone());
    let mut spec = ServiceSpec {
        name: scope.service(name),
        labels,
        mode: deploy::mode(&mut deploy, field, scale),
        update_config: deploy::update(deploy.section("update_config")),
        rollback_config: deploy::update(deploy.section("rollback_config")),
        endpoint_spec: Some(endpoint),
        task_template: TaskSpec {
            container_spec: Some(container),
            resources: Some(resources),
            restart_policy: deploy::restart(scope.dialect, deploy.section("restart_policy"), restart),
            placement: Some(placement),
            networks,
            log_driver,
            ..TaskSpec::default()
        },
        ..ServiceSpec::default()
    };
    deploy.end();
    // The host IPs of published ports are stored in a service label. The Compose file may also set that label directly,
    // so it needs validation. `load_host_ips` validates the label, but also moves its entries to the ports. The second
    // `store_host_ips` call moves them back.
    spec.store_host_ips();
    if let Err(error) = spec.load_host_ips() {
        field.error(error);
    }
    spec.store_host_ips();
    StackService {
        spec,
        is_unbuilt: !has_image && build.is_none(),
        is_published: has_image && build.is_some() && !always_builds,
        build,
        pull_policy,
        ingress_ports,
        ..dependent
    }
}

/// Converts `privileged`, `devices` and `shm_size` to Swarmlite labels, because Docker's service spec has no fields for
/// them.
fn host_access_labels(service: &mut Section<'_>) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    if service.flag("privileged") {
        labels.insert(labels::PRIVILEGED.to_owned(), "true".to_owned());
    }
    let devices = service.take("devices").map(|devices| devices.one_or_many()).unwrap_or_default();
    let devices: Vec<String> = devices.iter().filter_map(device).collect();
    if !devices.is_empty() {
        labels.insert(labels::DEVICES.to_owned(), devices.join(","));
    }
    let shared_memory = service.text("shm_size");
    if !shared_memory.is_empty() && shared_memory != "0" {
        labels.insert(labels::SHM_SIZE.to_owned(), shared_memory);
    }
    labels
}

/// Converts `SOURCE[:TARGET][:PERMISSIONS]` or its long syntax.
fn device(field: &Field<'_>) -> Option<String> {
    if field.scalar().is_some() {
        return field.text();
    }
    let mut device = field.section();
    let parts = ["source", "target", "permissions"].map(|key| device.text(key));
    device.end();
    if parts[0].is_empty() {
        field.error("a device requires a `source` path on the nodes");
        return None;
    }
    let parts: Vec<String> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    Some(parts.join(":"))
}

/// Converts the `gpus` key. Its value is `all`, or a list in the format of `deploy.resources.reservations.devices`.
fn all_gpus(service: &mut Section<'_>) -> Option<String> {
    let gpus = service.take("gpus")?;
    gpus.scalar().or_else(|| deploy::first_gpu(&gpus, true))
}

/// Converts `cpu_quota` and `cpu_period` to nano-CPUs.
fn cpu_quota(service: &mut Section<'_>) -> Option<i64> {
    /// The kernel's default period in microseconds.
    const DEFAULT_PERIOD: i64 = 100_000;
    let mut positive = |key| service.take(key)?.number::<i64>().filter(|number| *number > 0);
    let (quota, period) = (positive("cpu_quota"), positive("cpu_period"));
    Some(quota?.saturating_mul(1_000_000_000) / period.unwrap_or(DEFAULT_PERIOD))
}

fn legacy_resources(service: &mut Section<'_>, is_compose: bool) -> LegacyResources {
    let quota = if is_compose { cpu_quota(service) } else { None };
    let mut bytes = |key| service.take(key).and_then(|size| size.bytes()).unwrap_or_default();
    let (memory_bytes, reserved_bytes) = (bytes("mem_limit"), bytes("mem_reservation"));
    let memory_and_swap = service.take("memswap_limit").and_then(|field| match field.scalar().as_deref() {
        Some("-1") => Some(-1),
        // As in Docker, 0 means that the limit is not set.
        _ => field.bytes().filter(|bytes| *bytes != 0),
    });
    LegacyResources {
        limits: Limit {
            nano_cpus: service
                .take("cpus")
                .and_then(|cpus| cpus.parse(deploy::nano_cpus))
                .or(quota)
                .unwrap_or_default(),
            memory_bytes,
            pids: service.take("pids_limit").and_then(|pids| deploy::pids(&pids)).unwrap_or_default(),
        },
        reserved_bytes,
        swappiness: service.take("mem_swappiness").and_then(|number| number.number()),
        memory_and_swap,
    }
}

/// Converts a service's networks. `container_name` becomes an alias, because a container's name resolves only on its node.
fn attachments(
    definition: (&str, &Field<'_>),
    service: &mut Section<'_>,
    definitions: &Definitions,
) -> Vec<NetworkAttachmentConfig> {
    let container_name: Vec<String> =
        service.take("container_name").and_then(|field| field.text()).into_iter().collect();
    let networks = service.take("networks");
    match service.take("network_mode").and_then(|mode| Some((mode.text()?, mode))) {
        Some((mode, _)) if ["host", "bridge", "none"].contains(&mode.as_str()) => {
            networks.iter().for_each(|networks| networks.note("is ignored: `network_mode` takes precedence"));
            vec![NetworkAttachmentConfig { target: mode, ..NetworkAttachmentConfig::default() }]
        }
        Some((mode, field)) if mode != "default" => {
            field.error(format_args!(
                "unsupported network mode `{mode}`: use `host`, `none` or `bridge`, or list `networks` and reach \
                 the other service by its name"
            ));
            Vec::new()
        }
        _ => networks::attachments(&definitions.networks, definition, networks, &container_name),
    }
}
