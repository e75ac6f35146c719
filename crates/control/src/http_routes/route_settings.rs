//! Validates the swarm's route settings. The settings can name a swarm config that holds Traefik's dynamic
//! configuration. This module keeps the settings in sync with that config.
//!
//! The cluster object stores a parsed copy of the config's data. Any transaction that selects the config or changes its
//! data also updates that copy. As a result, only the API parses the file, and only valid data reaches the proxies.

use crate::http_routes::routing::{apply_settings, service_inputs};
use model::{Cluster, Data, Dependency, RoutePolicy};
use routes::{Labels, NativeRoute, ParsedLabels, Resolution, Route, RouteSettings, ServiceInput};
use std::collections::BTreeSet;
use store::{Check, Kind, ObjectId, Snapshot, Transaction};

/// Validates the route settings of the updated `cluster`. If they name a config, also stores the config's parsed data
/// in them.
///
/// # Errors
/// Fails if the config is missing or invalid, if a node runs a release that would ignore the settings, or if the
/// settings would make a working route reject requests.
pub fn update_cluster(state: &Snapshot, cluster: &mut Cluster, tx: &mut Transaction) -> Result<(), String> {
    let Some(before) = state.cluster().map(|cluster| &cluster.spec.policy.routes.traefik) else { return Ok(()) };
    let settings = &mut cluster.spec.policy.routes.traefik;
    if settings.config == before.config {
        settings.file.clone_from(&before.file);
    } else if let Some(name) = &settings.config {
        let missing = || format!("config {name} does not exist: create it with `swarmlite config create {name} FILE`");
        let config = state.named(Kind::Config, name).and_then(|object| object.dependency()).ok_or_else(missing)?;
        settings.file = parse(&config, &state.payload(&config.payload_id()).ok_or_else(missing)?.data)?;
        tx.check(Check::Unchanged { id: ObjectId::from(&config.id), version: config.meta.version });
    }
    validate(state, cluster)
}

/// If the route settings use `config`, adds a change to `tx` that updates them from the config's new `data`.
///
/// # Errors
/// Fails if the new data is invalid, or would make a working route reject requests.
pub fn update_config(state: &Snapshot, config: &Dependency, data: &Data, tx: &mut Transaction) -> Result<(), String> {
    let Some(mut cluster) = cluster_naming(state, config, tx).cloned() else { return Ok(()) };
    cluster.spec.policy.routes.traefik.file = parse(config, data)?;
    validate(state, &cluster)?;
    if state.cluster().is_some_and(|before| before.spec != cluster.spec) {
        tx.update(cluster);
    }
    Ok(())
}

/// Checks that a secret or config can be removed.
///
/// # Errors
/// Fails if the route settings name it.
pub fn check_removal(state: &Snapshot, config: &Dependency, tx: &mut Transaction) -> Result<(), String> {
    match cluster_naming(state, config, tx) {
        None => Ok(()),
        Some(_) => Err(format!(
            "config '{}' is in use by the swarm's routes: run `swarmlite swarm update --route-traefik-config \"\"` first",
            config.spec.name
        )),
    }
}

/// Checks the route settings of a new swarm.
///
/// # Errors
/// Fails if the settings contradict each other. Also fails if they name a config or a middleware, because a new swarm
/// has neither.
pub fn check_initial(policy: &RoutePolicy) -> Result<(), String> {
    if policy.traefik.config.is_some() || !policy.traefik.middlewares.is_empty() {
        return Err("cannot set --route-traefik-config or --route-middlewares on a new swarm, which has no configs yet: initialize the swarm, create the config, and then run `swarmlite swarm update`".to_owned());
    }
    check_reservations(policy)
}

/// Returns the cluster if its route settings use the config. Whether or not they use it, adds a check so that `tx`
/// fails if the cluster changes concurrently.
fn cluster_naming<'a>(state: &'a Snapshot, config: &Dependency, tx: &mut Transaction) -> Option<&'a Cluster> {
    let cluster: &Cluster = state.cluster().filter(|_| Kind::from(config.id.kind()) == Kind::Config)?;
    tx.check(Check::Unchanged { id: ObjectId::from(&cluster.id), version: cluster.meta.version });
    let name = cluster.spec.policy.routes.traefik.config.as_ref()?;
    (name == config.spec.name.as_str()).then_some(cluster)
}

fn parse(config: &Dependency, data: &Data) -> Result<Labels, String> {
    let text = std::str::from_utf8(data.expose()).map_err(|_| "it is not UTF-8 text".to_owned());
    text.and_then(routes::parse_dynamic_config)
        .map_err(|reason| format!("cannot use config {} as Traefik configuration: {reason}", config.spec.name))
}

fn check_reservations(policy: &RoutePolicy) -> Result<(), String> {
    if policy.traefik.allows_any_host && !policy.reserved.is_empty() {
        return Err("cannot combine --route-any-host with --route-reserved, because a rule without a host would \
                    receive the requests for the reserved hosts: turn off one of the two settings"
            .to_owned());
    }
    Ok(())
}

fn validate(state: &Snapshot, cluster: &Cluster) -> Result<(), String> {
    let Some(before) = state.cluster().map(|cluster| &cluster.spec.policy) else { return Ok(()) };
    let (policy, settings) = (&cluster.spec.policy, &cluster.spec.policy.routes.traefik);
    check_reservations(&policy.routes)?;
    let is_unchanged =
        settings.file == before.routes.traefik.file && settings.middlewares == before.routes.traefik.middlewares;
    if is_unchanged || *settings == RouteSettings::default() {
        return Ok(());
    }
    check_routes_stay_open(state, &policy.routes, &before.routes.traefik)
}

/// Checks that the new dynamic configuration and default middlewares in `policy` do not break a working route. `before`
/// holds the current settings. This keeps a typing error from taking down all routes.
fn check_routes_stay_open(state: &Snapshot, policy: &RoutePolicy, before: &RouteSettings) -> Result<(), String> {
    let (services, mut inputs): (Vec<_>, Vec<_>) = service_inputs(state, policy).into_iter().unzip();
    // Add a dummy route that uses only the default middlewares, so that they are checked even if the swarm has no
    // routes yet.
    let dummy = "example.invalid".parse::<NativeRoute>().map_err(|error| error.to_string())?;
    inputs.push(ServiceInput { routes: vec![dummy], ..ServiceInput::default() });
    let read = |settings: &RouteSettings| routes::read(&apply_settings(state, settings, inputs.clone()));
    let old = read(&RouteSettings { allows_any_host: policy.traefik.allows_any_host, ..before.clone() });
    let new = read(&policy.traefik);
    if let Some((_, problem)) = new.last().and_then(|defaults| problems(defaults).next()) {
        return Err(format!("cannot change the route settings, because all routes would reject requests: {problem}"));
    }
    for ((service, old), new) in services.iter().zip(&old).zip(&new) {
        let known: BTreeSet<&str> = problems(old).map(|(route, _)| route).collect();
        if let Some((route, problem)) = problems(new).find(|(route, _)| !known.contains(route)) {
            return Err(format!(
                "cannot change the route settings, because route {route} of service {} would reject requests: {problem}",
                service.spec.name
            ));
        }
    }
    Ok(())
}

/// Returns the name of each route that rejects all requests, with the reason.
fn problems(parsed: &ParsedLabels) -> impl Iterator<Item = (&str, String)> {
    fn unresolved(route: &Route) -> Option<(&str, String)> {
        let auth = route.middlewares.authenticators().find(|auth| auth.resolution == Resolution::Failed)?;
        Some((
            &route.name,
            format!("authentication service {} is unknown or ambiguous: use the full name of a service", auth.host),
        ))
    }
    let errors = parsed.errors.iter().map(|error| {
        let flag = if error.label == labels::ROUTE_MIDDLEWARES { " (--route-middlewares)" } else { "" };
        (error.route.as_str(), format!("{}{flag}: {}", error.label, error.expose_message()))
    });
    errors.chain(parsed.routes.iter().filter_map(unresolved))
}
