//! Prepares a Compose project for a proxy that finds its containers through the Docker socket: nginx-proxy, or
//! Traefik's Docker provider.

use super::reader::Field;
use super::{StackService, ports};
use docker_api::{ContainerSpec, PortConfig};
use std::collections::BTreeSet;

/// The number of exposed ports that a label lists. A proxy uses only the lowest.
const MAX_EXPOSED: usize = 64;

/// Adds the labels that a proxy needs, and notes those that no proxy reads. `entries` holds the services' definitions, in the
/// order of `all`.
pub(super) fn prepare(all: &mut [StackService], entries: &[(&str, Field<'_>)]) {
    let has_proxy = all.iter().flat_map(|service| &service.spec.task_template.container_spec).any(has_socket);
    for (StackService { spec, .. }, (_, field)) in all.iter_mut().zip(entries) {
        let Some(container) = &mut spec.task_template.container_spec else { continue };
        let is_traefik = |label: &&String| label.starts_with("traefik.");
        let traefik_label = container.labels.keys().find(is_traefik);
        if let Some(label) = traefik_label.filter(|_| !has_proxy && !spec.labels.keys().any(|own| is_traefik(&own))) {
            field.note(format_args!(
                "only a Traefik on the same node reads the label `{label}`: for the swarm's proxy, move it to \
                 `deploy.labels`"
            ));
        }
        let names_port = container.labels.keys().any(|label| label.ends_with(".server.port"));
        // A new label replaces the tasks, so only a container whose port the proxy has to guess gets it.
        if traefik_label.is_some() && !names_port
            || variable(container, "VIRTUAL_HOST").is_some() && variable(container, "VIRTUAL_PORT").is_none()
        {
            let exposed = exposed_ports(field, spec.endpoint_spec.iter().flat_map(|endpoint| &endpoint.ports));
            container.labels.extend((!exposed.is_empty()).then(|| (labels::CONTAINER_EXPOSE.to_owned(), exposed)));
        }
    }
}

fn has_socket(container: &ContainerSpec) -> bool {
    container.mounts.iter().any(|mount| mount.source.ends_with("/docker.sock"))
}

fn variable<'a>(container: &'a ContainerSpec, name: &str) -> Option<&'a str> {
    container.env.iter().find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Lists the ports in `expose` and the targets of the published ports, as in `53/udp,80/tcp`.
fn exposed_ports<'a>(service: &Field<'_>, published: impl Iterator<Item = &'a PortConfig>) -> String {
    let mut all = published.map(|port| (port.target_port, port.protocol.clone())).collect::<BTreeSet<_>>();
    for item in service.child("expose").iter().flat_map(Field::one_or_many).take(MAX_EXPOSED) {
        item.parse(|text| {
            let (range, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
            let protocol = ["tcp", "udp", "sctp"].into_iter().find(|known| known.eq_ignore_ascii_case(protocol));
            let protocol =
                protocol.ok_or_else(|| format!("invalid protocol in `{text}`: expected tcp, udp or sctp"))?;
            ports::range(range).map(|range| all.extend(range.take(MAX_EXPOSED).map(|port| (port, protocol.to_owned()))))
        });
    }
    all.iter().take(MAX_EXPOSED).map(|(port, protocol)| format!("{port}/{protocol}")).collect::<Vec<_>>().join(",")
}
