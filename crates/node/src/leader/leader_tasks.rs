//! The leader tasks: background jobs that only the leader runs, such as key and CA rotation. Each task calls the
//! `control` or `identity` crate to decide its next action. [`crate::leader::task_runner`] carries out that action.

use crate::keys::gossip_keys::reported_keys;
use crate::leader::task_runner::{DEFAULT_MIN_INTERVAL, LeaderTask, TaskAction, TaskInputs};
use control::autopilot::AutopilotAction;
use control::change::{attachment, network};
use control::key_ring::RotationStep;
use control::{autopilot, gossip_keys, tunnel_keys};
use identity::{RolloutProgress, attestation, root_rotation};
use model::{Cluster, NodeId, Timestamp};
use seams::RandExt as _;
use std::time::Duration;
use store::Snapshot;

/// All leader tasks.
pub(crate) const LEADER_TASKS: &[LeaderTask] = &[
    CA_ROTATION,
    ATTESTATIONS,
    GOSSIP_KEYS,
    TUNNEL_KEYS,
    ENCRYPTION,
    AUTOPILOT,
    INGRESS,
    ATTACHMENTS,
    AUTHENTICATORS,
    CANARIES,
];

/// How often to log the nodes that a CA rotation is waiting for.
const CA_ROTATION_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How often to log the nodes whose certificates lack an attestation. Such a node may be down for weeks.
const ATTESTATION_LOG_INTERVAL: Duration = Duration::from_secs(600);
/// The poll interval of an idle task. New work always comes from a change to the swarm's state, and such a change wakes
/// the task earlier.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);
/// The poll interval of the tasks that rotate the gossip keys and the keys of encrypted networks.
const KEYS_INTERVAL: Duration = Duration::from_secs(5);
/// The poll interval of the autopilot. Polling is fast enough, because the autopilot acts only on managers that have
/// been down for minutes.
const AUTOPILOT_INTERVAL: Duration = Duration::from_secs(2);
/// The poll interval of the task that creates the ingress network in a swarm of the first release.
const INGRESS_INTERVAL: Duration = Duration::from_secs(30);

/// The poll interval of the task that releases the network attachments of removed nodes. Removing a node wakes the task
/// earlier.
const ATTACHMENTS_INTERVAL: Duration = Duration::from_secs(60);

/// The interval between two analyses of canaries.
const CANARY_INTERVAL: Duration = Duration::from_secs(1);

/// Promotes or rolls back the canaries of services with automatic promotion.
const CANARIES: LeaderTask = LeaderTask {
    name: "canary analysis",
    min_interval: CANARY_INTERVAL,
    warns: false,
    decide: |state, inputs, now| {
        if state.services().all(|service| service.active_canary().is_none()) {
            return TaskAction::Idle(IDLE_INTERVAL);
        }
        // Raft runs on this thread too, so do not block on the lock of the load statistics.
        match inputs.load.try_read(|load| control::promotion::next_decision(state, load, now)).flatten() {
            Some((change, step)) => TaskAction::Propose { change, done: "ended a canary analysis", step: Some(step) },
            None => TaskAction::Idle(CANARY_INTERVAL),
        }
    },
};

/// Attaches services to the ingress network when a `forwardauth` middleware refers to them.
const AUTHENTICATORS: LeaderTask = LeaderTask {
    name: "forwardauth services",
    min_interval: DEFAULT_MIN_INTERVAL,
    warns: false,
    decide: |state, _, now| match control::authenticators::connect(state, now) {
        Some(change) => TaskAction::Propose { change, done: "updated a forwardauth service", step: None },
        None => TaskAction::Idle(IDLE_INTERVAL),
    },
};

/// Completes a CA rotation.
const CA_ROTATION: LeaderTask = LeaderTask {
    name: "root certificate",
    min_interval: DEFAULT_MIN_INTERVAL,
    warns: false,
    decide: |state, inputs, now| {
        certificate_action(root_rotation::progress(state, inputs.rand), CA_ROTATION_LOG_INTERVAL, now)
    },
};

/// Makes certificate attestations mandatory once every node has one. An attestation proves that the swarm's managers
/// approved the certificate.
const ATTESTATIONS: LeaderTask = LeaderTask {
    name: "certificate attestations",
    min_interval: DEFAULT_MIN_INTERVAL,
    warns: false,
    decide: |state, _, now| certificate_action(attestation::progress(state), ATTESTATION_LOG_INTERVAL, now),
};

/// Rotates the gossip keys.
const GOSSIP_KEYS: LeaderTask =
    LeaderTask { name: "gossip keys", min_interval: DEFAULT_MIN_INTERVAL, warns: false, decide: rotate_gossip_keys };

/// Rotates the keys of encrypted networks.
const TUNNEL_KEYS: LeaderTask = LeaderTask {
    name: "keys of encrypted networks",
    min_interval: DEFAULT_MIN_INTERVAL,
    warns: false,
    decide: rotate_tunnel_keys,
};

/// Moves the swarm through the stages of the policy `encryption=all`.
const ENCRYPTION: LeaderTask = LeaderTask {
    name: "encryption policy",
    min_interval: DEFAULT_MIN_INTERVAL,
    warns: false,
    decide: |state, _, now| match control::encryption::next_step(state, now) {
        Some(cluster) => {
            let stage = cluster.encryption.as_str().to_owned();
            TaskAction::update(cluster, now, "switching the encryption of traffic between nodes", Some(stage))
        }
        None => TaskAction::Idle(IDLE_INTERVAL),
    },
};

/// Replaces lost managers with spare nodes while the autopilot is enabled.
const AUTOPILOT: LeaderTask =
    LeaderTask { name: "autopilot", min_interval: AUTOPILOT_INTERVAL, warns: true, decide: replace_managers };

/// Adds the ingress network to a swarm that was created before Swarmlite supported networks. Waits until all managers
/// support networks. Newer swarms get the ingress network when they are created.
const INGRESS: LeaderTask =
    LeaderTask { name: "ingress network", min_interval: DEFAULT_MIN_INTERVAL, warns: false, decide: create_ingress };

/// Releases the addresses of standalone containers on removed nodes.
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
    let reported_keys =
        |id: &NodeId| inputs.gossip.get(id).map(crate::keys::tunnel_keys::reported_keys).unwrap_or_default();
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
        Some((change, step)) => TaskAction::Propose {
            change,
            done: "autopilot is changing the set of managers",
            step: Some(describe_autopilot_step(state, &step)),
        },
        None => TaskAction::Idle(AUTOPILOT_INTERVAL),
    }
}

/// Describes an autopilot step for the log.
fn describe_autopilot_step(state: &Snapshot, step: &AutopilotAction) -> String {
    let name = |id: &NodeId| match state.node(id).and_then(|node| node.description.as_ref()) {
        Some(description) => format!("{} ({id})", description.hostname),
        None => id.to_string(),
    };
    match step {
        AutopilotAction::Promote { spare, lost } => format!("promote {} to replace {}", name(spare), name(lost)),
        AutopilotAction::Demote { lost, spare } => format!("demote {}, replaced by {}", name(lost), name(spare)),
        AutopilotAction::Revert { spare } => format!("demote the replacement {}", name(spare)),
        AutopilotAction::Finish { spare } => format!("stop tracking {} as a replacement", name(spare)),
    }
}

fn create_ingress(state: &Snapshot, inputs: &TaskInputs<'_>, now: Timestamp) -> TaskAction {
    let id =
        network::needs_initial_ingress(state).then(|| inputs.rand.id25().parse().expect("id25 returns a valid ID"));
    match id.and_then(|id| network::create_ingress_after_upgrade(state, id, now)) {
        Some(change) => TaskAction::Propose { change, done: "created the ingress network", step: None },
        None => TaskAction::Idle(INGRESS_INTERVAL),
    }
}

fn release_attachments(state: &Snapshot, _: &TaskInputs<'_>, now: Timestamp) -> TaskAction {
    match attachment::prune(state, now) {
        Some(change) => TaskAction::Propose {
            change,
            done: "released the IP addresses of standalone containers on a removed node",
            step: None,
        },
        None => TaskAction::Idle(ATTACHMENTS_INTERVAL),
    }
}
