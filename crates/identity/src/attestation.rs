//! Decides when attestations become mandatory. An attestation is a message authentication code (MAC) in a node
//! certificate. It proves that a manager approved the certificate (docs/internals/adr/0009).
//!
//! Managers start adding attestations when the first external CA is configured, and nodes then renew their unattested
//! certificates. Once every node reports an attested certificate, unattested ones are rejected, regardless of their
//! signer. The rollout waits for nodes that are down, so a node that will not return must be removed.

use crate::progress::RolloutProgress;
use model::{Cluster, Node, NodeState};
use rpc::Channels;
use std::sync::Arc;
use store::{Event, Object, Snapshot, StoreClient};

/// The maximum number of nodes listed in a message.
const LISTED_NODES_MAX: usize = 5;

/// Returns the progress of making attestations mandatory.
pub fn progress(state: &Snapshot) -> RolloutProgress {
    if let Some(cluster) = with_attestation_required(state) {
        let done = "every node has an attested certificate (one with proof that a manager approved it); node \
                    certificates without that proof are now rejected";
        return RolloutProgress::Complete(Box::new(cluster), done);
    }
    describe_pending_nodes(state).map_or(RolloutProgress::Idle, |nodes| {
        RolloutProgress::Waiting(format!(
            "external CA setup is in progress: node certificates without proof of a manager's approval (attestation) \
             are still accepted; waiting for automatic certificate renewal on {nodes}"
        ))
    })
}

/// Returns a copy of the cluster that makes attestations mandatory. Returns `None` if they are unused or already
/// mandatory, or if a node still lacks an attested certificate.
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

/// Describes the nodes that still lack an attestation, or returns `None` if there are none.
fn describe_pending_nodes(state: &Snapshot) -> Option<String> {
    state.cluster()?.security.attestation.as_ref().filter(|attestation_key| !attestation_key.required)?;
    let waiting: Vec<&Arc<Node>> = state.nodes().filter(|node| !reports_attestation(node)).collect();
    let name = |node: &&Arc<Node>| {
        let hostname = node.description.as_ref().map_or("", |d| d.hostname.as_str());
        let down = if node.status.state == NodeState::Ready { "" } else { ", not ready: bring it back or remove it" };
        format!("{hostname} ({}{down})", node.id)
    };
    let named: Vec<String> = waiting.iter().take(LISTED_NODES_MAX).map(name).collect();
    let more = if waiting.len() > LISTED_NODES_MAX { "; …" } else { "" };
    (!waiting.is_empty()).then(|| format!("{} of the nodes: {}{more}", waiting.len(), named.join("; ")))
}

/// Keeps the attestation key in `channels` up to date. Outgoing connections use the key to verify the certificates of
/// other managers.
pub async fn sync_attestation_key(client: Arc<dyn StoreClient>, channels: Channels) {
    let mut changes = client.changes().of_cluster_and_nodes();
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
                    // This node is no longer a manager, so it must not keep the key.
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
        assert!(!required(&state(None, &[Some(true)])), "there is no external CA");
        for (nodes, expected) in [
            (vec![Some(true), Some(true)], true),
            (vec![Some(true), Some(false)], false),
            (vec![Some(true), None], false),
        ] {
            let state = state(Some(key()), &nodes);
            assert_eq!(required(&state), expected, "{nodes:?}");
            assert_eq!(describe_pending_nodes(&state).is_none(), expected, "{nodes:?}");
        }
        let message = describe_pending_nodes(&state(Some(key()), &[Some(true), None, Some(false)]))
            .expect("two nodes are pending");
        assert!(message.starts_with("2 of the nodes:  (0000000000000000000000001, not ready"), "{message}");
        assert_eq!(describe_pending_nodes(&state(None, &[None])), None, "there is no external CA");
        let enforced = model::AttestationKey { required: true, ..key() };
        assert!(
            with_attestation_required(&state(Some(enforced), &[Some(false)])).is_none(),
            "attestations are already required"
        );
    }
}
