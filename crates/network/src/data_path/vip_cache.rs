//! Computes each container's load balancing rules for service virtual IPs (VIPs), using a per-network cache.

use crate::DesiredNetworks;
use crate::balance::{VipRules, vip_rules};
use crate::driver::DriverState;
use model::NetworkId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

/// Caches each network's rules, which all containers on the network share.
#[derive(Default)]
pub(super) struct VipRuleCache(Mutex<Option<CachedRules>>);

/// The desired state, and the rules that were computed from it. The reference is weak, so that an outdated state
/// is freed.
type CachedRules = (Weak<DesiredNetworks>, BTreeMap<NetworkId, VipRules>);

// === impl VipRuleCache ===

impl VipRuleCache {
    /// Returns the rules for the container in a sandbox.
    pub(super) fn rules_for(&self, sandbox: &str, desired: &Arc<DesiredNetworks>, state: &DriverState) -> VipRules {
        let mut cached = self.0.lock();
        let (_, by_network) = match &mut *cached {
            Some(cached) if std::ptr::eq(cached.0.as_ptr(), Arc::as_ptr(desired)) => cached,
            cached => cached.insert((Arc::downgrade(desired), BTreeMap::new())),
        };
        let mut found = VipRules::default();
        for network in state.sandboxes().remove(sandbox).into_iter().flatten() {
            found.extend(by_network.entry(network.clone()).or_insert_with(|| vip_rules(desired, [network])));
        }
        found
    }
}
