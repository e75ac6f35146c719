//! The names of Traefik's labels, from version 2 on: `traefik.http.SECTION.NAME.OPTION`.

/// What a label is about; case says nothing in it.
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
    /// Traefik knows no such label, or this does not.
    Other,
}

// === impl LabelKey ===

impl LabelKey {
    /// `None` for a label that is not about HTTP.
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

/// A name as labels define it, without `@docker` or `@swarm`; `None` for what other providers have.
pub(crate) fn local_name(name: &str) -> Option<String> {
    let (name, provider) = name.split_once('@').unwrap_or((name, "swarm"));
    matches!(provider, "swarm" | "docker").then(|| name.to_ascii_lowercase())
}
