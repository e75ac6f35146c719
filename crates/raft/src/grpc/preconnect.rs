//! Opens connections before they are needed.
//!
//! Between members that are short of CPU, each step of a TLS handshake waits until both ends are scheduled. If a new
//! leader had to connect first, its followers would learn of it only seconds after the election.

use super::client::GrpcNetwork;
use super::error::C;
use crate::state_machine::StateMachineAdapter;
use crate::types::Member;
use openraft_rt::WatchReceiver as _;
use openraft_rt_tokio::TokioRuntime;
use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;
use tokio::time::Instant;

/// The interval for checking for new members.
const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// The interval for re-establishing lost connections.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(10);

/// Maintains connections to all other members until this member stops or its last handle is dropped.
pub(crate) async fn maintain_connections(
    network: GrpcNetwork,
    raft: openraft::Raft<C, StateMachineAdapter<TokioRuntime>>,
    handles: Weak<()>,
) {
    let metrics = raft.metrics();
    let (mut known, mut at) = (BTreeMap::new(), Instant::now());
    loop {
        let members: BTreeMap<u64, Member> = {
            let m = metrics.borrow_watched();
            if m.running_state.is_err() || handles.strong_count() == 0 {
                return;
            }
            let nodes = m.membership_config.membership().nodes().filter(|(id, _)| **id != m.id);
            nodes.map(|(id, member)| (*id, member.clone())).collect()
        };
        if members != known || at.elapsed() >= RECONNECT_INTERVAL {
            let connected = members.iter().map(|(id, member)| network.connect(*id, member));
            futures::future::join_all(connected).await;
            (known, at) = (members, Instant::now());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
