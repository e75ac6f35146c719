//! Which pages of other sites may ask, as browsers want to be told (<https://fetch.spec.whatwg.org/#http-cors-protocol>).

use crate::values::{parse_bool, split_list};

/// What a browser is told of a route before, or after, a page of another site has asked.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cors {
    /// Those sites, such as `https://app.example.org`; `*` for all.
    origins: Vec<String>,
    /// What such a page may do.
    methods: Vec<String>,
    /// What it may say.
    headers: Vec<String>,
    /// What it may see of the answer.
    exposed: Vec<String>,
    /// Whether the client's cookies go with it.
    with_credentials: bool,
    /// For how many seconds the browser need not ask again.
    max_age: u32,
}

/// Headers of an answer.
type CorsHeaders = Vec<(&'static str, String)>;

const ORIGIN: &str = "access-control-allow-origin";
const CREDENTIALS: &str = "access-control-allow-credentials";

// === impl Cors ===

impl Cors {
    /// One of Traefik's options; `None` when it is none of these, or its value is not understood.
    pub(crate) fn set(&mut self, option: &str, value: &str) -> Option<()> {
        let all = || split_list(value).map(str::to_owned).collect();
        match option {
            "accesscontrolalloworiginlist" => self.origins = all(),
            "accesscontrolallowmethods" => self.methods = all(),
            "accesscontrolallowheaders" => self.headers = all(),
            "accesscontrolexposeheaders" => self.exposed = all(),
            "accesscontrolallowcredentials" => self.with_credentials = parse_bool(value)?,
            "accesscontrolmaxage" => self.max_age = value.parse().ok()?,
            // That an answer depends on who asks is said wherever it does.
            "addvaryheader" => {}
            _ => return None,
        }
        Some(())
    }

    /// What a browser is told that asks, before a page of this site does, whether it may.
    pub fn preflight_headers(&self, origin: &str) -> CorsHeaders {
        let mut headers = self.origin_headers(origin);
        if !headers.is_empty() {
            let lists =
                [("access-control-allow-methods", &self.methods), ("access-control-allow-headers", &self.headers)];
            headers
                .extend(lists.into_iter().filter(|(_, all)| !all.is_empty()).map(|(name, all)| (name, all.join(","))));
            headers.push(("access-control-max-age", self.max_age.to_string()));
        }
        headers
    }

    /// What goes with the answer to a page of this site.
    pub fn response_headers(&self, origin: &str) -> CorsHeaders {
        let mut headers = self.origin_headers(origin);
        if !headers.is_empty() && !self.exposed.is_empty() {
            headers.push(("access-control-expose-headers", self.exposed.join(",")));
        }
        headers
    }

    /// Whether an answer depends on who asks, which those who keep answers have to know.
    pub fn varies_by_origin(&self) -> bool {
        !self.origins.iter().any(|known| known == "*")
    }

    fn origin_headers(&self, origin: &str) -> CorsHeaders {
        let allowed = match self.varies_by_origin() {
            false => "*",
            true if self.origins.iter().any(|known| known == origin) => origin,
            true => return Vec::new(),
        };
        let credentials = self.with_credentials.then(|| (CREDENTIALS, "true".to_owned()));
        [(ORIGIN, allowed.to_owned())].into_iter().chain(credentials).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Cors;

    fn cors(options: &[(&str, &str)]) -> Cors {
        let mut cors = Cors::default();
        for (option, value) in options {
            cors.set(option, value).unwrap_or_else(|| panic!("{option}={value}"));
        }
        cors
    }

    fn lines(headers: Vec<(&str, String)>) -> String {
        headers
            .iter()
            .map(|(name, value)| format!("{}: {value}\n", name.trim_start_matches("access-control-")))
            .collect()
    }

    #[test]
    fn only_allowed_origins_get_cors_headers() {
        let api = cors(&[
            ("accesscontrolalloworiginlist", "https://app.a.org, https://b.org"),
            ("accesscontrolallowmethods", "GET,PUT"),
            ("accesscontrolallowheaders", "x-token"),
            ("accesscontrolexposeheaders", "x-page"),
            ("accesscontrolallowcredentials", "true"),
            ("accesscontrolmaxage", "100"),
            ("addvaryheader", "true"),
        ]);
        let before = "allow-origin: https://b.org\nallow-credentials: true\nallow-methods: GET,PUT\nallow-headers: x-token\nmax-age: 100\n";
        assert_eq!(lines(api.preflight_headers("https://b.org")), before);
        let after = "allow-origin: https://b.org\nallow-credentials: true\nexpose-headers: x-page\n";
        assert_eq!(lines(api.response_headers("https://b.org")), after);
        assert_eq!(
            (api.preflight_headers("https://c.org"), api.response_headers("null"), api.varies_by_origin()),
            (vec![], vec![], true)
        );
        let all = cors(&[("accesscontrolalloworiginlist", "*")]);
        assert_eq!(
            (lines(all.response_headers("https://c.org")), all.varies_by_origin()),
            ("allow-origin: *\n".into(), false)
        );
        assert_eq!(Cors::default().set("accesscontrolmaxage", "soon"), None);
        assert_eq!(Cors::default().set("accesscontrolalloworiginlistregex", ".*"), None);
    }
}
