//! Validation of the templates in a container spec, before any task expands them.

use docker_api::Failure;
use model::{ContainerSpec, TemplateValue};
use std::collections::BTreeMap;

/// The stand-in for values that are not known until a task is created.
const PLACEHOLDER: &str = "x";

/// Rejects templates that no task could expand.
pub(super) fn check(c: &ContainerSpec, labels: &BTreeMap<String, String>) -> Result<(), Failure> {
    let value = |value: &TemplateValue| match value {
        TemplateValue::RequiredServiceLabel(label) if !labels.contains_key(label) => {
            Err(format!("the service has no label {label:?}"))
        }
        _ => Ok(PLACEHOLDER.to_owned()),
    };
    c.expanded(value).map(drop).map_err(Failure::invalid)
}
