//! Applies the swarm settings that replace Traefik's static and dynamic configuration.

use crate::input::{RouteInput, ServiceInput, enable_label};
use crate::parsed::Labels;
use crate::tls::NamedTlsOptions;
use crate::values::split_list;
use model::RouteSettings;

/// The settings that apply to the routers of all services.
#[derive(Default)]
pub(crate) struct SharedSettings {
    pub(crate) tls: NamedTlsOptions,
    pub(crate) allows_any_host: bool,
}

/// Returns true if a swarm with these settings reads the Traefik labels of a service.
pub fn exposes(settings: &RouteSettings, labels: &Labels) -> bool {
    enable_label(labels).unwrap_or(!settings.is_opt_in)
}

// === impl ServiceInput ===

impl ServiceInput {
    /// Removes the Traefik labels of a service that must opt in but has not, and translates custom entry point names.
    pub fn apply_settings(&mut self, settings: &RouteSettings) {
        if settings.is_opt_in && !exposes(settings, &self.traefik) {
            self.traefik.clear();
        }
        if settings.entry_points.is_empty() {
            return;
        }
        let labels = self.traefik.iter_mut().chain(&mut self.inactive);
        for (_, names) in labels.filter(|(label, _)| label.to_ascii_lowercase().ends_with(".entrypoints")) {
            let translated =
                split_list(names).map(|name| match settings.entry_points.get(&name.to_ascii_lowercase()) {
                    Some(port) if port == "https" => "port443",
                    Some(_) => "port80",
                    None => name,
                });
            *names = translated.collect::<Vec<_>>().join(",");
        }
    }
}

// === impl RouteInput ===

impl RouteInput {
    /// Combines the settings with the services, oldest first. The caller adds the users files, and the authentication
    /// services of the dynamic configuration.
    pub fn new(settings: &RouteSettings, mut services: Vec<ServiceInput>) -> RouteInput {
        services.iter_mut().for_each(|service| service.apply_settings(settings));
        let (file, middlewares) = (settings.file.clone(), settings.middlewares.clone());
        RouteInput { services, file, middlewares, allows_any_host: settings.allows_any_host, ..RouteInput::default() }
    }
}
