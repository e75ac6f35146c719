//! The warnings about changes that lift the restriction of a published port to source addresses. A Compose service
//! keeps it instead (`port_restrictions`).

use model::{FailureAction, PortConfig, ServiceSpec};
use std::collections::BTreeSet;

/// Returns a warning if `new` opens to all sources what `old` restricts.
pub fn opened_port_warning(old: &ServiceSpec, new: &ServiceSpec) -> Option<String> {
    let label = PortConfig::ALLOW_FROM_LABEL;
    Some(format!(
        "{} of service {} was restricted to some source addresses, and this change opens it to all: to restrict it \
         again, list the port in the service label {label}, which was {:.256}",
        opened_port(old, new)?,
        new.name,
        old.labels.get(label).map_or("unset", String::as_str)
    ))
}

/// Returns a warning if an update adds a restriction that its own automatic rollback would lift.
pub(super) fn rollback_warning(spec: &ServiceSpec, before: &ServiceSpec) -> Option<String> {
    let rolls_back = spec.update.as_ref().is_some_and(|update| update.failure_action == FailureAction::Rollback);
    let port =
        opened_port(spec, before).filter(|_| rolls_back && !spec.task.is_equivalent_ignoring_auth(&before.task))?;
    Some(format!(
        "if this update of service {} fails, its automatic rollback opens {port} to all source addresses again: \
         check that the update completes",
        spec.name
    ))
}

/// Names the first port that `new` opens to all sources, and whose published port or target port `old` restricts. The
/// target port covers a port that gets another number.
fn opened_port(old: &ServiceSpec, new: &ServiceSpec) -> Option<String> {
    fn open_ports(spec: &ServiceSpec) -> impl Iterator<Item = &PortConfig> {
        spec.endpoint.iter().flat_map(|endpoint| &endpoint.ports).filter(|port| port.allow_from.is_empty())
    }
    let numbers = |port: &PortConfig| (port.protocol, port.published_port, port.target_port);
    let was_open: BTreeSet<_> = open_ports(old).map(numbers).collect();
    let published: BTreeSet<_> = old.restricted_ports().map(PortConfig::fixed).collect();
    let targets: BTreeSet<_> = old.restricted_ports().map(|port| (port.protocol, port.target_port)).collect();
    let port = open_ports(new)
        .filter(|port| !was_open.contains(&numbers(port)))
        .find(|port| published.contains(&port.fixed()) || targets.contains(&(port.protocol, port.target_port)))?;
    Some(match published.contains(&port.fixed()) {
        true => format!("port {}/{}", port.published_port, port.protocol.as_str()),
        false => format!("target port {}/{}", port.target_port, port.protocol.as_str()),
    })
}
