//! Prepares the networks of a runner's task.

use super::{Runner, TaskDirective, park_if_orphaned};
use crate::attach;
use crate::names::TaskEndpoint;
use engine::EngineError;
use model::{Attachment, Network, NetworkRequest, NetworkTarget, Task};
use network::DesiredNetworks;
use std::sync::Arc;

// === impl Runner ===

impl Runner {
    /// Creates the task's networks on the engine and returns its container's endpoints. Returns `None` if the runner
    /// gets a new directive while it waits for the managers to send the networks.
    pub(super) async fn prepare_networks(
        &mut self,
        directive: &TaskDirective,
    ) -> Result<Option<Vec<TaskEndpoint>>, EngineError> {
        let unavailable = self.context.networks.node.unavailable.borrow().clone();
        if let Some(reason) = unavailable
            && directive.task.spec.swarm_networks().next().is_some()
        {
            let reason = format!("containers on this node cannot join swarm networks: {reason}");
            return Err(EngineError::Rejected(reason));
        }
        let Some(known) = self.wait_for_networks(&directive.task).await else { return Ok(None) };
        for network in &known {
            attach::ensure_network(&self.context, network, &directive.task).await?;
        }
        self.context.networks.endpoints(&directive.task, &known).map(Some)
    }

    /// Connects the container to all its networks except the first, which was connected at creation. Returns `false` if
    /// the directive changed meanwhile.
    pub(super) async fn connect(&mut self, directive: &TaskDirective, container: &str) -> Result<bool, EngineError> {
        let is_predefined = |request: &&NetworkRequest| !matches!(request.network, NetworkTarget::Swarm(_));
        let endpoint_count =
            directive.task.attachments.len() + directive.task.spec.networks.iter().filter(is_predefined).count();
        if endpoint_count < 2 {
            return Ok(true);
        }
        let Some(known) = self.wait_for_networks(&directive.task).await else { return Ok(false) };
        // If the daemon has restarted since the container was created, the agent no longer knows the engine's names for
        // the networks. `ensure_network` looks them up again.
        for network in known.iter().filter(|network| !self.context.networks.is_known(network)) {
            attach::ensure_network(&self.context, network, &directive.task).await?;
        }
        for (endpoint, _) in self.context.networks.endpoints(&directive.task, &known)?.iter().skip(1) {
            self.context.engine.network_connect(container, endpoint).await?;
        }
        Ok(true)
    }

    /// Waits until the managers have sent all networks on which the task has an address. Returns an empty list if this
    /// node does not support swarm networks. The task then runs without joining the ingress network, and other nodes
    /// serve the service's published ports.
    async fn wait_for_networks(&mut self, task: &Task) -> Option<Vec<Arc<Network>>> {
        if self.context.networks.node.unavailable.borrow().is_some() {
            return Some(Vec::new());
        }
        let mut desired = self.context.networks.node.desired.subscribe();
        loop {
            let known = desired.borrow_and_update().clone();
            // The rules that confine a task come from its endpoint.
            let is_listed = |all: &Arc<DesiredNetworks>| {
                let mut endpoints = task.attachments.iter().flat_map(|at| all.endpoints_on(&at.network));
                endpoints.any(|endpoint| endpoint.is_confined && endpoint.task() == task.id)
            };
            let known = known.filter(|all| !task.is_confined() || is_listed(all));
            let known = |at: &Attachment| Some(attach::narrow(known.as_ref()?.networks.get(&at.network)?, at));
            if let Some(all) = task.attachments.iter().map(known).collect() {
                return Some(all);
            }
            tokio::select! {
                biased;
                changed = self.directives.changed() => {
                    park_if_orphaned(changed.is_err()).await;
                    return None;
                }
                // The context owns the sender, so this cannot fail.
                _ = desired.changed() => {}
            }
        }
    }
}
