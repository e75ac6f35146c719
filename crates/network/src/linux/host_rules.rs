//! Maintains Swarmlite's nftables tables in the host's namespace, and detects changes to the host's firewall.
//!
//! `nft flush ruleset` removes the tables. Until they are back, published ports are closed and nothing filters the
//! tunnels' packets. A background task therefore restores them at once, without waiting for a reconciliation.

use super::{HOST_NAMESPACE, MIN_WATCH_INTERVAL, WATCH_INTERVAL, firewall};
use crate::balance::{
    ChangeListener, Family, HostRules, MESH_TABLE, Namespace, NamespaceError, RuleManager, TunnelFilter,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::{Mutex, Notify};
use tokio::time::{sleep, timeout};

/// The table of [`TunnelFilter`].
const TUNNEL_TABLE: &str = "swarmlite_tunnels";

/// The manager of the host's rules.
pub(super) struct HostRuleManager {
    manager: Mutex<RuleManager<HostRules>>,
    /// Whether another process has changed the firewall since it was last read. `manager` forgets such a change after
    /// two updates, which on a busy node can both happen before the next check.
    is_firewall_changed: AtomicBool,
    /// Signals that another process has removed a table.
    table_lost: Notify,
}

fn new_manager() -> RuleManager<HostRules> {
    RuleManager::new(Namespace::at(HOST_NAMESPACE))
}

async fn is_table_lost(manager: &RuleManager<HostRules>) -> bool {
    manager.is_table_missing(Family::Ip, MESH_TABLE, |rules| rules.0.is_used()).await
        || manager.is_table_missing(Family::Inet, TUNNEL_TABLE, |rules| rules.1 != TunnelFilter::default()).await
}

// === impl HostRuleManager ===

impl HostRuleManager {
    pub(super) fn new() -> HostRuleManager {
        HostRuleManager {
            manager: Mutex::new(new_manager()),
            is_firewall_changed: AtomicBool::new(false),
            table_lost: Notify::new(),
        }
    }

    /// Applies the rules.
    pub(super) async fn apply(&self, rules: HostRules) -> Result<(), NamespaceError> {
        let mut manager = self.manager.lock().await;
        if is_table_lost(&manager).await {
            return self.restore(&mut manager, rules).await;
        }
        manager.apply(rules).await?;
        if manager.is_modified_externally().await {
            self.is_firewall_changed.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    /// Applies the rules with a new manager, which also checks all flows. A UDP flow that began while the tables were
    /// missing would otherwise stay untranslated for as long as its client keeps sending.
    async fn restore(&self, manager: &mut RuleManager<HostRules>, rules: HostRules) -> Result<(), NamespaceError> {
        tracing::info!("another process removed Swarmlite's nftables tables; restoring them");
        *manager = new_manager();
        let applied = manager.apply(rules).await.map(drop);
        // The new manager notices only later changes, so the firewall must be read after this point.
        self.is_firewall_changed.store(true, Ordering::Relaxed);
        self.table_lost.notify_one();
        applied
    }

    /// Restores the tables whenever another process removes them, until the future is dropped.
    pub(super) async fn keep_tables(self: Arc<Self>) {
        let changes = ChangeListener::nftables();
        loop {
            let mut manager = self.manager.lock().await;
            if is_table_lost(&manager).await
                && let Some(rules) = manager.applied().cloned()
                && let Err(error) = self.restore(&mut manager, rules).await
            {
                tracing::warn!(%error, "failed to restore Swarmlite's nftables tables; retrying");
            }
            drop(manager);
            // Avoid a busy loop if another process keeps changing the rules.
            sleep(MIN_WATCH_INTERVAL).await;
            match &changes {
                Ok(changes) => drop(timeout(WATCH_INTERVAL, changes.next()).await),
                Err(_) => sleep(WATCH_INTERVAL).await,
            }
        }
    }

    /// Forgets earlier changes to the firewall. Call it before reading the firewall's state.
    pub(super) fn forget_firewall_changes(&self) {
        self.is_firewall_changed.store(false, Ordering::Relaxed);
    }

    /// Waits until the firewall's state must be read again.
    pub(super) async fn wait_for_firewall_change(self: Arc<Self>) {
        while timeout(WATCH_INTERVAL, self.table_lost.notified()).await.is_err() {
            let manager = self.manager.lock().await;
            if self.is_firewall_changed.load(Ordering::Relaxed) || manager.is_modified_externally().await {
                return;
            }
            let is_used = manager.applied().is_some_and(|rules| rules.0.is_used());
            drop(manager);
            if is_used && firewall::is_closed_by_legacy_rules().await {
                return;
            }
        }
    }
}
