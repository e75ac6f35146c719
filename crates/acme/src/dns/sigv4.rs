//! Signs Route 53 requests with AWS Signature Version 4.

use control::acme_credentials::Route53Config;
use http::{Method, Request, Uri, request};
use ring::{digest, hmac};
use std::time::Duration;

/// The region with which requests to global services are signed.
const REGION: &str = "us-east-1";

/// Returns a request builder with the signature headers set. The URL's path must not contain characters that need
/// percent-encoding, and the values in its query must be encoded with `text::percent_encode`.
pub(super) fn signed_request(
    keys: &Route53Config,
    service: &str,
    method: Method,
    url: &str,
    body: &str,
    now: Duration,
) -> Result<request::Builder, String> {
    let url: Uri = url.parse().map_err(|error| format!("invalid URL for AWS: {error}"))?;
    let now = jiff::Timestamp::UNIX_EPOCH.checked_add(now).map_err(|error| format!("invalid time: {error}"))?;
    let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
    let scope = format!("{}/{REGION}/{service}/aws4_request", now.strftime("%Y%m%d"));

    let mut headers = vec![("host", url.authority().map_or("", |host| host.as_str())), ("x-amz-date", time.as_str())];
    headers.extend(keys.session_token.as_deref().map(|token| ("x-amz-security-token", token)));
    let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
    let lines: String = headers.iter().flat_map(|(name, value)| [*name, ":", *value, "\n"]).collect();
    let mut query: Vec<&str> = url.query().unwrap_or_default().split('&').collect();
    query.sort_by_key(|&parameter| parameter.split_once('='));
    let canonical = format!("{method}\n{}\n{}\n{lines}\n{names}\n{}", url.path(), query.join("&"), sha256(body));

    // Compute a chain of HMACs in which each result is the key for the next. The first key is the secret. Signing each
    // part of `scope` in turn yields the signing key, which then signs `text`.
    let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", sha256(&canonical));
    let secret = format!("AWS4{}", keys.secret_access_key).into_bytes();
    let signature = scope.split('/').chain([text.as_str()]).fold(secret, |key, part| {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &key), part.as_bytes()).as_ref().to_vec()
    });
    let (id, signature) = (&keys.access_key_id, hex::encode(&signature));
    let authorization =
        format!("AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders={names}, Signature={signature}");
    let request = Request::builder().method(method).uri(&url).header("authorization", authorization);
    Ok(headers.into_iter().fold(request, |request, (name, value)| request.header(name, value)))
}

fn sha256(text: &str) -> String {
    hex::encode(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
}
