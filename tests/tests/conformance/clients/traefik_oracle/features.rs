//! Compares Swarmlite's proxy with Traefik on a fixed set of labels and requests. Both must return exactly the expected
//! response.

use super::mocks::{self, Fallible};
use super::{Setup, Traefik, marker, start_proxy};
use routes::Labels;
use std::path::Path;
use tokio::sync::watch;

/// The name and labels of each service. The labels omit the `traefik.` prefix. `PORT` stands for the port of the
/// service's mock backend.
const SERVICES: [(&str, &str); 6] = [
    (
        "app",
        "enable=true
        http.services.app.loadbalancer.server.port=PORT
        http.routers.file.rule=Host(`file.test`)
        http.routers.file.middlewares=secured@file
        http.routers.office.rule=Host(`office.test`)
        http.routers.office.middlewares=local@file
        http.routers.zip.rule=Host(`zip.test`)
        http.routers.zip.middlewares=gzip@file
        http.routers.raw.rule=Host(`raw.test`)
        http.routers.raw.middlewares=raw
        http.middlewares.raw.compress.excludedcontenttypes=text/html
        http.routers.errors.rule=Host(`errors.test`)
        http.routers.errors.middlewares=pages
        http.routers.denied.rule=Host(`denied.test`)
        http.routers.denied.middlewares=pages,local@file
        http.routers.login.rule=Host(`login.test`)
        http.routers.login.middlewares=login
        http.middlewares.login.errors.status=401
        http.middlewares.login.errors.service=pages
        http.middlewares.login.errors.query=/{url}.html
        http.routers.near.rule=Host(`near.test`) && ClientIP(`127.0.0.0/8`)
        http.routers.far.rule=Host(`far.test`) && ClientIP(`198.51.100.0/24`)
        http.routers.match.rule=Host(`match.test`) && (Header(`X-A`, `b`) || Query(`a`, `b c`) || PathRegexp(`[0-9]$`))
        ",
    ),
    // Keep the TLS routers out of `app`. Once a service has a TLS router, the proxy serves its non-TLS routers only on
    // port 80. This test sends every request over HTTPS, so it could not reach those routers.
    (
        "secure",
        "enable=true
        http.services.secure.loadbalancer.server.port=PORT
        http.routers.modern.rule=Host(`modern.test`)
        http.routers.modern.tls.options=modern@file
        http.routers.strict.rule=Host(`strict.test`)
        http.routers.strict.tls.options=strict@file
        http.routers.mutual.rule=Host(`mutual.test`)
        http.routers.mutual.tls.options=mutual@file",
    ),
    (
        "pages",
        "enable=true
        http.services.pages.loadbalancer.server.port=PORT
        http.routers.pages.rule=Host(`pages.test`)
        http.middlewares.pages.errors.status=403,500-503
        http.middlewares.pages.errors.service=pages
        http.middlewares.pages.errors.query=/{status}.html",
    ),
    (
        "hidden",
        "http.services.hidden.loadbalancer.server.port=PORT
        http.routers.hidden.rule=Host(`hidden.test`)",
    ),
    (
        "plain",
        "enable=true
        tcp.services.plain.loadbalancer.server.port=PORT
        tcp.routers.plain.rule=HostSNI(`terminated.test`)
        tcp.routers.plain.tls=true
        tcp.routers.shadowed.rule=HostSNI(`near.test`)
        tcp.routers.shadowed.tls=true
        tcp.routers.private.rule=HostSNI(`private.test`)
        tcp.routers.private.tls=true
        tcp.routers.private.middlewares=private
        tcp.middlewares.private.ipallowlist.sourcerange=198.51.100.0/24",
    ),
    (
        "tls",
        "enable=true
        tcp.services.tls.loadbalancer.server.port=PORT
        tcp.routers.tls.rule=HostSNI(`passthrough.test`)
        tcp.routers.tls.tls.passthrough=true",
    ),
];
/// Pairs of curl arguments and expected result. A result has the form `STATUS [ENCODING] [BACKEND PATH [USER]]`. `USER`
/// is the `X-User` request header, which the entry point's middleware sets to `default`. The status 000 means that the
/// connection failed.
const CASES: &[(&str, &str)] = &[
    ("file.test/app/a", "401"),
    ("file.test/app/a --user ann:pw", "200 app /a default"),
    ("office.test/", "403"),
    ("hidden.test/", "404"),
    ("zip.test/large", "200 app /large default"),
    ("zip.test/large --compressed -H Accept-Encoding:gzip", "200 gzip app /large default"),
    ("zip.test/large --compressed -H Accept-Encoding:gzip;q=0", "200 app /large default"),
    ("zip.test/small --compressed -H Accept-Encoding:gzip", "200 app /small default"),
    ("raw.test/large --compressed -H Accept-Encoding:gzip", "200 app /large default"),
    ("errors.test/status/404", "404 app /status/404 default"),
    ("errors.test/status/503", "503 pages /503.html"),
    ("denied.test/", "403 pages /403.html"),
    ("login.test/status/401?a", "401 pages /https%3A%2F%2Flogin.test%2Fstatus%2F401%3Fa.html"),
    ("near.test/", "200 app / default"),
    ("far.test/ -H X-Forwarded-For:198.51.100.1", "404"),
    ("match.test/ -H x-a:c -H x-a:b", "200 app / default"),
    ("match.test/ -H x-a:B", "404"),
    ("match.test/?a=x&a=b+%63", "200 app / default"),
    ("match.test/?a=1", "404"),
    ("match.test/v1", "200 app /v1 default"),
    ("zip.test/ --tls-max 1.2", "200 app / default"),
    ("modern.test/", "200 secure / default"),
    ("modern.test/ --tls-max 1.2", "000"),
    ("strict.test/", "000"),
    ("mutual.test/", "000"),
    ("mutual.test/ --cert default.pem", "000"),
    ("mutual.test/ --cert client.pem", "200 secure / default"),
    ("zip.test/ -H Host:mutual.test", "421"),
    ("terminated.test/", "200 plain /"),
    ("private.test/", "000"),
    ("passthrough.test/", "200 tls /"),
];

// Promise: proxy-labels
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "requires curl, and Traefik, which it downloads"]
async fn proxy_features_match_traefik() -> Fallible<()> {
    let mut services = vec![marker(0)];
    for (name, text) in SERVICES {
        let port = mocks::site(name, name == "tls").await?.to_string();
        let pairs = text.lines().filter_map(|line| line.trim().split_once('='));
        let labels = pairs.map(|(key, value)| (format!("traefik.{key}"), value.replace("PORT", &port)));
        services.push((name, labels.collect::<Labels>()));
    }
    let (_labels, listed) = watch::channel(services.clone());
    let (api, gate) = (mocks::docker_api(listed).await?, mocks::authenticator().await?);
    let ((proxy, ports), mut failures) = (start_proxy().await?, Vec::new());
    for format in ["yml", "toml"] {
        let traefik = Traefik::start(Setup { format, has_defaults: true }, api, gate)?;
        proxy.configure(traefik.equivalent_config(&services));
        traefik.connect(0, true).await?;
        for (args, expected) in CASES {
            for (name, port) in [("Traefik", traefik.ports[1]), ("the proxy", ports[1])] {
                let found = fetch(traefik.dir.path(), port, args)?;
                failures.extend((found != *expected).then(|| format!("{format}, {args}: {name} returned {found:?}")));
            }
        }
    }
    assert!(failures.is_empty(), "unexpected results:\n{}", failures.join("\n"));
    Ok(())
}

/// Requests a page over HTTPS from a port on the loopback interface, and describes the result.
fn fetch(dir: &Path, port: u16, args: &str) -> Fallible<String> {
    let mut curl = std::process::Command::new("curl");
    curl.args(["--silent", "--insecure", "--http1.1", "--noproxy", "*", "--max-time", "10"]).current_dir(dir);
    curl.args(["--connect-to", &format!("::127.0.0.1:{port}")]);
    curl.args(["--write-out", "%{stderr}%{http_code} %header{content-encoding}"]);
    let output = curl.args(format!("https://{args}").split(' ')).output()?;
    if output.status.code() == Some(28) {
        return Ok("a timeout".to_owned());
    }
    let (head, body) = (String::from_utf8_lossy(&output.stderr), String::from_utf8_lossy(&output.stdout));
    let page = body.strip_prefix("page ").unwrap_or_default();
    Ok(head.split_whitespace().chain(page.split_whitespace()).collect::<Vec<_>>().join(" "))
}
