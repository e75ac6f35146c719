//! The definition of one flag of `service create` and `service update`: how it is parsed and applied to a spec.

use super::changes;
use super::flags::Flags;
use super::removal::{Removals, remove_matching};
use crate::error::CliError;
use crate::opts::{self, or_empty};
use clap::builder::{TypedValueParser, ValueParser};
use clap::{Arg, ArgAction};
use docker_api::ServiceSpec;
use labels::{Label, ValueType};
use std::collections::BTreeMap;

/// Applies a flag to a spec. Called only if the flag or its `--…-rm` counterpart was given.
type ApplyFn = dyn Fn(&Flags, &mut Removals, &mut ServiceSpec) -> Result<(), CliError>;

/// A service flag. The free functions in this module construct the common kinds.
pub(super) struct Flag {
    /// The clap argument as `service create` defines it.
    arg: Arg,
    /// The value parser of `--…-rm`. Set only for list flags, which `service update` offers as a pair, such as
    /// `--env-add` and `--env-rm`.
    rm_parser: Option<ValueParser>,
    change: Box<ApplyFn>,
}

/// Creates a single-valued flag that sets one field of the spec.
pub(super) fn value<T: Clone + Send + Sync + 'static>(
    name: &'static str,
    value: &'static str,
    parser: impl TypedValueParser<Value = T>,
    field: fn(&mut ServiceSpec) -> &mut T,
) -> Flag {
    Flag::new(name, value, parser).on_apply(move |flags, _, spec| {
        if let Some(new) = flags.one(name) {
            *field(spec) = new;
        }
        Ok(())
    })
}

/// Creates a boolean flag that sets one field of the spec.
pub(super) fn switch(name: &'static str, field: fn(&mut ServiceSpec) -> &mut bool) -> Flag {
    Flag::switch(name).on_apply(move |flags, _, spec| {
        *field(spec) = flags.switch(name);
        Ok(())
    })
}

/// Creates a flag for key-value pairs.
pub(super) fn map(name: &'static str, field: fn(&mut ServiceSpec) -> &mut BTreeMap<String, String>) -> Flag {
    Flag::new(name, "list", opts::label).list().on_apply(move |flags, removals, spec| {
        changes::pairs(flags, removals, name, field(spec));
        Ok(())
    })
}

/// Creates a flag for an unordered list. An update sorts the list, so that reordering flags does not change the
/// service. `normalize` prepares entries for comparison.
pub(super) fn sorted(
    name: &'static str,
    parser: impl TypedValueParser<Value = String>,
    normalize: fn(&str) -> String,
    field: fn(&mut ServiceSpec) -> &mut Vec<String>,
) -> Flag {
    Flag::new(name, "list", parser).list().on_apply(move |flags, removals, spec| {
        let list = field(spec);
        list.extend(flags.many::<String>(name));
        removals.remove_each(flags, &format!("{name}-rm"), |named| {
            remove_matching(list, |entry| normalize(entry) == normalize(named))
        });
        if !flags.is_create() {
            list.sort();
            list.dedup();
        }
        Ok(())
    })
}

/// Creates a flag that Docker does not have. Its value is stored as a service label, so that the unmodified Docker CLI
/// and stack files can set it too. An empty value removes the label. The label's declaration determines the flag's name
/// and parser.
pub(super) fn label(key: &'static str) -> Flag {
    match declaration(key).value {
        ValueType::Choice(words) => label_with(key, "string", or_empty(opts::one_of(words))),
        ValueType::Duration => label_with(key, "duration", or_empty(opts::duration)),
        ValueType::Size => label_with(key, "bytes", or_empty(opts::bytes)),
        ValueType::Count => label_with(key, "uint", or_empty(opts::uint)),
        ValueType::Percent => label_with(key, "percent", opts::text),
        ValueType::Schedule => label_with(key, "cron", opts::text),
        ValueType::TimeZone => label_with(key, "zone", opts::text),
        ValueType::Options => label_with(key, "options", opts::text),
        ValueType::List => label_with(key, "list", opts::text),
        ValueType::Text => label_with(key, "string", opts::text),
    }
}

/// Like [`label`], with a custom parser.
pub(super) fn label_with(
    key: &'static str,
    value: &'static str,
    parser: impl TypedValueParser<Value = String>,
) -> Flag {
    let labels::Flag::Named(name) = declaration(key).flag else { panic!("the label {key} declares no flag") };
    Flag::new(name, value, parser).on_apply(move |flags, _, spec| {
        match flags.text(name).trim() {
            "" => drop(spec.labels.remove(key)),
            text => drop(spec.labels.insert(key.to_owned(), text.to_owned())),
        }
        Ok(())
    })
}

fn declaration(key: &str) -> &'static Label {
    labels::find(key).expect("the flag table uses the constants of declared labels")
}

// === impl Flag ===

impl Flag {
    /// Creates a flag that takes a value and does not change the spec.
    pub(super) fn new(name: &'static str, value: &'static str, parser: impl TypedValueParser) -> Flag {
        let arg = Arg::new(name).long(name).value_name(value).value_parser(ValueParser::new(parser));
        // Like Docker, accept any following argument as the value, including negative numbers and words that start with
        // a dash.
        Flag { arg: arg.allow_hyphen_values(true), rm_parser: None, change: Box::new(|_, _, _| Ok(())) }
    }

    /// Creates a boolean flag that does not change the spec.
    pub(super) fn switch(name: &'static str) -> Flag {
        let arg = Arg::new(name).long(name).action(ArgAction::SetTrue).value_parser(ValueParser::bool());
        Flag { arg, rm_parser: None, change: Box::new(|_, _, _| Ok(())) }
    }

    pub(super) fn short(self, short: char) -> Flag {
        Flag { arg: self.arg.short(short), ..self }
    }

    pub(super) fn help(self, help: &'static str) -> Flag {
        Flag { arg: self.arg.help(help), ..self }
    }

    /// Makes the flag repeatable, with the same name in `service create` and `service update`.
    pub(super) fn repeated(self) -> Flag {
        Flag { arg: self.arg.action(ArgAction::Append), ..self }
    }

    /// Makes the flag a list, from which an update can remove entries.
    pub(super) fn list(self) -> Flag {
        self.list_with_rm_parser(ValueParser::string())
    }

    /// Like `list`, with a custom parser for `--…-rm`.
    pub(super) fn list_with_rm_parser(self, rm_parser: impl Into<ValueParser>) -> Flag {
        Flag { rm_parser: Some(rm_parser.into()), ..self.repeated() }
    }

    pub(super) fn on_apply(
        self,
        change: impl Fn(&Flags, &mut Removals, &mut ServiceSpec) -> Result<(), CliError> + 'static,
    ) -> Flag {
        Flag { change: Box::new(change), ..self }
    }

    /// Applies the flag to the spec if the user gave it.
    pub(super) fn apply(&self, flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
        let name = self.arg.get_id().as_str();
        let given = flags.any_given(|given| given == name || given.strip_suffix("-rm") == Some(name));
        if given { (self.change)(flags, removals, spec) } else { Ok(()) }
    }

    /// Returns the clap arguments for `create` or for `update`.
    pub(super) fn args(self, is_create: bool) -> Vec<Arg> {
        let Some(rm_parser) = self.rm_parser.filter(|_| !is_create) else { return vec![self.arg] };
        let name = self.arg.get_id().to_string();
        let help = self.arg.get_help().map(ToString::to_string).unwrap_or_default();
        let help = lowercase_initial(&help);
        // The help text after the first comma describes the syntax of a value to add. Omit that part for `--…-rm`,
        // which often takes only a name.
        let subject = help.split_once(", ").map_or(help.as_str(), |(subject, _)| subject);
        let add = self.arg.long(format!("{name}-add")).short(None).help(format!("Add or update: {help}"));
        let rm = Arg::new(format!("{name}-rm")).long(format!("{name}-rm")).help(format!("Remove: {subject}"));
        let rm = rm.action(ArgAction::Append).value_parser(rm_parser).allow_hyphen_values(true);
        vec![add.value_name("list"), rm.value_name("list")]
    }
}

/// Lowercases the first letter of a text, unless it starts an acronym such as DNS.
fn lowercase_initial(text: &str) -> String {
    match text.split_at_checked(1) {
        Some((initial, rest)) if !rest.starts_with(char::is_uppercase) => initial.to_lowercase() + rest,
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use labels::{Flag, Object};

    #[test]
    fn declared_flags_exist() {
        let mut root = crate::app::command();
        root.build();
        for (object, noun) in [(Object::Service, "service"), (Object::Swarm, "swarm"), (Object::Node, "node")] {
            let update = root.find_subcommand(noun).unwrap().find_subcommand("update").unwrap();
            for label in labels::of(object) {
                let flag = match label.flag {
                    Flag::None => continue,
                    Flag::Named(name) => name.to_owned(),
                    Flag::Repeated(name) => format!("{name}-add"),
                    Flag::Policy => "policy".to_owned(),
                };
                assert!(update.get_arguments().any(|arg| arg.get_long() == Some(flag.as_str())), "{label:?}");
            }
        }
    }

    fn no_flags() -> super::Flags {
        let matches = clap::ArgMatches::default();
        <crate::commands::service::args::UpdateArgs as clap::FromArgMatches>::from_arg_matches(&matches).unwrap().0
    }

    #[test]
    fn every_row_reads_declared_flags_with_their_types() {
        let flags = no_flags();
        for flag in [true, false].into_iter().flat_map(crate::commands::service::flag_table::flags) {
            (flag.change)(&flags, &mut Default::default(), &mut Default::default()).unwrap();
        }
    }

    #[test]
    #[should_panic = "no service flag is named replica"]
    fn wrong_name_is_not_taken_for_an_absent_flag() {
        no_flags().given("replica");
    }

    #[test]
    #[should_panic = "replicas does not have the type i64"]
    fn wrong_type_is_not_taken_for_an_absent_flag() {
        no_flags().one::<i64>("replicas");
    }
}
