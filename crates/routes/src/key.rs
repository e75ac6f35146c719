//! Label keys of Traefik 2 and 3: `traefik.http.SECTION.NAME.OPTION`.

/// A parsed label key. Keys are case-insensitive.
pub(crate) enum LabelKey {
    Router {
        name: String,
        option: String,
    },
    Service {
        name: String,
        option: String,
    },
    Middleware {
        name: String,
        option: String,
    },
    /// An unknown or unsupported label.
    Other,
}

// === impl LabelKey ===

impl LabelKey {
    /// Returns `None` for a label outside `traefik.http.`.
    pub(crate) fn parse(label: &str) -> Option<LabelKey> {
        let label = label.to_ascii_lowercase();
        let mut keys = label.strip_prefix("traefik.http.")?.splitn(3, '.');
        let (section, name, option) = (keys.next()?, keys.next(), keys.next());
        let Some((name, option)) = name.zip(option).map(|(name, option)| (name.to_owned(), option.to_owned())) else {
            return Some(LabelKey::Other);
        };
        Some(match section {
            "routers" => LabelKey::Router { name, option },
            "services" => LabelKey::Service { name, option },
            "middlewares" => LabelKey::Middleware { name, option },
            _ => LabelKey::Other,
        })
    }
}

/// Strips `@docker` or `@swarm` from a name. Returns `None` for a name of another provider.
pub(crate) fn local_name(name: &str) -> Option<String> {
    let (name, provider) = name.split_once('@').unwrap_or((name, "swarm"));
    matches!(provider, "swarm" | "docker").then(|| name.to_ascii_lowercase())
}
