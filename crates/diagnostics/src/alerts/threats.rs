//! Selects the problems that threaten some services, and words them for `status`.

use super::condition::{AlertKind, Condition};
use control::volume_location::node_name;
use model::{Role, Service, Timestamp};
use std::collections::BTreeSet;
use store::Snapshot;

/// The objects on which some services depend.
#[derive(Debug)]
pub struct Dependencies<'a> {
    /// The names of the services, their volumes and the hosts of their certificates.
    subjects: BTreeSet<&'a str>,
    stacks: BTreeSet<&'a str>,
    /// The names of the managers, and of the nodes that have the services' tasks, data or routes.
    nodes: BTreeSet<&'a str>,
    has_routes: bool,
}

impl<'a> Dependencies<'a> {
    /// Collects the dependencies of the services. `subjects` has the names of their volumes and hosts.
    pub fn of(
        snapshot: &'a Snapshot,
        services: &[&'a Service],
        subjects: impl Iterator<Item = &'a str>,
    ) -> Dependencies<'a> {
        let subjects =
            subjects.chain(services.iter().map(|service| service.spec.name.as_str())).collect::<BTreeSet<_>>();
        let stacks = services
            .iter()
            .filter_map(|own| Some(own.spec.labels.get(model::STACK_LABEL)?.as_str()))
            .collect::<BTreeSet<_>>();
        let has_routes = services.iter().any(|s| !s.spec.routes.is_empty() || s.spec.has_traefik_routes);
        let is_proxy = |node: &model::Node| snapshot.cluster().is_some_and(|c| c.spec.policy.is_route_node(node));
        let shared = snapshot.nodes().filter(|node| node.spec.role == Role::Manager || has_routes && is_proxy(node));
        let tasks = services.iter().flat_map(|service| snapshot.tasks_of_service(&service.id));
        let with_tasks = tasks.filter(|task| task.should_run()).filter_map(|task| task.node_id.as_ref());
        let copies = snapshot.volumes().flat_map(|volume| &volume.copies);
        let with_data = copies.filter(|copy| copy.services.iter().any(|name| subjects.contains(name.as_str())));
        let ids = shared.map(|node| &node.id).chain(with_tasks).chain(with_data.map(|copy| &copy.node));
        let nodes = ids.map(|id| node_name(snapshot, id)).collect::<BTreeSet<_>>();
        Dependencies { subjects, stacks, nodes, has_routes }
    }

    /// Returns true if the problem affects the services, or their recovery from the next failure.
    pub fn are_threatened_by(&self, condition: &Condition) -> bool {
        use AlertKind as Kind;
        let subject = condition.key.subject.as_str();
        match Kind::parse(&condition.key.kind) {
            // A restored disk can hold the volumes of any stack.
            Some(Kind::StateMismatch | Kind::QuorumLost | Kind::QuorumAtRisk | Kind::ManagerUnreachable)
            | Some(Kind::StateFull | Kind::WebhookFailing | Kind::RepositoryCheckFailing) => true,
            Some(Kind::NodeDown | Kind::DiskFull | Kind::NodeFailing | Kind::NetworkUnavailable)
            | Some(Kind::NodeCertificateExpiring) => self.nodes.contains(subject),
            Some(Kind::BackupFailing) if subject.is_empty() => true,
            Some(Kind::StandbyFailing) => self.stacks.contains(subject),
            Some(Kind::DnsFailing) if self.has_routes && (subject.is_empty() || self.nodes.contains(subject)) => true,
            _ => self.subjects.contains(subject),
        }
    }
}

/// Describes a problem in one line, with a remedy if its message has none.
pub fn status_line(snapshot: &Snapshot, condition: &Condition, now: Timestamp) -> String {
    use AlertKind as Kind;
    let (kind, subject) = (Kind::parse(&condition.key.kind), condition.key.subject.as_str());
    // These errors can name the objects of any stack.
    let withheld = match kind.filter(|_| snapshot.is_restricted() && subject.is_empty()) {
        Some(Kind::BackupFailing) => Some("the backup of the swarm's state has failed or is overdue"),
        Some(Kind::RepositoryCheckFailing) => Some("the check of the backup repository failed"),
        Some(Kind::WebhookFailing) => Some("alerts are not being delivered"),
        Some(Kind::DnsFailing) => Some("DNS failover cannot maintain its records"),
        _ => None,
    };
    if let Some(problem) = withheld {
        return format!("{problem}; tell an administrator");
    }
    let remedy = match kind {
        Some(Kind::NodeDown) => "start it, or see `swarmlite doctor` to replace it".to_owned(),
        Some(Kind::QuorumLost | Kind::QuorumAtRisk) => "bring back or replace each missing manager".to_owned(),
        Some(Kind::DiskFull) => "free some space there (see `docker system df`)".to_owned(),
        Some(Kind::WebhookFailing) => "once that is fixed, run `swarmlite alert test`".to_owned(),
        Some(Kind::RepositoryCheckFailing) => "to try again, run `swarmlite backup check`".to_owned(),
        Some(Kind::BackupFailing) if subject.is_empty() => "to try again, run `swarmlite backup upload`".to_owned(),
        Some(Kind::BackupFailing) => {
            format!("to try again, run `swarmlite volume backup {}`", text::shell_word(subject))
        }
        _ => return condition.message(snapshot, now),
    };
    format!("{}; {remedy}", condition.message(snapshot, now))
}
