//! Parsing of the time arguments of `--since`, `--until` and the `until` filter.

use crate::{GoDuration, GoTime};
use jiff::fmt::strtime::BrokenDownTime;
use jiff::tz::Offset;
use std::time::Duration;

/// The accepted formats in addition to RFC 3339. Each may be followed by a zone offset.
const FORMATS: [&str; 4] = ["%Y-%m-%dT%H:%M:%S%.f", "%Y-%m-%dT%H:%M", "%Y-%m-%dT%H", "%Y-%m-%d"];

/// Like [`parse_time_arg`], but interprets a date without a zone as UTC.
pub fn parse_time_arg_utc(text: &str, now: Duration) -> Option<String> {
    parse_time_arg(text, now, Offset::UTC)
}

/// Converts a time argument to a Unix time in the form `SECONDS.NANOSECONDS`. The argument is a date, a Unix time, or a
/// duration such as `10m` that is subtracted from `now`. A date without a zone is interpreted at the offset `local`.
pub fn parse_time_arg(text: &str, now: Duration, local: Offset) -> Option<String> {
    let seconds = |ns: i128| format!("{}.{:09}", ns.div_euclid(1_000_000_000), ns.rem_euclid(1_000_000_000));
    let digits = |s: &str| !s.is_empty() && s.bytes().all(|b| b.is_ascii_digit());
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    if text.is_empty() || digits(whole) && digits(fraction) {
        return Some(text.to_owned());
    }
    if let Ok(ago) = text.parse::<GoDuration>() {
        return Some(seconds(i128::try_from(now.as_nanos()).unwrap_or(i128::MAX) - i128::from(ago.0)));
    }
    if let Ok(time) = text.parse::<GoTime>() {
        return Some(seconds(time.unix_ns()));
    }
    let text = text.replacen(' ', "T", 1);
    let text = text.strip_suffix(['Z', 'z']).map_or(text.clone(), |time| format!("{time}+00:00"));
    let time = FORMATS.iter().find_map(|form| {
        let zoned = BrokenDownTime::parse(format!("{form}%:z"), &text).and_then(|time| time.to_timestamp());
        zoned.or_else(|_| local.to_timestamp(BrokenDownTime::parse(form, &text)?.to_datetime()?)).ok()
    });
    time.map(|time| seconds(time.as_nanosecond()))
}
