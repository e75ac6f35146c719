//! Sends a task one request as the proxy would, to learn whether it serves a route.

use bytes::Bytes;
use http::header::{ACCEPT, HOST, USER_AGENT};
use http::{Request, StatusCode};
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use model::{RouteAnswer, RouteProbe};
use rustls::pki_types::ServerName;
use seams::{BoxStream, Clock};
use std::net::{IpAddr, Ipv4Addr};
use std::pin::pin;
use std::sync::Arc;
use tokio_rustls::TlsConnector;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// The name by which an application can recognize a probe in its log.
const AGENT: &str = "swarmlite-probe";

/// Sends the probe over `stream`, and returns the status. It follows no redirect and reads no body. The caller must
/// apply a timeout.
pub async fn probe_route(stream: BoxStream, probe: &RouteProbe, clock: &Arc<dyn Clock>) -> RouteAnswer {
    match send(stream, probe, clock).await {
        Ok(status) => RouteAnswer::Status(status.as_u16()),
        Err(error) => {
            tracing::debug!(host = probe.host, "a task did not respond to a probe: {error}");
            RouteAnswer::Closed
        }
    }
}

async fn send(mut stream: BoxStream, probe: &RouteProbe, clock: &Arc<dyn Clock>) -> Result<StatusCode, Error> {
    if probe.has_tls {
        let connector = TlsConnector::from(ca::unverified_web_config(Arc::clone(clock), b"http/1.1")?);
        stream = Box::new(connector.connect(ServerName::from(IpAddr::from(Ipv4Addr::LOCALHOST)), stream).await?);
    }
    let request = Request::builder()
        .header(USER_AGENT, AGENT)
        .header(ACCEPT, "*/*")
        .header("x-forwarded-for", "127.0.0.1")
        .header("x-forwarded-host", &probe.host)
        .header("x-forwarded-proto", if probe.is_forwarded_https { "https" } else { "http" });
    if probe.is_http2 {
        let request = request.uri(format!("http://{}{}", probe.host, probe.path)).body(())?;
        let (sender, connection) = h2::client::handshake(stream).await?;
        let response = async { sender.ready().await?.send_request(request, true)?.0.await };
        return Ok(drive(connection, response).await?.status());
    }
    let request = request.uri(&probe.path).header(HOST, &probe.host).body(Empty::<Bytes>::new())?;
    let (mut sender, connection) = crate::backend::http1_builder().handshake(TokioIo::new(stream)).await?;
    Ok(drive(connection, sender.send_request(request)).await?.status())
}

/// Awaits a response while its connection makes progress. The end of the connection also ends the response.
async fn drive<T>(connection: impl Future, response: impl Future<Output = T>) -> T {
    let mut response = pin!(response);
    tokio::select! {
        biased;
        result = &mut response => return result,
        _ = connection => {}
    }
    response.await
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    fn probe() -> RouteProbe {
        RouteProbe { host: "shop.test".into(), path: "/api".into(), is_forwarded_https: true, ..RouteProbe::default() }
    }

    fn clock() -> Arc<dyn Clock> {
        Arc::new(seams::real::SystemClock)
    }

    #[tokio::test]
    async fn status_is_the_answer_even_if_the_body_never_ends() {
        for (response, closes, expected) in [
            ("HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n", false, RouteAnswer::Status(200)),
            ("HTTP/1.0 302 Found\r\nLocation: /login\r\n\r\n", true, RouteAnswer::Status(302)),
            ("HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 500 Oops\r\n\r\n", true, RouteAnswer::Status(500)),
            ("-ERR unknown command\r\n", false, RouteAnswer::Closed),
            ("", true, RouteAnswer::Closed),
        ] {
            let (client, mut server) = duplex(4096);
            let serve = async move {
                let mut head = vec![0; 4096];
                let length = server.read(&mut head).await.unwrap();
                server.write_all(response.as_bytes()).await.unwrap();
                (String::from_utf8_lossy(&head[..length]).to_lowercase(), (!closes).then_some(server))
            };
            let (probe, clock) = (probe(), clock());
            let (answer, (head, _open)) = tokio::join!(probe_route(Box::new(client), &probe, &clock), serve);
            assert_eq!(answer, expected, "{response}");
            assert!(head.starts_with("get /api http/1.1\r\n") && head.contains("\r\nhost: shop.test\r\n"), "{head}");
            assert!(head.contains("x-forwarded-proto: https"), "{head}");
        }
    }

    #[tokio::test]
    async fn grpc_server_answers_over_http2() {
        let (client, server) = duplex(4096);
        let serve = async {
            let mut connection = h2::server::handshake(server).await.unwrap();
            let (request, mut responder) = connection.accept().await.unwrap().unwrap();
            assert_eq!(request.uri(), "http://shop.test/api");
            responder.send_response(http::Response::builder().status(415).body(()).unwrap(), true).unwrap();
            while let Some(Ok(_)) = connection.accept().await {}
        };
        let (probe, clock) = (RouteProbe { is_http2: true, ..probe() }, clock());
        assert_eq!(tokio::join!(probe_route(Box::new(client), &probe, &clock), serve).0, RouteAnswer::Status(415));
    }
}
