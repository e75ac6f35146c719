//! Throttles work that iterates over all nodes: session reports, failure detection and status commits. Each of these
//! loops starts a new pass when an event arrives. With thousands of nodes, events arrive constantly, so an unthrottled
//! loop would never be idle.

use std::time::Duration;

/// The delay per node, about ten times as long as it takes to process a node.
const DELAY_PER_NODE: Duration = Duration::from_micros(20);
/// A pass over fewer nodes than this is not throttled, because it finishes before the next event arrives.
const MIN_THROTTLED_NODES: usize = 100;

/// Sleeps in proportion to `nodes`, the number of nodes that the last pass processed.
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
