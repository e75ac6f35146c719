//! Tracks one agent's assignments and computes the changes to send it. This module does no I/O.
//!
//! An agent runs the tasks of one node. Its assignments are those tasks and their payloads (the contents of secrets
//! and configs). An agent's [`Position`] is the Raft term and log index at which its assignments were last updated.

use crate::encoder::{Encoder, encode};
use crate::needs::{self, Assignment, AssignmentId, NodeAssignments, needs_resend, required_assignments};
use crate::networks::{NetworkDelta, NetworkMembership, NetworkVersion};
use crate::notifier::Removals;
use crate::{ASSIGNMENT_BYTES, DispatcherBugs, MAX_PAYLOAD_IDS};
use model::{EncryptionStage, NetworkId, NodeId, Timestamp};
use rpc::proto::dispatcher::assignments_message::Kind;
use rpc::proto::dispatcher::{AssignmentsMessage, AssignmentsRequest, NetworkChange, Position};
use std::collections::{BTreeMap, BTreeSet};
use store::{ObjectId, Snapshot};

/// The assignments of one agent.
#[derive(Debug)]
pub(crate) struct Assignments {
    node: NodeId,
    /// The assignments that the agent already has. `None` if it must be sent all of them.
    agent_state: Option<AgentState>,
    /// The version of each network's state that the agent has; `None` if the agent did not request network state.
    networks: Option<BTreeMap<NetworkId, NetworkVersion>>,
    /// The encryption stage that was last sent on this stream, and the time at which the swarm entered it.
    encryption: (EncryptionStage, Timestamp),
    injected_bugs: DispatcherBugs,
}

/// An agent's assignments at a position (a Raft term and a log index).
#[derive(Debug)]
enum AgentState {
    /// The position and payload IDs that the agent reported when it reconnected. The agent does not list its tasks. The
    /// position is enough, because the agent has received every task change up to it.
    Reported(Position, BTreeSet<AssignmentId>),
    /// The position and assignments that were last sent on this stream.
    Sent(Position, NodeAssignments),
}

/// Changes that are waiting to be sent.
#[derive(Debug)]
pub(crate) struct Batch {
    /// The agent's position before these changes, or `None` if the batch replaces all of the agent's assignments.
    follows: Option<Position>,
    position: Position,
    put: Vec<Assignment>,
    remove: Vec<AssignmentId>,
    /// The agent's assignments after this batch.
    needs: NodeAssignments,
    networks: Vec<NetworkDelta>,
    leave: Vec<NetworkId>,
    /// The log index up to which `networks` is complete.
    index: u64,
    data_path_port: u32,
    /// The encryption stage, and the time at which the swarm entered it.
    encryption: (EncryptionStage, Timestamp),
    /// The log index at which `encryption` was read.
    encryption_index: u64,
}

/// Splits a batch into messages.
struct MessageBuilder {
    done: Vec<AssignmentsMessage>,
    last: AssignmentsMessage,
    /// The size of the assignments in `last`.
    bytes: usize,
    /// The template for each new message.
    template: AssignmentsMessage,
}

fn stage(snapshot: &Snapshot) -> (EncryptionStage, Timestamp) {
    snapshot.cluster().map(|cluster| (cluster.encryption, cluster.encryption_since)).unwrap_or_default()
}

// === impl Assignments ===

impl Assignments {
    /// Starts tracking an agent. `have` is its position, and `request` lists the payloads and networks that it has.
    /// Invalid IDs are ignored.
    pub(crate) fn new(
        node: NodeId,
        have: Option<Position>,
        request: &AssignmentsRequest,
        injected_bugs: DispatcherBugs,
    ) -> Assignments {
        let data = request.granted.iter().take(MAX_PAYLOAD_IDS).filter_map(|id| model::persisted::decode(id).ok());
        let networks = request.networks.as_ref().map(|networks| {
            let known = networks.known.iter().take(MAX_PAYLOAD_IDS).filter_map(|network| {
                let known =
                    NetworkVersion { index: network.index, digest: network.digest, is_from_this_manager: false };
                Some((network.network_id.parse().ok()?, known))
            });
            known.collect::<BTreeMap<_, _>>()
        });
        let request = have
            .map(|position| AgentState::Reported(position, data.map(AssignmentId::Payload).collect::<BTreeSet<_>>()));
        Assignments { node, agent_state: request, networks, encryption: Default::default(), injected_bugs }
    }

    /// Returns the log index of the agent's position. The agent needs the task removals after this index.
    pub(crate) fn since(&self) -> u64 {
        self.agent_state.as_ref().map_or(0, |agent_state| agent_state.position().index)
    }

    /// Returns whether the swarm has entered an encryption stage that this stream has not sent.
    pub(crate) fn lacks_stage(&self, snapshot: &Snapshot) -> bool {
        stage(snapshot) != self.encryption
    }

    /// Computes the changes that the agent lacks, or `None` if there is nothing to send. `snapshot` and `networks` must
    /// be at least as new as `position`. `removals` lists the tasks that were removed from the node after
    /// [`Assignments::since`].
    pub(crate) fn diff(
        &mut self,
        snapshot: &Snapshot,
        removals: Removals,
        networks: &NetworkMembership,
        mut position: Position,
    ) -> Option<Batch> {
        // A stage must arrive together with its keys. The notifier wakes this stream again when it has built them.
        if networks.encryption() != control::encryption::stage(snapshot) {
            return None;
        }
        let mut encryption = stage(snapshot);
        if self.injected_bugs.skip_encryption_stages.is_on() && encryption.0 != EncryptionStage::Off {
            encryption.0 = EncryptionStage::Required;
        }
        let (index, encryption_index) = (position.index, snapshot.index());
        let (networks, leave) = self.network_deltas(snapshot, networks, index);
        let data_path_port = snapshot.cluster().map_or(0, |c| c.data_path_port.into());
        let mut needs = required_assignments(snapshot, &self.node);
        if self.injected_bugs.grant_everything.is_on() {
            needs.extend(snapshot.payloads().cloned().map(Assignment::Payload).map(|a| (a.id(), a)));
        }
        let follows = self.agent_state.as_ref().map(AgentState::position);
        if let Some(base) = follows {
            let newest = if base.index > position.index { base } else { position };
            position = Position { term: position.term.max(base.term), ..newest };
        }
        let (follows, put, remove) = match (&self.agent_state, removals) {
            (Some(agent_state), Removals::Known(removed)) => {
                let put: Vec<Assignment> = needs.values().filter(|a| agent_state.lacks(a)).cloned().collect();
                // Agents do not list their tasks, so removed tasks are known only from `removals`.
                let tasks = removed.into_iter().map(AssignmentId::Task);
                let others = agent_state.ids().into_iter().filter(|id| !matches!(id, AssignmentId::Task(_))).cloned();
                let remove: Vec<AssignmentId> = tasks.chain(others).filter(|id| !needs.contains_key(id)).collect();
                let is_empty = put.is_empty() && remove.is_empty() && networks.is_empty() && leave.is_empty();
                // A resuming agent always gets a message, even an empty one, to confirm its position.
                if is_empty && encryption == self.encryption && matches!(agent_state, AgentState::Sent(..)) {
                    return None;
                }
                (follows, put, remove)
            }
            _ => (None, needs.values().cloned().collect(), Vec::new()),
        };
        Some(Batch {
            follows,
            position,
            put,
            remove,
            needs,
            networks,
            leave,
            index,
            data_path_port,
            encryption,
            encryption_index,
        })
    }

    /// Returns the changes to the networks that the node needs, and the networks that it no longer needs.
    fn network_deltas(
        &mut self,
        snapshot: &Snapshot,
        networks: &NetworkMembership,
        index: u64,
    ) -> (Vec<NetworkDelta>, Vec<NetworkId>) {
        let Some(known) = &mut self.networks else { return (Vec::new(), Vec::new()) };
        let needed = needs::required_networks(snapshot, &self.node, networks.on_all_nodes());
        let delta = needed.iter().filter_map(|id| networks.delta_for(id, known.get_mut(id), index)).collect();
        (delta, known.keys().filter(|id| !needed.contains(*id)).cloned().collect())
    }

    /// Encodes a batch as messages, and records it as sent.
    pub(crate) fn send(&mut self, batch: Batch, encoder: &Encoder) -> Vec<AssignmentsMessage> {
        let messages = batch.messages(encoder);
        self.encryption = batch.encryption;
        self.agent_state = Some(AgentState::Sent(batch.position, batch.needs));
        if let Some(known) = &mut self.networks {
            known.retain(|id, _| !batch.leave.contains(id));
            let version_of = |delta: NetworkDelta| {
                (delta.network, NetworkVersion { index: batch.index, digest: delta.digest, is_from_this_manager: true })
            };
            known.extend(batch.networks.into_iter().map(version_of));
        }
        messages
    }
}

// === impl AgentState ===

impl AgentState {
    fn position(&self) -> Position {
        match self {
            AgentState::Reported(position, _) | AgentState::Sent(position, _) => *position,
        }
    }

    fn ids(&self) -> Vec<&AssignmentId> {
        match self {
            AgentState::Reported(_, ids) => ids.iter().collect(),
            AgentState::Sent(_, sent) => sent.keys().collect(),
        }
    }

    /// Returns whether this assignment must be sent to the agent.
    fn lacks(&self, now: &Assignment) -> bool {
        match (self, now) {
            (AgentState::Reported(position, _), Assignment::Task(now)) => now.meta.version > position.index,
            (AgentState::Reported(_, ids), now) => !ids.contains(&now.id()),
            (AgentState::Sent(_, sent), now) => match (sent.get(&now.id()), now) {
                (None, _) => true,
                (Some(Assignment::Task(sent)), Assignment::Task(now)) => needs_resend(sent, now),
                (Some(_), _) => false,
            },
        }
    }
}

// === impl Batch ===

impl Batch {
    pub(crate) fn changes(&self) -> usize {
        let on_networks = self.networks.iter().map(|n| n.put.len() + n.removed.len()).sum::<usize>();
        self.put.len() + self.remove.len() + self.leave.len() + on_networks
    }

    /// Returns whether this batch replaces all of the agent's assignments. Such a batch is sent without delay.
    pub(crate) fn is_complete(&self) -> bool {
        self.follows.is_none()
    }

    /// Encodes the batch in this order: payloads, tasks, networks, removals. A large batch is split into several
    /// messages, which the agent applies only after it has received them all.
    fn messages(&self, encoder: &Encoder) -> Vec<AssignmentsMessage> {
        let kind = if self.is_complete() { Kind::Complete } else { Kind::Incremental };
        let mut builder = MessageBuilder::new(AssignmentsMessage {
            position: Some(self.position),
            kind: kind.into(),
            follows: self.follows,
            more: true,
            data_path_port: self.data_path_port,
            encryption_stage: self.encryption.0 as u32,
            encryption_index: self.encryption_index,
            ..AssignmentsMessage::default()
        });
        for assignment in &self.put {
            let item = encoder.encode(assignment);
            builder.reserve(item.len());
            match assignment {
                Assignment::Payload(_) => builder.last.grant.push(item),
                Assignment::Task(_) => builder.last.put.push(item),
            }
        }
        self.networks.iter().for_each(|delta| builder.add_network_delta(delta));
        let mut last = builder.last;
        for id in &self.remove {
            match id {
                AssignmentId::Payload(id) => last.revoke.push(encode(id)),
                AssignmentId::Task(id) => last.remove.push(id.to_string()),
            }
        }
        last.leave = self.leave.iter().map(ToString::to_string).collect();
        last.more = false;
        builder.done.push(last);
        builder.done
    }
}

// === impl MessageBuilder ===

impl MessageBuilder {
    fn new(template: AssignmentsMessage) -> MessageBuilder {
        MessageBuilder { done: Vec::new(), last: template.clone(), bytes: 0, template }
    }

    /// Reserves space for `bytes`, and returns whether that started a new message.
    fn reserve(&mut self, bytes: usize) -> bool {
        let is_full = self.bytes > 0 && self.bytes + bytes > ASSIGNMENT_BYTES;
        if is_full {
            self.done.push(std::mem::replace(&mut self.last, self.template.clone()));
            self.bytes = 0;
        }
        self.bytes += bytes;
        is_full
    }

    fn add_network_delta(&mut self, delta: &NetworkDelta) {
        let next =
            NetworkChange { network_id: delta.network.to_string(), digest: delta.digest, ..NetworkChange::default() };
        let removed: Vec<String> = delta.removed.iter().map(|id| id.as_str().to_owned()).collect();
        self.reserve(removed.iter().map(String::len).sum());
        let keys_removed = delta.removed.iter().any(|id| matches!(id, ObjectId::Cluster(_)));
        self.last.networks.push(NetworkChange { whole: delta.complete, gone: removed, keys_removed, ..next.clone() });
        for (id, item) in &delta.put {
            if self.reserve(item.len()) {
                self.last.networks.push(next.clone());
            }
            let change = self.last.networks.last_mut().expect("every message starts with a change for this network");
            let item = item.clone();
            match id {
                ObjectId::Network(_) => change.network = item,
                ObjectId::Cluster(_) => change.keys = item,
                ObjectId::Service(_) => change.services.push(item),
                ObjectId::Task(_) | ObjectId::NetworkAttachment(_) => change.endpoints.push(item),
                _ => change.nodes.push(item),
            }
        }
    }
}
