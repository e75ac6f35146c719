//! Durations in Go's syntax, such as `1h30m`, and in messages.

use std::time::Duration;

/// Splits an unsigned duration into pairs of a number and a unit. A number consists of digits and periods, and a unit
/// of any other characters. In a malformed duration, either may be empty.
pub fn duration_terms(mut text: &str) -> impl Iterator<Item = (&str, &str)> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    std::iter::from_fn(move || {
        let (number, tail) = text.split_at(text.find(|c: char| !is_numeric(c)).unwrap_or(text.len()));
        let (unit, tail) = tail.split_at(tail.find(is_numeric).unwrap_or(tail.len()));
        (!std::mem::replace(&mut text, tail).is_empty()).then_some((number, unit))
    })
}

/// Parses the duration in a label, such as `90s`, `1.5h` or `1h30m`. Unlike Go, this accepts no sign and no unit below
/// `ms`, rounds to the nearest nanosecond, and allows more than 292 years.
pub fn parse_duration(text: &str) -> Option<Duration> {
    let total = duration_terms(text).try_fold(Duration::ZERO, |total, (number, unit)| {
        let (_, seconds) = [("ms", 0.001), ("s", 1.0), ("m", 60.0), ("h", 3600.0)].into_iter().find(|u| u.0 == unit)?;
        total.checked_add(Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds).ok()?)
    });
    total.filter(|_| !text.is_empty())
}

/// Formats a duration for a message, such as `90 s` or `23 h`. Rounds down to the unit.
pub fn age(duration: Duration) -> String {
    match duration.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn malformed_terms_are_kept() {
        assert_eq!(duration_terms("-1.5µs2").collect::<Vec<_>>(), [("", "-"), ("1.5", "µs"), ("2", "")]);
        assert_eq!(duration_terms("").next(), None);
    }

    #[test]
    fn label_durations_differ_from_go() {
        for (text, seconds) in [("0s", 0), ("1h30m", 5400), ("0.016666666666666666h", 60), ("3000000h", 10_800_000_000)]
        {
            assert_eq!(parse_duration(text), Some(Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "0", "s", ".s", "1s5", "+1s", "-1s", "1us", "1ns", "1d", "1.2.3s", "99999999999999999999h"] {
            assert_eq!(parse_duration(text), None, "{text}");
        }
    }
}
