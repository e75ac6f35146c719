//! Prepares HTTP headers for forwarding: identifies the client, sets `X-Forwarded-*` and removes hop-by-hop headers.

use http::header::{
    CONNECTION, CONTENT_LENGTH, COOKIE, EXPECT, HOST, HeaderMap, HeaderName, HeaderValue, PROXY_AUTHENTICATE, TE,
    TRANSFER_ENCODING, UPGRADE,
};
use ipnet::IpNet;
use std::net::{IpAddr, SocketAddr};

/// The hop-by-hop headers (RFC 9110, 7.6.1), in addition to those that `Connection` lists. `Transfer-Encoding` is among
/// them, because hyper frames bodies separately for the client and the backend.
static HOP_BY_HOP: [HeaderName; 6] = [
    CONNECTION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
    TRANSFER_ENCODING,
    UPGRADE,
    PROXY_AUTHENTICATE,
];
/// Headers that identify the client. They are removed from requests, because the backend would trust spoofed values.
const CLIENT_IDENTITY_HEADERS: [&str; 10] = [
    "forwarded",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-method",
    "x-forwarded-port",
    "x-forwarded-prefix",
    "x-forwarded-proto",
    "x-forwarded-server",
    "x-forwarded-uri",
    "x-real-ip",
];
/// The headers that the proxy sets to describe the client.
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const REAL_IP: HeaderName = HeaderName::from_static("x-real-ip");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const FORWARDED_PORT: HeaderName = HeaderName::from_static("x-forwarded-port");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
pub(crate) const FORWARDING_HEADERS: [HeaderName; 5] =
    [FORWARDED_FOR, REAL_IP, FORWARDED_PROTO, FORWARDED_PORT, FORWARDED_HOST];

/// If another proxy terminates TLS in front of this one, the client is assumed to have connected to this port.
const HTTPS_PORT: u16 = 443;

/// The client of a request, and how it connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Client {
    /// The client's IP address.
    pub(crate) address: IpAddr,
    /// The port to which the client connected.
    pub(crate) port: u16,
    /// Whether the client used TLS.
    pub(crate) with_tls: bool,
    /// Whether a trusted proxy forwarded the request.
    pub(crate) is_behind_proxy: bool,
    /// Whether a trusted proxy terminated TLS and forwarded the request over plain HTTP.
    pub(crate) is_offloaded: bool,
}

/// The values of the forwarding headers that describe a [`Client`]. They are formatted once per connection.
pub(crate) struct ClientValues {
    address: Option<HeaderValue>,
    scheme: HeaderValue,
    port: HeaderValue,
}

/// The request headers that routing rules are matched against. Incoming forwarding headers, such as `X-Forwarded-For`,
/// are ignored unless a trusted proxy sent them.
pub(crate) struct MatchedHeaders<'a> {
    pub(crate) headers: &'a HeaderMap,
    pub(crate) client: Client,
}

// === impl MatchedHeaders ===

impl routes::RequestHeaders for MatchedHeaders<'_> {
    fn any(&self, name: &str, is_match: &dyn Fn(&[u8]) -> bool) -> bool {
        let client = self.client;
        match name {
            "x-real-ip" => is_match(client.address.to_canonical().to_string().as_bytes()),
            "x-forwarded-proto" => is_match(if client.with_tls { b"https" } else { b"http" }),
            "x-forwarded-port" => is_match(client.port.to_string().as_bytes()),
            _ if !client.is_behind_proxy && CLIENT_IDENTITY_HEADERS.contains(&name) => false,
            _ => self.headers.get_all(name).iter().any(|value| is_match(value.as_bytes())),
        }
    }
}

// === impl ClientValues ===

impl ClientValues {
    pub(crate) fn new(client: Client) -> ClientValues {
        ClientValues {
            address: HeaderValue::from_str(&client.address.to_canonical().to_string()).ok(),
            scheme: HeaderValue::from_static(if client.with_tls { "https" } else { "http" }),
            port: HeaderValue::from(client.port),
        }
    }
}

// === impl Client ===

impl Client {
    /// Returns the client that originated the request. That is `self`, unless `self` is a trusted proxy. Behind a
    /// trusted proxy, the client is the last untrusted address in `X-Forwarded-For`. Earlier entries are ignored,
    /// because that client may have forged them.
    pub(crate) fn resolve_forwarded(self, trusted: &[IpNet], headers: &HeaderMap) -> Client {
        let is_trusted = |address: IpAddr| trusted.iter().any(|known| known.contains(&address.to_canonical()));
        if !is_trusted(self.address) {
            return self;
        }
        let mut client = Client { is_behind_proxy: true, ..self };
        for entry in list_items_reversed(headers, &FORWARDED_FOR) {
            let Some(address) = entry.and_then(parse_address) else { break };
            client.address = address;
            if !is_trusted(address) {
                break;
            }
        }
        // Some proxies send `wss` for WebSockets.
        let is_secure = |scheme: &str| ["https", "wss"].iter().any(|known| scheme.eq_ignore_ascii_case(known));
        if !self.with_tls && list_items_reversed(headers, &FORWARDED_PROTO).next().flatten().is_some_and(is_secure) {
            (client.with_tls, client.port, client.is_offloaded) = (true, HTTPS_PORT, true);
        }
        client
    }
}

/// Returns the items of a comma-separated header, last first, across all its lines. Items that are not UTF-8 are
/// `None`.
fn list_items_reversed<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = Option<&'a str>> {
    let parts = headers.get_all(name).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    parts.rev().map(|part| str::from_utf8(part).ok().map(str::trim))
}

/// Splits all lines of a header at `separator`. An item that is not UTF-8 is skipped, and does not hide the others.
fn split_items(headers: &HeaderMap, name: HeaderName, separator: u8) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(name).into_iter();
    let items = lines.flat_map(move |line| line.as_bytes().split(move |byte| *byte == separator));
    items.filter_map(|item| str::from_utf8(item.trim_ascii()).ok())
}

/// Returns the items of a comma-separated header.
pub(crate) fn list_items(headers: &HeaderMap, name: HeaderName) -> impl Iterator<Item = &str> {
    split_items(headers, name, b',')
}

/// Parses an address. Some proxies append the client's port.
fn parse_address(text: &str) -> Option<IpAddr> {
    text.parse().ok().or_else(|| Some(text.parse::<SocketAddr>().ok()?.ip()))
}

/// Removes the hop-by-hop headers, and returns the protocol of a requested upgrade.
pub(crate) fn strip_hop_by_hop(headers: &mut HeaderMap) -> Option<HeaderValue> {
    // One pass over the names is faster than a lookup for each header that could be present.
    if !headers.keys().any(|name| *name == TE || HOP_BY_HOP.contains(name)) {
        merge_content_lengths(headers);
        return None;
    }
    let named: Vec<HeaderName> = list_items(headers, CONNECTION).filter_map(|name| name.parse().ok()).collect();
    let upgrade = named.contains(&UPGRADE).then(|| headers.get(UPGRADE).cloned()).flatten();
    // The proxy does not inspect an upgraded connection. After an upgrade to h2c (cleartext HTTP/2), the client could
    // send any path and header to the backend, bypassing the routes. Backends differ in how they parse the `Upgrade`
    // list, so drop the whole header if `h2c` appears anywhere in it.
    let mentions_h2c = |list: &HeaderValue| list.as_bytes().windows(3).any(|text| text.eq_ignore_ascii_case(b"h2c"));
    let upgrade = upgrade.filter(|list| !mentions_h2c(list));
    let accepts_trailers = list_items(headers, TE).any(|coding| coding.eq_ignore_ascii_case("trailers"));
    named.into_iter().for_each(|name| drop(headers.remove(name)));
    HOP_BY_HOP.iter().for_each(|name| drop(headers.remove(name)));
    headers.remove(TE);
    merge_content_lengths(headers);
    if accepts_trailers {
        headers.insert(TE, HeaderValue::from_static("trailers"));
    }
    upgrade
}

/// Merges repeated `Content-Length` values into one (RFC 9110, 8.6). If the values differ, removes the header, so that
/// hyper chooses the body framing.
fn merge_content_lengths(headers: &mut HeaderMap) {
    let merged = {
        let mut values = list_items_reversed(headers, &CONTENT_LENGTH).peekable();
        let Some(first) = values.next() else { return };
        if values.peek().is_none() {
            return;
        }
        first.filter(|_| values.all(|value| value == first)).and_then(|length| length.parse::<u64>().ok())
    };
    match merged {
        Some(length) => drop(headers.insert(CONTENT_LENGTH, length.into())),
        None => drop(headers.remove(CONTENT_LENGTH)),
    }
}

/// Sets the headers that upgrade the next hop to `protocol`.
pub(crate) fn set_upgrade(headers: &mut HeaderMap, protocol: HeaderValue) {
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, protocol);
}

/// Sets the forwarding headers, replacing any that the client sent.
pub(crate) fn set_forwarding_headers(headers: &mut HeaderMap, client: &ClientValues, host: Option<HeaderValue>) {
    remove_with_aliases(headers, &CLIENT_IDENTITY_HEADERS);
    // The proxy handles `Expect` itself.
    headers.remove(EXPECT);
    join_cookies(headers);
    let values = [
        (FORWARDED_FOR, client.address.clone()),
        (REAL_IP, client.address.clone()),
        (FORWARDED_PROTO, Some(client.scheme.clone())),
        (FORWARDED_PORT, Some(client.port.clone())),
        (FORWARDED_HOST, host.clone()),
    ];
    headers.reserve(values.len() + 1);
    for (name, value) in values {
        if let Some(value) = value {
            headers.insert(name, value);
        }
    }
    match host {
        Some(host) => drop(headers.insert(HOST, host)),
        None => drop(headers.remove(HOST)),
    }
}

/// Removes these headers, and all spellings that an application may confuse with them.
pub(crate) fn remove_with_aliases(headers: &mut HeaderMap, names: &[impl AsRef<str>]) {
    let is_one = |name: &&HeaderName| names.iter().any(|known| is_alias_of(name.as_str(), known.as_ref()));
    let found: Vec<HeaderName> = headers.keys().filter(is_one).cloned().collect();
    found.into_iter().for_each(|name| drop(headers.remove(name)));
}

/// Returns true if an application may read `name` as `known`. Many treat an underscore as a hyphen (RFC 3875, 4.1.18).
fn is_alias_of(name: &str, known: &str) -> bool {
    let same = |(one, other): (u8, u8)| {
        one.eq_ignore_ascii_case(&other) || matches!((one, other), (b'_', b'-') | (b'-', b'_'))
    };
    name.len() == known.len() && name.bytes().zip(known.bytes()).all(same)
}

/// Returns the value of a cookie.
pub(crate) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    split_items(headers, COOKIE, b';').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Merges `Cookie` headers. HTTP/2 may split them (RFC 9113, 8.2.3), but HTTP/1.1 allows only one.
fn join_cookies(headers: &mut HeaderMap) {
    let pieces: Vec<&[u8]> = headers.get_all(COOKIE).iter().map(HeaderValue::as_bytes).collect();
    if pieces.len() > 1
        && let Ok(whole) = HeaderValue::from_bytes(&pieces.join(&b"; "[..]))
    {
        headers.insert(COOKIE, whole);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(all: &[(&str, &str)]) -> HeaderMap {
        all.iter().map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap())).collect()
    }

    #[test]
    fn removing_a_header_removes_its_hyphen_and_underscore_spellings() {
        let spellings = ["x-remote-user", "x_remote_user", "x-remote_user"];
        for name in spellings {
            let mut sent = headers(&spellings.map(|spelling| (spelling, "admin")));
            sent.extend(headers(&[("x-remote-users", "2")]));
            remove_with_aliases(&mut sent, &[name]);
            assert_eq!(sent, headers(&[("x-remote-users", "2")]), "{name}");
        }
    }

    #[test]
    fn item_that_is_not_ascii_hides_no_other() {
        for city in ["Zürich".as_bytes(), b"Z\xfcrich"] {
            let value = |rest: &str| HeaderValue::from_bytes(&[city, rest.as_bytes()].concat()).unwrap();
            let mut all = headers(&[("upgrade", "websocket")]);
            all.insert(COOKIE, value("=1; tasks=2; task=3"));
            all.insert(CONNECTION, value(", Upgrade"));
            all.insert(TE, value(", trailers"));
            assert_eq!(cookie(&all, "task"), Some("3"));
            assert_eq!(strip_hop_by_hop(&mut all).unwrap(), "websocket");
            assert_eq!(all[TE], "trailers");
        }
    }

    #[test]
    fn hop_by_hop_headers_are_removed() {
        let mut all = headers(&[
            ("connection", "close, X-Own"),
            ("connection", "x-other"),
            ("x-own", "1"),
            ("x-other", "1"),
            ("host", "a.org"),
            ("keep-alive", "5"),
            ("transfer-encoding", "chunked"),
            ("te", "trailers"),
            ("upgrade", "h2c"),
            ("accept", "x"),
        ]);
        assert_eq!(strip_hop_by_hop(&mut all), None, "`Connection` does not request an upgrade");
        assert_eq!(all, headers(&[("host", "a.org"), ("te", "trailers"), ("accept", "x")]));

        for name in HOP_BY_HOP.iter().map(HeaderName::as_str).chain(["te", "content-length"]) {
            let mut all = headers(&[(name, "1, 2")]);
            assert_eq!((strip_hop_by_hop(&mut all), all.len()), (None, 0), "{name}");
        }
        for list in ["h2c", "H2C, websocket", "websocket,h2c", "h2c/1"] {
            let mut all = headers(&[("connection", "upgrade"), ("upgrade", list)]);
            assert_eq!((strip_hop_by_hop(&mut all), all.len()), (None, 0), "{list}");
        }
        let mut all = headers(&[("connection", "keep-alive, Upgrade"), ("upgrade", "websocket")]);
        let protocol = strip_hop_by_hop(&mut all).unwrap();
        assert_eq!((protocol.as_bytes(), all.len()), (&b"websocket"[..], 0));
        set_upgrade(&mut all, protocol);
        assert_eq!(all, headers(&[("connection", "upgrade"), ("upgrade", "websocket")]));
    }

    // Promise: proxy-client
    #[test]
    fn client_cannot_spoof_forwarding_headers() {
        let mut all = headers(&[
            ("x-forwarded-for", "10.0.0.1"),
            ("forwarded", "for=10.0.0.1"),
            ("x-forwarded-proto", "https"),
            ("x_forwarded_for", "10.0.0.1"),
            ("cookie", "a=1"),
            ("cookie", "b=2"),
            ("host", "b.org"),
        ]);
        let client = Client {
            address: "::ffff:192.0.2.7".parse().unwrap(),
            port: 80,
            with_tls: false,
            is_behind_proxy: false,
            is_offloaded: false,
        };
        set_forwarding_headers(&mut all, &ClientValues::new(client), Some(HeaderValue::from_static("a.org")));
        let expected = headers(&[
            ("x-forwarded-for", "192.0.2.7"),
            ("x-real-ip", "192.0.2.7"),
            ("x-forwarded-proto", "http"),
            ("x-forwarded-port", "80"),
            ("x-forwarded-host", "a.org"),
            ("host", "a.org"),
            ("cookie", "a=1; b=2"),
        ]);
        assert_eq!(all, expected);
    }

    // Promise: proxy-client
    #[test]
    fn trusted_proxy_supplies_client_address() {
        let trusted: Vec<IpNet> = vec!["10.0.0.0/8".parse().unwrap(), "2001:db8::/32".parse().unwrap()];
        let resolve_forwarded = |from: &str, all: &[(&str, &str)]| {
            let client = Client {
                address: from.parse().unwrap(),
                port: 80,
                with_tls: false,
                is_behind_proxy: false,
                is_offloaded: false,
            };
            let client = client.resolve_forwarded(&trusted, &headers(all));
            (client.address.to_string(), client.with_tls, client.port)
        };
        let forwarded_for = "x-forwarded-for";
        for (from, all, expected) in [
            ("192.0.2.7", &[(forwarded_for, "1.2.3.4"), ("x-forwarded-proto", "https")][..], ("192.0.2.7", false, 80)),
            ("::ffff:10.0.0.1", &[(forwarded_for, "1.2.3.4, 192.0.2.7")], ("192.0.2.7", false, 80)),
            (
                "10.0.0.1",
                &[(forwarded_for, "1.2.3.4"), (forwarded_for, "192.0.2.7,2001:db8::1 ,10.0.0.2")],
                ("192.0.2.7", false, 80),
            ),
            ("10.0.0.1", &[(forwarded_for, "192.0.2.7:257")], ("192.0.2.7", false, 80)),
            ("10.0.0.1", &[(forwarded_for, "10.0.0.3, 10.0.0.2")], ("10.0.0.3", false, 80)),
            ("10.0.0.1", &[(forwarded_for, "1.2.3.4, unknown, 10.0.0.2")], ("10.0.0.2", false, 80)),
            ("10.0.0.1", &[("x-forwarded-proto", "http, HTTPS")], ("10.0.0.1", true, 443)),
            ("10.0.0.1", &[("x-forwarded-proto", "https, http")], ("10.0.0.1", false, 80)),
            ("10.0.0.1", &[], ("10.0.0.1", false, 80)),
        ] {
            assert_eq!(resolve_forwarded(from, all), (expected.0.to_owned(), expected.1, expected.2), "{from} {all:?}");
        }
    }
}
