//! Stopped is stopped: such a service runs nothing and raises no alert, its routes answer 503, and only a start ends
//! that. The other checks apply to it too. They show that it keeps its place and its data, and that all of it returns.

use crate::checks::status::{proxy_nodes, routes, visit};
use crate::finding::{Checked, fail, fail_finally};
use crate::snapshot::Snapshot;
use crate::swarm::Swarm;

pub(crate) async fn check(now: &Snapshot, swarm: &Swarm) -> Checked {
    for service in now.services.iter().filter(|service| service.is_stopped()) {
        if let Some(task) = now.live_tasks(service, swarm).next() {
            return fail("stops/tasks", format!("the service is stopped, but {}", task.describe(service)));
        }
        // A volume can have the name of its service, and its alerts still apply.
        let mut alerts = now.alerts.iter().filter(|alert| alert["Subject"] == service.name);
        if let Some(alert) = alerts.find(|alert| alert["State"] != "recovering" && !is_about_volume(alert)) {
            return fail("stops/alerts", format!("{} is stopped, but has the alert {alert}", service.name));
        }
    }
    for (service, host) in routes(now, |_| true).filter(|(service, _)| service.is_stopped()) {
        for node in proxy_nodes(now, swarm).filter(|node| !swarm.is_faulty(*node)) {
            let response = visit(swarm, node, 80, Some(host)).await;
            // The proxy's other responses with this status are plain text.
            if !response.as_ref().is_err_and(|head| head.contains("HTTP/1.1 503") && head.contains("text/html")) {
                let (name, node) = (&service.name, swarm.name(node));
                return fail("stops/routes", format!("{name} is stopped, but {host} on {node} gives {response:?}"));
            }
        }
    }
    Ok(())
}

fn is_about_volume(alert: &serde_json::Value) -> bool {
    ["volume-stuck", "backup-failing", "drill-failing", "writes-lost"].iter().any(|kind| alert["Kind"] == *kind)
}

/// Checks a step that has no command to stop or start a service.
pub(crate) fn check_kept(before: &Snapshot, after: &Snapshot) -> Checked {
    for old in &before.services {
        if after.services.iter().any(|new| new.id == old.id && new.is_stopped() != old.is_stopped()) {
            let change = if old.is_stopped() { "started" } else { "stopped" };
            return fail_finally("stops/kept", format!("{} was {change}, although no user asked for that", old.name));
        }
    }
    Ok(())
}
