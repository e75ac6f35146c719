//! Name servers inside containers. An engine has one there, too, which asks others for what it does not know: three times the way, and
//! newer engines go it from outside the container, where nobody knows who wants to know. So ours answers in its place. It asks the engine
//! where that knows something of its own: of containers that are no tasks, and of those with name servers of their own.

use crate::Wanted;
use crate::balance::DnsRedirect;
use crate::driver::State;
use crate::fabric::{Fabric, FabricError, NAMES_PORT, NameSockets};
use crate::names::{NameServer, Names, Resolvers};
use model::NetworkId;
use seams::{Net, Seams, Tasks};
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use tokio::sync::Mutex;

pub(super) struct ContainerNames {
    names: Arc<Names>,
    /// Who knows the names that are not the swarm's.
    resolvers: Arc<Resolvers>,
    seams: Seams,
    tasks: Tasks,
    /// Which ends of containers are tasks', by the engine's id of each. It is looked for once: a network may have many.
    of_tasks: parking_lot::Mutex<BTreeMap<String, bool>>,
    /// By sandbox.
    running: Mutex<BTreeMap<String, Running>>,
}

/// Whose questions are answered.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Asker {
    /// One of its networks, and its address there: in the container it has none.
    at: (NetworkId, IpAddr),
    /// The engine knows more than the node's resolvers.
    asks_engine: bool,
}

/// The server sockets in a container, and its network for queries to the engine.
type Opened = (NameSockets, Arc<dyn Net>);

struct Running {
    asker: Asker,
    redirect: DnsRedirect,
    tasks: Tasks,
}

// === impl ContainerNames ===

impl ContainerNames {
    pub(super) fn new(names: Arc<Names>, resolvers: Arc<Resolvers>, seams: Seams, tasks: Tasks) -> ContainerNames {
        ContainerNames { names, resolvers, seams, tasks, of_tasks: Default::default(), running: Mutex::default() }
    }

    /// Where the questions of the container in a sandbox are to go, if anywhere; `None` when the container is not there (yet). One that
    /// cannot have a server of ours runs without.
    pub(super) async fn redirect(
        &self,
        fabric: &dyn Fabric,
        sandbox: &str,
        wanted: &Wanted,
        state: &State,
    ) -> Option<Option<DnsRedirect>> {
        let asker = self.asker(sandbox, wanted, state);
        let mut running = self.running.lock().await;
        if let Some(here) = running.get(sandbox).filter(|here| Some(&here.asker) == asker.as_ref()) {
            return Some(Some(here.redirect));
        }
        if let Some(before) = running.remove(sandbox) {
            before.tasks.stop();
        }
        let Some(asker) = asker else { return Some(None) };
        match self.start(fabric, sandbox, asker).await {
            Ok(started) => {
                let started = started?;
                let redirect = started.redirect;
                running.insert(sandbox.to_owned(), started);
                Some(Some(redirect))
            }
            Err(error) => {
                tracing::debug!(%error, "a container does not find the swarm's names");
                Some(None)
            }
        }
    }

    async fn start(&self, fabric: &dyn Fabric, sandbox: &str, asker: Asker) -> Result<Option<Running>, FabricError> {
        let Some((sockets, net)) = fabric.container_names(sandbox).await? else { return Ok(None) };
        let failed = |error: io::Error| FabricError::new(format!("answer to names in {sandbox}"), error);
        let udp = sockets.0.local_addr().map_err(failed)?.port();
        let tcp = sockets.1.local_addr().map_err(failed)?.port();
        let tasks = self.tasks.child();
        self.serve(&asker, (sockets, net), &tasks);
        Ok(Some(Running { asker, redirect: DnsRedirect { udp, tcp }, tasks }))
    }

    /// Answers a container on another process's sockets, to which its queries are already redirected.
    pub(super) fn serve_shared(&self, sandbox: &str, opened: Opened, wanted: &Wanted, state: &State) {
        if let Some(asker) = self.asker(sandbox, wanted, state) {
            self.serve(&asker, opened, &self.tasks);
        }
    }

    fn serve(&self, asker: &Asker, (sockets, net): Opened, tasks: &Tasks) {
        let engine = (DnsRedirect::ENGINE, NAMES_PORT).into();
        let resolvers = match asker.asks_engine {
            true => Arc::new(Resolvers::only(Seams { net, ..self.seams.clone() }, engine)),
            false => Arc::clone(&self.resolvers),
        };
        let (names, rand) = (self.names.clone(), self.seams.rand.clone());
        NameServer::start_in_container(asker.at.clone(), names, resolvers, rand, sockets, tasks);
    }

    /// The container in a sandbox; `None` when it is on no network where it reaches others.
    fn asker(&self, sandbox: &str, wanted: &Wanted, state: &State) -> Option<Asker> {
        let mut of_tasks = self.of_tasks.lock();
        of_tasks.retain(|id, _| state.endpoints.contains_key(id));
        let ends = state.endpoints.iter().filter(|(_, end)| end.sandbox.as_deref() == Some(sandbox));
        let with_network = ends.filter_map(|(id, end)| Some((id, end, state.networks.get(&end.network)?)));
        let ends: Vec<_> = with_network.filter(|(.., network)| !network.ingress).collect();
        let of_task = ends.iter().find(|(id, end, network)| {
            let has = |address: &IpAddr| end.addresses.iter().any(|a| a.addr() == *address);
            let is_it = || wanted.endpoints_on(&network.id).any(|e| !e.is_plain && e.addresses.iter().any(has));
            *of_tasks.entry((*id).clone()).or_insert_with(is_it)
        });
        // By an address that managers know, the container's other networks are found, too.
        let (_, end, network) = of_task.or(ends.first())?;
        let at = (network.id.clone(), end.addresses.first()?.addr());
        Some(Asker { at, asks_engine: of_task.is_none() || end.has_resolvers })
    }
}
