//! Replaces the relative mounts of a stack, whose sources the nodes do not have, with configs and volumes.
//!
//! A source keeps the meaning that it has in the running stack, and one that exists on a node stays a bind mount. `rule`
//! decides about the others, from what `content` finds on this machine.

mod content;
mod rule;
#[cfg(test)]
mod tests;

use crate::client::{ClientError, decode, escape};
use crate::error::CliError;
use content::Content;
use deploy::Context;
use docker_api::{
    BindOptions, ConfigReference, ContainerSpec, Data, FileTarget, HostPaths, HostPathsRequest, Mount, SecretOrConfig,
    SecretOrConfigSpec, Service, ServiceSpec, SwarmVolume, VolumeOptions,
};
use labels::RELATIVE_MOUNT;
use model::limits::{CONFIG_BYTES_LIMIT, DEPENDENCY_NAME_CHARS_MAX};
use rule::Meaning;
use sha2::{Digest as _, Sha256};
use stack::{Diagnostic, Origin, STACK_LABEL, Stack};
use std::collections::BTreeMap;
use std::path::Path;

/// The number of hexadecimal digits of the content's hash in the name of a config.
const HASH_CHARS: usize = 12;

/// A relative source with its mounts.
struct Source<'a> {
    stack: &'a str,
    absolute: String,
    /// The path from the directory of the Compose file.
    path: String,
    origin: Origin,
    needs_writes: bool,
    /// At least one mount, each with the name of its service.
    mounts: Vec<(String, Mount)>,
    /// The meaning of the source in the running stack, or `None` if it is new or a bind mount.
    earlier: Option<Meaning>,
    /// The host paths that the running stack binds in its place.
    earlier_binds: Vec<String>,
}

/// Replaces the stack's relative mounts, and prints a note for each that the user should know about.
pub(super) async fn replace(ctx: &dyn Context, name: &str, stack: &mut Stack) -> Result<(), CliError> {
    if stack.relative_sources.is_empty() || !deploy::is_swarmlite(ctx).await? {
        return Ok(());
    }
    let running: Vec<Service> = deploy::stack_services(ctx, name).await?;
    let running: Vec<ServiceSpec> = running.into_iter().map(|service| service.spec).collect();
    let configs: Vec<SecretOrConfig> = deploy::stack_configs(ctx, name).await?;
    let sources = sources(name, stack, &running, &Vec::from_iter(configs.into_iter().map(|config| config.spec)));
    let undecided = sources.iter().filter(|source| source.earlier.is_none());
    let paths = undecided.flat_map(|source| source.earlier_binds.iter().chain([&source.absolute])).cloned().collect();
    let Some(on_nodes) = find_on_nodes(ctx, paths).await? else {
        if sources.iter().all(|source| source.earlier.is_none()) {
            ctx.warn("Note: relative mounts need their paths on the nodes until all nodes run this release");
            return Ok(());
        }
        return Err(CliError::text(
            "cannot add a relative mount while a node runs an earlier release: upgrade all nodes",
        ));
    };
    match convert(stack, &sources, &on_nodes) {
        Ok(notes) => deploy::print_notes(ctx, &notes),
        Err(errors) => return Err(CliError::text(format!("{}Nothing was changed.", format_errors(&errors)))),
    }
    note_unused_volumes(ctx, &sources, &on_nodes).await
}

/// Points out the volume of a removed stack that a new bind mount takes the place of.
async fn note_unused_volumes(ctx: &dyn Context, sources: &[Source<'_>], on_nodes: &HostPaths) -> Result<(), CliError> {
    for source in sources.iter().filter(|source| source.stays_bind(on_nodes) && source.earlier_binds.is_empty()) {
        let (name, Source { path, absolute, .. }) = (source.name(), source);
        match ctx.client().get::<SwarmVolume>(&format!("/swarmlite/volumes/{}", escape(&name)), &[]).await {
            Ok(volume) if volume.services.is_empty() => ctx.warn(&format!(
                "Note: `{path}` mounts {absolute}, which exists on a node, and not the earlier volume {name}; for that \
                 volume's data, mount the named volume `{}` instead",
                source.key()
            )),
            Ok(_) | Err(ClientError::Daemon { status: 400 | 404, .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Keeps the line breaks, which a [`Diagnostic`] escapes.
fn format_errors(errors: &[Diagnostic]) -> String {
    let lines = errors.iter().flat_map(|error| {
        error.text.lines().map(str::to_owned).enumerate().map(|(number, text)| match number {
            0 => Diagnostic { text, ..error.clone() },
            _ => Diagnostic { text, location: None, key: String::new() },
        })
    });
    lines.map(|line| line.to_string() + "\n").collect()
}

/// Looks for paths on the nodes. Returns `None` if a node runs an earlier release.
async fn find_on_nodes(ctx: &dyn Context, paths: Vec<String>) -> Result<Option<HostPaths>, CliError> {
    // A limited user can neither bind the paths of a node, nor learn about them.
    if paths.is_empty() || deploy::is_limited(ctx).await {
        return Ok(Some(HostPaths::default()));
    }
    match ctx.client().post("/swarmlite/host-paths", &[], &HostPathsRequest { paths }).await {
        Ok(body) => Ok(Some(decode("POST /swarmlite/host-paths", &body)?)),
        Err(ClientError::Daemon { status: 404 | 501, .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn mounts_of(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task_template.container_spec.iter().flat_map(|container| &container.mounts)
}

/// Returns the stack's relative sources. One with an option of bind mounts, such as `create_host_path`, is meant for the
/// nodes, and is left out.
fn sources<'a>(
    name: &'a str,
    stack: &Stack,
    running: &[ServiceSpec],
    configs: &[SecretOrConfigSpec],
) -> Vec<Source<'a>> {
    let mut binds: BTreeMap<&str, Vec<(String, Mount)>> = BTreeMap::new();
    for spec in stack.services.iter().map(|service| &service.spec) {
        for mount in mounts_of(spec).filter(|mount| mount.kind == "bind") {
            binds.entry(&mount.source).or_default().push((spec.name.clone(), mount.clone()));
        }
    }
    let is_plain =
        |(_, mount): &(String, Mount)| mount.bind_options.as_ref().is_none_or(|o| *o == BindOptions::default());
    let sources = stack.relative_sources.iter().filter_map(|(absolute, relative)| {
        let mut source = Source {
            stack: name,
            absolute: absolute.clone(),
            path: relative.path.clone(),
            origin: relative.origin.clone(),
            needs_writes: relative.needs_writes,
            mounts: binds.remove(absolute.as_str()).filter(|mounts| mounts.iter().all(is_plain))?,
            earlier: None,
            earlier_binds: Vec::new(),
        };
        let sent = configs.iter().filter(|config| config.labels.get(RELATIVE_MOUNT) == Some(&relative.path));
        let sent: Vec<&String> = sent.map(|config| &config.name).collect();
        running.iter().for_each(|spec| source.recall(spec, &sent));
        Some(source)
    });
    sources.collect()
}

/// Changes the stack, and returns the notes or all errors.
fn convert(
    stack: &mut Stack,
    sources: &[Source<'_>],
    on_nodes: &HostPaths,
) -> Result<Vec<Diagnostic>, Vec<Diagnostic>> {
    let (mut notes, mut errors, mut decided) = (Vec::new(), Vec::new(), Vec::new());
    for source in sources {
        if source.stays_bind(on_nodes) {
            notes.extend(source.bind_note(on_nodes).map(|text| source.diagnostic(text)));
            continue;
        }
        match source.decide(on_nodes) {
            Ok((meaning, content)) => decided.push((source, meaning, content)),
            Err(text) => errors.push(source.diagnostic(text)),
        }
    }
    let volumes: Vec<&Source<'_>> =
        decided.iter().filter(|(_, meaning, _)| *meaning == Meaning::Data).map(|d| d.0).collect();
    for (source, meaning, mut content) in decided {
        let inner = volumes.iter().filter(|volume| volume.path != source.path);
        let inner: Vec<&Path> =
            inner.filter_map(|v| Path::new(&v.absolute).strip_prefix(&source.absolute).ok()).collect();
        inner.iter().for_each(|path| content.omit(path));
        let is_inside = volumes.iter().any(|volume| Path::new(&source.absolute).starts_with(&volume.absolute));
        if meaning == Meaning::Data && source.is_written() && content::has_files(Path::new(&source.absolute)) {
            let text =
                format!("`{}` stays a volume, so its files are not sent; if they should be, add `:ro`", source.path);
            notes.push(source.diagnostic(text));
        }
        let result = match meaning {
            Meaning::Data if inner.is_empty() => source.use_volume(stack),
            Meaning::Configuration if content.has_files() || !is_inside && inner.is_empty() => {
                source.send(stack, content)
            }
            _ => Err(format!(
                "`{}` shares data with another mount, but their volumes would be separate: mount one named volume in \
                 both places, with `volume.subpath` for the inner one",
                source.path
            )),
        };
        match result {
            Ok(note) => notes.extend((source.earlier != Some(meaning)).then(|| source.diagnostic(note))),
            Err(text) => errors.push(source.diagnostic(text)),
        }
    }
    if errors.is_empty() { Ok(notes) } else { Err(errors) }
}

// === impl Source ===

impl Source<'_> {
    fn diagnostic(&self, text: String) -> Diagnostic {
        Diagnostic { location: Some(self.origin.location.clone()), key: self.origin.key.clone(), text }
    }

    fn is_written(&self) -> bool {
        self.mounts.iter().any(|(_, mount)| !mount.read_only)
    }

    fn is_source_of(&self, mount: &Mount) -> bool {
        mount.kind == "bind" && mount.source == self.absolute
    }

    /// Returns the path as a name, such as `db-data` for `./db/data`.
    fn key(&self) -> String {
        let words = self.path.split(|c: char| !c.is_ascii_alphanumeric() && !"_.-".contains(c));
        let words: Vec<&str> = words.map(|word| word.trim_matches('.')).filter(|word| !word.is_empty()).collect();
        if words.is_empty() { "files".to_owned() } else { words.join("-") }
    }

    /// Returns the name of the source's volume, with which the names of its configs start.
    fn name(&self) -> String {
        format!("{}_{}", self.stack, self.key())
    }

    fn labels(&self) -> BTreeMap<String, String> {
        compact::map([(STACK_LABEL.to_owned(), self.stack.to_owned()), (RELATIVE_MOUNT.to_owned(), self.path.clone())])
    }

    /// Takes note of what a running service has in the place of this source. `sent` names the source's configs.
    fn recall(&mut self, running: &ServiceSpec, sent: &[&String]) {
        let mut configs = running.task_template.container_spec.iter().flat_map(|container| &container.configs);
        if configs.any(|config| sent.contains(&&config.config_name)) {
            self.earlier.get_or_insert(Meaning::Configuration);
        }
        for mount in mounts_of(running) {
            let is_replaced = |(service, own): &(String, Mount)| *service == running.name && own.target == mount.target;
            if mount.volume_options.as_ref().is_some_and(|volume| volume.labels.get(RELATIVE_MOUNT) == Some(&self.path))
            {
                // A user who adds `:ro` to the last writable mount asks for the local files.
                if mount.read_only || self.is_written() || !self.mounts.iter().any(is_replaced) {
                    self.earlier = Some(Meaning::Data);
                }
            } else if self.is_source_of(mount)
                || mount.kind == "bind" && !mount.read_only && self.mounts.iter().any(is_replaced)
            {
                self.earlier_binds.push(mount.source.clone());
            }
        }
    }

    fn stays_bind(&self, on_nodes: &HostPaths) -> bool {
        let may_exist = !on_nodes.unsearched.is_empty() && self.earlier_binds.contains(&self.absolute);
        self.earlier.is_none() && (may_exist || on_nodes.found.contains_key(&self.absolute))
    }

    /// Returns the note for a new bind mount that only some nodes can serve.
    fn bind_note(&self, on_nodes: &HostPaths) -> Option<String> {
        let nodes = on_nodes.found.get(&self.absolute).filter(|nodes| (nodes.len() as u64) < on_nodes.searched)?;
        (!self.earlier_binds.contains(&self.absolute)).then(|| {
            format!(
                "`{}` is not sent, because {} exists on {}; tasks fail on the other nodes, so add a placement \
                 constraint, or deploy from a machine that is not a node",
                self.path,
                self.absolute,
                nodes.join(", ")
            )
        })
    }

    /// Returns the meaning of a source that is no bind mount, or the error for the user.
    fn decide(&self, on_nodes: &HostPaths) -> Result<(Meaning, Content), String> {
        let mounts: Vec<&Mount> = self.mounts.iter().map(|(_, mount)| mount).collect();
        let may_exist = |path: &String| on_nodes.found.contains_key(path) || !on_nodes.unsearched.is_empty();
        if let Some(bound) = self.earlier_binds.iter().find(|path| self.is_written() && may_exist(path)) {
            return Err(self.question(&format!("would replace {bound}, which the running service writes to"), bound));
        }
        if self.earlier == Some(Meaning::Data) {
            return Ok((Meaning::Data, Content::Absent));
        }
        let ask = |reason: &str| self.question(reason, self.earlier_binds.first().unwrap_or(&self.absolute));
        let content =
            Content::read(Path::new(&self.absolute)).map_err(|error| ask(&format!("cannot be sent: {error}")))?;
        match (
            rule::meaning(&self.path, &mounts, &content).map_err(|reason| ask(&reason))?,
            on_nodes.unsearched.first(),
        ) {
            (Meaning::Data, _) if self.earlier.is_some() => Err(ask("was sent earlier, but is now missing or empty")),
            (Meaning::Data, Some(node)) => Err(ask(&format!("may have data on node {node}, which does not answer"))),
            (Meaning::Configuration, _) if self.needs_writes => {
                Err(ask("is declared writable, but sent files are read-only"))
            }
            (meaning, _) => Ok((meaning, content)),
        }
    }

    /// Returns an error that shows the line for each meaning of the source.
    fn question(&self, reason: &str, host_path: &str) -> String {
        let (path, target, key) = (&self.path, &self.mounts[0].1.target, self.key());
        let is_file =
            Path::new(&self.absolute).is_file() || !Path::new(&self.absolute).is_dir() && rule::names_file(target);
        let (volume, advice) = match is_file {
            true => (format!("{key}:/data"), "keep data in a volume, and make the program store the file there"),
            false => (format!("{key}:{target}"), "keep data in a volume, which starts empty"),
        };
        format!(
            "`{path}` {reason}. Correct that, or write the line that you mean:\n  \
             - {path}:{target}:ro  # send it from this machine, read-only; it must have content, under {} KiB\n  \
             - {volume}  # {advice}; also add `{key}:` to the top-level `volumes`\n  \
             - {host_path}:{target}{}  # use this path on the nodes",
            CONFIG_BYTES_LIMIT >> 10,
            if self.is_written() { "" } else { ":ro" }
        )
    }

    /// Replaces the mounts with a volume of the stack, and returns the note.
    fn use_volume(&self, stack: &mut Stack) -> Result<String, String> {
        let (name, path) = (self.name(), &self.path);
        if stack.services.iter().flat_map(|service| mounts_of(&service.spec)).any(|mount| mount.source == name) {
            return Err(format!("`{path}` would become volume {name}, which another mount uses: rename one of them"));
        }
        for mount in containers(stack).flat_map(|container| &mut container.mounts).filter(|m| self.is_source_of(m)) {
            (mount.kind, mount.source, mount.bind_options) = ("volume".to_owned(), name.clone(), None);
            mount.volume_options = Some(VolumeOptions { labels: self.labels(), ..VolumeOptions::default() });
        }
        Ok(format!("`{path}` has no files on this machine, so it becomes volume {name}"))
    }

    /// Replaces the mounts with a config of the stack, and returns the note.
    fn send(&self, stack: &mut Stack, mut content: Content) -> Result<String, String> {
        for container in containers(stack) {
            for mount in container.mounts.iter().filter(|mount| self.is_source_of(mount)) {
                add_mount_points(&mut content, Path::new(&mount.target), container);
            }
        }
        let is_private = content.is_private();
        let too_large = |error| self.question(&format!("cannot be sent: {error}"), &self.absolute);
        let (data, mode) = content.pack().map_err(too_large)?;
        let hash =
            format!("{:x}", Sha256::new().chain_update(&self.path).chain_update([0]).chain_update(&data).finalize());
        let name = format!("{:.*}-{hash:.HASH_CHARS$}", DEPENDENCY_NAME_CHARS_MAX - HASH_CHARS - 1, self.name());
        for container in containers(stack) {
            let mut ids = container.user.split(':').map(|id| id.parse::<u32>().unwrap_or(0).to_string());
            let [uid, gid] = [ids.next(), ids.next()].map(|id| id.unwrap_or_else(|| "0".to_owned()));
            for mount in container.mounts.extract_if(.., |mount| self.is_source_of(mount)) {
                let target =
                    Path::new(&mount.target).components().collect::<std::path::PathBuf>().display().to_string();
                let file = Some(FileTarget { name: target, uid: uid.clone(), gid: gid.clone(), mode });
                container.configs.push(ConfigReference {
                    config_name: name.clone(),
                    file,
                    ..ConfigReference::default()
                });
            }
        }
        stack.origins.insert(("config".to_owned(), name.clone()), self.origin.clone());
        stack.configs.push(SecretOrConfigSpec { name, labels: self.labels(), data: Data(data), ..Default::default() });
        let readers = if is_private {
            "; with its modes, a container reads all of it only as root or a numeric `user`"
        } else {
            ""
        };
        Ok(format!("`{}` is sent with the stack as a config, and mounted read-only{readers}", self.path))
    }
}

fn containers(stack: &mut Stack) -> impl Iterator<Item = &mut ContainerSpec> {
    stack.services.iter_mut().flat_map(|service| &mut service.spec.task_template.container_spec)
}

/// Adds a mount point for everything that the container mounts below `target`. The engine cannot create one in a
/// read-only directory.
fn add_mount_points(content: &mut Content, target: &Path, container: &ContainerSpec) {
    let is_file = |mount: &Mount| {
        mount.kind == "bind"
            && Path::new(&mount.source).metadata().map_or(rule::names_file(&mount.target), |found| !found.is_dir())
    };
    let files = container.configs.iter().flat_map(|c| &c.file).chain(container.secrets.iter().flat_map(|s| &s.file));
    let files = files.map(|file| (&file.name, file.mode & FileTarget::DIRECTORY == 0));
    for (path, is_file) in container.mounts.iter().map(|mount| (&mount.target, is_file(mount))).chain(files) {
        if let Ok(inner) = Path::new(path).strip_prefix(target) {
            content.add_mount_point(inner, is_file);
        }
    }
}
