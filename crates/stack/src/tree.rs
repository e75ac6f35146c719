//! The untyped content of a Compose file: a tree of values, each with its source location.

use std::fmt::{self, Write};
use std::sync::Arc;

/// A position in a source file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    /// The file's name, as the user gave it.
    pub file: Arc<str>,
    /// The line number, starting at 1.
    pub line: usize,
}

/// A value with its source location.
#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// The value.
    pub value: Value,
    /// Where the value is written.
    pub location: Location,
}

/// A YAML value.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// `null`, `~` or an empty value.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// An integer.
    Int(i64),
    /// A floating-point number.
    Float(f64),
    /// A string.
    Text(String),
    /// A sequence.
    List(Vec<Node>),
    /// A mapping, in file order. Keys are unique.
    Map(Vec<Entry>),
}

/// A key with its value.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// The key, as text.
    pub key: String,
    /// The value. An empty value has the key's location.
    pub node: Node,
}

/// An error or note about a Compose file, with its location and advice.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct Diagnostic {
    /// The location, or `None` if it concerns a whole file.
    pub location: Option<Location>,
    /// The key path, such as `services.web.ports[0]`. Empty at the top level.
    pub key: String,
    /// The problem and how to fix it.
    pub text: String,
}

/// The maximum number of notes (warnings). The limit applies separately to loading and to conversion.
const MAX_NOTES: usize = 1000;

/// Adds a note unless the list is full. The last note of a full list says that others were omitted.
pub(crate) fn add_note(notes: &mut Vec<Diagnostic>, note: impl FnOnce() -> Diagnostic) {
    if notes.len() < MAX_NOTES {
        notes.push(note());
    } else if notes.len() == MAX_NOTES {
        let text = format!("only the first {MAX_NOTES} notes are shown");
        notes.push(Diagnostic { location: None, key: String::new(), text });
    }
}

// === impl Node ===

impl Node {
    /// Returns the value of a map's key.
    pub fn get(&self, key: &str) -> Option<&Node> {
        let Value::Map(entries) = &self.value else { return None };
        entries.iter().find(|entry| entry.key == key).map(|entry| &entry.node)
    }
}

impl Node {
    /// Returns the items of a list. Any other value except null counts as a one-item list.
    pub(crate) fn items(&self) -> &[Node] {
        match &self.value {
            Value::Null => &[],
            Value::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }

    /// Returns the value of a map's key, mutably.
    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Node> {
        let Value::Map(entries) = &mut self.value else { return None };
        entries.iter_mut().find(|entry| entry.key == key).map(|entry| &mut entry.node)
    }

    /// Removes a key from a map and returns its value.
    pub(crate) fn take(&mut self, key: &str) -> Option<Node> {
        let Value::Map(entries) = &mut self.value else { return None };
        let at = entries.iter().position(|entry| entry.key == key)?;
        Some(entries.remove(at).node)
    }
}

// === impl Value ===

impl Value {
    /// Converts a scalar to a string, in the same format as the `docker` command. Returns `None` for null, lists and
    /// maps.
    pub fn text(&self) -> Option<String> {
        match self {
            Value::Bool(value) => Some(value.to_string()),
            Value::Int(value) => Some(value.to_string()),
            Value::Float(value) => Some(float_text(*value)),
            Value::Text(value) => Some(value.clone()),
            Value::Null | Value::List(_) | Value::Map(_) => None,
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file, self.line)
    }
}

impl fmt::Display for Diagnostic {
    /// Writes a single line with control characters escaped, because the text may reach a terminal or a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let location = self.location.iter().map(|location| format!("{location}: "));
        let key = (!self.key.is_empty()).then(|| format!("{}: ", self.key));
        for part in location.chain(key).chain([self.text.clone()]) {
            for c in part.chars() {
                if c.is_control() { write!(f, "{}", c.escape_default())? } else { f.write_char(c)? }
            }
        }
        Ok(())
    }
}

/// Converts a float to a string, in the same format as the `docker` command.
fn float_text(number: f64) -> String {
    let scientific = format!("{number:e}");
    let Some((digits, exponent)) = scientific.split_once('e') else { return scientific };
    let Ok(exponent) = exponent.parse::<i32>() else { return scientific };
    if (-4..6).contains(&exponent) {
        return number.to_string();
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    format!("{digits}e{sign}{:02}", exponent.abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diagnostic_is_one_line() {
        let location = Some(Location { file: "a.yml".into(), line: 3 });
        let diagnostic = Diagnostic { location, key: "services.a\nb".to_string(), text: "no \u{1b}[31m".to_string() };
        assert_eq!(diagnostic.to_string(), "a.yml:3: services.a\\nb: no \\u{1b}[31m");
    }

    #[test]
    fn floats_format_like_docker() {
        for (number, expected) in [
            (1.1, "1.1"),
            (100_000.0, "100000"),
            (1_000_000.0, "1e+06"),
            (1_234_567.89, "1.23456789e+06"),
            (0.0001, "0.0001"),
            (0.00001, "1e-05"),
            (1e100, "1e+100"),
        ] {
            assert_eq!(float_text(number), expected);
        }
    }
}
