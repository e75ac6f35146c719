//! The flags that `node add`, `node upgrade`, `migrate` and `recover` share, and the CLI's side of the crate `provision`.

use super::swarm::unlock;
use crate::client::Host;
use crate::context::Context;
use crate::contexts::{self, Store};
use crate::error::{CliError, EXIT_INTERRUPTED};
use crate::terminal::stdin_is_terminal;
use async_trait::async_trait;
use provision::ssh::Destination;
use provision::{SourceOptions, add};
use seal::{Key, KeyFormat};
use seams::Disk;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The default name of the Docker context that is saved for a new swarm. `--new-swarm` overrides it.
pub(crate) const CONTEXT_NAME: &str = "swarmlite";

/// The flags that select the software to install.
#[derive(clap::Args, Debug)]
pub(crate) struct SourceFlags {
    /// Package (.deb or .rpm), archive or binary to install instead of this binary; repeat the flag for several
    /// architectures
    #[arg(long, value_name = "FILE")]
    package: Vec<PathBuf>,
    /// Directory or URL of the release to install, which must have this CLI's version (default: $SWARMLITE_RELEASE)
    #[arg(long, value_name = "DIR|URL", conflicts_with = "package")]
    release: Option<String>,
    #[command(flatten)]
    key: KeyFlag,
}

/// The `--release-key` flag.
#[derive(clap::Args, Debug, Clone)]
pub(crate) struct KeyFlag {
    /// Minisign public key that signed the release (default: $SWARMLITE_RELEASE_KEY, or the built-in key)
    #[arg(long, value_name = "KEY")]
    pub(crate) release_key: Option<String>,
}

/// The `--firewall` flag.
#[derive(clap::Args, Debug)]
pub(crate) struct FirewallFlag {
    /// What to do if a host's firewall lacks rules for the swarm: ask on a terminal, add them, or skip the check
    #[arg(long, value_enum, default_value = "ask", value_name = "string")]
    firewall: FirewallMode,
}

/// The value of `--firewall`.
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum FirewallMode {
    Ask,
    Add,
    Skip,
}

/// Parses the value of `--new-swarm`.
pub(crate) fn context_name(name: &str) -> Result<String, &'static str> {
    let is_valid = contexts::is_valid_name(name);
    is_valid.then(|| name.to_owned()).ok_or(
        "a context name must have at least two characters (letters, digits or _.+-), start with a letter or digit, \
         and not be `default`",
    )
}

// === impl SourceFlags ===

impl SourceFlags {
    pub(crate) fn options(&self) -> SourceOptions {
        SourceOptions {
            packages: self.package.clone(),
            release: self.release.clone(),
            key: self.key.release_key.clone(),
            has_daemon: cfg!(daemon),
        }
    }
}

// === impl FirewallFlag ===

impl FirewallFlag {
    pub(crate) fn mode(&self) -> add::FirewallMode {
        match self.firewall {
            FirewallMode::Ask => add::FirewallMode::Ask,
            FirewallMode::Add => add::FirewallMode::Add,
            FirewallMode::Skip => add::FirewallMode::Skip,
        }
    }
}

// === impl Context ===

#[async_trait(?Send)]
impl provision::Context for Context {
    fn host(&self) -> String {
        self.client.host().to_string()
    }

    fn ssh_destination(&self) -> Option<Destination> {
        if let Host::Ssh(destination) = self.client.host() { Some(*destination) } else { None }
    }

    fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }

    async fn read_text(&self, path: &Path) -> Result<String, CliError> {
        Context::read_text(self, path).await
    }

    fn is_interactive(&self) -> bool {
        stdin_is_terminal() && self.is_terminal()
    }

    async fn agrees(&self, question: &str) -> Result<bool, CliError> {
        Ok(self.is_interactive() && self.confirm(question).await?)
    }

    async fn ask_key(&self, name: &str, format: KeyFormat) -> Result<Key, CliError> {
        let failed = |reason: String| CliError::text(format!("cannot read {name} from standard input: {reason}"));
        let text = unlock::read_key(&format!("Enter {name}: ")).await.map_err(|error| failed(error.to_string()))?;
        Key::parse(format, &text.ok_or(CliError::Silent(EXIT_INTERRUPTED))?).map_err(|error| failed(error.to_string()))
    }

    async fn show_unlock_key(&self) -> Result<(), CliError> {
        unlock::show(self).await
    }

    async fn saved_contexts(&self) -> Vec<String> {
        Store::of_user().saved_names().await
    }

    async fn saved_managers(&self, name: &str) -> Option<Vec<Destination>> {
        Some(Store::of_user().endpoint(name).await.ok()?.managers())
    }

    async fn save_context(&self, name: &str, swarm_id: &str, managers: &[Destination]) -> Result<(), CliError> {
        contexts::save(name, swarm_id, managers).await
    }
}
