//! Records and removes pushed images, and resolves image references to them. A pushed image is stored in the swarm
//! itself instead of in a registry.

use crate::images::needed_with_tasks;
use model::{
    ContainerSpec, Image, ImageReference, Node, Platform, TaskSpec, Timestamp, UnsupportedPlatform, check_platforms,
    image_key,
};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use store::{Snapshot, Transaction};

/// The maximum number of pushed images.
const MAX_IMAGES: usize = 2000;
/// The maximum number of tags of one image.
const MAX_TAGS: usize = 1000;
/// How long an untagged image is kept after its push, because the client may not have deployed it yet.
const DEPLOY_GRACE_PERIOD: Duration = Duration::from_secs(3600);
/// The minimum number of digits in an abbreviated image ID.
pub const MIN_ID_DIGITS: usize = 12;

/// The reason why an image cannot be pushed or removed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ImageRejection {
    /// No pushed image has this name or ID.
    #[error("image {0} was not found in the swarm: run `swarmlite image ls` to list the pushed images")]
    NotFound(String),
    /// The swarm still needs the image. The second field describes what uses it.
    #[error(
        "cannot remove image {0}: {1} needs it; try again when nothing uses it, or use --force to remove only the \
         tag and keep the image"
    )]
    InUse(String, String),
    /// Like [`Self::InUse`], but the image has no tag that `--force` could remove.
    #[error("cannot remove image {0}: {1} needs it; try again when nothing uses it")]
    UntaggedInUse(String, String),
    /// No node can run the image.
    #[error(transparent)]
    Platform(UnsupportedPlatform),
    /// There are too many images or tags.
    #[error("the limit of {0} {1} has been reached: remove some with `swarmlite image rm`")]
    Limit(usize, &'static str),
}

/// Returns the pushed image that a reference names by its tag or digest.
pub fn find<'a>(state: &'a Snapshot, reference: &str) -> Option<&'a Arc<Image>> {
    let key = image_key(reference);
    if ImageReference::new(reference).is_pinned() {
        return state.image(&key.parse().ok()?);
    }
    // Two images can have the same tag if concurrent pushes both created it. The later push wins.
    state.images().filter(|image| image.tags.contains(&key)).max_by_key(|image| image.pushed_at)
}

/// If the container spec names a pushed image, pins the spec to that image's digest. Nodes then do not look up the name
/// in a registry.
pub fn pin(state: &Snapshot, container: &mut ContainerSpec) {
    let Some(image) = find(state, &container.image) else { return };
    container.is_image_pushed = true;
    if !ImageReference::new(&container.image).is_pinned() {
        container.image = format!("{}@{}", image_key(&container.image), image.id);
    }
}

/// Undoes [`pin`] if an update leaves the service's image tag unchanged. The service may have been deployed before an
/// image with the same tag was pushed. An unrelated update, such as scaling, must not switch the service to that pushed
/// image. A forced update does switch to the pushed image.
pub fn keep_unchanged(task: &mut Arc<TaskSpec>, requested_image: &str, current: &TaskSpec) {
    let is_same_tag = !ImageReference::new(requested_image).is_pinned()
        && current.container().is_some_and(|c| c.image == requested_image);
    if is_same_tag
        && task.force_update == current.force_update
        && let Some(container) = Arc::make_mut(task).container_mut()
    {
        (container.image, container.is_image_pushed) = (requested_image.to_owned(), false);
    }
}

/// Rejects a task spec with a pushed image that none of its eligible nodes can run. An update that changes neither the
/// image nor the placement of the `old` spec passes, so that the service can still be scaled, for example.
pub(super) fn check_runnable(
    state: &Snapshot,
    task: &TaskSpec,
    old: Option<&TaskSpec>,
) -> Result<(), UnsupportedPlatform> {
    if old.is_some_and(|old| old.image_reference() == task.image_reference() && old.placement == task.placement) {
        return Ok(());
    }
    let id = task.container().and_then(ContainerSpec::pushed_image).map(|(id, _)| id);
    let Some(image) = id.as_ref().and_then(|id| state.image(id)) else { return Ok(()) };
    let nodes = task.placement.clone().unwrap_or_default().eligible(state.nodes().map(|node| &**node));
    let platforms: Vec<Platform> = image.platforms().cloned().collect();
    check_platforms(ImageReference::new(task.image_reference()).without_digest(), &platforms, &nodes)
}

/// Records a pushed image. Any other image that has one of its tags loses that tag. Also removes untagged images that
/// nothing needs.
pub fn push(state: &Snapshot, mut image: Image, now: Timestamp) -> Result<Transaction, ImageRejection> {
    let nodes: Vec<&Node> = state.nodes().map(|node| &**node).collect();
    let platforms: Vec<Platform> = image.platforms().cloned().collect();
    let name = image.tags.first().map_or(image.id.as_str(), String::as_str);
    check_platforms(name, &platforms, &nodes).map_err(ImageRejection::Platform)?;
    let (mut tx, needed, mut kept) = (Transaction::new(now), needed(state), 0);
    for other in state.images().filter(|other| other.id != image.id) {
        let tags = &other.tags - &image.tags;
        let is_recent = now.since(other.pushed_at) < DEPLOY_GRACE_PERIOD;
        // An image that loses its tag in this push is kept, because a client may have just resolved the tag and be
        // about to deploy that image.
        if other.tags.is_empty() && !is_recent && !needed.contains(other.id.as_str()) {
            tx.remove(&other.id, other.meta.version);
            continue;
        }
        kept += 1;
        if tags != other.tags {
            tx.update(Image { tags, ..Image::clone(other) });
        }
    }
    match state.image(&image.id) {
        Some(existing) => {
            image.tags.extend(existing.tags.iter().cloned());
            if image.tags.len() > MAX_TAGS {
                return Err(ImageRejection::Limit(MAX_TAGS, "tags for one image ID"));
            }
            tx.update(Image { meta: existing.meta.clone(), ..image })
        }
        None if kept >= MAX_IMAGES => return Err(ImageRejection::Limit(MAX_IMAGES, "pushed images")),
        None => tx.create(image),
    };
    Ok(tx)
}

/// Removes a tag, or an image by its ID. Removing the last tag also removes the image. With `force`, an image that the
/// swarm still needs only loses its tags.
pub fn remove(state: &Snapshot, name: &str, force: bool, now: Timestamp) -> Result<Transaction, ImageRejection> {
    let digits = name.trim_start_matches("sha256:");
    let by_id = || state.images().find(|image| digits.len() >= MIN_ID_DIGITS && image.id.hex().starts_with(digits));
    let found = find(state, name).or_else(by_id).ok_or_else(|| ImageRejection::NotFound(name.to_owned()))?;
    let (mut image, mut tx) = (Image::clone(found), Transaction::new(now));
    if !image.tags.remove(&image_key(name)) {
        image.tags.clear();
    }
    match (image.tags.is_empty(), needed(state).contains(image.id.as_str())) {
        (true, false) => tx.remove(&image.id, image.meta.version),
        (true, true) if found.tags.is_empty() => {
            return Err(ImageRejection::UntaggedInUse(name.to_owned(), describe_user(state, &image)));
        }
        (true, true) if !force => {
            return Err(ImageRejection::InUse(name.to_owned(), describe_user(state, &image)));
        }
        _ => tx.update(image),
    };
    Ok(tx)
}

fn describe_user(state: &Snapshot, image: &Image) -> String {
    let uses_image = |task: &TaskSpec| image_key(task.image_reference()) == image.id.as_str();
    match state.services().find(|service| service.specs().any(|spec| uses_image(&spec.task))) {
        Some(service) => {
            format!("service {} (or its previous version, kept for rollback until the next update)", service.spec.name)
        }
        None => match state.tasks().find(|task| task.is_active() && uses_image(&task.spec)) {
            Some(task) => format!("a task of service {}", task.service_name),
            None => "a stack's recorded deployment (the versions in `stack history` are kept for rollback)".to_owned(),
        },
    }
}

/// Returns the [`image_key`] of each image that a node may still have to download, for an active task, a service or a
/// rollback.
fn needed(state: &Snapshot) -> BTreeSet<String> {
    needed_with_tasks(state, state.tasks().filter(|task| task.is_active()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::testing::{NOW, after, state};
    use crate::change::{Rejection, service};
    use model::{Digest, Meta, Placement, testing};
    use store::Store;

    fn id(n: u8) -> Digest {
        format!("sha256:{}", format!("{n:02x}").repeat(32)).parse().unwrap()
    }

    fn apply(store: &Store, tx: &Transaction) {
        store.apply(store.snapshot().index() + 1, tx).unwrap();
    }

    fn push_at(store: &Store, n: u8, tag: &str, hour: u32) {
        let pushed_at = Timestamp(0).plus(DEPLOY_GRACE_PERIOD * hour);
        let (meta, platform) = (Meta::default(), Platform::default());
        let image = Image {
            id: id(n),
            meta,
            tags: [tag.into()].into(),
            manifest: id(0),
            platform,
            other_platforms: Vec::new(),
            size: 1,
            pushed_at,
        };
        apply(store, &push(&store.snapshot(), image, pushed_at).unwrap());
    }

    fn deploy(store: &Store, n: u8) {
        let mut service = testing::service("web");
        Arc::make_mut(&mut service.spec.task).container_mut().unwrap().image = format!("web:1@{}", id(n));
        apply(store, Transaction::new(Timestamp(0)).create(service));
    }

    fn ids(store: &Store) -> Vec<Digest> {
        store.snapshot().images().map(|image| image.id.clone()).collect()
    }

    #[test]
    fn every_spelling_of_a_pushed_name_is_pinned() {
        let store = Store::new();
        push_at(&store, 1, "web:latest", 0);
        let pinned = |image: &str| {
            let mut container = ContainerSpec { image: image.into(), ..ContainerSpec::default() };
            pin(&store.snapshot(), &mut container);
            container.pushed_image()
        };
        let engine_name = format!("swarmlite.invalid/web:{}", id(1).hex());
        for name in ["web", "web:latest", "docker.io/library/web", &format!("host:5000/a/web:2@{}", id(1))] {
            assert_eq!(pinned(name), Some((id(1), engine_name.clone())), "{name}");
        }
        assert_eq!(image_key(&engine_name), id(1).as_str());
        for name in ["web:2", "other/web", id(1).as_str(), &format!("web:latest@{}", id(2))] {
            assert_eq!(pinned(name), None, "{name}");
        }
    }

    #[test]
    fn update_with_the_same_tag_keeps_the_image() {
        let store = Store::new();
        push_at(&store, 1, "web:1", 0);
        let mut current = TaskSpec::default();
        current.container_mut().unwrap().image = "web:1".into();
        let mut task = Arc::new(current.clone());
        pin(&store.snapshot(), Arc::make_mut(&mut task).container_mut().unwrap());
        keep_unchanged(&mut task, "web:1", &TaskSpec::default());
        keep_unchanged(&mut task, "web:1", &TaskSpec { force_update: 1, ..current.clone() });
        assert!(task.container().unwrap().is_image_pushed);
        keep_unchanged(&mut task, "web:1", &current);
        assert_eq!(*task, current);
    }

    #[test]
    fn push_moves_the_tag_and_prunes_old_unused_images() {
        let store = Store::new();
        (1..=3).for_each(|n| push_at(&store, n, "web:1", 0));
        deploy(&store, 1);
        push_at(&store, 4, "db:1", 0);
        assert_eq!(ids(&store), [1, 2, 3, 4].map(id));
        push_at(&store, 5, "web:1", 2);
        assert_eq!(ids(&store), [1, 3, 4, 5].map(id));
        assert_eq!(find(&store.snapshot(), "web:1").unwrap().id, id(5));
    }

    #[test]
    fn remove_keeps_an_image_that_a_service_uses() {
        let store = Store::new();
        for (n, tag) in [(1, "web:1"), (1, "web:2"), (2, "db:1")] {
            push_at(&store, n, tag, 0);
        }
        deploy(&store, 1);
        let rm = |name: &str, force| remove(&store.snapshot(), name, force, Timestamp(0)).map(|tx| apply(&store, &tx));
        assert_eq!(rm("web:2", false), Ok(()));
        assert_eq!(
            rm("web:1", false),
            Err(ImageRejection::InUse(
                "web:1".into(),
                "service web (or its previous version, kept for rollback until the next update)".into()
            ))
        );
        assert_eq!(rm("web:1", true), Ok(()));
        assert_eq!(rm("02", false), Err(ImageRejection::NotFound("02".into())));
        assert_eq!(rm("020202020202", false), Ok(()));
        assert_eq!(ids(&store), [id(1)]);
        assert_eq!(find(&store.snapshot(), "web:1"), None);
    }

    fn image_for(architectures: &[&str]) -> Image {
        let mut platforms =
            architectures.iter().map(|name| Platform { os: "linux".into(), architecture: (*name).into() });
        let (platform, other_platforms) = (platforms.next().unwrap(), platforms.collect());
        let (meta, tags) = (Meta::default(), ["web:1".into()].into());
        Image { id: id(1), meta, tags, manifest: id(0), platform, other_platforms, size: 1, pushed_at: NOW }
    }

    #[test]
    fn push_needs_a_node_with_one_of_its_platforms() {
        let state = state([testing::node("a").into()]);
        assert!(matches!(push(&state, image_for(&["arm64"]), NOW), Err(ImageRejection::Platform(_))));
        for architectures in [vec!["amd64"], vec!["amd64", "arm64"]] {
            let pushed = after(&state, &push(&state, image_for(&architectures), NOW).unwrap()).unwrap();
            assert_eq!(pushed.image(&id(1)).unwrap().platforms().count(), architectures.len());
        }
    }

    // Promise: image-platforms
    #[test]
    fn service_needs_an_eligible_node_for_its_pushed_image() {
        let (a, mut b) = (testing::node("a"), testing::node("b"));
        b.description.as_mut().unwrap().platform.architecture = "aarch64".into();
        let state = state([a.into(), b.into(), image_for(&["arm64"]).into()]);
        let on = |host: &str| {
            let mut spec = testing::service("web").spec;
            let task = Arc::make_mut(&mut spec.task);
            task.container_mut().unwrap().image = "web:1".into();
            pin(&state, task.container_mut().unwrap());
            let constraints = vec![format!("node.hostname=={host}").parse().unwrap()];
            task.placement = Some(Placement { constraints, ..Placement::default() });
            spec
        };
        let create = |host: &str| service::create(&state, testing::id(1), on(host), NOW);
        assert!(matches!(create("a"), Err(Rejection::Platform(_))));
        assert!(create("absent").is_ok());
        let created = after(&state, &create("b").unwrap()).unwrap();
        let web = created.services().next().unwrap();
        let update = service::ServiceUpdate { version: web.meta.version, spec: on("a"), rollback: false };
        assert!(matches!(service::update(&created, web, update, NOW), Err(Rejection::Platform(_))));
        assert_eq!(check_runnable(&state, &on("a").task, Some(&*on("a").task)), Ok(()));
    }
}
