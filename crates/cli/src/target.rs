//! Chooses the daemon that a command talks to, from the flags, the environment and the saved contexts.

use crate::client::DEFAULT_HOST;
use crate::contexts::{Endpoint, Store};
use crate::error::CliError;
use crate::local_daemon::has_local_daemon;
use clap::Args;

/// The global flags that select a daemon.
#[derive(Args, Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct TargetArgs {
    /// Daemon to connect to: `unix://PATH`, `ssh://USER@HOST` (or several, separated by commas) or `tcp://HOST:PORT`
    /// [default: `unix:///run/swarmlite.sock`] [env: `SWARMLITE_HOST`]
    #[arg(short = 'H', long, value_name = "HOST")]
    host: Option<String>,
    /// Docker context to connect to, such as the one that `node add` creates [env: `SWARMLITE_CONTEXT`]
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
}

// === impl TargetArgs ===

impl TargetArgs {
    /// Falls back to the environment variables if neither flag is given. `SWARMLITE_HOST` takes precedence over
    /// `SWARMLITE_CONTEXT`.
    pub(crate) fn or_env(self, env: impl Fn(&str) -> Option<String>) -> TargetArgs {
        if self != TargetArgs::default() {
            return self;
        }
        let host = env("SWARMLITE_HOST");
        let context = env("SWARMLITE_CONTEXT").filter(|name| host.is_none() && !name.is_empty());
        TargetArgs { host, context }
    }

    /// Fails if an SSH or TCP host or a non-default context is selected. Used by commands that act only on this machine.
    pub(crate) fn require_local(&self, command: &str) -> Result<(), CliError> {
        let is_remote = self.host.as_ref().is_some_and(|host| !host.is_empty() && !host.starts_with("unix://"))
            || self.context.as_ref().is_some_and(|name| name != "default");
        if !is_remote {
            return Ok(());
        }
        Err(CliError::text(format!(
            "`swarmlite {command}` acts only on this machine, but a remote host or a context is selected; run it on \
             that host, or use `--context default` to run it here"
        )))
    }

    /// Returns the selected daemon. The default is the local socket. On a machine without a daemon, the default is the
    /// context that `node add` created, if there is exactly one.
    ///
    /// `node_command` is the command's name if it acts on one node, such as `leave`. Such a command never defaults to a
    /// context, and refuses a context with several managers.
    pub(crate) async fn endpoint(&self, node_command: Option<&str>) -> Result<Endpoint, CliError> {
        let store = Store::of_user();
        let name = match (&self.host, &self.context) {
            (Some(_), Some(_)) => {
                return Err(CliError::text("conflicting options: cannot specify both --host and --context"));
            }
            (Some(hosts), None) => return require_one_node(Endpoint::parse(hosts)?, node_command, "the host setting"),
            (None, Some(name)) => name.clone(),
            (None, None) if node_command.is_some() || has_local_daemon() => return Ok(Endpoint::at(DEFAULT_HOST)),
            (None, None) => match store.saved_names().await.as_slice() {
                [] => return Ok(Endpoint::at(DEFAULT_HOST)),
                [name] => name.clone(),
                // Having several contexts and selecting none is not an error, because some commands need no daemon.
                names => {
                    eprintln!(
                        "No context is selected, and this machine has no daemon at the default socket. Set --context \
                         or SWARMLITE_CONTEXT to one of: {}",
                        names.join(", ")
                    );
                    return Ok(Endpoint::at(DEFAULT_HOST));
                }
            },
        };
        require_one_node(store.endpoint(&name).await?, node_command, &format!("context {name:?}"))
    }
}

/// Fails if a command that acts on one node has several to choose from. `source` names the setting that lists them.
fn require_one_node(endpoint: Endpoint, node_command: Option<&str>, source: &str) -> Result<Endpoint, CliError> {
    match node_command {
        Some(command) if !endpoint.fallbacks.is_empty() => Err(CliError::text(format!(
            "`swarmlite {command}` acts on one node, but {source} lists several; select the node with \
             `-H ssh://USER@HOST`"
        ))),
        _ => Ok(endpoint),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_commands_reject_every_remote_host() {
        for (host, is_local) in
            [("unix:///run/s.sock", true), ("ssh://one", false), ("tcp://one:2376", false), ("one", false)]
        {
            let target = TargetArgs { host: Some(host.into()), context: None };
            assert_eq!(target.require_local("restore").is_ok(), is_local, "{host}");
        }
    }

    #[test]
    fn flags_override_the_environment_and_host_overrides_context() {
        let host = |host: &str| TargetArgs { host: Some(host.into()), context: None };
        let context = |name: &str| TargetArgs { host: None, context: Some(name.into()) };
        let both = |name: &str| Some(name.to_owned());
        let only_context = |name: &str| (name == "SWARMLITE_CONTEXT").then(|| "prod".to_owned());
        assert_eq!(context("prod").or_env(both), context("prod"));
        assert_eq!(host("ssh://one").or_env(only_context), host("ssh://one"));
        assert_eq!(TargetArgs::default().or_env(both), host("SWARMLITE_HOST"));
        assert_eq!(TargetArgs::default().or_env(only_context), context("prod"));
    }
}
