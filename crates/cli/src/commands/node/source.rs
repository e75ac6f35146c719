//! Finds the software for each machine: in the files of `--package`, in a release, or in this program's own binary.

use super::facts::Facts;
use super::software::{Kind, Software};
use crate::context::{Context, cannot_read};
use crate::error::CliError;
use crate::release::{KeyFlag, Location, MAX_BYTES, Release, environment};
use crate::ssh::Destination;
use std::path::{Path, PathBuf};

/// The flags that select the software to install.
#[derive(clap::Args, Debug)]
pub(crate) struct SourceFlags {
    /// Package (.deb or .rpm), archive or binary to install instead of this binary; repeat the flag for several
    /// architectures
    #[arg(long, value_name = "FILE")]
    package: Vec<PathBuf>,
    /// Directory or URL of the release to install, which must have this CLI's version (default: $SWARMLITE_RELEASE)
    #[arg(long, value_name = "DIR|URL", conflicts_with = "package")]
    release: Option<String>,
    #[command(flatten)]
    key: KeyFlag,
}

/// The software that is available to a command.
pub(crate) struct Source {
    /// The files of `--package`, or this program's own binary.
    pub(super) local: Vec<Software>,
    /// Whether the user chose the software.
    pub(super) is_explicit: bool,
    release: Option<Release>,
    key: KeyFlag,
}

// === impl SourceFlags ===

impl SourceFlags {
    /// Reads the local files, or verifies the signature and the version of the release that the user named.
    pub(crate) async fn open(&self, ctx: &Context) -> Result<Source, CliError> {
        let mut source = Source { local: Vec::new(), is_explicit: true, release: None, key: self.key.clone() };
        if !self.package.is_empty() {
            source.local = read_files(ctx, &self.package).await?;
        } else if let Some(location) = self.release.clone().or_else(|| environment("SWARMLITE_RELEASE")) {
            source.release = Some(Release::open(ctx.disk.clone(), Location::parse(&location)?, &self.key).await?);
        } else {
            source.is_explicit = false;
            if cfg!(feature = "daemon") {
                let path = std::env::current_exe().map_err(|e| {
                    CliError::text(format!(
                        "cannot find this program's binary ({e}): pass a Swarmlite binary or .deb file with --package"
                    ))
                })?;
                source.local = read_files(ctx, &[path]).await?;
            }
        }
        Ok(source)
    }
}

async fn read_files(ctx: &Context, paths: &[PathBuf]) -> Result<Vec<Software>, CliError> {
    let mut all: Vec<Software> = Vec::new();
    for path in paths {
        let content = ctx.disk.read_prefix(path, MAX_BYTES + 1).await.map_err(|e| cannot_read(path, e))?;
        let content = content.ok_or_else(|| cannot_read(path, "no such file or directory"))?;
        let unusable = |reason: &str| CliError::text(format!("cannot install {}: {reason}", path.display()));
        let software = Software::identify(path, content).map_err(|reason| unusable(&reason))?;
        if all.iter().any(|other| (other.architecture, other.kind) == (software.architecture, software.kind)) {
            return Err(unusable(
                "for each architecture, --package accepts only one .deb file, one .rpm file and one binary",
            ));
        }
        all.push(software);
    }
    Ok(all)
}

// === impl Source ===

impl Source {
    /// Returns the release that the user named. If the user chose no software, opens the release at the built-in URL.
    /// Returns `None` if only local files are available.
    pub(super) async fn release(&mut self, ctx: &Context) -> Result<Option<&Release>, CliError> {
        if self.release.is_none()
            && !self.is_explicit
            && let Some(location) = Location::built_in()?
        {
            self.release = Some(Release::open(ctx.disk.clone(), location, &self.key).await?);
        }
        if self.release.is_none() && self.local.is_empty() {
            return Err(CliError::text(
                "this build of swarmlite is only a client, so it cannot run on a node: pass a release with --release, \
                 or a full build or a package with --package",
            ));
        }
        Ok(self.release.as_ref())
    }

    /// Returns the local files, followed by the release's files for the machines that no local file suits. Each file is
    /// fetched once, and verified.
    pub(crate) async fn fetch(
        mut self,
        ctx: &Context,
        machines: &[(&Destination, &Facts)],
    ) -> Result<Vec<Software>, CliError> {
        let mut fetched: Vec<Software> = Vec::new();
        for (destination, facts) in machines {
            let (architecture, kind) = (facts.architecture.as_str(), facts.installed_kind());
            let is_fetched = fetched.iter().any(|file| file.architecture == architecture && file.kind == kind);
            if is_fetched || facts.runs(&self.local) || facts.select(&self.local).is_ok() {
                continue;
            }
            // Without a release, the machine's checks report why no local file suits it.
            let Some(release) = self.release(ctx).await? else { break };
            let software = fetch_file(ctx, release, architecture, kind).await;
            fetched.push(software.map_err(|reason| {
                CliError::text(format!("{destination}: cannot get Swarmlite for {architecture}: {reason}"))
            })?);
        }
        self.local.extend(fetched);
        Ok(self.local)
    }
}

async fn fetch_file(ctx: &Context, release: &Release, architecture: &str, kind: Kind) -> Result<Software, String> {
    let location = release.location();
    let missing = |what: &str| {
        format!("the release at {location} has no {what}: use a release that has one, or pass a build with --package")
    };
    let name = kind.release_file(architecture).ok_or_else(|| missing("file for this architecture"))?;
    if matches!(location, Location::Url(_)) && release.checksums().contains_key(&name) {
        ctx.note(format!("Downloading {location}/{name}"));
    }
    let content = release.file(&name).await.map_err(|error| error.to_string())?;
    let content = content.ok_or_else(|| missing(&format!("file for this architecture ({name})")))?;
    let software = Software::identify(Path::new(&name), content).map_err(|reason| format!("{name}: {reason}"))?;
    if software.architecture != architecture || software.kind != kind {
        return Err(format!("{name} does not contain what its name says: report this to the release's publisher"));
    }
    Ok(software)
}
