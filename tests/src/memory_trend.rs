//! Checks that a manager's memory usage is flat in the second half of the soak test.

use crate::Outcome;
use std::time::Duration;

const MAX_GROWTH_PERCENT: f64 = 5.0;
/// Memory usage varies with log compaction, so each compared value is the median of this many rounds.
const WINDOW_ROUNDS: usize = 5;

/// Describes the memory growth from the middle of the test to its end. Fails if the growth exceeds 5%.
/// `samples` has the elapsed time and the KiB in use after each round.
pub fn check(samples: &[(Duration, u64)]) -> Outcome<String> {
    let middle = samples.last().map_or(Duration::ZERO, |(end, _)| *end / 2);
    let (first, second) = samples.split_at(samples.partition_point(|(at, _)| *at <= middle));
    let Some((before, after)) = final_mib(first).zip(final_mib(second)) else {
        return Ok("the test was too short to measure the manager's memory growth".into());
    };
    let growth = (after / before - 1.0) * 100.0;
    let minute = middle.as_secs() / 60;
    let rounds = second.len();
    let text = format!(
        "manager memory in the {rounds} rounds since minute {minute}: {before:.1} MiB -> {after:.1} MiB, {growth:+.1}%"
    );
    if growth <= MAX_GROWTH_PERCENT {
        Ok(text)
    } else {
        Err(format!("{text}, which exceeds the limit of {MAX_GROWTH_PERCENT}%"))
    }
}

/// Returns the median of the last [`WINDOW_ROUNDS`] samples in MiB, or `None` if there are fewer.
fn final_mib(samples: &[(Duration, u64)]) -> Option<f64> {
    let mut kib: Vec<u64> = samples.last_chunk::<WINDOW_ROUNDS>()?.iter().map(|(_, kib)| *kib).collect();
    kib.sort_unstable();
    kib.get(kib.len() / 2).map(|kib| *kib as f64 / 1024.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lasting_growth_in_the_second_half_fails() {
        let run = |minutes: u64, kib: fn(u64) -> u64| {
            check(&(1..=minutes).map(|minute| (Duration::from_secs(60 * minute), kib(minute))).collect::<Vec<_>>())
        };
        assert!(run(120, |minute| 10_000 + 100 * minute.min(50)).unwrap().ends_with("+0.0%"));
        assert!(run(120, |minute| if minute == 120 { 20_000 } else { 10_000 }).is_ok());
        assert!(run(120, |minute| 10_000 + 10 * minute).unwrap_err().contains("+5.7%"));
        assert!(run(30, |minute| 10_000 + 100 * minute).unwrap_err().contains("15 rounds"));
        assert!(run(8, |_| 10_000).unwrap().contains("too short"));
    }
}
