//! Typed access to a loaded Compose file, key by key, for its conversion to Docker API objects. Nothing is silently
//! dropped: it is an error if a key is never read or a value has the wrong type.

use super::{Origin, RelativeSource};
use crate::budget::Budget;
use crate::key_path::shortened;
use crate::tree::add_note;
use crate::{Diagnostic, Dialect, Node, Value};
use docker_api::GoDuration;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;

/// The limit on reported errors.
const MAX_ERRORS: usize = 100;

/// The maximum total size of one stack's secrets and configs. A larger stack could not be deployed, because a whole
/// swarm stores no more than this.
const MAX_DATA_BYTES: usize = 128 << 20;

/// Collects errors and notes during the conversion.
#[derive(Debug)]
pub(super) struct Report {
    dialect: Dialect,
    errors: RefCell<Vec<Diagnostic>>,
    notes: RefCell<Vec<Diagnostic>>,
    /// Limits how much the stack grows during the conversion. It grows when a port range is expanded, and when a
    /// definition is copied into each service that refers to it.
    budget: RefCell<Budget>,
    data_budget: RefCell<Budget>,
    pub(super) origins: RefCell<BTreeMap<(String, String), Origin>>,
    pub(super) relative_sources: RefCell<BTreeMap<String, RelativeSource>>,
}

/// A value with its key path.
#[derive(Debug, Clone)]
pub(super) struct Field<'a> {
    report: &'a Report,
    pub(super) path: String,
    pub(super) node: &'a Node,
}

/// A map whose keys are consumed one by one.
#[derive(Debug)]
pub(super) struct Section<'a> {
    own: Field<'a>,
    remaining: Vec<(&'a str, &'a Node)>,
    /// The keys passed to `take` so far. Used to suggest a correction for a misspelled key.
    known: Vec<&'static str>,
}

// === impl Report ===

impl Report {
    pub(super) fn new(dialect: Dialect) -> Report {
        let (errors, notes, origins, relative_sources) = Default::default();
        Report {
            dialect,
            errors,
            notes,
            budget: Budget::new().into(),
            data_budget: Budget::of(MAX_DATA_BYTES).into(),
            origins,
            relative_sources,
        }
    }

    pub(super) fn root<'a>(&'a self, node: &'a Node) -> Field<'a> {
        Field { report: self, path: String::new(), node }
    }

    /// Returns the errors and the notes.
    pub(super) fn end(self) -> (Vec<Diagnostic>, Vec<Diagnostic>) {
        (self.errors.into_inner(), self.notes.into_inner())
    }
}

// === impl Field ===

impl<'a> Field<'a> {
    fn diagnostic(&self, text: impl Display) -> Diagnostic {
        Diagnostic { location: Some(self.node.location.clone()), key: self.path.clone(), text: text.to_string() }
    }

    /// Records an error, which prevents deployment.
    pub(super) fn error(&self, text: impl Display) {
        let mut errors = self.report.errors.borrow_mut();
        if errors.len() < MAX_ERRORS {
            errors.push(self.diagnostic(text));
        }
    }

    /// Records a note: a warning that does not prevent deployment.
    pub(super) fn note(&self, text: impl Display) {
        add_note(&mut self.report.notes.borrow_mut(), || self.diagnostic(text));
    }

    /// Reports a value that a swarm cannot apply, and without which a container behaves differently than in Compose.
    pub(super) fn unsupported(&self, remedy: impl Display) {
        match self.report.dialect {
            Dialect::Swarm => self.note(format_args!("is ignored: {remedy} (`swarmlite deploy` rejects it)")),
            Dialect::Compose => self.error(format_args!("cannot be applied: {remedy}")),
        }
    }

    /// Returns the value of a key of this map, without consuming it.
    pub(super) fn child(&self, key: &str) -> Option<Field<'a>> {
        Some(Field { report: self.report, node: self.node.get(key)?, path: self.child_path(key) })
    }

    /// Records that this value defines the object `name`.
    pub(super) fn defines(&self, kind: &str, name: &str) {
        let origin = Origin { location: self.node.location.clone(), key: self.path.clone() };
        self.report.origins.borrow_mut().insert((kind.to_owned(), name.to_owned()), origin);
    }

    /// Records that this mount gives the source `absolute` as the relative `path`.
    pub(super) fn mounts_relative(&self, absolute: &str, path: String, needs_writes: bool) {
        let origin = Origin { location: self.node.location.clone(), key: self.path.clone() };
        let (mut sources, first) =
            (self.report.relative_sources.borrow_mut(), RelativeSource { path, origin, needs_writes });
        sources.entry(absolute.to_owned()).or_insert(first).needs_writes |= needs_writes;
    }

    /// Charges `weight` bytes to the stack's size limit, and returns whether they fit. Only the first charge that does
    /// not fit records an error.
    pub(super) fn spend(&self, weight: impl FnOnce() -> usize) -> bool {
        let mut budget = self.report.budget.borrow_mut();
        !budget.is_exhausted() && budget.charge(weight()).map_err(|text| self.error(text)).is_ok()
    }

    /// Loads the data of a secret or config, unless the stack has already exceeded `MAX_DATA_BYTES`.
    pub(super) fn load_data(&self, load: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
        if self.report.data_budget.borrow().is_exhausted() {
            return Vec::new();
        }
        let data = load();
        if self.report.data_budget.borrow_mut().charge(data.len()).is_err() {
            let max = MAX_DATA_BYTES >> 20;
            self.error(format_args!(
                "the stack's secrets and configs exceed {max} MiB: move large files into an image or a volume"
            ));
        }
        data
    }

    fn expected<T>(&self, expected_type: &str) -> Option<T> {
        let found = match &self.node.value {
            Value::Null => "nothing".to_owned(),
            Value::List(_) => "a list".to_owned(),
            Value::Map(_) => "a map".to_owned(),
            _ => format!("`{}`", self.scalar().unwrap_or_default()),
        };
        self.error(format_args!("expected {expected_type}, found {found}"));
        None
    }

    /// Returns a scalar value as text, formatted as Go would.
    pub(super) fn scalar(&self) -> Option<String> {
        self.node.value.text()
    }

    pub(super) fn is_null(&self) -> bool {
        self.node.value == Value::Null
    }

    pub(super) fn text(&self) -> Option<String> {
        self.scalar().or_else(|| self.expected("text"))
    }

    /// Parses a scalar with `parse`, and records its error.
    pub(super) fn parse<T, E: Display>(&self, parse: impl FnOnce(&str) -> Result<T, E>) -> Option<T> {
        match parse(&self.text()?) {
            Ok(value) => Some(value),
            Err(reason) => {
                self.error(reason);
                None
            }
        }
    }

    /// Reads a boolean. Strings are accepted too, because a value from a variable is always a string.
    pub(super) fn flag(&self) -> Option<bool> {
        let flag = self.scalar().and_then(|word| crate::scalar::flag(&word));
        flag.or_else(|| self.expected("`true` or `false`"))
    }

    pub(super) fn number<T: std::str::FromStr>(&self) -> Option<T> {
        self.scalar().and_then(|text| text.trim().parse().ok()).or_else(|| self.expected("a number"))
    }

    /// Reads a file mode. A string is parsed as octal.
    pub(super) fn mode(&self) -> Option<u32> {
        let mode = match &self.node.value {
            Value::Int(bits) => u32::try_from(*bits).ok(),
            Value::Text(text) => u32::from_str_radix(text.trim().trim_start_matches("0o"), 8).ok(),
            _ => None,
        };
        mode.or_else(|| self.expected("a file mode such as `0440`"))
    }

    pub(super) fn duration(&self) -> Option<GoDuration> {
        let duration = self.scalar().and_then(|text| text.trim().parse().ok());
        duration.or_else(|| self.expected("a duration such as `30s` or `1m30s`"))
    }

    pub(super) fn bytes(&self) -> Option<i64> {
        let bytes = self.scalar().and_then(|text| docker_api::ram_in_bytes(text.trim()).ok());
        let bytes = bytes.and_then(|bytes| i64::try_from(bytes).ok());
        bytes.or_else(|| self.expected("a size such as `512m` or `2g`"))
    }

    /// Returns the items of a list. Null is an empty list.
    pub(super) fn items(&self) -> Vec<Field<'a>> {
        let field = |(n, node)| Field { report: self.report, path: format!("{}[{n}]", self.path), node };
        match &self.node.value {
            Value::List(items) => items.iter().enumerate().map(field).collect(),
            Value::Null => Vec::new(),
            _ => self.expected("a list").unwrap_or_default(),
        }
    }

    /// Returns the items of a list, or a single scalar as one item.
    pub(super) fn one_or_many(&self) -> Vec<Field<'a>> {
        if self.scalar().is_some() { vec![self.clone()] } else { self.items() }
    }

    /// Reads a string or a list of strings.
    pub(super) fn texts(&self) -> Vec<String> {
        self.one_or_many().iter().filter_map(Field::text).collect()
    }

    /// Returns the entries of a map. Null is an empty map.
    pub(super) fn entries(&self) -> Vec<(&'a str, Field<'a>)> {
        let field = |key: &str, node| Field { report: self.report, path: self.child_path(key), node };
        match &self.node.value {
            Value::Map(entries) => entries.iter().map(|e| (e.key.as_str(), field(&e.key, &e.node))).collect(),
            Value::Null => Vec::new(),
            _ => self.expected("a map").unwrap_or_default(),
        }
    }

    /// Reads a map or a list of `key=value`. A key without a value maps to `None`.
    pub(super) fn pairs(&self) -> BTreeMap<String, Option<String>> {
        if let Value::List(_) = self.node.value {
            let pair = |text: String| match text.split_once('=') {
                Some((key, value)) => (key.to_owned(), Some(value.to_owned())),
                None => (text, None),
            };
            return self.texts().into_iter().map(pair).collect::<BTreeMap<_, _>>();
        }
        let value = |field: &Field<'_>| if field.is_null() { None } else { field.text() };
        self.entries().iter().map(|(key, field)| ((*key).to_owned(), value(field))).collect()
    }

    /// Like `pairs`, but a missing value is an empty string, as for labels.
    pub(super) fn labels(&self) -> BTreeMap<String, String> {
        self.pairs().into_iter().map(|(key, value)| (key, value.unwrap_or_default())).collect()
    }

    pub(super) fn section(&self) -> Section<'a> {
        let left = match &self.node.value {
            Value::Map(entries) => entries.iter().map(|entry| (entry.key.as_str(), &entry.node)).collect(),
            Value::Null => Vec::new(),
            _ => self.expected("a map").unwrap_or_default(),
        };
        Section { own: self.clone(), remaining: left, known: Vec::new() }
    }

    /// Returns an empty section, for a key that is absent.
    pub(super) fn empty_section(&self) -> Section<'a> {
        Section { own: self.clone(), remaining: Vec::new(), known: Vec::new() }
    }

    fn child_path(&self, key: &str) -> String {
        let key = shortened(key);
        if self.path.is_empty() { key.into_owned() } else { format!("{}.{key}", self.path) }
    }
}

// === impl Section ===

impl<'a> Section<'a> {
    /// Consumes a key and returns its value, unless it is absent or null.
    pub(super) fn take(&mut self, key: &'static str) -> Option<Field<'a>> {
        self.known.push(key);
        let index = self.remaining.iter().position(|(left, _)| *left == key)?;
        let (_, node) = self.remaining.remove(index);
        let field = Field { report: self.own.report, path: self.own.child_path(key), node };
        (!field.is_null()).then_some(field)
    }

    pub(super) fn text(&mut self, key: &'static str) -> String {
        self.take(key).and_then(|field| field.text()).unwrap_or_default()
    }

    /// Reads a string, or returns `default` if it is absent or empty.
    pub(super) fn text_or(&mut self, key: &'static str, default: &str) -> String {
        let text = self.text(key);
        if text.is_empty() { default.to_owned() } else { text }
    }

    /// Reads one of `choices`, or an empty string if the key is absent.
    pub(super) fn one_of(&mut self, key: &'static str, choices: &[&str]) -> String {
        let Some(field) = self.take(key) else { return String::new() };
        let text = field.text().unwrap_or_default();
        if !text.is_empty() && !choices.contains(&text.as_str()) {
            let expected = match choices {
                [others @ .., last] if !others.is_empty() => format!("`{}` or `{last}`", others.join("`, `")),
                _ => format!("`{}`", choices.concat()),
            };
            field.error(format_args!("invalid value `{text}`: expected {expected}"));
        }
        text
    }

    pub(super) fn texts(&mut self, key: &'static str) -> Vec<String> {
        self.take(key).map(|field| field.texts()).unwrap_or_default()
    }

    pub(super) fn labels(&mut self, key: &'static str) -> BTreeMap<String, String> {
        self.take(key).map(|field| field.labels()).unwrap_or_default()
    }

    pub(super) fn flag(&mut self, key: &'static str) -> bool {
        self.take(key).and_then(|field| field.flag()).unwrap_or_default()
    }

    pub(super) fn duration(&mut self, key: &'static str) -> Option<GoDuration> {
        self.take(key)?.duration()
    }

    pub(super) fn section(&mut self, key: &'static str) -> Option<Section<'a>> {
        Some(self.take(key)?.section())
    }

    /// Consumes keys that a swarm does not support, with a note that gives the reason for each.
    pub(super) fn ignore(&mut self, keys: &[(&'static str, &str)]) {
        for (key, reason) in keys {
            if let Some(field) = self.take(key) {
                field.note(format_args!("is ignored: {reason}"));
            }
        }
    }

    /// Ends the section of an external object with a note for each remaining key.
    pub(super) fn end_external(self) {
        for (key, node) in self.remaining.into_iter().filter(|(key, _)| !key.starts_with("x-")) {
            let field = Field { report: self.own.report, path: self.own.child_path(key), node };
            field.note("is ignored: the object is external, so the stack does not create it");
        }
    }

    /// Ends the section with an error for each key that was not consumed.
    pub(super) fn end(self) {
        for (key, node) in self.remaining.into_iter().filter(|(key, _)| !key.starts_with("x-")) {
            let field = Field { report: self.own.report, path: self.own.child_path(key), node };
            match nearest(key, &self.known) {
                Some(other) => field.error(format_args!("unknown key; did you mean `{other}`?")),
                None => field.error("unknown key; remove it, or prefix it with `x-`"),
            }
        }
    }
}

/// If several items have the same target path, keeps only the last, as Compose does. Records a note for each
/// replacement.
pub(super) fn last_per_target<T>(items: Vec<(Field<'_>, T)>, target: impl Fn(&T) -> &String) -> Vec<T> {
    let mut positions: BTreeMap<String, usize> = BTreeMap::new();
    let mut kept: Vec<T> = Vec::new();
    for (field, item) in items {
        let at = *positions.entry(target(&item).clone()).or_insert(kept.len());
        if at == kept.len() {
            kept.push(item);
        } else {
            field.note(format_args!("replaces an earlier entry with the same target `{}`", target(&item)));
            kept[at] = item;
        }
    }
    kept
}

/// Returns the closest known key within an edit distance of two.
fn nearest<'k>(key: &str, known: &[&'k str]) -> Option<&'k str> {
    let similar = known.iter().filter(|other| key.len() <= 4 * (other.len() + 2));
    let near = similar.map(|other| (strsim::levenshtein(key, other), *other)).min()?;
    (near.0 <= 2 && near.0 < key.len()).then_some(near.1)
}
