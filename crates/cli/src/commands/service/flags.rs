//! Reads the parsed values of `service create` and `service update`.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches};
use std::any::{TypeId, type_name};

/// The parsed flag values, by name. Both commands look up a list flag by the same name. For example, `env` refers to
/// `--env` in `create` and to `--env-add` in `update`.
///
/// A lookup panics if neither command has the flag, or if the flag has another type. Such a bug must not pass for a
/// flag that was not given.
#[derive(Debug, Clone)]
pub(crate) struct Flags {
    matches: ArgMatches,
    is_create: bool,
    /// The arguments of both commands, because they share the code that reads them.
    declared: Vec<Arg>,
}

impl Flags {
    pub(super) fn new(matches: ArgMatches, is_create: bool, declared: Vec<Arg>) -> Flags {
        Flags { matches, is_create, declared }
    }

    fn declaration(&self, name: &str) -> &Arg {
        self.declared
            .iter()
            .find(|arg| arg.get_id() == name)
            .unwrap_or_else(|| panic!("no service flag is named {name}"))
    }

    /// Returns whether the flag has values, which must have the type `T`.
    fn has_values<T: 'static>(&self, name: &str) -> bool {
        let has_type = self.declaration(name).get_value_parser().type_id() == TypeId::of::<T>();
        assert!(has_type, "the service flag {name} does not have the type {}", type_name::<T>());
        self.matches.ids().any(|id| id == name)
    }

    /// Returns whether the command is `create`.
    pub(crate) fn is_create(&self) -> bool {
        self.is_create
    }

    /// Returns whether the user gave the flag.
    pub(crate) fn given(&self, name: &str) -> bool {
        let id = self.declaration(name).get_id();
        self.any_given(|given| id == given)
    }

    /// Returns whether the user gave any flag whose name matches.
    pub(crate) fn any_given(&self, predicate: impl Fn(&str) -> bool) -> bool {
        let mut names = self.matches.ids().map(clap::Id::as_str);
        names.any(|name| predicate(name) && self.matches.value_source(name) == Some(ValueSource::CommandLine))
    }

    /// Returns the value of a single-valued flag, if the command has it and the user gave it. `T` is the flag's parsed
    /// type.
    pub(crate) fn one<T: Clone + Send + Sync + 'static>(&self, name: &str) -> Option<T> {
        if self.has_values::<T>(name) { self.matches.get_one(name).cloned() } else { None }
    }

    /// Returns a string flag, or an empty string if it was not given.
    pub(crate) fn text(&self, name: &str) -> String {
        self.one::<String>(name).unwrap_or_default()
    }

    /// Returns a boolean flag.
    pub(crate) fn switch(&self, name: &str) -> bool {
        self.one::<bool>(name).unwrap_or(false)
    }

    /// Returns the values of a repeatable flag, in command-line order.
    pub(crate) fn many<T: Clone + Send + Sync + 'static>(&self, name: &str) -> Vec<T> {
        let values = if self.has_values::<T>(name) { self.matches.get_many::<T>(name) } else { None };
        values.into_iter().flatten().cloned().collect()
    }
}
