//! The leader's duties. What is to be done a part decides, and [`crate::duty`] does it.

use crate::duty::{Duty, Facts, Next, PACE};
use crate::gossip_keys::held;
use control::change::{attachment, network};
use control::key_ring::Step;
use control::{autopilot, gossip_keys, tunnel_keys};
use identity::{Progress, marks, root_change};
use model::{Cluster, NodeId, Timestamp};
use seams::RandExt as _;
use std::time::Duration;
use store::Snapshot;

/// All of them.
pub(crate) const DUTIES: &[Duty] =
    &[ROOT, MARKS, GOSSIP_KEYS, TUNNEL_KEYS, AUTOPILOT, INGRESS, ATTACHMENTS, AUTHENTICATORS];

/// How often the log names the nodes that a change of the root waits for.
const ROOT_WORDS: Duration = Duration::from_secs(10);
/// And those whose certificates have no mark. One that is down may be for weeks.
const MARKS_WORDS: Duration = Duration::from_secs(600);
/// With no change of certificates under way. What begins changes the state, and wakes the duty.
const IDLE: Duration = Duration::from_secs(10);
/// Between two looks at keys that nodes share, where nothing wakes earlier.
const KEYS_LOOK: Duration = Duration::from_secs(5);
/// Between two looks at the managers. It is about those that are lost for minutes: nothing has to wake it.
const AUTOPILOT_LOOK: Duration = Duration::from_secs(2);
/// Between two looks at the ingress network. A manager that was upgraded says so in a change, which wakes the duty.
const INGRESS_LOOK: Duration = Duration::from_secs(30);

/// Between two looks for attachments of removed nodes. The removal wakes the duty.
const ATTACHMENTS_LOOK: Duration = Duration::from_secs(60);

/// Services that `forwardauth` middlewares name join the ingress network.
const AUTHENTICATORS: Duty = Duty {
    name: "forwardauth services",
    pace: PACE,
    warns: false,
    next: |state, _, now| match control::authenticators::connect(state, now) {
        Some(change) => Next::Propose { change, done: "updated a forwardauth service", step: None },
        None => Next::Look(IDLE),
    },
};

/// A change of the root is brought to its end.
const ROOT: Duty = Duty {
    name: "root certificate",
    pace: PACE,
    warns: false,
    next: |state, facts, now| certificates(root_change::progress(state, facts.rand), ROOT_WORDS, now),
};

/// That marks are needed is written when they are.
const MARKS: Duty = Duty {
    name: "marks of certificates",
    pace: PACE,
    warns: false,
    next: |state, _, now| certificates(marks::progress(state), MARKS_WORDS, now),
};

/// Gossip keys are replaced.
const GOSSIP_KEYS: Duty = Duty { name: "gossip keys", pace: PACE, warns: false, next: rotate_gossip_keys };

/// The keys of encrypted networks are replaced.
const TUNNEL_KEYS: Duty =
    Duty { name: "keys of encrypted networks", pace: PACE, warns: false, next: rotate_tunnel_keys };

/// Lost managers are replaced by spare ones, while the policy is on.
const AUTOPILOT: Duty = Duty { name: "autopilot", pace: AUTOPILOT_LOOK, warns: true, next: replace_managers };

/// A swarm that was founded by a release without networks gets its ingress network once all managers know networks. Newer ones have
/// it from the beginning.
const INGRESS: Duty = Duty { name: "ingress network", pace: PACE, warns: false, next: make_ingress };

/// What containers that are no tasks had on a node is given back when the node is removed.
const ATTACHMENTS: Duty = Duty { name: "network attachments", pace: PACE, warns: false, next: forget_attachments };

fn certificates(progress: Progress, say_every: Duration, now: Timestamp) -> Next {
    match progress {
        Progress::Idle => Next::Look(IDLE),
        Progress::Waits(words) => Next::Wait { words, say_every },
        Progress::Over(cluster, done) => Next::update(*cluster, now, done, None),
    }
}

fn rotate_gossip_keys(state: &Snapshot, facts: &Facts<'_>, now: Timestamp) -> Next {
    let said = |id: &NodeId| dispatcher::gossips(state, id).then(|| facts.gossip.get(id).map(held).unwrap_or_default());
    let step = gossip_keys::next_step(state, said, now);
    rotate(state, facts, now, "rotating the gossip key", step, gossip_keys::after)
}

fn rotate_tunnel_keys(state: &Snapshot, facts: &Facts<'_>, now: Timestamp) -> Next {
    let said = |id: &NodeId| facts.gossip.get(id).map(crate::tunnel_keys::held).unwrap_or_default();
    let step = tunnel_keys::next_step(state, said, now);
    rotate(state, facts, now, "rotating the key of encrypted networks", step, tunnel_keys::after)
}

fn rotate(
    state: &Snapshot,
    facts: &Facts<'_>,
    now: Timestamp,
    what: &'static str,
    step: Option<Step>,
    after: fn(&Cluster, Step, [u8; 32], Timestamp) -> Cluster,
) -> Next {
    let Some((step, cluster)) = step.zip(state.cluster()) else { return Next::Look(KEYS_LOOK) };
    let mut key = [0; 32];
    facts.rand.fill(&mut key);
    Next::update(after(cluster, step, key, now), now, what, Some(format!("{step:?}")))
}

fn replace_managers(state: &Snapshot, facts: &Facts<'_>, now: Timestamp) -> Next {
    let is_on = state.cluster().is_some_and(|c| c.spec.policy.autopilot.on);
    let step = is_on.then(|| autopilot::advise(state, &facts.managers, now).step).flatten();
    match step.and_then(|step| Some((autopilot::transaction(state, &step, now)?, step))) {
        Some((change, step)) => {
            Next::Propose { change, done: "autopilot changes who is a manager", step: Some(format!("{step:?}")) }
        }
        None => Next::Look(AUTOPILOT_LOOK),
    }
}

fn make_ingress(state: &Snapshot, facts: &Facts<'_>, now: Timestamp) -> Next {
    let id = network::lacks_first_ingress(state).then(|| facts.rand.id25().parse().expect("id25 makes ids"));
    match id.and_then(|id| network::first_in_old_swarm(state, id, now)) {
        Some(change) => Next::Propose { change, done: "made the ingress network", step: None },
        None => Next::Look(INGRESS_LOOK),
    }
}

fn forget_attachments(state: &Snapshot, _: &Facts<'_>, now: Timestamp) -> Next {
    match attachment::forget(state, now) {
        Some(change) => Next::Propose { change, done: "gave back addresses of a node that was removed", step: None },
        None => Next::Look(ATTACHMENTS_LOOK),
    }
}
