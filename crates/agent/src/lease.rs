//! Holds the node's lease on the volumes that have a standby. ADR 32 has the protocol.
//!
//! The lease's volumes are on disk, so that their containers wait for a renewal even after a reboot.

use crate::handle::WorkerHandle;
use crate::standalone::ManagerSession;
use crate::{AgentContext, names};
use engine::EngineError;
use model::{Lease, LeaseIntent, LeaseRequest, LeaseResponse, LeaseState, Task, TaskId, VolumeName, persisted};
use rpc::proto::dispatcher::RenewLeaseRequest;
use seams::{Disk, RetryLog};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::{Mutex, Notify};
use tokio::time::{sleep, timeout};

const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a failed request, and between two attempts to start a container.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(200);
/// A request that takes longer is repeated, perhaps with another manager.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a stopping daemon waits for an answer of the managers. It covers a leader election.
const STOP_PATIENCE: Duration = Duration::from_secs(5);

/// The node's side of its lease.
pub(crate) struct LeaseHolder {
    held: Mutex<Held>,
    /// Held during a request. It is true once the daemon has begun to give the lease back.
    turn: Mutex<bool>,
    /// Whether the node is the source of a standby.
    has_standbys: AtomicBool,
    wakeup: Notify,
}

#[derive(Default)]
struct Held {
    volumes: BTreeSet<VolumeName>,
    /// Whether the file has `volumes`.
    is_saved: bool,
    /// The epoch of the lease that the engine enforces.
    enforced: Option<u64>,
    /// The engine's uptime until which the containers may run. It is zero until this process has got a renewal.
    deadline: Duration,
    /// The tasks that were assigned before another node took their volumes over.
    barred: BTreeSet<TaskId>,
    failures: RetryLog,
}

/// Returns the file that has the lease's volumes.
pub(crate) fn file_path(state_file: &Path) -> PathBuf {
    state_file.with_file_name("lease")
}

fn mounts_any(task: &Task, volumes: &BTreeSet<VolumeName>) -> bool {
    !volumes.is_empty() && task.local_mounts().any(|mount| volumes.contains(&mount.name))
}

// === impl LeaseHolder ===

impl LeaseHolder {
    /// Reads the volumes of the last lease.
    pub(crate) async fn read(disk: &dyn Disk, state_file: &Path) -> LeaseHolder {
        let read = async {
            let bytes = disk.read(&file_path(state_file)).await.map_err(|error| error.to_string())?;
            bytes.map_or(Ok(BTreeSet::new()), |bytes| persisted::decode(&bytes).map_err(|error| error.to_string()))
        };
        let volumes = read.await.inspect_err(|error| tracing::warn!("failed to read the node's last lease: {error}"));
        let held = Held { is_saved: volumes.is_ok(), volumes: volumes.unwrap_or_default(), ..Held::default() };
        LeaseHolder {
            held: Mutex::new(held),
            turn: Mutex::default(),
            has_standbys: AtomicBool::default(),
            wakeup: Notify::new(),
        }
    }

    /// Tells whether the node is the source of a standby. No other node asks for a lease.
    pub(crate) fn set_has_standbys(&self, has_standbys: bool) {
        if !self.has_standbys.swap(has_standbys, Ordering::Relaxed) && has_standbys {
            self.wakeup.notify_one();
        }
    }

    async fn is_needed(&self) -> bool {
        self.has_standbys.load(Ordering::Relaxed) || !self.held.lock().await.volumes.is_empty()
    }
}

/// Renews the lease until the agent stops.
pub(crate) async fn maintain(context: &AgentContext, worker: &WorkerHandle) {
    let (holder, mut failures) = (&context.lease, RetryLog::default());
    // The worker knows the node's containers once it answers.
    worker.flush().await;
    loop {
        while !holder.is_needed().await {
            holder.wakeup.notified().await;
        }
        let pause = match request(context, worker, LeaseIntent::Renew).await {
            Ok(_) => {
                if let Some(outage) = failures.succeeded() {
                    tracing::info!("the lease on this node's volumes is renewed again {outage}");
                }
                RENEWAL_INTERVAL
            }
            Err(error) => {
                if let Some(error) = failures.failed(error) {
                    let seconds = Lease::DURATION.as_secs();
                    tracing::info!(
                        "failed to renew the lease, without which stacks with a standby are suspended after \
                         {seconds} s: {error}"
                    );
                }
                RETRY_DELAY
            }
        };
        sleep(pause).await;
    }
}

/// Moves the node's stacks to their standbys. It ends early if the managers do not answer.
pub(crate) async fn hand_over(context: &AgentContext, worker: &WorkerHandle) {
    if context.lease.is_needed().await {
        tracing::info!("the host is shutting down, so its stacks move to their standbys");
        while insist(context, worker, LeaseIntent::HandOver).await.is_some_and(|response| response.is_handing_over) {
            sleep(RETRY_DELAY).await;
        }
    }
}

/// Gives the lease back, so that the containers keep running without the daemon.
pub(crate) async fn release(context: &AgentContext, worker: &WorkerHandle) {
    let is_held = {
        let mut is_releasing = context.lease.turn.lock().await;
        *is_releasing = true;
        !context.lease.held.lock().await.volumes.is_empty()
    };
    if is_held && insist(context, worker, LeaseIntent::Release).await.is_none() {
        tracing::warn!(
            "no manager has taken this node's lease back, so its stacks with a standby are suspended until one renews it"
        );
    }
}

/// Returns true if the task's container may start. Its ID must be in the task's status.
pub(crate) async fn admit(context: &AgentContext, worker: &WorkerHandle, task: &Task) -> bool {
    // The lock must not wait for the disk.
    if mounts_any(task, &context.lease.held.lock().await.volumes) {
        worker.flush().await;
    }
    let held = context.lease.held.lock().await;
    if held.barred.contains(&task.id) {
        return false;
    }
    if !mounts_any(task, &held.volumes) {
        return true;
    }
    // A lease that the engine cannot enforce allows no failover.
    held.is_valid(context) && (held.enforce(context, worker).await.is_ok() || held.enforced.is_none())
}

/// Repeats a request until it is granted, or the patience ends.
async fn insist(context: &AgentContext, worker: &WorkerHandle, intent: LeaseIntent) -> Option<LeaseResponse> {
    let attempts = async {
        loop {
            match request(context, worker, intent).await {
                Ok(response) => return response,
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    };
    timeout(STOP_PATIENCE, attempts).await.ok()
}

/// Sends one request, and acts on the response. Fails unless it is granted.
async fn request(context: &AgentContext, worker: &WorkerHandle, intent: LeaseIntent) -> Result<LeaseResponse, String> {
    let is_releasing = context.lease.turn.lock().await;
    let intent = if *is_releasing { LeaseIntent::Release } else { intent };
    let ManagerSession { mut client, session_id } =
        context.networks.node.standalone.current_session().ok_or("the node has no session with a manager")?;
    let sent = {
        let held = context.lease.held.lock().await;
        LeaseRequest { intent, enforced: held.enforced, volumes: held.volumes.clone() }
    };
    let request = persisted::encode(&sent).map_err(|error| error.to_string())?;
    let deadline = context.engine.uptime().map_err(|error| error.to_string())? + Lease::DURATION;
    let response = timeout(REQUEST_TIMEOUT, client.renew_lease(RenewLeaseRequest { session_id, request })).await;
    let response = response.map_err(|_| "the manager did not answer")?.map_err(|status| rpc::describe(&status))?;
    let response: LeaseResponse = persisted::decode(&response.get_ref().response).map_err(|error| error.to_string())?;

    if !response.lost.is_empty() {
        context.lease.held.lock().await.barred =
            worker.live_tasks(|task| mounts_any(task, &response.lost)).into_keys().collect();
    }
    kill_users(context, &response.lost).await.map_err(|error| error.message)?;
    if !response.is_granted {
        return Err("the managers have marked the node as down".into());
    }
    context.lease.held.lock().await.accept(context, worker, response.lease.as_ref(), deadline).await;
    Ok(response)
}

/// Kills the tasks' containers with these volumes. A graceful stop would let them answer clients.
async fn kill_users(context: &AgentContext, volumes: &BTreeSet<VolumeName>) -> Result<(), model::VolumeFailure> {
    for volume in volumes {
        for user in context.engine.volume_users(volume).await?.into_iter().filter(engine::VolumeUser::is_running) {
            let container = user.container;
            if names::task_of(&container.name, &container.labels, &context.config.node_id).is_some() {
                tracing::warn!(container = container.name, %volume, "killing a container whose volume has failed over");
                context.engine.stop(&container.id, Duration::ZERO).await?;
            }
        }
    }
    Ok(())
}

// === impl Held ===

impl Held {
    fn is_valid(&self, context: &AgentContext) -> bool {
        context.engine.uptime().is_ok_and(|now| now < self.deadline)
    }

    /// Lets the engine suspend the containers of the lease's volumes at the deadline.
    async fn enforce(&self, context: &AgentContext, worker: &WorkerHandle) -> Result<(), EngineError> {
        let containers = worker.live_tasks(|task| mounts_any(task, &self.volumes)).into_values().flatten().collect();
        context.engine.suspend_at(context.config.node_id.as_str(), &containers, self.deadline).await
    }

    /// Replaces the lease with the granted one.
    async fn accept(
        &mut self,
        context: &AgentContext,
        worker: &WorkerHandle,
        lease: Option<&Lease>,
        deadline: Duration,
    ) {
        let volumes = lease.map(|lease| lease.volumes.clone()).unwrap_or_default();
        self.is_saved &= volumes == self.volumes;
        (self.volumes, self.deadline, self.enforced) = (volumes, deadline, None);
        let mut result = Ok(());
        if lease.is_some() {
            result = self.enforce(context, worker).await.map_err(|error| error.to_string());
        }
        // The managers do not count on a lease that they have only offered, and its old deadline must not stay in force.
        if lease.is_none_or(|lease| result.is_err() && lease.state == LeaseState::Offered) {
            let canceled = context.engine.cancel_suspension(context.config.node_id.as_str()).await;
            result = result.and(canceled.map_err(|error| error.to_string()));
        }
        match result.and(self.save(context).await) {
            Ok(()) => {
                self.enforced = lease.map(|lease| lease.epoch);
                self.failures.succeeded();
            }
            Err(error) => {
                if let Some(error) = self.failures.failed(error) {
                    tracing::warn!(
                        "this node cannot enforce its lease, so a failover of its stacks needs a command: {error}"
                    );
                }
            }
        }
    }

    async fn save(&mut self, context: &AgentContext) -> Result<(), String> {
        if !self.is_saved {
            let file = file_path(&context.config.state_file);
            let bytes = persisted::encode(&self.volumes).map_err(|error| error.to_string())?;
            let written = context.env.disk.write_atomic(&file, bytes.into(), 0o600).await;
            written.map_err(|error| format!("failed to write {}: {error}", file.display()))?;
            self.is_saved = true;
        }
        Ok(())
    }
}
