//! Decides which published ports of a Compose service are open only on the node of its task, as under Compose.
//!
//! The routing mesh passes a host's firewall, so it would open a database on servers that never had it. A port is
//! local only from its first deployment on, and never becomes local again, because clients may use any node by then.

use crate::volumes::recorded_mesh_ports;
use model::{PortConfig, Service};
use std::collections::BTreeSet;
use store::Snapshot;

/// The ports of web servers, which visitors expect on every node that DNS names.
const WEB_PORTS: [u16; 2] = [80, 443];

/// Returns [`model::ServiceProgress::local_ports`] for a service that a deployment has changed since the state `before`.
/// `explicit` are the ports for which the file has `mode: ingress`.
pub fn choose(before: &Snapshot, service: &Service, explicit: &[u16]) -> BTreeSet<u16> {
    if !service.progress.data.is_compose || !service.spec.mode.has_single_slot() || !before.is_upgraded() {
        return BTreeSet::new();
    }
    let mut everywhere = recorded_mesh_ports(before, &service.spec);
    everywhere.extend(before.service_named(&service.spec.name).into_iter().flat_map(|old| old.ports_on_every_node()));
    everywhere.extend(explicit.iter().chain(&WEB_PORTS));
    // A port that is bound to an address is open only where the user has said.
    let new = service.spec.mesh_ports().filter(|port| !port.is_bound()).map(PortConfig::number);
    // A rollback can bring a port back that the spec no longer has.
    let earlier = service.progress.local_ports.iter().copied().filter(|number| !everywhere.contains(number));
    let mut local = earlier.chain(new.filter(|number| !everywhere.contains(number))).collect::<BTreeSet<_>>();
    service.spec.mesh_ports().filter(|port| port.is_bound()).for_each(|port| _ = local.remove(&port.number()));
    local
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{EndpointSpec, Mode, Protocol, PublishMode, testing};
    use store::{Draft, Transaction};

    fn publishing(replicas: u64, ports: &[(u16, &str)]) -> Service {
        let port = |&(number, address): &(u16, &str)| PortConfig {
            name: String::new(),
            protocol: Protocol::Tcp,
            target_port: number,
            published_port: number,
            mode: PublishMode::Ingress,
            host_ips: address.parse().into_iter().collect(),
            allow_from: Vec::new(),
        };
        let mut service = testing::service("shop_db");
        service.spec.mode = Mode::Replicated { replicas };
        service.spec.endpoint = Some(EndpointSpec { ports: ports.iter().map(port).collect(), ..Default::default() });
        service.progress.data.is_compose = true;
        service
    }

    #[test]
    fn only_a_new_port_of_a_single_replica_is_local() {
        let ports = [(80, ""), (443, ""), (5432, ""), (6379, "0.0.0.0"), (8080, "127.0.0.1"), (9000, "")];
        let local =
            |before: &Snapshot, replicas| Vec::from_iter(choose(before, &publishing(replicas, &ports), &[9000]));
        assert_eq!(local(&Snapshot::default(), 1), [5432, 6379]);
        assert!(local(&Snapshot::default(), 2).is_empty());

        let (mut draft, mut tx) = (Draft::new(Snapshot::default()), Transaction::default());
        tx.create(publishing(1, &[(5432, ""), (6379, "127.0.0.1")]));
        draft.apply(tx).unwrap();
        assert_eq!(local(&draft.snapshot(), 1), [6379]);
    }
}
