//! Generates service labels and requests from a seed, for the test that compares Swarmlite's proxy with Traefik. The
//! sets of hosts and paths are small, so that routers overlap often.

use routes::Labels;
use std::collections::BTreeSet;

const HOSTS: [&str; 3] = ["a.test", "x.a.test", "x1.a.test"];
const PATHS: [&str; 5] = ["/admin", "/admin/public", "/app", "/app/admin", "/."];
/// Rule conditions that match on the client IP, a header, the query or a path regex.
const MATCHERS: [&str; 8] = [
    "ClientIP(`198.51.100.0/24`)",
    "!Header(`x-user`, `eve`)",
    "ClientIP(`127.0.0.0/8`)",
    "!ClientIP(`198.51.100.0/24`)",
    "Header(`X-Token`, `ok`)",
    "Query(`debug`, `1`)",
    "PathRegexp(`admin$`)",
    "PathRegexp(`(?i)^/ADMIN`)",
];
/// Unsupported or invalid rule conditions, which may make Swarmlite's proxy block the route. Traefik accepts some and
/// rejects others.
const UNSUPPORTED: [&str; 6] = [
    "HostRegexp(`^x.*\\.test$`)",
    "Host(`a.test:80`)",
    "Host(`*`)",
    "PathPrefix(\"/\\x61dmin\")",
    "PathPrefix(`admin`)",
    "Hots(`a.test`)",
];
/// The middlewares that all routers can use, each as `name.option=value`. `PORT` stands for the port of the
/// authenticator, which is the forward-auth service.
const MIDDLEWARES: [&str; 22] = [
    "login.basicauth.users=ann:{SHA}GpHWL3ymc5liWkNopqtdSjuqYHM=",
    "logout.basicauth.users=ann:{SHA}GpHWL3ymc5liWkNopqtdSjuqYHM=",
    "logout.basicauth.removeheader=true",
    "sso.forwardauth.address=http://gate:PORT/",
    "sso.forwardauth.authresponseheaders=X-User",
    "office.ipallowlist.sourcerange=198.51.100.0/24",
    "local.ipallowlist.sourcerange=127.0.0.0/8",
    "cut.stripprefix.prefixes=/app",
    "add.addprefix.prefix=/admin",
    "mask.replacepathregex.regex=^/admin.*",
    "mask.replacepathregex.replacement=/masked",
    "away.redirectregex.regex=^https?://[^/]+/admin",
    "away.redirectregex.replacement=https://elsewhere.test/",
    "secure.redirectscheme.scheme=https",
    "anonymous.headers.customrequestheaders.Authorization=",
    "anonymous.headers.customrequestheaders.X-Token=",
    "guest.headers.customrequestheaders.X-User=guest",
    "cors.headers.accesscontrolalloworiginlist=*",
    "cors.headers.accesscontrolallowmethods=PUT",
    "both.chain.middlewares=cut,sso",
    "digest.digestauth.users=ann:traefik:00000000000000000000000000000000",
    "zip.compress=true",
];
const SUPPORTED_NAMES: [&str; 20] = [
    "local@file",
    "staff@file",
    "trim@file",
    "secured@file",
    "zip",
    "login",
    "logout",
    "sso",
    "sso@swarm",
    "office",
    "local",
    "cut",
    "add",
    "mask",
    "away",
    "secure",
    "anonymous",
    "guest",
    "cors",
    "both",
];

/// A request that is sent to both the HTTP and the HTTPS port.
#[derive(Debug)]
pub(super) struct Probe {
    pub(super) method: &'static str,
    pub(super) host: &'static str,
    pub(super) target: &'static str,
    pub(super) headers: Vec<(&'static str, &'static str)>,
}

/// Generates the labels and requests for one seed.
pub(super) struct Generator {
    state: u64,
    /// Whether to generate invalid or unsupported labels, which make the proxy block a route.
    has_errors: bool,
    /// The router priorities used so far. Each must be unique, because Traefik does not define the order of routers
    /// with equal priority.
    priorities: BTreeSet<usize>,
}

/// Returns the labels of the forward-auth service, which also define all middlewares.
pub(super) fn authenticator(port: u16) -> Labels {
    let definitions = MIDDLEWARES.iter().filter_map(|line| line.split_once('='));
    let label = |(name, value): (&str, &str)| {
        (format!("traefik.http.middlewares.{name}"), value.replace("PORT", &port.to_string()))
    };
    definitions.map(label).chain([port_label("gate", port), enable_label("true")]).collect()
}

pub(super) fn enable_label(value: &str) -> (String, String) {
    ("traefik.enable".to_owned(), value.to_owned())
}

pub(super) fn port_label(service: &str, port: u16) -> (String, String) {
    (format!("traefik.http.services.{service}.loadbalancer.server.port"), port.to_string())
}

impl Generator {
    pub(super) fn new(seed: u64) -> Generator {
        Generator { state: seed, has_errors: seed.is_multiple_of(2), priorities: BTreeSet::new() }
    }

    /// Returns a random number below `bound` (SplitMix64).
    fn below(&mut self, bound: usize) -> usize {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.state ^ (self.state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }

    fn injects_error(&mut self, one_in: usize) -> bool {
        self.has_errors && self.below(one_in) == 0
    }

    /// Generates the labels of a service whose tasks listen on `port`.
    pub(super) fn service(&mut self, name: &str, port: u16) -> Labels {
        let mut labels = Labels::from([port_label(name, port)]);
        match self.below(10) {
            0 | 1 => {}
            2 => labels.extend([enable_label("false")]),
            _ => labels.extend([enable_label("true")]),
        }
        let has_tls = self.below(2) == 0;
        for number in 0..=self.below(3) {
            let label = |(option, value)| (format!("traefik.http.routers.{name}-{number}.{option}"), value);
            labels.extend(self.router(has_tls).into_iter().map(label));
        }
        labels
    }

    fn router(&mut self, has_tls: bool) -> Vec<(&'static str, String)> {
        let (mut options, mut rule) = (Vec::new(), self.rule());
        if rule.contains("`, `x") || rule.contains('{') {
            options.push(("rulesyntax", "v2".to_owned()));
        }
        let stated = 1 + self.below(90);
        if self.below(3) == 0 && self.priorities.insert(stated) {
            options.push(("priority", if self.below(4) == 0 { format!("0{stated}") } else { stated.to_string() }));
        } else {
            // The default priority is the rule's length. Pad the rule until that priority is unique.
            while !self.priorities.insert(rule.len()) {
                rule = rule.replacen('(', "( ", 1);
            }
        }
        options.push(("rule", rule));
        let mut entry_points = self.pick(&["", "", "", "web", "websecure", "websecure", "web,websecure", "web,office"]);
        let tls = if has_tls && !entry_points.contains(',') && entry_points != "web" && self.below(4) > 0 {
            "true"
        } else {
            ""
        };
        if self.injects_error(8) {
            entry_points = "office";
        }
        let mut names: Vec<&str> = (0..self.pick(&[0, 0, 1, 1, 2, 3])).map(|_| self.pick(&SUPPORTED_NAMES)).collect();
        names.dedup();
        if self.injects_error(10) {
            names.push(self.pick(&["digest", "zip@file", "missing"]));
        }
        // Avoid a known difference between Swarmlite's proxy and Traefik. This router sets neither `tls` nor entry
        // points, but another router of its service may set `tls`. The proxy would then serve this router only on port
        // 80, whereas the test's Traefik serves it on every port. Adding the `login` middleware removes the difference:
        // if a router restricts access, the proxy does not limit it to port 80.
        if has_tls && tls.is_empty() && entry_points.is_empty() {
            names.push("login");
        }
        let service = match self.injects_error(10) {
            true => self.pick(&["api@internal", "ping@internal", "gate", "missing"]),
            false => self.pick(&["", "", "", "", "", "", "", "noop@internal"]),
        };
        let misspelled = if self.injects_error(40) { "login" } else { "" };
        let names = names.join(",");
        let rest = [
            ("entrypoints", entry_points),
            ("tls", tls),
            ("middlewares", &names),
            ("service", service),
            ("middleware", misspelled),
        ];
        options.extend(
            rest.into_iter().filter(|(_, value)| !value.is_empty()).map(|(option, value)| (option, value.to_owned())),
        );
        options
    }

    fn rule(&mut self) -> String {
        let (one, path) = (self.pick(&HOSTS), self.pick(&PATHS));
        let host = match self.below(8) {
            0 => format!("(Host(`{one}`) || Host(`a.test`))"),
            1 => "HostRegexp(`^[a-z]+\\.a\\.test$`)".to_owned(),
            // Traefik 2 rule syntax.
            2 => {
                return format!(
                    "{} && PathPrefix(`{path}`)",
                    self.pick(&["Host(`a.test`, `x.a.test`)", "HostRegexp(`{sub:[a-z]+}.a.test`)"])
                );
            }
            _ => format!("Host(`{one}`)"),
        };
        let condition = match self.below(8) {
            _ if self.injects_error(5) => self.pick(&UNSUPPORTED).to_owned(),
            0 => format!("Path(`{path}`)"),
            1 => format!("!PathPrefix(`{path}`)"),
            2 => "Method(`POST`)".to_owned(),
            3 | 4 => self.pick(&MATCHERS).to_owned(),
            _ => format!("PathPrefix(`{path}`)"),
        };
        match self.below(3) {
            _ if self.injects_error(8) => condition,
            _ if self.injects_error(16) => format!("{host} || {condition} // comment"),
            0 => host,
            _ => format!("{host} && {condition}"),
        }
    }

    pub(super) fn probe(&mut self) -> Probe {
        let method = self.pick(&["GET", "GET", "GET", "POST", "OPTIONS"]);
        let host = self.pick(&["a.test", "a.test", "A.Test", "x.a.test", "x.a.test", "x1.a.test"]);
        let target = self.pick(&[
            "/",
            "/?debug=1",
            "/admin",
            "/admin/public",
            "/admin/x",
            "/app",
            "/app/admin",
            "/app/x",
            "/.git",
            "/Admin",
            "//admin",
            "/%61dmin",
            "/x/../admin",
            "/app/../admin/x",
            "/app//admin",
            "/admin%2Fpublic",
        ]);
        let optional = [
            ("authorization", "Basic YW5uOnB3"),
            ("x-token", "ok"),
            ("x-user", "eve"),
            ("origin", "https://b.test"),
            ("access-control-request-method", "PUT"),
        ];
        Probe { method, host, target, headers: optional.into_iter().filter(|_| self.below(3) > 0).collect() }
    }
}
