//! The names of a Compose project's services and containers, and their counterparts in the swarm.

use crate::{ComposeMember, STACK_LABEL, Task};

/// Returns the swarm's name for the service that has this key in a Compose file. Dots become hyphens, because they
/// separate the parts of a task's name.
pub fn compose_service_name(project: &str, key: &str) -> String {
    format!("{project}_{}", key.replace('.', "-"))
}

impl Task {
    /// Returns the project, the service's key and the number that the task's container would have under Docker Compose.
    pub fn compose_member(&self) -> Option<(&str, &str, u64)> {
        let labels = &self.spec.container().filter(|_| self.data().is_compose && self.one_off().is_none())?.labels;
        let (project, name) = (labels.get(STACK_LABEL)?, self.service_name.as_str());
        // A deployment sets the label if the key has dots.
        let key = match labels.get(ComposeMember::SERVICE_LABEL) {
            Some(key) if compose_service_name(project, key) == name => key.as_str(),
            _ => name.strip_prefix(project.as_str())?.strip_prefix('_')?,
        };
        Some((project, key, self.slot.max(1)))
    }

    /// Returns the name that the task's container would have under Docker Compose, such as `shop-web-1`.
    pub fn compose_container_name(&self) -> Option<String> {
        self.compose_member().map(|(project, key, number)| format!("{project}-{key}-{number}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{TaskData, testing};
    use std::sync::Arc;

    #[test]
    fn container_name_has_the_key_of_the_file() {
        for (is_compose, service, label, expected) in [
            (true, "shop_web", None, Some("shop-web-2")),
            (true, "shop_api-internal", Some("api.internal"), Some("shop-api.internal-2")),
            (true, "shop_web", Some("db"), Some("shop-web-2")),
            (true, "shopping_web", None, None),
            (false, "shop_web", None, None),
        ] {
            let mut task = Task { service_name: service.parse().unwrap(), slot: 2, ..testing::task() };
            task.set_data(TaskData { is_compose, ..TaskData::default() });
            let labels = &mut Arc::make_mut(&mut task.spec).container_mut().unwrap().labels;
            labels.insert(STACK_LABEL.into(), "shop".into());
            labels.extend(label.map(|key| (ComposeMember::SERVICE_LABEL.to_owned(), key.to_owned())));
            assert_eq!(task.compose_container_name().as_deref(), expected);
        }
    }
}
