//! What a Compose file says, before anybody knows what it means: a tree of values, each with its place.

use std::fmt::{self, Write};
use std::sync::Arc;

/// Where something is written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    /// The file's name, as the user gave it.
    pub file: Arc<str>,
    /// The line, from 1.
    pub line: usize,
}

/// A value and its place.
#[derive(Debug, Clone, PartialEq)]
pub struct Node {
    /// What is there.
    pub value: Value,
    /// Where that is.
    pub location: Location,
}

/// What YAML knows.
#[derive(Debug, Clone, PartialEq)]
pub enum Value {
    /// `null`, `~` or nothing.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A whole number.
    Int(i64),
    /// Another number.
    Float(f64),
    /// Everything else.
    Text(String),
    /// `- …`
    List(Vec<Node>),
    /// `key: …`, in the order of the file. No key is there twice.
    Map(Vec<Entry>),
}

/// A key with its value.
#[derive(Debug, Clone, PartialEq)]
pub struct Entry {
    /// The key, as text.
    pub key: String,
    /// What it stands for; its place is the key's where it is empty.
    pub node: Node,
}

/// What is wrong with a Compose file: where, on which key, what, and what to write instead.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub struct Diagnostic {
    /// Where it is; `None` when it is about a file as a whole.
    pub location: Option<Location>,
    /// The way to the key, as in `services.web.ports[0]`; empty at the top.
    pub key: String,
    /// What is wrong, and what to write instead.
    pub text: String,
}

/// The most notes that one pass over the files reports.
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
    /// What stands behind a key of a map.
    pub fn get(&self, key: &str) -> Option<&Node> {
        let Value::Map(entries) = &self.value else { return None };
        entries.iter().find(|entry| entry.key == key).map(|entry| &entry.node)
    }
}

impl Node {
    /// The items of a list, or the one that stands for a list of one.
    pub(crate) fn items(&self) -> &[Node] {
        match &self.value {
            Value::Null => &[],
            Value::List(items) => items,
            _ => std::slice::from_ref(self),
        }
    }

    /// What stands behind a key of a map, to change it.
    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Node> {
        let Value::Map(entries) = &mut self.value else { return None };
        entries.iter_mut().find(|entry| entry.key == key).map(|entry| &mut entry.node)
    }

    /// Takes a key out of a map, with what stands behind it.
    pub(crate) fn take(&mut self, key: &str) -> Option<Node> {
        let Value::Map(entries) = &mut self.value else { return None };
        let at = entries.iter().position(|entry| entry.key == key)?;
        Some(entries.remove(at).node)
    }
}

// === impl Value ===

impl Value {
    /// A single value as text, as the `docker` command writes it where text is wanted; `None` for nothing, lists and maps.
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
    /// In one line, whatever the file holds: it may be shown in a terminal, or end up in a log.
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

/// A number as the `docker` command writes it where text is wanted.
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
