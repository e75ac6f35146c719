//! The consequences of a deployment that its client must accept before the commit. The manager only observes them. The
//! client decides whether to refuse, to ask or to wait.

mod jobs;

use super::AppliedChanges;
use crate::rollout::removed_routes;
use control::backup_settings::schedule_of;
use control::change::stack_copy::is_in_stack;
use control::change::stop::services_of;
use control::routing;
use docker_api::{DeploymentRequest, Hazard};
use model::{PortConfig, STACK_LABEL, Service};
use routes::{HeldRoute, RouteTable};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use store::{Check, Draft, Kind, Snapshot, Transaction};

impl AppliedChanges {
    /// Finds the hazards that the request does not accept. They name other stacks only if those are in `visible`.
    pub fn find_hazards(&mut self, request: &DeploymentRequest, visible: &Snapshot) {
        let Some(accepted) = &request.accepted else { return };
        let (before, after, stack) = (self.draft.base(), &self.draft.snapshot(), request.stack.as_str());
        let mut found = Vec::new();
        let is_rollback = request.restores.is_some();
        if is_rollback && !request.restores_data {
            found.extend(downgraded_databases(before, after, stack));
        }
        if !is_rollback {
            found.extend(interrupted_starts(before, after, stack));
        }
        if !is_rollback && request.policy.refuses_hazards {
            found.extend(held_routes(after, stack, visible));
            found.extend(removed_services(before, after, stack));
            found.extend(lost_routes(before, after, stack));
            found.extend(lost_ports(before, after, stack));
            found.extend(lost_schedules(before, after, stack));
            found.extend(replaced_secrets(before, after));
        }
        if !is_rollback && request.policy.waits_for_jobs {
            let running = |job: &Service| {
                hazard(Hazard::RUNNING_JOB, job, "", format!("stop job {}, which is running", job.spec.name))
            };
            found.extend(
                services_of(before, stack).filter(|own| jobs::interrupts_setup(before, own, after)).map(running),
            );
            for job in services_of(before, stack).filter(|job| jobs::ends_run(job, after)) {
                found.extend(jobs::is_running(before, job).then(|| running(job)));
                self.checks.extend(
                    jobs::waiting_tasks(before, job)
                        .map(|task| Check::Unchanged { id: (&task.id).into(), version: task.meta.version }),
                );
            }
        }
        let accepted = accepted.iter().map(Hazard::key).collect::<BTreeSet<_>>();
        found.retain(|hazard| !accepted.contains(&hazard.key()));
        self.hazards = found;
    }
}

fn hazard(kind: &str, service: &Service, item: &str, message: String) -> Hazard {
    Hazard { kind: kind.to_owned(), object: service.spec.name.to_string(), item: item.to_owned(), message }
}

fn downgraded_databases(before: &Snapshot, after: &Snapshot, stack: &str) -> Vec<Hazard> {
    let is_downgraded = |old: &&Service| {
        after.service(&old.id).is_some_and(|new| rollouts::downgrades_database(before, old, &new.spec))
    };
    let describe = |old: &Service| {
        let message = format!(
            "give service {} an earlier image, although the newer one may have converted its data",
            old.spec.name
        );
        hazard(Hazard::DOWNGRADED_DATABASE, old, "", message)
    };
    services_of(before, stack).filter(is_downgraded).map(describe).collect()
}

fn interrupted_starts(before: &Snapshot, after: &Snapshot, stack: &str) -> Vec<Hazard> {
    let describe = |old: &Service| {
        let message = format!("stop service {}, which is starting and may be preparing its data", old.spec.name);
        hazard(Hazard::STARTING_TASK, old, "", message)
    };
    services_of(before, stack).filter(|old| jobs::interrupts_start(before, stack, old, after)).map(describe).collect()
}

/// Returns the state once no update of the stack waits for a dependency. Until then, the old routes are in effect.
fn with_updates_released(state: &Snapshot, stack: &str) -> Snapshot {
    let (mut draft, mut step) = (Draft::new(state.clone()), Transaction::default());
    for mut service in services_of(state, stack).filter(|service| service.progress.waits.is_some()).cloned() {
        service.progress.waits = None;
        step.update(service);
    }
    // The step was built from the state to which it applies, so it cannot conflict.
    _ = draft.apply(step);
    draft.snapshot()
}

/// Returns the stack's routes whose requests all go to services outside the stack.
fn held_routes(after: &Snapshot, stack: &str, visible: &Snapshot) -> Vec<Hazard> {
    if !services_of(after, stack).any(|service| service.spec.has_routes()) {
        return Vec::new();
    }
    let state = with_updates_released(after, stack);
    let (services, input) = routing::route_input(&state);
    let (table, conflicts) = RouteTable::new(routes::read(&input));
    let is_own = |at: usize| services.get(at).is_some_and(|service| is_in_stack(&service.spec.labels, stack));
    let describe = |HeldRoute { service, route, by_service }: HeldRoute<'_>| {
        let (own, holder) = (services.get(service)?, services.get(by_service)?);
        let reason = holder_advice(visible.service(&holder.id).map(AsRef::as_ref));
        let message = format!("send no request to route {route} of service {}, because {reason}", own.spec.name);
        Some(hazard(Hazard::HELD_ROUTE, own, route, message))
    };
    table.held_routes(&conflicts, &is_own).into_iter().filter_map(describe).collect()
}

/// Says who holds a route, and what to do about it. `holder` is `None` if the client may not see it.
fn holder_advice(holder: Option<&Service>) -> String {
    match holder.map(|holder| (&holder.spec.name, holder.spec.labels.get(STACK_LABEL))) {
        Some((name, Some(stack))) => format!(
            "service {name} of stack {stack} holds it: to update that stack, run `swarmlite deploy {stack}`, or set \
             `name: {stack}` in the Compose file; otherwise, choose another route"
        ),
        Some((name, None)) => format!("service {name} holds it: remove the route from one of them"),
        None => "a service outside the granted stacks holds it: choose another route, or ask an administrator".into(),
    }
}

/// Returns the services that are pruned or re-created. A `pre_start` step counts as part of its service.
fn removed_services(before: &Snapshot, after: &Snapshot, stack: &str) -> Vec<Hazard> {
    let describe = |old: &Service| {
        let successor = match after.service_named(&old.spec.name) {
            Some(new) if new.spec.mode.is_job() => ", and create it again as a job",
            Some(_) => ", which is a job, and create it again",
            None => "",
        };
        hazard(Hazard::REMOVED_SERVICE, old, "", format!("remove service {}{successor}", old.spec.name))
    };
    let removed = services_of(before, stack).filter(|old| after.service(&old.id).is_none());
    removed.filter(|old| !old.is_pre_start_step()).map(describe).collect()
}

fn lost_routes(before: &Snapshot, after: &Snapshot, stack: &str) -> Vec<Hazard> {
    let removed = removed_routes(before, after, stack).into_iter().collect::<BTreeSet<_>>();
    let Some(cluster) = before.cluster().filter(|_| !removed.is_empty()) else { return Vec::new() };
    let mut lost = Vec::new();
    for old in services_of(before, stack) {
        let native = old.spec.routes.iter().map(|route| format!("{}{}", route.host, route.path));
        let hosts = routing::hosts(&old.spec, &cluster.spec.policy.routes);
        for route in native.chain(hosts.iter().map(ToString::to_string)).collect::<BTreeSet<_>>().intersection(&removed)
        {
            let message = format!("remove route {route} of service {}", old.spec.name);
            lost.push(hazard(Hazard::REMOVED_ROUTE, old, route, message));
        }
    }
    lost
}

fn published(service: &Service) -> impl Iterator<Item = &PortConfig> {
    service.spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports)
}

/// Names a port as its clients know it. One whose number the swarm chooses is known by its target.
fn port_name(port: &PortConfig) -> String {
    match port.published_port {
        0 => format!("for container port {}/{}", port.target_port, port.protocol.as_str()),
        number => format!("{number}/{}", port.protocol.as_str()),
    }
}

/// Returns the addresses of a port. `None` stands for all addresses of the nodes.
fn addresses(port: &PortConfig) -> Vec<Option<IpAddr>> {
    let named = port.host_ips.iter().map(|address| Some(*address).filter(|address| !address.is_unspecified()));
    named.chain(port.host_ips.is_empty().then_some(None)).collect()
}

/// Returns the ports that the stack no longer publishes on one of their addresses.
fn lost_ports(before: &Snapshot, after: &Snapshot, stack: &str) -> Vec<Hazard> {
    let mut kept: BTreeMap<String, Vec<Option<IpAddr>>> = BTreeMap::new();
    for port in services_of(after, stack).flat_map(published) {
        kept.entry(port_name(port)).or_default().extend(addresses(port));
    }
    let mut lost = Vec::new();
    for (old, port) in services_of(before, stack).flat_map(|old| published(old).map(move |port| (old, port))) {
        let name = port_name(port);
        let extent = match kept.get(&name) {
            Some(now) if now.contains(&None) || addresses(port).iter().all(|address| now.contains(address)) => continue,
            Some(_) => " from some of its addresses",
            None => "",
        };
        let message = format!("remove the published port {name} of service {}{extent}", old.spec.name);
        lost.push(hazard(Hazard::REMOVED_PORT, old, &name, message));
    }
    lost
}

fn schedule(service: &Service) -> Option<&str> {
    service.spec.labels.get(labels::BACKUP_SCHEDULE).map(|text| text.trim()).filter(|text| !text.is_empty())
}

/// Returns the backup schedules that end, or that give way to others.
fn lost_schedules(before: &Snapshot, after: &Snapshot, stack: &str) -> Vec<Hazard> {
    let describe = |old: &Service| {
        let (was, name) = (schedule(old)?, &old.spec.name);
        let (kind, message) = match after.service_named(name).and_then(|new| schedule(new)) {
            Some(new) if new == was => return None,
            Some(new) => (
                Hazard::REPLACED_SCHEDULE,
                format!("replace the backup schedule `{was}` of service {name} with `{new}`"),
            ),
            None if after.service_named(name).is_some_and(|new| schedule_of(after, new).is_some()) => (
                Hazard::REPLACED_SCHEDULE,
                format!("replace the backup schedule `{was}` of service {name} with the swarm's default"),
            ),
            None => (Hazard::REMOVED_SCHEDULE, format!("remove the backup schedule `{was}` of service {name}")),
        };
        Some(hazard(kind, old, was, message))
    };
    services_of(before, stack).filter_map(describe).collect()
}

fn replaced_secrets(before: &Snapshot, after: &Snapshot) -> Vec<Hazard> {
    let secrets = after.objects_of(Kind::Secret).filter_map(|object| object.dependency());
    let replaced =
        secrets.filter(|new| before.dependency(&new.id).is_some_and(|old| old.data_version != new.data_version));
    let describe = |name: String| Hazard {
        kind: Hazard::REPLACED_SECRET.to_owned(),
        message: format!("replace the value of secret {name}"),
        object: name,
        item: String::new(),
    };
    replaced.map(|secret| describe(secret.spec.name.to_string())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{EndpointMode, EndpointSpec, testing};

    fn state(edit: impl FnOnce(&mut Service)) -> Snapshot {
        let (mut web, mut tx, store) = (testing::service("shop_web"), Transaction::default(), store::Store::new());
        web.spec.labels.insert(STACK_LABEL.to_owned(), "shop".to_owned());
        edit(&mut web);
        tx.create(web);
        store.apply(1, &tx).unwrap();
        store.snapshot()
    }

    #[test]
    fn port_is_lost_with_any_of_its_addresses() {
        let with_port = |(number, address): (u16, &str)| {
            let ports = vec![PortConfig { host_ips: Vec::from_iter(address.parse().ok()), ..testing::port(number) }];
            state(|web| web.spec.endpoint = Some(EndpointSpec { mode: EndpointMode::Vip, ports }))
        };
        for (old, new, is_lost) in [
            ((80, ""), (80, ""), false),
            ((80, ""), (81, ""), true),
            ((80, ""), (0, ""), true),
            ((0, ""), (0, ""), false),
            ((80, ""), (80, "0.0.0.0"), false),
            ((80, "0.0.0.0"), (80, "127.0.0.1"), true),
            ((80, "127.0.0.1"), (80, ""), false),
        ] {
            assert_eq!(!lost_ports(&with_port(old), &with_port(new), "shop").is_empty(), is_lost, "{old:?} {new:?}");
        }
    }

    #[test]
    fn holder_is_named_only_to_a_client_that_sees_it() {
        let (store, mut tx, mut cluster) = (store::Store::new(), Transaction::default(), testing::cluster());
        cluster.spec.policy.route_nodes = Some(Vec::new());
        tx.create(cluster);
        store.apply(1, &tx).unwrap();
        for (index, stack) in [(2, "shop"), (3, "fix")] {
            let (mut web, mut tx) =
                (testing::service(&format!("{stack}_web")), Transaction::new(model::Timestamp(index)));
            web.spec.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
            web.spec.routes = vec!["a.org=80".parse().unwrap()];
            tx.create(web);
            store.apply(index, &tx).unwrap();
        }
        let state = store.snapshot();
        assert_eq!(held_routes(&state, "shop", &state), []);
        assert!(held_routes(&state, "fix", &state)[0].message.contains("service shop_web of stack shop holds it"));
        assert!(!held_routes(&state, "fix", &Snapshot::default())[0].message.contains("shop"));
    }
}
