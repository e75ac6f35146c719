//! Stacks are independent: a step on one stack changes no task, backup or traffic of another, unless they share
//! something by request. The checks of names and of data cover the rest of this promise.

use crate::checks::commands::has_lost_task;
use crate::checks::status::{healthy_routes, proxy_nodes, published_ports};
use crate::finding::{Checked, fail_finally};
use crate::snapshot::{Service, Snapshot, items, text};
use crate::swarm::Swarm;
use std::collections::BTreeSet;
use std::time::Duration;
use swarmlite_tests::external_client::fetch_with_host;
use tokio::task::JoinHandle;

const REQUEST_INTERVAL: Duration = Duration::from_millis(200);

/// The stacks that a step concerns.
pub(crate) struct Subject {
    pub(crate) stacks: Vec<String>,
    /// Whether the step's user may change the settings of volumes that the stacks share with others.
    pub(crate) is_administrator: bool,
}

/// Visitors of the other stacks. Each returns at its first failed request.
pub(crate) struct Visitors(Vec<JoinHandle<String>>);

/// Returns the services that the step must not disturb. A copy may expire, or give up its reservation.
fn bystanders<'a>(subject: &Subject, before: &'a Snapshot) -> Vec<&'a Service> {
    let (own, others): (Vec<_>, Vec<_>) = before.services.iter().partition(|s| subject.stacks.contains(&s.stack));
    // An operation on a volume stops all services that are linked to it by volumes.
    let mut volumes: BTreeSet<String> = own.iter().flat_map(|service| service.volumes(1)).collect();
    let shares = |service: &Service, volumes: &BTreeSet<String>| service.volumes(1).iter().any(|v| volumes.contains(v));
    let linked: Vec<_> = others.iter().filter(|service| shares(service, &volumes)).collect();
    volumes.extend(linked.into_iter().flat_map(|service| service.volumes(1)));
    let may_yield =
        |service: &Service| service.is_in_copy && (service.reservation() > 0 || before.expires_soon(&service.stack));
    let is_steady = |service: &Service| super::progress::is_complete(before, service) && !service.is_autoscaled();
    others
        .into_iter()
        .filter(|service| !may_yield(service) && !shares(service, &volumes) && is_steady(service))
        .collect()
}

pub(crate) fn check(subject: &Subject, before: &Snapshot, after: &Snapshot) -> Checked {
    let broken = |check, change: String| fail_finally(check, format!("a step on {:?} {change}", subject.stacks));
    let (old, new) = (before.configuration(), after.configuration());
    for service in bystanders(subject, before) {
        let keys = [format!("service {}", service.name), format!("the stop of {}", service.name)];
        if has_lost_task(service, before, after) || keys.iter().any(|key| old.get(key) != new.get(key)) {
            return broken("independence/tasks", format!("changed {} or stopped its task", service.name));
        }
    }
    for volume in &before.volumes {
        let name = text(&volume["Name"]);
        let owners = || before.services.iter().filter(|service| service.volumes(1).first().is_some_and(|v| v == name));
        let mut owners = owners().filter(|service| name.starts_with(&service.stack)).peekable();
        let is_foreign = owners.peek().is_some() && owners.all(|s| !subject.stacks.contains(&s.stack) && !s.is_in_copy);
        let is_shared = |now: &Snapshot| {
            let users = now.volume(name).into_iter().flat_map(|volume| items(&volume["Services"]));
            users.filter_map(|user| now.service(text(user))).any(|user| subject.stacks.contains(&user.stack))
        };
        if !is_foreign || (subject.is_administrator && (is_shared(before) || is_shared(after))) {
            continue;
        }
        let (old, new) =
            (&volume["Backup"]["Schedule"], after.volume(name).map(|volume| &volume["Backup"]["Schedule"]));
        if new != Some(old) {
            return broken("independence/backups", format!("changed the schedule of {name} from {old} to {new:?}"));
        }
    }
    Ok(())
}

// === impl Visitors ===

impl Visitors {
    pub(crate) fn start(subject: &Subject, before: &Snapshot, swarm: &Swarm) -> Self {
        let mut visitors = Vec::new();
        let cluster = &swarm.cluster;
        for service in bystanders(subject, before).into_iter().filter(|_| !swarm.is_embedded) {
            let hosts = healthy_routes(before).filter(|(routed, _)| routed.id == service.id);
            let routes =
                hosts.filter_map(|(_, host)| Some((proxy_nodes(before, swarm).last()?, 80, Some(host.to_owned()))));
            let port = published_ports(before, service).first().map(|(node, port)| (*node, *port, None));
            for (node, port, host) in routes.chain(port) {
                let (outside, address) =
                    (cluster.network().namespace_path(cluster.nodes.len()), cluster.nodes[node].socket_addr(port));
                let name = service.name.clone();
                visitors.push(tokio::spawn(async move {
                    loop {
                        match fetch_with_host(outside.clone(), address, host.as_deref(), "/").await {
                            Ok(identity) if identity.starts_with(&name) => tokio::time::sleep(REQUEST_INTERVAL).await,
                            other => return format!("a request to {name} at {address} ({host:?}) got {other:?}"),
                        }
                    }
                }));
            }
        }
        Self(visitors)
    }

    pub(crate) async fn stop(mut self) -> Checked {
        self.0.iter().for_each(JoinHandle::abort);
        for visitor in &mut self.0 {
            if let Ok(failure) = visitor.await {
                return fail_finally("independence/traffic", format!("during a step on another stack, {failure}"));
            }
        }
        Ok(())
    }
}

impl Drop for Visitors {
    fn drop(&mut self) {
        self.0.iter().for_each(JoinHandle::abort);
    }
}
