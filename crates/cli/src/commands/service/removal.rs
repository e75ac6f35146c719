//! The `--…-rm` flags of `service update`, which remove an entry or warn that it does not exist.
//!
//! A flag identifies an entry by its key, or in any form that the matching `--…-add` accepts. Removing a missing entry
//! prints a warning to stderr and exits with 0, as in Docker, so that commands can be repeated.
//!
//! There are two exceptions. `--generic-resource-rm` fails on a missing entry, as in Docker. `--publish-rm` fails if
//! nothing matches but the same port number is published with other settings, such as another protocol. The error
//! prevents the user from assuming that the port is closed.

use super::flags::Flags;

/// The `--…-rm` values of an update that matched nothing.
#[derive(Debug, Default)]
pub(crate) struct Removals {
    unmatched: Vec<String>,
}

// === impl Removals ===

impl Removals {
    /// Calls `remove` for each value of the flag. `remove` returns whether the entry existed.
    pub(super) fn remove_each(&mut self, flags: &Flags, flag: &str, mut remove: impl FnMut(&str) -> bool) {
        for value in flags.many::<String>(flag) {
            self.record(flag, &value, remove(&value));
        }
    }

    /// Records a value if it matched nothing.
    pub(super) fn record(&mut self, flag: &str, value: &str, existed: bool) {
        if !existed {
            self.unmatched.push(format!("--{flag} {value}"));
        }
    }

    /// Returns a warning for each value that matched nothing.
    pub(super) fn warnings<'a>(&'a self, service: &'a str) -> impl Iterator<Item = String> + 'a {
        self.unmatched
            .iter()
            .map(move |flag| format!("{flag}: service {service} has no such entry; nothing was removed"))
    }
}

/// Removes the matching entries from a list, and returns whether there were any.
pub(super) fn remove_matching<T>(list: &mut Vec<T>, predicate: impl Fn(&T) -> bool) -> bool {
    let before = list.len();
    list.retain(|entry| !predicate(entry));
    list.len() < before
}
