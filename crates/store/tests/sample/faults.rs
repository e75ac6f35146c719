//! Sample objects for version 5 of the golden files. Version 5 added the faults of nodes and proxies, expired copies,
//! the mark of backups that were taken while tasks ran, and preempted tasks.

use super::{id, local_data};
use model::*;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use swarmlite_store::{Object, Transaction};

pub(crate) fn objects() -> Vec<Object> {
    local_data::objects().into_iter().map(with_new_fields).collect()
}

fn add_probe_results(state: &mut RouteDnsState) {
    let address = IpAddr::from([203, 0, 113, 1]);
    let faults = [
        ProxyFault::LinkDown(address),
        ProxyFault::Unreachable(SocketAddr::new(address, 443)),
        ProxyFault::MissesTasks { services: [id('s')].into(), is_outdone: true },
        ProxyFault::Doubtful(SocketAddr::new(address, 80)),
        ProxyFault::Unverified(address),
    ];
    state.faults = ('a'..='e').map(id).zip(faults).collect();
    state.history.insert(address, AddressHistory { is_local: true, witnesses: [(443, [id('b')].into())].into() });
}

fn with_new_fields(mut object: Object) -> Object {
    match &mut object {
        Object::Cluster(cluster) => {
            let cluster = Arc::make_mut(cluster);
            cluster.expired_copies = vec!["shop-pr-2".into()];
            let volumes = cluster.stack_copies.values_mut().flat_map(|copy| copy.volumes.values_mut());
            volumes.for_each(|volume| volume.is_live = true);
            add_probe_results(&mut cluster.route_dns);
        }
        Object::Node(node) => {
            let description = Arc::make_mut(node).description.as_mut().expect("the sample has a description");
            description.last_fault = Some("the proxy stopped responding".into());
        }
        Object::Task(task) => Arc::make_mut(task).status.cause = Some(TaskCause::Preempted),
        Object::Volume(volume) => {
            Arc::make_mut(volume).drill.last_success.as_mut().expect("the sample has a drill").is_live = true;
        }
        _ => {}
    }
    object
}

pub(crate) fn transaction() -> Transaction {
    let mut transaction = Transaction::new(Timestamp(98));
    for object in objects() {
        transaction.create(object);
    }
    transaction
}
