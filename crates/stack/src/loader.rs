//! The state that is shared while loading a stack's Compose files: variables, errors, notes (warnings), and a size
//! budget that limits memory use.

use crate::budget::{Budget, weight_of_text};
use crate::file_source::Variables;
use crate::key_path::shortened;
use crate::paths::join;
use crate::tree::{Diagnostic, Location, Node, Value, add_note};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::sync::Arc;

/// The size limit for a file. Typical files are a hundredth of that.
const MAX_FILE_BYTES: usize = 4 << 20;

/// The limit on reported errors. Later ones are often caused by the first.
const MAX_ERRORS: usize = 20;

/// The variables, budget and diagnostics of one load.
pub(crate) struct Loader<'a> {
    pub(crate) variables: Variables<'a>,
    /// The default variable values (from `.env` files) of each included Compose file. Files with identical defaults
    /// share one entry.
    pub(crate) include_defaults: Vec<BTreeMap<String, String>>,
    /// The variables to which any of the `.env` files gives a value that is not empty.
    pub(crate) with_default: BTreeSet<String>,
    /// See [`crate::LoadedProject::empty_variables`].
    pub(crate) empty_variables: BTreeSet<String>,
    /// The text of environment files that was skipped because of an error.
    pub(crate) skipped_assignments: String,
    /// The first file's directory, to which all paths are relative.
    pub(crate) directory: String,
    /// The name under which the files are deployed, if known.
    pub(crate) stack_name: Option<&'a str>,
    pub(crate) budget: Budget,
    pub(crate) errors: Vec<Diagnostic>,
    pub(crate) notes: Vec<Diagnostic>,
    /// The unset variables that already have a note.
    noted_variables: BTreeSet<String>,
}

/// Returns the error text for a file that cannot be read. `advice` is added only if the file does not exist.
pub(crate) fn cannot_read(path: &str, reason: &io::Error, advice: &str) -> String {
    match reason.kind() == ErrorKind::NotFound {
        true => format!("cannot read `{path}`: {reason}; {advice}"),
        false => format!("cannot read `{path}`: {reason}"),
    }
}

/// Returns true if the error means that there is no such file. A directory does not count as a file, because `.env` is a
/// common name for a Python virtual environment.
pub(crate) fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::NotFound | ErrorKind::IsADirectory | ErrorKind::NotADirectory | ErrorKind::Unsupported
    )
}

// === impl Loader ===

impl<'a> Loader<'a> {
    pub(crate) fn new(variables: Variables<'a>, directory: &str) -> Loader<'a> {
        let (include_defaults, budget, directory) = (Vec::new(), Budget::new(), directory.to_string());
        let (errors, notes, noted_variables, with_default) = Default::default();
        Loader {
            variables,
            include_defaults,
            with_default,
            empty_variables: BTreeSet::new(),
            skipped_assignments: String::new(),
            directory,
            stack_name: None,
            budget,
            errors,
            notes,
            noted_variables,
        }
    }

    pub(crate) fn fail(&mut self, location: &Location, key: String, text: String) {
        if self.errors.len() < MAX_ERRORS {
            self.errors.push(Diagnostic { location: Some(location.clone()), key, text });
        }
    }

    /// Returns whether loading should stop, because there are too many errors or the size budget is exhausted.
    pub(crate) fn is_stopped(&self) -> bool {
        self.errors.len() >= MAX_ERRORS || self.budget.is_exhausted()
    }

    /// Charges `weight` bytes to the budget, and returns whether loading may continue. Exceeding the budget is recorded
    /// as an error at `location`.
    pub(crate) fn spend(&mut self, weight: usize, location: &Location, key: &str) -> bool {
        if self.is_stopped() {
            return false;
        }
        self.budget.charge(weight).map_err(|text| self.fail(location, key.to_string(), text)).is_ok()
    }

    /// Reads a file and charges its full size, including comments, to the size budget. Returns `None` if loading has
    /// stopped.
    pub(crate) fn read(&mut self, path: &str, location: &Location, key: &str) -> Option<io::Result<Vec<u8>>> {
        let result = self.spend(weight_of_text(path), location, key).then(|| self.variables.file_source.read(path))?;
        self.spend(result.as_ref().map_or(0, Vec::len), location, key).then_some(result)
    }

    /// Records an error if an optional environment file exists but cannot be read, because it may have a password.
    pub(crate) fn skip_env_file(&mut self, path: &str, error: &io::Error) {
        if !is_absent(error) {
            let text = format!("cannot read `{path}`: {error}; give your user access to it, or remove it");
            self.errors.push(Diagnostic { location: None, key: String::new(), text });
        }
    }

    pub(crate) fn note(&mut self, location: Option<&Location>, key: impl Display, text: impl Display) {
        add_note(&mut self.notes, || Diagnostic {
            location: location.cloned(),
            key: key.to_string(),
            text: text.to_string(),
        });
    }

    /// Adds a note unless there already is one about the variable `name`.
    pub(crate) fn note_variable(&mut self, name: &str, location: &Location, key: impl Display, text: impl Display) {
        if self.noted_variables.insert(name.to_string()) {
            self.note(Some(location), key, text);
        }
    }

    /// Adds a note about an unset variable, once per variable.
    pub(crate) fn note_missing(&mut self, name: &str, location: &Location, key: impl Display, advice: &str) {
        self.note_variable(
            name,
            location,
            key,
            format_args!("`{name}` is not set and defaults to an empty string; {advice}"),
        );
    }

    /// Adds a note for each key of a map that is not in `known`. `x-` extension keys are exempt.
    pub(crate) fn note_unknown_keys(&mut self, map: &Node, key: &str, known: &[&str]) {
        let Value::Map(entries) = &map.value else { return };
        for entry in entries.iter().filter(|entry| !entry.key.starts_with("x-") && !known.contains(&&*entry.key)) {
            let text = format_args!("unknown key, ignored; valid keys are {}", known.join(", "));
            self.note(Some(&entry.node.location), format_args!("{key}.{}", shortened(&entry.key)), text);
        }
    }

    /// Resolves a path that is relative to the first file.
    pub(crate) fn path(&self, path: &str) -> String {
        match path.strip_prefix("~/").and_then(|rest| Some((self.variables.get("HOME")?, rest))) {
            Some((home, rest)) => join(&home, rest),
            None => join(&self.directory, path),
        }
    }

    /// Decodes a file's text, or records an error.
    pub(crate) fn decode(&mut self, name: &Arc<str>, bytes: &[u8]) -> Option<String> {
        let at = |line| Location { file: name.clone(), line };
        if bytes.len() > MAX_FILE_BYTES {
            let text = "the file is larger than 4 MiB; move large content into separate files";
            self.fail(&at(1), String::new(), text.to_string());
            return None;
        }
        let text = text::decode(bytes);
        let text = text.map_err(|error| self.fail(&at(error.line), String::new(), error.reason)).ok()?;
        Some(match text.contains('\n') {
            true => text.replace("\r\n", "\n"),
            // Classic Mac OS line endings.
            false => text.replace('\r', "\n"),
        })
    }
}
