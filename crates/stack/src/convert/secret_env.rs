//! Converts the environment variables whose value is `secret://KEY`. The spec gets a reference to the secret and a
//! label, and the node sets the variable.

use super::Definitions;
use super::reader::Field;
use crate::secret_use::SECRET_SCHEME;
use crate::tree::Value;
use docker_api::{ContainerSpec, FileTarget, SecretReference};
use std::collections::{BTreeMap, BTreeSet};

/// The service label that lists `VARIABLE=SECRET_NAME` entries, sorted by variable and separated by commas.
pub const SECRET_ENV_LABEL: &str = labels::SECRET_ENV;

/// The start of the target of a reference that exists only for a variable. The rest is the secret's name.
pub(super) const TARGET_PREFIX: &str = ".swarmlite-env.";

/// Moves the `secret://` variables from the container's environment to the service's `labels`, and adds the references
/// that the container lacks. `environment` is the key that the variables came from.
pub(super) fn convert(
    environment: &Field<'_>,
    definitions: &Definitions,
    container: &mut ContainerSpec,
    labels: &mut BTreeMap<String, String>,
) {
    let secrets = take_variables(environment, definitions, &mut container.env);
    if secrets.is_empty() {
        return;
    }
    let mut missing: BTreeSet<&str> = secrets.values().copied().collect();
    for reference in &container.secrets {
        missing.remove(reference.secret_name.as_str());
    }
    for name in missing {
        let file = FileTarget { name: format!("{TARGET_PREFIX}{name}"), uid: "0".into(), gid: "0".into(), mode: 0o400 };
        let secret_name = name.to_owned();
        container.secrets.push(SecretReference { secret_name, file: Some(file), ..SecretReference::default() });
    }
    container.secrets.sort_by(|one, other| one.secret_name.cmp(&other.secret_name));
    let entries: Vec<String> = secrets.iter().map(|(variable, name)| format!("{variable}={name}")).collect();
    if labels.insert(SECRET_ENV_LABEL.to_owned(), entries.join(",")).is_some() {
        environment.error(format_args!(
            "`{SECRET_SCHEME}` conflicts with the label `{SECRET_ENV_LABEL}`: use only one of them in a service"
        ));
    }
}

/// Removes the `secret://` variables from `env`, and returns the name of each one's secret.
fn take_variables<'d>(
    environment: &Field<'_>,
    definitions: &'d Definitions,
    env: &mut Vec<String>,
) -> BTreeMap<String, &'d str> {
    let fields: BTreeMap<&str, Field<'_>> = match environment.node.value {
        Value::Map(_) => environment.entries().into_iter().collect::<BTreeMap<_, _>>(),
        _ => BTreeMap::new(),
    };
    let mut secrets = BTreeMap::new();
    for pair in std::mem::take(env) {
        let (variable, value) = pair.split_once('=').unwrap_or_default();
        let Some(key) = value.strip_prefix(SECRET_SCHEME) else {
            env.push(pair);
            continue;
        };
        let field = fields.get(variable).unwrap_or(environment);
        match definitions.secrets.get(key) {
            Some(_) if variable.is_empty() || variable.contains(|c: char| c == ',' || c.is_whitespace()) => {
                field.error("a variable that receives a secret needs a name without commas and spaces: rename it");
            }
            Some(name) => {
                if field.spend(|| name.len()) {
                    secrets.insert(variable.to_owned(), name.as_str());
                }
            }
            // Some applications use this scheme for the paths in their own secret stores.
            None if key.is_empty() || key.contains('/') => {
                field.note("is passed as plain text, because it names no entry of the top-level `secrets` section");
                env.push(pair);
            }
            None => field.error(format_args!(
                "undefined secret `{key}`: add it to the top-level `secrets` section, or start the value with \
                 `{{{{\"secret\"}}}}://` if it is plain text"
            )),
        }
    }
    secrets
}
