//! Sample objects for the golden files `6-maintenance`. Version 6 also added ordered drains, and the ports of a node's
//! SSH server and proxy.

use model::*;
use swarmlite_store::{Object, Transaction};

pub(crate) fn objects() -> Vec<Object> {
    let (mut service, mut task, mut node) = (super::service(), super::task(), super::node());
    service.progress.starts_first = true;
    task.failover.departure = Some(Departure { since: Timestamp(90), replaced_at: Some(Timestamp(91)) }.into());
    let description = node.description.as_mut().expect("the sample has a description");
    description.ssh_listeners = vec![([0, 0, 0, 0].into(), 22), (std::net::Ipv6Addr::UNSPECIFIED.into(), 2222)];
    description.proxy_ports = Some([80, 443]);
    vec![node.into(), service.into(), task.into()]
}

pub(crate) fn transaction() -> Transaction {
    let mut transaction = Transaction::new(Timestamp(98));
    for object in objects() {
        transaction.create(object);
    }
    transaction
}
