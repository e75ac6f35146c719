//! Converts `build.secrets` to flags of `docker build`. A flag names a file or a variable, and never has the value.

use super::reader::{Field, last_per_target};
use crate::file_source::Variables;
use crate::paths::ProjectDirectory;
use crate::secret_use::COMMAND_KEY;
use crate::tree::{Node, Value};
use docker_api::Data;
use std::collections::BTreeMap;

/// The keys of a reference that apply only to a container's secrets.
const IGNORED_KEYS: &[(&str, &str)] = &[("gid", SET_IN_MOUNT), ("mode", SET_IN_MOUNT), ("uid", SET_IN_MOUNT)];
const SET_IN_MOUNT: &str = "set it in the Dockerfile's `RUN --mount=type=secret`";

/// The top-level secrets, by their keys.
pub(super) type SecretDefinitions<'a> = BTreeMap<&'a str, &'a Node>;

/// Where `docker build` gets a secret from.
enum SecretSource {
    File(String),
    Value(String),
}

/// Returns the top-level secrets of a loaded file.
pub(super) fn definitions(tree: &Node) -> SecretDefinitions<'_> {
    match tree.get("secrets").map(|node| &node.value) {
        Some(Value::Map(entries)) => {
            entries.iter().map(|entry| (entry.key.as_str(), &entry.node)).collect::<BTreeMap<_, _>>()
        }
        _ => BTreeMap::new(),
    }
}

/// Returns the `--secret` flags, and the environment variables that they refer to.
pub(super) fn convert(
    field: &Field<'_>,
    definitions: &SecretDefinitions<'_>,
    variables: &Variables<'_>,
    directory: &ProjectDirectory,
) -> (Vec<String>, BTreeMap<String, Data>) {
    let mut secrets = Vec::new();
    for item in field.items() {
        let (key, id) = reference(&item);
        match source(&key, definitions, variables) {
            Ok(source) => {
                let (SecretSource::File(text) | SecretSource::Value(text)) = &source;
                if item.spend(|| text.len()) {
                    secrets.push((item, (id, source)));
                }
            }
            Err(reason) => item.error(reason),
        }
    }
    let (mut flags, mut environment) = (Vec::new(), BTreeMap::new());
    for (id, source) in last_per_target(secrets, |(id, _): &(String, SecretSource)| id) {
        let location = match source {
            SecretSource::File(path) => csv_field("src", &directory.absolute(&path)),
            SecretSource::Value(value) => {
                // The user's variable may exist only in `.env`, so `docker` gets the value in a variable of its own.
                let name = format!("SWARMLITE_BUILD_SECRET_{}", environment.len());
                let location = csv_field("env", &name);
                environment.insert(name, Data(value.into_bytes()));
                location
            }
        };
        flags.push(format!("--secret={},{location}", csv_field("id", &id)));
    }
    (flags, environment)
}

/// Reads a reference in short or long syntax. Returns the secret's key and its ID in the Dockerfile.
fn reference(item: &Field<'_>) -> (String, String) {
    if let Some(key) = item.scalar() {
        return (key.clone(), key);
    }
    let mut section = item.section();
    let key = section.text("source");
    let id = section.text_or("target", &key);
    section.ignore(IGNORED_KEYS);
    section.end();
    (key, id)
}

fn source(key: &str, definitions: &SecretDefinitions<'_>, variables: &Variables<'_>) -> Result<SecretSource, String> {
    if key.is_empty() {
        return Err("a build secret requires a `source`: name an entry of the top-level `secrets` section".to_owned());
    }
    let undefined = || format!("undefined secret `{key}`: add it to the top-level `secrets` section");
    let definition = definitions.get(key).ok_or_else(undefined)?;
    if definition.get(COMMAND_KEY).is_some_and(|command| command.value != Value::Null) {
        return Err(format!(
            "a build cannot use `{COMMAND_KEY}`: give the secret `{key}` one of `file`, `content` and `environment` instead"
        ));
    }
    match ["file", "content", "environment"].map(|name| definition.get(name).and_then(|node| node.value.text())) {
        [Some(path), None, None] => Ok(SecretSource::File(path)),
        [None, Some(content), None] => Ok(SecretSource::Value(content)),
        [None, None, Some(name)] => variables.get(&name).map(SecretSource::Value).ok_or_else(|| {
            format!("the environment variable {name} is not set; set it to the content of the secret `{key}`")
        }),
        _ => Err(format!(
            "a build cannot read secrets from the swarm: give the secret `{key}` exactly one of `file`, `content` and \
             `environment`"
        )),
    }
}

/// Returns one field of `--secret`, which Docker parses as a line of CSV.
fn csv_field(key: &str, value: &str) -> String {
    if value.contains([',', '"', '\n', '\r']) {
        format!("\"{key}={}\"", value.replace('"', "\"\""))
    } else {
        format!("{key}={value}")
    }
}
