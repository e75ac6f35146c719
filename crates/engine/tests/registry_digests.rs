//! Tests the lookups that count as no pull, against a mock engine and a mock registry.

#![allow(clippy::disallowed_methods)] // the test uses its own server

use crate::mock_engine::{MockResponse, mock_engine};
use swarmlite_engine::Images as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

const DIGEST: &str = "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
/// `{"username":"u","password":"p"}`
const LOGIN: &str = "eyJ1c2VybmFtZSI6InUiLCJwYXNzd29yZCI6InAifQ==";

/// Returns the status and the headers or body for a request. No `GET` of a manifest succeeds.
fn respond(host: &str, line: &str, authorization: &str) -> (u16, String, &'static str) {
    let found = (200, format!("Docker-Content-Digest: {DIGEST}\r\n"), "");
    match (line, authorization) {
        ("GET /token?service=hub&scope=repository%3Apublic%3Apull", "") => (200, String::new(), r#"{"token":"any"}"#),
        ("GET /token?service=hub&scope=repository%3Aprivate%3Apull", "Basic dTpw") => {
            (200, String::new(), r#"{"access_token":"user"}"#)
        }
        ("HEAD /v2/open/manifests/1", _)
        | ("HEAD /v2/public/manifests/1", "Bearer any")
        | ("HEAD /v2/private/manifests/1", "Bearer user")
        | ("HEAD /v2/basic/manifests/1", "Basic dTpw") => found,
        ("HEAD /v2/basic/manifests/1", _) => (401, "WWW-Authenticate: Basic realm=\"r\"\r\n".to_owned(), ""),
        _ => (401, format!("WWW-Authenticate: Bearer realm=\"http://{host}/token\",service=\"hub\"\r\n"), ""),
    }
}

/// Starts a registry without TLS, and returns its address.
async fn registry() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let host = listener.local_addr().unwrap().to_string();
    let own = host.clone();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut head = vec![stream.read_u8().await.unwrap()];
            // A TLS handshake gets no answer.
            if !head[0].is_ascii_uppercase() {
                continue;
            }
            while !head.ends_with(b"\r\n\r\n") {
                head.push(stream.read_u8().await.unwrap());
            }
            let head = String::from_utf8(head).unwrap();
            let authorization = head.lines().find_map(|line| line.strip_prefix("authorization: ")).unwrap_or_default();
            let (status, headers, body) = respond(&own, head.split(" HTTP/").next().unwrap(), authorization);
            let response = format!("HTTP/1.1 {status} S\r\n{headers}Content-Length: {}\r\n\r\n{body}", body.len());
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    });
    host
}

#[tokio::test]
async fn digest_needs_no_get_of_the_manifest() {
    let with_info = |info: &'static str| {
        mock_engine(move |request| match request {
            "GET /v1.51/info" => MockResponse::Json(200, info),
            _ => MockResponse::Never,
        })
    };
    let (host, mock) = (registry().await, with_info(r#"{"RegistryConfig":{"InsecureRegistryCIDRs":["127.0.0.0/8"]}}"#));
    for (repository, auth, is_found) in [
        ("open", None, true),
        ("public", None, true),
        ("private", Some(LOGIN), true),
        ("private", None, false),
        ("basic", Some(LOGIN), true),
        ("basic", None, false),
    ] {
        let digest = mock.engine.registry_digest(&format!("{host}/{repository}:1"), auth).await;
        assert_eq!(digest, is_found.then(|| DIGEST.parse().unwrap()), "{repository} {auth:?}");
    }
    let digest = with_info("{}").engine.registry_digest(&format!("{host}/basic:1"), Some(LOGIN)).await;
    assert_eq!(digest, None, "the engine requires TLS for this registry");
}
