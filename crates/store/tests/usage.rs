//! Tests that node resource usage depends only on the current tasks, not on the order of changes.

use crate::sample;
use model::*;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;
use swarmlite_store::*;

/// The parameters of a generated task. The value ranges are small, so that tasks collide.
#[derive(Debug, Clone)]
struct TaskParams {
    id: char,
    service: char,
    slot: u64,
    global: bool,
    node: Option<char>,
    active: bool,
    ended: bool,
    cpus: i64,
    port: u16,
    gpus: u8,
}

fn task_params() -> impl Strategy<Value = TaskParams> {
    let of = |ids: &'static str| prop::sample::select(ids.chars().collect::<Vec<_>>());
    let identity = (of("abcdefgh"), of("xy"), 0..3_u64, any::<bool>(), prop::option::weighted(0.8, of("mn")));
    let state = (prop::bool::weighted(0.6), prop::bool::weighted(0.2));
    (identity, state, (-1..4_i64, 0..3_u16, 0..3_u8)).prop_map(|(identity, (active, ended), (cpus, port, gpus))| {
        let (id, service, slot, global, node) = identity;
        TaskParams { id, service, slot, global: global && slot == 0, node, active, ended, cpus, port, gpus }
    })
}

fn task(m: &TaskParams) -> Task {
    let mut task = sample::task();
    task.id = sample::id(m.id);
    task.service_id = sample::id(m.service);
    task.slot = m.slot;
    task.node_id = m.node.map(sample::id);
    task.for_node = task.node_id.clone().filter(|_| m.global);
    task.desired = if m.active { TaskState::Running } else { TaskState::Shutdown };
    task.status.state = if m.ended { TaskState::Failed } else { TaskState::Running };
    let spec = Arc::make_mut(&mut task.spec);
    let reservations = Resources { nano_cpus: m.cpus, memory_bytes: m.cpus * 7 };
    spec.resources = Some(ResourceRequirements { reservations: Some(reservations), ..ResourceRequirements::default() });
    task.host_ports[0].published_port = m.port;
    task.generic = match m.gpus {
        0 => Vec::new(),
        1 => vec![GenericResource::Discrete { kind: "ssd".into(), amount: m.cpus }],
        _ => vec![GenericResource::Named { kind: "gpu".into(), value: format!("g{}", m.port) }],
    };
    task
}

/// Computes the usage of a node from a full scan of the tasks.
fn naive(snapshot: &Snapshot, node: &NodeId) -> NodeUsage {
    let mut slots: BTreeMap<_, Vec<&Task>> = BTreeMap::new();
    for task in snapshot.tasks().filter(|t| t.node_id.as_ref() == Some(node)) {
        slots.entry((&task.service_id, task.slot_key())).or_default().push(task);
    }
    let mut usage = NodeUsage::default();
    slots.into_values().for_each(|tasks| usage.add(&SlotUsage::of(tasks)));
    usage
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    // Promise: place-usage
    #[test]
    fn usage_index_matches_full_scan(log in prop::collection::vec((task_params(), prop::bool::weighted(0.8)), 1..60)) {
        let store = Store::new();
        for (i, (params, put)) in log.iter().enumerate() {
            let task = task(params);
            let change = if *put { Change::Put(task.into()) } else { Change::Remove((&task.id).into()) };
            let transaction = Transaction { changes: vec![change], ..Transaction::default() };
            store.apply(i as u64 + 1, &transaction).unwrap();
            let snapshot = store.snapshot();
            for node in ['m', 'n'].map(sample::id) {
                let usage = snapshot.usage_of(&node).map_or_else(NodeUsage::default, |u| u.as_ref().clone());
                prop_assert_eq!(&usage, &naive(&snapshot, &node));
                prop_assert!(snapshot.usage_of(&node).is_none_or(|u| !u.is_empty()), "empty usage entries are removed");
            }
        }
        let restored = Store::new();
        restored.restore(&Store::encode(&store.snapshot())).unwrap();
        let (restored, kept) = (restored.snapshot(), store.snapshot());
        for node in ['m', 'n'].map(sample::id) {
            prop_assert_eq!(restored.usage_of(&node), kept.usage_of(&node));
        }
    }
}

#[test]
fn slot_usage_sums_concurrent_and_maxes_sequential() {
    let of = |cpus: i64, active: bool| TaskParams {
        id: 'a',
        service: 'x',
        slot: 1,
        global: false,
        node: Some('m'),
        active,
        ended: false,
        cpus,
        port: 1,
        gpus: 0,
    };
    // A slot uses the larger of two amounts: the sum over its active tasks, and the maximum over its stopping tasks.
    // Each case is (CPUs of active tasks, CPUs of stopping tasks, expected CPU usage).
    for (active, stopping, held) in
        [(&[2][..], &[][..], 2), (&[2, 3], &[], 5), (&[2], &[3, 1], 3), (&[], &[3, 1], 3), (&[2, 3], &[4], 5)]
    {
        let tasks = active.iter().map(|c| task(&of(*c, true))).chain(stopping.iter().map(|c| task(&of(*c, false))));
        let tasks: Vec<Task> = tasks.collect();
        let holding = SlotUsage::of(&tasks);
        assert_eq!((holding.resources.nano_cpus, holding.active), (held, active.len()), "{active:?} {stopping:?}");
        assert_eq!(holding.ports.len(), 1);
        let mut usage = NodeUsage::default();
        usage.add(&holding);
        assert_eq!(usage.remaining(Resources { nano_cpus: 4, memory_bytes: 0 }).nano_cpus, 4 - held);
        usage.subtract(&holding);
        assert!(usage.is_empty());
    }
}
