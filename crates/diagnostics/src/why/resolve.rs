//! Resolves service and container names from the replicated state, for `network why`. It follows the same rules as the
//! nodes' DNS servers.

use model::{NameKind, NameScope, NameTable, Network, NetworkAttachment, STACK_LABEL, Service, Task, resolve_name};
use std::sync::Arc;
use store::{ObjectId, Snapshot};

/// A service or container that has a name.
#[derive(Clone, Copy)]
pub(super) enum Target<'a> {
    Service(&'a Arc<Service>),
    Task(&'a Task),
    /// A standalone container.
    Container(&'a NetworkAttachment),
}

/// The result of resolving a name for the containers of a service.
pub(super) struct Resolved<'a> {
    pub(super) network: &'a Network,
    pub(super) kind: NameKind,
    pub(super) targets: Vec<Target<'a>>,
}

/// The names on one network.
struct NetworkNames<'a> {
    state: &'a Snapshot,
    network: &'a Network,
}

/// Resolves a name as the containers of `client` would.
pub(super) fn resolve<'a>(state: &'a Snapshot, client: &Service, name: &str) -> Option<Resolved<'a>> {
    let networks = client.effective_spec().task.swarm_networks().filter_map(|id| state.network(id));
    let tables: Vec<_> = networks.map(|network| NetworkNames { state, network }).collect();
    let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    let copy = state.cluster().and_then(|cluster| cluster.stack_copy_of(&client.spec));
    let scope = NameScope { stack: stack_of(client), copy_of: copy.map(|copy| &*copy.source), is_confined: false };
    let found = resolve_name(&name, scope, &tables)?;
    Some(Resolved { network: tables[found.network].network, kind: found.kind, targets: found.targets })
}

fn stack_of(service: &Service) -> Option<&str> {
    service.spec.labels.get(STACK_LABEL).map(String::as_str)
}

impl<'a> NameTable for NetworkNames<'a> {
    type Target = Target<'a>;

    fn network_name(&self) -> &str {
        self.network.spec.name.as_str()
    }

    fn lookup(&self, kind: NameKind, name: &str) -> Vec<(Option<&str>, Target<'a>)> {
        let (state, network) = (self.state, model::NetworkTarget::Swarm(self.network.id.clone()));
        let matches = |other: &str| other.eq_ignore_ascii_case(name);
        let target = |user: &ObjectId| match (kind, user) {
            (NameKind::Service | NameKind::Tasks, ObjectId::Service(id)) => {
                let service = state.service(id)?;
                let request = service.effective_spec().task.networks.iter().find(|r| r.network == network)?;
                let is_match = matches(service.spec.name.as_str()) || request.aliases.iter().any(|a| matches(a));
                is_match.then(|| (stack_of(service), Target::Service(service)))
            }
            (NameKind::Container, ObjectId::Task(id)) => {
                let task = state.task(id)?;
                let hostname = task.hostname_on(state.node(task.node_id.as_ref()?)?);
                let mut names = [Some(task.name()), hostname, task.compose_container_name()].into_iter().flatten();
                let is_match = names.any(|own| matches(&own));
                is_match.then(|| (state.service(&task.service_id).and_then(|s| stack_of(s)), Target::Task(task)))
            }
            (NameKind::Container, ObjectId::NetworkAttachment(id)) => {
                let standalone = state.attachment(id)?;
                let mut names =
                    standalone.container.iter().map(|container| &container.name).chain(&standalone.attachment.aliases);
                names.any(|other| matches(other)).then(|| (None, Target::Container(standalone)))
            }
            _ => None,
        };
        state.users_of(&ObjectId::from(&self.network.id)).filter_map(target).collect()
    }
}
