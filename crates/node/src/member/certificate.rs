//! Renews this node's certificate before it expires, or when the managers request a renewal. Switches the node to the
//! role that the new certificate grants.

use super::{Member, RETRY_DELAY};
use crate::member::join::new_raft_id;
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

/// The delay between attempts to start the manager.
pub(super) const START_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The interval at which a manager that has lost state looks for a quorum.
const HEAL_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The certificate renewal state between two checks.
pub(super) struct RenewalState {
    renewal: RenewalSchedule,
    /// The version (Raft log index) of the cluster object from which this node took its trusted root CAs. If a manager
    /// sends a `SessionInfo` with a lower version, its root CAs are stale.
    cluster_version: u64,
    /// Whether the manager failed to start, for example because its port was in use, and must be retried.
    pub(super) manager_is_missing: bool,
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
    /// Updates the trusted root CAs, renews the certificate if it is due, and retries a failed manager start. Returns
    /// the delay until the next check.
    pub(super) async fn maintain_certificate(
        self: &Arc<Self>,
        session_info: &SessionInfo,
        state: &mut RenewalState,
    ) -> Duration {
        if state.manager_is_missing {
            state.manager_is_missing = !self.try_start_manager().await;
        }
        let wait = self.check_certificate(session_info, state).await;
        let retry = if self.state_loss().is_some() { HEAL_RETRY_DELAY } else { START_RETRY_DELAY };
        if state.manager_is_missing { wait.min(retry) } else { wait }
    }

    async fn check_certificate(self: &Arc<Self>, session_info: &SessionInfo, state: &mut RenewalState) -> Duration {
        self.update_trust(session_info, state).await;
        let (now, desired) = (self.context.env.clock.unix_now(), desired(session_info));
        // If the clock is in the past, the new certificate is expired for every node with a correct clock. Several
        // managers with such certificates could not elect a leader to replace them.
        let is_alone = || self.manager().is_some_and(|manager| manager.client.local().nodes().len() == 1);
        let trigger = state.renewal.reason(&self.identity(), &desired, now);
        let Some(trigger) = trigger.filter(|reason| *reason != RenewalReason::FarInFuture || is_alone()) else {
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

    /// Returns Docker's error message, with the times, if the certificate has expired.
    pub(crate) fn expiry_error(&self) -> Option<String> {
        let ((_, until), now) = (self.identity().validity(), self.context.env.clock.unix_now());
        let subject = format!("this node ({})", self.identity().node_id);
        let details = (now > until).then(|| ca::validity_error(&subject, (Duration::ZERO, until), now)).flatten()?;
        Some(format!("{} ({details})", docker_api::errors::CERTIFICATES_EXPIRED))
    }

    /// Logs a failed renewal, at a level that depends on its urgency.
    fn log_renewal_failure(&self, trigger: RenewalReason, reason: &str) {
        let ((_, until), now) = (self.identity().validity(), self.context.env.clock.unix_now());
        let (until, clock) = (ca::format_utc(until), ca::format_utc(now));
        match trigger {
            RenewalReason::Role | RenewalReason::Promotion => {
                tracing::debug!(?trigger, reason, "failed to get a certificate for the node's new role; retrying")
            }
            _ => {
                tracing::warn!(
                    ?trigger,
                    reason,
                    expires = until,
                    clock,
                    "failed to renew this node's certificate; retrying"
                )
            }
        }
    }

    /// Trusts the root CAs that the managers sent in `session_info`, provided that this node's certificate chains to
    /// one of them. Otherwise the node adopts those root CAs together with its next certificate.
    async fn update_trust(self: &Arc<Self>, session_info: &SessionInfo, state: &mut RenewalState) {
        let (roots, version) = (&session_info.root_certificate_pem, session_info.cluster_version);
        let identity = self.identity();
        if roots.is_empty() || version < state.cluster_version && !session_info.is_from_other_history {
            return;
        }
        if *roots == identity.root_pem {
            state.cluster_version = version;
            return;
        }
        match identity.with_trust(roots.clone()) {
            Ok(identity) => {
                if let Err(reason) = self.adopt(identity, None, state).await {
                    tracing::error!(reason, "failed to save the new root certificates on this node; retrying later");
                    return;
                }
                state.cluster_version = version;
                tracing::info!("the root certificates that this node trusts have changed");
            }
            Err(e) => {
                tracing::debug!(error = %e, "this node will trust the new root CAs after renewing its certificate")
            }
        }
    }

    /// Obtains the desired certificate and switches to its role.
    async fn renew(self: &Arc<Self>, desired: &DesiredCertificate, state: &mut RenewalState) -> Result<(), String> {
        let renewed = self.request_renewal(desired).await?;
        if renewed.identity.role == Role::Worker {
            self.check_may_be_demoted().await?;
        }
        // A manager whose clock is far behind issues expired certificates. Adopting one would lock this node out.
        let (until, now) = (renewed.identity.validity().1, self.context.env.clock.unix_now());
        if until < now && now <= self.identity().validity().1 {
            return Err(format!(
                "the manager issued a certificate that expired at {}; check that the clocks of this node and the \
                 managers are correct",
                ca::format_utc(until)
            ));
        }
        self.adopt(renewed.identity, renewed.unlock_key, state).await?;
        // A renewal response is never stale, so accept its version even if it is lower than the current one. The
        // version decreases when the swarm is restored from a backup.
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

    /// Saves an identity and starts using it. New connections use it, and existing ones continue.
    async fn adopt(
        self: &Arc<Self>,
        identity: Identity,
        unlock_key: Option<UnlockKey>,
        state: &mut RenewalState,
    ) -> Result<(), String> {
        let before = self.identity().role;
        if (before, identity.role) == (Role::Worker, Role::Manager) {
            // A disk that was restored from before a promotion has an ID that has already voted.
            self.membership.send_modify(|membership| membership.raft_id = new_raft_id(&*self.context.env.rand));
            self.membership().save(&self.layout, &*self.context.env.disk).await.map_err(|e| e.to_string())?;
        }
        identity.save(&*self.context.env.disk, self.layout.root()).await.map_err(|e| e.to_string())?;
        let (now, identity) = (identity.role, Arc::new(identity));
        match (before, now) {
            (Role::Worker, Role::Manager) => {
                self.identity.send_replace(Some(identity));
                // Apply autolock to the disk encryption keys before the manager writes a Raft log. If this fails,
                // `follow_autolock` retries once the manager has loaded the swarm state.
                if unlock_key.is_some()
                    && let Err(reason) = self.apply_lock(unlock_key).await
                {
                    tracing::warn!(
                        reason,
                        "failed to apply the swarm's autolock setting to this manager's disk; retrying"
                    );
                }
                state.manager_is_missing = !self.try_start_manager().await;
            }
            (Role::Manager, Role::Worker) => {
                state.manager_is_missing = false;
                self.stop_comparing().await;
                *self.healing.lock() = Default::default();
                self.waiting_for_space.store(false, std::sync::atomic::Ordering::Relaxed);
                self.stop_manager().await;
                // Remove the Raft log first, because it contains the swarm's secrets. As soon as `self.identity` has
                // the worker role, autolock stops protecting this disk.
                self.discard_raft_state().await;
                self.identity.send_replace(Some(identity));
            }
            (Role::Worker, Role::Worker) | (Role::Manager, Role::Manager) => {
                self.identity.send_replace(Some(identity));
            }
        }
        Ok(())
    }

    /// Removes a Raft log left by a crash in the middle of a demotion. The log contains the swarm's secrets, and must
    /// not be reused if the node is promoted again.
    ///
    /// It first waits for a session, which proves that another manager has the state. The log may instead be the last
    /// copy, beside a certificate that was restored from before a promotion.
    pub(super) async fn finish_demotion(&self) {
        if self.has_leftover_log().await && self.session().wait_for(|session| session.connected).await.is_ok() {
            tracing::info!("a demotion of this node was interrupted; removing its Raft log now");
            self.discard_raft_state().await;
        }
    }

    /// Returns whether this node is a worker that has Raft files.
    pub(super) async fn has_leftover_log(&self) -> bool {
        self.identity().role == Role::Worker
            && self.context.env.disk.list(&self.layout.raft()).await.is_ok_and(|files| !files.is_empty())
    }

    async fn try_start_manager(self: &Arc<Self>) -> bool {
        let started = async {
            Ok::<_, crate::manager::ManagerError>(
                self.inspect_after_full_disk().await? && self.try_heal().await && self.start_manager_if_space().await?,
            )
        };
        let started = started.await;
        if let Err(e) = &started {
            tracing::error!(error = %e, "failed to start the manager on this node; retrying");
        }
        started.unwrap_or(false)
    }

    /// Discards a demoted manager's log and Raft ID. If the node is promoted again, it joins as a new member.
    async fn discard_raft_state(&self) {
        let raft_id = new_raft_id(&*self.context.env.rand);
        self.membership.send_modify(|m| m.raft_id = raft_id);
        self.save().await;
        if let Err(e) = self.context.env.disk.remove_dir(&self.layout.raft()).await {
            tracing::warn!(
                error = %e,
                "failed to remove this demoted manager's Raft log in {}; restart the daemon to retry",
                self.layout.raft().display()
            );
        }
        self.gossip_members.send_replace(BTreeSet::new());
    }
}
