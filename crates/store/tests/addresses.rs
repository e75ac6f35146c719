//! Tests of the per-network cursor that records the most recently allocated address.

use model::testing::{self, id};
use model::{Attachment, Meta, Network, NetworkId, NetworkSpec, Subnet, Task, TaskState, Timestamp, Vni};
use swarmlite_store::{Change, Snapshot, Store, Transaction};

/// Returns a running task with the IP address `10.0.1.<address>`.
fn task(n: u64, address: u8) -> Task {
    let addresses = vec![format!("10.0.1.{address}/24").parse().unwrap()];
    Task {
        id: id(n),
        attachments: vec![Attachment { network: id(1), addresses, aliases: Vec::new() }],
        ..testing::task()
    }
}

fn last_allocated(state: &Snapshot) -> Option<String> {
    state.last_allocated_address(&id(1), false).map(|a| a.to_string())
}

#[test]
fn address_cursor_ignores_order_and_survives_restore() {
    let (store, mut index) = (Store::new(), 1);
    let mut put = |store: &Store, tasks: Vec<Task>| {
        index += 1;
        let changes = tasks.into_iter().map(|t| Change::Put(t.into())).collect();
        store.apply(index, &Transaction { changes, ..Transaction::new(Timestamp(index)) }).unwrap();
        last_allocated(&store.snapshot())
    };
    let subnet = "10.0.1.0/24".parse().unwrap();
    let subnets = vec![Subnet { subnet, range: None, gateway: "10.0.1.1".parse().unwrap(), reserved: Vec::new() }];
    let spec = NetworkSpec::named("front".parse().unwrap());
    let network = Network { id: id::<NetworkId>(1), meta: Meta::default(), spec, vni: Vni::FIRST, subnets };
    let create = Transaction { changes: vec![Change::Put(network.into())], ..Transaction::new(Timestamp(0)) };
    store.apply(1, &create).unwrap();
    assert_eq!(last_allocated(&store.snapshot()), None);
    assert_eq!(put(&store, vec![task(12, 4), task(10, 2), task(11, 3)]).as_deref(), Some("10.0.1.4"));
    // Allocation wraps around at the end of the subnet.
    assert_eq!(put(&store, vec![task(13, 254)]).as_deref(), Some("10.0.1.254"));
    assert_eq!(put(&store, vec![task(15, 6), task(14, 5)]).as_deref(), Some("10.0.1.6"));
    let ended = |n, address| {
        let mut task = task(n, address);
        task.status.state = TaskState::Failed;
        task
    };
    assert_eq!(
        put(&store, vec![ended(15, 6), ended(13, 254)]).as_deref(),
        Some("10.0.1.6"),
        "a task that ends does not move the cursor"
    );
    let restored = Store::new();
    restored.restore(&Store::encode(&store.snapshot())).unwrap();
    assert_eq!(last_allocated(&restored.snapshot()), last_allocated(&store.snapshot()));
}
