//! Keeps the swarm manageable while the local engine hangs.
//!
//! A route that the swarm can answer by itself calls the engine through [`Api::unless_engine_hangs`]. While such a call
//! is slow, the engine is pinged. An engine that answers is only busy, and the call continues, so that no list loses
//! entries. An engine that does not answer counts as not running until it does.

use crate::Api;
use docker_api::Failure;
use engine::NetworkState;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

/// How long the engine may take to answer a ping.
const PING_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause before each ping during a call. Most calls end before the first ping.
const PING_INTERVAL: Duration = Duration::from_millis(250);
/// When an unanswered ping is sent again, in case only its connection is stuck.
const RESEND_AFTER: Duration = Duration::from_secs(30);

/// The latest ping. All requests share it, so that only the first ones wait for a hung engine.
#[derive(Default)]
pub(crate) struct LatestPing(Mutex<Option<Ping>>);

#[derive(Clone)]
struct Ping {
    deadline: Instant,
    /// Canceled when the engine answers or the connection fails.
    ended: CancellationToken,
}

// === impl LatestPing ===

impl LatestPing {
    fn is_overdue(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|ping| !ping.ended.is_cancelled() && ping.deadline <= Instant::now())
    }
}

// === impl Api ===

impl Api {
    /// Runs a call to the engine. If the engine hangs, fails with status 503, as if it were not running. An abandoned
    /// request may still take effect later, so a change calls [`Api::check_engine`] first instead.
    pub(crate) async fn unless_engine_hangs<T>(
        &self,
        call: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        tokio::select! {
            biased;
            failure = self.engine_hang() => Err(failure),
            result = call => result,
        }
    }

    /// Returns the engine's networks, unless the engine hangs.
    pub(crate) async fn engine_networks(&self) -> Result<Vec<NetworkState>, Failure> {
        let list = async { self.deps().engine.networks().await.map_err(|error| Failure::new(503, error)) };
        self.unless_engine_hangs(list).await
    }

    /// Pings the engine, and fails if it hangs.
    pub(crate) async fn check_engine(&self) -> Result<(), Failure> {
        let Some(dial) = &self.deps().engine_api else { return Ok(()) };
        let ping = self.pending_ping();
        let ended = timeout_at(ping.deadline, ping.ended.cancelled()).await;
        ended.map_err(|_| {
            let endpoint = dial.endpoint();
            let advice = "run `systemctl status docker` on that node";
            Failure::new(
                503,
                format_args!("the container engine at {endpoint} did not respond within {PING_TIMEOUT:?}; {advice}"),
            )
        })
    }

    /// Completes when the engine hangs, and immediately if that is already known.
    async fn engine_hang(&self) -> Failure {
        loop {
            if !self.shared.latest_ping.is_overdue() {
                sleep(PING_INTERVAL).await;
            }
            if let Err(failure) = self.check_engine().await {
                return failure;
            }
        }
    }

    /// Returns the ping that awaits an answer. Sends one if there is none.
    fn pending_ping(&self) -> Ping {
        let mut latest = self.shared.latest_ping.0.lock();
        if let Some(pending) = latest.as_ref().filter(|ping| !ping.ended.is_cancelled()) {
            return pending.clone();
        }
        let ping = Ping { deadline: Instant::now() + PING_TIMEOUT, ended: CancellationToken::new() };
        let (api, end) = (self.clone(), ping.ended.clone().drop_guard());
        self.deps().tasks.spawn("engine ping", async move {
            while timeout(RESEND_AFTER, api.ping_engine()).await.is_err() {}
            drop(end);
        });
        *latest = Some(ping.clone());
        ping
    }
}
