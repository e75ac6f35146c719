//! A node, which is either outside any swarm or a member of one. All its I/O goes through its [`NodeContext`], so the
//! same code runs in a daemon and in the simulation.

mod addresses;
mod clones;
mod force_new_cluster;
pub(crate) mod locked;
pub(crate) mod observe;
pub(crate) mod swarm_api;

use crate::addr;
use crate::context::{NodeConfig, NodeContext};
use crate::manager::ManagerError;
use crate::member::join::{UnfinishedJoin, internal};
use crate::member::{Member, MemberError, MemberParts, healing, join};
use crate::recovery::force_new::{ForceNewError, ForceNewIntent};
use crate::storage::disk_keys::{DiskKeys, FoundKeys};
use crate::storage::state::{Layout, Membership, StateError};
use api::{InitOptions, JoinOptions, LocalState, LocalView, SwarmError};
use ca::{Identity, IdentityError};
use futures::future::BoxFuture;
use model::{AddressFamily, NodeId, Role};
use seal::{Key, KeyStoreError, LockedStore};
use seams::{RandExt as _, Tasks};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

/// An error from starting a node. Each message includes the next step.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The membership file is unusable.
    #[error(transparent)]
    State(#[from] StateError),
    /// The membership file is missing.
    #[error(
        "{0} is missing: this node cannot tell which swarm it belongs to. Restore the file, or reset this host and \
         join again as a new node (see \"Starting over\" in the manual). An only manager then needs `swarmlite restore`"
    )]
    NoMembership(PathBuf),
    /// The certificates are unusable.
    #[error(
        "this node's certificates cannot be used: {0}. Restore them, or reset this host and join again as a new node (see \"Starting over\" in the manual)"
    )]
    Identity(#[from] IdentityError),
    /// The certificates are missing.
    #[error(
        "this node is in a swarm, but its certificates are missing in {0}. Restore them, or reset this host and join again as a new node (see \"Starting over\" in the manual)"
    )]
    NoIdentity(PathBuf),
    /// The data keys are unusable.
    #[error(transparent)]
    Keys(#[from] KeyStoreError),
    /// The data keys are missing.
    #[error(
        "this node is in a swarm, but its data encryption keys are missing ({0}), and the data directory cannot be \
         read without them. Restore the file, or reset this host and join again as a new node (see \"Starting over\" \
         in the manual). An only manager then needs `swarmlite restore`"
    )]
    NoKeys(PathBuf),
    /// The host does not have the address on which the node listens.
    #[error(
        "this host does not have the node's listen address {0}; waiting for it. If the address has changed, set \
         listen-addr in daemon.toml to the name of the network interface, and restart the daemon"
    )]
    NoListenAddr(IpAddr),
    /// Another host is this node.
    #[error(
        "this node is a clone of the one at {original}, or was replaced by it: {reason}. It starts nothing, and its \
         data is kept. To use this copy instead, keep the other switched off, and delete {marker}. To add it as a new \
         node, run `swarmlite leave --force` here, and then `swarmlite join`"
    )]
    Clone {
        /// The other copy's address.
        original: String,
        /// Why that copy has won.
        reason: String,
        /// The file that keeps the clone stopped.
        marker: PathBuf,
    },
    /// A pending `--force-new-cluster` could not be completed.
    #[error(transparent)]
    ForceNew(#[from] ForceNewError),
    /// One of the member's components failed to start.
    #[error(transparent)]
    Member(#[from] MemberError),
}

/// A handle to a node. Clones refer to the same node.
#[derive(Clone)]
pub struct Node {
    inner: Arc<Inner>,
}

struct Inner {
    config: NodeConfig,
    context: NodeContext,
    layout: Layout,
    tasks: Tasks,
    /// Held while a membership is created or ended.
    changing: tokio::sync::Mutex<()>,
    /// Held while the member restarts on a new address, so that a shutdown does not interrupt the restart.
    restarting: tokio::sync::Mutex<()>,
    state: RwLock<State>,
    /// The counts of API responses.
    api_counts: Arc<api::ResponseCounts>,
    deployments: api::DeploymentLimit,
    /// The token and the random secret of the last join attempt, kept until a join succeeds. See `join_secret`.
    joining: Mutex<Option<(String, String)>>,
    /// A join that timed out and continues in the background. `leave` withdraws the join by asking the manager to
    /// remove this node.
    unfinished_join: Mutex<Option<UnfinishedJoin>>,
    /// The random number of the last start of a member.
    last_run: parking_lot::Mutex<Option<u64>>,
}

#[derive(Clone)]
enum State {
    Inactive,
    /// Joining a swarm, with the address that the node will advertise.
    Pending(String),
    /// The disk cannot be read without the unlock key.
    Locked(Arc<LockedStore>),
    Active(Arc<Member>),
    /// The member cannot start yet, usually because its listen address is missing or it is a clone. The text gives the
    /// reason and the fix. The node keeps trying.
    Waiting(DiskKeys, String),
    /// The node has left, and its containers are being stopped.
    Leaving(Arc<Member>),
    /// The disk holds a membership that failed to start. The text gives the reason and the fix. In this state, the node
    /// cannot create or join another swarm.
    Broken(String),
}

/// How long an API caller waits for a join (Docker's daemon/cluster `swarmConnectTimeout`).
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(20);
/// The interval at which a daemon checks whether Raft has failed.
const RAFT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long `unlock` waits for the manager to rejoin its Raft group before it returns anyway. The group may have no
/// quorum yet, because other managers may still be locked.
const UNLOCK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stopping node waits for its background tasks.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long [`Node::hand_over`] may delay the shutdown of the host.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_mins(5);

// === impl Node ===

impl Node {
    /// Starts a node from its disk. A member resumes its membership without contacting any other node.
    ///
    /// # Errors
    /// Fails if the data on disk is unusable, or a port is in use.
    pub fn open(config: NodeConfig, context: NodeContext) -> BoxFuture<'static, Result<Node, OpenError>> {
        Box::pin(async move {
            let layout = Layout::new(&config.data_dir);
            let node = Node {
                inner: Arc::new(Inner {
                    config,
                    context,
                    layout,
                    tasks: Tasks::new(),
                    changing: tokio::sync::Mutex::new(()),
                    restarting: tokio::sync::Mutex::new(()),
                    state: RwLock::new(State::Inactive),
                    api_counts: Arc::default(),
                    deployments: api::DeploymentLimit::default(),
                    joining: Mutex::default(),
                    unfinished_join: Mutex::default(),
                    last_run: Default::default(),
                }),
            };
            // `init` and `join` fail if the engine is in Docker's own swarm mode. Only warn here, because an existing
            // member must keep running its tasks after an upgrade or a restart.
            if join::engine_is_in_swarm_mode(node.context()).await {
                tracing::warn!("{}", docker_api::errors::ENGINE_IN_SWARM_MODE);
            }
            node.resume().await?;
            node.inner.tasks.spawn("follow addresses", node.clone().follow_addresses());
            Ok(node)
        })
    }

    async fn resume(&self) -> Result<(), OpenError> {
        let (layout, disk) = (&self.inner.layout, &self.inner.context.env.disk);
        if !Membership::exists(layout, &**disk).await? {
            if layout.has_member_state(&**disk).await? {
                return Err(OpenError::NoMembership(layout.membership()));
            }
            // Removes anything left by an interrupted join.
            layout.wipe(&**disk).await?;
            self.set_state(State::Inactive);
            return Ok(());
        }
        layout.set_unfinished(&**disk, false).await?;
        let state = match DiskKeys::find(layout, &self.inner.context).await? {
            FoundKeys::None => return Err(OpenError::NoKeys(layout.key_file())),
            FoundKeys::Locked(locked) => {
                tracing::warn!(
                    "this manager is locked: it needs the swarm's unlock key, and starts or stops no container \
                     until then"
                );
                State::Locked(locked)
            }
            FoundKeys::Open(keys) => match self.resume_with(keys.clone()).await {
                Ok(member) => State::Active(member),
                Err(error @ (OpenError::NoListenAddr(_) | OpenError::Clone { .. })) => self.waiting(keys, &error),
                Err(error) => return Err(error),
            },
        };
        self.set_state(state);
        Ok(())
    }

    async fn resume_with(&self, keys: DiskKeys) -> Result<Arc<Member>, OpenError> {
        self.check_not_clone().await?;
        let layout = &self.inner.layout;
        let context = keys.encrypted_context(&self.inner.context);
        let disk = context.env.disk.clone();
        let membership = Membership::load(layout, &*disk).await?;
        let mut membership = membership.ok_or_else(|| OpenError::NoMembership(layout.membership()))?;
        if let Some(intent) = ForceNewIntent::load(layout, &*disk).await? {
            membership = intent.execute(layout, &context, membership).await?;
        }
        let identity = Identity::load(&*disk, layout.root()).await?;
        let identity = identity.ok_or_else(|| OpenError::NoIdentity(layout.certificates()))?;
        let storage = match identity.role {
            Role::Manager => {
                healing::inspect_storage(layout, &context, &membership).await.map_err(MemberError::from)?
            }
            Role::Worker => healing::StorageCondition::Intact,
        };
        if self.refresh_addresses(&mut membership, identity.role)
            && let Err(error) = membership.save(layout, &*disk).await
        {
            tracing::warn!(%error, "failed to save this node's new addresses; the next start will detect them again");
        }
        self.check_listen_addr_exists(&membership).await?;
        self.warn_about_changed_settings(&membership);
        let parts =
            MemberParts { waits_for_space: true, storage, ..self.member_parts(membership.clone(), identity, keys) };
        match Member::start(parts, &self.inner.tasks).await {
            Err(MemberError::Clone(original)) => Err(self.mark_as_clone(&membership, original).await),
            started => Ok(started?),
        }
    }

    /// Warns if the daemon's address settings have changed since the node joined. Such changes are ignored, because
    /// other nodes still use the original addresses.
    fn warn_about_changed_settings(&self, membership: &Membership) {
        let (config, family) = (&self.inner.config, AddressFamily::of(membership.advertise_addr.ip()));
        let Ok((listen, advertise)) = join::addresses(config, &self.inner.context, &config.listen_addr, "", family)
        else {
            return;
        };
        let Membership { listen_addr, advertise_addr, gossip_port, .. } = membership;
        let is_new = (listen != *listen_addr && !addr::is_default_listen(&config.listen_addr))
            || (advertise != *advertise_addr && !config.advertise_addr.is_empty())
            || config.gossip_port != *gossip_port;
        if is_new {
            tracing::warn!(
                "the settings listen-addr, advertise-addr and gossip-port apply only when a node joins a swarm: this node keeps using {listen_addr}, {advertise_addr} and {gossip_port} until it leaves"
            );
        }
    }

    fn member_parts(&self, membership: Membership, identity: Identity, keys: DiskKeys) -> MemberParts {
        let run = self.inner.context.env.rand.next_u64();
        MemberParts {
            runs: (run, self.inner.last_run.lock().replace(run)),
            membership,
            identity,
            context: keys.encrypted_context(&self.inner.context),
            keys,
            data_key_max_age: self.inner.config.data_key_max_age,
            layout: self.inner.layout.clone(),
            hostname: self.inner.config.hostname.clone(),
            api_socket: self.inner.config.api_socket.clone(),
            raft: self.inner.config.raft.clone(),
            injected_bugs: self.inner.config.injected_bugs,
            waits_for_space: false,
            storage: healing::StorageCondition::Intact,
        }
    }

    /// Moves the node's stacks to their standbys, because the host is shutting down.
    pub fn hand_over(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Some(member) = self.member()
                && tokio::time::timeout(HANDOVER_TIMEOUT, member.hand_over()).await.is_err()
            {
                tracing::warn!("not all stacks have reached their standbys in time; they wait until this host returns");
            }
        })
    }

    /// Transfers leadership and closes everything. Containers keep running, and the membership stays on disk.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let _restarting = self.inner.restarting.lock().await;
            if let Some(member) = self.member() {
                member.stop().await;
            }
            if !self.inner.tasks.shutdown(STOP_TIMEOUT).await {
                tracing::warn!(
                    "some of the node's background work did not stop in time; continuing without waiting for it"
                );
            }
        })
    }

    pub(crate) fn config(&self) -> &NodeConfig {
        &self.inner.config
    }

    pub(crate) fn context(&self) -> &NodeContext {
        &self.inner.context
    }

    pub(crate) fn api_counts(&self) -> &Arc<api::ResponseCounts> {
        &self.inner.api_counts
    }

    /// Returns the running member, if the node is in a swarm.
    pub fn member(&self) -> Option<Arc<Member>> {
        match self.state() {
            State::Active(member) | State::Leaving(member) => Some(member),
            State::Inactive | State::Pending(_) | State::Locked(_) | State::Waiting(..) | State::Broken(_) => None,
        }
    }

    /// Resolves with the reason when this manager's Raft fails permanently. A full disk or lost state does not count,
    /// because the member restarts its manager.
    pub async fn raft_broken(&self) -> String {
        loop {
            let manager = self.member().and_then(|member| member.manager());
            match manager
                .and_then(|manager| Some(manager.raft.view()).filter(|view| view.broken && !manager.can_recover()))
            {
                Some(view) => return view.stopped.unwrap_or_default(),
                None => tokio::time::sleep(RAFT_POLL_INTERVAL).await,
            }
        }
    }

    /// Returns this node's status in the swarm.
    pub fn local_view(&self) -> LocalView {
        match self.state() {
            State::Inactive => LocalView::default(),
            State::Pending(node_addr) => LocalView { state: LocalState::Pending, node_addr, ..Default::default() },
            State::Locked(_) => LocalView { state: LocalState::Locked, ..Default::default() },
            State::Active(member) | State::Leaving(member) => member.local_view(),
            State::Waiting(_, text) | State::Broken(text) => {
                LocalView { state: LocalState::Error(text), ..Default::default() }
            }
        }
    }

    pub(crate) fn is_leaving(&self) -> bool {
        matches!(self.state(), State::Leaving(_))
    }

    fn state(&self) -> State {
        self.inner.state.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_state(&self, state: State) {
        if let State::Inactive = state {
            self.inner.context.networks.leave();
        }
        *self.inner.state.write().unwrap_or_else(PoisonError::into_inner) = state;
    }

    /// Initializes a new single-node cluster.
    pub(crate) async fn init_swarm(&self, options: InitOptions) -> Result<NodeId, SwarmError> {
        if let State::Active(member) = self.state()
            && options.force_new_cluster
        {
            let _changing = self.inner.changing.try_lock().map_err(|_| busy())?;
            return self.force_new_cluster(member, &options).await;
        }
        let _changing = self.begin_change()?;
        let new_cluster = join::plan_init(&self.inner.config, &self.inner.context, options).await?;
        // Checks the control port first, as Docker does. A process that occupies it often occupies the gossip port too,
        // and the error for the control port is more informative.
        let addr = new_cluster.membership.listen_addr;
        drop(self.inner.context.env.net.listen(addr).await.map_err(|source| cannot_listen(addr, &source))?);
        let layout = &self.inner.layout;
        let node_id = new_cluster.membership.node_id.clone();
        let started = async {
            let lock = new_cluster.cluster.security.unlock_key.as_ref();
            layout.set_unfinished(&*self.inner.context.env.disk, true).await.map_err(internal)?;
            let keys = DiskKeys::create(layout, &self.inner.context, lock).await.map_err(internal)?;
            let disk = &*keys.encrypted_context(&self.inner.context).env.disk;
            new_cluster.identity.save(disk, layout.root()).await.map_err(internal)?;
            let parts = self.member_parts(new_cluster.membership.clone(), new_cluster.identity.clone(), keys);
            let member = Member::start(parts, &self.inner.tasks).await.map_err(member_error)?;
            let initialized = match member.init_cluster(&new_cluster).await {
                Ok(()) => new_cluster.membership.create(layout, disk).await.map_err(internal),
                Err(e) => Err(e),
            };
            match initialized {
                Ok(()) => Ok(member),
                Err(e) => {
                    member.stop().await;
                    Err(e)
                }
            }
        };
        match started.await {
            Ok(member) => {
                self.set_state(State::Active(member));
                Ok(node_id)
            }
            Err(e) => Err(self.roll_back(e).await),
        }
    }

    /// Joins a cluster. Waits for admission, and then for the node to become ready. [`JOIN_TIMEOUT`] limits each wait.
    pub(crate) async fn join_swarm(&self, options: JoinOptions) -> Result<(), SwarmError> {
        if let State::Active(member) = self.state() {
            return self.join_moved_manager(&member, &options.remote_addrs).await;
        }
        let changing = self.begin_change()?;
        let secret = self.join_secret(&options.join_token);
        let plan = join::plan_join(&self.inner.config, &self.inner.context, &options, secret).await?;
        self.set_state(State::Pending(plan.advertise_addr.ip().to_string()));
        // The timeout covers only the admission request, which waits for other nodes. Starting the member must not be
        // canceled halfway, because the background tasks that it has spawned would keep holding the ports.
        let admitted = tokio::time::timeout(JOIN_TIMEOUT, join::request_admission(&self.inner.context, &plan)).await;
        let timed_out =
            |_| Err(SwarmError::Unavailable(format!("failed to join: no manager answered within {JOIN_TIMEOUT:?}")));
        let admitted = match admitted.unwrap_or_else(timed_out) {
            Ok(admitted) => admitted,
            Err(e) => return Err(self.roll_back(e).await),
        };
        let (node_id, admitted_by) = (admitted.identity.node_id.clone(), admitted.admitted_by);
        let unfinished = UnfinishedJoin { node_id, admitted_by, plan };
        let member = match self.start_admitted(admitted, &options).await {
            Ok(member) => member,
            Err(error) => {
                let error = self.roll_back(error).await;
                return Err(match unfinished.withdraw(&self.inner.context).await {
                    Ok(()) => error,
                    Err(advice) => internal(format_args!("{error}; {advice}")),
                });
            }
        };
        *self.unfinished_join() = Some(unfinished);
        self.set_state(State::Active(member.clone()));
        *self.inner.joining.lock().unwrap_or_else(PoisonError::into_inner) = None;
        drop(changing);
        // The node is now a member, and continues in the background even after a timeout.
        match tokio::time::timeout(JOIN_TIMEOUT, member.wait_until_ready()).await {
            Ok(()) => {
                *self.unfinished_join() = None;
                Ok(())
            }
            Err(_) => {
                let conflict = member.session().borrow().address_conflict.clone();
                Err(conflict.map_or(SwarmError::JoinTimeout, SwarmError::Unavailable))
            }
        }
    }

    /// Stores the membership that a manager has granted, and starts the member.
    async fn start_admitted(
        &self,
        admitted: join::JoinGrant,
        options: &JoinOptions,
    ) -> Result<Arc<Member>, SwarmError> {
        let membership = admitted.fitted_membership(&self.inner.config, &self.inner.context, options)?;
        let join::JoinGrant { identity, unlock_key, .. } = admitted;
        // Check the control port before starting the agent. If the join fails, this node asks the manager to remove it
        // from the swarm. That works only until the agent opens a session.
        if identity.role == Role::Manager {
            let addr = membership.listen_addr;
            drop(self.inner.context.env.net.listen(addr).await.map_err(|source| cannot_listen(addr, &source))?);
        }
        let layout = &self.inner.layout;
        layout.set_unfinished(&*self.inner.context.env.disk, true).await.map_err(internal)?;
        let keys = DiskKeys::create(layout, &self.inner.context, unlock_key.as_ref()).await.map_err(internal)?;
        let disk = &*keys.encrypted_context(&self.inner.context).env.disk;
        identity.save(disk, layout.root()).await.map_err(internal)?;
        membership.create(layout, disk).await.map_err(internal)?;
        let parts = self.member_parts(membership, identity, keys);
        Member::start(parts, &self.inner.tasks).await.map_err(member_error)
    }

    fn unfinished_join(&self) -> std::sync::MutexGuard<'_, Option<UnfinishedJoin>> {
        self.inner.unfinished_join.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns this node's secret for joins with `token`. A join that timed out may still have registered the node and
    /// used up the token. A retry sends the same secret, which lets the managers recognize the node.
    fn join_secret(&self, token: &str) -> String {
        let mut joining = self.inner.joining.lock().unwrap_or_else(PoisonError::into_inner);
        let known = joining.take().filter(|(of, _)| of == token);
        let (_, secret) =
            joining.insert(known.unwrap_or_else(|| (token.to_owned(), self.inner.context.env.rand.id25())));
        secret.clone()
    }

    /// Leaves the cluster and deletes its state.
    pub(crate) async fn leave_swarm(&self, force: bool) -> Result<(), SwarmError> {
        let _changing = self.inner.changing.try_lock().map_err(|_| busy())?;
        if let State::Waiting(_, text) = self.state()
            && !force
        {
            return Err(SwarmError::Unavailable(format!("{text}; to leave the swarm anyway, use --force")));
        }
        if let State::Locked(_) | State::Waiting(..) = self.state() {
            locked::leave(force, &self.inner.layout, &self.inner.context).await?;
            let wiped = self.inner.layout.wipe(&*self.inner.context.env.disk).await;
            self.set_state(State::Inactive);
            return wiped.map_err(internal);
        }
        if let State::Broken(text) = self.state() {
            return Err(SwarmError::Unavailable(text));
        }
        let member = self.member().ok_or(SwarmError::NotInSwarm)?;
        member.leave(force).await?;
        self.set_state(State::Leaving(member.clone()));
        member.stop().await;
        let unfinished = self.unfinished_join().take();
        if let Some(unfinished) = unfinished {
            let _already_logged = unfinished.withdraw(&self.inner.context).await;
        }
        if let Err(e) = member.remove_containers().await {
            tracing::warn!(error = %e, "some containers of the swarm could not be removed; `docker ps` shows them");
        }
        let wiped = self.inner.layout.wipe(&*self.inner.context.env.disk).await;
        self.set_state(State::Inactive);
        wiped.map_err(internal)
    }

    /// Unlocks a locked manager's disk and starts the manager.
    pub(crate) async fn unlock_swarm(&self, key: &Key) -> Result<(), SwarmError> {
        let changing = self.inner.changing.try_lock().map_err(|_| busy())?;
        let State::Locked(locked) = self.state() else { return Err(SwarmError::NotLocked) };
        let keys = locked::unlock(&locked, key, &self.inner.layout, &self.inner.context)?;
        let started = self.resume_with(keys).await;
        let member = started.map_err(|e| internal(format_args!("swarm component could not be started: {e}")))?;
        self.set_state(State::Active(member.clone()));
        drop(changing);
        if tokio::time::timeout(UNLOCK_TIMEOUT, member.wait_until_ready()).await.is_err() {
            tracing::info!("this manager is unlocked and is waiting for a majority of the managers");
        }
        Ok(())
    }

    fn begin_change(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, SwarmError> {
        let guard = self.inner.changing.try_lock().map_err(|_| busy())?;
        match self.state() {
            State::Inactive => Ok(guard),
            State::Waiting(_, text) => {
                Err(SwarmError::Unavailable(format!("{} However, {text}", SwarmError::AlreadyInSwarm)))
            }
            State::Pending(_) | State::Locked(_) | State::Active(_) | State::Leaving(_) | State::Broken(_) => {
                Err(SwarmError::AlreadyInSwarm)
            }
        }
    }

    /// Returns to the inactive state after a failed init or join.
    async fn roll_back(&self, error: SwarmError) -> SwarmError {
        if let Err(e) = self.inner.layout.wipe(&*self.inner.context.env.disk).await {
            tracing::warn!(error = %e, "failed to clean up after the failed init or join");
        }
        self.set_state(State::Inactive);
        error
    }
}

fn busy() -> SwarmError {
    SwarmError::Unavailable(
        "another init, join, leave or unlock is in progress on this node; wait for it to finish".into(),
    )
}

fn member_error(e: MemberError) -> SwarmError {
    match e {
        MemberError::Manager(ManagerError::Listen { addr, source }) => cannot_listen(addr, &source),
        e => SwarmError::Internal(e.to_string()),
    }
}

/// Returns Docker's error message, followed by advice.
fn cannot_listen(addr: SocketAddr, source: &io::Error) -> SwarmError {
    let reason = match source.kind() {
        io::ErrorKind::AddrInUse => "address already in use".to_owned(),
        io::ErrorKind::AddrNotAvailable => "cannot assign requested address".to_owned(),
        _ => source.to_string(),
    };
    let advice = match source.kind() {
        io::ErrorKind::AddrInUse => {
            " (another swarm, such as Docker's own, may be using the port; stop it, or pass another --listen-addr to \
             `swarm init` or `swarm join`)"
        }
        io::ErrorKind::AddrNotAvailable => " (the listen address must be an address of this host)",
        _ => "",
    };
    SwarmError::Internal(format!(
        "manager stopped: failed to listen on remote API address: listen tcp {addr}: bind: {reason}{advice}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{FaultyDisk, test_context};
    use api::Swarm as _;
    use seams::Env;

    // Promise: join-failed
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn join_that_cannot_write_its_disk_leaves_no_node() {
        let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let config = |n: usize| NodeConfig {
            listen_addr: format!("127.65.29.{}:2377", n + 1),
            ..NodeConfig::new(dirs[n].path())
        };
        let manager = Node::open(config(0), test_context()).await.unwrap();
        manager.init(InitOptions::default()).await.unwrap();
        let state = async || manager.store().unwrap().current().await.unwrap();
        let plain = test_context();
        let disk = FaultyDisk::new(plain.env.disk.clone(), Duration::ZERO);
        disk.failures.store(1, std::sync::atomic::Ordering::SeqCst);
        let full = NodeContext { env: Env { disk, ..plain.env.clone() }, ..plain };
        let worker = Node::open(config(1), full).await.unwrap();
        let join_token = state().await.cluster().unwrap().join_tokens.worker.clone();
        let options = JoinOptions { remote_addrs: vec![config(0).listen_addr], join_token, ..Default::default() };
        worker.join(options.clone()).await.unwrap_err();
        assert_eq!(state().await.nodes().len(), 1);
        worker.join(options).await.unwrap();
        assert_eq!(state().await.nodes().len(), 2);
        worker.shutdown().await;
        manager.shutdown().await;
    }

    /// A membership file that is being written when the node leaves must not reappear afterward.
    // Promise: rest-left
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn late_membership_write_does_not_survive_leave() {
        let dir = tempfile::tempdir().unwrap();
        let config = NodeConfig { listen_addr: "127.65.0.3:2377".into(), ..NodeConfig::new(dir.path()) };
        let plain = test_context();
        let disk = FaultyDisk::new(plain.env.disk.clone(), Duration::from_millis(500));
        let slow = NodeContext { env: Env { disk, ..plain.env.clone() }, ..plain.clone() };
        let node = Node::open(config.clone(), slow).await.unwrap();
        node.init(InitOptions::default()).await.unwrap();
        let member = node.member().unwrap();
        let dropped = tokio::time::timeout(Duration::from_millis(1), member.save()).await;
        assert!(dropped.is_err(), "the write is still in flight");
        drop(member);
        node.leave(true).await.unwrap();
        // Longer than the delayed write takes.
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(plain.env.disk.read(&Layout::new(dir.path()).membership()).await.unwrap(), None);
        node.shutdown().await;
        Node::open(config, plain).await.unwrap().shutdown().await;
    }
}
