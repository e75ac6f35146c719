//! The flags of `service create` and `service update`: from their table to clap, and from clap to their values.

use super::flag_table;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches};

/// The values of the flags, by name. Of a list, `--X` and `--X-add` are both `X`.
#[derive(Debug, Clone)]
pub(crate) struct Flags {
    matches: ArgMatches,
    is_create: bool,
}

/// `service create` (`CREATES`): the flags, then image, command and arguments. Or `service update`: the flags, and the
/// service.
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
                        .help("Image, and what to run in it instead of its own command"),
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
    /// True for those of `create`.
    pub(crate) fn is_create(&self) -> bool {
        self.is_create
    }

    /// True when the user gave the flag.
    pub(crate) fn given(&self, name: &str) -> bool {
        self.any_given(|given| given == name)
    }

    /// True when the user gave a flag whose name is such.
    pub(crate) fn any_given(&self, predicate: impl Fn(&str) -> bool) -> bool {
        let mut names = self.matches.ids().map(clap::Id::as_str);
        names.any(|name| predicate(name) && self.matches.value_source(name) == Some(ValueSource::CommandLine))
    }

    /// The value of a flag with one, if the command has it and the user gave it. `T` is what the flag is read as.
    pub(crate) fn one<T: Clone + Send + Sync + 'static>(&self, name: &str) -> Option<T> {
        self.matches.try_get_one::<T>(name).ok().flatten().cloned()
    }

    /// A text; empty when not given.
    pub(crate) fn text(&self, name: &str) -> String {
        self.one::<String>(name).unwrap_or_default()
    }

    /// A switch.
    pub(crate) fn switch(&self, name: &str) -> bool {
        self.one::<bool>(name).unwrap_or(false)
    }

    /// The values of a flag that may be given several times, in the order in which they were.
    pub(crate) fn many<T: Clone + Send + Sync + 'static>(&self, name: &str) -> Vec<T> {
        self.matches.try_get_many::<T>(name).ok().flatten().map(|values| values.cloned().collect()).unwrap_or_default()
    }
}
