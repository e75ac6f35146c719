//! Buffers traffic samples from the node's HTTP proxy until the agent reports them to a manager.

use model::TrafficSample;
use tokio::sync::watch;

/// Unreported samples are dropped once they cover this much time. This bounds memory use while no manager is reachable.
const MAX_PENDING_MICROS: u64 = 60_000_000;

/// The traffic that has not been reported yet. Clones share their state.
#[derive(Debug, Clone, Default)]
pub struct TrafficInbox(watch::Sender<TrafficSample>);

// === impl TrafficInbox ===

impl TrafficInbox {
    /// Adds a sample, which covers the traffic since the previous sample. If the proxy is holding a request because its
    /// service has no ready task, the agent reports the traffic immediately.
    pub fn record(&self, sample: TrafficSample) {
        self.0.send_modify(|pending| {
            if pending.services.is_empty() || pending.interval_micros >= MAX_PENDING_MICROS {
                *pending = TrafficSample::default();
            }
            pending.interval_micros = pending.interval_micros.saturating_add(sample.interval_micros);
            pending.services.values_mut().for_each(|service| service.waiting = 0);
            for (id, traffic) in sample.services {
                let total = pending.services.entry(id).or_default();
                total.waiting = traffic.waiting;
                traffic
                    .routes
                    .into_iter()
                    .for_each(|(name, counts)| total.routes.entry(name).or_default().merge(&counts));
                traffic.tasks.into_iter().for_each(|(id, counts)| total.tasks.entry(id).or_default().merge(&counts));
            }
        });
    }

    pub(crate) fn take(&self) -> TrafficSample {
        self.0.send_replace(TrafficSample::default())
    }

    pub(crate) async fn wait_for_traffic(&self) {
        // `self` owns the sender, so waiting cannot fail.
        let _ = self.0.subscribe().wait_for(|pending| !pending.services.is_empty()).await;
    }

    pub(crate) async fn wait_for_waiting_request(&self) {
        let _ = self.0.subscribe().wait_for(|pending| pending.services.values().any(|s| s.waiting > 0)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;
    use model::{RequestCounts, ServiceTraffic};

    fn sample(seconds: u64, waiting: u64) -> TrafficSample {
        let routes = [("web".to_owned(), RequestCounts { requests: seconds, ..RequestCounts::default() })].into();
        let traffic = ServiceTraffic { routes, waiting, ..ServiceTraffic::default() };
        TrafficSample { interval_micros: seconds * 1_000_000, services: [(model::testing::id(1), traffic)].into() }
    }

    #[test]
    fn samples_add_up_and_a_waiting_request_ends_the_delay() {
        let inbox = TrafficInbox::default();
        inbox.record(sample(1, 0));
        assert!(inbox.wait_for_waiting_request().now_or_never().is_none());
        inbox.record(sample(1, 3));
        assert!(inbox.wait_for_waiting_request().now_or_never().is_some());
        assert_eq!(inbox.take(), sample(2, 3));
        assert!(inbox.wait_for_traffic().now_or_never().is_none());
    }

    #[test]
    fn unreported_samples_are_dropped_after_a_minute() {
        let inbox = TrafficInbox::default();
        (0..62).for_each(|_| inbox.record(sample(1, 0)));
        assert_eq!(inbox.take(), sample(2, 0));
    }
}
