//! Sends a task one request as the proxy would, to learn whether it serves a route.

use bytes::Bytes;
use http::header::{ACCEPT, HOST, LOCATION, SET_COOKIE, USER_AGENT};
use http::response::Parts;
use http::{Request, Uri};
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

/// Sends the probe over `stream`, and returns the result. A redirect within the route also gives the probe that follows
/// it. This reads no body, and the caller must apply a timeout.
pub async fn probe_route(
    stream: BoxStream,
    probe: &RouteProbe,
    clock: &Arc<dyn Clock>,
) -> (RouteAnswer, Option<RouteProbe>) {
    match send(stream, probe, clock).await {
        Ok(head) => {
            let location = head.headers.get(LOCATION).filter(|_| head.status.is_redirection());
            let next = location.and_then(|to| redirected(probe, to.to_str().ok()?));
            // Only a cookie could make the next response differ.
            let is_loop = next.as_ref() == Some(probe)
                && location.is_some_and(|to| *to == probe.path)
                && !head.headers.contains_key(SET_COOKIE);
            let status = if is_loop { http::StatusCode::LOOP_DETECTED } else { head.status };
            (probe.judge(status.as_u16()), next.filter(|_| !is_loop))
        }
        Err(error) => {
            tracing::debug!(host = probe.host, "a task did not respond to a probe: {error}");
            (RouteAnswer::Closed, None)
        }
    }
}

/// Returns the probe of a redirect's `location`, or `None` if the probed route does not serve it.
fn redirected(probe: &RouteProbe, location: &str) -> Option<RouteProbe> {
    let scope = probe.redirects.as_ref()?;
    let location = location.split('#').next()?;
    let mut next = probe.clone();
    next.path = if location.starts_with("//") || location.split(['/', '?']).next()?.contains(':') {
        let url: Uri =
            if location.starts_with("//") { format!("http:{location}") } else { location.to_owned() }.parse().ok()?;
        url.authority().filter(|own| own.as_str().eq_ignore_ascii_case(&probe.host))?;
        next.is_forwarded_https |= url.scheme_str() == Some("https");
        scope.task_path(url.path_and_query()?.as_str())?
    } else if location.starts_with('/') {
        scope.task_path(location)?
    } else {
        // Browsers remove dot segments, which servers may reject.
        let name =
            Some(location.trim_start_matches("./")).filter(|name| !name.contains("..") && !name.starts_with('?'))?;
        format!("{}/{name}", probe.path.split('?').next()?.rsplit_once('/')?.0)
    };
    next.path.parse::<Uri>().is_ok().then_some(next)
}

async fn send(mut stream: BoxStream, probe: &RouteProbe, clock: &Arc<dyn Clock>) -> Result<Parts, Error> {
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
        return Ok(drive(connection, response).await?.into_parts().0);
    }
    let request = request.uri(&probe.path).header(HOST, &probe.host).body(Empty::<Bytes>::new())?;
    let (mut sender, connection) = crate::backend::http1_builder().handshake(TokioIo::new(stream)).await?;
    Ok(drive(connection, sender.send_request(request)).await?.into_parts().0)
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
            ("HTTP/1.0 302 Found\r\nLocation: /api\r\n\r\n", true, RouteAnswer::Status(508)),
            ("HTTP/1.0 302 Found\r\nLocation: /api\r\nSet-Cookie: a=b\r\n\r\n", true, RouteAnswer::Status(302)),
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
            let (probe, clock) = (RouteProbe { redirects: Some(Default::default()), ..probe() }, clock());
            let (answer, (head, _open)) = tokio::join!(probe_route(Box::new(client), &probe, &clock), serve);
            assert_eq!(answer.0, expected, "{response}");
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
        assert_eq!(tokio::join!(probe_route(Box::new(client), &probe, &clock), serve).0.0, RouteAnswer::Status(415));
    }

    #[test]
    fn only_a_redirect_within_the_route_is_followed() {
        let scope =
            model::RedirectScope { prefix: "/app".into(), task_prefix: "/".into(), excluded: vec!["/app/api".into()] };
        let from = RouteProbe { path: "/a/b?c".into(), redirects: Some(scope), ..probe() };
        for (location, expected) in [
            ("/app/login?next=/#top", Some("/login?next=/")),
            ("https://SHOP.test/app/login", Some("/login")),
            ("//shop.test/app", Some("/")),
            ("./login", Some("/a/login")),
            ("../login", None),
            ("/login", None),
            ("/app/api/login", None),
            ("/app/a b", None),
            ("https://id.test/app/login", None),
            ("http://shop.test:8080/app/login", None),
            ("mailto:ann@shop.test", None),
        ] {
            assert_eq!(redirected(&from, location).map(|next| next.path).as_deref(), expected, "{location}");
        }
    }
}
