//! Tests that the proxy is transparent. HTTP traffic that works when sent directly to a service's published port must
//! also work through the proxy.

use crate::flow_control::http2_client;
use crate::{Message, TestProxy, ok_response, send_request};
use http_body_util::BodyExt as _;
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

async fn routed(respond: fn(&Message) -> String) -> (TestProxy, BufReader<TcpStream>) {
    let world = TestProxy::new().await;
    world.route(1, &[world.spawn_backend(respond).await]);
    let client = BufReader::new(TcpStream::connect(world.http_address).await.unwrap());
    (world, client)
}

fn path(request: &Message) -> &str {
    request.head[0].split(' ').nth(1).unwrap()
}

// Promise: proxy-transparent
#[tokio::test]
async fn header_names_keep_their_case() {
    let respond =
        |request: &Message| ok_response(&request.head.join("\n")).replacen("\r\n", "\r\nX-MY-token: 1\r\n", 1);
    let (_world, mut client) = routed(respond).await;
    let many: String = (0..300).map(|n| format!("x-{n}: 1\n")).collect();
    for _ in 0..2 {
        let response =
            send_request(&mut client, &format!("GET / HTTP/1.1\nHost: a.org\nSOAPAction: a\n{many}\n")).await;
        assert!(response.head.contains(&"X-MY-token: 1".to_owned()), "{:?}", response.head);
        for expected in ["SOAPAction: a", "x-299: 1", "X-Forwarded-Proto: http"] {
            assert!(response.body.lines().any(|line| line == expected), "{expected}: {}", response.body);
        }
    }
}

// Promise: proxy-transparent
#[tokio::test]
async fn sloppy_response_heads_are_repaired() {
    let (world, mut client) = routed(|request| {
        let lines = match path(request) {
            "/folded" => "X-Test: a;\r\n b\r\n".into(),
            "/space" => "X-Test : a\r\n".into(),
            "/invalid" => "no colon\r\nBad Name: 1\r\nX-Test: a\r\n".into(),
            "/twice" => "Content-Length: 2\r\nX-Test: a\r\n".into(),
            "/list" => "Content-Length: 2, 2\r\nX-Test: a\r\n".into(),
            "/conflict" => "Content-Length: 3\r\n".into(),
            "/empty" => return "HTTP/1.1 204 No Content\r\nContent-Length: 2\r\n\r\n".into(),
            _ => "Set-Cookie: a=\r\n".repeat(500) + "X-Test: a\r\n",
        };
        format!("HTTP/1.1 200 OK\r\n{lines}Content-Length: 2\r\n\r\nok")
    })
    .await;
    let mut http2 = http2_client(&world).await;
    let get = |path: &str| http::Request::get(format!("http://a.org{path}")).body(Default::default()).unwrap();
    for (path, value) in
        [("/folded", "a; b"), ("/space", "a"), ("/invalid", "a"), ("/twice", "a"), ("/list", "a"), ("/many", "a")]
    {
        let response = send_request(&mut client, &format!("GET {path} HTTP/1.1\nHost: a.org\n\n")).await;
        assert_eq!((response.header("x-test"), response.body.as_str()), (Some(value), "ok"), "{path}");
        let response = http2.send_request(get(path)).await.unwrap();
        assert_eq!(response.headers().get_all("content-length").iter().collect::<Vec<_>>(), ["2"], "{path}");
        assert_eq!(response.collect().await.unwrap().to_bytes(), "ok", "{path}");
    }
    assert_eq!(send_request(&mut client, "GET /conflict HTTP/1.1\nHost: a.org\n\n").await.status(), "502");
    let empty = http2.send_request(get("/empty")).await.unwrap();
    assert_eq!((empty.status().as_u16(), empty.headers().get("content-length")), (204, None));
}

// Promise: proxy-unclear
#[tokio::test]
async fn sloppy_request_heads_are_rejected() {
    let (world, _) = routed(|_| ok_response("ok")).await;
    for lines in ["Content-Length : 0", "X: a\n Content-Length: 0", "Content-Length: 0\nContent-Length: 1"] {
        assert_eq!(world.get(&format!("POST / HTTP/1.1\nHost: a.org\n{lines}\n\n")).await.status(), "400", "{lines}");
    }
}

// Promise: proxy-transparent
#[tokio::test]
async fn early_hints_precede_their_own_response() {
    let (world, mut client) = routed(|request| {
        let hints = format!("HTTP/1.1 103 Early Hints\r\nLink: <{}>\r\nContent-Length: 9\r\n\r\n", path(request));
        format!("HTTP/1.1 100 Continue\r\n\r\n{hints}{}", ok_response(&"x".repeat(1 << 20)))
    })
    .await;
    client.write_all(b"GET /a HTTP/1.1\r\nHost: a.org\r\n\r\nGET /b HTTP/1.1\r\nHost: a.org\r\n\r\n").await.unwrap();
    for link in ["Link: </a>", "Link: </b>"] {
        assert_eq!(Message::read(&mut client).await.unwrap().head, ["HTTP/1.1 103 Early Hints", link]);
        assert_eq!(Message::read(&mut client).await.unwrap().body, "x".repeat(1 << 20));
    }
    assert_eq!(world.get("GET / HTTP/1.0\nHost: a.org\n\n").await.status(), "200");
}

// Promise: proxy-transparent
#[tokio::test]
async fn early_hints_do_not_wait_for_the_response() {
    let (_world, mut client) = routed(|_| "HTTP/1.1 103 Early Hints\r\n\r\n".into()).await;
    assert_eq!(send_request(&mut client, "GET / HTTP/1.1\nHost: a.org\n\n").await.status(), "103");
}

// Promise: proxy-transparent
#[tokio::test]
async fn quotes_in_a_query_reach_the_task() {
    let (_world, mut client) = routed(|request| ok_response(&format!("{} {}", path(request), request.body))).await;
    for _ in 0..2 {
        let response =
            send_request(&mut client, "POST /?q={\"a\":1} HTTP/1.1\nHost: a.org\nContent-Length: 6\n\na /?\"<").await;
        assert_eq!(response.body, "/?q={%22a%22:1} a /?\"<");
    }
}
