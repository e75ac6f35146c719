//! Describes what each task runs after a migration, and where that differs from what it runs now.

use crate::DockerSwarm;
use crate::changes::changed_fields;
use crate::translate::is_live;
use docker_api::{Service, Task};
use std::collections::BTreeMap;

/// Returns a line that names the image of a service, and the nodes on which its tasks start.
pub(crate) fn summary(swarm: &DockerSwarm, service: &Service) -> String {
    let (mut starting, mut finished) = (BTreeMap::<&str, usize>::new(), BTreeMap::new());
    for (task, state) in swarm.last_tasks(service) {
        if state == "shutdown" {
            *starting.entry(swarm.hostname(&task.node_id)).or_default() += 1;
        } else {
            finished.insert(task_name(swarm, service, task), state);
        }
    }
    let mut parts: Vec<String> = starting.iter().map(|(host, count)| format!("{count} on {host}")).collect();
    for (state, text) in [("complete", "completed"), ("failed", "failed")] {
        let count = finished.values().filter(|other| **other == state).count();
        parts.extend((count > 0).then(|| format!("{count} {text}, which only the restart policy can run again")));
    }
    let waiting = swarm.tasks_of(service).filter(|task| is_live(task) && task.node_id.is_empty()).count();
    parts.extend((waiting > 0).then(|| format!("{waiting} waiting for a node")));
    let tasks = if parts.is_empty() { "no tasks".into() } else { parts.join(", ") };
    format!("service {}: {} ({tasks})", service.spec.name, image(service))
}

/// Returns a line for each task of a service that will run something other than it does now.
pub(crate) fn changes(swarm: &DockerSwarm, service: &Service) -> Vec<String> {
    let (mut lines, reference) = (Vec::new(), image(service));
    for task in swarm.tasks_of(service).filter(|task| is_live(task) && task.status.state == "running") {
        let (name, host) = (task_name(swarm, service, task), swarm.hostname(&task.node_id));
        let mut fields = changed_fields(&task.spec, &service.spec.task_template);
        // Docker keeps a task whose node satisfies a new placement, and moves `Networks` between two places in a spec.
        fields.retain(|field| !["Placement", "Networks", "ForceUpdate", "Runtime"].contains(&field.as_str()));
        if !fields.is_empty() {
            lines.push(format!(
                "task {name} runs an earlier spec, and will start with the service's current {}: finish or roll back \
                 the service's update first",
                fields.join(", ")
            ));
        }
        // A digest identifies the content. A tag may have moved on the node since the container was created.
        let is_tag =
            !model::ImageReference::new(reference).is_pinned() && !model::image_key(reference).starts_with("sha256:");
        let Some(node) = swarm.inventories.get(&task.node_id).filter(|_| is_tag && !fields.contains(&"Image".into()))
        else {
            continue;
        };
        let Some(running) = node.task_images.get(&task.id) else { continue };
        let next = match node.image_tags.get(&model::image_key(reference)) {
            Some(tagged) if tagged == running => continue,
            Some(tagged) => format!("will start from image {}, which now has", short(tagged)),
            None => "will pull its image again, because no image has".into(),
        };
        let running = short(running);
        lines.push(format!(
            "task {name} runs image {running}, but {next} the tag {reference} on {host}: to keep the current image, \
             run `docker tag {running} {reference}` there"
        ));
    }
    lines
}

fn image(service: &Service) -> &str {
    service.spec.task_template.container_spec.as_ref().map_or("no image", |container| &container.image)
}

fn short(image_id: &str) -> String {
    image_id.trim_start_matches("sha256:").chars().take(12).collect()
}

fn task_name(swarm: &DockerSwarm, service: &Service, task: &Task) -> String {
    match task.slot {
        0 => format!("{}.{}", service.spec.name, swarm.hostname(&task.node_id)),
        slot => format!("{}.{slot}", service.spec.name),
    }
}
