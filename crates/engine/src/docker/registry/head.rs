//! Asks a registry for an image's digest with a `HEAD` request for its manifest.
//!
//! Docker Hub counts each `GET` of a manifest as a pull, and the engine's lookup always makes one. This client follows
//! the engine's registry settings, but supports only what is common: basic authentication, and bearer tokens for a
//! password or for no login. Behind an HTTP proxy, with an identity token, or after a redirect, it has no answer.

use crate::docker::DockerEngine;
use crate::docker::pull::{check_reference, sensitive_header};
use crate::docker::raw::RawResponse;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use identity::https::WebClient;
use ipnet::IpNet;
use model::{Digest, ImageReference};
use seams::Env;
use serde_json::Value;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The time for all requests about one image.
const TIMEOUT: Duration = Duration::from_secs(4);
/// How long the engine's settings are reused, so that the lookups of one deployment read them once.
const SETTINGS_TTL: Duration = Duration::from_secs(10);
/// Size limit for the engine's system information.
const MAX_INFO_BYTES: usize = 1 << 20;
/// The media types that the engine accepts. A registry may choose the manifest, and so the digest, by this list.
const MANIFEST_TYPES: &str = "application/vnd.docker.distribution.manifest.list.v2+json, \
    application/vnd.docker.distribution.manifest.v2+json, application/vnd.oci.image.index.v1+json, \
    application/vnd.oci.image.manifest.v1+json";
const DOCKER_HUB: &str = "registry-1.docker.io";

/// The engine's latest response to `GET /info`, with its time.
pub(in crate::docker) type SettingsCache = tokio::sync::Mutex<Option<(Instant, Arc<Value>)>>;

/// The address of a manifest.
#[derive(Debug, PartialEq, Eq)]
struct Manifest {
    /// The registry's host and port, or `None` for Docker Hub.
    registry: Option<String>,
    repository: String,
    /// A tag or a digest.
    version: String,
}

impl Manifest {
    fn of(image: &str) -> Option<Manifest> {
        check_reference(image).ok()?;
        let reference = ImageReference::new(image);
        let registry = reference.registry().map(str::to_owned);
        Some(Manifest { registry, repository: reference.repository(), version: reference.version().to_owned() })
    }

    /// Returns the URLs of the registry, in the order in which the engine tries them.
    async fn endpoints(&self, env: &Env, info: &Value) -> Vec<String> {
        let settings = &info["RegistryConfig"];
        if ["HttpProxy", "HttpsProxy"].iter().any(|key| info[key].as_str().is_some_and(|proxy| !proxy.is_empty())) {
            return Vec::new();
        }
        let Some(host) = &self.registry else {
            let mirror = settings["Mirrors"][0].as_str().map(|url| url.trim_end_matches('/').to_owned());
            return vec![mirror.unwrap_or_else(|| format!("https://{DOCKER_HUB}"))];
        };
        let mut urls = vec![format!("https://{host}")];
        urls.extend(is_insecure(env, settings, host).await.then(|| format!("http://{host}")));
        urls
    }
}

/// Returns whether the engine may use a registry without TLS.
async fn is_insecure(env: &Env, settings: &Value, host: &str) -> bool {
    if let Some(is_secure) = settings["IndexConfigs"][host]["Secure"].as_bool() {
        return !is_secure;
    }
    let Ok(authority) = host.parse::<http::uri::Authority>() else { return false };
    let name = authority.host().trim_matches(['[', ']']);
    let addresses: Vec<IpAddr> = match name.parse() {
        Ok(address) => vec![address],
        Err(_) => env.net.resolve(name, 0).await.unwrap_or_default().iter().map(std::net::SocketAddr::ip).collect(),
    };
    let listed = settings["InsecureRegistryCIDRs"].as_array().into_iter().flatten();
    let subnets: Vec<IpNet> = listed.filter_map(|subnet| subnet.as_str()?.parse().ok()).collect();
    !addresses.is_empty() && addresses.iter().all(|address| subnets.iter().any(|subnet| subnet.contains(address)))
}

/// Returns the `Authorization` value for the user name and password in an `X-Registry-Auth` value.
fn basic_authorization(auth: &str) -> Option<String> {
    let (user, password) = logins::password_of(auth)?;
    Some(format!("Basic {}", BASE64_STANDARD.encode(format!("{user}:{password}"))))
}

/// Returns a parameter of a `WWW-Authenticate` value, given without its scheme.
fn parameter<'a>(mut parameters: &'a str, wanted: &str) -> Option<&'a str> {
    loop {
        let (name, rest) = parameters.split_once('=')?;
        let (value, rest) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => rest.split_once(',').unwrap_or((rest, "")),
        };
        if name.trim_matches([' ', ',']).eq_ignore_ascii_case(wanted) {
            return Some(value);
        }
        parameters = rest;
    }
}

async fn send(client: &WebClient, method: Method, url: &str, authorization: Option<&str>) -> Option<Response<Bytes>> {
    let accept = if method == Method::HEAD { MANIFEST_TYPES } else { "application/json" };
    let mut request = Request::builder().method(method).uri(url).header(header::ACCEPT, accept);
    if let Some(value) = authorization {
        request = request.header(header::AUTHORIZATION, sensitive_header(value).ok()?);
    }
    let request = request.header(header::USER_AGENT, "swarmlite").body(Full::default()).ok()?;
    client.send(request).await.inspect_err(|reason| tracing::debug!(url, "no answer from a registry: {reason}")).ok()
}

/// Returns the `Authorization` value with which to repeat a request for `url` that got this challenge.
async fn authorize(
    client: &WebClient,
    (url, repository): (&str, &str),
    challenge: &str,
    basic: Option<&str>,
) -> Option<String> {
    let (scheme, parameters) = challenge.split_once(' ').unwrap_or((challenge, ""));
    if scheme.eq_ignore_ascii_case("basic") {
        return basic.map(str::to_owned);
    }
    let realm = parameter(parameters, "realm").filter(|_| scheme.eq_ignore_ascii_case("bearer"))?;
    // A password travels without TLS only for a registry that has none.
    if !realm.starts_with("https://") && url.starts_with("https://") {
        return None;
    }
    let scope = format!("repository:{repository}:pull");
    let pairs = parameter(parameters, "service").map(|service| ("service", service)).into_iter();
    let query =
        form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).append_pair("scope", &scope).finish();
    let separator = if realm.contains('?') { '&' } else { '?' };
    let response = send(client, Method::GET, &format!("{realm}{separator}{query}"), basic).await?;
    let body: Value = serde_json::from_slice(response.body()).ok().filter(|_| response.status().is_success())?;
    Some(format!("Bearer {}", body["token"].as_str().or(body["access_token"].as_str())?))
}

async fn ask(info: &Value, manifest: &Manifest, auth: Option<&str>) -> Option<Digest> {
    let basic = match auth.filter(|auth| logins::is_login(auth)) {
        Some(auth) => Some(basic_authorization(auth)?),
        None => None,
    };
    let (env, Manifest { registry, repository, version }) = (seams::real::env(), manifest);
    let root = Path::new("/etc/docker/certs.d").join(registry.as_deref().unwrap_or(DOCKER_HUB)).join("ca.crt");
    let root = env.disk.read(&root).await.ok().flatten();
    let client = WebClient::new(&env, root.as_deref().and_then(|pem| std::str::from_utf8(pem).ok())).await;
    for endpoint in manifest.endpoints(&env, info).await {
        let url = format!("{endpoint}/v2/{repository}/manifests/{version}");
        let Some(mut response) = send(&client, Method::HEAD, &url, None).await else { continue };
        if response.status() == StatusCode::UNAUTHORIZED {
            let challenge = response.headers().get(header::WWW_AUTHENTICATE)?.to_str().ok()?;
            let authorization = authorize(&client, (&url, repository), challenge, basic.as_deref()).await?;
            response = send(&client, Method::HEAD, &url, Some(&authorization)).await?;
        }
        let digest = response.headers().get("docker-content-digest").filter(|_| response.status().is_success())?;
        return digest.to_str().ok()?.parse().ok();
    }
    None
}

impl DockerEngine {
    /// Implements [`crate::Images::registry_digest`].
    pub(in crate::docker) async fn head_manifest(&self, image: &str, auth: Option<&str>) -> Option<Digest> {
        let manifest = Manifest::of(image)?;
        let lookup = async { ask(&*self.registry_settings().await?, &manifest, auth).await };
        tokio::time::timeout(TIMEOUT, Box::pin(lookup)).await.ok()?
    }

    async fn registry_settings(&self) -> Option<Arc<Value>> {
        let mut cached = self.registry_settings.lock().await;
        if cached.as_ref().is_none_or(|(at, _)| at.elapsed() >= SETTINGS_TTL) {
            let request = Request::get(format!("/v{}/info", self.client().await.ok()?.client_version()));
            let response = self.raw_request("describe itself", TIMEOUT, request, Vec::new(), MAX_INFO_BYTES).await;
            let Ok(RawResponse::Complete(StatusCode::OK, body)) = response else { return None };
            *cached = Some((Instant::now(), Arc::new(serde_json::from_slice(&body).ok()?)));
        }
        cached.as_ref().map(|(_, info)| Arc::clone(info))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[tokio::test]
    async fn manifest_is_requested_where_the_engine_would() {
        let settings = json!({"RegistryConfig": {
            "IndexConfigs": {"plain.test:5000": {"Secure": false}},
            "InsecureRegistryCIDRs": ["10.1.0.0/16"],
        }});
        let mirrored = json!({"RegistryConfig": {"Mirrors": ["https://mirror.test/"]}});
        for (image, info, endpoints, path) in [
            ("postgres", &settings, "https://registry-1.docker.io", "library/postgres latest"),
            ("docker.io/team/app:1", &settings, "https://registry-1.docker.io", "team/app 1"),
            ("postgres:17@sha256:0", &mirrored, "https://mirror.test", "library/postgres sha256:0"),
            ("plain.test:5000/a/b", &settings, "https://plain.test:5000 http://plain.test:5000", "a/b latest"),
            ("10.1.0.1/a@sha256:0", &settings, "https://10.1.0.1 http://10.1.0.1", "a sha256:0"),
            ("10.2.0.1:5000/a:1", &settings, "https://10.2.0.1:5000", "a 1"),
            ("postgres", &json!({"HttpsProxy": "http://proxy.test"}), "", "library/postgres latest"),
        ] {
            let manifest = Manifest::of(image).unwrap();
            assert_eq!(manifest.endpoints(&seams::real::env(), info).await.join(" "), endpoints, "{image}");
            assert_eq!(format!("{} {}", manifest.repository, manifest.version), path);
        }
    }

    #[test]
    fn challenge_has_quoted_and_plain_parameters() {
        let challenge = r#"scope="repository:a:pull,push", Realm="https://auth.test/token?a=b",service=hub"#;
        let found = ["realm", "service", "error"].map(|name| parameter(challenge, name));
        assert_eq!(found, [Some("https://auth.test/token?a=b"), Some("hub"), None]);
    }
}
