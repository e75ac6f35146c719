//! The loader's access to files and variables, including the defaults from `.env`.

use crate::budget::Budget;
use crate::interpolate::Lookup;
use std::collections::BTreeMap;

/// The variable in which Compose provides the project's name.
pub(crate) const PROJECT_NAME: &str = "COMPOSE_PROJECT_NAME";

/// Supplies files and environment variables, because this crate does no I/O.
pub trait FileSource {
    /// Returns a file's content. A source without a file system fails with `Unsupported`.
    fn read(&self, path: &str) -> std::io::Result<Vec<u8>>;

    /// Returns the value of an environment variable.
    fn variable(&self, name: &str) -> Option<String>;
}

/// The variables that a stack's files may use.
pub(crate) struct Variables<'a> {
    pub(crate) file_source: &'a dyn FileSource,
    /// The defaults from `.env`, which the environment overrides.
    pub(crate) defaults: BTreeMap<String, String>,
}

// === impl Variables ===

impl Variables<'_> {
    pub(crate) fn get(&self, name: &str) -> Option<String> {
        self.file_source.variable(name).or_else(|| self.defaults.get(name).cloned())
    }
}

/// Looks up the variables of one string, and records those that are unset.
pub(crate) struct VariableLookup<'a, 'b> {
    pub(crate) variables: &'b Variables<'a>,
    pub(crate) budget: &'b mut Budget,
    /// The substitute for an unset [`PROJECT_NAME`].
    pub(crate) stack_name: Option<&'a str>,
    /// Whether the text refers to [`PROJECT_NAME`] while it is unset.
    pub(crate) lacks_project_name: bool,
    pub(crate) missing: Vec<String>,
    /// The variables whose expressions have produced no text.
    pub(crate) empty: Vec<String>,
}

impl Lookup for VariableLookup<'_, '_> {
    fn value(&mut self, name: &str) -> Result<Option<String>, String> {
        let value = self.variables.get(name);
        self.budget.charge(value.as_ref().map_or(0, String::len))?;
        self.lacks_project_name |= value.is_none() && name == PROJECT_NAME;
        Ok(value)
    }

    fn missing(&mut self, name: &str) -> String {
        let substitute = self.stack_name.filter(|_| name == PROJECT_NAME);
        if substitute.is_none() {
            self.missing.push(name.to_string());
        }
        substitute.unwrap_or_default().to_string()
    }

    fn yields_nothing(&mut self, name: &str) {
        self.empty.push(name.to_string());
    }
}
