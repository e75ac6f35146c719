//! A flag of `service create` and `service update`: how it is read, and what it changes in a spec.

use super::flags::Flags;
use super::removal::{Removals, remove_matching};
use crate::error::CliError;
use crate::opts;
use clap::builder::{TypedValueParser, ValueParser};
use clap::{Arg, ArgAction};
use docker_api::ServiceSpec;
use std::collections::BTreeMap;

/// What a flag changes in a spec. It is asked only when the flag, or its `--…-rm`, was given.
type ApplyFn = dyn Fn(&Flags, &mut Removals, &mut ServiceSpec) -> Result<(), CliError>;

/// A flag. The functions below make those of a common kind.
pub(super) struct Flag {
    /// As `create` has it.
    arg: Arg,
    /// For a list, how its `--…-rm` is read: `update` has `--…-add` and `--…-rm` in its place.
    rm_parser: Option<ValueParser>,
    change: Box<ApplyFn>,
}

/// A flag with one value, which has a place of its own in the spec.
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

/// A switch that has a place of its own in the spec.
pub(super) fn switch(name: &'static str, field: fn(&mut ServiceSpec) -> &mut bool) -> Flag {
    Flag::switch(name).on_apply(move |flags, _, spec| {
        *field(spec) = flags.switch(name);
        Ok(())
    })
}

/// Pairs of a key and a value.
pub(super) fn map(name: &'static str, field: fn(&mut ServiceSpec) -> &mut BTreeMap<String, String>) -> Flag {
    Flag::new(name, "list", opts::label).list().on_apply(move |flags, removals, spec| {
        let map = field(spec);
        removals.remove_each(flags, &format!("{name}-rm"), |named| map.remove(opts::key(named)).is_some());
        map.extend(flags.many::<(String, String)>(name));
        Ok(())
    })
}

/// A list whose order means nothing: an update sorts it, so that the order of the flags is no change of the service.
/// `plain` gives entries the form in which they can be compared.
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

/// What Docker does not have: the text becomes a label of the service, so that the unmodified Docker CLI and stack files
/// can say the same. An empty one takes the label away.
pub(super) fn label(
    name: &'static str,
    value: &'static str,
    parser: impl TypedValueParser<Value = String>,
    label: &'static str,
) -> Flag {
    Flag::new(name, value, parser).on_apply(move |flags, _, spec| {
        match flags.text(name).trim() {
            "" => drop(spec.labels.remove(label)),
            text => drop(spec.labels.insert(label.to_owned(), text.to_owned())),
        }
        Ok(())
    })
}

// === impl Flag ===

impl Flag {
    /// One that changes nothing by itself.
    pub(super) fn new(name: &'static str, value: &'static str, parser: impl TypedValueParser) -> Flag {
        let arg = Arg::new(name).long(name).value_name(value).value_parser(ValueParser::new(parser));
        // A number may be negative, and a word may begin with a dash: Docker takes what follows, whatever it is.
        Flag { arg: arg.allow_hyphen_values(true), rm_parser: None, change: Box::new(|_, _, _| Ok(())) }
    }

    /// A switch that changes nothing by itself.
    pub(super) fn switch(name: &'static str) -> Flag {
        let arg = Arg::new(name).long(name).action(ArgAction::SetTrue);
        Flag { arg, rm_parser: None, change: Box::new(|_, _, _| Ok(())) }
    }

    pub(super) fn short(self, short: char) -> Flag {
        Flag { arg: self.arg.short(short), ..self }
    }

    pub(super) fn help(self, help: &'static str) -> Flag {
        Flag { arg: self.arg.help(help), ..self }
    }

    /// It may be given several times, and is called the same in both commands.
    pub(super) fn repeated(self) -> Flag {
        Flag { arg: self.arg.action(ArgAction::Append), ..self }
    }

    /// It is a list, from which an update can remove.
    pub(super) fn list(self) -> Flag {
        self.list_with_rm_parser(ValueParser::string())
    }

    /// The same, where what is removed is read in a way of its own.
    pub(super) fn list_with_rm_parser(self, rm_parser: impl Into<ValueParser>) -> Flag {
        Flag { rm_parser: Some(rm_parser.into()), ..self.repeated() }
    }

    pub(super) fn on_apply(
        self,
        change: impl Fn(&Flags, &mut Removals, &mut ServiceSpec) -> Result<(), CliError> + 'static,
    ) -> Flag {
        Flag { change: Box::new(change), ..self }
    }

    /// Changes the spec, if the user gave the flag.
    pub(super) fn apply(&self, flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
        let name = self.arg.get_id().as_str();
        let given = flags.any_given(|given| given == name || given.strip_suffix("-rm") == Some(name));
        if given { (self.change)(flags, removals, spec) } else { Ok(()) }
    }

    /// What `create`, or `update`, has of it.
    pub(super) fn args(self, is_create: bool) -> Vec<Arg> {
        let Some(rm_parser) = self.rm_parser.filter(|_| !is_create) else { return vec![self.arg] };
        let name = self.arg.get_id().to_string();
        let help = self.arg.get_help().map(ToString::to_string).unwrap_or_default().to_lowercase();
        let add = self.arg.long(format!("{name}-add")).short(None).help(format!("Add or update: {help}"));
        let rm = Arg::new(format!("{name}-rm")).long(format!("{name}-rm")).help(format!("Remove: {help}"));
        let rm = rm.action(ArgAction::Append).value_parser(rm_parser).allow_hyphen_values(true);
        vec![add.value_name("list"), rm.value_name("list")]
    }
}
