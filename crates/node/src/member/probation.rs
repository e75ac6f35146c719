//! Looks for the original of a node that has moved to another address, until the move is final, and for the
//! successor of a node that has not carried on yet.

use super::Member;
use super::clone_guard::Stage;
use model::{NodeState, Timestamp};
use std::sync::Arc;
use std::time::Duration;
use store::StoreClient as _;

/// The interval between two searches.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);
/// The interval for a node whose probation has passed, but which has met no other node since.
const LATE_SEARCH_INTERVAL: Duration = Duration::from_secs(300);
/// The interval for an only manager. Its old host has nobody to ask, and waits for this call.
const CALL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a pending only manager waits for that call before it runs tasks.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long another node stays pending if no manager answers. It runs its saved tasks meanwhile.
const PENDING_TIMEOUT: Duration = Duration::from_secs(30);

impl Member {
    pub(super) async fn search_while_pending(self: Arc<Self>) {
        let guard = &self.clone_guard;
        let search = async {
            while guard.is_pending() && guard.search().await.is_none() {
                tokio::time::sleep(CALL_INTERVAL).await;
            }
        };
        let limit = if guard.is_alone() { CALL_TIMEOUT } else { PENDING_TIMEOUT };
        if tokio::time::timeout(limit, search).await.is_err() {
            guard.decide(Stage::CarriedOn);
        }
    }

    pub(super) async fn search_until_move_is_final(self: Arc<Self>) {
        let mut stage = self.clone_guard.stage.subscribe();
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
            let interval = match (self.clone_guard.is_alone(), moved.is_on_probation(now)) {
                (true, _) => CALL_INTERVAL,
                (false, true) => SEARCH_INTERVAL,
                (false, false) => LATE_SEARCH_INTERVAL,
            };
            // The managers must learn at once that this copy has carried on.
            drop(tokio::time::timeout(interval, stage.changed()).await);
        }
        // The old host of an only manager can be switched on at any time.
        while self.membership().host.retired.is_some() {
            if self.clone_guard.is_alone() && self.clone_guard.search().await.is_some() {
                return;
            }
            tokio::time::sleep(CALL_INTERVAL).await;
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
