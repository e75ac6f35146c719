//! Whether all nodes run this release: the one fact that switches on behavior which the previous release lacks.
//!
//! The fact never goes down. A node cannot report an older format than before ([`model::Node::check_format`]), and a
//! new node cannot have an older one than the swarm ([`Snapshot::admit_format`]).

use crate::{Check, Snapshot, Transaction};
use model::persisted::FORMAT;
use model::{OutdatedRelease, UpgradeRequired};

impl Snapshot {
    /// Returns the oldest [format](model::Node::format) among all nodes, including those that are down. A restored
    /// state can have any format, until its nodes have returned or were removed.
    pub fn oldest_format(&self) -> u32 {
        self.nodes_by_format().next().map_or(FORMAT, |node| node.format())
    }

    /// Returns true if all nodes, including those that are down, read this release's format.
    pub fn is_upgraded(&self) -> bool {
        self.oldest_format() >= FORMAT
    }

    /// Checks [`Snapshot::is_upgraded`] for a request. `what` is the subject of the error, such as `releasing data`.
    ///
    /// # Errors
    /// Names a node that has not reported this release.
    pub fn require_upgrade(&self, what: &'static str) -> Result<(), UpgradeRequired> {
        let outdated = self.nodes_by_format().next().filter(|node| node.format() < FORMAT);
        outdated.map_or(Ok(()), |node| Err(UpgradeRequired { what, node: node.hostname_or_id().to_owned() }))
    }

    /// Checks that `tx` may add the node `name`, which reads `format`. If that is an older format, also makes `tx` fail
    /// if the upgrade completes before the commit.
    ///
    /// # Errors
    /// Fails if the swarm must refuse the node.
    pub fn admit_format(&self, name: &str, format: u32, tx: &mut Transaction) -> Result<(), OutdatedRelease> {
        OutdatedRelease::check(name, format, self.oldest_format())?;
        if let Some(oldest) = self.nodes_by_format().next().filter(|_| format < FORMAT) {
            tx.check(Check::Unchanged { id: (&oldest.id).into(), version: oldest.meta.version });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Conflict, Store};
    use model::persisted::PREVIOUS_FORMAT;
    use model::{Node, NodeState, NodeStatus, Timestamp, testing};

    fn node(name: &str, format: u32) -> Node {
        let mut node = testing::node(name);
        node.description.as_mut().unwrap().reads_format = format;
        node
    }

    fn commit(store: &Store, change: impl FnOnce(&mut Transaction)) {
        let mut tx = Transaction::new(Timestamp(1));
        change(&mut tx);
        store.apply(store.snapshot().index() + 1, &tx).unwrap();
    }

    fn upgrade(store: &Store, name: &str) {
        let meta = store.snapshot().node(&testing::node(name).id).unwrap().meta.clone();
        commit(store, |tx| _ = tx.update(Node { meta, ..node(name, FORMAT) }));
    }

    // Promise: upgrade-fact
    #[test]
    fn swarm_is_upgraded_with_its_last_node_even_if_that_is_down() {
        let (store, mut old) = (Store::new(), node("b", PREVIOUS_FORMAT));
        old.status.state = NodeState::Down;
        commit(&store, |tx| _ = tx.create(node("a", FORMAT)).create(old));
        let state = store.snapshot();
        assert_eq!((state.oldest_format(), state.restricted_to([]).is_upgraded()), (PREVIOUS_FORMAT, false));
        let error = state.require_upgrade("releasing data").unwrap_err().to_string();
        assert!(error.starts_with("releasing data needs") && error.contains("node b "), "{error}");
        assert!(error.contains("`swarmlite node upgrade`"), "{error}");
        upgrade(&store, "b");
        assert_eq!((store.snapshot().is_upgraded(), store.snapshot().require_upgrade("it")), (true, Ok(())));
    }

    // Promise: upgrade-fact
    #[test]
    fn node_without_a_session_counts_with_the_format_of_its_join() {
        for (admitted, expected) in [(FORMAT, true), (PREVIOUS_FORMAT, false), (0, false)] {
            let store = Store::new();
            let joined = Node { description: None, status: NodeStatus::admitted(admitted), ..testing::node("b") };
            commit(&store, |tx| _ = tx.create(node("a", FORMAT)).create(joined));
            assert_eq!(store.snapshot().is_upgraded(), expected, "format {admitted}");
        }
    }

    // Promise: upgrade-fact
    #[test]
    fn join_of_the_previous_release_cannot_undo_an_upgrade() {
        let (store, mut join) = (Store::new(), Transaction::new(Timestamp(1)));
        commit(&store, |tx| _ = tx.create(node("a", PREVIOUS_FORMAT)));
        store.snapshot().admit_format("b", PREVIOUS_FORMAT, &mut join).unwrap();
        join.create(node("b", PREVIOUS_FORMAT));
        upgrade(&store, "a");
        assert!(matches!(store.apply(9, &join), Err(Conflict::Changed { .. })));
        let retry = store.snapshot().admit_format("b", PREVIOUS_FORMAT, &mut join);
        assert_eq!(retry, Err(OutdatedRelease::Superseded("b".into())));
    }
}
