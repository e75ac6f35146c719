//! Relays the input and output of an exec session (a command in a container) to the dashboard over a WebSocket (RFC
//! 6455).

use crate::DashboardBackend;
use crate::auth::{Body, error_response};
use crate::forward::{daemon_unreachable, open as connect};
use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use http::header::{CONNECTION, CONTENT_TYPE, HOST, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use hyper::upgrade::{self, OnUpgrade};
use hyper_util::rt::TokioIo;
use seams::Tasks;
use std::io;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, split};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

/// The WebSocket subprotocol. A browser cannot set headers on a WebSocket request, so the dashboard sends its session
/// token as a second subprotocol: `swarmlite, TOKEN`.
const PROTOCOL: &str = "swarmlite";
/// The maximum size of a message from the browser. A message holds one typed or pasted line.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// The size of the chunks in which output is relayed.
const CHUNK_BYTES: usize = 16 << 10;

/// `GET /shell/{id}`: starts the exec session and upgrades the connection to relay it.
pub(crate) async fn open(
    mut request: Request<Incoming>,
    id: &str,
    backend: &dyn DashboardBackend,
    tasks: &Tasks,
) -> Response<Body> {
    let Ok(mut response) = create_response_with_body(&request, || Either::Right(Full::default())) else {
        let mut response =
            error_response(StatusCode::UPGRADE_REQUIRED, "this endpoint is only for the dashboard's WebSocket");
        response.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        return response;
    };
    let protocols = request.headers().get(SEC_WEBSOCKET_PROTOCOL).and_then(|all| all.to_str().ok()?.split_once(','));
    let token = protocols.filter(|(first, _)| first.trim() == PROTOCOL).map(|(_, token)| token.trim().to_owned());
    let is_id = !id.is_empty() && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
    let Some(token) = token.filter(|_| is_id) else {
        return error_response(StatusCode::BAD_REQUEST, "this endpoint is only for the dashboard's WebSocket");
    };
    let mut sender = match connect(Some(&token), backend, tasks).await {
        Ok(sender) => sender,
        Err(rejection) => return rejection,
    };
    let start = Request::post(format!("/exec/{id}/start"))
        .header(HOST, "swarmlite")
        .header(CONTENT_TYPE, "application/json")
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "tcp")
        .body(Full::new(Bytes::from_static(br#"{"Detach":false,"Tty":false}"#)));
    let started = match start {
        Ok(start) => sender.send_request(start).await,
        Err(error) => return daemon_unreachable(&error),
    };
    let command = match started {
        Ok(api_response) if api_response.status() == StatusCode::SWITCHING_PROTOCOLS => upgrade::on(api_response),
        Ok(api_response) => return api_response.map(Either::Left),
        Err(error) => return daemon_unreachable(&error),
    };
    let browser = upgrade::on(&mut request);
    tasks.spawn("shell", async move {
        if let Err(error) = relay(browser, command).await {
            tracing::debug!(%error, "a shell ended");
        }
    });
    response.headers_mut().insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(PROTOCOL));
    response
}

/// Relays data in both directions until either side ends.
async fn relay(browser: OnUpgrade, command: OnUpgrade) -> io::Result<()> {
    let (browser, command) = tokio::try_join!(browser, command).map_err(io::Error::other)?;
    let config = WebSocketConfig::default().max_message_size(Some(MESSAGE_BYTES_MAX));
    let socket = WebSocketStream::from_raw_socket(TokioIo::new(browser), Role::Server, Some(config)).await;
    let (mut to_browser, mut from_browser) = socket.split();
    let (mut output, mut input) = split(TokioIo::new(command));
    let relay_input = async {
        while let Some(message) = from_browser.next().await {
            match message.map_err(io::Error::other)? {
                Message::Text(text) => input.write_all(text.as_bytes()).await?,
                Message::Binary(bytes) => input.write_all(&bytes).await?,
                Message::Close(_) => break,
                // The library responds to pings.
                _ => {}
            }
        }
        input.shutdown().await
    };
    let relay_output = async {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let length = output.read(&mut chunk).await?;
            if length == 0 {
                return to_browser.close().await.map_err(io::Error::other);
            }
            let chunk = Bytes::copy_from_slice(chunk.get(..length).unwrap_or_default());
            to_browser.send(Message::Binary(chunk)).await.map_err(io::Error::other)?;
        }
    };
    tokio::select! {
        biased;
        ended = relay_output => ended,
        ended = relay_input => ended,
    }
}
