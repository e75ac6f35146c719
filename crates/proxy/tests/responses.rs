//! Tests of the proxy's response compression, custom error pages and headers sent to backends. Also tests router rules
//! that match on a header, a query parameter or the client's IP address.

use crate::{Message, PORT, TestProxy, echo_request, ok_response, service};
use http::{Request, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use std::io::{Write as _, read_to_string};
use swarmlite_proxy::Config;
use tokio::net::TcpStream;

const COMPRESSED: &str = "traefik.http.routers.a.rule=Host(`a.org`)
    traefik.http.routers.a.middlewares=small
    traefik.http.middlewares.small.compress.excludedcontenttypes=text/csv";

async fn compressing_proxy(respond: fn(&Message) -> String) -> TestProxy {
    let world = TestProxy::new().await;
    let services = vec![service("web", COMPRESSED, &[world.spawn_backend(respond).await])];
    world.proxy.configure(Config { services, ..Config::default() });
    world
}

async fn send(world: &TestProxy, request: http::request::Builder) -> Response<Incoming> {
    let stream = TokioIo::new(TcpStream::connect(world.http_address).await.unwrap());
    let (mut client, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    world.tasks.spawn("client", async { drop(connection.await) });
    client.send_request(request.header("host", "a.org").body(String::new()).unwrap()).await.unwrap()
}

#[tokio::test]
async fn compression_follows_request_and_response_headers() {
    let world = compressing_proxy(|request| {
        let (size, header) = (request.header("size").unwrap().parse().unwrap(), request.header("add").unwrap());
        format!("HTTP/1.1 200 OK\r\n{header}\r\ncontent-length: {size}\r\n\r\n{}", "x".repeat(size))
    })
    .await;
    let html = "content-type: text/html";
    let request = |accepted: &str, size: usize, header: &str| {
        Request::get("/").header("accept-encoding", accepted).header("size", size).header("add", header)
    };
    for (accepted, size, header, expected) in [
        ("gzip, br, zstd", 300_000, html, "gzip"),
        ("gzip;q=0.5, zstd", 300_000, html, "zstd"),
        ("gzip;q=0, *", 1024, html, "zstd"),
        ("gzip", 1023, html, ""),
        ("br, gzip;q=x", 2000, html, ""),
        ("gzip", 2000, "content-type: text/csv", ""),
        ("gzip", 2000, "content-type: video/mp4", ""),
        ("gzip", 2000, "content-type: image/svg+xml; a=1; a=2", "gzip"),
        ("gzip", 2000, "content-type: text/event-stream", ""),
        ("gzip", 2000, "content-type: application/grpc+proto", ""),
        ("gzip", 2000, "content-range: bytes 0-1999/3000", ""),
        ("gzip", 2000, "cache-control: public, no-transform", ""),
        ("gzip", 2000, "content-encoding: br", "br"),
    ] {
        let (head, body) = send(&world, request(accepted, size, header)).await.into_parts();
        let encoding = head.headers.get("content-encoding").map_or("", |value| value.to_str().unwrap());
        assert_eq!(encoding, expected, "{accepted} {size} {header}");
        assert!(encoding.is_empty() || head.headers["vary"] == "Accept-Encoding");
        let body = body.collect().await.unwrap().to_bytes();
        let text = match encoding {
            "gzip" => read_to_string(flate2::read::GzDecoder::new(&body[..])),
            "zstd" => read_to_string(zstd::Decoder::new(&body[..]).unwrap()),
            _ => read_to_string(&body[..]),
        };
        assert!(text.unwrap() == "x".repeat(size), "{accepted} {size} {header}");
    }
    assert_eq!(send(&world, request("gzip", 2000, html).method("HEAD")).await.headers()["content-length"], "2000");
}

#[tokio::test]
async fn compression_delivers_an_unfinished_stream() {
    let world = compressing_proxy(|_| "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n2\r\nhi\r\n".into()).await;
    let mut body = send(&world, Request::get("/").header("accept-encoding", "gzip")).await.into_body();
    let mut decoder = flate2::write::GzDecoder::new(Vec::new());
    while decoder.get_ref().len() < 2 {
        let frame = tokio::time::timeout(std::time::Duration::from_secs(30), body.frame()).await.unwrap();
        decoder.write_all(&frame.unwrap().unwrap().into_data().unwrap()).unwrap();
        decoder.flush().unwrap();
    }
    assert_eq!(decoder.get_ref(), b"hi");
}

#[tokio::test]
async fn error_page_replaces_the_body_if_available() {
    let world = TestProxy::new().await;
    let task = world.spawn_backend(|request| {
        let status = request.header("status").unwrap();
        format!("HTTP/1.1 {status} X\r\nwww-authenticate: Basic\r\ncontent-length: 3\r\n\r\nown")
    });
    let labels = "traefik.http.routers.a.rule=Host(`a.org`)
        traefik.http.routers.a.middlewares=pages,hide
        traefik.http.middlewares.hide.headers.customrequestheaders.Cookie=
        traefik.http.middlewares.pages.errors.status=401,500-599
        traefik.http.middlewares.pages.errors.service=pages
        traefik.http.middlewares.pages.errors.query=/{status}.html?from={url}";
    let port = "traefik.http.services.pages.loadbalancer.server.port=18080";
    let pages = service("pages", port, &[world.spawn_backend(echo_request).await]);
    let mut config = Config { services: vec![service("web", labels, &[task.await]), pages], ..Config::default() };
    world.proxy.configure(config.clone());
    let get = async |status: &str| {
        world.get(&format!("DELETE / HTTP/1.1\nHost: a.org\nRange: bytes=0-1\nStatus: {status}\n\n")).await
    };
    for (sent, status, body) in [("404", "404", "own"), ("500", "500", "GET /500.html"), ("x", "502", "GET /502.html")]
    {
        let response = get(sent).await;
        assert_eq!(response.status(), status);
        assert!(response.body.starts_with(body) && !response.body.contains("range"), "{}", response.body);
    }
    assert_eq!(get("401").await.header("www-authenticate"), Some("Basic"));
    let page = world.get("GET /x?y HTTP/1.1\nHost: a.org\nStatus: 500\nCookie: secret\n\n").await.body;
    assert!(page.starts_with("GET /500.html?from=http%3A%2F%2Fa.org%2Fx%3Fy "), "{page}");
    assert!(page.contains("status: 500") && !page.contains("secret"), "{page}");
    config.services[1].tasks.clear();
    world.proxy.configure(config);
    assert_eq!(get("500").await.body, "own");
}

#[tokio::test]
async fn rules_match_the_original_request() {
    let world = TestProxy::new().await;
    let task = world.spawn_backend(|_| ok_response("")).await;
    for (rule, expected) in [
        ("Header(`X-Team`, `a`)", "200"),
        ("Header(`X-Team`, `b`)", "404"),
        ("Query(`q`, `1`)", "200"),
        ("ClientIP(`127.0.0.0/8`)", "200"),
        ("ClientIP(`192.0.2.7`)", "404"),
        ("Header(`X-Real-Ip`, `192.0.2.7`)", "404"),
    ] {
        let labels = format!(
            "traefik.http.routers.a.rule=Host(`a.org`) && {rule}
            traefik.http.routers.a.middlewares=hide
            traefik.http.middlewares.hide.headers.customrequestheaders.X-Team="
        );
        world.proxy.configure(Config { services: vec![service("web", &labels, &[task])], ..Config::default() });
        let response = world.get("GET /?q=1 HTTP/1.1\nHost: a.org\nX-Team: a\nX-Real-Ip: 192.0.2.7\n\n").await;
        assert_eq!(response.status(), expected, "{rule}");
    }
}

#[tokio::test]
async fn task_receives_its_own_host_and_the_verified_user() {
    let world = TestProxy::new().await;
    let task = world.spawn_backend(echo_request).await;
    let labels = "traefik.http.routers.a.rule=Host(`a.org`)
        traefik.http.routers.a.middlewares=login
        traefik.http.middlewares.login.basicauth.users=ann:{SHA}GpHWL3ymc5liWkNopqtdSjuqYHM=
        traefik.http.middlewares.login.basicauth.headerfield=X-User
        traefik.http.middlewares.login.basicauth.removeheader=true
        traefik.http.services.a.loadbalancer.passhostheader=false";
    world.proxy.configure(Config { services: vec![service("web", labels, &[task])], ..Config::default() });
    let request = "GET / HTTP/1.1\nHost: a.org\nAuthorization: Basic YW5uOnB3\nX-User: root\nX_User: root\n\n";
    let received = world.get(request).await.body;
    for expected in [format!("host: {task}:{PORT}").as_str(), "x-forwarded-host: a.org", "x-user: ann"] {
        assert!(received.lines().any(|line| line == expected), "{expected}: {received}");
    }
    assert!(!received.contains("root") && !received.contains("authorization"), "{received}");
}
