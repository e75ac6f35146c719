//! Finds out which variables the files of a project use.

use crate::file_source::FileSource;
use std::cell::RefCell;
use std::collections::BTreeSet;

/// A [`FileSource`] that remembers the names that were looked up. Every lookup begins with the environment.
pub(crate) struct UsedVariables<'a> {
    inner: &'a dyn FileSource,
    names: RefCell<BTreeSet<String>>,
}

impl<'a> UsedVariables<'a> {
    pub(crate) fn new(inner: &'a dyn FileSource) -> UsedVariables<'a> {
        UsedVariables { inner, names: RefCell::default() }
    }

    /// Returns the variables that were looked up since the last call, and that the environment does not set.
    pub(crate) fn take_unset(&self) -> BTreeSet<String> {
        let mut names = self.names.take();
        names.retain(|name| self.inner.variable(name).is_none());
        names
    }

    /// Returns the used variables that are not empty. `with_default` are those to which a file gives such a value.
    pub(crate) fn with_value(&self, with_default: &BTreeSet<String>) -> BTreeSet<String> {
        let mut names = self.names.take();
        names.retain(|name| self.inner.variable(name).map_or(with_default.contains(name), |value| !value.is_empty()));
        names
    }
}

impl FileSource for UsedVariables<'_> {
    fn read(&self, path: &str) -> std::io::Result<Vec<u8>> {
        self.inner.read(path)
    }

    fn variable(&self, name: &str) -> Option<String> {
        self.names.borrow_mut().insert(name.to_owned());
        self.inner.variable(name)
    }
}
