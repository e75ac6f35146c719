//! The host, path and query of a request, as they are matched against routes and sent to the backend.
//!
//! Ambiguous requests are rejected, because a load balancer or a backend might interpret them differently than the
//! proxy does.

use crate::headers::MatchedHeaders;
use http::header::HOST;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, Version};
use percent_encoding::percent_decode_str;
use routes::{PathChange, Protocol, RouteRequest};

/// Headers that tell the backend which path the client requested.
const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
const REPLACED_PATH: HeaderName = HeaderName::from_static("x-replaced-path");

/// The validated host, path and query of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RequestTarget {
    /// The host as the client sent it, possibly with a port.
    authority: Authority,
    /// The normalized path, which is used to find the route.
    pub(crate) path: String,
    /// The path as a server with lenient decoding would read it. `None` if it equals `path`.
    lenient_path: Option<String>,
    /// The path to send to the backend. The client's path is normally forwarded unchanged (RFC 9110, 7.7). A path with
    /// `.` or `..` segments is normalized first, so that it cannot escape the route's path.
    backend_path: String,
    query: Option<String>,
}

/// The reason why a request's target is rejected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum InvalidTarget {
    /// There is no host, or more than one.
    Host,
    /// The path is invalid.
    Path,
    /// The method is `CONNECT`.
    Tunnel,
}

// === impl RequestTarget ===

impl RequestTarget {
    pub(crate) fn parse<B>(request: &Request<B>) -> Result<RequestTarget, InvalidTarget> {
        // Reject CONNECT, which requests a tunnel to an arbitrary host. HTTP/2 WebSockets also use CONNECT (with
        // `:protocol`), but clients do not try that, because the proxy does not advertise support.
        if request.method() == Method::CONNECT {
            return Err(InvalidTarget::Tunnel);
        }
        let mut values =
            request.headers().get_all(HOST).iter().map(|host| host.to_str().ok()?.parse::<Authority>().ok());
        let (named, second) = (values.next(), values.next());
        // RFC 9112, 3.2 requires exactly one `Host` header. The RFC lets the host in an absolute URI override that
        // header, but the proxy requires the two hosts to be equal.
        let authority = match (request.uri().authority(), named, second) {
            (None, Some(Some(named)), None) => named,
            (Some(uri_authority), None, None) if request.version() == Version::HTTP_2 => uri_authority.clone(),
            (Some(uri_authority), Some(Some(named)), None) if *uri_authority == named => named,
            _ => return Err(InvalidTarget::Host),
        };
        if authority.as_str().contains('@') || authority.host().is_empty() {
            return Err(InvalidTarget::Host);
        }
        let uri = request.uri();
        // `OPTIONS *` refers to the server as a whole.
        let raw_path = if uri.path() == "*" { "/" } else { uri.path() };
        let path = routes::normal_path(raw_path).filter(|path| !path.contains("%00")).ok_or(InvalidTarget::Path)?;
        let backend_path = if has_dot_segment(raw_path) { path.clone() } else { raw_path.to_owned() };
        let may_differ = path.contains(['%', ';']);
        let lenient_path = if may_differ { decode_leniently(&path).filter(|other| *other != path) } else { None };
        Ok(RequestTarget { authority, path, lenient_path, backend_path, query: uri.query().map(str::to_owned) })
    }

    /// The host, without its port.
    pub(crate) fn host(&self) -> &str {
        self.authority.host()
    }

    /// Returns the view of the request that rules match against.
    pub(crate) fn for_rules<'a>(&'a self, method: &'a Method, headers: &'a MatchedHeaders<'_>) -> RouteRequest<'a> {
        RouteRequest {
            host: self.host(),
            path: &self.path,
            method: method.as_str(),
            query: self.query.as_deref().unwrap_or_default(),
            client: Some(headers.client.address.to_canonical()),
            headers,
        }
    }

    /// Returns the value for the `Host` header.
    pub(crate) fn host_header(&self) -> Option<HeaderValue> {
        HeaderValue::from_str(self.authority.as_str()).ok()
    }

    /// Calls the lookup function `found` with `path` and with `lenient_path`. Returns true if the results are equal, or
    /// if there is no `lenient_path`.
    pub(crate) fn is_unambiguous<T: PartialEq>(&self, found: impl Fn(&str) -> T) -> bool {
        self.lenient_path.as_ref().is_none_or(|other| found(other) == found(&self.path))
    }

    /// Changes the backend path, and records the original in `headers`.
    pub(crate) fn change(&mut self, changes: &[PathChange], headers: &mut HeaderMap) -> Result<(), InvalidTarget> {
        for change in changes {
            match change {
                PathChange::Strip(prefixes) => {
                    if let Some(prefix) = self.strip(prefixes).and_then(|prefix| HeaderValue::from_str(prefix).ok()) {
                        headers.append(FORWARDED_PREFIX, prefix);
                    }
                }
                PathChange::Add(prefix) => self.backend_path.insert_str(0, prefix),
                PathChange::Replace(rewrite) => {
                    // If the rewrite does not change the raw path, try the normalized path, which is what Traefik uses.
                    // Without this second attempt, `//admin` would evade a rewrite of `/admin`.
                    let normalized = || rewrite.apply(&routes::normal_path(&self.backend_path)?);
                    let Some(path) = rewrite.apply(&self.backend_path).or_else(normalized) else { continue };
                    // Substituting the regex captures could create a `.` or `..` segment.
                    let path = if has_dot_segment(&path) { None } else { routes::normal_path(&path) }
                        .ok_or(InvalidTarget::Path)?;
                    let before = std::mem::replace(&mut self.backend_path, path);
                    headers.insert(REPLACED_PATH, HeaderValue::try_from(before).map_err(|_| InvalidTarget::Path)?);
                }
            }
        }
        Ok(())
    }

    /// Removes the first matching prefix from the path, and returns that prefix.
    fn strip<'a>(&mut self, prefixes: &'a [String]) -> Option<&'a str> {
        let path = routes::normal_path(&self.backend_path)?;
        // Match whole segments only: stripping `/api` from `/api../x` would create a dot segment.
        let without = |path: &str, prefix: &str| {
            let rest = path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/'))?;
            Some(if rest.is_empty() { "/".to_owned() } else { rest.to_owned() })
        };
        let mut trimmed =
            prefixes.iter().map(|prefix| prefix.trim_end_matches('/')).filter(|prefix| !prefix.is_empty());
        let prefix = trimmed.find(|prefix| without(&path, prefix).is_some())?;
        // Keep the original encoding if the raw path has the prefix too.
        self.backend_path = without(&self.backend_path, prefix).or_else(|| without(&path, prefix))?;
        Some(prefix)
    }

    /// Returns the absolute URI for an HTTP/2 backend, which includes the scheme and host.
    pub(crate) fn absolute_uri(&self, protocol: Protocol) -> Option<Uri> {
        let mut parts = self.origin_uri()?.into_parts();
        // Some servers reject a request whose scheme does not match the connection.
        let scheme = if protocol == Protocol::Https { Scheme::HTTPS } else { Scheme::HTTP };
        (parts.scheme, parts.authority) = (Some(scheme), Some(self.authority.clone()));
        Uri::from_parts(parts).ok()
    }

    /// Returns the path and query for the backend.
    pub(crate) fn origin_uri(&self) -> Option<Uri> {
        let text = match &self.query {
            Some(query) => format!("{}?{query}", self.backend_path),
            None => self.backend_path.clone(),
        };
        PathAndQuery::try_from(text).ok().map(Uri::from)
    }
}

/// Returns true if the path has a `.` or `..` segment, even a percent-encoded one.
fn has_dot_segment(path: &str) -> bool {
    let has_dots = |path: &str| path.split('/').any(|part| matches!(part, "." | ".."));
    has_dots(path) || path.contains('%') && has_dots(&path.replace("%2e", ".").replace("%2E", "."))
}

/// Decodes a path as some servers do: all escapes are decoded, a backslash is a slash, and each segment is cut off at
/// its first `;`.
fn decode_leniently(path: &str) -> Option<String> {
    let plain = percent_decode_str(path).decode_utf8_lossy().replace('\\', "/");
    let parts: Vec<&str> = plain.split('/').map(|part| part.split_once(';').map_or(part, |(part, _)| part)).collect();
    routes::normal_path(&parts.join("/").replace('%', "%25"))
}

// === impl InvalidTarget ===

impl InvalidTarget {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            InvalidTarget::Host => "the request must specify exactly one valid host",
            InvalidTarget::Path => "the request path is invalid or ambiguous",
            InvalidTarget::Tunnel => "the CONNECT method is not supported",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_target(version: Version, uri: &str, hosts: &[&str]) -> Result<(String, String), InvalidTarget> {
        let mut request = Request::builder().version(version).uri(uri);
        for host in hosts {
            request = request.header(HOST, *host);
        }
        let target = RequestTarget::parse(&request.body(()).unwrap())?;
        Ok((target.host().to_owned(), target.origin_uri().unwrap().to_string()))
    }

    // Promise: proxy-unclear
    #[test]
    fn ambiguous_paths_are_detected() {
        for (path, is_same) in [
            ("/admin/x", true),
            ("/admin%2Fx", false),
            ("/x%2F..%2Fadmin/x", false),
            ("/x/..;/admin/x", false),
            ("/x%5C..%5Cadmin%5Cx", false),
            ("/queues/%2F/x", true),
            ("/a%20b;c", true),
            ("/100%25", true),
        ] {
            let request = Request::builder().uri(path).header(HOST, "a.org").body(()).unwrap();
            let target = RequestTarget::parse(&request).unwrap();
            assert_eq!(target.is_unambiguous(|path| path.starts_with("/admin/")), is_same, "{path}");
        }
    }

    #[test]
    fn strips_whole_segment_prefixes() {
        let prefixes = ["/api/v1".to_owned(), "/api".to_owned()];
        for (path, expected) in [
            ("/api/v1/x?y", "/x?y"),
            ("/api", "/"),
            ("/apis", "/apis"),
            ("/api../x", "/api../x"),
            ("/%61pi/a%20b", "/a%20b"),
            ("/x/api", "/x/api"),
            ("/api//x", "//x"),
        ] {
            let request = Request::builder().uri(path).header(HOST, "a.org").body(()).unwrap();
            let mut target = RequestTarget::parse(&request).unwrap();
            let taken = target.strip(&prefixes).is_some();
            assert_eq!(
                (target.origin_uri().unwrap().to_string().as_str(), taken),
                (expected, path != expected),
                "{path}"
            );
            assert_eq!(target.absolute_uri(Protocol::H2c).unwrap().host(), Some("a.org"));
        }
    }

    // Promise: proxy-labels
    #[test]
    fn middlewares_rewrite_the_backend_path() {
        let changed = |middlewares: &str, path: &str| {
            let labels = [
                ("routers.a.rule", "Host(`a.org`)"),
                ("routers.a.middlewares", middlewares),
                ("middlewares.cut.stripprefix.prefixes", "/api"),
                ("middlewares.add.addprefix.prefix", "/v1"),
                ("middlewares.dav.replacepathregex.regex", "^/.well-known/ca(l|rd)dav"),
                ("middlewares.dav.replacepathregex.replacement", "/remote.php/dav"),
                ("middlewares.files.replacepathregex.regex", "^/files(.*)"),
                ("middlewares.files.replacepathregex.replacement", "/public/$1"),
            ];
            let labels = labels.map(|(name, value)| (format!("traefik.http.{name}"), value.to_owned())).into();
            let route = routes::ServiceInput::from_traefik(&labels).read_alone().routes.remove(0);
            let request = Request::builder().uri(path).header(HOST, "a.org").body(()).unwrap();
            let (mut target, mut headers) = (RequestTarget::parse(&request).unwrap(), HeaderMap::new());
            for step in route.middlewares.steps {
                let routes::MiddlewareStep::Path(change) = step else { panic!("{step:?}") };
                target.change(&[change], &mut headers)?;
            }
            let values: Vec<_> =
                headers.iter().map(|(name, value)| format!(" {name}={}", value.to_str().unwrap())).collect();
            Ok(format!("{}{}", target.origin_uri().unwrap(), values.concat()))
        };
        for (middlewares, path, expected) in [
            ("cut,add", "/api/x?y", Ok("/v1/x?y x-forwarded-prefix=/api")),
            ("add,cut", "/api/x", Ok("/v1/api/x")),
            ("dav", "/.well-known/carddav?y", Ok("/remote.php/dav?y x-replaced-path=/.well-known/carddav")),
            ("dav", "/index.php", Ok("/index.php")),
            ("files", "/files/a%2Fb", Ok("/public/a%2Fb x-replaced-path=/files/a%2Fb")),
            ("files", "/files../secret", Err(InvalidTarget::Path)),
            ("files", "/files%2E%2E/secret", Err(InvalidTarget::Path)),
        ] {
            assert_eq!(changed(middlewares, path), expected.map(str::to_owned), "{middlewares} {path}");
        }
    }

    // Promise: proxy-unclear
    #[test]
    fn ambiguous_targets_are_rejected() {
        let found = |host: &str, target: &str| Ok((host.to_owned(), target.to_owned()));
        for (version, uri, hosts, expected) in [
            (Version::HTTP_11, "/a?b=/../c", &["a.org:8080"][..], found("a.org", "/a?b=/../c")),
            (Version::HTTP_11, "/x/../%61", &["a.org"], found("a.org", "/a")),
            (Version::HTTP_11, "/x/%2E%2e/a", &["a.org"], found("a.org", "/a")),
            (Version::HTTP_11, "/a%2Fb//c%20", &["a.org"], found("a.org", "/a%2Fb//c%20")),
            (Version::HTTP_11, "/", &[], Err(InvalidTarget::Host)),
            (Version::HTTP_11, "/", &[""], Err(InvalidTarget::Host)),
            (Version::HTTP_11, "/", &["a.org", "a.org"], Err(InvalidTarget::Host)),
            (Version::HTTP_11, "/", &["a.org/b"], Err(InvalidTarget::Host)),
            (Version::HTTP_11, "/", &["me@a.org"], Err(InvalidTarget::Host)),
            (Version::HTTP_11, "http://a.org/b", &["a.org"], found("a.org", "/b")),
            (Version::HTTP_11, "http://a.org/b", &["b.org"], Err(InvalidTarget::Host)),
            (Version::HTTP_11, "http://a.org/b", &[], Err(InvalidTarget::Host)),
            (Version::HTTP_2, "https://a.org/b", &[], found("a.org", "/b")),
            (Version::HTTP_2, "https://a.org/b", &["b.org"], Err(InvalidTarget::Host)),
            (Version::HTTP_11, "/%zz", &["a.org"], Err(InvalidTarget::Path)),
            (Version::HTTP_11, "/a%00", &["a.org"], Err(InvalidTarget::Path)),
            (Version::HTTP_11, "*", &["a.org"], found("a.org", "/")),
        ] {
            assert_eq!(parse_target(version, uri, hosts), expected, "{version:?} {uri} {hosts:?}");
        }
    }
}
