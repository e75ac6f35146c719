//! Traefik's dynamic configuration file, which defines the middlewares and TLS options that routers call `NAME@file`.

use crate::document::flatten_config;
use crate::parsed::Labels;
use crate::values::split_list;

/// Parses a dynamic configuration in YAML or TOML, and returns its middlewares and TLS options in the form of labels.
pub fn parse_dynamic_config(text: &str) -> Result<Labels, String> {
    if let Some(at) = text.lines().position(|line| line.contains("{{") && !line.trim_start().starts_with('#')) {
        return Err(format!(
            "line {} contains a Go template, which is not supported: replace it with its value",
            at + 1
        ));
    }
    let (flat, mut labels) = (flatten_config(text)?, Labels::new());
    for (key, value) in &flat {
        let parts: Vec<&str> = key.splitn(4, '.').collect();
        match parts[..] {
            [protocol @ ("http" | "tcp"), "middlewares", name, option] => {
                let has_names = matches!(option, "chain.middlewares" | "errors.service");
                let value = if has_names { qualified(value) } else { value.clone() };
                labels.insert(format!("traefik.{protocol}.middlewares.{name}@file.{option}"), value);
            }
            ["tls", "options", _, ..] => {
                labels.insert(format!("traefik.{key}"), value.clone());
            }
            [protocol @ ("http" | "tcp" | "udp"), "routers", name, ..] => {
                // Ignoring a router could expose what it protects, unless it leads to one of Traefik's own pages.
                let service = flat.get(&format!("{protocol}.routers.{name}.service"));
                if !service.is_some_and(|name| name.ends_with("@internal") && name != "noop@internal") {
                    return Err(format!("it defines router `{name}`: move the router to the labels of its service"));
                }
            }
            // A router that names a service of the file is closed. Tasks' certificates are never verified, and the
            // proxy's own certificates come from secrets.
            ["http" | "tcp" | "udp", "services" | "serverstransports", ..] | ["tls", "stores", ..] => {}
            ["tls", section, ..] if section.starts_with("certificates") => {}
            ["http" | "tcp" | "udp" | "tls"] | [_, "middlewares" | "routers" | "options"] if value.is_empty() => {}
            // Such keys hold YAML anchors.
            _ if key.starts_with("x-") => {}
            _ => return Err(format!("`{key}` is not part of Traefik's dynamic configuration: correct or remove it")),
        }
    }
    Ok(labels)
}

/// Adds `@file` to each name that has no provider.
fn qualified(names: &str) -> String {
    let one = |name: &str| if name.contains('@') { name.to_owned() } else { format!("{name}@file") };
    split_list(names).map(one).collect::<Vec<_>>().join(",")
}
