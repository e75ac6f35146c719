//! Resolves a Compose service's environment variables. Values under `environment` override those from `env_file`. A
//! variable that still has no value is looked up in the user's environment.

use crate::budget::weight_of_text;
use crate::dialect::Dialect;
use crate::env_file::{self, Assignment};
use crate::include_scope;
use crate::key_path::shortened;
use crate::loader::{Loader, cannot_read};
use crate::tree::{Entry, Location, Node, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// An entry of `env_file`.
struct EnvFileEntry<'a> {
    path: String,
    required: bool,
    raw: bool,
    item: &'a Node,
}

/// The variables that an environment file can refer to, in addition to those from the user's environment and `.env`.
struct EnvFileScope {
    /// The service's `environment`, which overrides any file.
    own: BTreeMap<String, String>,
    /// The assignments of the files read so far.
    earlier: BTreeMap<String, String>,
}

/// Merges `env_file` into `environment`, and removes `env_file`.
pub(crate) fn resolve(service: &mut Node, key: &str, dialect: Dialect, loader: &mut Loader<'_>) {
    let files = service.take("env_file");
    let Value::Map(entries) = &mut service.value else { return };
    let at = entries.iter().position(|entry| entry.key == "environment");
    let own = match at.map(|at| &entries[at].node.value) {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::Map(own)) => own.clone(),
        // `environment` has an invalid type, which the conversion reports later.
        Some(_) => return,
    };
    if at.is_none() && files.is_none() {
        return;
    }
    let mut variables = MergedVariables::default();
    if let Some(files) = files {
        let texts = own.iter().filter_map(|entry| Some((entry.key.clone(), entry.node.value.text()?)));
        let mut known = EnvFileScope { own: texts.collect(), earlier: BTreeMap::new() };
        for file in env_file_entries(&files, &format!("{key}.env_file"), loader) {
            include_scope::with_defaults_of(file.item, loader, |loader| {
                read(&file, &format!("{key}.env_file"), loader, &mut known, &mut variables);
            });
        }
    }
    own.into_iter().for_each(|entry| variables.add(entry));
    for entry in &mut variables.entries {
        let value = match &entry.node.value {
            _ if loader.is_stopped() => break,
            Value::Null => loader.variables.get(&entry.key),
            // Like `docker`, replace an empty string with the variable's value in the user's environment. Using `.env`
            // too would restore a variable that the Compose file deliberately cleared.
            Value::Text(text) if text.is_empty() && dialect == Dialect::Swarm => {
                loader.variables.file_source.variable(&entry.key)
            }
            _ => None,
        };
        if entry.node.value == Value::Null && value.as_ref().is_none_or(String::is_empty) {
            loader.empty_variables.insert(entry.key.clone());
        }
        if let Some(value) = value.filter(|value| loader.spend(value.len(), &entry.node.location, key)) {
            entry.node.value = Value::Text(value);
        }
    }
    let value = Value::Map(variables.entries);
    match at {
        Some(at) => entries[at].node.value = value,
        None => {
            let node = Node { value, location: service.location.clone() };
            entries.push(Entry { key: "environment".to_string(), node });
        }
    }
}

/// Resolves the bare variable names under `environment` in an included file's services, secrets and configs. Such names
/// are normally resolved after all files are merged. That is too late for an included file, because its `.env` defaults
/// no longer apply by then.
pub(crate) fn inline_variables(tree: &mut Node, loader: &mut Loader<'_>) {
    for kind in ["secrets", "configs"] {
        let Some(Value::Map(objects)) = tree.get_mut(kind).map(|node| &mut node.value) else { continue };
        for object in objects {
            let Value::Map(fields) = &mut object.node.value else { continue };
            for field in fields.iter_mut().filter(|field| field.key == "environment") {
                let name = field.node.value.text().filter(|name| loader.variables.file_source.variable(name).is_none());
                if let Some(value) = name.and_then(|name| copy_variable(&name, &field.node.location, loader)) {
                    field.key = "content".to_owned();
                    field.node.value = Value::Text(value);
                }
            }
        }
    }
    let Some(Value::Map(services)) = tree.get_mut("services").map(|node| &mut node.value) else { return };
    for service in services {
        let Some(Value::Map(own)) = service.node.get_mut("environment").map(|node| &mut node.value) else { continue };
        for entry in own.iter_mut().filter(|entry| entry.node.value == Value::Null) {
            entry.node.value = copy_variable(&entry.key, &entry.node.location, loader).map_or(Value::Null, Value::Text);
        }
    }
}

/// Returns the value of a variable, and counts the copy toward the stack's size limit.
fn copy_variable(name: &str, location: &Location, loader: &mut Loader<'_>) -> Option<String> {
    let value = if loader.is_stopped() { None } else { loader.variables.get(name) };
    value.filter(|value| loader.spend(value.len(), location, ""))
}

/// Variables in order of first appearance, each with its last value.
#[derive(Default)]
struct MergedVariables {
    entries: Vec<Entry>,
    positions: BTreeMap<String, usize>,
}

// === impl MergedVariables ===

impl MergedVariables {
    fn add(&mut self, entry: Entry) {
        match self.positions.get(&entry.key) {
            Some(&at) => self.entries[at] = entry,
            None => {
                self.positions.insert(entry.key.clone(), self.entries.len());
                self.entries.push(entry);
            }
        }
    }
}

/// Parses `env_file: a`, `- a` or `- path: a`.
fn env_file_entries<'a>(files: &'a Node, key: &str, loader: &mut Loader<'_>) -> Vec<EnvFileEntry<'a>> {
    let mut result = Vec::new();
    for item in files.items() {
        loader.note_unknown_keys(item, key, &["path", "required", "format"]);
        let (path, required, format) = match &item.value {
            Value::Map(_) => (item.get("path"), item.get("required"), item.get("format")),
            _ => (Some(item), None, None),
        };
        let required = match required.map(|node| &node.value) {
            None | Some(Value::Null) => Some(true),
            Some(Value::Bool(required)) => Some(*required),
            Some(other) => other.text().and_then(|text| text.parse().ok()),
        };
        let raw = match format.map(|node| &node.value) {
            None | Some(Value::Null) => Some(false),
            Some(Value::Text(format)) if format == "raw" => Some(true),
            Some(_) => None,
        };
        match (path.map(|node| &node.value), required, raw) {
            (Some(Value::Text(path)), Some(required), Some(raw)) if !path.is_empty() => {
                result.push(EnvFileEntry { path: path.clone(), required, raw, item });
            }
            _ => {
                let text = "invalid entry; use `- web.env`, or `- {path: web.env, required: false, format: raw}`";
                loader.fail(&item.location, key.to_string(), text.to_string());
            }
        }
    }
    result
}

fn read(
    file: &EnvFileEntry<'_>,
    key: &str,
    loader: &mut Loader<'_>,
    known: &mut EnvFileScope,
    variables: &mut MergedVariables,
) {
    if loader.is_stopped() {
        return;
    }
    let path = loader.path(&file.path);
    let Some(content) = loader.read(&path, &file.item.location, key) else { return };
    let bytes = match content {
        Ok(bytes) => bytes,
        Err(reason) if !file.required => return loader.skip_env_file(&path, &reason),
        Err(reason) => {
            let advice = format!("create it, or use `- {{path: {}, required: false}}` if it is optional", file.path);
            loader.fail(&file.item.location, key.to_string(), cannot_read(&path, &reason, &advice));
            return;
        }
    };
    let name: Arc<str> = Arc::from(path.as_str());
    for assignment in assignments(&name, &bytes, file.raw, known, loader) {
        let location = Location { file: name.clone(), line: assignment.line };
        // A bare name takes its value from the user's environment or `.env`. If neither sets the variable, omit it, so
        // that the image's value applies.
        let Some(value) = assignment.value.or_else(|| copy_variable(&assignment.name, &location, loader)) else {
            continue;
        };
        let value = Value::Text(value);
        variables.add(Entry { key: assignment.name, node: Node { value, location } });
    }
}

/// Adds the default values from a file such as `.env`. The file can refer to the existing defaults.
pub(crate) fn add_defaults(
    path: String,
    bytes: &[u8],
    defaults: &mut BTreeMap<String, String>,
    loader: &mut Loader<'_>,
) {
    let mut known = EnvFileScope { own: BTreeMap::new(), earlier: std::mem::take(defaults) };
    assignments(&Arc::from(path), bytes, false, &mut known, loader);
    *defaults = known.earlier;
    loader.with_default.extend(defaults.iter().filter(|(_, value)| !value.is_empty()).map(|(name, _)| name.clone()));
}

/// Parses an environment file, and records its errors in `loader`.
fn assignments(
    name: &Arc<str>,
    bytes: &[u8],
    raw: bool,
    EnvFileScope { own, earlier }: &mut EnvFileScope,
    loader: &mut Loader<'_>,
) -> Vec<Assignment> {
    let Some(text) = loader.decode(name, bytes) else {
        loader.skipped_assignments += &String::from_utf8_lossy(bytes);
        return Vec::new();
    };
    let at = |line| Location { file: name.clone(), line };
    let variables = &loader.variables;
    let outer = |name: &str| variables.get(name).or_else(|| own.get(name).cloned());
    let result = match raw {
        true => loader.budget.charge(text.lines().count() * weight_of_text("")).map_err(|text| (1, text)).map(|()| {
            let found = env_file::parse_raw(&text);
            earlier.extend(found.iter().filter_map(|one| Some((one.name.clone(), one.value.clone()?))));
            found
        }),
        false => env_file::parse(&text, &outer, earlier, &mut loader.budget),
    };
    let assignments = result.unwrap_or_else(|(line, reason)| {
        loader.fail(&at(line), String::new(), reason);
        loader.skipped_assignments.extend(text.split_inclusive('\n').skip(line.saturating_sub(1)));
        Vec::new()
    });
    for assignment in &assignments {
        loader.empty_variables.extend(assignment.missing.iter().cloned());
        for missing in &assignment.missing {
            let advice = "set it, or put the value in single quotes if the `$` is literal";
            loader.note_missing(missing, &at(assignment.line), shortened(&assignment.name), advice);
        }
    }
    assignments
}
