//! The interface to a node's container engine.
//!
//! This crate defines the [`Engine`] trait and its two implementations: [`DockerEngine`] (through bollard) and the
//! in-memory [`EmbeddedEngine`].
//!
//! The crate must not depend on the concept of a swarm task. It deals only with containers, images, networks, plugins,
//! volumes, names and labels. Every call to the engine has a timeout, and its error includes the engine's own message.

#![forbid(unsafe_code)]

mod blame;
mod companions;
pub mod compose_project;
pub mod data_search;
mod docker;
pub mod embedded;
mod error;
mod exec;
pub mod exec_output;
mod files;
mod host;
mod images;
pub mod linked_file;
mod log_filter;
mod networks;
mod plugins;
mod retirement;
pub mod staging;
mod suspension;
mod types;
mod usage;
mod volumes;

pub use blame::Blame;
pub use docker::registry::registry_answer;
pub use docker::suspension::run_watchdog;
pub use docker::{DockerEngine, DockerOptions, InvalidDockerHost};
pub use embedded::EmbeddedEngine;
pub use error::EngineError;
pub use exec::{Archive, EXEC_CHUNK_BYTES, ExecIo, ExecStart, ExecState, Execs, ExtractOptions, NewExec, TerminalSize};
pub use files::{FileMount, FileSetId, HostFile, HostFiles};
pub use host::{ForeignSettings, ForeignSummary, ForeignUseReport, Host, VolumePlace, bind_options};
pub use images::{DiskSpace, ImageState, Images};
pub use log_filter::{InvalidLogPattern, LogFilter};
pub use networks::{NetworkMember, NetworkState, Networks, NewNetwork, Sockets};
pub use plugins::{PluginSource, PluginState, Plugins};
pub use retirement::{RETIRED_VOLUME, Retirement};
pub use suspension::Suspension;
pub use types::{
    ContainerEvent, ContainerPhase, ContainerState, ContainerSummary, Health, HealthCheck, LogChunk, LogOptions,
    NetworkEndpoint, NewContainer,
};
pub use usage::{Usage, UsageCounters, UsageReading, UsageTarget};
pub use volumes::{
    RepositoryAccess, VolumeDirectory, VolumeSize, VolumeState, VolumeUser, VolumeWork, Volumes, check_volume_name,
};

use async_trait::async_trait;
use futures::stream::BoxStream;
use model::NodeDescription;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The container engine operations that the agent uses.
#[async_trait]
pub trait Engine:
    Execs + Host + Images + Networks + Plugins + Retirement + Suspension + Usage + Volumes + Send + Sync + 'static
{
    /// Describes the engine and its host. Also serves as the reachability check.
    async fn describe(&self) -> Result<NodeDescription, EngineError>;
    /// Returns whether the engine's built-in swarm mode is active, that is, whether it belongs to a Docker swarm.
    async fn is_in_swarm_mode(&self) -> Result<bool, EngineError>;
    /// Pulls the image, falling back to a local copy if the registry is unreachable.
    ///
    /// `registry_auth` is Docker's `X-Registry-Auth` value. If the registry rejects it, the node's own login is tried.
    /// Like `create` and `start`, this call waits for as long as the engine is working. Drop the future to cancel it.
    async fn pull(&self, image: &str, registry_auth: Option<&str>) -> Result<(), EngineError>;
    /// Creates a container and returns its ID. Fails with [`EngineError::Busy`] if the engine is still creating one
    /// with that name.
    async fn create(&self, container: &NewContainer) -> Result<String, EngineError>;
    /// Returns a reason why the container could not start, as far as that is known without its image. Creates nothing.
    async fn start_obstacle(&self, container: &NewContainer) -> Result<Option<String>, EngineError>;
    /// Durably copies the companions of mounted single files, such as `app.db-wal`, from the stopped container `from` to
    /// the container `to`, which has not started. Does nothing in any other phase. It omits the companions of a file that
    /// has changed since. After a failure, `to` may have some of the files.
    async fn copy_companions(&self, from: &str, to: &str) -> Result<(), EngineError>;

    /// Returns false if a single file that a stopped container mounts has changed since, and the container's companions
    /// would damage it.
    async fn has_current_companions(&self, _id: &str) -> Result<bool, EngineError> {
        Ok(true)
    }
    /// Saves the companions that a stopped container has beside a single file, such as `app.db-wal`, in that file's
    /// volume. Does nothing if the container has not run, or if the file has changed since.
    async fn save_companions(&self, _id: &str) -> Result<(), EngineError> {
        Ok(())
    }
    /// Gives a container that has not started the companions that its volumes have for their files as they are now.
    async fn load_companions(&self, _id: &str) -> Result<(), EngineError> {
        Ok(())
    }
    /// Starts a container. Succeeds if it is already running.
    async fn start(&self, id: &str) -> Result<(), EngineError>;
    /// Stops a container, killing it after `grace`. Succeeds if it is not running or does not exist.
    async fn stop(&self, id: &str, grace: Duration) -> Result<(), EngineError>;
    /// Renames a container. It takes the name from an idle container that only [holds](Host::guard_compose_services) it.
    async fn rename(&self, id: &str, name: &str) -> Result<(), EngineError>;

    /// Force-removes a container, but none of its volumes. Succeeds if it does not exist.
    async fn remove(&self, id: &str) -> Result<(), EngineError>;

    /// Returns the container's state, or `None` if it does not exist.
    async fn inspect(&self, id: &str) -> Result<Option<ContainerState>, EngineError>;
    /// Returns whether the engine's event history shows that the container exited on its own, rather than being stopped
    /// by an engine shutdown. The history is lost when the engine restarts and holds only a few hundred events.
    async fn exited_on_its_own(&self, id: &str) -> Result<bool, EngineError>;
    /// Lists all containers with this label (`key` or `key=value`), running or not, sorted by name. A hung container
    /// does not block the call.
    async fn list(&self, label: &str) -> Result<Vec<ContainerSummary>, EngineError>;
    /// Like [`Engine::list`], but returns only the containers that mount the named volume read-write.
    async fn volume_writers(&self, label: &str, volume: &str) -> Result<Vec<ContainerSummary>, EngineError>;
    /// Streams future events of containers with this label (`key` or `key=value`). The stream ends when the connection
    /// to the engine is lost; use [`Engine::list`] to catch up.
    async fn events(&self, label: &str) -> Result<BoxStream<'static, ContainerEvent>, EngineError>;
    /// Reports the Compose projects and the ports of foreign containers: at once, and again whenever they may have
    /// changed. Returns when the connection to the engine is lost. By default, there are none.
    async fn watch_foreign_use(&self, report: &ForeignUseReport<'_>) -> Result<(), EngineError> {
        report(model::ForeignUse::default(), Vec::new());
        std::future::pending().await
    }

    /// Streams a container's logs.
    async fn logs(
        &self,
        id: &str,
        options: LogOptions,
    ) -> Result<BoxStream<'static, Result<LogChunk, EngineError>>, EngineError>;
    /// Returns the attributes that the container's log options (`env`, `labels`, `tag`, ...) attach to every log line.
    /// Empty until the container has produced output.
    async fn log_details(&self, id: &str) -> Result<BTreeMap<String, String>, EngineError>;
    /// Sends a signal such as `SIGHUP` to the container's main process. Fails if it is not running.
    async fn signal(&self, id: &str, signal: &str) -> Result<(), EngineError>;
    /// Lists the running containers that have a mount whose source or target is `path`.
    async fn containers_mounting(&self, path: &Path) -> Result<Vec<ContainerSummary>, EngineError>;
    /// Refreshes a running container's bind mounts of the host path `path`. Without this, the container keeps seeing
    /// the old file after the file is replaced on the host.
    async fn remount(&self, id: &str, path: &Path) -> Result<(), EngineError>;
    /// Returns the in-memory store for files that are mounted into containers.
    fn files(&self) -> Arc<dyn HostFiles>;
    /// Returns `docker` or `embedded`, for display with a node or its tasks.
    fn kind(&self) -> &'static str;
}
