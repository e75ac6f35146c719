//! The values from which [`read`](crate::read) builds routes. Managers derive them from the swarm's state, and proxies
//! receive them through [`wire`](crate::wire). Traefik labels can contain credentials, so these types have no `Debug`.

use crate::copy_hosts::CopyHosts;
use crate::forward_auth::Resolutions;
use crate::parsed::Labels;
use crate::values::parse_bool;
use model::{NativeRoute, RouteLimits};
use std::collections::BTreeMap;

/// The label that enables or disables Traefik for a service.
const ENABLE: &str = "traefik.enable";

/// Everything that determines the routes of a swarm.
#[derive(Clone, PartialEq, Eq, Default)]
#[cfg_attr(test, derive(Debug))]
pub struct RouteInput {
    /// The services. The oldest comes first and wins any conflict.
    pub services: Vec<ServiceInput>,
    /// Traefik's dynamic configuration, as [`parse_dynamic_config`](crate::parse_dynamic_config) returns it.
    pub file: Labels,
    /// The authentication services of the middlewares in `file`.
    pub authenticators: Resolutions,
    /// The middlewares that run first on every HTTP route.
    pub middlewares: Vec<String>,
    /// Whether to serve a router even if its rule does not specify a host.
    pub allows_any_host: bool,
    /// The hosts that are reserved for stack copies.
    pub copy_hosts: CopyHosts,
    /// The secrets that `basicauth.usersfile` can name. Maps each name to the secret's ID, or to the error in its data.
    pub users_files: BTreeMap<String, Result<String, String>>,
}

/// One service's part of the [`RouteInput`].
#[derive(Clone, PartialEq, Eq, Default)]
#[cfg_attr(test, derive(Debug))]
pub struct ServiceInput {
    /// The native routes.
    pub routes: Vec<NativeRoute>,
    /// The Traefik labels that are in effect.
    pub traefik: Labels,
    /// The Traefik labels of a service whose tasks the proxy cannot reach. Their routers serve nothing, but still block
    /// the requests that they match. Without this, requests for a protected path could fall through to another route.
    pub inactive: Labels,
    /// The `traefik.http.services.*` labels of a service without active routers, which can still provide error pages.
    pub backends: Labels,
    /// The authentication services of the middlewares that the service defines.
    pub authenticators: Resolutions,
    /// The container port for routes that specify none.
    pub port: Option<u16>,
    /// The limits for each request.
    pub limits: RouteLimits,
    /// Whether the service scales to zero. A request to such a service starts it again.
    pub can_sleep: bool,
    /// Present if the service is stopped: the HTML with which its routes answer, or empty for the default page.
    pub maintenance_page: Option<String>,
}

impl ServiceInput {
    /// Takes the Traefik labels from a service's labels.
    pub fn from_traefik(labels: &Labels) -> ServiceInput {
        ServiceInput { traefik: starting_with(labels, &["traefik."]), ..ServiceInput::default() }
    }

    /// Returns true if the service contributes nothing to the routes.
    pub fn is_empty(&self) -> bool {
        *self == ServiceInput::default()
    }

    /// Makes the Traefik routers inactive. The middlewares stay in effect, because other services may use them.
    pub fn deactivate(&mut self) {
        let all = std::mem::take(&mut self.traefik);
        self.traefik = starting_with(&all, &["traefik.http.middlewares.", "traefik.tcp.middlewares."]);
        self.traefik.extend(all.clone().into_iter().filter(|(label, _)| label.eq_ignore_ascii_case(ENABLE)));
        self.backends = starting_with(&all, &["traefik.http.services."]);
        if is_traefik_enabled(&all) && all.keys().any(|label| label.to_ascii_lowercase().ends_with(".rule")) {
            self.inactive = all;
        }
    }
}

/// Returns the value of `traefik.enable`. An invalid value counts as false.
pub(crate) fn enable_label(labels: &Labels) -> Option<bool> {
    labels.iter().find(|(name, _)| name.eq_ignore_ascii_case(ENABLE)).map(|(_, value)| parse_bool(value) == Some(true))
}

/// Returns true if `traefik.enable` is absent or true. An invalid value counts as false.
pub(crate) fn is_traefik_enabled(labels: &Labels) -> bool {
    enable_label(labels) != Some(false)
}

/// Returns the labels that begin with one of the lowercase `prefixes`, in any case.
fn starting_with(labels: &Labels, prefixes: &[&str]) -> Labels {
    let is_match = |label: &str| prefixes.iter().any(|prefix| label.to_ascii_lowercase().starts_with(*prefix));
    labels.iter().filter(|(label, _)| is_match(label)).map(|(label, value)| (label.clone(), value.clone())).collect()
}
