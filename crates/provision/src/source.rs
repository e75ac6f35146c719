//! Finds the software for each machine: in the files of `--package`, in a release, or in this program's own binary.

use crate::context::Context;
use crate::error::cannot_read;
use crate::facts::Facts;
use crate::release::{Location, MAX_BYTES, Release, environment};
use crate::software::{Kind, Software};
use crate::ssh::Destination;
use deploy::CommandError;
use std::path::{Path, PathBuf};

/// The user's choice of the software to install.
pub struct SourceOptions {
    /// The packages, archives or binaries.
    pub packages: Vec<PathBuf>,
    /// The directory or URL of a release.
    pub release: Option<String>,
    /// The public key that signed the release.
    pub key: Option<String>,
    /// Whether this program's own binary can run a node.
    pub has_daemon: bool,
}

/// The software that is available to a command.
pub struct Source {
    /// The files of `--package`, or this program's own binary.
    pub(crate) local: Vec<Software>,
    /// Whether the user chose the software.
    pub(crate) is_explicit: bool,
    release: Option<Release>,
    key: Option<String>,
}

// === impl SourceOptions ===

impl SourceOptions {
    /// Reads the local files, or verifies the signature and the version of the release that the user named.
    pub async fn open(&self, ctx: &dyn Context) -> Result<Source, CommandError> {
        let mut source = Source { local: Vec::new(), is_explicit: true, release: None, key: self.key.clone() };
        if !self.packages.is_empty() {
            source.local = read_files(ctx, &self.packages).await?;
        } else if let Some(location) = self.release.clone().or_else(|| environment("SWARMLITE_RELEASE")) {
            source.release = Some(Release::open(ctx.disk(), Location::parse(&location)?, self.key.as_deref()).await?);
        } else {
            source.is_explicit = false;
            if self.has_daemon {
                let path = std::env::current_exe().map_err(|e| {
                    CommandError::text(format!(
                        "cannot find this program's binary ({e}): pass a Swarmlite binary or .deb file with --package"
                    ))
                })?;
                source.local = read_files(ctx, &[path]).await?;
            }
        }
        Ok(source)
    }
}

async fn read_files(ctx: &dyn Context, paths: &[PathBuf]) -> Result<Vec<Software>, CommandError> {
    let mut all: Vec<Software> = Vec::new();
    for path in paths {
        let content = ctx.disk().read_prefix(path, MAX_BYTES + 1).await.map_err(|e| cannot_read(path, e))?;
        let content = content.ok_or_else(|| cannot_read(path, "no such file or directory"))?;
        let unusable = |reason: &str| CommandError::text(format!("cannot install {}: {reason}", path.display()));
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
    pub(crate) async fn release(&mut self, ctx: &dyn Context) -> Result<Option<&Release>, CommandError> {
        if self.release.is_none()
            && !self.is_explicit
            && let Some(location) = Location::built_in()?
        {
            self.release = Some(Release::open(ctx.disk(), location, self.key.as_deref()).await?);
        }
        if self.release.is_none() && self.local.is_empty() {
            return Err(CommandError::text(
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
        ctx: &dyn Context,
        machines: &[(&Destination, &Facts)],
    ) -> Result<Vec<Software>, CommandError> {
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
                CommandError::text(format!("{destination}: cannot get Swarmlite for {architecture}: {reason}"))
            })?);
        }
        self.local.extend(fetched);
        Ok(self.local)
    }
}

async fn fetch_file(ctx: &dyn Context, release: &Release, architecture: &str, kind: Kind) -> Result<Software, String> {
    let location = release.location();
    let missing = |what: &str| {
        format!("the release at {location} has no {what}: use a release that has one, or pass a build with --package")
    };
    let name = kind.release_file(architecture).ok_or_else(|| missing("file for this architecture"))?;
    if matches!(location, Location::Url(_)) && release.checksums().contains_key(&name) {
        ctx.warn(&format!("Downloading {location}/{name}"));
    }
    let content = release.file(&name).await.map_err(|error| error.to_string())?;
    let content = content.ok_or_else(|| missing(&format!("file for this architecture ({name})")))?;
    let software = Software::identify(Path::new(&name), content).map_err(|reason| format!("{name}: {reason}"))?;
    if software.architecture != architecture || software.kind != kind {
        return Err(format!("{name} does not contain what its name says: report this to the release's publisher"));
    }
    Ok(software)
}
