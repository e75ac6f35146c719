//! The facts that the declaration of a label states, and the macro that declares labels.

/// The declaration of a label.
#[derive(Debug)]
pub struct Label {
    /// The label's key.
    pub name: &'static str,
    /// The heading under which `docs/reference/labels.md` lists the label.
    pub section: &'static str,
    /// The kinds of objects that carry the label. A service or the swarm rejects the labels of other kinds.
    pub objects: &'static [Object],
    /// The type of the value.
    pub value: ValueType,
    /// The flag that sets the label.
    pub flag: Flag,
    /// The users or programs that may set the label.
    pub set_by: SetBy,
    /// The treatment of the label in a stack copy.
    pub in_copy: InCopy,
    /// The treatment of the value in a debug bundle.
    pub in_bundle: InBundle,
    /// The meaning of the value, in Markdown. The reference prints it after the words of a [`ValueType::Choice`].
    pub description: &'static str,
    /// The value or behavior without the label, in Markdown.
    pub default: &'static str,
}

/// A kind of object that has labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Object {
    /// A service.
    Service,
    /// The swarm.
    Swarm,
    /// A node.
    Node,
    /// A secret.
    Secret,
    /// A config.
    Config,
    /// A volume.
    Volume,
    /// A task's container.
    Container,
}

/// The type of a label's value. It selects the parser of the label's flag. The daemon may accept fewer values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueType {
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A duration in Go's syntax.
    Duration,
    /// A number of bytes, with an optional unit.
    Size,
    /// An unsigned integer.
    Count,
    /// A percentage.
    Percent,
    /// A cron schedule.
    Schedule,
    /// The name of a time zone.
    TimeZone,
    /// Comma-separated `NAME=VALUE` options, or a keyword.
    Options,
    /// Comma-separated entries.
    List,
    /// Any other text.
    Text,
}

/// The flag that sets a label, in the `create` or `update` command of the label's object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flag {
    /// No flag other than `--label` and `--label-add`.
    None,
    /// `--NAME`.
    Named(&'static str),
    /// `--NAME` to create, and `--NAME-add` and `--NAME-rm` to update.
    Repeated(&'static str),
    /// `--policy`, with the part of the label's name after [`POLICY_PREFIX`](crate::POLICY_PREFIX).
    Policy,
}

/// The users or programs that may set a label.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetBy {
    /// Any user who may write the object. Access control must check the parsed value, unless that is harmless.
    Writer,
    /// Only administrators.
    Admin,
    /// Only Swarmlite itself. The name must start with `com.swarmlite.`, which is denied to limited users.
    Swarmlite,
}

/// The treatment of a label when a stack becomes a stack copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InCopy {
    /// The copy has the same value.
    Kept,
    /// The copy's service, secret or config loses the label. The text, if any, tells the user the consequence.
    Removed(Option<&'static str>),
    /// The copy loses the label together with its backups, also on containers and in any letter case.
    RemovedWithBackups,
    /// `deploy/src/copy/rewrite.rs` has code for the label, which changes or checks the value, or omits the service.
    Custom,
    /// A Compose file does not define the label.
    NotInStack,
}

/// The treatment of a label's value in a debug bundle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InBundle {
    /// The bundle contains the value, which must never be a credential, a command or personal data.
    Shown,
    /// The value is replaced, also in messages that quote it.
    Hidden,
}

/// Defines a constant with the name of each label, and the static `$list` with their declarations. A label therefore
/// has a constant only if it states every field of [`Label`] and is in the list.
macro_rules! declare {
    ($list:ident: $($section:literal {
        $($constant:ident = $name:literal { $($field:ident: $value:expr,)* })*
    })*) => {
        $($(
            #[doc = concat!("The label `", $name, "`.")]
            pub const $constant: &str = $name;
        )*)*

        pub(crate) static $list: &[$crate::label::Label] =
            &[$($($crate::label::Label { name: $name, section: $section, $($field: $value,)* },)*)*];
    };
}

pub(crate) use declare;
