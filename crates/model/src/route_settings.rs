//! The stored settings of routes: a service's request limits, and the swarm settings that replace Traefik's static and
//! dynamic configuration. The crate `routes` applies them.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The limits for each request to a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteLimits {
    /// The maximum size of a request body, in bytes.
    pub body_bytes: Option<u64>,
    /// The maximum time to wait for a response after the last request data arrived.
    pub timeout: Option<Duration>,
}

/// The swarm settings that affect how labels become routes.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteSettings {
    /// Whether Traefik labels count only on services with `traefik.enable=true`.
    pub is_opt_in: bool,
    /// The name of the swarm config that holds the dynamic configuration.
    pub config: Option<String>,
    /// The config's current data, as `routes::parse_dynamic_config` returns it.
    pub file: BTreeMap<String, String>,
    /// The middlewares that run first on every HTTP route.
    pub middlewares: Vec<String>,
    /// Maps the lowercase names of custom entry points to `http` or `https`.
    pub entry_points: BTreeMap<String, String>,
    /// Whether to serve a router even if its rule does not specify a host.
    pub allows_any_host: bool,
}

// === impl RouteLimits ===

impl RouteLimits {
    /// Returns true if no limit is set.
    pub fn is_none(&self) -> bool {
        *self == RouteLimits::default()
    }

    /// Returns the stricter value of each limit.
    #[must_use]
    pub fn intersect(self, other: RouteLimits) -> RouteLimits {
        fn min_limit<T: Ord>(one: Option<T>, other: Option<T>) -> Option<T> {
            one.into_iter().chain(other).min()
        }
        RouteLimits {
            body_bytes: min_limit(self.body_bytes, other.body_bytes),
            timeout: min_limit(self.timeout, other.timeout),
        }
    }
}

/// Omits the dynamic configuration, which can contain credentials.
impl fmt::Debug for RouteSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RouteSettings")
            .field("is_opt_in", &self.is_opt_in)
            .field("config", &self.config)
            .field("middlewares", &self.middlewares)
            .field("entry_points", &self.entry_points)
            .field("allows_any_host", &self.allows_any_host)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn intersection_has_the_stricter_limits() {
        let one = RouteLimits { body_bytes: Some(5), timeout: None };
        let other = RouteLimits { body_bytes: Some(9), timeout: Some(Duration::from_secs(1)) };
        assert_eq!(one.intersect(other), RouteLimits { body_bytes: Some(5), timeout: Some(Duration::from_secs(1)) });
    }
}
