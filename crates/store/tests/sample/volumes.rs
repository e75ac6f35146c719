//! The additions of golden version 3: volume records, the swarm's initial behavior on node loss, and a node's engine
//! ID.

use super::{cluster, id, node};
use model::*;
use swarmlite_store::{Check, Object, Transaction};

pub(crate) fn volume() -> Volume {
    let copy = |node, services: &[&str]| VolumeCopy {
        node: id(node),
        hostname: format!("host-{node}"),
        engine_id: format!("engine-{node}"),
        since: Timestamp(95),
        services: services.iter().map(|name| name.parse().expect("a service name")).collect(),
    };
    let copies = vec![copy('m', &[]), copy('n', &["backup", "db"])];
    Volume { id: "shop_data".parse().expect("a volume name"), meta: Meta::default(), copies }
}

pub(crate) fn objects() -> Vec<Object> {
    let (mut cluster, mut node) = (cluster(), node());
    cluster.spec.initial_on_node_loss = OnNodeLoss::Wait;
    node.description.as_mut().expect("the sample has a description").engine.id = "engine-n".into();
    vec![cluster.into(), node.into(), volume().into()]
}

pub(crate) fn transaction() -> Transaction {
    let mut transaction = Transaction::new(Timestamp(96));
    transaction.check(Check::Unreferenced { id: volume().id.into() });
    for object in objects() {
        transaction.create(object);
    }
    transaction
}
