//! Waits for conditions by polling, so that tests need no fixed sleeps.

use crate::Outcome;
use std::time::Duration;
use tokio::time::Instant;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The longest pause between two checks that start a process.
const COMMAND_INTERVAL_MAX: Duration = Duration::from_millis(400);

/// Calls `check` until it succeeds. After `limit`, fails with `condition` and the last error.
pub async fn until<T, F>(condition: &str, limit: Duration, check: impl FnMut() -> F) -> Outcome<T>
where
    F: Future<Output = Outcome<T>>,
{
    poll(condition, limit, POLL_INTERVAL, check).await
}

/// Like [`until`], for a check that runs a command. The pauses grow, because each check takes much CPU time.
pub async fn until_command<T, F>(condition: &str, limit: Duration, check: impl FnMut() -> F) -> Outcome<T>
where
    F: Future<Output = Outcome<T>>,
{
    poll(condition, limit, COMMAND_INTERVAL_MAX, check).await
}

async fn poll<T, F>(condition: &str, limit: Duration, pause_max: Duration, mut check: impl FnMut() -> F) -> Outcome<T>
where
    F: Future<Output = Outcome<T>>,
{
    let (deadline, mut pause) = (Instant::now() + limit, POLL_INTERVAL);
    loop {
        let last_error = match check().await {
            Ok(value) => return Ok(value),
            Err(last_error) => last_error,
        };
        if Instant::now() >= deadline {
            return Err(format!("{condition}: timed out after {:.0} s: {last_error}", limit.as_secs_f64()));
        }
        tokio::time::sleep(pause).await;
        pause = pause_max.min(pause * 2);
    }
}

/// Like [`until`], for a synchronous check.
pub async fn until_sync<T>(condition: &str, limit: Duration, mut check: impl FnMut() -> Outcome<T>) -> Outcome<T> {
    until(condition, limit, || std::future::ready(check())).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn returns_value_or_last_error() {
        let mut calls = 0;
        let third = until_sync("third", Duration::from_secs(1), || {
            calls += 1;
            if calls == 3 { Ok(calls) } else { Err(format!("only {calls}")) }
        });
        assert_eq!(third.await, Ok(3));
        let never: Outcome<()> = until_sync("never", Duration::from_secs(1), || Err("nothing".into())).await;
        assert_eq!(never, Err("never: timed out after 1 s: nothing".into()));
    }
}
