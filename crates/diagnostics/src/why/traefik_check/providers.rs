//! Compares Traefik's provider options with the built-in proxy's settings. A provider is a source of routes and
//! middlewares, such as service labels or a file.
//!
//! This is part of `route check`, which reports what would change if the built-in proxy replaced Traefik.

use super::Severity::{Broken, Exposed, Note};
use super::static_config::{config_text, is_within};
use super::{Comparison, swarm_update};
use model::Service;

pub(super) fn compare(comparison: &mut Comparison<'_>, traefik: Option<&Service>) {
    compare_labels(comparison);
    let [directory, filename] =
        ["directory", "filename"].map(|o| comparison.options.take(&format!("providers.file.{o}")));
    if let Some(path) = directory.or(filename) {
        compare_file(comparison, traefik, &format!("/{}", path.trim_start_matches("./").trim_start_matches('/')));
    }
    for name in comparison.options.names("providers") {
        let section = format!("providers.{name}");
        let is_unsupported = !matches!(name.as_str(), "file" | "providersthrottleduration" | "precedence");
        if comparison.options.take_section(&section) && is_unsupported {
            let (severity, message) = match name.as_str() {
                "docker" => (Note, "the proxy does not read the labels of containers"),
                _ => (Broken, "the proxy does not read this provider"),
            };
            comparison.report(severity, &section, message, "define those routes in the labels of swarm services");
        }
    }
}

fn compare_labels(comparison: &mut Comparison<'_>) {
    let options = &mut comparison.options;
    let has_swarm = options.names("providers").contains("swarm");
    let is_version_1 = options.keys().any(|key| key == "docker" || key.starts_with("docker."));
    let section = match () {
        () if is_version_1 => "docker",
        () if has_swarm => "providers.swarm",
        () => "providers.docker",
    };
    let key = |option: &str| format!("{section}.{option}");
    let is_opt_in = options.take_bool(&key("exposedbydefault")) == Some(false);
    let has_default_rule = options.take(&key("defaultrule")).is_some();
    comparison.constraints = options.take(&key("constraints"));
    if has_swarm || is_version_1 || options.take_bool(&key("swarmmode")) == Some(true) {
        options.take_section(section);
    }
    if is_version_1 {
        let message = "Traefik v1 options were not checked, so the proxy may lack access restrictions that they set";
        comparison.report(Exposed, section, message, "review the entry points and constraints yourself");
    }
    if comparison.cluster.spec.policy.routes.ignores_traefik {
        let fix = swarm_update("route-traefik-labels", if is_opt_in { "opt-in" } else { "on" });
        comparison.report(Broken, "swarm", "the proxy ignores Traefik labels", fix);
    } else if is_opt_in && !comparison.settings.is_opt_in {
        let message = "the proxy also serves services without the label traefik.enable=true";
        comparison.report(Exposed, &key("exposedbydefault"), message, swarm_update("route-traefik-labels", "opt-in"));
    }
    comparison.settings.is_opt_in |= is_opt_in;
    if has_default_rule {
        let fix = "run `swarmlite service update --route-add HOST SERVICE` for each service that relies on it";
        comparison.report(Note, &key("defaultrule"), "the proxy does not support defaultRule", fix);
    }
}

fn compare_file(comparison: &mut Comparison<'_>, traefik: Option<&Service>, path: &str) {
    const SUBJECT: &str = "providers.file";
    let container = traefik.and_then(|service| service.spec.task.container());
    let files: Vec<_> =
        container.iter().flat_map(|c| c.dependency_files()).filter(|f| is_within(&f.path, path)).collect();
    let message = format!("the proxy does not load the middlewares and TLS options from Traefik's {path}");
    let from_copy = "run `swarmlite config create NAME FILE` and `swarmlite swarm update --route-traefik-config NAME`";
    let only = files.first().filter(|_| files.len() == 1);
    let mounted = only.and_then(|file| Some((file.name, config_text(comparison.snapshot, file)?)));
    if let Some(own) = &comparison.settings.config {
        let difference = match mounted.map(|(_, text)| routes::parse_dynamic_config(&text)) {
            Some(Ok(file)) if file == comparison.settings.file => return,
            Some(Ok(_)) => format!("differs from Traefik's {path}"),
            Some(Err(_)) => format!("was not compared with Traefik's {path}, which the proxy cannot parse"),
            None => format!("was not compared with Traefik's {path}, which is not mounted from one swarm config"),
        };
        let message = format!("the proxy's config `{own}` {difference}");
        return comparison.report(Note, SUBJECT, message, "check that both files restrict access in the same way");
    }
    let Some((name, text)) = mounted else {
        return comparison.report(Broken, SUBJECT, message, format!("copy them to a local file, then {from_copy}"));
    };
    match routes::parse_dynamic_config(&text) {
        Ok(file) => {
            (comparison.settings.config, comparison.settings.file) = (Some(name.to_owned()), file);
            comparison.report(Broken, SUBJECT, message, swarm_update("route-traefik-config", name));
        }
        Err(error) => {
            let message = format!("the proxy cannot use config {name}: {error}");
            comparison.report(Broken, SUBJECT, message, format!("correct a copy of it, then {from_copy}"));
        }
    }
}
