//! What a request asks for, in the one form in which it is compared with routes and in which tasks get it.
//!
//! Whoever is in front of the proxy, or behind it, must not read a request in another way than the proxy does: what can be read in two
//! ways is refused.

use http::header::HOST;
use http::uri::{Authority, PathAndQuery, Scheme};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Request, Uri, Version};
use percent_encoding::percent_decode_str;
use routes::{PathChange, Protocol};

/// What a task is told of the path that the client has asked for.
const PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
const REPLACED: HeaderName = HeaderName::from_static("x-replaced-path");

/// What is asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Question {
    /// The host as the client wrote it, perhaps with a port.
    authority: Authority,
    /// The path in its normal form, by which a route is found.
    pub(crate) path: String,
    /// The path as somebody reads it who takes apart more than he should; `None` when that is the same.
    other_path: Option<String>,
    /// The path as a task gets it: as it came (RFC 9110, 7.7), unless it climbs, which would lead around the route.
    sent: String,
    query: Option<String>,
}

/// Why a request cannot be answered by anybody.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unclear {
    /// There is no host, or more than one.
    Host,
    /// The path is none.
    Path,
    /// It wants a tunnel.
    Tunnel,
}

// === impl Question ===

impl Question {
    pub(crate) fn of<B>(request: &Request<B>) -> Result<Question, Unclear> {
        // `CONNECT host:port` asks for a way to anywhere; with `:protocol`, over HTTP/2, for a WebSocket, which no client does unasked.
        if request.method() == Method::CONNECT {
            return Err(Unclear::Tunnel);
        }
        let mut said = request.headers().get_all(HOST).iter().map(|host| host.to_str().ok()?.parse::<Authority>().ok());
        let (named, second) = (said.next(), said.next());
        // RFC 9112, 3.2: exactly one. With an address in full that one counts, and here both have to say the same.
        let authority = match (request.uri().authority(), named, second) {
            (None, Some(Some(named)), None) => named,
            (Some(asked), None, None) if request.version() == Version::HTTP_2 => asked.clone(),
            (Some(asked), Some(Some(named)), None) if *asked == named => named,
            _ => return Err(Unclear::Host),
        };
        if authority.as_str().contains('@') || authority.host().is_empty() {
            return Err(Unclear::Host);
        }
        let uri = request.uri();
        // `OPTIONS *` is about the server as a whole.
        let came = if uri.path() == "*" { "/" } else { uri.path() };
        let path = routes::normal_path(came).filter(|path| !path.contains("%00")).ok_or(Unclear::Path)?;
        let sent = if climbs(came) { path.clone() } else { came.to_owned() };
        let may_differ = path.contains(['%', ';']);
        let other_path = if may_differ { loose(&path).filter(|other| *other != path) } else { None };
        Ok(Question { authority, path, other_path, sent, query: uri.query().map(str::to_owned) })
    }

    /// The host, without its port.
    pub(crate) fn host(&self) -> &str {
        self.authority.host()
    }

    /// What the `Host` header says.
    pub(crate) fn host_header(&self) -> Option<HeaderValue> {
        HeaderValue::from_str(self.authority.as_str()).ok()
    }

    /// Whether a route for the request is the same one for whoever reads its path in another way.
    pub(crate) fn is_same_in_all_readings<T: PartialEq>(&self, found: impl Fn(&str) -> T) -> bool {
        self.other_path.as_ref().is_none_or(|other| found(other) == found(&self.path))
    }

    /// Changes the path that a task is asked for, and says in `headers` what it was.
    pub(crate) fn change(&mut self, changes: &[PathChange], headers: &mut HeaderMap) -> Result<(), Unclear> {
        for change in changes {
            match change {
                PathChange::Strip(prefixes) => {
                    if let Some(prefix) = self.strip(prefixes).and_then(|prefix| HeaderValue::from_str(prefix).ok()) {
                        headers.append(PREFIX, prefix);
                    }
                }
                PathChange::Add(prefix) => self.sent.insert_str(0, prefix),
                PathChange::Replace(rewrite) => {
                    // Traefik normalizes the path first, so `//admin` must not evade a rewrite of `/admin`.
                    let normalized = || rewrite.of(&routes::normal_path(&self.sent)?);
                    let Some(path) = rewrite.of(&self.sent).or_else(normalized) else { continue };
                    // Parts of it could come together to lead elsewhere.
                    let path = if climbs(&path) { None } else { routes::normal_path(&path) }.ok_or(Unclear::Path)?;
                    let before = std::mem::replace(&mut self.sent, path);
                    headers.insert(REPLACED, HeaderValue::try_from(before).map_err(|_| Unclear::Path)?);
                }
            }
        }
        Ok(())
    }

    /// Takes the first of these that fits from the beginning of the path, and returns it.
    fn strip<'a>(&mut self, prefixes: &'a [String]) -> Option<&'a str> {
        let path = routes::normal_path(&self.sent)?;
        // Whole parts alone: `/api../x` without `/api` would climb.
        let without = |path: &str, prefix: &str| {
            let rest = path.strip_prefix(prefix).filter(|rest| rest.is_empty() || rest.starts_with('/'))?;
            Some(if rest.is_empty() { "/".to_owned() } else { rest.to_owned() })
        };
        let mut trimmed =
            prefixes.iter().map(|prefix| prefix.trim_end_matches('/')).filter(|prefix| !prefix.is_empty());
        let prefix = trimmed.find(|prefix| without(&path, prefix).is_some())?;
        // As it came, where that begins like its normal form.
        self.sent = without(&self.sent, prefix).or_else(|| without(&path, prefix))?;
        Some(prefix)
    }

    /// The same for a task that speaks HTTP/2, where the host is a part of the address, and how the task is spoken to.
    pub(crate) fn whole_target(&self, protocol: Protocol) -> Option<Uri> {
        let mut parts = self.target()?.into_parts();
        // Some servers refuse a call that says otherwise than its connection.
        let scheme = if protocol == Protocol::Https { Scheme::HTTPS } else { Scheme::HTTP };
        (parts.scheme, parts.authority) = (Some(scheme), Some(self.authority.clone()));
        Uri::from_parts(parts).ok()
    }

    /// The address as a task is asked for it.
    pub(crate) fn target(&self) -> Option<Uri> {
        let text = match &self.query {
            Some(query) => format!("{}?{query}", self.sent),
            None => self.sent.clone(),
        };
        text.parse::<PathAndQuery>().ok().map(Uri::from)
    }
}

/// Whether a part of it leads upwards, or nowhere.
fn climbs(path: &str) -> bool {
    let leads = |path: &str| path.split('/').any(|part| matches!(part, "." | ".."));
    leads(path) || path.contains('%') && leads(&path.replace("%2e", ".").replace("%2E", "."))
}

/// A path as some servers read it: what stands for a slash or a percent sign is one, a backslash is a slash, and `;` ends a part.
fn loose(path: &str) -> Option<String> {
    let plain = percent_decode_str(path).decode_utf8_lossy().replace('\\', "/");
    let parts: Vec<&str> = plain.split('/').map(|part| part.split_once(';').map_or(part, |(part, _)| part)).collect();
    routes::normal_path(&parts.join("/").replace('%', "%25"))
}

// === impl Unclear ===

impl Unclear {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Unclear::Host => "the request names no host, or more than one",
            Unclear::Path => "the request's path is none",
            Unclear::Tunnel => "there are no tunnels here",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(version: Version, uri: &str, hosts: &[&str]) -> Result<(String, String), Unclear> {
        let mut request = Request::builder().version(version).uri(uri);
        for host in hosts {
            request = request.header(HOST, *host);
        }
        let question = Question::of(&request.body(()).unwrap())?;
        Ok((question.host().to_owned(), question.target().unwrap().to_string()))
    }

    // Promise: proxy-unclear
    #[test]
    fn some_paths_lead_elsewhere_for_others() {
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
            let question = Question::of(&request).unwrap();
            assert_eq!(question.is_same_in_all_readings(|path| path.starts_with("/admin/")), is_same, "{path}");
        }
    }

    #[test]
    fn what_a_path_begins_with_can_be_taken_away() {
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
            let mut question = Question::of(&request).unwrap();
            let taken = question.strip(&prefixes).is_some();
            assert_eq!(
                (question.target().unwrap().to_string().as_str(), taken),
                (expected, path != expected),
                "{path}"
            );
            assert_eq!(question.whole_target(Protocol::H2c).unwrap().host(), Some("a.org"));
        }
    }

    // Promise: proxy-labels
    #[test]
    fn a_task_is_asked_for_another_path() {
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
            let route = routes::read([&labels]).remove(0).routes.remove(0);
            let request = Request::builder().uri(path).header(HOST, "a.org").body(()).unwrap();
            let (mut question, mut headers) = (Question::of(&request).unwrap(), HeaderMap::new());
            for step in route.on_the_way.steps {
                let routes::Step::Path(change) = step else { panic!("{step:?}") };
                question.change(&[change], &mut headers)?;
            }
            let said: Vec<_> =
                headers.iter().map(|(name, value)| format!(" {name}={}", value.to_str().unwrap())).collect();
            Ok(format!("{}{}", question.target().unwrap(), said.concat()))
        };
        for (middlewares, path, expected) in [
            ("cut,add", "/api/x?y", Ok("/v1/x?y x-forwarded-prefix=/api")),
            ("add,cut", "/api/x", Ok("/v1/api/x")),
            ("dav", "/.well-known/carddav?y", Ok("/remote.php/dav?y x-replaced-path=/.well-known/carddav")),
            ("dav", "/index.php", Ok("/index.php")),
            ("files", "/files/a%2Fb", Ok("/public/a%2Fb x-replaced-path=/files/a%2Fb")),
            ("files", "/files../secret", Err(Unclear::Path)),
            ("files", "/files%2E%2E/secret", Err(Unclear::Path)),
        ] {
            assert_eq!(changed(middlewares, path), expected.map(str::to_owned), "{middlewares} {path}");
        }
    }

    // Promise: proxy-unclear
    #[test]
    fn what_can_be_read_in_two_ways_is_refused() {
        let found = |host: &str, target: &str| Ok((host.to_owned(), target.to_owned()));
        for (version, uri, hosts, expected) in [
            (Version::HTTP_11, "/a?b=/../c", &["a.org:8080"][..], found("a.org", "/a?b=/../c")),
            (Version::HTTP_11, "/x/../%61", &["a.org"], found("a.org", "/a")),
            (Version::HTTP_11, "/x/%2E%2e/a", &["a.org"], found("a.org", "/a")),
            (Version::HTTP_11, "/a%2Fb//c%20", &["a.org"], found("a.org", "/a%2Fb//c%20")),
            (Version::HTTP_11, "/", &[], Err(Unclear::Host)),
            (Version::HTTP_11, "/", &[""], Err(Unclear::Host)),
            (Version::HTTP_11, "/", &["a.org", "a.org"], Err(Unclear::Host)),
            (Version::HTTP_11, "/", &["a.org/b"], Err(Unclear::Host)),
            (Version::HTTP_11, "/", &["me@a.org"], Err(Unclear::Host)),
            (Version::HTTP_11, "http://a.org/b", &["a.org"], found("a.org", "/b")),
            (Version::HTTP_11, "http://a.org/b", &["b.org"], Err(Unclear::Host)),
            (Version::HTTP_11, "http://a.org/b", &[], Err(Unclear::Host)),
            (Version::HTTP_2, "https://a.org/b", &[], found("a.org", "/b")),
            (Version::HTTP_2, "https://a.org/b", &["b.org"], Err(Unclear::Host)),
            (Version::HTTP_11, "/%zz", &["a.org"], Err(Unclear::Path)),
            (Version::HTTP_11, "/a%00", &["a.org"], Err(Unclear::Path)),
            (Version::HTTP_11, "*", &["a.org"], found("a.org", "/")),
        ] {
            assert_eq!(asked(version, uri, hosts), expected, "{version:?} {uri} {hosts:?}");
        }
    }
}
