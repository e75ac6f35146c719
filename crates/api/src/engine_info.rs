//! What the local engine's API is like, asked now and then.

use crate::Api;
use crate::request::{API_MAX, API_MIN, ApiVersion};
use http::{HeaderMap, Request};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// How long an answer is good for: an engine may be replaced by another version under way.
const CACHE_TTL: Duration = Duration::from_secs(60);
/// How soon an engine that did not answer is asked again.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// How long it may take to answer.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the very first request waits for it.
const FIRST_QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// What the local engine's API is like.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct EngineApiInfo {
    /// The newest API version it speaks.
    pub(crate) max: ApiVersion,
    /// The oldest API version it speaks.
    pub(crate) min: ApiVersion,
    /// Which image builder it prefers; empty when it does not say.
    pub(crate) builder: String,
    /// Whether its experimental features are on: `true` or `false`.
    pub(crate) experimental: String,
    /// The operating system that its containers are for.
    pub(crate) os_type: String,
}

/// The last answer. Nobody waits for a newer one: an engine that hangs must not make the swarm's endpoints hang.
#[derive(Default)]
pub(crate) struct EngineInfoCache(Mutex<Option<CacheEntry>>);

struct CacheEntry {
    at: Instant,
    info: Option<EngineApiInfo>,
    refreshing: bool,
}

// === impl EngineApiInfo ===

impl EngineApiInfo {
    /// The newest version that both this server and the engine speak.
    pub(crate) fn api_version(&self) -> ApiVersion {
        self.max.clamp(API_MIN, API_MAX)
    }
}

// === impl EngineInfoCache ===

impl EngineInfoCache {
    fn put(&self, info: Option<EngineApiInfo>) {
        *self.0.lock() = Some(CacheEntry { at: Instant::now(), info, refreshing: false });
    }

    /// The last answer, and whether the caller should see to a newer one.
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
    /// What the local engine's API is like; `None` when there is none, or it does not answer.
    pub(crate) async fn engine_info(&self) -> Option<EngineApiInfo> {
        self.deps().engine_api.as_ref()?;
        let Some((info, refresh)) = self.0.engine_info.get() else {
            let info = tokio::time::timeout(FIRST_QUERY_TIMEOUT, self.query_engine()).await.ok().flatten();
            self.0.engine_info.put(info.clone());
            return info;
        };
        if refresh {
            let api = self.clone();
            self.deps().tasks.spawn("ask the engine", async move {
                let info = tokio::time::timeout(QUERY_TIMEOUT, api.query_engine()).await.ok().flatten();
                api.0.engine_info.put(info);
            });
        }
        info
    }

    /// The same of the engine that answers now. Another version may have taken its place since it was asked, and no connection need
    /// have been refused meanwhile, when systemd holds its socket.
    pub(crate) async fn fresh_engine_info(&self) -> Option<EngineApiInfo> {
        let info = self.engine_info().await?;
        let headers = tokio::time::timeout(QUERY_TIMEOUT, self.ping_engine()).await.ok().flatten().unwrap_or_default();
        let newest = headers.get("api-version").and_then(|v| v.to_str().ok()).and_then(ApiVersion::parse);
        if newest.is_none_or(|newest| newest == info.max) {
            return Some(info);
        }
        let info = tokio::time::timeout(QUERY_TIMEOUT, self.query_engine()).await.ok().flatten();
        self.0.engine_info.put(info.clone());
        info
    }

    async fn ping_engine(&self) -> Option<HeaderMap> {
        let ping = Request::get("/_ping").body(crate::reply::full("")).ok()?;
        Some(self.send_to_engine(ping).await.ok()?.headers().clone())
    }

    async fn query_engine(&self) -> Option<EngineApiInfo> {
        let headers = self.ping_engine().await?;
        let text = |name: &str| headers.get(name).and_then(|v| v.to_str().ok()).unwrap_or_default().to_owned();
        let version = self.engine_json("/version").await.ok()?;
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

    /// The newest API version that this server speaks: what goes to the engine must be understood there too.
    pub(crate) async fn api_version(&self) -> ApiVersion {
        self.engine_info().await.map_or(API_MAX, |f| f.api_version())
    }
}
