//! The containers and the data that the engine's host has apart from the swarm. [`crate::data_search`] combines these
//! operations.

use crate::{ContainerPhase, ContainerSummary, EngineError};
use async_trait::async_trait;
use model::TASK_NAME_LABEL;
use model::{
    ComposeMember, ForeignContainer, ForeignImage, ForeignMount, FoundData, PortConfig, VolumeFailure, VolumeName,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

pub(crate) const DIRECTORY_LABEL: &str = "com.docker.compose.project.working_dir";
const FILES_LABEL: &str = "com.docker.compose.project.config_files";
pub(crate) const ONE_OFF_LABEL: &str = "com.docker.compose.oneoff";
const VERSION_LABEL: &str = "com.docker.compose.version";
/// A container with one of these labels belongs to Swarmlite or to Docker Swarm.
pub(crate) const SWARM_LABELS: [&str; 2] = ["com.docker.swarm.task.id", labels::CONTAINER_NODE];

/// Receives each result of [`crate::Engine::watch_foreign_use`], with the containers that it is based on.
pub type ForeignUseReport<'a> = dyn Fn(model::ForeignUse, Vec<ForeignSummary>) + Sync + 'a;

/// An entry of the list of foreign containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignSummary {
    /// The engine's ID.
    pub id: String,
    /// Whether `docker compose run` created it.
    pub is_one_off: bool,
    /// The container.
    pub container: ForeignContainer,
}

/// The settings of a foreign container that the engine's list omits.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ForeignSettings {
    /// The fixed host ports that it takes when it runs.
    pub host_ports: Vec<PortConfig>,
    /// Whether its restart policy is `always`, so that it starts with the engine even if a user has stopped it.
    pub restarts_always: bool,
    /// When it was last started, or else created.
    pub started_at: Option<model::Timestamp>,
    /// Its host name.
    pub hostname: String,
    /// See [`ForeignContainer::variables`].
    pub variables: BTreeMap<String, String>,
    /// The name and the ID of its image.
    pub image: ForeignImage,
}

/// The place of a volume's data.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VolumePlace {
    /// The volume's labels.
    pub labels: BTreeMap<String, String>,
    /// The host directory with the data, unless the volume mounts a device or has a plugin.
    pub directory: Option<String>,
    /// Whether the driver or its options keep the data elsewhere than on the node's disk.
    pub is_shared: bool,
}

/// Engine operations on foreign containers and host paths.
#[async_trait]
pub trait Host {
    /// Lists the containers that are neither tasks nor helpers of a swarm, running or not, sorted by name.
    async fn foreign_containers(&self) -> Result<Vec<ForeignSummary>, EngineError>;

    /// Returns a container's settings, or `None` if it does not exist.
    async fn foreign_settings(&self, id: &str) -> Result<Option<ForeignSettings>, EngineError>;

    /// Sets a container's restart policy to `unless-stopped`. Succeeds if it does not exist.
    async fn restart_unless_stopped(&self, id: &str) -> Result<(), EngineError>;

    /// Keeps Docker Compose from starting exactly these services, and lifts the guards that `owner` has on others. Each
    /// service comes with the name of its last container, if that is known. An engine that Compose cannot reach does nothing.
    async fn guard_compose_services(
        &self,
        _owner: &str,
        _services: &BTreeMap<model::ServiceName, Option<String>>,
    ) -> Result<(), EngineError> {
        Ok(())
    }

    /// Returns the place of a volume's data, or `None` if the volume does not exist.
    async fn volume_place(&self, name: &VolumeName) -> Result<Option<VolumePlace>, VolumeFailure>;

    /// Creates a volume that binds a host directory. Succeeds without a change if a volume has that name.
    async fn volume_bind(
        &self,
        name: &VolumeName,
        directory: &str,
        labels: &BTreeMap<String, String>,
    ) -> Result<(), VolumeFailure>;

    /// Creates or updates the directory that a volume binds in place of a [single file](crate::linked_file), and
    /// returns it.
    async fn link_file(&self, file: &str) -> Result<String, VolumeFailure> {
        Err(VolumeFailure::permanent(format!("this engine cannot take over the file {file}; mount its absolute path")))
    }

    /// Returns the [mark](model::RecordedMount::marks) of a host directory, or `None` if it has none.
    async fn path_mark(&self, _path: &str) -> Option<model::Timestamp> {
        None
    }

    /// Sets the mark of a host directory. One that cannot store it has no mark afterwards.
    async fn set_path_mark(&self, _path: &str, _mark: model::Timestamp) {}

    /// Describes the paths that exist or may exist, without their writers. A hung file system does not block the call.
    async fn examine_paths(&self, paths: &BTreeSet<String>) -> BTreeMap<String, FoundData>;

    /// Returns true if no regular file in or below these paths, except a lock file, was written or renamed since that
    /// time. Returns false if that is not known within [`model::DataChangeQuery::TIMEOUT`].
    async fn are_unchanged_since(&self, _paths: &BTreeSet<String>, _since: model::Timestamp) -> bool {
        false
    }
    /// Resolves the symbolic links in each path for which that is possible in time.
    async fn resolve_paths(&self, paths: &BTreeSet<String>) -> BTreeMap<String, PathBuf>;
}

/// Returns the options with which the `local` volume driver binds a directory. The bind is not recursive, because its
/// unmount would propagate to the host's own mounts below the directory.
pub fn bind_options(directory: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("type", "none"), ("o", "bind"), ("device", directory)].map(|(k, v)| (k.to_owned(), v.to_owned())))
}

// === impl VolumePlace ===

impl VolumePlace {
    /// Returns true if the data is in this directory.
    pub fn is_at(&self, directory: &str) -> bool {
        self.directory.as_deref().map(Path::new) == Some(Path::new(directory))
    }
}

// === impl ForeignSummary ===

impl ForeignSummary {
    /// Describes a listed container, or returns `None` if it belongs to a swarm.
    pub(crate) fn new(listed: ContainerSummary, mounts: Vec<ForeignMount>) -> Option<ForeignSummary> {
        let ContainerSummary { id, name, labels, phase, .. } = listed;
        let (has, text) = (|key: &str| labels.contains_key(key), |key: &str| labels.get(key).cloned());
        // A container inherits the labels that `docker commit` or `docker compose build` has put into its image.
        let is_from_commit =
            model::has_copied_labels(&name, &labels) && text(TASK_NAME_LABEL).is_some_and(|task| !name.contains(&task));
        let is_from_build = has(VERSION_LABEL) && !has(ONE_OFF_LABEL) && !has(DIRECTORY_LABEL);
        if SWARM_LABELS.into_iter().any(has) && !is_from_commit {
            return None;
        }
        let directory = text(DIRECTORY_LABEL).unwrap_or_default();
        let compose = text(ComposeMember::PROJECT_LABEL).filter(|_| !is_from_build).map(|project| ComposeMember {
            project,
            service: text(ComposeMember::SERVICE_LABEL).unwrap_or_default(),
            files: text(FILES_LABEL)
                .iter()
                .flat_map(|list| list.split(','))
                .filter(|file| !file.is_empty())
                .map(|file| file.strip_prefix(&format!("{directory}/")).unwrap_or(file).to_owned())
                .collect(),
            directory,
        });
        let is_one_off = text(ONE_OFF_LABEL).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        let is_running = phase == ContainerPhase::Running;
        let container = ForeignContainer { name, is_running, compose, mounts, ..ForeignContainer::default() };
        Some(ForeignSummary { id, is_one_off, container })
    }

    /// Adds what only an inspection of the container tells.
    pub(crate) fn add_settings(&mut self, settings: &ForeignSettings) {
        let (own, ForeignSettings { started_at, hostname, variables, image, .. }) =
            (&mut self.container, settings.clone());
        (own.started_at, own.hostname, own.variables, own.image) = (started_at, hostname, variables, image);
    }

    /// Returns the name of the container's Compose project.
    pub fn project(&self) -> Option<&str> {
        self.container.compose.as_ref().map(|member| member.project.as_str())
    }

    /// Returns the container, with its project only if `docker compose stop` stops it. That excludes one-off ones.
    pub(crate) fn to_stop(&self) -> ForeignContainer {
        let compose = self.container.compose.clone().filter(|_| !self.is_one_off);
        ForeignContainer { compose, ..self.container.clone() }
    }

    /// Returns the command that stops the container on its node.
    pub fn stop_command(&self) -> String {
        self.to_stop().stop_command()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_tell_the_owner_of_a_container() {
        let command = |labels: &[(&str, &str)]| {
            let labels = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
            let listed = ContainerSummary { name: "db".into(), labels, ..ContainerSummary::default() };
            ForeignSummary::new(listed, Vec::new()).map(|found| found.stop_command()).unwrap_or_default()
        };
        let (project, task) = ((ComposeMember::PROJECT_LABEL, "shop"), (SWARM_LABELS[0], "1"));
        assert_eq!(command(&[project, (VERSION_LABEL, "2"), (ONE_OFF_LABEL, "False")]), "docker compose -p shop stop");
        assert_eq!(command(&[project, (ONE_OFF_LABEL, "True")]), "docker stop db");
        assert_eq!(command(&[project, (VERSION_LABEL, "2")]), "docker stop db");
        assert_eq!(command(&[task, (TASK_NAME_LABEL, "web.1.x")]), "docker stop db");
        assert_eq!(command(&[project, task, (TASK_NAME_LABEL, "db")]), "");
    }
}
