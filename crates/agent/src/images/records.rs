//! Tracks the images that the swarm pulled, and decides which to remove. An image is removed after it has been unused
//! for a grace period. This module does no I/O.

use engine::ImageState;
use model::{ImageReference, PUSHED_IMAGE_PREFIX, image_key};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of recorded images. Further images are not recorded, and therefore never removed.
const MAX_IMAGES: usize = 4096;
/// The grace period under disk pressure, unless the configured grace period is shorter.
pub(super) const PRESSURE_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// The images that the swarm pulled, by image ID.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct Records(BTreeMap<String, Record>);

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
struct Record {
    /// The references that the engine added to the image when the swarm pulled it. Any other reference was added by a
    /// user.
    references: BTreeSet<String>,
    /// The tags that pointed to this image when they were last pulled. They are normalized by `image_key`. `references`
    /// may lack these tags, because the engine does not store the tag when it pulls `name:tag@digest`. A deployed stack
    /// can still refer to such an image as `name:tag`.
    tags: BTreeSet<String>,
    /// When a manager first confirmed that nothing needs the image. This time is not saved, so the grace period starts
    /// again when the agent restarts.
    #[serde(skip)]
    unused_since: Option<Instant>,
    /// Whether this is a pushed image that the managers no longer have.
    #[serde(skip)]
    is_deleted: bool,
}

impl Record {
    /// Returns the references without their tags and digests.
    fn repositories(&self) -> impl Iterator<Item = &str> {
        self.references.iter().map(|reference| ImageReference::new(reference).name())
    }

    fn keys(&self, id: &str) -> impl Iterator<Item = String> {
        self.references.iter().map(|name| image_key(name)).chain(self.tags.iter().cloned()).chain([id.to_owned()])
    }
}

impl Records {
    /// Converts the references that releases up to 0.3.0 saved as the engine spelled them.
    pub(super) fn normalized(mut self) -> Records {
        for record in self.0.values_mut() {
            record.references = record.references.iter().map(|name| ImageState::normalize_reference(name)).collect();
        }
        self
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.0.contains_key(id)
    }

    /// Records that pulling `reference` resulted in `image`. `before` has the references that the image had before the
    /// pull, and is `None` if the engine did not have the image. Returns whether the records must be saved.
    pub(super) fn add(&mut self, reference: &str, image: &ImageState, before: Option<&BTreeSet<String>>) -> bool {
        let tag = image_key(ImageReference::new(reference).without_digest());
        let mut changed = false;
        // The tag may have moved here from an older image.
        for (_, other) in self.0.iter_mut().filter(|(id, _)| **id != image.id) {
            changed |= other.tags.remove(&tag);
            image.references.iter().for_each(|name| changed |= other.references.remove(name));
        }
        if self.contains(&image.id) || before.is_none() && self.0.len() < MAX_IMAGES {
            let record = self.0.entry(image.id.clone()).or_default();
            for name in image.references.iter().filter(|name| before.is_none_or(|known| !known.contains(*name))) {
                changed |= record.references.insert(name.clone());
            }
            changed |= record.tags.insert(tag);
            record.unused_since = None;
        }
        changed
    }

    pub(super) fn forget(&mut self, id: &str) {
        self.0.remove(id);
    }

    /// Starts the grace period of an image again.
    pub(super) fn postpone(&mut self, id: &str) {
        self.0.get_mut(id).into_iter().for_each(|record| record.unused_since = None);
    }

    /// Marks the images that have one of the `needed` keys as used, and returns the keys of all other images. An
    /// image's keys are its ID, and its references and tags as normalized by `image_key`.
    pub(super) fn mark_used(&mut self, needed: &BTreeSet<String>) -> BTreeSet<String> {
        let mut others = BTreeSet::new();
        for (id, record) in &mut self.0 {
            if record.keys(id).any(|key| needed.contains(&key)) {
                record.unused_since = None;
            } else {
                others.extend(record.keys(id));
            }
        }
        others
    }

    /// Starts the grace period of each image whose keys are all in `unused`, unless it has already started. Cancels the
    /// grace period of every other image.
    pub(super) fn mark_unused(&mut self, unused: &BTreeSet<String>, now: Instant) {
        for (id, record) in &mut self.0 {
            let is_unused = record.keys(id).all(|key| unused.contains(&key));
            record.unused_since = is_unused.then(|| record.unused_since.unwrap_or(now));
        }
    }

    /// Marks the pushed images that the managers no longer have. `unknown` has the digests that are not the ID of any
    /// of their images.
    pub(super) fn mark_deleted(&mut self, unknown: &BTreeSet<String>) {
        let is_deleted = |name: &String| name.starts_with(PUSHED_IMAGE_PREFIX) && unknown.contains(&image_key(name));
        for record in self.0.values_mut() {
            record.is_deleted = !record.references.is_empty() && record.references.iter().all(is_deleted);
        }
    }

    /// Returns the ID of the image to remove next: the least recently used one whose grace period is over. An image has
    /// no grace period if it was replaced, which means that another image from the same repository is in use. Neither
    /// has a pushed image that the managers have deleted.
    pub(super) fn next_removal(&self, grace: Duration, is_under_pressure: bool, now: Instant) -> Option<String> {
        let grace = if is_under_pressure { grace.min(PRESSURE_GRACE_PERIOD) } else { grace };
        let in_use = self.0.values().filter(|record| record.unused_since.is_none());
        let in_use: BTreeSet<&str> = in_use.flat_map(Record::repositories).collect();
        let due = self.0.iter().filter_map(|(id, record)| {
            let since = record.unused_since?;
            let is_replaced = record.repositories().any(|repository| in_use.contains(repository));
            (is_replaced || record.is_deleted || now.saturating_duration_since(since) >= grace).then_some((since, id))
        });
        due.min().map(|(_, id)| id.clone())
    }

    /// Returns true if the image is still unused, and has no reference that a user added.
    pub(super) fn may_remove(&self, image: &ImageState) -> bool {
        self.0.get(&image.id).is_some_and(|r| r.unused_since.is_some() && image.references.is_subset(&r.references))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    fn image(id: &str, references: &[&str]) -> ImageState {
        ImageState { id: id.into(), references: set(references) }
    }

    fn mark(records: &mut Records, needed: &[&str], now: Instant) {
        let unused = records.mark_used(&set(needed));
        records.mark_unused(&unused, now);
    }

    #[tokio::test(start_paused = true)]
    async fn least_recently_used_image_goes_first() {
        let (mut records, start) = (Records::default(), Instant::now());
        records.add("app:1", &image("a", &["app:1"]), None);
        records.add("app:2", &image("b", &["app:2"]), None);
        mark(&mut records, &["app:1"], start);
        mark(&mut records, &[], start + PRESSURE_GRACE_PERIOD);
        assert_eq!(records.next_removal(HOUR, true, start), None);
        assert_eq!(records.next_removal(HOUR, false, start + HOUR / 2), None);
        assert_eq!(records.next_removal(HOUR, true, start + HOUR / 2).as_deref(), Some("b"));
        mark(&mut records, &["app:2"], start + HOUR);
        assert_eq!(records.next_removal(HOUR, false, start + HOUR * 2).as_deref(), Some("a"));
    }

    #[tokio::test(start_paused = true)]
    async fn moved_tag_keeps_only_the_newest_image() {
        let mut records = Records::default();
        records.add("app", &image("old", &["app:latest", "app@sha256:1"]), None);
        records.add("app", &image("new", &["app:latest", "app@sha256:2"]), None);
        mark(&mut records, &["app:latest"], Instant::now());
        assert!(records.may_remove(&image("old", &["app@sha256:1"])));
        assert!(!records.may_remove(&image("old", &["app@sha256:1", "mine:1"])), "a user's tag must keep the image");
        assert!(!records.may_remove(&image("new", &["app:latest", "app@sha256:2"])));
    }

    #[tokio::test(start_paused = true)]
    async fn unused_pushed_image_that_the_managers_deleted_goes_at_once() {
        let (mut records, now) = (Records::default(), Instant::now());
        let [kept, used, deleted] =
            ["kept:1", "used:2", "deleted:3"].map(|name| format!("{PUSHED_IMAGE_PREFIX}{name}"));
        for (id, name) in [("a", kept.as_str()), ("b", used.as_str()), ("c", "app@sha256:4"), ("d", deleted.as_str())] {
            records.add(name, &image(id, &[name]), None);
        }
        mark(&mut records, &["sha256:2"], now);
        records.mark_deleted(&set(&["sha256:2", "sha256:3", "sha256:4"]));
        assert_eq!(records.next_removal(HOUR, false, now).as_deref(), Some("d"));
        records.forget("d");
        assert_eq!(records.next_removal(HOUR, false, now), None);
    }

    #[tokio::test(start_paused = true)]
    async fn replaced_image_that_an_earlier_release_recorded_goes_at_once() {
        let (mut saved, now) = (Records::default(), Instant::now());
        for (id, name) in [("old", "app:1@sha256:1"), ("new", "app:2@sha256:2")] {
            saved.add(name, &image(id, &[name]), None);
        }
        let mut records = saved.normalized();
        mark(&mut records, &["sha256:2"], now);
        assert_eq!(records.next_removal(HOUR, false, now).as_deref(), Some("old"));
        assert!(records.may_remove(&image("old", &["app@sha256:1"])));
    }

    #[test]
    fn image_that_existed_under_another_name_is_not_recorded() {
        let mut records = Records::default();
        assert!(!records.add("app:1", &image("a", &["app:1"]), Some(&set(&[]))));
        assert!(records.is_empty());
    }
}
