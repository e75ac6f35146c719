//! Decides which new host takes the place of each node of a lost swarm, and adapts the constraints that would otherwise
//! select no node.

use model::{Constraint, Node, NodeId, Role};
use std::collections::BTreeMap;
use store::Snapshot;

/// The prefix of the node labels that describe a machine, such as its address, and not its purpose.
const MACHINE_LABEL_PREFIX: &str = "swarmlite.";

/// The new hosts, and the old nodes that each replaces.
pub(super) struct Successors {
    /// The new hosts as they will be described, managers first.
    hosts: Vec<Node>,
    /// The old nodes, each with the position of its successor.
    old: Vec<(Node, usize)>,
}

/// Returns how many of the hosts become managers: an odd number, and more than three only if the swarm had that many.
fn manager_count(hosts: usize, old_managers: usize, needs_worker: bool) -> usize {
    let limit = if old_managers >= 5 { 5 } else { 3 };
    let count = hosts.saturating_sub(usize::from(needs_worker)).clamp(1, limit);
    count - (count + 1) % 2
}

fn hostname(node: &Node) -> &str {
    node.description.as_ref().map_or("", |description| &description.hostname)
}

fn has_key(constraint: &Constraint, keys: &[&str]) -> bool {
    keys.iter().any(|key| constraint.key().eq_ignore_ascii_case(key))
}

fn requires_worker(constraint: &Constraint) -> bool {
    has_key(constraint, &["node.role"]) && constraint.value().eq_ignore_ascii_case("worker") == constraint.is_equal()
}

impl Successors {
    /// Assigns the nodes of `state` to the hosts, of which there must be at least one. `manager` is the first's ID.
    pub(super) fn new(state: &Snapshot, hostnames: &[String], manager: &NodeId) -> Successors {
        let mut nodes: Vec<Node> = state.nodes().map(|node| Node::clone(node)).collect();
        let placements = state.services().filter_map(|service| service.spec.task.placement.as_ref());
        let needs_worker = placements.flat_map(|placement| &placement.constraints).any(requires_worker);
        let old_managers = nodes.iter().filter(|node| node.spec.role == Role::Manager).count();
        let managers = manager_count(hostnames.len(), old_managers, needs_worker);
        let host = |(index, name): (usize, &String)| Node {
            id: manager.clone(),
            meta: model::Meta::default(),
            spec: model::NodeSpec {
                role: if index < managers { Role::Manager } else { Role::Worker },
                ..Default::default()
            },
            description: Some(model::NodeDescription { hostname: name.clone(), ..Default::default() }),
            status: model::NodeStatus::default(),
            manager: None,
        };
        let mut successors = Successors { hosts: hostnames.iter().enumerate().map(host).collect(), old: Vec::new() };
        // A host with the name of an old node is reserved for that node.
        let is_renamed = |node: &Node| !hostnames.iter().any(|name| name == hostname(node));
        nodes.sort_by_key(|node| (is_renamed(node), node.spec.role == Role::Worker, hostname(node).to_owned()));
        nodes.into_iter().for_each(|node| successors.assign(node));
        successors
    }

    fn assign(&mut self, node: Node) {
        let rank = |index: &usize| {
            let (host, load) = (&self.hosts[*index], self.old.iter().filter(|(_, other)| other == index).count());
            (hostname(host) != hostname(&node), load, host.spec.role != node.spec.role)
        };
        let Some(index) = (0..self.hosts.len()).min_by_key(rank) else { return };
        for (key, value) in node.spec.labels.iter().filter(|(key, _)| !key.starts_with(MACHINE_LABEL_PREFIX)) {
            self.hosts[index].spec.labels.entry(key.clone()).or_insert_with(|| value.clone());
        }
        self.old.push((node, index));
    }

    /// Returns the number of managers.
    pub(super) fn managers(&self) -> usize {
        self.hosts.iter().filter(|host| host.spec.role == Role::Manager).count()
    }

    /// Returns the labels of the hosts that get any, by host name.
    pub(super) fn labels(&self) -> BTreeMap<String, BTreeMap<String, String>> {
        let mut labels: BTreeMap<String, BTreeMap<String, String>> = BTreeMap::new();
        for host in self.hosts.iter().filter(|host| !host.spec.labels.is_empty()) {
            labels.entry(hostname(host).to_owned()).or_default().extend(host.spec.labels.clone());
        }
        labels
    }

    /// Returns the name of the host that replaces a node. The first host replaces the nodes that were removed earlier.
    pub(super) fn host_of(&self, node: &NodeId) -> &str {
        let index = self.old.iter().find(|(old, _)| old.id == *node).map_or(0, |(_, index)| *index);
        self.hosts.get(index).map_or("", hostname)
    }

    /// Returns new constraints if these have selected an old node, but select no new host. They then select the
    /// successor of that node. Constraints on the platform and the engine stay, because only the hosts can tell.
    pub(super) fn adapt(&self, constraints: &[Constraint]) -> Option<Vec<Constraint>> {
        let names_node = |constraint: &Constraint| has_key(constraint, &["node.hostname", "node.id", "node.ip"]);
        let is_known = |constraint: &Constraint| {
            let is_label = constraint.key().to_ascii_lowercase().starts_with("node.labels.");
            is_label || names_node(constraint) || has_key(constraint, &["node.role"])
        };
        let suits = |host: &Node, constraint: &Constraint| !is_known(constraint) || constraint.is_met_by(host);
        if self.hosts.iter().any(|host| constraints.iter().all(|constraint| suits(host, constraint))) {
            return None;
        }
        let (_, index) = self.old.iter().find(|(old, _)| constraints.iter().all(|own| own.is_met_by(old)))?;
        let host = &self.hosts[*index];
        let (mut kept, unmet): (Vec<Constraint>, Vec<Constraint>) =
            constraints.iter().cloned().partition(|constraint| suits(host, constraint));
        if unmet.iter().any(|constraint| names_node(constraint) && constraint.is_equal()) {
            kept.extend(format!("node.hostname=={}", hostname(host)).parse::<Constraint>().ok());
        }
        Some(kept)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing::{self, id};
    use store::{Store, Transaction};

    /// Replaces the manager `web1` and the worker `db1`, which have the label `tier`.
    fn successors(hosts: &[&str]) -> Successors {
        let (store, mut tx) = (Store::new(), Transaction::new(model::Timestamp(1)));
        for (name, role, tier) in [("web1", Role::Manager, "web"), ("db1", Role::Worker, "db")] {
            let mut node = testing::node(name);
            node.spec.role = role;
            node.spec.labels = [("tier".into(), tier.into()), ("swarmlite.ssh".into(), name.into())].into();
            tx.create(node);
        }
        store.apply(1, &tx).unwrap();
        Successors::new(&store.snapshot(), &Vec::from_iter(hosts.iter().map(|name| (*name).to_owned())), &id(9))
    }

    #[test]
    fn managers_are_an_odd_number_and_leave_a_required_worker() {
        let counts = |old, needs_worker| [1, 2, 3, 4, 5, 6].map(|hosts| manager_count(hosts, old, needs_worker));
        assert_eq!(counts(1, false), [1, 1, 3, 3, 3, 3]);
        assert_eq!(counts(3, true), [1, 1, 1, 3, 3, 3]);
        assert_eq!(counts(7, false), [1, 1, 3, 3, 5, 5]);
    }

    #[test]
    fn host_succeeds_the_node_of_its_name_or_else_of_its_role() {
        let db = testing::node("db1").id;
        for (hosts, expected) in [(&["a"][..], "a"), (&["a", "b"], "b"), (&["db1", "b"], "db1"), (&["a", "web1"], "a")]
        {
            assert_eq!(successors(hosts).host_of(&db), expected, "{hosts:?}");
        }
        let tier = |value: &str| BTreeMap::from([("tier".to_owned(), value.to_owned())]);
        assert_eq!(successors(&["a", "b"]).labels(), [("a".into(), tier("web")), ("b".into(), tier("db"))].into());
    }

    #[test]
    fn only_constraints_that_the_loss_has_broken_are_adapted() {
        let by_id = format!("node.id=={}", testing::node("db1").id);
        for (hosts, constraints, expected) in [
            (&["a", "b"][..], "node.hostname==db1", Some("node.hostname==b")),
            (&["a", "b"], by_id.as_str(), Some("node.hostname==b")),
            (&["a", "db1"], "node.hostname==db1", None),
            (&["a", "b"], "node.hostname!=db1", None),
            (&["a", "b"], "node.labels.tier==db,node.role==worker", None),
            (&["a", "b"], "node.hostname==unknown", None),
            (&["a"], "node.labels.tier==db,node.platform.os==linux", Some("node.platform.os==linux")),
            (&["a"], "node.role==worker", Some("")),
        ] {
            let parsed: Vec<Constraint> = constraints.split(',').map(|text| text.parse().unwrap()).collect();
            let adapted = successors(hosts).adapt(&parsed);
            let adapted = adapted.map(|all| Vec::from_iter(all.iter().map(ToString::to_string)).join(","));
            assert_eq!(adapted.as_deref(), expected, "{constraints} on {hosts:?}");
        }
    }
}
