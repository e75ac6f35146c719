//! Interpolates variables in a parsed Compose file. If Docker expects a number or a boolean for a key, the resulting
//! string is converted to that type.

use crate::file_source::{PROJECT_NAME, VariableLookup};
use crate::interpolate::interpolate;
use crate::key_path::KeyPath;
use crate::loader::Loader;
use crate::scalar;
use crate::tree::{Node, Value};

/// The keys whose interpolated value is converted to a number.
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

/// The keys whose interpolated value is converted to a boolean.
const BOOLEANS: &[&str] = &[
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
pub(crate) fn interpolate_tree(node: &mut Node, key_path: &KeyPath<'_>, loader: &mut Loader<'_>) {
    match &mut node.value {
        Value::Text(text) if text.contains('$') && !loader.is_stopped() => {
            let (variables, budget, stack_name) = (&loader.variables, &mut loader.budget, loader.stack_name);
            let mut lookup = VariableLookup {
                variables,
                budget,
                stack_name,
                lacks_project_name: false,
                missing: Vec::new(),
                empty: Vec::new(),
            };
            let interpolated = interpolate(text, &mut lookup);
            let VariableLookup { lacks_project_name, missing, empty, .. } = lookup;
            loader.empty_variables.extend(empty);
            for name in missing {
                let advice = format!("set it, or use `${{{name}:-default}}`, or `$$` for a literal dollar sign");
                loader.note_missing(&name, &node.location, key_path, &advice);
            }
            // An unset `COMPOSE_PROJECT_NAME` expands to the stack name, but `${COMPOSE_PROJECT_NAME:-x}` still expands
            // to `x`. The expression may be part of a volume's name, so using the stack name instead of `x` could
            // switch a service away from the volume that holds its data.
            if let Some(name) = stack_name.filter(|_| lacks_project_name) {
                let text = format_args!(
                    "`{PROJECT_NAME}` is not set; using the stack name `{name}`, except where the file gives a default"
                );
                loader.note_variable(PROJECT_NAME, &node.location, key_path, text);
            }
            match interpolated {
                Ok(interpolated) if interpolated == *text => {}
                Ok(interpolated) => node.value = cast(interpolated, key_path),
                Err(text) => loader.fail(&node.location, key_path.to_string(), text),
            }
        }
        Value::List(items) => {
            for (at, item) in items.iter_mut().enumerate() {
                interpolate_tree(item, &KeyPath::Item(key_path, at), loader);
            }
        }
        Value::Map(entries) => {
            for entry in entries {
                interpolate_tree(&mut entry.node, &KeyPath::Key(key_path, &entry.key), loader);
            }
        }
        Value::Null | Value::Bool(_) | Value::Int(_) | Value::Float(_) | Value::Text(_) => {}
    }
}

/// Converts an interpolated string to a number or boolean where Docker requires one. Elsewhere it stays a string.
fn cast(text: String, key_path: &KeyPath<'_>) -> Value {
    if key_path.matches_any(NUMBERS) {
        // Parse the text like an unquoted YAML value, so that `0440` is octal.
        if let Ok(value @ (Value::Int(_) | Value::Float(_))) = scalar::resolve(&text, true, None) {
            return value;
        }
    } else if key_path.matches_any(BOOLEANS) {
        match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "y" => return Value::Bool(true),
            "false" | "no" | "off" | "n" => return Value::Bool(false),
            _ => {}
        }
    }
    Value::Text(text)
}
