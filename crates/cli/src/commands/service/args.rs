//! Registers the flag table of `service create` and `service update` with clap.

use super::flag_table;
use super::flags::Flags;
use clap::{Arg, ArgMatches};

/// The arguments of `service create` if `CREATES` is true, otherwise those of `service update`. In addition to flags,
/// `create` takes an image and a command, and `update` takes a service.
#[derive(Debug, Clone)]
pub(crate) struct ServiceArgs<const CREATES: bool>(pub(crate) Flags);

pub(crate) type CreateArgs = ServiceArgs<true>;
pub(crate) type UpdateArgs = ServiceArgs<false>;

/// Returns the arguments of one of the commands.
fn declare(is_create: bool) -> impl Iterator<Item = Arg> {
    let positional = if is_create {
        Arg::new("words")
            .num_args(1..)
            .trailing_var_arg(true)
            .value_name("IMAGE [COMMAND] [ARG...]")
            .help("Image, optionally followed by a command and its arguments")
    } else {
        Arg::new("service").value_name("SERVICE").help("Service to update")
    };
    let flags = flag_table::flags(is_create).into_iter().flat_map(move |flag| flag.args(is_create));
    flags.chain([positional.required(true)])
}

// === impl ServiceArgs ===

impl<const CREATES: bool> clap::Args for ServiceArgs<CREATES> {
    fn augment_args(command: clap::Command) -> clap::Command {
        command.args(declare(CREATES)).override_usage(if CREATES {
            "swarmlite service create [OPTIONS] IMAGE [COMMAND] [ARG...]"
        } else {
            "swarmlite service update [OPTIONS] SERVICE"
        })
    }
    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        Self::augment_args(command)
    }
}

impl<const CREATES: bool> clap::FromArgMatches for ServiceArgs<CREATES> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(ServiceArgs(Flags::new(matches.clone(), CREATES, declare(true).chain(declare(false)).collect())))
    }
    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
