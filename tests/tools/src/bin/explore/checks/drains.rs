//! Maintenance fails no request: during a drain, a service keeps responding if it starts new tasks first or has several
//! replicas, has no local data, and can run elsewhere.

use crate::checks::progress::is_complete;
use crate::checks::status::start_visitors;
use crate::snapshot::{Node, Service, Snapshot, items};
use crate::swarm::Swarm;
use crate::visitors::Visitors;

/// Starts visitors of the services that must keep responding while `node` is drained.
pub(crate) fn visitors(node: usize, now: &Snapshot, swarm: &Swarm) -> Visitors {
    let has_room = now.nodes.len() > 1 && now.nodes.iter().all(Node::is_available);
    let must_respond = |service: &&Service| {
        let starts_first = service.json["Spec"]["UpdateConfig"]["Order"] == "start-first";
        let overlaps = service.replicas().is_some_and(|replicas| starts_first || replicas > 1);
        let is_steady = is_complete(now, service) && !service.has_broken_release() && !now.expires_soon(&service.stack);
        has_room && overlaps && is_steady && !service.can_sleep() && can_run_anywhere(service, now)
    };
    start_visitors(now.services.iter().filter(must_respond).collect(), Some(node), now, swarm)
}

fn can_run_anywhere(service: &Service, now: &Snapshot) -> bool {
    let (template, placement) = (service.template(), &service.template()["Placement"]);
    // Only a container shows the volumes that its image declares.
    let mut mounted = now.instances(service).flat_map(|(_, container)| items(&container.json["Mounts"]));
    mounted.all(|mount| mount["Type"] != "volume")
        && items(&template["ContainerSpec"]["Mounts"]).all(|mount| mount["Type"] == "tmpfs")
        && items(&service.json["Endpoint"]["Ports"]).all(|port| port["PublishMode"] != "host")
        && items(&placement["Constraints"]).count() == 0
        && placement["MaxReplicas"].as_u64().unwrap_or_default() == 0
        && service.reservation() == 0
        // The drain may stop the dependency.
        && service.label("swarmlite.depends-on").is_empty()
}
