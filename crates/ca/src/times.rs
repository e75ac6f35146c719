//! Error messages about certificate validity periods and clock skew.

use rustls::{AlertDescription, CertificateError};
use std::time::Duration;
use time::OffsetDateTime;

/// Formats a time since the Unix epoch in UTC: `2026-11-22T03:40:00Z`.
pub fn format_utc(unix: Duration) -> String {
    let time = i64::try_from(unix.as_secs()).ok().and_then(|s| OffsetDateTime::from_unix_timestamp(s).ok());
    match time {
        None => format!("{} s after 1970", unix.as_secs()),
        Some(t) => format!(
            "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}Z",
            t.year(),
            u8::from(t.month()),
            t.day(),
            t.hour(),
            t.minute(),
            t.second()
        ),
    }
}

/// Returns an error message if a certificate is not valid at `now`. `owner` names the certificate's holder, such as
/// "node x".
pub fn validity_error(owner: &str, validity: (Duration, Duration), now: Duration) -> Option<String> {
    let (from, until) = validity;
    if now > until {
        Some(expiry_error(owner, until, "this node", now))
    } else if now < from {
        Some(not_yet_valid(owner, from, now))
    } else {
        None
    }
}

/// Describes a rustls error about a certificate's validity period, or returns `None` for other errors. `owner` names
/// the peer.
pub fn time_error(error: &rustls::Error, owner: &str) -> Option<String> {
    let at = |t: rustls_pki_types::UnixTime| Duration::from_secs(t.as_secs());
    match error {
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { time, not_after }) => {
            Some(expiry_error(owner, at(*not_after), "this node", at(*time)))
        }
        rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext { time, not_before }) => {
            Some(not_yet_valid(owner, at(*not_before), at(*time)))
        }
        rustls::Error::InvalidCertificate(CertificateError::Expired) => {
            Some(format!("the certificate of {owner} has expired by this node's clock"))
        }
        rustls::Error::InvalidCertificate(CertificateError::NotValidYet) => {
            Some(format!("the certificate of {owner} is not valid yet by this node's clock"))
        }
        rustls::Error::AlertReceived(AlertDescription::CertificateExpired) => Some(rejected_as_expired(owner)),
        _ => None,
    }
}

/// Describes the peer's rejection of this node's certificate as expired or not yet valid.
fn rejected_as_expired(owner: &str) -> String {
    format!(
        "{owner} reports that this node's certificate has expired or is not valid yet; compare the two clocks, and if they agree, make this node leave the swarm and join again"
    )
}

/// Describes an expired certificate. `checker` names the node whose clock shows `now`.
pub fn expiry_error(owner: &str, until: Duration, checker: &str, now: Duration) -> String {
    format!(
        "the certificate of {owner} has expired at {}; {checker}'s clock shows {} (check that it is correct)",
        format_utc(until),
        format_utc(now)
    )
}

fn not_yet_valid(owner: &str, from: Duration, now: Duration) -> String {
    format!(
        "the certificate of {owner} is not valid before {}; this node's clock shows {} (check this clock and that of the manager that issued the certificate)",
        format_utc(from),
        format_utc(now)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validity_errors_include_formatted_times() {
        assert_eq!(format_utc(Duration::from_secs(1_800_000_000)), "2027-01-15T08:00:00Z");
        assert_eq!(format_utc(Duration::MAX), format!("{} s after 1970", u64::MAX));
        let valid = (Duration::from_secs(100), Duration::from_secs(200));
        let at = |s| validity_error("node x", valid, Duration::from_secs(s));
        assert_eq!(at(150), None);
        assert_eq!((at(100), at(200)), (None, None));
        assert_eq!(
            at(201).unwrap(),
            "the certificate of node x has expired at 1970-01-01T00:03:20Z; this node's clock shows 1970-01-01T00:03:21Z (check that it is correct)"
        );
        assert!(at(99).unwrap().starts_with("the certificate of node x is not valid before 1970-01-01T00:01:40Z;"));
    }
}
