//! What one agent has, and what it must be sent to have what its node needs. No I/O.

use crate::encoder::{Encoder, encode};
use crate::hub::Removals;
use crate::needs::{self, Assignment, AssignmentId, Needs, is_news, needs};
use crate::networks::{Known, Networks, News};
use crate::{ASSIGNMENT_BYTES, Canary, GRANTED_MAX};
use model::{NetworkId, NodeId};
use rpc::proto::dispatcher::assignments_message::Kind;
use rpc::proto::dispatcher::{AssignmentsMessage, AssignmentsRequest, NetworkChange, Position};
use std::collections::{BTreeMap, BTreeSet};
use store::{ObjectId, Snapshot};

/// The assignments of one agent.
#[derive(Debug)]
pub(crate) struct Assignments {
    node: NodeId,
    /// `None` when it must be sent everything.
    has: Option<Has>,
    /// What it knows of networks; `None` when it is of a release that has none.
    networks: Option<BTreeMap<NetworkId, Known>>,
    canary: Canary,
}

/// What an agent has at a position.
#[derive(Debug)]
enum Has {
    /// As it says when it goes on from there: its tasks as they were then, and of everything else what it names.
    Said(Position, BTreeSet<AssignmentId>),
    /// As it was sent.
    Sent(Position, Needs),
}

/// Changes that wait to be sent.
#[derive(Debug)]
pub(crate) struct Batch {
    /// `None` when they are everything.
    follows: Option<Position>,
    position: Position,
    put: Vec<Assignment>,
    remove: Vec<AssignmentId>,
    /// What the agent has afterwards.
    needs: Needs,
    networks: Vec<News>,
    leave: Vec<NetworkId>,
    /// Up to which log index `networks` reflects everything.
    index: u64,
    data_path_port: u32,
}

/// The messages of a batch, as they are made.
struct Parts {
    done: Vec<AssignmentsMessage>,
    last: AssignmentsMessage,
    /// What `last` has of assignments.
    bytes: usize,
    /// What each message begins with.
    empty: AssignmentsMessage,
}

// === impl Assignments ===

impl Assignments {
    /// `has` is what the agent says it has, its tasks as of `have`; what is no id of anything is nothing that it has.
    pub(crate) fn new(node: NodeId, have: Option<Position>, has: &AssignmentsRequest, canary: Canary) -> Assignments {
        let data = has.granted.iter().take(GRANTED_MAX).filter_map(|id| model::persisted::decode(id).ok());
        let networks = has.networks.as_ref().map(|networks| {
            let known = networks.known.iter().take(GRANTED_MAX).filter_map(|network| {
                let known = Known { index: network.index, digest: network.digest, is_from_here: false };
                Some((network.network_id.parse().ok()?, known))
            });
            known.collect()
        });
        let has = have.map(|position| Has::Said(position, data.map(AssignmentId::Payload).collect()));
        Assignments { node, has, networks, canary }
    }

    /// The log index after which removals are needed.
    pub(crate) fn since(&self) -> u64 {
        self.has.as_ref().map_or(0, |has| has.position().index)
    }

    /// What the agent lacks. `snapshot` and `networks` are at least as new as `position`; `removals` are those after
    /// [`Assignments::since`]. `None` when there is nothing to send.
    pub(crate) fn diff(
        &mut self,
        snapshot: &Snapshot,
        removals: Removals,
        networks: &Networks,
        mut position: Position,
    ) -> Option<Batch> {
        let index = position.index;
        let (networks, leave) = self.news(snapshot, networks, index);
        let data_path_port = snapshot.cluster().map_or(0, |c| c.data_path_port.into());
        let mut needs = needs(snapshot, &self.node);
        if self.canary.grant_everything.is_on() {
            needs.extend(snapshot.payloads().cloned().map(Assignment::Payload).map(|a| (a.id(), a)));
        }
        let follows = self.has.as_ref().map(Has::position);
        if let Some(base) = follows {
            position.term = position.term.max(base.term);
            position.index = position.index.max(base.index);
        }
        let (follows, put, remove) = match (&self.has, removals) {
            (Some(has), Removals::Known(gone)) => {
                let put: Vec<Assignment> = needs.values().filter(|a| has.lacks(a)).cloned().collect();
                // Agents do not name their tasks: which of them left, the hub knows.
                let tasks = gone.into_iter().map(AssignmentId::Task);
                let others = has.ids().into_iter().filter(|id| !matches!(id, AssignmentId::Task(_))).cloned();
                let remove: Vec<AssignmentId> = tasks.chain(others).filter(|id| !needs.contains_key(id)).collect();
                let is_nothing = put.is_empty() && remove.is_empty() && networks.is_empty() && leave.is_empty();
                // Who goes on from a position is told that it may, even with nothing.
                if is_nothing && matches!(has, Has::Sent(..)) {
                    return None;
                }
                (follows, put, remove)
            }
            _ => (None, needs.values().cloned().collect(), Vec::new()),
        };
        Some(Batch { follows, position, put, remove, needs, networks, leave, index, data_path_port })
    }

    /// What the agent lacks of the networks that its node needs, and which it needs no more.
    fn news(&mut self, snapshot: &Snapshot, networks: &Networks, index: u64) -> (Vec<News>, Vec<NetworkId>) {
        let Some(known) = &mut self.networks else { return (Vec::new(), Vec::new()) };
        let needed = needs::networks(snapshot, &self.node, networks.everywhere());
        let news = needed.iter().filter_map(|id| networks.news(id, known.get_mut(id), index)).collect();
        (news, known.keys().filter(|id| !needed.contains(*id)).cloned().collect())
    }

    /// The messages of a batch; afterwards the agent is taken to have it.
    pub(crate) fn send(&mut self, batch: Batch, encoder: &Encoder) -> Vec<AssignmentsMessage> {
        let messages = batch.messages(encoder);
        self.has = Some(Has::Sent(batch.position, batch.needs));
        if let Some(known) = &mut self.networks {
            known.retain(|id, _| !batch.leave.contains(id));
            let told =
                |news: News| (news.network, Known { index: batch.index, digest: news.digest, is_from_here: true });
            known.extend(batch.networks.into_iter().map(told));
        }
        messages
    }
}

// === impl Has ===

impl Has {
    fn position(&self) -> Position {
        match self {
            Has::Said(position, _) | Has::Sent(position, _) => *position,
        }
    }

    fn ids(&self) -> Vec<&AssignmentId> {
        match self {
            Has::Said(_, ids) => ids.iter().collect(),
            Has::Sent(_, sent) => sent.keys().collect(),
        }
    }

    /// True when the agent must be sent what its node needs now.
    fn lacks(&self, now: &Assignment) -> bool {
        match (self, now) {
            (Has::Said(position, _), Assignment::Task(now)) => now.meta.version > position.index,
            (Has::Said(_, ids), now) => !ids.contains(&now.id()),
            (Has::Sent(_, sent), now) => match (sent.get(&now.id()), now) {
                (None, _) => true,
                (Some(Assignment::Task(sent)), Assignment::Task(now)) => is_news(sent, now),
                (Some(_), _) => false,
            },
        }
    }
}

// === impl Batch ===

impl Batch {
    pub(crate) fn changes(&self) -> usize {
        let on_networks = self.networks.iter().map(|n| n.put.len() + n.gone.len()).sum::<usize>();
        self.put.len() + self.remove.len() + self.leave.len() + on_networks
    }

    /// True when it must not wait: the agent has nothing yet.
    pub(crate) fn is_first(&self) -> bool {
        self.follows.is_none()
    }

    /// Several messages when one would be too large: data, tasks, networks, and in the last one what goes. An agent that is cut off
    /// in between has taken none of them.
    fn messages(&self, encoder: &Encoder) -> Vec<AssignmentsMessage> {
        let kind = if self.is_first() { Kind::Complete } else { Kind::Incremental };
        let mut parts = Parts::new(AssignmentsMessage {
            position: Some(self.position),
            kind: kind.into(),
            follows: self.follows,
            more: true,
            data_path_port: self.data_path_port,
            ..AssignmentsMessage::default()
        });
        for assignment in &self.put {
            let item = encoder.encode(assignment);
            parts.make_room(item.len());
            match assignment {
                Assignment::Payload(_) => parts.last.grant.push(item),
                Assignment::Task(_) => parts.last.put.push(item),
            }
        }
        self.networks.iter().for_each(|news| parts.tell(news));
        let mut last = parts.last;
        for id in &self.remove {
            match id {
                AssignmentId::Payload(id) => last.revoke.push(encode(id)),
                AssignmentId::Task(id) => last.remove.push(id.to_string()),
            }
        }
        last.leave = self.leave.iter().map(ToString::to_string).collect();
        last.more = false;
        parts.done.push(last);
        parts.done
    }
}

// === impl Parts ===

impl Parts {
    fn new(empty: AssignmentsMessage) -> Parts {
        Parts { done: Vec::new(), last: empty.clone(), bytes: 0, empty }
    }

    /// Makes room for so many bytes; true when that took a new message.
    fn make_room(&mut self, bytes: usize) -> bool {
        let is_full = self.bytes > 0 && self.bytes + bytes > ASSIGNMENT_BYTES;
        if is_full {
            self.done.push(std::mem::replace(&mut self.last, self.empty.clone()));
            self.bytes = 0;
        }
        self.bytes += bytes;
        is_full
    }

    fn tell(&mut self, news: &News) {
        let next =
            NetworkChange { network_id: news.network.to_string(), digest: news.digest, ..NetworkChange::default() };
        let gone: Vec<String> = news.gone.iter().map(|id| id.as_str().to_owned()).collect();
        self.make_room(gone.iter().map(String::len).sum());
        self.last.networks.push(NetworkChange { whole: news.whole, gone, ..next.clone() });
        for (id, item) in &news.put {
            if self.make_room(item.len()) {
                self.last.networks.push(next.clone());
            }
            let change = self.last.networks.last_mut().expect("each message that it takes begins with one");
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
