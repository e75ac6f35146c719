//! Parsing and evaluation of five-field crontab schedules.
//!
//! The rules follow cron(8). If both the day of the month and the day of the week are restricted, a date needs to match
//! only one of them. When daylight saving skips a scheduled time, the run is delayed by the length of the gap. When a
//! scheduled time occurs twice, the job runs once. A schedule whose hour field starts with `*` is an exception: it does
//! not make up for a skipped time, and it runs at both occurrences of a repeated time.

use super::TimeZoneName;
use crate::Timestamp;
use crate::text::checked_text;
use jiff::civil::{Date, DateTime};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Span, ToSpan as _};
use std::time::Duration;

/// The number of days searched for the next run. A schedule that requires February 29 to fall on a given weekday may
/// not run for decades.
const DAYS_MAX: usize = 366 * 45;
/// The maximum length of a schedule.
const BYTES_MAX: usize = 256;
/// The largest backward clock change in any time zone. `next_after` starts its search this many hours before the given
/// local time, because earlier local times may occur again.
const SET_BACK_MAX_HOURS: i64 = 3;

/// A crontab schedule: minute, hour, day of the month, month and day of the week.
#[derive(Clone, PartialEq, Eq)]
pub struct Schedule {
    /// The original text.
    text: String,
    /// Bit n is set if minute n matches. The other fields work the same way.
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    /// 0 is Sunday.
    weekdays: u64,
    /// Whether the hour field begins with `*`. See the module documentation for the effect on clock changes.
    every_hour: bool,
    /// Whether a date needs to match only one of the two day fields. True if neither field begins with `*`.
    either_day: bool,
}

checked_text!(Schedule, text);

/// An error from parsing a schedule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSchedule {
    /// The text is neither five fields nor an `@` alias.
    #[error("invalid schedule '{0}': expected five fields (minute, hour, day of the month, month, day of the week)")]
    FieldCount(String),
    /// An unknown `@` alias.
    #[error("unknown schedule '{0}': use five fields, or @hourly, @daily, @weekly, @monthly or @yearly")]
    UnknownAlias(String),
    /// An invalid field.
    #[error("invalid {field} '{text}' in schedule: use numbers from {min} to {max}, as in *, */5, 1-5, 1,15")]
    Field {
        /// The field name.
        field: &'static str,
        /// The field's text.
        text: String,
        /// The minimum value.
        min: u32,
        /// The maximum value.
        max: u32,
    },
    /// The schedule matches no date.
    #[error("the schedule '{0}' never runs: that day does not exist in that month")]
    NeverRuns(String),
    /// The text is too long.
    #[error("a schedule can have at most {BYTES_MAX} bytes")]
    TooLong,
}

/// The allowed values of a crontab field.
struct Field {
    name: &'static str,
    min: u32,
    max: u32,
    /// Names for the values, starting at `min`.
    names: &'static [&'static str],
}

const MINUTE: Field = Field { name: "minute", min: 0, max: 59, names: &[] };
const HOUR: Field = Field { name: "hour", min: 0, max: 23, names: &[] };
const DAY: Field = Field { name: "day of the month", min: 1, max: 31, names: &[] };
const MONTH: Field = Field {
    name: "month",
    min: 1,
    max: 12,
    names: &["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"],
};
/// 7 is Sunday as well.
const WEEKDAY: Field =
    Field { name: "day of the week", min: 0, max: 7, names: &["sun", "mon", "tue", "wed", "thu", "fri", "sat"] };

// === impl Schedule ===

impl Schedule {
    /// Returns the original text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the first scheduled time after `after`, or `None` if there is none within the supported range.
    pub fn next_after(&self, after: Timestamp, zone: &TimeZoneName) -> Option<Timestamp> {
        let zone = zone.zone();
        let seconds = i64::try_from(after.0 / 1_000_000_000).ok()?;
        let local = zone.to_datetime(jiff::Timestamp::from_second(seconds).ok()?);
        let begin = local.checked_sub(SET_BACK_MAX_HOURS.hours()).ok()?;
        // The first match in local time is not always the earliest instant. For example, when clocks are set back from
        // 03:00 to 02:00, the second 02:15 comes after the first 02:45.
        let mut first: Option<(DateTime, Timestamp)> = None;
        for time in self.times_from(begin) {
            if first.is_some_and(|(found, _)| time.checked_sub(SET_BACK_MAX_HOURS.hours()).is_ok_and(|t| t > found)) {
                break;
            }
            for at in self.instants(time, &zone).into_iter().flatten().filter(|at| *at > after) {
                first = Some(first.map_or((time, at), |(found, best)| (found, best.min(at))));
            }
        }
        first.map(|(_, at)| at)
    }

    /// Returns the matching local times, starting at `begin`.
    fn times_from(&self, begin: DateTime) -> impl Iterator<Item = DateTime> {
        let date = begin.date();
        let dates = (0..DAYS_MAX as i64).map_while(move |n| date.checked_add(Span::new().try_days(n).ok()?).ok());
        let of_day = move |date: Date| {
            let hours = (0..24_i8).filter(move |h| has_bit(self.hours, *h));
            hours.flat_map(move |h| {
                (0..60_i8).filter(move |m| has_bit(self.minutes, *m)).map(move |m| date.at(h, m, 0, 0))
            })
        };
        dates.filter(|d| self.matches_date(*d)).flat_map(of_day).filter(move |t| *t >= begin)
    }

    fn matches_date(&self, date: Date) -> bool {
        let day = has_bit(self.days, date.day());
        let weekday = has_bit(self.weekdays, date.weekday().to_sunday_zero_offset());
        has_bit(self.months, date.month()) && if self.either_day { day || weekday } else { day && weekday }
    }

    /// Returns the instants for a local time. There is exactly one, except around a clock change.
    fn instants(&self, time: DateTime, zone: &TimeZone) -> [Option<Timestamp>; 2] {
        let at = |offset: jiff::tz::Offset| offset.to_timestamp(time).ok().and_then(from_jiff);
        match zone.to_ambiguous_timestamp(time).offset() {
            AmbiguousOffset::Unambiguous { offset } => [at(offset), None],
            AmbiguousOffset::Gap { before, .. } => [at(before).filter(|_| !self.every_hour), None],
            AmbiguousOffset::Fold { before, after } => [at(before), at(after).filter(|_| self.every_hour)],
        }
    }
}

fn has_bit(bits: u64, n: i8) -> bool {
    u32::try_from(n).is_ok_and(|n| bits >> n & 1 == 1)
}

fn from_jiff(at: jiff::Timestamp) -> Option<Timestamp> {
    let seconds = u64::try_from(at.as_second()).ok()?;
    Some(Timestamp::from_unix(Duration::from_secs(seconds)))
}

impl std::str::FromStr for Schedule {
    type Err = InvalidSchedule;
    fn from_str(text: &str) -> Result<Self, InvalidSchedule> {
        let text = text.trim();
        if text.len() > BYTES_MAX {
            return Err(InvalidSchedule::TooLong);
        }
        let fields = if text.starts_with('@') { expand_alias(text)? } else { text };
        let fields: Vec<&str> = fields.split_ascii_whitespace().collect();
        let [minute, hour, day, month, weekday] = fields[..] else {
            return Err(InvalidSchedule::FieldCount(text.into()));
        };
        let weekdays = WEEKDAY.parse(weekday)?;
        let schedule = Schedule {
            text: text.into(),
            minutes: MINUTE.parse(minute)?,
            hours: HOUR.parse(hour)?,
            days: DAY.parse(day)?,
            months: MONTH.parse(month)?,
            weekdays: (weekdays | weekdays >> 7) & 0x7f,
            every_hour: hour.starts_with('*'),
            either_day: !day.starts_with('*') && !weekday.starts_with('*'),
        };
        let ever_runs = schedule.next_after(Timestamp(0), &TimeZoneName::default()).is_some();
        if ever_runs { Ok(schedule) } else { Err(InvalidSchedule::NeverRuns(text.into())) }
    }
}

fn expand_alias(text: &str) -> Result<&'static str, InvalidSchedule> {
    Ok(match text.to_ascii_lowercase().as_str() {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        _ => return Err(InvalidSchedule::UnknownAlias(text.into())),
    })
}

impl Field {
    /// Parses a field into a bit set of values.
    fn parse(&self, text: &str) -> Result<u64, InvalidSchedule> {
        let invalid = || InvalidSchedule::Field { field: self.name, text: text.into(), min: self.min, max: self.max };
        text.split(',').try_fold(0, |bits, part| Ok(bits | self.parse_part(part).ok_or_else(invalid)?))
    }

    fn parse_part(&self, text: &str) -> Option<u64> {
        let (range, step) = match text.split_once('/') {
            Some((range, step)) => (range, Some(number(step).filter(|s| *s > 0)?)),
            None => (text, None),
        };
        let (from, to) = match range.split_once('-') {
            _ if range == "*" => (self.min, self.max),
            Some((from, to)) => (self.number(from)?, self.number(to)?),
            // A single number with a step starts a range that ends at the field's maximum. For minutes, `5/15` means
            // `5-59/15`.
            None => (self.number(range)?, if step.is_some() { self.max } else { self.number(range)? }),
        };
        let step = usize::try_from(step.unwrap_or(1)).ok()?;
        (from <= to).then(|| (from..=to).step_by(step).fold(0, |bits, n| bits | 1 << n))
    }

    fn number(&self, text: &str) -> Option<u32> {
        let named = self.names.iter().position(|n| n.eq_ignore_ascii_case(text));
        let n = match named {
            Some(i) => self.min + u32::try_from(i).ok()?,
            None => number(text)?,
        };
        (self.min..=self.max).contains(&n).then_some(n)
    }
}

/// Parses a number that consists only of digits, without a sign.
fn number(text: &str) -> Option<u32> {
    let digits = !text.is_empty() && text.len() <= 4 && text.bytes().all(|b| b.is_ascii_digit());
    digits.then(|| text.parse().ok()).flatten()
}

#[cfg(test)]
mod tests;
