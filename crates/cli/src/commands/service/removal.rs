//! `service update --…-rm`: what the user named goes, or the user is told that it was not there.
//!
//! A flag names a thing by its key, or in any form in which the matching `--…-add` takes it. What is not there needs no
//! removal: the exit code is 0, as in Docker, whose users run such commands again and again, and a line on standard error says
//! so. Two flags fail instead: `--generic-resource-rm`, as in Docker, and `--publish-rm` when the service goes on publishing
//! that port in another way, since nobody shall take an open port for a closed one.

use super::flags::Flags;

/// What the `--…-rm` flags of an update named in vain.
#[derive(Debug, Default)]
pub(crate) struct Removals {
    unmatched: Vec<String>,
}

// === impl Removals ===

impl Removals {
    /// Has `remove` take away each thing that the flag names; it says whether there was one.
    pub(super) fn remove_each(&mut self, flags: &Flags, flag: &str, mut remove: impl FnMut(&str) -> bool) {
        for value in flags.many::<String>(flag) {
            self.record(flag, &value, remove(&value));
        }
    }

    /// Remembers a thing that was not there.
    pub(super) fn record(&mut self, flag: &str, value: &str, existed: bool) {
        if !existed {
            self.unmatched.push(format!("--{flag} {value}"));
        }
    }

    /// A line for each thing that was not there.
    pub(super) fn warnings<'a>(&'a self, service: &'a str) -> impl Iterator<Item = String> + 'a {
        self.unmatched
            .iter()
            .map(move |flag| format!("{flag}: service {service} has no such thing; nothing was removed"))
    }
}

/// Takes entries out of a list; true when there were any.
pub(super) fn remove_matching<T>(list: &mut Vec<T>, predicate: impl Fn(&T) -> bool) -> bool {
    let before = list.len();
    list.retain(|entry| !predicate(entry));
    list.len() < before
}
