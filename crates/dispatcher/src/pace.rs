//! How often the leader is told of nodes, judges them, and commits what they say: of thousands, one always gives a reason to.

use std::time::Duration;

/// Some ten times what a look at one node takes.
const DELAY_PER_NODE: Duration = Duration::from_micros(20);
/// A look at fewer nodes is over before the next reason comes.
const MIN_THROTTLED_NODES: usize = 100;

/// Rests after a look at so many nodes.
pub(crate) async fn throttle(nodes: usize) {
    if nodes >= MIN_THROTTLED_NODES {
        tokio::time::sleep(DELAY_PER_NODE.saturating_mul(u32::try_from(nodes).unwrap_or(u32::MAX))).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::Instant;

    #[tokio::test(start_paused = true)]
    async fn throttle_delay_scales_with_node_count() {
        for (nodes, ms) in [(99, 0), (1_000, 20), (model::limits::NODES_MAX, 200)] {
            let start = Instant::now();
            throttle(nodes).await;
            assert_eq!(start.elapsed().as_millis(), ms, "{nodes} nodes");
        }
    }
}
