//! Docker's context store, which gives names to the addresses of daemons.
//!
//! A context is the file `contexts/meta/HASH/meta.json` in Docker's configuration directory, where `HASH` is the
//! SHA-256 of its name. Docker stores only one address per context. Swarmlite adds the addresses of all managers in a
//! custom metadata field, which Docker preserves.

use crate::client::DEFAULT_HOST;
use crate::context::cannot_read;
use crate::error::CliError;
use provision::ssh::Destination;
use seams::Disk;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The name that stands for the local socket. Docker reserves it too.
const DEFAULT_CONTEXT: &str = "default";
/// The field of the metadata that lists the `ssh://` URLs of the managers.
const MANAGERS_FIELD: &str = "SwarmliteManagers";
/// The field of the metadata with the ID of the swarm.
const SWARM_ID_FIELD: &str = "SwarmliteSwarmID";

/// The daemon that a command talks to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// The address, as for `--host`.
    pub(crate) host: String,
    /// The managers to try in order if `host` is unavailable.
    pub(crate) fallbacks: Vec<Destination>,
    /// The ID of the swarm that the daemon must belong to. The client verifies it, because a saved manager may since
    /// have left this swarm and joined another.
    pub(crate) swarm_id: Option<String>,
    /// The directory with the context's TLS files, if it has any.
    pub(crate) tls_directory: Option<PathBuf>,
}

/// Docker's context store.
pub(crate) struct Store {
    /// Docker's configuration directory, or `None` if neither `DOCKER_CONFIG` nor `HOME` is set.
    root: Option<PathBuf>,
    disk: Arc<dyn Disk>,
}

/// Creates a context for `managers`. If Swarmlite already created a context with this name, replaces its managers.
pub(crate) async fn save(name: &str, swarm_id: &str, managers: &[Destination]) -> Result<(), CliError> {
    Store::of_user().save(name, swarm_id, managers).await
}

// === impl Endpoint ===

impl Endpoint {
    /// Returns the endpoint for a single address.
    pub(crate) fn at(host: &str) -> Endpoint {
        Endpoint { host: host.to_owned(), ..Endpoint::default() }
    }

    /// Returns the SSH destinations of all managers, in the order in which they are tried.
    pub(crate) fn managers(&self) -> Vec<Destination> {
        self.host.parse().into_iter().chain(self.fallbacks.iter().cloned()).collect()
    }

    /// Returns the endpoint for the value of `--host`: one address, or `ssh://` addresses of managers separated by commas.
    pub(crate) fn parse(hosts: &str) -> Result<Endpoint, CliError> {
        let Some((first, rest)) = hosts.split_once(',').filter(|_| hosts.starts_with("ssh://")) else {
            return Ok(Endpoint::at(hosts));
        };
        let parse = |host: &str| match host.starts_with("ssh://") {
            true => host.parse::<Destination>().map_err(|error| CliError::text(error.to_string())),
            false => Err(CliError::text("invalid list of hosts: each address must start with ssh://")),
        };
        let fallbacks = rest.split(',').map(str::trim).map(parse).collect::<Result<Vec<_>, _>>()?;
        Ok(Endpoint { fallbacks, ..Endpoint::at(first.trim()) })
    }
}

// === impl Store ===

impl Store {
    /// Returns the store in `DOCKER_CONFIG` or `~/.docker`.
    pub(crate) fn of_user() -> Store {
        let path = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
        let root = path("DOCKER_CONFIG").or_else(|| Some(path("HOME")?.join(".docker")));
        Store { root, disk: seams::real::env().disk }
    }

    /// Returns the endpoint of a context.
    pub(crate) async fn endpoint(&self, name: &str) -> Result<Endpoint, CliError> {
        if name == DEFAULT_CONTEXT {
            return Ok(Endpoint::at(DEFAULT_HOST));
        }
        let path = self.directory("meta", name)?.join("meta.json");
        let context = self.read(&path).await?.ok_or_else(|| {
            CliError::text(format!("context {name:?} does not exist; run `docker context ls` to list the contexts"))
        })?;
        let host = context["Endpoints"]["docker"]["Host"].as_str();
        let host = host.ok_or_else(|| cannot_read(&path, "the context has no Docker endpoint"))?;
        let urls = context["Metadata"][MANAGERS_FIELD].as_array().into_iter().flatten();
        let managers: Result<Vec<Destination>, _> = urls.map(|url| url.as_str().unwrap_or_default().parse()).collect();
        let mut fallbacks = managers.map_err(|error| cannot_read(&path, error))?;
        let mut swarm_id = context["Metadata"][SWARM_ID_FIELD].as_str().map(str::to_owned);
        // Discard the fallback managers if the context's address is not among them. In that case, the address was
        // changed with `docker context update` and may now point to a different swarm.
        match fallbacks.iter().position(|manager| host.parse::<Destination>().as_ref() == Ok(manager)) {
            Some(index) => drop(fallbacks.remove(index)),
            None => (fallbacks, swarm_id) = (Vec::new(), None),
        }
        let tls = self.directory("tls", name)?.join("docker");
        let has_tls = !self.disk.list(&tls).await.map_err(|error| cannot_read(&tls, error))?.is_empty();
        Ok(Endpoint { host: host.to_owned(), fallbacks, swarm_id, tls_directory: has_tls.then_some(tls) })
    }

    /// Returns the sorted names of the contexts that [`save`] created. It skips those that cannot be read.
    pub(crate) async fn saved_names(&self) -> Vec<String> {
        let Some(root) = &self.root else { return Vec::new() };
        let mut names = Vec::new();
        for directory in self.disk.list(&root.join("contexts/meta")).await.unwrap_or_default() {
            if let Ok(Some(context)) = self.read(&directory.join("meta.json")).await
                && context["Metadata"][MANAGERS_FIELD].is_array()
            {
                names.extend(context["Name"].as_str().map(str::to_owned));
            }
        }
        names.sort();
        names
    }

    /// Removes a manager from each context of the swarm that has another one. Returns the names of those contexts.
    pub(crate) async fn remove_manager(&self, swarm_id: &str, manager: &Destination) -> Result<Vec<String>, CliError> {
        let mut changed = Vec::new();
        for name in self.saved_names().await {
            let endpoint = self.endpoint(&name).await?;
            let (removed, kept): (Vec<_>, Vec<_>) = endpoint.managers().into_iter().partition(|other| other == manager);
            if endpoint.swarm_id.as_deref() == Some(swarm_id) && !removed.is_empty() && !kept.is_empty() {
                self.save(&name, swarm_id, &kept).await?;
                changed.push(name);
            }
        }
        Ok(changed)
    }

    async fn save(&self, name: &str, swarm_id: &str, managers: &[Destination]) -> Result<(), CliError> {
        let failed = |reason: &str| CliError::text(format!("cannot save context {name:?}: {reason}"));
        if !is_valid_name(name) {
            return Err(failed(
                "the name must be at least two characters long, contain only letters, digits and _.+-, \
                 start with a letter or digit, and not be `default`",
            ));
        }
        let urls: Vec<String> = managers.iter().map(Destination::url).collect();
        let host = urls.first().ok_or_else(|| failed("no manager address is known"))?;
        let path = self.directory("meta", name)?.join("meta.json");
        let mut metadata = match self.read(&path).await? {
            None => json!({"Description": "Swarmlite"}),
            Some(old) if old["Metadata"][MANAGERS_FIELD].is_array() => old["Metadata"].clone(),
            Some(_) => return Err(failed("the name is in use by a context that Swarmlite did not create")),
        };
        metadata[MANAGERS_FIELD] = json!(urls);
        metadata[SWARM_ID_FIELD] = json!(swarm_id);
        let endpoints = json!({"docker": {"Host": host, "SkipTLSVerify": false}});
        let context = json!({"Name": name, "Metadata": metadata, "Endpoints": endpoints});
        let written = self.disk.write_atomic(&path, context.to_string().into(), 0o644).await;
        written.map_err(|error| failed(&format!("{}: {error}", path.display())))
    }

    /// Returns the directory of a context. `kind` is `meta` or `tls`.
    fn directory(&self, kind: &str, name: &str) -> Result<PathBuf, CliError> {
        let root = self.root.as_ref().ok_or_else(|| {
            CliError::text(format!(
                "cannot locate context {name:?}: set HOME or DOCKER_CONFIG to find Docker's contexts"
            ))
        })?;
        Ok(root.join("contexts").join(kind).join(hex::encode(Sha256::digest(name))))
    }

    async fn read(&self, path: &Path) -> Result<Option<Value>, CliError> {
        let bytes = self.disk.read(path).await.map_err(|error| cannot_read(path, error))?;
        bytes.map(|bytes| serde_json::from_slice(&bytes).map_err(|error| cannot_read(path, error))).transpose()
    }
}

/// Returns whether Docker accepts `name` for a new context.
pub(crate) fn is_valid_name(name: &str) -> bool {
    name != DEFAULT_CONTEXT
        && name.len() >= 2
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(|c| c.is_ascii_alphanumeric() || "_.+-".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_may_list_several_managers() {
        let fallbacks = vec!["ci@two:2222".parse().unwrap(), "three".parse().unwrap()];
        let listed = Endpoint::parse("ssh://ci@one,ssh://ci@two:2222, ssh://three").unwrap();
        assert_eq!(listed, Endpoint { fallbacks, ..Endpoint::at("ssh://ci@one") });
        assert_eq!(Endpoint::parse("unix:///a,b").unwrap(), Endpoint::at("unix:///a,b"));
        for hosts in ["ssh://one,", "ssh://one,two", "ssh://one,tcp://two:1", "ssh://one,ssh://-v"] {
            assert!(Endpoint::parse(hosts).is_err(), "{hosts}");
        }
    }

    #[tokio::test]
    async fn removed_manager_leaves_only_the_contexts_of_its_swarm() {
        let root = tempfile::tempdir().unwrap();
        let store = Store { root: Some(root.path().into()), disk: seams::real::env().disk };
        let managers: [Destination; 2] = ["root@one".parse().unwrap(), "two:2222".parse().unwrap()];
        store.save("prod", "id", &managers).await.unwrap();
        store.save("staging", "other", &managers).await.unwrap();
        assert_eq!(store.remove_manager("id", &managers[0]).await.unwrap(), ["prod"]);
        for absent_or_last in &managers {
            assert!(store.remove_manager("id", absent_or_last).await.unwrap().is_empty());
        }
        assert_eq!(store.endpoint("prod").await.unwrap().managers(), managers[1..]);
        assert_eq!(store.endpoint("staging").await.unwrap().managers(), managers);
    }

    #[tokio::test]
    async fn saved_context_lists_managers_and_spares_other_contexts() {
        let root = tempfile::tempdir().unwrap();
        let store = Store { root: Some(root.path().into()), disk: seams::real::env().disk };
        let managers: [Destination; 2] = ["root@one".parse().unwrap(), "two:2222".parse().unwrap()];
        store.save("prod", "id", &managers[1..]).await.unwrap();
        store.save("prod", "id", &managers).await.unwrap();
        let expected = Endpoint {
            fallbacks: managers[1..].to_vec(),
            swarm_id: Some("id".into()),
            ..Endpoint::at("ssh://root@one/run/swarmlite.sock")
        };
        assert_eq!(store.endpoint("prod").await.unwrap(), expected);

        let write = async |name: &str, metadata: Value| {
            let context = json!({"Name": name, "Metadata": metadata, "Endpoints": {"docker": {"Host": "ssh://three"}}});
            let path = store.directory("meta", name).unwrap().join("meta.json");
            store.disk.write_atomic(&path, context.to_string().into(), 0o644).await.unwrap();
        };
        write("other", json!({})).await;
        for name in ["other", "default", "x", "../x"] {
            assert!(store.save(name, "id", &managers).await.is_err(), "{name}");
        }
        assert_eq!(store.endpoint("other").await.unwrap(), Endpoint::at("ssh://three"));
        assert_eq!(store.saved_names().await, ["prod"]);
        assert!(store.endpoint("absent").await.is_err());

        write("prod", json!({MANAGERS_FIELD: ["ssh://root@one"]})).await;
        assert_eq!(store.endpoint("prod").await.unwrap(), Endpoint::at("ssh://three"));
    }
}
