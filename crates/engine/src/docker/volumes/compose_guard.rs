//! Keeps Docker Compose from starting the services that the swarm has taken over, as an old crontab would.
//!
//! Compose either starts a service's container, or creates one with the same name. Two reversible changes make both fail:
//!
//! - The stopped container is connected to the network [`GUARD_NETWORK`], which does not exist. The engine only records
//!   that for a stopped container, and refuses to start it (moby daemon/container_operations.go).
//! - The container is renamed, and an idle container, the *holder*, takes its name. The container of a task
//!   that has this name replaces the holder.
//!
//! `docker compose run` gives its container a new name, so that one is stopped when the engine reports it.

use super::keeper;
use crate::docker::{DockerEngine, WRITE_TIMEOUT};
use crate::host::ONE_OFF_LABEL;
use crate::{Engine as _, EngineError, ForeignSummary, Host as _};
use bollard::models::{ContainerCreateBody, EventMessage, NetworkConnectRequest, NetworkDisconnectRequest};
use bollard::query_parameters as query;
use model::{ComposeMember, ForeignContainer, ServiceName};
use std::collections::BTreeMap;

/// The name of the missing network, which the engine's error shows to the user.
const GUARD_NETWORK: &str = "swarmlite-has-taken-over-this-service";
/// The label of a holder with the name of its service.
pub(super) const SERVICE_LABEL: &str = "com.swarmlite.holds-name-for";
/// The label with the owner of a holder. Several nodes may share an engine.
const OWNER_LABEL: &str = "com.swarmlite.holder-of";

/// An existing holder.
struct Holder {
    name: String,
    service: String,
    is_own: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Step<'a> {
    Connect(&'a str),
    Disconnect(&'a str),
    Rename(&'a str, String),
    /// Creates or starts the holder of a name for a service.
    Hold(&'a str, &'a str),
    Release(&'a str),
}

fn service_of(found: &ForeignSummary) -> Option<String> {
    let member = found.container.compose.as_ref().filter(|_| !found.is_one_off)?;
    Some(model::compose_service_name(&member.project, &member.service))
}

/// Returns the steps that guard exactly the `wanted` services. A running container is left alone.
fn plan<'a>(
    wanted: &'a BTreeMap<ServiceName, Option<String>>,
    containers: &'a [ForeignSummary],
    holders: &'a [Holder],
) -> Vec<Step<'a>> {
    let is_wanted = |service: &str| wanted.keys().any(|own| own.as_str() == service);
    let is_connected = |found: &ForeignSummary| found.container.networks.contains(GUARD_NETWORK);
    let unwanted = holders.iter().filter(|holder| holder.is_own && !is_wanted(&holder.service));
    let mut steps = Vec::from_iter(unwanted.map(|holder| Step::Release(&holder.name)));
    for found in containers {
        let Some(service) = service_of(found).filter(|service| !is_wanted(service)) else { continue };
        if holders.iter().any(|holder| !holder.is_own && holder.service == service) {
            continue;
        }
        steps.extend(is_connected(found).then_some(Step::Disconnect(&found.id)));
        let name = found.container.compose_name();
        let is_free = containers.iter().all(|other| other.container.name != name);
        steps.extend(is_free.then(|| Step::Rename(&found.id, name.to_owned())));
    }
    for (service, remembered) in wanted {
        let own =
            Vec::from_iter(containers.iter().filter(|found| service_of(found).as_deref() == Some(service.as_str())));
        let stopped = || own.iter().copied().filter(|found| !found.container.is_running);
        steps.extend(stopped().filter(|found| !is_connected(found)).map(|found| Step::Connect(&found.id)));
        let held = holders.iter().find(|holder| holder.service == service.as_str()).map(|holder| holder.name.as_str());
        let first = own.first().map(|found| found.container.compose_name()).or(remembered.as_deref());
        let Some(name) = held.or(first) else { continue };
        match containers.iter().find(|found| found.container.name == name) {
            Some(found) if stopped().any(|own| own.id == found.id) => {
                steps.push(Step::Rename(&found.id, format!("{name}{}", ForeignContainer::GUARDED_SUFFIX)));
            }
            Some(_) => continue,
            None => {}
        }
        steps.push(Step::Hold(name, service.as_str()));
    }
    steps
}

/// Implements [`crate::Host::guard_compose_services`]. One failed step does not keep the others from being tried.
pub(super) async fn apply(
    engine: &DockerEngine,
    owner: &str,
    wanted: &BTreeMap<ServiceName, Option<String>>,
) -> Result<(), EngineError> {
    *engine.guarded.lock() = wanted.keys().cloned().collect();
    let holders = Vec::from_iter(engine.list(SERVICE_LABEL).await?.into_iter().map(|mut found| Holder {
        is_own: found.labels.get(OWNER_LABEL).is_some_and(|own| own == owner),
        service: found.labels.remove(SERVICE_LABEL).unwrap_or_default(),
        name: found.name,
    }));
    let (containers, mut outcome) = (engine.foreign_containers().await?, Ok(()));
    let tasks = engine.list(labels::CONTAINER_NAME).await?;
    let is_held = |step: &Step<'_>| matches!(step, Step::Hold(name, _) if tasks.iter().any(|task| task.name == *name));
    for step in plan(wanted, &containers, &holders).into_iter().filter(|step| !is_held(step)) {
        outcome = outcome.and(take(engine, owner, step).await);
    }
    outcome
}

/// Implements [`crate::Engine::rename`].
pub(in crate::docker) async fn rename(engine: &DockerEngine, id: &str, name: &str) -> Result<(), EngineError> {
    let rename = || take(engine, "", Step::Rename(id, name.to_owned()));
    let Err(error) = rename().await else { return Ok(()) };
    let holder =
        engine.inspect(name).await?.filter(|found| found.name == name && found.labels.contains_key(SERVICE_LABEL));
    engine.remove(&holder.ok_or(error)?.id).await?;
    rename().await
}

/// Returns the ID of the event's container, if `docker compose run` has created it for a guarded service.
fn guarded_one_off<'a>(engine: &DockerEngine, event: &'a EventMessage) -> Option<&'a str> {
    let actor = event.actor.as_ref()?;
    let label = |key: &str| actor.attributes.as_ref()?.get(key);
    label(ONE_OFF_LABEL).filter(|value| value.eq_ignore_ascii_case("true"))?;
    let service =
        model::compose_service_name(label(ComposeMember::PROJECT_LABEL)?, label(ComposeMember::SERVICE_LABEL)?);
    actor.id.as_deref().filter(|_| engine.guarded.lock().iter().any(|own| own.as_str() == service))
}

/// Makes the start of a guarded service's one-off container fail, or kills it if the start came first.
pub(in crate::docker) async fn stop_one_off(engine: &DockerEngine, event: &EventMessage) {
    let Some(id) = guarded_one_off(engine, event) else { return };
    match event.action.as_deref() {
        // This fails if the container runs already, and its start is then the next event.
        Some("create") => _ = take(engine, "", Step::Connect(id)).await,
        Some("start") => match engine.signal(id, "KILL").await {
            Ok(()) => tracing::warn!(container = id, "killed a container of Compose, whose service the swarm runs"),
            Err(error) => tracing::warn!(container = id, "failed to kill a container of Compose: {error}"),
        },
        _ => {}
    }
}

async fn take(engine: &DockerEngine, owner: &str, step: Step<'_>) -> Result<(), EngineError> {
    let client = engine.client().await?;
    match step {
        Step::Connect(id) => {
            let request = NetworkConnectRequest { container: id.into(), ..Default::default() };
            engine
                .call_with_timeout("connect a container", WRITE_TIMEOUT, client.connect_network(GUARD_NETWORK, request))
                .await
        }
        Step::Disconnect(id) => {
            let request = NetworkDisconnectRequest { container: id.into(), force: Some(true) };
            let call = client.disconnect_network(GUARD_NETWORK, request);
            engine.call_with_timeout("disconnect a container", WRITE_TIMEOUT, call).await
        }
        Step::Rename(id, name) => {
            let options = query::RenameContainerOptionsBuilder::new().name(&name).build();
            engine.call_with_timeout("rename a container", WRITE_TIMEOUT, client.rename_container(id, options)).await
        }
        Step::Hold(name, service) => {
            let labels = [(SERVICE_LABEL, service), (OWNER_LABEL, owner)];
            // The program ignores its arguments, and `docker ps --no-trunc` shows them.
            let note =
                format!("do not remove: Swarmlite runs {service}, and this keeps Compose from starting it twice");
            let body = ContainerCreateBody { cmd: Some(vec![note]), ..keeper::idle_body(labels, None) };
            engine.start_idle_container(name, &body).await
        }
        Step::Release(name) => engine.remove(name).await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Step::{Connect, Disconnect, Hold, Release, Rename};

    fn container(name: &str, is_running: bool, is_connected: bool) -> ForeignSummary {
        let member = model::ComposeMember { project: "shop".into(), service: "db".into(), ..Default::default() };
        let networks = is_connected.then(|| GUARD_NETWORK.to_owned()).into_iter().collect();
        let container =
            ForeignContainer { name: name.into(), is_running, compose: Some(member), networks, ..Default::default() };
        ForeignSummary { id: "id".into(), is_one_off: false, container }
    }

    #[test]
    fn guard_is_set_and_lifted_from_every_state() {
        let holder = |is_own| vec![Holder { name: "shop-db-1".into(), service: "shop_db".into(), is_own }];
        let (plain, guarded) = (container("shop-db-1", false, false), container("shop-db-1.taken-over", false, true));
        let (hold, renamed) = (|| Hold("shop-db-1", "shop_db"), |name: &str| Rename("id", name.into()));
        let cases = [
            (true, vec![plain.clone()], vec![], vec![Connect("id"), renamed("shop-db-1.taken-over"), hold()]),
            (true, vec![guarded.clone()], vec![], vec![hold()]),
            (true, vec![], vec![], vec![hold()]),
            (true, vec![container("shop-db-1", true, false)], vec![], vec![]),
            // Compose has failed to give a new container the held name.
            (true, vec![container("0a1b_shop-db-1", false, false)], holder(true), vec![Connect("id"), hold()]),
            (
                false,
                vec![guarded.clone()],
                holder(true),
                vec![Release("shop-db-1"), Disconnect("id"), renamed("shop-db-1")],
            ),
            (false, vec![guarded], holder(false), vec![]),
            (false, vec![plain], vec![], vec![]),
        ];
        for (index, (is_wanted, containers, holders, expected)) in cases.iter().enumerate() {
            let wanted =
                is_wanted.then(|| ("shop_db".parse().unwrap(), Some("shop-db-1".into()))).into_iter().collect();
            assert_eq!(plan(&wanted, containers, holders), *expected, "case {index}");
        }
    }
}
