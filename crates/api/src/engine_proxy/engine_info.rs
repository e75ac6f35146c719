//! Cached information about the local engine's API.

use crate::Api;
use crate::transport::request::{API_MAX, API_MIN, ApiVersion};
use http::{HeaderMap, Request};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// How long a result is cached. The engine can be replaced by another version at any time.
const CACHE_TTL: Duration = Duration::from_secs(60);
/// How long a failed query is cached.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// The timeout of a query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the first request waits for the initial query.
const FIRST_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// The versions and features of the local engine's API.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EngineApiInfo {
    /// The newest supported API version.
    pub(crate) max: ApiVersion,
    /// The oldest supported API version.
    pub(crate) min: ApiVersion,
    /// The preferred image builder, or empty if not reported.
    pub(crate) builder: String,
    /// Whether experimental features are enabled: `true` or `false`.
    pub(crate) experimental: String,
    /// The operating system of the engine's containers.
    pub(crate) os_type: String,
}

/// The result of the last query. It is refreshed in the background, so that a hung engine does not block the swarm
/// endpoints.
#[derive(Default)]
pub(crate) struct EngineInfoCache(Mutex<Option<CacheEntry>>);

struct CacheEntry {
    at: Instant,
    info: Option<EngineApiInfo>,
    refreshing: bool,
}

// === impl EngineApiInfo ===

impl EngineApiInfo {
    /// Returns the newest API version that both this server and the engine support.
    pub(crate) fn api_version(&self) -> ApiVersion {
        self.max.clamp(API_MIN, API_MAX)
    }
}

// === impl EngineInfoCache ===

impl EngineInfoCache {
    fn put(&self, info: Option<EngineApiInfo>) {
        *self.0.lock() = Some(CacheEntry { at: Instant::now(), info, refreshing: false });
    }

    /// Returns the cached result, and whether the caller should refresh it.
    fn get(&self) -> Option<(Option<EngineApiInfo>, bool)> {
        let mut cached = self.0.lock();
        let entry = cached.as_mut()?;
        let ttl = if entry.info.is_some() { CACHE_TTL } else { RETRY_AFTER };
        let refresh = !entry.refreshing && entry.at.elapsed() >= ttl;
        entry.refreshing |= refresh;
        Some((entry.info.clone(), refresh))
    }
}

// === impl Api ===

impl Api {
    /// Returns the cached engine information, or `None` if the engine has no API or does not respond.
    pub(crate) async fn engine_info(&self) -> Option<EngineApiInfo> {
        self.deps().engine_api.as_ref()?;
        let Some((info, refresh)) = self.shared.engine_info.get() else {
            let info = tokio::time::timeout(FIRST_QUERY_TIMEOUT, self.query_engine()).await.ok().flatten();
            self.shared.engine_info.put(info.clone());
            return info;
        };
        if refresh {
            let api = self.clone();
            self.deps().tasks.spawn("refresh engine info", async move {
                let info = tokio::time::timeout(QUERY_TIMEOUT, api.query_engine()).await.ok().flatten();
                api.shared.engine_info.put(info);
            });
        }
        info
    }

    /// Returns the engine information, and refreshes it first if the engine's API version has changed. Each call pings
    /// the engine to read its version. The ping is needed because an engine upgrade does not always cause a connection
    /// error. With systemd socket activation, the socket accepts connections even while the engine restarts.
    pub(crate) async fn fresh_engine_info(&self) -> Option<EngineApiInfo> {
        let info = self.engine_info().await?;
        let headers = tokio::time::timeout(QUERY_TIMEOUT, self.ping_engine()).await.ok().flatten().unwrap_or_default();
        let newest = headers.get("api-version").and_then(|v| v.to_str().ok()).and_then(ApiVersion::parse);
        if newest.is_none_or(|newest| newest == info.max) {
            return Some(info);
        }
        let info = tokio::time::timeout(QUERY_TIMEOUT, self.query_engine()).await.ok().flatten();
        self.shared.engine_info.put(info.clone());
        info
    }

    pub(super) async fn ping_engine(&self) -> Option<HeaderMap> {
        let ping = Request::get("/_ping").body(crate::transport::reply::full("")).ok()?;
        Some(self.send_to_engine(ping).await.ok()?.headers().clone())
    }

    async fn query_engine(&self) -> Option<EngineApiInfo> {
        let headers = self.ping_engine().await?;
        let text = |name: &str| headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default().to_owned();
        let version = self.fetch_engine_json("/version", &HeaderMap::new()).await.ok()?;
        let number = |name: &str| version.get(name).and_then(|v| v.as_str()).and_then(ApiVersion::parse);
        let max = number("ApiVersion")?;
        Some(EngineApiInfo {
            max,
            min: number("MinAPIVersion").unwrap_or(API_MIN),
            builder: text("builder-version"),
            experimental: text("docker-experimental"),
            os_type: text("ostype"),
        })
    }

    /// Returns the API version to advertise. Requests are proxied to the engine, so this is the newest version that
    /// both this server and the engine support.
    pub(crate) async fn api_version(&self) -> ApiVersion {
        self.engine_info().await.map_or(API_MAX, |f| f.api_version())
    }
}
