//! The networks of a runner's task.

use super::{Order, Runner};
use crate::attach::{self, Place};
use engine::EngineError;
use model::{Attachment, Network, NetworkRequest, NetworkTarget, Task};
use std::sync::Arc;

// === impl Runner ===

impl Runner {
    /// The places of the task's container, on networks that the engine has now; `None` when something else is wanted of the task
    /// before its networks are known here.
    pub(super) async fn place_on_networks(&mut self, order: &Order) -> Result<Option<Vec<Place>>, EngineError> {
        if let Some(why) = &self.context.networks.node.unavailable
            && order.task.spec.swarm_networks().next().is_some()
        {
            let why = format!("containers on this node cannot be on networks of the swarm: {why}");
            return Err(EngineError::Refused(why));
        }
        let Some(known) = self.networks_of(&order.task).await else { return Ok(None) };
        for network in &known {
            attach::put(&self.context, network).await?;
        }
        self.context.networks.places(&order.task, &known).map(Some)
    }

    /// Gives the container the places that it could not be created with. `false` when something else is wanted.
    pub(super) async fn connect(&mut self, order: &Order, container: &str) -> Result<bool, EngineError> {
        let of_engine = |request: &&NetworkRequest| !matches!(request.network, NetworkTarget::Swarm(_));
        let places = order.task.attachments.len() + order.task.spec.networks.iter().filter(of_engine).count();
        if places < 2 {
            return Ok(true);
        }
        let Some(known) = self.networks_of(&order.task).await else { return Ok(false) };
        // The daemon may have been started anew since the container was created.
        for network in known.iter().filter(|network| !self.context.networks.is_known(network)) {
            attach::put(&self.context, network).await?;
        }
        for (place, _) in self.context.networks.places(&order.task, &known)?.iter().skip(1) {
            self.context.engine.network_connect(container, place).await?;
        }
        Ok(true)
    }

    /// Waits until managers have told of all networks that the task was given addresses on. A node that can have none runs the task
    /// without those that its service did not ask for: its published ports are open elsewhere.
    async fn networks_of(&mut self, task: &Task) -> Option<Vec<Arc<Network>>> {
        if self.context.networks.node.unavailable.is_some() {
            return Some(Vec::new());
        }
        let mut wanted = self.context.networks.node.wanted.subscribe();
        loop {
            let known = wanted.borrow_and_update().clone();
            let known = |at: &Attachment| Some(attach::narrow(known.as_ref()?.networks.get(&at.network)?, at));
            if let Some(all) = task.attachments.iter().map(known).collect() {
                return Some(all);
            }
            tokio::select! {
                biased;
                changed = self.orders.changed() => {
                    self.stop_if_orphaned(changed.is_err()).await;
                    return None;
                }
                // Its sender is the context's.
                _ = wanted.changed() => {}
            }
        }
    }
}
