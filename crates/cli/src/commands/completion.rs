//! Completion scripts and man pages, generated from the command tree.

use crate::error::CliError;
use clap::{Arg, ArgAction, Args};
use clap_complete::Shell;
use std::path::PathBuf;

/// Arguments of `completion`.
#[derive(Args, Debug)]
pub(crate) struct CompletionArgs {
    /// Shell to generate the script for
    #[arg(value_enum)]
    shell: Shell,
}

/// Arguments of `man`.
#[derive(Args, Debug)]
pub(crate) struct ManArgs {
    /// Output directory
    directory: PathBuf,
}

/// Prints a completion script.
pub(crate) fn complete(args: &CompletionArgs, root: clap::Command) -> Result<(), CliError> {
    use std::io::Write as _;
    let script = script(args.shell, root);
    let written = std::io::stdout().lock().write_all(script.as_bytes());
    written.map_err(|e| CliError::text(format!("cannot write the completion script: {e}")))
}

fn script(shell: Shell, root: clap::Command) -> String {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut with_plain_switches(root), "swarmlite", &mut script);
    super::name_completion::extend_script(shell, &String::from_utf8_lossy(&script))
}

/// Removes the optional `=false` from boolean flags. A script would otherwise complete the next word as their value.
fn with_plain_switches(command: clap::Command) -> clap::Command {
    let to_switch = |arg: Arg| {
        let arg = arg.action(ArgAction::SetTrue).num_args(0).require_equals(false).value_name(None);
        let arg = arg.default_value(None).default_missing_values([""; 0]).value_parser(clap::value_parser!(bool));
        arg.hide_default_value(false).hide_possible_values(false)
    };
    command
        .mut_args(|arg| if arg.is_require_equals_set() { to_switch(arg) } else { arg })
        .mut_subcommands(with_plain_switches)
}

/// Writes a page for every command into an existing directory: `swarmlite.1`, `swarmlite-service-create.1`, …
pub(crate) fn man(args: &ManArgs, root: clap::Command) -> Result<(), CliError> {
    let failed = |e| CliError::text(format!("cannot write the man pages to {}: {e}", args.directory.display()));
    clap_mangen::generate_to(root, &args.directory).map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_flags_with_a_separate_value_take_the_next_word() {
        with_plain_switches(crate::app::command()).debug_assert();
        let script = script(Shell::Fish, crate::app::command());
        let takes_word = |flag: &str| {
            script
                .lines()
                .find(|line| line.contains("subcommand run\"") && line.contains(flag))
                .unwrap()
                .contains("' -r")
        };
        assert_eq!([" -l rm ", " -l no-tty ", " -l user "].map(takes_word), [false, false, true]);
    }

    #[test]
    fn every_command_has_a_man_page() {
        let directory = tempfile::tempdir().unwrap();
        man(&ManArgs { directory: directory.path().to_owned() }, crate::app::command()).unwrap();
        for name in ["swarmlite.1", "swarmlite-service-create.1"] {
            assert!(directory.path().join(name).is_file(), "{name}");
        }
        assert_eq!(directory.path().join("swarmlite-daemon.1").is_file(), cfg!(daemon));
        assert!(man(&ManArgs { directory: "/nonexistent/man".into() }, crate::app::command()).is_err());
    }

    #[test]
    fn man_pages_include_examples_without_styles() {
        let root = crate::app::command();
        let mut page = Vec::new();
        clap_mangen::Man::new(root.find_subcommand("simulate").unwrap().clone()).render(&mut page).unwrap();
        let page = String::from_utf8(page).unwrap();
        assert!(page.contains("\n  swarmlite simulate ") && !page.contains('\x1b'), "{page}");
    }
}
