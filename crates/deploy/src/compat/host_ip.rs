//! Compatibility checks for ports that are published on a specific host IP, as in `127.0.0.1:8080:80`. Docker Swarm and
//! earlier Swarmlite releases do not support host IPs.

use crate::context::Context;
use crate::error::CommandError;
use crate::validate::validate_on_daemon;
use docker_api::{ContainerSpec, HOST_IP_LABEL, PortConfig, Service, ServiceSpec, StackChanges};
use stack::Stack;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

const ALL_IPV4: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);

/// If a service starts to use a host IP, checks that the swarm supports host IPs. `existing` holds the stack's current
/// services.
///
/// Earlier releases do not support host IPs and publish every port on all IPv4 addresses. If a node runs such a
/// release, this function removes the host IP `0.0.0.0` from `stack`. With any other host IP, the deployment fails
/// before it changes anything. Docker ignores host IPs, so for a Docker daemon this only prints a note.
pub(super) async fn adapt(
    ctx: &dyn Context,
    stack: &mut Stack,
    existing: &BTreeMap<String, Service>,
) -> Result<(), CommandError> {
    let is_bound = |spec: &ServiceSpec| spec.labels.contains_key(HOST_IP_LABEL);
    let bound = stack.services.iter_mut().map(|service| &mut service.spec).filter(|spec| is_bound(spec));
    let mut bound: Vec<&mut ServiceSpec> = bound.collect();
    if bound.is_empty() {
        return Ok(());
    }
    if super::is_docker(ctx).await? {
        for ServiceSpec { name, .. } in bound {
            ctx.warn(&format!(
                "Note: service {name}: the target swarm runs Docker Swarm, which ignores host IPs, so the ports are \
                 open at all addresses"
            ));
        }
        return Ok(());
    }
    bound.retain(|spec| !existing.get(&spec.name).is_some_and(|old| is_bound(&old.spec)));
    // The probe belongs to no stack, so a limited user may not send it. Validation still names a node to upgrade.
    if bound.is_empty() || crate::grant::is_limited(ctx).await {
        return Ok(());
    }
    let errors = validate_on_daemon(ctx, &probe()).await?;
    if errors.as_ref().is_some_and(Vec::is_empty) {
        return Ok(());
    }
    for spec in bound {
        spec.edit_ports(|ports| {
            ports.iter_mut().filter(|port| port.host_ips == [ALL_IPV4]).for_each(|port| port.host_ips.clear());
        });
        let name = &spec.name;
        match spec.labels.get(HOST_IP_LABEL) {
            None => ctx.warn(&format!(
                "Note: service {name}: the host IP 0.0.0.0 is ignored because some nodes run an older release. \
                 Upgraded nodes publish the port on both IPv4 and IPv6. To limit it to IPv4, upgrade all nodes and \
                 deploy again"
            )),
            Some(ports) if errors.is_none() => {
                return Err(CommandError::text(format!(
                    "service {name}: cannot bind {ports}: the manager runs an older release that does not support \
                     host IPs; upgrade all nodes, or remove the host IP to publish the port on all \
                     addresses\nNothing was changed."
                )));
            }
            // The deployment fails later, in validation, with an error that names the node to upgrade.
            Some(_) => {}
        }
    }
    Ok(())
}

/// Returns a validation request that passes only if the swarm supports host IPs.
fn probe() -> StackChanges {
    let mut spec = ServiceSpec { name: "swarmlite-host-ip-probe".into(), ..Default::default() };
    spec.task_template.container_spec = Some(ContainerSpec { image: "probe".into(), ..Default::default() });
    let port =
        PortConfig { target_port: 1, publish_mode: "host".into(), host_ips: vec![ALL_IPV4], ..Default::default() };
    spec.endpoint_spec.get_or_insert_default().ports.push(port);
    spec.store_host_ips();
    StackChanges { services: vec![spec], ..Default::default() }
}
