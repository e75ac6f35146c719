//! Converts secrets and configs, and the services' references to them.

use super::networks::resolve_name;
use super::reader::{Field, Section, last_per_target};
use super::{Definitions, StackScope, secret_command};
use crate::file_source::Variables;
use crate::secret_use::COMMAND_KEY;
use docker_api::{ConfigReference, Data, Driver, FileTarget, SecretOrConfigSpec, SecretReference};
use std::collections::{BTreeMap, BTreeSet};

/// The default file mode.
const DEFAULT_MODE: u32 = 0o444;

/// Converts the top-level secrets or configs, and returns a map from each key in the Compose file to the object's name
/// in the swarm. Objects that are not external are added to `to_create`, unless their key is in `build_only`.
/// `commands` receives their `x-command`, by name.
pub(super) fn objects(
    scope: StackScope<'_>,
    kind: &str,
    field: Option<Field<'_>>,
    build_only: &BTreeSet<String>,
    variables: &Variables<'_>,
    to_create: &mut Vec<SecretOrConfigSpec>,
    commands: &mut BTreeMap<String, Vec<String>>,
) -> BTreeMap<String, String> {
    let (mut names, mut positions) = (BTreeMap::new(), BTreeMap::new());
    for (key, field) in field.map(|field| field.entries()).unwrap_or_default() {
        let mut object = field.section();
        let (name, is_external) = resolve_name(scope, &mut object, key);
        if is_external {
            object.ignore(&[(COMMAND_KEY, "the object is external, so the stack does not create it")]);
            object.end_external();
        } else if build_only.contains(key) {
            // The build reads the source. The other keys apply only to an object in the swarm.
            let keys = ["file", "content", "environment", "labels", "driver", "driver_opts", "template_driver"];
            let _ = keys.map(|key| object.take(key));
            object.end();
        } else {
            field.defines(kind, &name);
            let driver = object.take("driver").and_then(|driver| driver.text());
            let driver = driver.map(|name| Driver { name, options: object.labels("driver_opts") });
            object.ignore(&[("driver_opts", "no `driver` is set")]);
            let command = object.take(COMMAND_KEY).map(|command| secret_command::arguments(&command));
            let (has_driver, has_command) = (driver.is_some(), command.is_some());
            let spec = SecretOrConfigSpec {
                name: name.clone(),
                labels: scope.label(object.labels("labels")),
                data: Data(
                    field.load_data(|| data(kind, &field, &mut object, has_driver, has_command, (scope, variables))),
                ),
                driver,
                templating: object
                    .take("template_driver")
                    .and_then(|driver| driver.text())
                    .map(|name| Driver { name, options: BTreeMap::new() }),
            };
            // Two keys may have the same `name`. They are one object, and the last definition applies.
            let at = *positions.entry(name.clone()).or_insert(to_create.len());
            let has_same_command = commands.remove(&name) == command;
            commands.extend(command.map(|command| (name.clone(), command)));
            match to_create.get_mut(at) {
                None => to_create.push(spec),
                Some(earlier) if *earlier == spec && has_same_command => {}
                Some(earlier) => {
                    field.note(format_args!("replaces an earlier `{kind}s` entry with the same name `{name}`"));
                    *earlier = spec;
                }
            }
            // `data` normally reads these keys, but is skipped once the stack's secrets and configs exceed their size
            // limit. Consume the keys, so that `end` does not report them as unknown.
            let _ = ["file", "content", "environment"].map(|key| object.take(key));
            object.end();
        }
        names.insert(key.to_owned(), name);
    }
    names
}

/// Loads the data from exactly one of `file`, `content` and `environment`. With a command, there is no data yet.
fn data(
    kind: &str,
    field: &Field<'_>,
    object: &mut Section<'_>,
    has_driver: bool,
    has_command: bool,
    (scope, variables): (StackScope<'_>, &Variables<'_>),
) -> Vec<u8> {
    let data = match (object.take("file"), object.take("content"), object.take("environment")) {
        (None, None, None) if has_driver || has_command => None,
        _ if has_command => {
            field.error("`x-command` conflicts with `file`, `content` and `environment`: keep only one of them");
            None
        }
        (Some(file), None, None) => file.parse(|path| {
            let path = scope.directory.absolute(path);
            variables.file_source.read(&path).map_err(|error| format!("cannot read `{path}`: {error}"))
        }),
        (None, Some(content), None) => content.text().map(String::into_bytes),
        (None, None, Some(variable)) => variable.parse(|name| {
            let unset = || format!("the environment variable {name} is not set; set it to the content of the {kind}");
            variables.get(name).map(String::into_bytes).ok_or_else(unset)
        }),
        _ => {
            field.error(format_args!(
                "a {kind} requires exactly one of `file`, `content` and `environment`, or `external: true` if it already exists"
            ));
            None
        }
    };
    data.unwrap_or_default()
}

/// The name of a secret or config, and its target file in the container.
type FileReference = (String, FileTarget);

/// Converts a service's references, in short or long syntax.
fn file_references(kind: &str, known: &BTreeMap<String, String>, field: Option<Field<'_>>) -> Vec<FileReference> {
    let one = |field: &Field<'_>| {
        let (source, file) = match field.scalar() {
            Some(key) => (key.clone(), FileTarget { name: key, uid: "0".into(), gid: "0".into(), mode: DEFAULT_MODE }),
            None => {
                let mut object = field.section();
                let source = object.text("source");
                let file = FileTarget {
                    name: object.text_or("target", &source),
                    uid: object.text_or("uid", "0"),
                    gid: object.text_or("gid", "0"),
                    mode: object.take("mode").and_then(|mode| mode.mode()).unwrap_or(DEFAULT_MODE),
                };
                object.end();
                (source, file)
            }
        };
        let name = known.get(&source);
        if name.is_none() {
            field.error(format_args!("undefined {kind} `{source}`: add it to the top-level `{kind}s` section"));
        }
        Some((name.filter(|name| field.spend(|| name.len()))?.clone(), file))
    };
    let items = field.map(|field| field.items()).unwrap_or_default();
    let references = items.into_iter().filter_map(|field| one(&field).map(|references| (field, references))).collect();
    let mut references: Vec<FileReference> = last_per_target(references, |(_, file): &FileReference| &file.name);
    // Sort the references. Otherwise, reordering them in the Compose file would change the spec and replace the tasks.
    references.sort_by(|(one, _), (other, _)| one.cmp(other));
    references
}

pub(super) fn secrets(definitions: &Definitions, field: Option<Field<'_>>) -> Vec<SecretReference> {
    let reference =
        |(secret_name, file)| SecretReference { secret_name, file: Some(file), ..SecretReference::default() };
    file_references("secret", &definitions.secrets, field).into_iter().map(reference).collect()
}

pub(super) fn configs(definitions: &Definitions, field: Option<Field<'_>>) -> Vec<ConfigReference> {
    let reference =
        |(config_name, file)| ConfigReference { config_name, file: Some(file), ..ConfigReference::default() };
    file_references("config", &definitions.configs, field).into_iter().map(reference).collect()
}
