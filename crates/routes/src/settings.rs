//! The swarm settings that replace Traefik's static and dynamic configuration.

use crate::input::{RouteInput, ServiceInput, enable_label};
use crate::parsed::Labels;
use crate::tls::NamedTlsOptions;
use crate::values::split_list;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;

/// The swarm settings that affect how labels become routes.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteSettings {
    /// Whether Traefik labels count only on services with `traefik.enable=true`.
    pub is_opt_in: bool,
    /// The name of the swarm config that holds the dynamic configuration.
    pub config: Option<String>,
    /// The config's current data, as [`parse_dynamic_config`](crate::parse_dynamic_config) returns it.
    pub file: Labels,
    /// The middlewares that run first on every HTTP route.
    pub middlewares: Vec<String>,
    /// Maps the lowercase names of custom entry points to `http` or `https`.
    pub entry_points: BTreeMap<String, String>,
    /// Whether to serve a router even if its rule does not specify a host.
    pub allows_any_host: bool,
}

/// The settings that apply to the routers of all services.
#[derive(Default)]
pub(crate) struct SharedSettings {
    pub(crate) tls: NamedTlsOptions,
    pub(crate) allows_any_host: bool,
}

// === impl RouteSettings ===

impl RouteSettings {
    /// Returns true if these settings require an up-to-date proxy. Proxies of earlier releases then serve no routes.
    pub fn needs_current_proxy(&self) -> bool {
        !self.middlewares.is_empty() || !self.file.is_empty()
    }

    /// Returns true if the swarm reads the Traefik labels of a service.
    pub fn exposes(&self, labels: &Labels) -> bool {
        enable_label(labels).unwrap_or(!self.is_opt_in)
    }

    /// Removes the Traefik labels of a service that must opt in but has not, and translates custom entry point names.
    pub fn select(&self, service: &mut ServiceInput) {
        if self.is_opt_in && !self.exposes(&service.traefik) {
            service.traefik.clear();
        }
        if self.entry_points.is_empty() {
            return;
        }
        let labels = service.traefik.iter_mut().chain(&mut service.inactive);
        for (_, names) in labels.filter(|(label, _)| label.to_ascii_lowercase().ends_with(".entrypoints")) {
            let translated = split_list(names).map(|name| match self.entry_points.get(&name.to_ascii_lowercase()) {
                Some(port) if port == "https" => "port443",
                Some(_) => "port80",
                None => name,
            });
            *names = translated.collect::<Vec<_>>().join(",");
        }
    }

    /// Combines the settings with the services, oldest first. The caller adds the users files, and the authentication
    /// services of the dynamic configuration.
    pub fn apply(&self, mut services: Vec<ServiceInput>) -> RouteInput {
        services.iter_mut().for_each(|service| self.select(service));
        let (file, middlewares) = (self.file.clone(), self.middlewares.clone());
        RouteInput { services, file, middlewares, allows_any_host: self.allows_any_host, ..RouteInput::default() }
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
