//! From when on a certificate needs the managers' mark (docs/internals/adr/0009).
//!
//! Marks begin with the first authority elsewhere. Nodes whose certificates have none renew them; when every node has said that
//! its certificate has one, those without are worth nothing any more, whoever signed them. A node that is away is waited for; one
//! that will not come back has to be removed.

use crate::progress::RolloutProgress;
use model::{Cluster, Node, NodeState};
use rpc::Channels;
use std::sync::Arc;
use store::{Event, Object, Snapshot, StoreClient};

/// Nodes named in one word.
const LISTED_NODES_MAX: usize = 5;

/// How far the swarm is from needing marks.
pub fn progress(state: &Snapshot) -> RolloutProgress {
    if let Some(cluster) = with_attestation_required(state) {
        let done = "every node's certificate is marked; those without a mark open nothing any more";
        return RolloutProgress::Complete(Box::new(cluster), done);
    }
    describe_pending_nodes(state).map_or(RolloutProgress::Idle, |nodes| {
        RolloutProgress::Waiting(format!("certificates without a mark still open doors: they are needed by {nodes}"))
    })
}

/// The cluster in which marks are needed, when the time has come for it.
fn with_attestation_required(state: &Snapshot) -> Option<Cluster> {
    let cluster = state.cluster()?;
    let attestation_key = cluster.security.attestation.as_ref()?;
    if attestation_key.required || !state.nodes().all(|node| reports_attestation(node)) {
        return None;
    }
    let mut cluster = Cluster::clone(cluster);
    cluster.security.attestation = Some(model::AttestationKey { required: true, ..attestation_key.clone() });
    Some(cluster)
}

fn reports_attestation(node: &Node) -> bool {
    node.description.as_ref().and_then(|d| d.tls.as_ref()).is_some_and(|tls| tls.attested)
}

/// Which nodes are waited for, for people; `None` when none is.
fn describe_pending_nodes(state: &Snapshot) -> Option<String> {
    state.cluster()?.security.attestation.as_ref().filter(|attestation_key| !attestation_key.required)?;
    let waiting: Vec<&Arc<Node>> = state.nodes().filter(|node| !reports_attestation(node)).collect();
    let name = |node: &&Arc<Node>| {
        let hostname = node.description.as_ref().map_or("", |d| d.hostname.as_str());
        let down = if node.status.state == NodeState::Ready { "" } else { ", not there: bring it back or remove it" };
        format!("{hostname} ({}{down})", node.id)
    };
    let named: Vec<String> = waiting.iter().take(LISTED_NODES_MAX).map(name).collect();
    let more = if waiting.len() > LISTED_NODES_MAX { "; …" } else { "" };
    (!waiting.is_empty()).then(|| format!("{} of the nodes: {}{more}", waiting.len(), named.join("; ")))
}

/// Tells this manager's channels the key of the marks: who it calls must have been granted a certificate, too.
pub async fn sync_attestation_key(client: Arc<dyn StoreClient>, channels: Channels) {
    let mut changes = client.changes();
    loop {
        channels.set_attestation_key(client.local().cluster().and_then(|c| c.security.attestation.clone()));
        loop {
            match changes.next().await {
                Event::Commit(commit) => {
                    if commit.deltas.iter().any(|delta| matches!(delta.after, Some(Object::Cluster(_)))) {
                        break;
                    }
                }
                Event::Resync => break,
                Event::Closed => {
                    // A manager no more: the key is none of this node's business.
                    channels.set_attestation_key(None);
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{NodeDescription, NodeStatus, NodeTls, Timestamp, testing};
    use seams::real::OsRand;
    use store::{Store, Transaction};

    fn state(attestation_key: Option<model::AttestationKey>, nodes: &[Option<bool>]) -> Snapshot {
        let store = Store::new();
        let mut tx = Transaction::new(Timestamp(1));
        let mut cluster = crate::testing::cluster();
        cluster.security.attestation = attestation_key;
        tx.create(cluster);
        for (n, attested) in nodes.iter().enumerate() {
            let tls = attested.map(|attested| NodeTls { attested, ..NodeTls::default() });
            tx.create(Node {
                id: testing::id(n as u64),
                description: Some(NodeDescription { tls, ..NodeDescription::default() }),
                status: NodeStatus::default(),
                ..testing::node("h1")
            });
        }
        store.apply(1, &tx).unwrap();
        store.snapshot()
    }

    // Promise: ca-marks
    #[test]
    fn attestation_is_required_once_all_nodes_have_one() {
        let key = || ca::generate_attestation_key(&OsRand);
        let required = |s: &Snapshot| {
            with_attestation_required(s).and_then(|c| c.security.attestation).is_some_and(|g| g.required)
        };
        assert!(!required(&state(None, &[Some(true)])), "nobody signs elsewhere");
        for (nodes, expected) in [
            (vec![Some(true), Some(true)], true),
            (vec![Some(true), Some(false)], false),
            (vec![Some(true), None], false),
        ] {
            let state = state(Some(key()), &nodes);
            assert_eq!(required(&state), expected, "{nodes:?}");
            assert_eq!(describe_pending_nodes(&state).is_none(), expected, "{nodes:?}");
        }
        let message =
            describe_pending_nodes(&state(Some(key()), &[Some(true), None, Some(false)])).expect("two are waited for");
        assert!(message.starts_with("2 of the nodes:  (0000000000000000000000001, not there"), "{message}");
        assert_eq!(describe_pending_nodes(&state(None, &[None])), None, "nobody signs elsewhere");
        let enforced = model::AttestationKey { required: true, ..key() };
        assert!(with_attestation_required(&state(Some(enforced), &[Some(false)])).is_none(), "once is enough");
    }
}
