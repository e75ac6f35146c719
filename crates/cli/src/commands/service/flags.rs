//! Registers the flag table of `service create` and `service update` with clap, and reads the parsed values.

use super::flag_table;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches};

/// The parsed flag values, by name. Both commands look up a list flag by the same name. For example, `env` refers to
/// `--env` in `create` and to `--env-add` in `update`.
#[derive(Debug, Clone)]
pub(crate) struct Flags {
    matches: ArgMatches,
    is_create: bool,
}

/// The arguments of `service create` if `CREATES` is true, otherwise those of `service update`. In addition to flags,
/// `create` takes an image and a command, and `update` takes a service.
#[derive(Debug, Clone)]
pub(crate) struct ServiceArgs<const CREATES: bool>(pub(crate) Flags);

pub(crate) type CreateArgs = ServiceArgs<true>;
pub(crate) type UpdateArgs = ServiceArgs<false>;

// === impl ServiceArgs ===

impl<const CREATES: bool> clap::Args for ServiceArgs<CREATES> {
    fn augment_args(command: clap::Command) -> clap::Command {
        let command = command.args(flag_table::flags(CREATES).into_iter().flat_map(|flag| flag.args(CREATES)));
        if CREATES {
            let words = Arg::new("words").required(true).num_args(1..).trailing_var_arg(true);
            command
                .arg(
                    words
                        .value_name("IMAGE [COMMAND] [ARG...]")
                        .help("Image, optionally followed by a command and its arguments"),
                )
                .override_usage("swarmlite service create [OPTIONS] IMAGE [COMMAND] [ARG...]")
        } else {
            command
                .arg(Arg::new("service").required(true).value_name("SERVICE").help("Service to update"))
                .override_usage("swarmlite service update [OPTIONS] SERVICE")
        }
    }
    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl<const CREATES: bool> clap::FromArgMatches for ServiceArgs<CREATES> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(ServiceArgs(Flags { matches: matches.clone(), is_create: CREATES }))
    }
    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

// === impl Flags ===

impl Flags {
    /// Returns whether the command is `create`.
    pub(crate) fn is_create(&self) -> bool {
        self.is_create
    }

    /// Returns whether the user gave the flag.
    pub(crate) fn given(&self, name: &str) -> bool {
        self.any_given(|given| given == name)
    }

    /// Returns whether the user gave any flag whose name matches.
    pub(crate) fn any_given(&self, predicate: impl Fn(&str) -> bool) -> bool {
        let mut names = self.matches.ids().map(clap::Id::as_str);
        names.any(|name| predicate(name) && self.matches.value_source(name) == Some(ValueSource::CommandLine))
    }

    /// Returns the value of a single-valued flag, if the command has it and the user gave it. `T` is the flag's parsed
    /// type.
    pub(crate) fn one<T: Clone + Send + Sync + 'static>(&self, name: &str) -> Option<T> {
        self.matches.try_get_one::<T>(name).ok().flatten().cloned()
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
        self.matches.try_get_many::<T>(name).ok().flatten().map(|values| values.cloned().collect()).unwrap_or_default()
    }
}
