//! Looks for the original of a node that has moved to another address, until the move is final.

use super::Member;
use model::{NodeState, Timestamp};
use std::sync::Arc;
use std::time::Duration;
use store::StoreClient as _;

/// The interval between two searches.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);
/// The interval for a node whose probation has passed, but which has met no other node since.
const LATE_SEARCH_INTERVAL: Duration = Duration::from_secs(300);

impl Member {
    pub(super) async fn search_until_move_is_final(self: Arc<Self>) {
        while let Some(moved) = self.membership().host.moved {
            // Checked first, so that the search can reach the swarm.
            let is_with_swarm = self.is_with_swarm();
            if self.clone_guard.search().await.is_some() {
                return;
            }
            let (now, membership) = (Timestamp::from_unix(self.context.env.clock.unix_now()), self.membership());
            let mut host = membership.host;
            // The previous address may only have been late.
            host.observe([membership.advertise_addr; 2], &*self.context.interfaces, now);
            if is_with_swarm && host.moved.is_some_and(|moved| !moved.is_on_probation(now)) {
                host.settle();
            }
            if host != membership.host {
                self.membership.send_modify(|membership| membership.host = host);
                self.save().await;
                self.link.reconnect();
            }
            tokio::time::sleep(if moved.is_on_probation(now) { SEARCH_INTERVAL } else { LATE_SEARCH_INTERVAL }).await;
        }
    }

    /// Returns whether other nodes accept this one. The isolated clone of an only manager has a session too.
    fn is_with_swarm(&self) -> bool {
        let ready = self
            .manager()
            .map(|manager| manager.client.local().nodes().filter(|node| node.status.state == NodeState::Ready).count());
        self.session.borrow().connected && ready.is_none_or(|ready| ready > 1)
    }
}
