//! The variables of included files. What `env_file` names is read when all files are together, with the defaults of the file that names it.

use crate::budget::weight_of_pairs;
use crate::reading::Reading;
use crate::tree::{Entry, Node, Value};

/// Says in an item of `env_file` which of [`Reading::parts`] it is from. What begins so in a file is for people, and means nothing to others.
const PART: &str = "x-part";

/// Has a file's `env_file`s remember the defaults that the file is read with. What it includes has done so already.
pub(crate) fn mark(tree: &mut Node, reading: &mut Reading<'_>) {
    let Some(Value::Map(services)) = tree.get_mut("services").map(|node| &mut node.value) else { return };
    let mut all = services.iter_mut().filter_map(|service| service.node.get_mut("env_file")).peekable();
    let Some(first) = all.peek() else { return };
    let part = match number_of_defaults(reading) {
        Ok(part) => Value::Int(part),
        Err(text) => return reading.fail(&first.place, "include".to_string(), text),
    };
    for files in all {
        let items = files.items().iter().map(|item| {
            let mut entries = match &item.value {
                Value::Map(entries) => entries.clone(),
                _ => vec![Entry { key: "path".to_string(), node: item.clone() }],
            };
            if !entries.iter().any(|entry| entry.key == PART) {
                let node = Node { value: part.clone(), place: item.place.clone() };
                entries.push(Entry { key: PART.to_string(), node });
            }
            Node { value: Value::Map(entries), place: item.place.clone() }
        });
        files.value = Value::List(items.collect());
    }
}

/// Does something with the defaults that an item of `env_file` remembers.
pub(crate) fn within<'a>(item: &Node, reading: &mut Reading<'a>, work: impl FnOnce(&mut Reading<'a>)) {
    let part = match item.get(PART).map(|part| &part.value) {
        Some(Value::Int(part)) => usize::try_from(*part).ok().filter(|part| *part < reading.parts.len()),
        _ => None,
    };
    let Some(part) = part else { return work(reading) };
    std::mem::swap(&mut reading.variables.defaults, &mut reading.parts[part]);
    work(reading);
    std::mem::swap(&mut reading.variables.defaults, &mut reading.parts[part]);
}

/// The number of the part whose defaults are those of now.
fn number_of_defaults(reading: &mut Reading<'_>) -> Result<i64, String> {
    let defaults = &reading.variables.defaults;
    let known = reading.parts.iter().position(|known| known == defaults);
    if known.is_none() {
        reading.budget.take(weight_of_pairs(defaults))?;
        reading.parts.push(defaults.clone());
    }
    i64::try_from(known.unwrap_or(reading.parts.len() - 1)).map_err(|error| error.to_string())
}
