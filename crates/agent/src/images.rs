//! Pulls images, records those that are new to the node, and removes them once the swarm no longer needs them. Images
//! come from a registry, except for pushed images, which a user has uploaded to the managers.
//!
//! An image is removed only after a manager has confirmed that it is not needed. A node therefore removes nothing while
//! it has no session, or while its manager runs a release without that check. Losing the records is safe, because an
//! image without a record is never removed.

mod loads;
mod pushed;
mod records;

use crate::handle::WorkerHandle;
use crate::{AgentContext, disk, names};
use engine::EngineError;
use images::{Downloader, ImageError};
use loads::Loads;
use model::{ArchiveLink, Data, Digest, ImageReference, PUSHED_IMAGE_PREFIX, image_key};
use parking_lot::Mutex;
use records::{PRESSURE_GRACE_PERIOD, Records};
use rpc::proto::dispatcher::CheckImagesRequest;
use rpc::proto::dispatcher::dispatcher_client::DispatcherClient;
use seams::Disk;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;

/// How often the records are compared with the node's tasks.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// How often to ask a manager which images are still needed, as long as nothing changes on the node.
const CHECK_INTERVAL: Duration = Duration::from_secs(300);
/// Timeout for a manager's response.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a manager's response is valid, counted from the request. No image removal starts after this time.
const RESPONSE_TTL: Duration = Duration::from_secs(15);
/// How long unused images are removed early after a pushed image did not fit.
const SHORTAGE_PERIOD: Duration = Duration::from_secs(300);

/// The images that the swarm pulled onto this node.
pub(crate) struct PulledImages {
    records: Mutex<Records>,
    /// Pulls share this lock, and a removal holds it exclusively.
    engine_access: tokio::sync::RwLock<()>,
    loads: Loads,
    /// When a pushed image last did not fit.
    lacked_space_at: Mutex<Option<Instant>>,
    /// Serializes writes to the file.
    file_access: tokio::sync::Mutex<()>,
}

/// Returns the path of the file with the records.
fn file_path(state_file: &Path) -> PathBuf {
    state_file.with_extension("images")
}

/// Deletes the records. If the node later joins another swarm, that swarm's cleanup then leaves the images alone.
pub(crate) async fn forget_all(disk: &dyn Disk, state_file: &Path) -> std::io::Result<()> {
    disk.remove(&file_path(state_file)).await
}

impl PulledImages {
    /// Reads the saved records. An unreadable file counts as empty.
    pub(crate) async fn read(disk: &dyn Disk, state_file: &Path) -> PulledImages {
        let path = file_path(state_file);
        let read = disk.read(&path).await.and_then(|bytes| {
            bytes
                .map_or(Ok(Records::default()), |bytes| model::persisted::decode(&bytes).map_err(std::io::Error::other))
        });
        let records = read.unwrap_or_else(|error| {
            tracing::warn!(
                "failed to read the list of pulled images in {}: {error}; those images will not be cleaned up",
                path.display()
            );
            Records::default()
        });
        PulledImages {
            records: Mutex::new(records.normalized()),
            engine_access: tokio::sync::RwLock::new(()),
            loads: Loads::default(),
            lacked_space_at: Mutex::default(),
            file_access: tokio::sync::Mutex::new(()),
        }
    }

    /// Returns whether a pushed image did not fit within the last few minutes.
    pub(crate) fn lacked_space_recently(&self) -> bool {
        self.lacked_space_at.lock().is_some_and(|time| time.elapsed() < SHORTAGE_PERIOD)
    }
}

/// Saves the records. A failure must not stop tasks, and the next change saves them again.
async fn save(context: &AgentContext) {
    let _writing = context.images.file_access.lock().await;
    // Encoding plain data cannot fail.
    let bytes = model::persisted::encode(&*context.images.records.lock()).unwrap_or_default();
    let path = file_path(&context.config.state_file);
    if let Err(error) = context.env.disk.write_atomic(&path, bytes.into(), 0o600).await {
        tracing::warn!("failed to record the pulled images in {}: {error}", path.display());
    }
}

// === Pulls ===

/// Gets the image of a task's container, as far as the task's pull policy allows that.
pub(crate) async fn pull_for_task(
    context: &AgentContext,
    task: &model::Task,
    container: &model::ContainerSpec,
) -> Result<(), EngineError> {
    let (image, settings) = (&container.image, task.inherited.as_deref());
    if settings.is_some_and(|own| own.prefers_local_image) && context.engine.image_layers(image).await?.is_some() {
        return Ok(());
    }
    if settings.is_some_and(|own| own.forbids_pull) && !container.is_image_pushed {
        return Err(EngineError::NotFound(format!(
            "No such image: {image} (the service has `pull_policy: never`: load the image on this node, send it with \
             `swarmlite image push`, or change the policy)"
        )));
    }
    pull(context, image, container.registry_auth.as_ref().map(|auth| auth.0.as_str())).await
}

/// Pulls an image. A pushed image comes from the managers, and any other image from its registry.
pub(crate) async fn pull(context: &AgentContext, reference: &str, auth: Option<&str>) -> Result<(), EngineError> {
    match image_key(reference).parse() {
        Ok(id) if reference.starts_with(PUSHED_IMAGE_PREFIX) => pull_from_managers(context, &id, reference).await,
        _ => pull_from_registry(context, reference, auth).await,
    }
}

/// Returns the archive that the data of a directory config is, or links to.
pub(crate) async fn archive(context: &AgentContext, data: &Data) -> Result<Data, EngineError> {
    let Some(link) = ArchiveLink::decode(data.expose()) else { return Ok(data.clone()) };
    let connector = Arc::clone(&context.connector);
    let archive = images::download_files(&mut Downloader::resuming(move || connector.image_peers()), &link).await;
    archive.map(Data::of_archive).map_err(|error| {
        EngineError::Busy(format!(
            "failed to download the files of a relative mount: {error}; if all managers are up, deploy the project again"
        ))
    })
}

async fn pull_from_managers(context: &AgentContext, id: &Digest, name: &str) -> Result<(), EngineError> {
    let AgentContext { engine, images, connector, .. } = context;
    let _pulling = images.engine_access.read().await;
    if engine.image_layers(name).await?.is_none() {
        let _loading = images.loads.lock_for(name).lock_owned().await;
        // Another task may have loaded the image while this task waited for the lock.
        if engine.image_layers(name).await?.is_none() {
            let connector = Arc::clone(connector);
            let downloader = Downloader::resuming(move || connector.image_peers());
            let loaded = Box::pin(pushed::load(&**engine, downloader, &images.loads, id, name)).await;
            if let Err(pushed::LoadError::Download(ImageError::NoSpace(_))) = loaded {
                *context.images.lacked_space_at.lock() = Some(Instant::now());
            }
            loaded?;
        }
    }
    if let Some(mut image) = engine.image(name).await? {
        // Record only the references that the swarm created. If the user built the image on this node, it also has the
        // user's tags. Leaving those out protects the image, because cleanup never removes an image that has an
        // unrecorded reference.
        image.references.retain(|reference| reference.starts_with(PUSHED_IMAGE_PREFIX));
        let changed = images.records.lock().add(name, &image, None);
        if changed {
            save(context).await;
        }
    }
    Ok(())
}

/// Pulls an image, and records it if the node did not have it.
async fn pull_from_registry(context: &AgentContext, reference: &str, auth: Option<&str>) -> Result<(), EngineError> {
    let AgentContext { engine, images, config, .. } = context;
    if config.shares_engine() {
        return engine.pull(reference, auth).await;
    }
    let _pulling = images.engine_access.read().await;
    // `before` has the engine's images before the pull. It is `None` if the result must not be recorded.
    let before = match engine.image(reference).await {
        Err(error) if error.is_unavailable() => return Err(error),
        // The pull reports an invalid reference itself.
        Err(_) => None,
        // The reference already names an image that the swarm did not pull. The pull may move the reference to another
        // image. Do not record that image, or cleanup could later remove a reference that the user created.
        Ok(Some(image)) if !images.records.lock().contains(&image.id) => None,
        // Pulling a digest always yields the same image, so there is no need to list the engine's other images.
        Ok(Some(image)) if ImageReference::new(reference).is_pinned() => {
            Some(BTreeMap::from([(image.id, image.references)]))
        }
        Ok(_) => engine.images().await.ok(),
    };
    engine.pull(reference, auth).await?;
    if let Some(before) = before
        && let Ok(Some(image)) = engine.image(reference).await
    {
        let changed = images.records.lock().add(reference, &image, before.get(&image.id));
        if changed {
            save(context).await;
        }
    }
    Ok(())
}

// === Cleanup ===

/// Removes unused images for as long as the session lasts.
pub(crate) async fn clean_up(
    context: &AgentContext,
    worker: &WorkerHandle,
    mut client: DispatcherClient<Channel>,
    session_id: &str,
) -> Infallible {
    let records = &context.images.records;
    let (mut checked_keys, mut checked_at, mut grace) = (BTreeSet::new(), Instant::now(), None);
    loop {
        tokio::time::sleep(SCAN_INTERVAL).await;
        if context.config.shares_engine() || records.lock().is_empty() {
            continue;
        }
        let keys = records.lock().mark_used(&worker.image_keys());
        if keys.is_empty() {
            checked_keys.clear();
            continue;
        }
        let is_low = grace.is_some() && disk::is_under_pressure(context).await;
        let interval = if is_low { PRESSURE_GRACE_PERIOD } else { CHECK_INTERVAL };
        let is_due = grace.is_some_and(|grace| records.lock().next_removal(grace, is_low, Instant::now()).is_some());
        if !is_due && keys == checked_keys && checked_at.elapsed() < interval {
            continue;
        }
        let request = CheckImagesRequest { session_id: session_id.to_owned(), keys: keys.iter().cloned().collect() };
        (checked_keys, checked_at, grace) = (keys, Instant::now(), None);
        let response = match timeout(CHECK_TIMEOUT, client.check_images(request)).await {
            Ok(Ok(response)) => response.into_inner(),
            Ok(Err(status)) => {
                let reason = rpc::describe(&status);
                tracing::debug!("skipping image cleanup: failed to ask the manager which images are needed: {reason}");
                continue;
            }
            Err(_) => {
                tracing::debug!("skipping image cleanup: the manager did not respond within {CHECK_TIMEOUT:?}");
                continue;
            }
        };
        let needed = response.needed.into_iter().collect::<BTreeSet<_>>();
        grace = Some(Duration::from_millis(response.grace_period_ms)).filter(|grace| !grace.is_zero());
        let unused = if grace.is_some() { &checked_keys - &needed } else { BTreeSet::new() };
        records.lock().mark_unused(&unused, Instant::now());
        records.lock().mark_deleted(&response.unknown.into_iter().collect::<BTreeSet<_>>());
        if let Some(grace) = grace {
            remove_due(context, worker, grace, checked_at + RESPONSE_TTL).await;
        }
    }
}

/// Removes images until none is due, a pull is in progress, or the deadline has passed.
async fn remove_due(context: &AgentContext, worker: &WorkerHandle, grace: Duration, deadline: Instant) {
    let images = &context.images;
    loop {
        let is_low = disk::is_under_pressure(context).await;
        let next = images.records.lock().next_removal(grace, is_low, Instant::now());
        let Some(id) = next.filter(|_| Instant::now() < deadline) else { return };
        // Give up if a pull holds the lock. A waiting writer blocks new readers, so waiting here for one slow pull
        // would delay all new pulls.
        let Ok(_removing) = images.engine_access.try_write() else { return };
        let is_gone = remove(context, worker, &id).await.unwrap_or_else(|error| {
            tracing::info!(image = id, "cannot remove an image that the swarm no longer needs: {error}");
            false
        });
        if is_gone {
            images.records.lock().forget(&id);
            save(context).await;
        } else {
            images.records.lock().postpone(&id);
        }
    }
}

/// Removes one image, unless something needs it after all. Returns whether it is gone.
async fn remove(context: &AgentContext, worker: &WorkerHandle, id: &str) -> Result<bool, EngineError> {
    let AgentContext { engine, images, config, .. } = context;
    let Some(image) = engine.image(id).await? else { return Ok(true) };
    let is_of_other_node = |container: &engine::ContainerSummary| {
        container.labels.get(names::NODE_LABEL).is_some_and(|node| node != config.node_id.as_str())
            && !model::has_copied_labels(&container.name, &container.labels)
    };
    if engine.list(names::NODE_LABEL).await?.iter().any(is_of_other_node) {
        return Err(EngineError::Conflict("another node shares this engine and may need the image".into()));
    }
    // A task assigned after the manager responded may have pulled the image but not yet created its container.
    images.records.lock().mark_used(&worker.image_keys());
    if !images.records.lock().may_remove(&image) {
        return Ok(false);
    }
    engine.image_remove(&image).await?;
    tracing::info!(image = id, references = ?image.references, "removed an unused image");
    Ok(true)
}
