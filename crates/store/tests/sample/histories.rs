//! Sample objects for the golden files `7-histories`. Version 7 also added epochs, and the records of forks.

use model::*;
use swarmlite_store::{Object, Transaction};

pub(crate) fn objects() -> Vec<Object> {
    super::volumes::objects_with_operation().into_iter().map(with_new_fields).collect()
}

pub(crate) fn transaction() -> Transaction {
    Transaction { epoch: 0xe90c, by: "ada".into(), ..super::rollouts::transaction(objects()) }
}

fn with_new_fields(object: Object) -> Object {
    match object {
        Object::Cluster(cluster) => {
            let (mut cluster, addr) = (Cluster::clone(&cluster), "192.0.2.2:2377".to_owned());
            cluster.security.certificates.demoted_after.insert(super::id('d'), 3);
            cluster.forks = Forks {
                forced: Some((4, Timestamp(95))),
                former_managers: [(super::id('f'), addr.clone())].into(),
                overruled: vec![(7, Timestamp(96))],
                rivals: [(super::id('f'), Rival { addr, epochs: vec![8] })].into(),
                common_until: 2,
                noticed_at: Timestamp(96),
            };
            cluster.into()
        }
        Object::Node(node) => {
            let mut node = Node::clone(&node);
            let used_at = [(super::volumes::volume().id, Timestamp(94))].into();
            node.status.newer_state = Some(Box::new(NewerState { used_at, ..NewerState::default() }));
            node.into()
        }
        Object::Volume(volume) => {
            let (mut volume, loss) = (Volume::clone(&volume), Some(WriteLoss::Fork));
            volume.copies[0].staleness = Some(Staleness { used_until: Timestamp(94), has_unique_writes: true, loss });
            volume.into()
        }
        other => other,
    }
}
