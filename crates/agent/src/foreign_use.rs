//! Keeps track of the node's Compose projects, foreign ports and second writers, for its description and its proxy.

use crate::AgentContext;
use crate::handle::WorkerHandle;
use engine::data_search::Locations;
use engine::{Engine, ForeignSummary};
use model::{ForeignContainer, ForeignUse, SecondWriter, Task};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The delay before the engine is watched again.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The interval at which a node with Compose projects checks whether other tasks run. The engine is not asked.
const TASKS_INTERVAL: Duration = Duration::from_secs(1);

/// Publishes every change. The last result stays while the engine is unavailable. Never returns.
pub(crate) async fn watch(context: Arc<AgentContext>, worker: WorkerHandle) {
    let found = &context.networks.node.foreign_use;
    let (latest, scans) = watch::channel(Vec::new());
    let report = |new: ForeignUse, mut containers: Vec<ForeignSummary>| {
        containers.retain(|found| found.project().is_some());
        let ForeignUse { second_writers, services, .. } = found.borrow().clone().unwrap_or_default();
        seams::send_if_changed(found, Some(ForeignUse { second_writers, services, ..new }));
        seams::send_if_changed(&latest, containers);
    };
    let follow = async {
        loop {
            if let Err(error) = context.engine.watch_foreign_use(&report).await {
                tracing::debug!("failed to list the containers outside the swarm, retrying: {error}");
                // The session and the proxy must not wait for an engine that refuses the request.
                if !error.is_unavailable() && found.borrow().is_none() {
                    report(ForeignUse::default(), Vec::new());
                }
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    };
    let ((), ()) = futures::future::join(follow, compare_with_tasks(&context, &worker, scans)).await;
}

/// Compares the containers of Compose with the running tasks, whenever either change.
async fn compare_with_tasks(
    context: &AgentContext,
    worker: &WorkerHandle,
    mut scans: watch::Receiver<Vec<ForeignSummary>>,
) {
    let is_relevant = |task: &Task| task.data().is_compose || task.data().is_exclusive;
    loop {
        let (containers, ids) = (scans.borrow_and_update().clone(), worker.running_containers(is_relevant).0);
        let tasks = Vec::from_iter(ids.iter().filter_map(|id| worker.task(id)));
        let remembered = crate::past_projects::remember(context, &containers, &tasks).await;
        let has_projects = !remembered.is_empty() || !containers.is_empty();
        let second_writers = second_writers(&*context.engine, &containers, &tasks).await;
        let (found, services) = (&context.networks.node.foreign_use, services_of(&remembered));
        found.send_if_modified(|found| {
            found.as_mut().is_some_and(|found| {
                let new = ForeignUse { second_writers, services, ..found.clone() };
                std::mem::replace(found, new) != *found
            })
        });
        context.takeovers.containers_changed();
        let other_tasks = async {
            while worker.running_containers(is_relevant).0 == ids {
                tokio::time::sleep(TASKS_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            Ok(()) = scans.changed() => {}
            () = other_tasks, if has_projects => {}
            else => return,
        }
    }
}

/// Returns [`model::NodeDescription::compose_services`].
fn services_of(containers: &[ForeignContainer]) -> BTreeMap<String, BTreeSet<String>> {
    let mut all: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for member in containers.iter().filter(|found| !found.is_taken_over).flat_map(|found| &found.compose) {
        all.entry(member.project.clone()).or_default().insert(member.service.clone());
    }
    all
}

/// Returns the running containers that write to data that one of the tasks should have for itself.
async fn second_writers(engine: &dyn Engine, containers: &[ForeignSummary], tasks: &[Task]) -> BTreeSet<SecondWriter> {
    let running = Vec::from_iter(containers.iter().filter(|found| found.container.is_running).cloned());
    let exclusive = tasks.iter().filter(|task| task.data().is_exclusive);
    let data = Vec::from_iter(exclusive.flat_map(|task| written_data(task).map(move |source| (task, source))));
    let locations =
        Locations::of(engine, &data.iter().map(|(_, source)| source.clone()).collect::<BTreeSet<_>>(), &running).await;
    let mut all = BTreeSet::new();
    for (task, source) in &data {
        all.extend(running.iter().filter(|found| locations.writes_to(&found.container, source)).map(|found| {
            let project = found.project().filter(|_| !found.is_one_off).map(str::to_owned);
            SecondWriter { service: task.service_id.clone(), container: found.container.name.clone(), project }
        }));
    }
    all
}

/// Returns the names of the volumes and the host paths to which a task writes.
fn written_data(task: &Task) -> impl Iterator<Item = String> {
    let named = task.local_mounts().filter(|mount| !mount.read_only).map(|mount| mount.name.to_string());
    let anonymous = task.anonymous_volumes().values().map(ToString::to_string);
    named.chain(anonymous).chain(task.spec.data_binds().map(str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;
    use engine::embedded::{EmbeddedEngine, EmbeddedOptions};
    use model::{ComposeMember, ForeignContainer, ForeignMount, Mount, MountKind, TaskData, testing};

    #[tokio::test(start_paused = true)]
    async fn only_a_running_container_that_writes_to_exclusive_data_is_a_second_writer() {
        let env = seams::real::env();
        let engine = EmbeddedEngine::new(EmbeddedOptions::default(), env.clock.clone(), env.rand.clone());
        for (source, is_running, read_only, is_exclusive, expected) in [
            ("rows", true, false, true, 1),
            ("other", true, false, true, 0),
            ("rows", false, false, true, 0),
            ("rows", true, true, true, 0),
            ("rows", true, false, false, 0),
        ] {
            let (mut task, kind) = (testing::task(), MountKind::Volume);
            let mount = Mount { kind, source: "rows".into(), target: "/d".into(), ..Mount::default() };
            Arc::make_mut(&mut task.spec).container_mut().unwrap().mounts.push(mount);
            task.set_data(TaskData { is_exclusive, ..TaskData::default() });
            let container = ForeignContainer {
                is_running,
                compose: Some(ComposeMember { project: "shop".into(), ..ComposeMember::default() }),
                mounts: vec![ForeignMount { kind, source: source.into(), target: "/d".into(), read_only }],
                ..ForeignContainer::default()
            };
            let containers = [ForeignSummary { id: "1".into(), is_one_off: false, container }];
            let found = second_writers(&engine, &containers, &[task]).await;
            assert_eq!(found.len(), expected, "{source} {is_running} {read_only} {is_exclusive}");
        }
    }
}
