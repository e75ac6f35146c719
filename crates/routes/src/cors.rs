//! Cross-origin resource sharing (<https://fetch.spec.whatwg.org/#http-cors-protocol>).

use crate::values::{parse_bool, split_list};

/// The CORS settings of a route.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Cors {
    /// The allowed origins, such as `https://app.example.org`. `*` allows all.
    origins: Vec<String>,
    /// The allowed request methods.
    methods: Vec<String>,
    /// The allowed request headers.
    headers: Vec<String>,
    /// The response headers that scripts may read.
    exposed: Vec<String>,
    /// Whether requests may include credentials such as cookies.
    with_credentials: bool,
    /// How long a browser may cache a preflight response, in seconds.
    max_age: u32,
}

/// Response headers as name and value.
type CorsHeaders = Vec<(&'static str, String)>;

const ORIGIN: &str = "access-control-allow-origin";
const CREDENTIALS: &str = "access-control-allow-credentials";

// === impl Cors ===

impl Cors {
    /// Sets an option of Traefik's `headers` middleware. Returns `None` if it is not a CORS option or the value is
    /// invalid.
    pub(crate) fn set(&mut self, option: &str, value: &str) -> Option<()> {
        let all = || split_list(value).map(str::to_owned).collect();
        match option {
            "accesscontrolalloworiginlist" => self.origins = all(),
            "accesscontrolallowmethods" => self.methods = all(),
            "accesscontrolallowheaders" => self.headers = all(),
            "accesscontrolexposeheaders" => self.exposed = all(),
            "accesscontrolallowcredentials" => self.with_credentials = parse_bool(value)?,
            "accesscontrolmaxage" => self.max_age = value.parse().ok()?,
            // The proxy always adds `Vary` when the response depends on the origin.
            "addvaryheader" => {}
            _ => return None,
        }
        Some(())
    }

    /// Returns the headers for the response to a preflight request from `origin`.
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

    /// Returns the headers for the response to an actual request from `origin`.
    pub fn response_headers(&self, origin: &str) -> CorsHeaders {
        let mut headers = self.origin_headers(origin);
        if !headers.is_empty() && !self.exposed.is_empty() {
            headers.push(("access-control-expose-headers", self.exposed.join(",")));
        }
        headers
    }

    /// Returns true if responses depend on the origin, so that caches need `Vary: Origin`.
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
