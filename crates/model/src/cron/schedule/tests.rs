//! Tests for parsing cron schedules and computing their run times.

use super::*;
use proptest::prelude::*;

/// Parses a time such as `2024-03-01T10:20:30Z`.
fn utc(text: &str) -> Timestamp {
    from_jiff(text.parse().unwrap()).unwrap()
}

fn show(at: Timestamp) -> String {
    jiff::Timestamp::from_second(i64::try_from(at.0 / 1_000_000_000).unwrap()).unwrap().to_string()
}

fn next(schedule: &str, zone: &str, count: usize, after: &str) -> Vec<String> {
    let schedule: Schedule = schedule.parse().unwrap();
    let zone = zone.parse().unwrap();
    let mut at = utc(after);
    (0..count)
        .map(|_| {
            at = schedule.next_after(at, &zone).unwrap();
            show(at)
        })
        .collect()
}

// Promise: cron-times
#[test]
fn fields_follow_cron_rules() {
    let after = "2024-03-01T10:20:30Z"; // a Friday
    for (schedule, expected) in [
        ("* * * * *", ["2024-03-01T10:21:00Z", "2024-03-01T10:22:00Z"]),
        ("*/15 * * * *", ["2024-03-01T10:30:00Z", "2024-03-01T10:45:00Z"]),
        ("5/20 * * * *", ["2024-03-01T10:25:00Z", "2024-03-01T10:45:00Z"]),
        ("0 9-17/4 * * *", ["2024-03-01T13:00:00Z", "2024-03-01T17:00:00Z"]),
        ("30 2 * * *", ["2024-03-02T02:30:00Z", "2024-03-03T02:30:00Z"]),
        ("0 0 1,15 * *", ["2024-03-15T00:00:00Z", "2024-04-01T00:00:00Z"]),
        ("0 0 31 * *", ["2024-03-31T00:00:00Z", "2024-05-31T00:00:00Z"]),
        ("0 0 29 2 *", ["2028-02-29T00:00:00Z", "2032-02-29T00:00:00Z"]),
        ("0 12 * * MON-fri", ["2024-03-01T12:00:00Z", "2024-03-04T12:00:00Z"]),
        ("0 12 * * 7", ["2024-03-03T12:00:00Z", "2024-03-10T12:00:00Z"]),
        ("0 12 * * 5-7", ["2024-03-01T12:00:00Z", "2024-03-02T12:00:00Z"]),
        ("0 0 * Dec 0", ["2024-12-01T00:00:00Z", "2024-12-08T00:00:00Z"]),
        // There are two day fields: day of the month and day of the week. If either starts with `*`, a date must match
        // both. Otherwise, matching one is enough.
        ("0 0 13 * 5", ["2024-03-08T00:00:00Z", "2024-03-13T00:00:00Z"]),
        ("0 0 */2 * 5", ["2024-03-15T00:00:00Z", "2024-03-29T00:00:00Z"]),
        ("@hourly", ["2024-03-01T11:00:00Z", "2024-03-01T12:00:00Z"]),
        ("@Daily", ["2024-03-02T00:00:00Z", "2024-03-03T00:00:00Z"]),
        ("@weekly", ["2024-03-03T00:00:00Z", "2024-03-10T00:00:00Z"]),
        ("@monthly", ["2024-04-01T00:00:00Z", "2024-05-01T00:00:00Z"]),
        ("@yearly", ["2025-01-01T00:00:00Z", "2026-01-01T00:00:00Z"]),
    ] {
        assert_eq!(next(schedule, "UTC", 2, after), expected, "{schedule}");
    }
}

// Promise: cron-times
#[test]
fn schedule_handles_zones_and_daylight_saving() {
    // In Zurich, 02:00 becomes 03:00 on March 31, 2024, and 03:00 becomes 02:00 on October 27.
    for (schedule, after, expected) in [
        ("0 2 * * *", "2024-01-01T00:00:00Z", ["2024-01-01T01:00:00Z", "2024-01-02T01:00:00Z"]),
        // 02:30 does not exist on March 31, so the job runs at 03:30. The next day, it runs at 02:30 again.
        ("30 2 * * *", "2024-03-30T12:00:00Z", ["2024-03-31T01:30:00Z", "2024-04-01T00:30:00Z"]),
        // An hourly schedule omits the time that does not exist.
        ("30 * * * *", "2024-03-31T00:20:00Z", ["2024-03-31T00:30:00Z", "2024-03-31T01:30:00Z"]),
        // 02:30 occurs twice on October 27. A daily schedule runs only the first time.
        ("30 2 * * *", "2024-10-26T12:00:00Z", ["2024-10-27T00:30:00Z", "2024-10-28T01:30:00Z"]),
        // A schedule that runs every hour also runs in the repeated hour.
        ("30 * * * *", "2024-10-27T00:00:00Z", ["2024-10-27T00:30:00Z", "2024-10-27T01:30:00Z"]),
        ("*/30 * * * *", "2024-10-27T00:30:00Z", ["2024-10-27T01:00:00Z", "2024-10-27T01:30:00Z"]),
    ] {
        assert_eq!(next(schedule, "Europe/Zurich", 2, after), expected, "{schedule} after {after}");
    }
    // A two-hour clock change, and a zone with a half-hour offset.
    assert_eq!(
        next("0 * * * *", "Antarctica/Troll", 4, "2024-10-26T22:30:00Z"),
        ["2024-10-26T23:00:00Z", "2024-10-27T00:00:00Z", "2024-10-27T01:00:00Z", "2024-10-27T02:00:00Z"]
    );
    assert_eq!(next("0 0 * * *", "Asia/Kolkata", 1, "2024-01-01T00:00:00Z"), ["2024-01-01T18:30:00Z"]);
}

#[test]
fn zone_names_are_normalized_and_validated() {
    assert_eq!("europe/zurich".parse::<TimeZoneName>().unwrap().as_str(), "Europe/Zurich");
    assert_eq!("UTC".parse::<TimeZoneName>().unwrap(), TimeZoneName::default());
    for bad in ["", "Mars/Olympus", "/etc/passwd", "../UTC", "CET-1", &"x".repeat(10_000)] {
        let error = bad.parse::<TimeZoneName>().unwrap_err().to_string();
        assert!(error.starts_with("unknown time zone '") && error.len() < 200, "{error}");
    }
}

#[test]
fn invalid_schedule_reports_reason() {
    for (text, error) in [
        ("", "invalid schedule '': expected five fields (minute, hour, day of the month, month, day of the week)"),
        (
            "* * * *",
            "invalid schedule '* * * *': expected five fields (minute, hour, day of the month, month, day of the week)",
        ),
        ("@reboot", "unknown schedule '@reboot': use five fields, or @hourly, @daily, @weekly, @monthly or @yearly"),
        ("60 * * * *", "invalid minute '60' in schedule: use numbers from 0 to 59, as in *, */5, 1-5, 1,15"),
        ("0 0 31 2 *", "the schedule '0 0 31 2 *' never runs: that day does not exist in that month"),
    ] {
        assert_eq!(text.parse::<Schedule>().unwrap_err().to_string(), error);
    }
    for bad in [
        "5-1 * * * *",
        "*/0 * * * *",
        "-1 * * * *",
        "+1 * * * *",
        "1,,2 * * * *",
        "a * * * *",
        "* 24 * * *",
        "* * 0 * *",
        "* * * 13 *",
        "* * * * 8",
        "1- * * * *",
        "*/ * * * *",
        "1-2-3 * * * *",
        "*-5 * * * *",
    ] {
        assert!(matches!(bad.parse::<Schedule>(), Err(InvalidSchedule::Field { .. })), "{bad}");
    }
    assert_eq!("1,".repeat(300).parse::<Schedule>(), Err(InvalidSchedule::TooLong));
}

#[test]
fn schedule_is_persisted_as_text() {
    let schedule: Schedule = " 0 3 * * MON ".parse().unwrap();
    let bytes = crate::persisted::encode(&schedule).unwrap();
    assert_eq!(crate::persisted::decode::<String>(&bytes).unwrap(), "0 3 * * MON");
    assert_eq!(crate::persisted::decode::<Schedule>(&bytes).unwrap(), schedule);
    // A zone that this release does not know can still be decoded.
    let bytes = crate::persisted::encode("Mars/Olympus").unwrap();
    let zone: TimeZoneName = crate::persisted::decode(&bytes).unwrap();
    assert_eq!(zone.as_str(), "Mars/Olympus");
    assert_eq!(schedule.next_after(Timestamp(0), &zone), schedule.next_after(Timestamp(0), &TimeZoneName::default()));
}

proptest! {
    /// No time is repeated, reordered or skipped, regardless of where the search starts.
    // Promise: cron-times
    #[test]
    fn times_are_ordered_and_complete(
        text in prop::sample::select(vec!["* * * * *", "*/7 */3 * * *", "30 2 * * *", "15,45 1-3 * * 0", "0 0 13 * 5"]),
        zone in prop::sample::select(vec!["UTC", "Europe/Zurich", "America/St_Johns", "Australia/Lord_Howe",
            "Antarctica/Troll", "Africa/Casablanca"]),
        start in 1_600_000_000_u64..1_900_000_000,
        ahead in 0..100_000_u64,
    ) {
        let schedule: Schedule = text.parse().unwrap();
        let zone = zone.parse().unwrap();
        let at = |s: u64| Timestamp::from_unix(Duration::from_secs(s));
        let first = schedule.next_after(at(start), &zone).unwrap();
        prop_assert!(first > at(start));
        let later = schedule.next_after(at(start + ahead), &zone).unwrap();
        prop_assert!(later >= first);
        let nothing_between = first > at(start + ahead);
        prop_assert_eq!(later == first, nothing_between);
    }

    #[test]
    fn parsing_never_panics(text in "[0-9*/,@a-z -]{0,40}") {
        let _result = text.parse::<Schedule>();
    }
}
