//! Records which variable defaults apply to each `env_file` entry. Every included Compose file can have its own
//! defaults, from its `.env`. An `env_file` must use the defaults of the Compose file that lists it. However, it is not
//! read until all Compose files have been merged. Each entry is therefore tagged with its defaults before the merge.

use crate::budget::weight_of_pairs;
use crate::loader::Loader;
use crate::tree::{Entry, Node, Value};

/// The key that tags an `env_file` entry. Its value is an index into [`Loader::include_defaults`]. The `x-` prefix
/// makes other code ignore the key.
const SCOPE_KEY: &str = "x-part";

/// Tags a file's `env_file` entries with the current defaults. Entries from nested includes keep their existing tags.
pub(crate) fn tag_env_files(tree: &mut Node, loader: &mut Loader<'_>) {
    let Some(Value::Map(services)) = tree.get_mut("services").map(|node| &mut node.value) else { return };
    let mut all = services.iter_mut().filter_map(|service| service.node.get_mut("env_file")).peekable();
    let Some(first) = all.peek() else { return };
    let scope = match defaults_index(loader) {
        Ok(scope) => Value::Int(scope),
        Err(text) => return loader.fail(&first.location, "include".to_string(), text),
    };
    for files in all {
        let items = files.items().iter().map(|item| {
            let mut entries = match &item.value {
                Value::Map(entries) => entries.clone(),
                _ => vec![Entry { key: "path".to_string(), node: item.clone() }],
            };
            if !entries.iter().any(|entry| entry.key == SCOPE_KEY) {
                let node = Node { value: scope.clone(), location: item.location.clone() };
                entries.push(Entry { key: SCOPE_KEY.to_string(), node });
            }
            Node { value: Value::Map(entries), location: item.location.clone() }
        });
        files.value = Value::List(items.collect());
    }
}

/// Runs `work` with the defaults that an `env_file` entry is tagged with.
pub(crate) fn with_defaults_of<'a>(item: &Node, loader: &mut Loader<'a>, work: impl FnOnce(&mut Loader<'a>)) {
    let scope = match item.get(SCOPE_KEY).map(|scope| &scope.value) {
        Some(Value::Int(scope)) => usize::try_from(*scope).ok().filter(|scope| *scope < loader.include_defaults.len()),
        _ => None,
    };
    let Some(scope) = scope else { return work(loader) };
    std::mem::swap(&mut loader.variables.defaults, &mut loader.include_defaults[scope]);
    work(loader);
    std::mem::swap(&mut loader.variables.defaults, &mut loader.include_defaults[scope]);
}

/// Returns the index of the current defaults, registering them if they are new.
fn defaults_index(loader: &mut Loader<'_>) -> Result<i64, String> {
    let defaults = &loader.variables.defaults;
    let known = loader.include_defaults.iter().position(|known| known == defaults);
    if known.is_none() {
        loader.budget.charge(weight_of_pairs(defaults))?;
        loader.include_defaults.push(defaults.clone());
    }
    i64::try_from(known.unwrap_or(loader.include_defaults.len() - 1)).map_err(|error| error.to_string())
}
