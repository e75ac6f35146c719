//! Tests with tasks that respond early, or close their connections without notice.

use crate::flow_control::http2_client;
use crate::{Message, PORT, TestProxy, ok_response, send_request};
use http_body_util::BodyExt as _;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Barrier, mpsc};
use tokio::time::sleep;

/// Starts a proxy whose only task runs `serve` for each connection.
async fn proxy_for<F: Future<Output = ()> + Send + 'static>(
    host: u8,
    serve: impl Fn(BufReader<TcpStream>) -> F + Send + 'static,
) -> TestProxy {
    let (world, address) = (TestProxy::new().await, IpAddr::from([127, 88, 7, host]));
    let (listener, tasks) = (TcpListener::bind((address, PORT)).await.unwrap(), world.tasks.clone());
    world.tasks.spawn("task", async move {
        while let Ok((stream, _)) = listener.accept().await {
            tasks.spawn("connection", serve(BufReader::new(stream)));
        }
    });
    world.route(1, &[address]);
    world
}

fn request(method: &str, path: &str, body_bytes: usize) -> http::Request<http_body_util::Full<bytes::Bytes>> {
    let request = http::Request::builder().method(method).uri(format!("http://a.org{path}"));
    request.body(vec![0; body_bytes].into()).unwrap()
}

// Promise: proxy-failover
#[tokio::test]
async fn request_that_crashes_its_worker_is_repeated_at_most_once() {
    const POOLED: usize = 8;
    static CRASHES: AtomicUsize = AtomicUsize::new(0);
    let all = Arc::new(Barrier::new(POOLED));
    let world = proxy_for(1, move |mut stream| {
        let all = Arc::clone(&all);
        async move {
            while let Some(request) = Message::read(&mut stream).await {
                if request.head[0].contains("/crash") {
                    CRASHES.fetch_add(1, Ordering::SeqCst);
                    return;
                }
                all.wait().await;
                stream.write_all(ok_response("").as_bytes()).await.unwrap();
            }
        }
    })
    .await;
    let mut client = http2_client(&world).await;
    for (method, limit) in [("GET", 2), ("POST", 1)] {
        futures::future::join_all((0..POOLED).map(|_| client.send_request(request("GET", "/", 0)))).await;
        assert_eq!(client.send_request(request(method, "/crash", 0)).await.unwrap().status(), 502);
        let count = CRASHES.swap(0, Ordering::SeqCst);
        assert!((1..=limit).contains(&count), "{method} was sent {count} times");
    }
}

// Promise: proxy-transparent
#[tokio::test]
async fn empty_posts_reach_a_task_that_closes_every_connection() {
    let world = proxy_for(2, |mut stream| async move {
        let request = Message::read(&mut stream).await.unwrap();
        stream.write_all(ok_response(request.header("content-length").unwrap_or("none")).as_bytes()).await.unwrap();
        sleep(Duration::from_millis(5)).await;
    })
    .await;
    let (mut client, mut failures) = (BufReader::new(TcpStream::connect(world.http_address).await.unwrap()), 0);
    for _ in 0..50 {
        failures += usize::from(send_request(&mut client, "POST / HTTP/1.1\nHost: a.org\n\n").await.body != "0");
    }
    // On a busy host, the first close may come later than the proxy waits.
    assert!(failures <= 1, "{failures} requests failed");
    assert_eq!(send_request(&mut client, "GET / HTTP/1.1\nHost: a.org\n\n").await.body, "none");
}

// Promise: proxy-early
#[tokio::test]
async fn rejection_survives_the_reset_of_its_connection() {
    for (host, length) in [(3, "Content-Length: 2\r\n"), (4, "")] {
        let world = proxy_for(host, move |mut stream| async move {
            stream.read_u8().await.unwrap();
            let response = format!("HTTP/1.1 413 Too Large\r\nConnection: close\r\n{length}\r\nno");
            stream.write_all(response.as_bytes()).await.unwrap();
        })
        .await;
        let mut client = http2_client(&world).await;
        for _ in 0..20 {
            let response = client.send_request(request("PUT", "/", 1 << 20)).await.unwrap();
            assert_eq!(response.status(), 413);
            assert_eq!(response.collect().await.unwrap().to_bytes(), "no");
        }
    }
}

// Promise: proxy-early
#[tokio::test]
async fn accepted_upload_continues_after_the_response() {
    let (sender, mut received) = mpsc::unbounded_channel();
    let world = proxy_for(5, move |mut stream| {
        let sender = sender.clone();
        async move {
            while stream.read_line(&mut String::new()).await.unwrap() > 2 {}
            stream.write_all(ok_response("").as_bytes()).await.unwrap();
            sender.send(stream.read_u8().await.ok()).unwrap();
        }
    })
    .await;
    let mut client = BufReader::new(TcpStream::connect(world.http_address).await.unwrap());
    assert_eq!(send_request(&mut client, "PUT / HTTP/1.1\nHost: a.org\nContent-Length: 1\n\n").await.status(), "200");
    // The client pauses for longer than a rejected upload may.
    sleep(Duration::from_millis(1200)).await;
    client.write_u8(7).await.unwrap();
    assert_eq!(received.recv().await, Some(Some(7)));
}
