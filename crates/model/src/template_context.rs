//! The task, service and node values that templates can reference.

use crate::{ContainerSpec, ExpandError, Node, Platform, Task, TemplateValue};
use std::borrow::Cow;

/// The maximum length of a host name on Linux.
const HOSTNAME_BYTES_MAX: usize = 64;

/// The node attributes that templates can reference.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TemplateContext {
    /// The node ID.
    pub id: String,
    /// The node's host name.
    pub hostname: String,
    /// Architecture and operating system.
    pub platform: Platform,
}

// === impl TemplateContext ===

impl TemplateContext {
    /// Resolves a template value for a task. Returns an empty string for secrets, configs and environment variables.
    ///
    /// # Errors
    /// Fails if the service lacks a label that the template requires.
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
            // A task without a slot is identified by its node (SwarmKit template/context.go).
            TemplateValue::TaskSlot if task.slot == 0 => self.id.clone(),
            TemplateValue::TaskSlot => task.slot.to_string(),
            TemplateValue::Env(_) | TemplateValue::Secret(_) | TemplateValue::Config(_) => String::new(),
        })
    }

    /// Returns the task's container spec with its templates expanded.
    ///
    /// # Errors
    /// Fails on the first field that cannot be expanded.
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
    /// Returns the start of the container's ID, which is also its default host name.
    pub fn short_container_id(&self) -> Option<&str> {
        self.status.container.as_ref()?.id.get(..12)
    }

    /// Returns the container's host name on `node`. Returns `None` if it is the default or invalid.
    pub fn hostname_on(&self, node: &Node) -> Option<String> {
        if let Some(hostname) = &self.data().hostname {
            return Some(hostname.clone());
        }
        // Fast path: most tasks have no host name, and a network can have 100,000 tasks.
        let container = self.spec.container().filter(|container| !container.hostname.is_empty())?;
        let context = TemplateContext::from(node);
        let hostname = container.expanded_hostname(|value| context.value(self, value)).ok()?;
        (1..=HOSTNAME_BYTES_MAX).contains(&hostname.len()).then_some(hostname)
    }
}
