//! Recognizes the containers of tasks, and decides when a task of a Compose service resumes an earlier task's container.
//!
//! A container keeps the labels of the task that created it. Its name follows the task that uses it, unless the Compose
//! file names it.

use crate::{ConfigTarget, ContainerSpec, FileTarget, Task, TaskId, TaskSpec, TaskStatus, TemplateValue, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The label with the name of the task that created the container.
pub const TASK_NAME_LABEL: &str = "com.docker.swarm.task.name";

/// Records that a task has resumed the container of an earlier task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Resumption {
    /// The task that created the container. The container mounts that task's secret and config files.
    pub creator: TaskId,
    /// The number of tasks that had the container before. Unlike `at`, it orders them even if the clock is set back.
    pub count: u32,
    /// When the task got the container. Earlier lines in its log belong to earlier tasks.
    pub at: Timestamp,
    /// The engine's time of the container's last start before that. Until it changes, this task has not started it.
    pub earlier_start: Timestamp,
}

/// Returns whether the labels of a container describe another one. `docker commit` copies the labels of a task's
/// container into the image, and every container of that image inherits them.
pub fn has_copied_labels(name: &str, labels: &BTreeMap<String, String>) -> bool {
    let slot = |name| str::rsplit_once(name, '.').map_or(name, |(slot, _)| slot);
    let is_chosen = labels.get(labels::CONTAINER_NAME).is_some_and(|chosen| chosen == name);
    labels.get(TASK_NAME_LABEL).is_some_and(|creator| slot(creator) != slot(name) && !is_chosen)
}

/// Returns the places of the secret and config files, in the order in which a container mounts them.
fn file_places(container: &ContainerSpec) -> (Vec<&FileTarget>, Vec<&ConfigTarget>) {
    (
        container.secrets.iter().map(|own| &own.target).collect(),
        container.configs.iter().map(|own| &own.target).collect(),
    )
}

/// Returns the spec without what can change in an existing container: the content of its files, and the settings that
/// only the swarm reads. The value of a secret variable is a part of the container.
fn fixed_part(spec: &TaskSpec) -> TaskSpec {
    let mut fixed = TaskSpec { placement: None, restart: None, ..spec.clone() };
    fixed.set_registry_auth(None);
    if let Some(container) = fixed.container_mut() {
        container.secrets.retain(|secret| !secret.variables.is_empty());
        container.configs.clear();
    }
    fixed
}

// === impl TaskStatus ===

impl TaskStatus {
    /// Returns the record of the container's resumption. Only the task's node has it.
    pub fn resumption(&self) -> Option<&Resumption> {
        self.container.as_ref()?.resumption.as_deref()
    }

    /// Returns the managers' status if it is further than this one of the node, with what only the node knows.
    pub fn or_later(&self, of_managers: &TaskStatus) -> TaskStatus {
        match (of_managers.state > self.state, self.resumption()) {
            (false, _) => self.clone(),
            (true, None) => of_managers.clone(),
            (true, Some(_)) => TaskStatus { container: self.container.clone(), ..of_managers.clone() },
        }
    }

    /// Orders the tasks that have used one container. The greatest one owns it.
    pub fn container_turn(&self) -> (u32, bool) {
        (self.resumption().map_or(0, |own| own.count), !self.state.is_terminal())
    }
}

// === impl Task ===

impl Task {
    /// Returns the name that the Compose file gives to the task's container. Only one replica can have it.
    pub fn chosen_container_name(&self) -> Option<&str> {
        let labels = &self.spec.container().filter(|_| self.slot <= 1 && self.one_off().is_none())?.labels;
        labels.get(labels::CONTAINER_NAME).map(String::as_str)
    }

    /// Returns true if the task continues its slot's container. Each run of a job or a command starts fresh.
    pub fn continues_container(&self) -> bool {
        self.data().is_compose && self.job_iteration.is_none() && self.one_off().is_none()
    }

    /// Returns true if the container of `earlier`, a task of the same slot and node, is the one that this task would create.
    pub fn fits_container_of(&self, earlier: &Task) -> bool {
        let (Some(own), Some(old)) = (self.spec.container(), earlier.spec.container()) else { return false };
        let names_task = |value: &TemplateValue| matches!(value, TemplateValue::TaskId | TemplateValue::TaskName);
        let service_labels = |task: &Task| {
            let labels = task.inherited.as_ref().map(|inherited| inherited.service_labels.clone());
            labels.filter(|_| own.has_templates()).unwrap_or_default()
        };
        let old_hostname = earlier.data().hostname.as_deref().or_else(|| earlier.short_container_id());
        let has_socket = own.mounts.iter().any(crate::Mount::is_docker_socket);

        self.continues_container()
            && fixed_part(&self.spec).is_equivalent_to(&fixed_part(&earlier.spec))
            && file_places(own) == file_places(old)
            && (&self.host_ports, &self.generic) == (&earlier.host_ports, &earlier.generic)
            && !own.references_template_value(names_task)
            && service_labels(self) == service_labels(earlier)
            && self.data().hostname.as_deref().is_none_or(|name| Some(name) == old_hostname)
            && self.data().directories == earlier.data().directories
            && earlier.anonymous_volumes().iter().all(|(path, name)| self.inherited_volumes.get(path) == Some(name))
            && (!has_socket || self.docker_socket() == earlier.docker_socket())
            && self.is_confined() == earlier.is_confined()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_is_recognized_under_the_names_of_its_slot_and_its_chosen_name() {
        let labels = [(TASK_NAME_LABEL, "shop_db.1.first"), (labels::CONTAINER_NAME, "shop-db")];
        let labels = labels.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
        for (name, is_copy) in [
            ("shop_db.1.first", false),
            ("shop_db.1.later", false),
            ("shop-db", false),
            ("shop_db.2.x", true),
            ("debug", true),
        ] {
            assert_eq!(has_copied_labels(name, &labels), is_copy, "{name}");
        }
    }
}
