//! Tests of backend connection affinity. NTLM and Negotiate authenticate a whole connection, so the proxy must never
//! share an authenticated backend connection between clients.

use crate::flow_control::{http2_backend, http2_client};
use crate::{Message, PORT, TestProxy, ok_response, send_request};
use http_body_util::BodyExt as _;
use std::net::IpAddr;
use swarmlite_proxy::{Config, Service, TaskAddress};
use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// Starts a backend that authenticates connections rather than requests. A client logs in with two requests, whose
/// authorization headers are `SCHEME hello` and then `SCHEME USER`. After that, each response on the connection has the
/// user's name as its body.
async fn login_backend(world: &TestProxy, host: u8) -> IpAddr {
    let address = IpAddr::from([127, 84, 0, host]);
    let (listener, tasks) = (TcpListener::bind((address, PORT)).await.unwrap(), world.tasks.clone());
    world.tasks.spawn("backend", async move {
        while let Ok((stream, _)) = listener.accept().await {
            tasks.spawn("connection", async move {
                let (mut stream, mut user) = (BufReader::new(stream), "anonymous".to_owned());
                while let Some(request) = Message::read(&mut stream).await {
                    let credentials = request.header("authorization").or(request.header("proxy-authorization"));
                    match credentials.and_then(|value| value.split_once(' ')) {
                        Some((_, "hello")) => user = "challenged".into(),
                        Some((_, name)) if user == "challenged" => user = name.into(),
                        _ => {}
                    }
                    let status =
                        if matches!(user.as_str(), "anonymous" | "challenged") { "401 Unauthorized" } else { "200 OK" };
                    stream.write_all(ok_response(&user).replace("200 OK", status).as_bytes()).await.unwrap();
                }
            });
        }
    });
    address
}

async fn connect(world: &TestProxy) -> BufReader<TcpStream> {
    BufReader::new(TcpStream::connect(world.http_address).await.unwrap())
}

async fn user(client: &mut BufReader<TcpStream>, headers: &str) -> String {
    send_request(client, &format!("POST / HTTP/1.1\nHost: a.org\n{headers}Content-Length: 1\n\nx")).await.body
}

// Promise: proxy-connection-auth
#[tokio::test]
async fn login_stays_with_its_client_and_task() {
    let world = TestProxy::new().await;
    world.route(0, &[login_backend(&world, 1).await, login_backend(&world, 2).await]);
    for scheme in ["Authorization: NTLM", "authorization: negotiate", "Proxy-Authorization: Kerberos"] {
        let mut ann = connect(&world).await;
        assert_eq!(user(&mut ann, &format!("{scheme} hello\n")).await, "challenged");
        assert_eq!(user(&mut ann, &format!("{scheme} ann\n")).await, "ann", "{scheme}");
        // Each proxy thread has its own pool of backend connections. Connect many clients, so that some of them are
        // served by the same thread as `ann`.
        for _ in 0..32 {
            assert_eq!(user(&mut connect(&world).await, "").await, "anonymous", "{scheme}");
            assert_eq!(user(&mut ann, "").await, "ann", "{scheme}");
        }
        drop(ann);
        for _ in 0..32 {
            assert_eq!(user(&mut connect(&world).await, "").await, "anonymous", "{scheme}");
        }
    }
}

// Promise: proxy-connection-auth
#[tokio::test]
async fn users_behind_a_trusted_proxy_do_not_share_a_login() {
    let world = TestProxy::new().await;
    let tasks = vec![TaskAddress { address: login_backend(&world, 3).await, is_local: true }];
    let labels = [("swarmlite.route".to_owned(), "a.org".to_owned())].into();
    let services = vec![Service { name: "web".into(), labels, port: PORT, tasks }];
    world.proxy.configure(Config {
        services,
        trusted_proxies: vec!["127.0.0.0/8".parse().unwrap()],
        ..Config::default()
    });
    let mut front = connect(&world).await;
    for (client, credentials, expected) in [
        ("192.0.2.1", "Authorization: NTLM hello\n", "challenged"),
        ("192.0.2.2", "Authorization: NTLM eve\n", "anonymous"),
        ("192.0.2.1", "Authorization: NTLM ann\n", "ann"),
        ("192.0.2.2", "", "anonymous"),
        ("192.0.2.1", "", "anonymous"),
    ] {
        assert_eq!(user(&mut front, &format!("X-Forwarded-For: {client}\n{credentials}")).await, expected);
    }
}

// Promise: proxy-connection-auth
#[tokio::test]
async fn login_at_a_forward_auth_service_stays_with_its_client() {
    let world = TestProxy::new().await;
    let service = |name: &str, labels: &[(&str, &str)], address| Service {
        name: name.into(),
        labels: labels.iter().map(|(name, value)| (format!("traefik.http.{name}"), (*value).to_owned())).collect(),
        port: PORT,
        tasks: vec![TaskAddress { address, is_local: true }],
    };
    let labels = [
        ("routers.a.rule", "Host(`a.org`)"),
        ("routers.a.middlewares", "sso"),
        ("middlewares.sso.forwardauth.address", "http://auth:18080/"),
    ];
    let auth = service("auth", &[("routers.auth.rule", "Host(`auth.org`)")], login_backend(&world, 4).await);
    let mut app = service("app", &labels, world.spawn_backend(|_| ok_response("page")).await);
    app.labels.insert("swarmlite.route.authenticator.auth".into(), "auth".into());
    let services = vec![auth, app];
    world.proxy.configure(Config { services, ..Config::default() });
    let mut ann = connect(&world).await;
    assert_eq!(user(&mut ann, "Authorization: NTLM hello\n").await, "challenged");
    assert_eq!(user(&mut ann, "Authorization: NTLM ann\n").await, "page");
    for _ in 0..32 {
        assert_eq!(user(&mut connect(&world).await, "").await, "anonymous");
    }
    assert_eq!(user(&mut ann, "").await, "page");
}

// Promise: proxy-connection-auth
#[tokio::test]
async fn authenticated_http2_connection_is_not_shared() {
    let world = TestProxy::new().await;
    let backend = http2_backend(&world, 4, |_, connection| async move { connection.to_string().into() }).await;
    world.route(1, &[backend]);
    let connection_of = async |client: &mut hyper::client::conn::http2::SendRequest<_>, credentials| {
        let request = http::Request::get("http://a.org/").header("content-type", "application/grpc");
        let request = request.header("authorization", credentials).body(Default::default()).unwrap();
        client.send_request(request).await.unwrap().collect().await.unwrap().to_bytes()
    };
    let mut ann = http2_client(&world).await;
    let authenticated = connection_of(&mut ann, "Negotiate ann").await;
    for _ in 0..32 {
        assert_ne!(connection_of(&mut http2_client(&world).await, "none").await, authenticated);
    }
    assert_eq!(connection_of(&mut ann, "none").await, authenticated);
}
