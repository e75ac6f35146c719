//! Engine plugins, which add network, volume and log drivers.

use crate::EngineError;
use async_trait::async_trait;
use model::{ImageReference, PluginPrivilege};
use std::fmt;

/// Size limit for a plugin's name or reference.
pub(crate) const MAX_NAME_BYTES: usize = 1024;

/// A plugin's remote reference and granted privileges.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct PluginSource {
    /// A reference in a registry.
    pub remote: String,
    /// The granted privileges. The engine rejects a plugin that requires different ones.
    pub privileges: Vec<PluginPrivilege>,
    /// Docker's `X-Registry-Auth` value.
    pub registry_auth: Option<String>,
}

/// An installed plugin.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct PluginState {
    /// The engine's id.
    pub id: String,
    /// Its name, with a tag.
    pub name: String,
    /// The reference that it was pulled from.
    pub remote: String,
    /// Whether it is enabled.
    pub enabled: bool,
    /// Its settings, `KEY=value`.
    pub env: Vec<String>,
}

/// The engine's plugin operations. Plugin names include the tag, as the engine reports them.
#[async_trait]
pub trait Plugins: Send + Sync + 'static {
    /// Returns a plugin by name, or `None` if it is not installed.
    async fn plugin(&self, name: &str) -> Result<Option<PluginState>, EngineError>;
    /// Installs a plugin under this name, without enabling it.
    async fn plugin_install(&self, name: &str, source: &PluginSource) -> Result<(), EngineError>;
    /// Upgrades a disabled plugin, keeping its name.
    async fn plugin_upgrade(&self, name: &str, source: &PluginSource) -> Result<(), EngineError>;
    /// Applies these settings (`KEY=value`) to a disabled plugin, and resets all others to their defaults.
    async fn plugin_set(&self, name: &str, env: &[String]) -> Result<(), EngineError>;
    /// Enables a disabled plugin.
    async fn plugin_enable(&self, name: &str) -> Result<(), EngineError>;
    /// Disables a plugin even if it is in use. Succeeds if it is missing or already disabled.
    async fn plugin_disable(&self, name: &str) -> Result<(), EngineError>;
    /// Force-removes a plugin. Succeeds if it does not exist.
    async fn plugin_remove(&self, name: &str) -> Result<(), EngineError>;
}

// === impl PluginSource ===

impl fmt::Debug for PluginSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PluginSource").field("remote", &self.remote).finish_non_exhaustive()
    }
}

// === impl PluginState ===

impl PluginState {
    /// Returns whether the plugin was pulled from `remote`. Compares normalized references, because the engine reports
    /// `a/net` as `docker.io/a/net:latest`.
    pub fn is_from(&self, remote: &str) -> bool {
        ImageReference::new(&self.remote).is_equivalent_to(&ImageReference::new(remote))
    }
}

/// Validates a plugin name or reference, which becomes part of a URL path.
pub(crate) fn check_name(name: &str) -> Result<(), EngineError> {
    let ok = |b: u8| b.is_ascii_alphanumeric() || b"._-/:@+".contains(&b);
    let has_valid_segments = name.split('/').all(|part| !part.is_empty() && part != "." && part != "..");
    if has_valid_segments && name.len() <= MAX_NAME_BYTES && name.bytes().all(ok) {
        return Ok(());
    }
    let truncated: String = name.chars().take(64).collect();
    Err(EngineError::Rejected(format!("error parsing remote reference {truncated:?}: invalid reference format")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_name_accepts_only_valid_references() {
        for good in ["net:latest", "127.0.0.1:5000/a/net:1", "a/b@sha256:00"] {
            assert_eq!(check_name(good), Ok(()), "{good}");
        }
        for bad in
            ["", "a//b", "../containers/x", "a/../b", "a b", "a?x=1", "a%2f", "ä", &"x".repeat(MAX_NAME_BYTES + 1)]
        {
            assert!(check_name(bad).is_err(), "{bad}");
        }
    }

    // Promise: plugin-update
    #[test]
    fn is_from_compares_normalized_references() {
        for (full, short, same) in [
            ("docker.io/vieux/sshfs:latest", "vieux/sshfs", true),
            ("docker.io/vieux/sshfs:latest", "index.docker.io/vieux/sshfs:latest", true),
            ("docker.io/library/net:1", "net:1", true),
            ("127.0.0.1:5000/a/net:1", "127.0.0.1:5000/a/net:1", true),
            ("localhost/net:latest", "localhost/net", true),
            ("registry:5000/net@sha256:00", "registry:5000/net:1@sha256:00", true),
            ("docker.io/vieux/sshfs:latest", "vieux/sshfs:2", false),
            ("docker.io/vieux/sshfs:latest", "registry:5000/vieux/sshfs", false),
            ("registry:5000/net@sha256:00", "registry:5000/net@sha256:01", false),
            ("", "net", false),
        ] {
            let plugin = PluginState { remote: full.into(), ..PluginState::default() };
            assert_eq!(plugin.is_from(short), same, "{full} {short}");
        }
    }

    #[test]
    fn credentials_are_not_printed() {
        let source = PluginSource { registry_auth: Some("hunter2".into()), ..PluginSource::default() };
        assert!(!format!("{source:?}").contains("hunter2"));
    }
}
