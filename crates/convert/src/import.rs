//! `POST /swarmlite/import`: imports one network, secret, config or service during a migration from Docker Swarm.
//!
//! The object keeps its original ID, so references to it stay valid. Repeating a request has no effect.
//! [`Rehearsal`] performs a dry run of the import before the new swarm exists.

use crate::body_size::check_body_size;
use crate::rejection::{ChangeError, propose_failure};
use crate::{addr_pools, secrets, subnet_size};
use control::change::import::{self, History, PastTask};
use control::change::{network, secret};
use docker_api::{Failure, ImportRequest, ImportedService, ImportedTask, InitRequest, Secret};
use model::{
    Cluster, ClusterSpec, DependencyKind, JoinTokens, Meta, RegistryAuth, RootCa, ServiceId, TaskState, Timestamp,
};
use std::sync::Arc;
use std::time::Duration;
use store::{Snapshot, Store, Transaction};

/// An in-memory swarm without nodes. Importing objects into it shows which of them a real swarm would reject.
pub struct Rehearsal {
    store: Arc<Store>,
    now: Timestamp,
}

/// Returns the transaction that imports an object. It is empty if the object exists.
///
/// # Errors
/// Returns the error with which the API rejects the request.
pub fn build(state: &Snapshot, sent: ImportRequest, now: Timestamp) -> Result<Transaction, ChangeError> {
    let unchanged = || Ok(Transaction::new(now));
    let dependency = |kind: DependencyKind, spec| -> Result<Transaction, ChangeError> {
        // Validate the ID of the secret or config. `ServiceId` works for this, because all IDs have the same syntax.
        parse::<ServiceId>(&sent.id)?;
        let (new, data) = secrets::parse_new(kind, &sent.id, spec, now)?;
        if state.dependency(&new.id).is_some() { unchanged() } else { Ok(secret::create(state, new, data, now)?) }
    };
    match (sent.network, sent.secret, sent.config, sent.service) {
        (Some(spec), None, None, None) => match parse(&sent.id)? {
            id if state.network(&id).is_some() => unchanged(),
            id => Ok(network::create(state, id, crate::network_spec(spec)?, now)?),
        },
        (None, Some(spec), None, None) => dependency(DependencyKind::Secret, spec),
        (None, None, Some(spec), None) => dependency(DependencyKind::Config, spec),
        (None, None, None, Some(imported)) => match parse(&sent.id)? {
            id if state.service(&id).is_some() => unchanged(),
            id => service(state, id, imported, now),
        },
        _ => {
            Err(Failure::bad_request("invalid import: specify exactly one of Network, Secret, Config and Service")
                .into())
        }
    }
}

fn service(state: &Snapshot, id: ServiceId, sent: ImportedService, now: Timestamp) -> Result<Transaction, ChangeError> {
    let auth = |auth: Secret| (!auth.0.is_empty()).then_some(RegistryAuth(auth.0));
    let spec = crate::service_spec(state, sent.spec, auth(sent.registry_auth))?;
    let previous = sent.previous_spec.map(|spec| crate::service_spec(state, spec, auth(sent.previous_registry_auth)));
    let previous_spec = previous.transpose()?;
    if previous_spec.as_ref().is_some_and(|old| old.name != spec.name || !old.mode.is_same_kind(&spec.mode)) {
        let message = "cannot import the service: PreviousSpec must have the same name and mode as Spec";
        return Err(Failure::bad_request(message).into());
    }
    let ports = sent.ports.into_iter().filter(|port| port.published_port != 0).map(crate::port);
    let volumes = sent.volumes.iter().map(|(name, node)| Ok((parse(name)?, parse(node)?)));
    let history = History {
        previous_spec,
        ports: ports.collect::<Result<_, _>>()?,
        tasks: sent.tasks.into_iter().map(past_task).collect::<Result<_, _>>()?,
        volumes: volumes.collect::<Result<_, Failure>>()?,
    };
    Ok(import::create(state, id, spec, history, now)?)
}

fn past_task(sent: ImportedTask) -> Result<PastTask, Failure> {
    let id = parse(&sent.id)?;
    let state = TaskState::parse(&sent.state).filter(|state| (TaskState::Complete..=TaskState::Failed).contains(state));
    let state = state.ok_or_else(|| {
        Failure::bad_request(format_args!("cannot import task {id}: its State must be complete, failed or shutdown"))
    })?;
    let node = (!sent.node_id.is_empty()).then(|| parse(&sent.node_id)).transpose()?;
    Ok(PastTask { id, slot: sent.slot, node, state, non_local_volumes: sent.non_local_volumes })
}

fn parse<T: std::str::FromStr<Err: std::fmt::Display>>(text: &str) -> Result<T, Failure> {
    text.parse().map_err(Failure::bad_request)
}

// === impl Rehearsal ===

impl Rehearsal {
    /// Creates an empty swarm. `init` must specify the address pools, the subnet size and the data path port.
    ///
    /// # Errors
    /// Fails if the settings are invalid.
    pub fn new(init: InitRequest, unix_now: Duration) -> Result<Rehearsal, Failure> {
        let rehearsal = Rehearsal { store: Snapshot::default().into(), now: Timestamp::from_unix(unix_now) };
        let cluster = Cluster {
            id: parse(&"0".repeat(25))?,
            meta: Meta::default(),
            spec: crate::apply_swarm_spec(init.spec, ClusterSpec::default())?,
            root_ca: RootCa { cert_pem: String::new(), key_pem: String::new() },
            join_tokens: JoinTokens { worker: String::new(), manager: String::new() },
            gossip_keys: Vec::new(),
            default_addr_pool: addr_pools(init.default_addr_pool.unwrap_or_default())?,
            subnet_size: subnet_size(init.subnet_size)?,
            data_path_port: u16::try_from(init.data_path_port).map_err(Failure::bad_request)?,
            newest_vni: None,
            ingress_made: false,
            tunnel_keys: Default::default(),
            acme: Default::default(),
            state_backup: Default::default(),
            backup_damage: None,
            backups: Default::default(),
            stack_copies: Default::default(),
            expired_copies: Vec::new(),
            repository_check: Default::default(),
            backup_history: Default::default(),
            is_rehearsal: false,
            encryption: Default::default(),
            encryption_since: Default::default(),
            route_dns: Default::default(),
            alerts: Default::default(),
            forks: Default::default(),
            removed_nodes: Default::default(),
            security: Default::default(),
        };
        // Check that a real swarm could create its initial ingress network with these settings. The network is not
        // stored, because the import replaces it.
        network::initial_ingress(&cluster, parse(&"0".repeat(25))?).map_err(ChangeError::from)?;
        let mut tx = Transaction::new(rehearsal.now);
        tx.create(cluster);
        rehearsal.apply(&tx).map(|()| rehearsal)
    }

    /// Imports an object, and ignores the nodes that it names.
    ///
    /// # Errors
    /// Returns the error with which a swarm would respond.
    pub fn import(&self, mut sent: ImportRequest) -> Result<(), Failure> {
        check_body_size(&serde_json::to_vec(&sent).map_err(Failure::bad_request)?)?;
        if let Some(service) = &mut sent.service {
            service.volumes.clear();
            // The rehearsal has no nodes, so `node_id` must be cleared. That alone would make the transaction smaller
            // than in a real import, and the size checks too lenient. To compensate, add the node ID to
            // `non_local_volumes` as padding.
            service.tasks.iter_mut().for_each(|task| task.non_local_volumes.push(std::mem::take(&mut task.node_id)));
        }
        self.apply(&build(&self.store.snapshot(), sent, self.now)?)
    }

    /// Returns the spec of an imported service, as the API returns it.
    pub fn service_spec(&self, id: &str) -> Option<docker_api::ServiceSpec> {
        Some(crate::service(self.store.snapshot().service(&id.parse().ok()?)?).spec)
    }

    fn apply(&self, tx: &Transaction) -> Result<(), Failure> {
        tx.encode().map_err(|too_large| propose_failure(too_large.into()))?;
        control::check_state_quota(&self.store.snapshot(), tx).map_err(|full| propose_failure(full.into()))?;
        let applied = self.store.apply(self.store.snapshot().index() + 1, tx);
        applied.map_err(|conflict| propose_failure(conflict.into()))
    }
}
