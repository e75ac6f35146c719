//! IANA time zones. The database is bundled in the binary, so that a name means the same on every host.

use jiff::tz::{TimeZone, TimeZoneDatabase};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The name of a time zone in its canonical spelling, such as `Europe/Zurich`.
///
/// User input is validated, but stored names are not. Another Swarmlite release may bundle a database that lacks a
/// stored name, and it must still be able to read the swarm's state. An unknown stored name is treated as UTC.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TimeZoneName(String);

/// The error for a name that is not in the time zone database.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown time zone '{0}': use a name of the IANA time zone database, such as Europe/Zurich, or UTC")]
pub struct UnknownTimeZone(String);

// === impl TimeZoneName ===

impl TimeZoneName {
    /// The name.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub(super) fn zone(&self) -> TimeZone {
        TimeZoneDatabase::bundled().get(&self.0).unwrap_or(TimeZone::UTC)
    }
}

impl Default for TimeZoneName {
    /// UTC.
    fn default() -> Self {
        TimeZoneName("UTC".into())
    }
}

impl std::str::FromStr for TimeZoneName {
    type Err = UnknownTimeZone;
    fn from_str(name: &str) -> Result<Self, UnknownTimeZone> {
        let unknown = || UnknownTimeZone(name.chars().take(64).collect());
        let zone = TimeZoneDatabase::bundled().get(name).map_err(|_| unknown())?;
        zone.iana_name().map(|n| TimeZoneName(n.to_owned())).ok_or_else(unknown)
    }
}

impl fmt::Display for TimeZoneName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for TimeZoneName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}
