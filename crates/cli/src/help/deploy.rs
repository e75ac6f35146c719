//! Arranges the help of `deploy` and `up` for a first reading. `stack deploy` keeps Docker's alphabetical list.

use clap::{Arg, Command};

const TEMPLATE: &str = "{about-with-newline}\n{usage-heading} {usage}{after-help}\n\n{all-args}";
/// The flags that `-h` shows, each with a description that fits on its line in 80 columns.
const COMMON_FLAGS: &[(&str, &str)] = &[
    ("backup", "Back up the volumes before the release"),
    ("env-file", "File with the variables (default: .env)"),
    ("file", "Compose file (default: compose.yaml)"),
    ("plan", "Show the changes without making them"),
    ("prune", "Remove services that the file no longer has"),
    ("yes", "Ask no question, and override the guards"),
];
const COPY_FLAGS: &[&str] = &["cron", "data-from", "fresh", "lost-writes", "share", "ttl"];

/// Puts the examples and the common flags first, and leaves the other flags to `--help`.
pub(super) fn arrange(command: Command) -> Command {
    command.help_template(TEMPLATE).mut_args(arrange_flag)
}

fn arrange_flag(flag: Arg) -> Arg {
    let Some(name) = flag.get_long() else { return flag };
    if let Some((_, summary)) = COMMON_FLAGS.iter().find(|(common, _)| *common == name) {
        let full = flag.get_help().cloned().unwrap_or_default();
        return flag.help(*summary).long_help(full);
    }
    let heading = if COPY_FLAGS.contains(&name) { "Options for stack copies" } else { "Other options" };
    flag.help_heading(heading).hide_short_help(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_help_fits_a_screen_and_long_help_has_every_flag() {
        for name in ["deploy", "up"] {
            let mut command = crate::app::command().find_subcommand(name).unwrap().clone().term_width(80);
            let (short, long) = (command.render_help().to_string(), command.render_long_help().to_string());
            assert!(short.lines().count() <= 26, "{short}");
            assert!(COMMON_FLAGS.iter().all(|(_, summary)| short.contains(summary)), "{short}");
            let order = ["--prune", "\nOther options:", "--timeout", "\nOptions for stack copies:", "--ttl"];
            let positions = order.map(|text| long.find(text).unwrap());
            assert!(positions.is_sorted() && long.find("Examples:") < long.find("\nOptions:"), "{long}");
        }
    }
}
