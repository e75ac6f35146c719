//! Determines which images the nodes and the managers must keep.

use crate::stack_record::STACK_RECORD_PREFIX;
use model::{ArchiveLink, Digest, NodeId, PayloadId, RecordedImages, Task, TaskSpec, image_key};
use std::collections::BTreeSet;
use std::sync::Arc;
use store::Snapshot;

/// Returns the keys ([`image_key`]) of the images that the node must keep: those of its current and past tasks, those
/// of all services, and those that a rollback by one version would use. It can download those of older versions again.
pub fn needed_images(snapshot: &Snapshot, node: &NodeId) -> BTreeSet<String> {
    needed(snapshot, snapshot.tasks_on_node(node), RecordedImages::last_two)
}

/// Returns the keys of the images that are named by `tasks`, by any version of a service, by any recorded version of a
/// stack, or by a config.
pub fn needed_with_tasks<'a>(snapshot: &'a Snapshot, tasks: impl Iterator<Item = &'a Arc<Task>>) -> BTreeSet<String> {
    let mut keys = needed(snapshot, tasks, RecordedImages::all);
    let archives = snapshot.configs().filter_map(|config| linked_image(snapshot, &config.payload_id()));
    keys.extend(archives.map(|image| image.to_string()));
    keys
}

/// Returns the pushed images that a node downloads for a task: its container's, and those with its large directories.
pub fn pushed_images<'a>(snapshot: &'a Snapshot, spec: &'a TaskSpec) -> impl Iterator<Item = Digest> + 'a {
    let directories = spec.dependency_files().filter(|file| file.target.is_directory);
    let archives = directories.filter_map(|file| linked_image(snapshot, &file.payload()?));
    spec.container().and_then(|container| Some(container.pushed_image()?.0)).into_iter().chain(archives)
}

fn linked_image(snapshot: &Snapshot, payload: &PayloadId) -> Option<Digest> {
    Some(ArchiveLink::decode(snapshot.payload(payload)?.data.expose())?.image)
}

/// Like [`needed_with_tasks`], but `recorded` selects the images of each stack's record.
fn needed<'a>(
    snapshot: &'a Snapshot,
    tasks: impl Iterator<Item = &'a Arc<Task>>,
    recorded: fn(RecordedImages<'a>) -> Vec<String>,
) -> BTreeSet<String> {
    let of_services = snapshot.services().flat_map(|service| service.specs()).map(|spec| &spec.task);
    let specs = of_services.chain(tasks.map(|task| &task.spec));
    let mut keys: BTreeSet<String> = specs.filter_map(|spec| spec.container()).map(|c| image_key(&c.image)).collect();
    for config in snapshot.configs().filter(|config| config.spec.name.as_str().starts_with(STACK_RECORD_PREFIX)) {
        if let Some(payload) = snapshot.payload(&config.payload_id()) {
            keys.extend(recorded(RecordedImages::new(payload.data.expose())).iter().map(|image| image_key(image)));
        }
    }
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::{Service, TaskSpec, TaskState, Timestamp, testing};
    use store::{Change, Store, Transaction};

    fn spec(image: &str) -> Arc<TaskSpec> {
        let mut spec = TaskSpec::default();
        spec.container_mut().unwrap().image = image.into();
        Arc::new(spec)
    }

    #[test]
    fn specs_history_and_rollbacks_need_their_images() {
        let mut service: Service = testing::service("web");
        service.spec.task = spec("web:3");
        service.previous_spec = Some(service.spec.clone());
        service.spec.task = spec("web:4@sha256:44");
        let ended = Task { spec: spec("web:2"), desired: TaskState::Shutdown, ..testing::task() };
        let node = ended.node_id.clone().unwrap();
        let elsewhere =
            Task { id: testing::id(2), spec: spec("web:1"), node_id: Some(testing::id(9)), ..ended.clone() };
        let config = testing::config("swarmlite.stack.shop");
        let [older, now, before] = ["db:1", "db:2", "docker.io/library/db"]
            .map(|image| format!(r#"{{"TaskTemplate":{{"ContainerSpec":{{"Image":"{image}"}}}}}}"#));
        let record = format!(
            r#"{{"now":{{"services":[{now}]}},"before":{{"services":[{before}]}},
                "older":[{{"services":[{{"spec":{older}}}]}}]}}"#
        );
        let payload = testing::payload(config.payload_id(), record.into_bytes());
        let objects = [service.into(), ended.into(), elsewhere.into(), config.into(), payload.into()];
        let store = Store::new();
        store
            .apply(1, &Transaction { changes: objects.map(Change::Put).into(), ..Transaction::new(Timestamp(1)) })
            .unwrap();
        let needed = Vec::from_iter(needed_images(&store.snapshot(), &node));
        assert_eq!(needed, ["db:2", "db:latest", "sha256:44", "web:2", "web:3"]);
        assert!(
            needed_with_tasks(&store.snapshot(), std::iter::empty()).contains("db:1"),
            "managers keep all versions"
        );
    }
}
