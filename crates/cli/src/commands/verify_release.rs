//! The `verify-release` command, which checks a downloaded release. It needs no daemon.

use super::provisioning::KeyFlag;
use crate::error::CliError;
use clap::Args;
use provision::release::{Location, Release, VERSION};
use std::io::Write as _;
use std::path::PathBuf;

/// Arguments of `verify-release`.
#[derive(Args, Debug)]
pub(crate) struct VerifyReleaseArgs {
    #[command(flatten)]
    key: KeyFlag,
    /// Directory with SHA256SUMS, SHA256SUMS.minisig and at least one other file of the release
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

/// Runs the command. It prints nothing unless all checks pass.
pub(crate) async fn run(args: &VerifyReleaseArgs) -> Result<(), CliError> {
    let location = Location::Directory(args.directory.clone());
    let release = Release::open(seams::real::env().disk, location, args.key.release_key.as_deref()).await?;
    let mut lines = Vec::new();
    for name in release.checksums().keys() {
        if release.file(name).await?.is_some() {
            lines.push(format!("{name}: OK"));
        }
    }
    if lines.is_empty() {
        return Err(CliError::text(format!(
            "{} has none of the files that SHA256SUMS lists: put them there under their original names",
            args.directory.display()
        )));
    }
    writeln!(std::io::stdout().lock(), "Verified the signature of swarmlite {VERSION}.\n{}", lines.join("\n"))
        .map_err(|error| CliError::text(format!("cannot write the output: {error}")))
}
