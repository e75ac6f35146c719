//! Forwards API requests from the dashboard's web page to the swarm's API.

use crate::auth::{Body, bearer_token, error_response};
use crate::{API_PREFIX, DashboardBackend};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, HOST, HeaderName, TRANSFER_ENCODING, USER_AGENT, WWW_AUTHENTICATE};
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::Either;
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use seams::Tasks;

/// The request headers that are forwarded. All others concern only the browser.
const FORWARDED_HEADERS: [HeaderName; 3] = [CONTENT_TYPE, CONTENT_LENGTH, TRANSFER_ENCODING];

/// Forwards a request on behalf of the user that its bearer token identifies.
pub(crate) async fn forward(
    request: Request<Incoming>,
    backend: &dyn DashboardBackend,
    tasks: &Tasks,
) -> Response<Body> {
    let mut sender = match open(bearer_token(request.headers()), backend, tasks).await {
        Ok(sender) => sender,
        Err(rejection) => return rejection,
    };
    let (mut parts, body) = request.into_parts();
    let target = parts.uri.path_and_query().map_or("", |target| target.as_str());
    // Keep the prefix's trailing slash, which starts the API path.
    let Some(Ok(target)) = target.strip_prefix(API_PREFIX.trim_end_matches('/')).map(str::parse) else {
        return error_response(StatusCode::BAD_REQUEST, "invalid API path");
    };
    parts.uri = target;
    let mut headers: http::HeaderMap =
        FORWARDED_HEADERS.iter().filter_map(|name| Some((name.clone(), parts.headers.remove(name)?))).collect();
    headers.insert(HOST, HeaderValue::from_static("swarmlite"));
    headers.insert(USER_AGENT, HeaderValue::from_static("swarmlite-dashboard"));
    parts.headers = headers;
    match sender.try_send_request(Request::from_parts(parts, body)).await {
        Ok(response) => {
            let (mut parts, body) = response.into_parts();
            parts.headers.remove(TRANSFER_ENCODING);
            Response::from_parts(parts, Either::Left(body))
        }
        // `take_message` returns the request only if it was never sent. Otherwise, the daemon may have applied it.
        Err(mut error) => match error.take_message() {
            Some(_unsent) => daemon_unreachable(error.error()),
            None => error_response(
                StatusCode::BAD_GATEWAY,
                &format!(
                    "the connection to the swarm's daemon was lost, and the request may or may not have been applied: {}",
                    error.error()
                ),
            ),
        },
    }
}

/// Opens a connection to the API for one request.
pub(crate) async fn open<B>(
    token: Option<&str>,
    backend: &dyn DashboardBackend,
    tasks: &Tasks,
) -> Result<SendRequest<B>, Response<Body>>
where
    B: http_body::Body + Send + 'static,
    B::Data: Send,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let connected = match token {
        Some(token) => backend.connect(token).await,
        None => Ok(None),
    };
    let stream = connected.map_err(|error| daemon_unreachable(&error))?;
    let stream = stream.ok_or_else(sign_in_required)?;
    let (sender, connection) = handshake(TokioIo::new(stream)).await.map_err(|error| daemon_unreachable(&error))?;
    tasks.spawn_graceful("dashboard's connection to the API", async move {
        if let Err(error) = connection.with_upgrades().await {
            tracing::debug!(?error, "the dashboard's connection to the daemon's API failed");
        }
    });
    Ok(sender)
}

/// Builds a 401 whose `WWW-Authenticate` header makes the page discard its token. The page cannot rely on the status
/// alone, because the API also forwards 401 responses from image registries.
fn sign_in_required() -> Response<Body> {
    let mut rejection =
        error_response(StatusCode::UNAUTHORIZED, "you are not signed in, or your session has expired; sign in again");
    rejection.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    rejection
}

/// Builds the response for an unreachable daemon.
pub(crate) fn daemon_unreachable(error: &dyn std::fmt::Display) -> Response<Body> {
    error_response(StatusCode::BAD_GATEWAY, &format!("cannot reach the swarm's daemon: {error}"))
}
