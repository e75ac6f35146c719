//! Reads the images in the record of a stack's versions. `deploy/src/record.rs` writes that record.

use serde::Deserialize;

/// The image references in a stack's record. A part that cannot be read has none, because no rollback can use it.
#[derive(Debug, Clone, Copy)]
pub struct RecordedImages<'a>(&'a [u8]);

#[derive(Deserialize)]
struct LastTwo {
    now: Version<Service>,
    before: Option<Version<Service>>,
}

#[derive(Deserialize)]
struct History {
    older: Vec<Version<OlderService>>,
}

#[derive(Deserialize)]
struct Version<S> {
    services: Vec<S>,
}

#[derive(Deserialize)]
struct OlderService {
    /// `None` if the next newer version has the same spec.
    spec: Option<Service>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Service {
    task_template: Option<TaskTemplate>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TaskTemplate {
    container_spec: Option<Container>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Container {
    image: Option<String>,
}

impl Service {
    fn image(self) -> Option<String> {
        self.task_template?.container_spec?.image
    }
}

impl<'a> RecordedImages<'a> {
    /// Creates a reader for the data of a record.
    pub fn new(record: &'a [u8]) -> RecordedImages<'a> {
        RecordedImages(record)
    }

    /// Returns the images of the newest two versions.
    pub fn last_two(self) -> Vec<String> {
        let Ok(LastTwo { now, before }) = serde_json::from_slice(self.0) else { return Vec::new() };
        [now].into_iter().chain(before).flat_map(|version| version.services).filter_map(Service::image).collect()
    }

    /// Returns the images of all versions.
    pub fn all(self) -> Vec<String> {
        let older = serde_json::from_slice(self.0).map(|History { older }| older).unwrap_or_default();
        let mut images = self.last_two();
        images.extend(older.into_iter().flat_map(|version| version.services).filter_map(|older| older.spec?.image()));
        images
    }
}
