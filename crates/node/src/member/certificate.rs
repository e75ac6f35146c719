//! The member's certificate: it becomes what the managers say and the clock asks for, and the node what it says.

use super::{Member, RETRY_DELAY};
use crate::join::new_raft_id;
use agent::SessionInfo;
use ca::Identity;
use identity::{
    DesiredCertificate, RENEWAL_CHECK_INTERVAL, RenewalClient, RenewalReason, RenewalResult, RenewalSchedule,
};
use model::{Role, UnlockKey};
use seams::Rand;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use store::StoreClient;

/// Between two tries to start the manager's part.
const START_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Keeps the certificate: what is remembered between two looks.
pub(super) struct RenewalState {
    renewal: RenewalSchedule,
    /// Log index of the cluster whose roots are trusted: what is said of an older one is out of date.
    cluster_version: u64,
    /// The manager's part could not be started (its port was taken, say): it is tried again.
    manager_is_missing: bool,
}

fn desired(session_info: &SessionInfo) -> DesiredCertificate {
    DesiredCertificate {
        role: session_info.desired_role,
        granted_after: session_info.certificate_after,
        roots_pem: session_info.root_certificate_pem.clone(),
        attested: session_info.certificate_attested,
        expiry: session_info.node_cert_expiry,
    }
}

// === impl RenewalState ===

impl RenewalState {
    pub(super) fn new(identity: &Identity, rand: &dyn Rand) -> RenewalState {
        RenewalState { renewal: RenewalSchedule::new(identity, rand), cluster_version: 0, manager_is_missing: false }
    }
}

// === impl Member ===

impl Member {
    /// Brings certificate and trust to what the managers say and the clock asks for, as far as that can be done now. Returns
    /// how long to wait before the next look.
    pub(super) async fn maintain_certificate(
        self: &Arc<Self>,
        session_info: &SessionInfo,
        state: &mut RenewalState,
    ) -> Duration {
        if state.manager_is_missing {
            state.manager_is_missing = !self.try_start_manager().await;
        }
        let wait = self.check_certificate(session_info, state).await;
        if state.manager_is_missing { wait.min(START_RETRY_DELAY) } else { wait }
    }

    async fn check_certificate(self: &Arc<Self>, session_info: &SessionInfo, state: &mut RenewalState) -> Duration {
        self.update_trust(session_info, state).await;
        let (now, desired) = (self.context.env.clock.unix_now(), desired(session_info));
        let Some(trigger) = state.renewal.reason(&self.identity(), &desired, now) else {
            return state.renewal.next_check(now);
        };
        let wait = state.renewal.delay_for(trigger, &*self.context.env.rand);
        if !wait.is_zero() {
            return wait.min(RENEWAL_CHECK_INTERVAL);
        }
        if let Err(reason) = self.renew(&desired, state).await {
            self.log_renewal_failure(trigger, &reason);
            return state.renewal.failed(trigger);
        }
        let identity = self.identity();
        let still_needed = state.renewal.reason(&identity, &desired, now) == Some(trigger);
        if still_needed { state.renewal.renewal_was_ineffective(trigger, &identity, now) } else { RETRY_DELAY }
    }

    /// That the certificate has run out, in Docker's words and with the times; `None` when it has not.
    pub(crate) fn expiry_error(&self) -> Option<String> {
        let ((_, until), now) = (self.identity().validity(), self.context.env.clock.unix_now());
        let subject = format!("this node ({})", self.identity().node_id);
        let details = (now > until).then(|| ca::validity_error(&subject, (Duration::ZERO, until), now)).flatten()?;
        Some(format!("{} ({details})", docker_api::errors::CERTIFICATES_EXPIRED))
    }

    /// Says that there is no new certificate yet, the louder the more it matters.
    fn log_renewal_failure(&self, trigger: RenewalReason, reason: &str) {
        let ((_, until), now) = (self.identity().validity(), self.context.env.clock.unix_now());
        let (until, clock) = (ca::format_utc(until), ca::format_utc(now));
        match trigger {
            RenewalReason::Role | RenewalReason::Promotion => {
                tracing::debug!(?trigger, reason, "no new certificate yet")
            }
            _ => {
                tracing::warn!(
                    ?trigger,
                    reason,
                    until,
                    clock,
                    "this node's certificate could not be renewed; trying again"
                )
            }
        }
    }

    /// Trusts the roots that the managers name, as far as this node's own certificate leads to one of them; if it does not, a
    /// new certificate brings them along.
    async fn update_trust(self: &Arc<Self>, session_info: &SessionInfo, state: &mut RenewalState) {
        let (roots, version) = (&session_info.root_certificate_pem, session_info.cluster_version);
        let identity = self.identity();
        if roots.is_empty() || version < state.cluster_version {
            return;
        }
        if *roots == identity.root_pem {
            state.cluster_version = version;
            return;
        }
        match identity.with_trust(roots.clone()) {
            Ok(identity) => {
                if let Err(reason) = self.adopt(identity, None, state).await {
                    tracing::error!(reason, "the root certificates that the swarm trusts could not be saved");
                    return;
                }
                state.cluster_version = version;
                tracing::info!("the root certificates that this node trusts have changed");
            }
            Err(e) => tracing::debug!(error = %e, "the swarm's root certificates are taken with the next certificate"),
        }
    }

    /// Gets a certificate as the managers think it should be, and becomes what it says.
    async fn renew(self: &Arc<Self>, desired: &DesiredCertificate, state: &mut RenewalState) -> Result<(), String> {
        let renewed = self.request_renewal(desired).await?;
        self.adopt(renewed.identity, renewed.unlock_key, state).await?;
        // Not the greater of the two: the answer is from the state of now, which may be that of a backup.
        state.cluster_version = renewed.cluster_version;
        let identity = self.identity();
        state.renewal.renewed(&identity, &*self.context.env.rand);
        tracing::info!(role = ?identity.role, until = ca::format_utc(identity.validity().1), "this node has a new certificate");
        Ok(())
    }

    async fn request_renewal(&self, desired: &DesiredCertificate) -> Result<RenewalResult, String> {
        let leader = self.manager().filter(|m| m.raft.view().role == raft::Role::Leader);
        let leader_here = leader.as_ref().map(|m| (&*m.client as &dyn StoreClient, &m.signers));
        let managers =
            RenewalClient { local_leader: leader_here, channels: &self.channels, addrs: self.manager_addrs() };
        managers.renew(&self.identity(), desired).await
    }

    /// Saves an identity, and acts on it from then on: new connections use it, those that stand go on.
    async fn adopt(
        self: &Arc<Self>,
        identity: Identity,
        unlock_key: Option<UnlockKey>,
        state: &mut RenewalState,
    ) -> Result<(), String> {
        identity.save(&*self.context.env.disk, self.layout.root()).await.map_err(|e| e.to_string())?;
        let before = self.identity().role;
        let (now, identity) = (identity.role, Arc::new(identity));
        match (before, now) {
            (Role::Worker, Role::Manager) => {
                self.identity.send_replace(Some(identity));
                // Before there is a log. When that fails, it follows as soon as the manager has read the state.
                if unlock_key.is_some()
                    && let Err(reason) = self.apply_lock(unlock_key).await
                {
                    tracing::warn!(reason, "this manager's disk is not locked as the swarm says yet");
                }
                state.manager_is_missing = !self.try_start_manager().await;
            }
            (Role::Manager, Role::Worker) => {
                state.manager_is_missing = false;
                self.stop_manager().await;
                // Before anybody hears of it: a worker's data keys are not locked, and the log has the swarm's secrets.
                self.discard_raft_state().await;
                self.identity.send_replace(Some(identity));
            }
            (Role::Worker, Role::Worker) | (Role::Manager, Role::Manager) => {
                self.identity.send_replace(Some(identity));
            }
        }
        Ok(())
    }

    /// A worker has no Raft log, unless a crash came between a demotion's certificate and the rest of it. It would keep the
    /// group's secrets, and a later promotion would go on from it.
    pub(super) async fn finish_demotion(&self) {
        let left = self.context.env.disk.list(&self.layout.raft()).await;
        if left.is_ok_and(|files| !files.is_empty()) {
            tracing::info!("a demotion of this node was cut short; its Raft log is removed now");
            self.discard_raft_state().await;
        }
    }

    async fn try_start_manager(self: &Arc<Self>) -> bool {
        let started = self.start_manager().await;
        if let Err(e) = &started {
            tracing::error!(error = %e, "this node cannot act as the manager that it should be; trying again");
        }
        started.is_ok()
    }

    /// A demoted manager's log and Raft id are of no use to anybody; should it be promoted again, it joins as a new one.
    async fn discard_raft_state(&self) {
        let raft_id = new_raft_id(&*self.context.env.rand);
        self.membership.send_modify(|m| m.raft_id = raft_id);
        self.save().await;
        if let Err(e) = self.context.env.disk.remove_dir(&self.layout.raft()).await {
            tracing::warn!(error = %e, "the Raft log of the demoted manager could not be removed");
        }
        self.gossip_members.send_replace(BTreeSet::new());
    }
}
