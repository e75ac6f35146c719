//! Chooses the order in which to create new services that share volumes.
//!
//! The leader schedules a service as soon as it exists, and the service's volumes then stay on the chosen node. Suppose
//! that `backup` mounts the volumes of both `app` and `db`. If `app` and `db` were created first, their volumes could
//! end up on two different nodes, and `backup` could never run.

use docker_api::{Mount, Service, ServiceSpec};
use std::collections::{BTreeMap, BTreeSet};

/// Returns a service's mounts of named volumes.
pub(super) fn volumes(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    let mounts = spec.task_template.container_spec.iter().flat_map(|container| &container.mounts);
    mounts.filter(|mount| mount.kind == "volume" && !mount.source.is_empty())
}

/// Rearranges `order`, a list of indexes into `desired`. New services that share volumes, directly or indirectly, form
/// a group. Within a group, the service with the most placement constraints comes first. Each following service shares
/// a volume with a service before it.
///
/// If a group has to be reordered, its members are placed together where the last of them was in `order`. No member
/// then overtakes a service outside the group. This matters because a new service may depend on an earlier update of an
/// existing service.
pub(super) fn order(order: Vec<usize>, desired: &[ServiceSpec], existing: &BTreeMap<String, Service>) -> Vec<usize> {
    // Below, a service is identified by its position in `order`.
    let spec = |at: usize| &desired[order[at]];
    let mut new: Vec<usize> = (0..order.len()).filter(|at| !existing.contains_key(&spec(*at).name)).collect();
    let mut users: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
    for at in &new {
        volumes(spec(*at)).for_each(|mount| users.entry(&mount.source).or_default().push(*at));
    }
    new.sort_by_key(|at| {
        std::cmp::Reverse(spec(*at).task_template.placement.as_ref().map_or(0, |placement| placement.constraints.len()))
    });
    let mut ranks: Vec<(usize, usize)> = (0..order.len()).map(|at| (at, 0)).collect();
    let mut seen = BTreeSet::new();
    for first in new {
        let (mut group, mut next) = (Vec::new(), BTreeSet::from([first]));
        while let Some(at) = next.pop_first() {
            if seen.insert(at) {
                group.push(at);
                next.extend(volumes(spec(at)).filter_map(|mount| users.remove(mount.source.as_str())).flatten());
            }
        }
        if let Some(last) = group.iter().max().filter(|_| !group.is_sorted()) {
            group.iter().enumerate().for_each(|(rank, at)| ranks[*at] = (*last, rank));
        }
    }
    let mut ranked: Vec<_> = ranks.into_iter().zip(order.iter().copied()).collect();
    ranked.sort();
    ranked.into_iter().map(|(_, index)| index).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The creation order of services given as (name, volumes, constraints).
    fn ordered(services: &[(&str, &[&str], &[&str])]) -> String {
        let spec = |(name, volumes, constraints): &(&str, &[&str], &[&str])| {
            let mounts: Vec<_> =
                volumes.iter().map(|v| json!({"Type": "volume", "Source": v, "Target": "/v"})).collect();
            let task = json!({"ContainerSpec": {"Mounts": mounts}, "Placement": {"Constraints": constraints}});
            serde_json::from_value(json!({"Name": name, "TaskTemplate": task})).unwrap()
        };
        let desired: Vec<ServiceSpec> = services.iter().map(spec).collect();
        let order = order((0..desired.len()).collect(), &desired, &BTreeMap::new());
        order.into_iter().map(|at| desired[at].name.as_str()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn linking_service_is_created_before_the_second_volume() {
        let stack: [(_, &[_], &[_]); 4] =
            [("app", &["x"], &[]), ("db", &["y"], &[]), ("web", &[], &[]), ("backup", &["x", "y"], &[])];
        assert_eq!(ordered(&stack), "web app backup db");
    }

    #[test]
    fn constrained_service_is_created_first() {
        assert_eq!(ordered(&[("app", &["x"], &[]), ("db", &["x"], &["node.role==manager"])]), "db app");
    }

    #[test]
    fn suitable_order_is_kept() {
        assert_eq!(ordered(&[("app", &["x"], &[]), ("db", &["y"], &[]), ("web", &["x"], &[])]), "app db web");
    }
}
