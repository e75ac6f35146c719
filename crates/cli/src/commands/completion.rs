//! Completion scripts and man pages, generated from the command tree.

use crate::error::CliError;
use clap::Args;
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
pub(crate) fn complete(args: &CompletionArgs, mut root: clap::Command) -> Result<(), CliError> {
    use std::io::Write as _;
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut root, "swarmlite", &mut script);
    let script = super::name_completion::extend_script(args.shell, &String::from_utf8_lossy(&script));
    let written = std::io::stdout().lock().write_all(script.as_bytes());
    written.map_err(|e| CliError::text(format!("cannot write the completion script: {e}")))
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
