//! The leader's duties. What is to be done a part decides, and [`crate::task_runner`] does it.

use crate::gossip_keys::reported_keys;
use crate::task_runner::{DEFAULT_MIN_INTERVAL, LeaderTask, TaskAction, TaskInputs};
use control::change::{attachment, network};
use control::key_ring::RotationStep;
use control::{autopilot, gossip_keys, tunnel_keys};
use identity::{RolloutProgress, attestation, root_rotation};
use model::{Cluster, NodeId, Timestamp};
use seams::RandExt as _;
use std::time::Duration;
use store::Snapshot;

/// All of them.
pub(crate) const LEADER_TASKS: &[LeaderTask] =
    &[CA_ROTATION, ATTESTATIONS, GOSSIP_KEYS, TUNNEL_KEYS, AUTOPILOT, INGRESS, ATTACHMENTS, AUTHENTICATORS];

/// How often the log names the nodes that a change of the root waits for.
const CA_ROTATION_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// And those whose certificates have no mark. One that is down may be for weeks.
const ATTESTATION_LOG_INTERVAL: Duration = Duration::from_secs(600);
/// With no change of certificates under way. What begins changes the state, and wakes the duty.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// Between two looks at keys that nodes share, where nothing wakes earlier.
const KEYS_INTERVAL: Duration = Duration::from_secs(5);
/// Between two looks at the managers. It is about those that are lost for minutes: nothing has to wake it.
const AUTOPILOT_INTERVAL: Duration = Duration::from_secs(2);
/// Between two looks at the ingress network. A manager that was upgraded says so in a change, which wakes the duty.
const INGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// Between two looks for attachments of removed nodes. The removal wakes the duty.
const ATTACHMENTS_INTERVAL: Duration = Duration::from_secs(60);

/// Services that `forwardauth` middlewares name join the ingress network.
const AUTHENTICATORS: LeaderTask = LeaderTask {
    name: "forwardauth services",
    min_interval: DEFAULT_MIN_INTERVAL,
    warns: false,
    decide: |state, _, now| match control::authenticators::connect(state, now) {
        Some(change) => TaskAction::Propose { change, done: "updated a forwardauth service", step: None },
        None => TaskAction::Idle(IDLE_INTERVAL),
    },
};

/// A change of the root is brought to its end.
const CA_ROTATION: LeaderTask = LeaderTask {
    name: "root certificate",
    min_interval: DEFAULT_MIN_INTERVAL,
    warns: false,
    decide: |state, inputs, now| {
        certificate_action(root_rotation::progress(state, inputs.rand), CA_ROTATION_LOG_INTERVAL, now)
    },
};

/// That marks are needed is written when they are.
const ATTESTATIONS: LeaderTask = LeaderTask {
    name: "marks of certificates",
    min_interval: DEFAULT_MIN_INTERVAL,
    warns: false,
    decide: |state, _, now| certificate_action(attestation::progress(state), ATTESTATION_LOG_INTERVAL, now),
};

/// Gossip keys are replaced.
const GOSSIP_KEYS: LeaderTask =
    LeaderTask { name: "gossip keys", min_interval: DEFAULT_MIN_INTERVAL, warns: false, decide: rotate_gossip_keys };

/// The keys of encrypted networks are replaced.
const TUNNEL_KEYS: LeaderTask = LeaderTask {
    name: "keys of encrypted networks",
    min_interval: DEFAULT_MIN_INTERVAL,
    warns: false,
    decide: rotate_tunnel_keys,
};

/// Lost managers are replaced by spare ones, while the policy is on.
const AUTOPILOT: LeaderTask =
    LeaderTask { name: "autopilot", min_interval: AUTOPILOT_INTERVAL, warns: true, decide: replace_managers };

/// A swarm that was founded by a release without networks gets its ingress network once all managers know networks. Newer ones have
/// it from the beginning.
const INGRESS: LeaderTask =
    LeaderTask { name: "ingress network", min_interval: DEFAULT_MIN_INTERVAL, warns: false, decide: create_ingress };

/// What containers that are no tasks had on a node is given back when the node is removed.
const ATTACHMENTS: LeaderTask = LeaderTask {
    name: "network attachments",
    min_interval: DEFAULT_MIN_INTERVAL,
    warns: false,
    decide: release_attachments,
};

fn certificate_action(progress: RolloutProgress, log_every: Duration, now: Timestamp) -> TaskAction {
    match progress {
        RolloutProgress::Idle => TaskAction::Idle(IDLE_INTERVAL),
        RolloutProgress::Waiting(message) => TaskAction::Wait { message, log_every },
        RolloutProgress::Complete(cluster, done) => TaskAction::update(*cluster, now, done, None),
    }
}

fn rotate_gossip_keys(state: &Snapshot, inputs: &TaskInputs<'_>, now: Timestamp) -> TaskAction {
    let keys_of = |id: &NodeId| {
        dispatcher::gossips(state, id).then(|| inputs.gossip.get(id).map(reported_keys).unwrap_or_default())
    };
    let step = gossip_keys::next_step(state, keys_of, now);
    rotate(state, inputs, now, "rotating the gossip key", step, gossip_keys::apply_step)
}

fn rotate_tunnel_keys(state: &Snapshot, inputs: &TaskInputs<'_>, now: Timestamp) -> TaskAction {
    let reported_keys = |id: &NodeId| inputs.gossip.get(id).map(crate::tunnel_keys::reported_keys).unwrap_or_default();
    let step = tunnel_keys::next_step(state, reported_keys, now);
    rotate(state, inputs, now, "rotating the key of encrypted networks", step, tunnel_keys::apply_step)
}

fn rotate(
    state: &Snapshot,
    inputs: &TaskInputs<'_>,
    now: Timestamp,
    what: &'static str,
    step: Option<RotationStep>,
    after: fn(&Cluster, RotationStep, [u8; 32], Timestamp) -> Cluster,
) -> TaskAction {
    let Some((step, cluster)) = step.zip(state.cluster()) else { return TaskAction::Idle(KEYS_INTERVAL) };
    let mut key = [0; 32];
    inputs.rand.fill(&mut key);
    TaskAction::update(after(cluster, step, key, now), now, what, Some(format!("{step:?}")))
}

fn replace_managers(state: &Snapshot, inputs: &TaskInputs<'_>, now: Timestamp) -> TaskAction {
    let is_on = state.cluster().is_some_and(|c| c.spec.policy.autopilot.on);
    let step = is_on.then(|| autopilot::advise(state, &inputs.managers, now).step).flatten();
    match step.and_then(|step| Some((autopilot::transaction(state, &step, now)?, step))) {
        Some((change, step)) => {
            TaskAction::Propose { change, done: "autopilot changes who is a manager", step: Some(format!("{step:?}")) }
        }
        None => TaskAction::Idle(AUTOPILOT_INTERVAL),
    }
}

fn create_ingress(state: &Snapshot, inputs: &TaskInputs<'_>, now: Timestamp) -> TaskAction {
    let id = network::needs_initial_ingress(state).then(|| inputs.rand.id25().parse().expect("id25 makes ids"));
    match id.and_then(|id| network::create_ingress_after_upgrade(state, id, now)) {
        Some(change) => TaskAction::Propose { change, done: "made the ingress network", step: None },
        None => TaskAction::Idle(INGRESS_INTERVAL),
    }
}

fn release_attachments(state: &Snapshot, _: &TaskInputs<'_>, now: Timestamp) -> TaskAction {
    match attachment::prune(state, now) {
        Some(change) => {
            TaskAction::Propose { change, done: "gave back addresses of a node that was removed", step: None }
        }
        None => TaskAction::Idle(ATTACHMENTS_INTERVAL),
    }
}
