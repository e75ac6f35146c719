//! The swarm settings that replace Traefik's static and dynamic configuration. [`RouteSettings::apply`] encodes them as
//! internal service labels for the proxies, and `SharedSettings` decodes them.

use crate::parsed::Labels;
use crate::tls::NamedTlsOptions;
use crate::values::{parse_bool, split_list};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;

/// The internal label that marks a scale-to-zero service. A request to such a service starts it again.
pub const WAKE_LABEL: &str = "swarmlite.route.wake";
/// The label that enables or disables Traefik for a service.
pub(crate) const ENABLE: &str = "traefik.enable";
/// The label that lists the default middlewares.
pub(crate) const MIDDLEWARES_LABEL: &str = "swarmlite.route.middlewares";
const ANY_HOST_LABEL: &str = "swarmlite.route.any-host";
const FILE_PREFIX: &str = "swarmlite.route.file.";
/// A prefix that hides service labels from proxies of earlier releases. It is added when the swarm has default
/// middlewares or a dynamic configuration. These settings can protect routes, but earlier proxies ignore them. If those
/// proxies saw the labels, they would serve the routes unprotected.
const GUARDED_PREFIX: &str = "swarmlite.route.guarded.";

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

/// The settings that [`RouteSettings::apply`] encoded in labels.
#[derive(Default)]
pub(crate) struct SharedSettings {
    /// The comma-separated default middlewares. This is `Some`, possibly with an empty string, exactly when `apply`
    /// added `GUARDED_PREFIX` to the services' labels.
    pub(crate) middlewares: Option<String>,
    pub(crate) file: Labels,
    pub(crate) tls: NamedTlsOptions,
    pub(crate) allows_any_host: bool,
}

/// Returns the value of `traefik.enable`. An invalid value counts as false.
pub(crate) fn enable_label(labels: &Labels) -> Option<bool> {
    labels.iter().find(|(name, _)| name.eq_ignore_ascii_case(ENABLE)).map(|(_, value)| parse_bool(value) == Some(true))
}

/// Returns the labels that begin with `prefix`, without it.
pub(crate) fn under_prefix(labels: &Labels, prefix: &str) -> Labels {
    labels.iter().filter_map(|(label, value)| Some((label.strip_prefix(prefix)?.to_owned(), value.clone()))).collect()
}

/// Prepends `prefix` to each label.
pub(crate) fn with_prefix(labels: Labels, prefix: &str) -> Labels {
    labels.into_iter().map(|(label, value)| (format!("{prefix}{label}"), value)).collect()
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
    pub fn select(&self, labels: &mut Labels) {
        if self.is_opt_in && !self.exposes(labels) {
            labels.retain(|label, _| !label.to_ascii_lowercase().starts_with("traefik."));
        }
        if self.entry_points.is_empty() {
            return;
        }
        for (_, names) in labels.iter_mut().filter(|(label, _)| label.to_ascii_lowercase().ends_with(".entrypoints")) {
            let translated = split_list(names).map(|name| match self.entry_points.get(&name.to_ascii_lowercase()) {
                Some(port) if port == "https" => "port443",
                Some(_) => "port80",
                None => name,
            });
            *names = translated.collect::<Vec<_>>().join(",");
        }
    }

    /// Applies the settings to the labels of all services, in the form that [`read`](crate::read) expects. The settings
    /// that all services share are stored only once, in the labels of the first service.
    pub fn apply<'a>(&self, services: impl IntoIterator<Item = &'a mut Labels>) {
        let mut shared = with_prefix(self.file.clone(), FILE_PREFIX);
        shared.extend(self.needs_current_proxy().then(|| (MIDDLEWARES_LABEL.to_owned(), self.middlewares.join(","))));
        shared.extend(self.allows_any_host.then(|| (ANY_HOST_LABEL.to_owned(), String::new())));
        for labels in services {
            self.select(labels);
            if self.needs_current_proxy() {
                // The proxy looks up the wake label by its exact name, so the label gets no prefix.
                let wake = labels.remove_entry(WAKE_LABEL);
                *labels = with_prefix(std::mem::take(labels), GUARDED_PREFIX);
                labels.extend(wake);
            }
            labels.append(&mut shared);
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

// === impl SharedSettings ===

impl SharedSettings {
    /// Decodes the settings from the labels of the first service.
    pub(crate) fn read(first: &Labels) -> SharedSettings {
        let file = under_prefix(first, FILE_PREFIX);
        SharedSettings {
            middlewares: first.get(MIDDLEWARES_LABEL).cloned(),
            tls: NamedTlsOptions::read(&file),
            file,
            allows_any_host: first.contains_key(ANY_HOST_LABEL),
        }
    }

    /// Returns a service's labels without the `GUARDED_PREFIX` that `apply` may have added.
    pub(crate) fn labels_of<'a>(&self, labels: &'a Labels) -> Cow<'a, Labels> {
        if self.middlewares.is_some() {
            Cow::Owned(under_prefix(labels, GUARDED_PREFIX))
        } else {
            Cow::Borrowed(labels)
        }
    }
}
