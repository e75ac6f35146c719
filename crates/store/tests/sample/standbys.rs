//! Sample objects for the golden files `8-standbys`. Version 8 also added standbys.

use model::*;
use std::sync::Arc;
use std::time::Duration;
use swarmlite_store::Object;

pub(crate) fn objects() -> Vec<Object> {
    let name: VolumeName = "rows".parse().unwrap();
    let staging = StagingVolume { name: "rows.standby-ssssssss-b".parse().unwrap(), directory_id: "7".into() };
    let captured = CapturedVolume { directory_id: "6".into(), is_empty: true, digest: Some("f00d".into()) };
    let capture = Capture { volumes: [(name.clone(), captured)].into(), freeze: Duration::from_millis(70) };
    let standby = Standby {
        id: "s".repeat(25).parse().unwrap(),
        meta: Meta::default(),
        stack: "shop".into(),
        source: "a".repeat(25).parse().unwrap(),
        node: "b".repeat(25).parse().unwrap(),
        volumes: [name.clone()].into(),
        round: Some(Round {
            side: Side::B,
            time: Timestamp(94),
            mark: Timestamp(93),
            is_in_doubt: true,
            staged: [(name.clone(), staging)].into(),
            capture,
        }),
        failure: Some(RoundFailure { at: Timestamp(95), message: "no space".into(), cause: RoundFault::Node }),
        is_closed: true,
    };
    let with_new_fields = |mut object: Object| {
        if let Object::Node(node) = &mut object {
            let lease = Lease { epoch: 96, volumes: [name.clone()].into(), state: LeaseState::Held };
            Arc::make_mut(node).status.lease = Some(Box::new(lease));
        }
        if let Object::VolumeOperation(operation) = &mut object {
            let details = &mut Arc::make_mut(operation).details;
            (details.staged_in, details.standby_time) = (standby.names(Side::A), Some(Timestamp(94)));
        }
        object
    };
    super::restarts::objects().into_iter().map(with_new_fields).chain([standby.clone().into()]).collect()
}
