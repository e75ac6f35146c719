//! Logs the signs of a wrong clock, which otherwise shows only in its effects.

use super::Member;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The interval between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The smallest jump that is logged.
const JUMP_MIN: Duration = Duration::from_secs(30);
/// The number of gossip messages with a wrong time, between two checks, that shows a wrong clock on some node.
const STALE_MESSAGES_MIN: u64 = 3;
/// The minimum interval between two warnings about gossip.
const GOSSIP_WARNING_INTERVAL: Duration = Duration::from_secs(600);
const ADVICE: &str = "check the time and its synchronization with `timedatectl`";

// === impl Member ===

impl Member {
    /// Warns when the clock jumps, is behind this node's certificate, or differs from the clocks of other nodes.
    pub(super) async fn watch_clock(self: Arc<Self>) {
        let clock = self.context.env.clock.clone();
        let (mut was_behind, mut warned_at) = (false, None::<Instant>);
        loop {
            let (started, before, stale) = (Instant::now(), clock.unix_now(), self.gossip.counters().stale);
            let behind = ca::validity_error("this node", (self.identity().validity().0, Duration::MAX), before);
            if let Some(reason) = behind.as_ref().filter(|_| !was_behind) {
                tracing::warn!("a clock is or was wrong: {reason}");
            }
            was_behind = behind.is_some();
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Some(jump) = describe_jump(before + started.elapsed(), clock.unix_now()) {
                tracing::warn!("{jump}; if that is wrong, {ADVICE}");
            }
            if self.gossip.counters().stale.saturating_sub(stale) >= STALE_MESSAGES_MIN
                && warned_at.is_none_or(|at| at.elapsed() >= GOSSIP_WARNING_INTERVAL)
            {
                warned_at = Some(Instant::now());
                tracing::warn!(
                    "the clocks of this node ({}) and another node differ by more than 2 minutes, so they ignore each \
                     other's gossip; on both, {ADVICE}",
                    ca::format_utc(clock.unix_now())
                );
            }
        }
    }
}

fn describe_jump(expected: Duration, now: Duration) -> Option<String> {
    let direction = if now > expected { "forward" } else { "back" };
    (now.abs_diff(expected) >= JUMP_MIN).then(|| {
        format!("this node's clock jumped {direction} from {} to {}", ca::format_utc(expected), ca::format_utc(now))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_jumps_are_described() {
        let at = |seconds: u64| Duration::from_secs(1_800_000_000 + seconds);
        assert_eq!(describe_jump(at(0), at(29)), None);
        assert_eq!(
            describe_jump(at(60), at(0)).unwrap(),
            "this node's clock jumped back from 2027-01-15T08:01:00Z to 2027-01-15T08:00:00Z"
        );
    }
}
