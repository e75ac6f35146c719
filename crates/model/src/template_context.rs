//! What templates say of a task, its service and its node.

use crate::{ContainerSpec, ExpandError, Node, Platform, Task, TemplateValue};
use std::borrow::Cow;

/// Bytes of the longest host name that Linux takes.
const HOSTNAME_BYTES_MAX: usize = 64;

/// What templates say of the node.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TemplateContext {
    /// Its id.
    pub id: String,
    /// Its host name.
    pub hostname: String,
    /// Architecture and operating system.
    pub platform: Platform,
}

// === impl TemplateContext ===

impl TemplateContext {
    /// A value that is neither a file's nor of the environment; nothing for those.
    ///
    /// # Errors
    /// When the service has no label that the template cannot do without.
    pub fn value(&self, task: &Task, value: &TemplateValue) -> Result<String, String> {
        let label = |key: &String| task.inherited.as_ref().and_then(|i| i.service_labels.get(key)).cloned();
        Ok(match value {
            TemplateValue::ServiceId => task.service_id.to_string(),
            TemplateValue::ServiceName => task.service_name.to_string(),
            TemplateValue::ServiceLabel(key) => label(key).unwrap_or_default(),
            TemplateValue::RequiredServiceLabel(key) => {
                label(key).ok_or_else(|| format!("map has no entry for key {key:?}: the service has no such label"))?
            }
            TemplateValue::NodeId => self.id.clone(),
            TemplateValue::NodeHostname => self.hostname.clone(),
            TemplateValue::NodeOs => self.platform.os.clone(),
            TemplateValue::NodeArchitecture => self.platform.architecture.clone(),
            TemplateValue::TaskId => task.id.to_string(),
            TemplateValue::TaskName => task.name(),
            // Where there are no slots, the node says which of the service's tasks it is (SwarmKit template/context.go).
            TemplateValue::TaskSlot if task.slot == 0 => self.id.clone(),
            TemplateValue::TaskSlot => task.slot.to_string(),
            TemplateValue::Env(_) | TemplateValue::Secret(_) | TemplateValue::Config(_) => String::new(),
        })
    }

    /// The container of the task, its templates filled in.
    ///
    /// # Errors
    /// The first field that cannot be filled in.
    pub fn expand<'a>(&self, task: &Task, container: &'a ContainerSpec) -> Result<Cow<'a, ContainerSpec>, ExpandError> {
        container.expanded(|value| self.value(task, value))
    }
}

impl From<&Node> for TemplateContext {
    fn from(node: &Node) -> TemplateContext {
        let reported = node.description.as_ref().map(|d| (d.hostname.clone(), d.platform.clone()));
        let (hostname, platform) = reported.unwrap_or_default();
        TemplateContext { id: node.id.to_string(), hostname, platform }
    }
}

// === impl Task ===

impl Task {
    /// The host name that its container is given on a node; `None` where the engine chooses one, or there can be none.
    pub fn hostname_on(&self, node: &Node) -> Option<String> {
        // Most have none, and a network may have a hundred thousand of them.
        let container = self.spec.container().filter(|container| !container.hostname.is_empty())?;
        let context = TemplateContext::from(node);
        let hostname = container.expanded_hostname(|value| context.value(self, value)).ok()?;
        (1..=HOSTNAME_BYTES_MAX).contains(&hostname.len()).then_some(hostname)
    }
}
