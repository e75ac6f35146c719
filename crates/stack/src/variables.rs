//! Variables in the values of a tree, and what the others become that Docker wants as numbers or as `true`.

use crate::interpolate::interpolate;
use crate::reading::Reading;
use crate::scalar;
use crate::surroundings::{Asked, PROJECT_NAME};
use crate::tree::{Node, Value};
use crate::way::Way;

/// Where a variable makes a number.
const NUMBERS: &[&str] = &[
    "services.*.configs.*.mode",
    "services.*.secrets.*.mode",
    "services.*.healthcheck.retries",
    "services.*.deploy.replicas",
    "services.*.deploy.update_config.parallelism",
    "services.*.deploy.update_config.max_failure_ratio",
    "services.*.deploy.rollback_config.parallelism",
    "services.*.deploy.rollback_config.max_failure_ratio",
    "services.*.deploy.restart_policy.max_attempts",
    "services.*.deploy.placement.max_replicas_per_node",
    "services.*.ports.*.target",
    "services.*.ports.*.published",
    "services.*.ulimits.*",
    "services.*.ulimits.*.hard",
    "services.*.ulimits.*.soft",
];

/// Where a variable makes `true` or `false`.
const SWITCHES: &[&str] = &[
    "services.*.healthcheck.disable",
    "services.*.init",
    "services.*.privileged",
    "services.*.read_only",
    "services.*.stdin_open",
    "services.*.tty",
    "services.*.volumes.*.read_only",
    "services.*.volumes.*.volume.nocopy",
    "networks.*.external",
    "networks.*.internal",
    "networks.*.attachable",
    "volumes.*.external",
    "secrets.*.external",
    "configs.*.external",
];

/// Replaces the variables in all values of a tree.
pub(crate) fn fill(node: &mut Node, way: &Way<'_>, reading: &mut Reading<'_>) {
    match &mut node.value {
        Value::Text(text) if text.contains('$') && !reading.is_stopped() => {
            let (variables, budget, stack_name) = (&reading.variables, &mut reading.budget, reading.stack_name);
            let mut asked = Asked { variables, budget, stack_name, lacks_project_name: false, missing: Vec::new() };
            let filled = interpolate(text, &mut asked);
            let Asked { lacks_project_name, missing, .. } = asked;
            for name in missing {
                let advice = format!("set it, or write `${{{name}:-default}}`, or `$$` for a dollar sign");
                reading.tell_missing(&name, &node.place, way, &advice);
            }
            // A default in the file still wins: it may be part of the name of a volume that already holds data.
            if let Some(name) = stack_name.filter(|_| lacks_project_name) {
                let text =
                    format_args!("`{PROJECT_NAME}` is not set; using `{name}` wherever the file gives no default");
                reading.note_variable(PROJECT_NAME, &node.place, way, text);
            }
            match filled {
                Ok(filled) if filled == *text => {}
                Ok(filled) => node.value = cast(filled, way),
                Err(text) => reading.fail(&node.place, way.to_string(), text),
            }
        }
        Value::List(items) => {
            for (at, item) in items.iter_mut().enumerate() {
                fill(item, &Way::Item(way, at), reading);
            }
        }
        Value::Map(entries) => {
            for entry in entries {
                fill(&mut entry.node, &Way::Key(way, &entry.key), reading);
            }
        }
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) | Value::Text(_) => {}
    }
}

/// A text with variables is text wherever it stands, but where Docker can use nothing but a number or a switch.
fn cast(text: String, way: &Way<'_>) -> Value {
    if way.is_any(NUMBERS) {
        // As if it stood there itself: `0440` is octal.
        if let Ok(value @ (Value::Int(_) | Value::Float(_))) = scalar::resolve(&text, true, None) {
            return value;
        }
    } else if way.is_any(SWITCHES) {
        match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "y" => return Value::Bool(true),
            "false" | "no" | "off" | "n" => return Value::Bool(false),
            _ => {}
        }
    }
    Value::Text(text)
}
