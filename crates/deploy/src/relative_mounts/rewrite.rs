//! Replaces the mounts of relative sources according to their plans.
//!
//! Nested sources have a volume each. A container that mounts the outer one also gets the inner one at its place.

use super::checkout::Checkout;
use super::content::{Content, Entry, KEY_MARK, Kind, READ_ONLY_BITS, are_equivalent};
use super::guess::names_file;
use super::rule::{Plan, Refusal};
use super::source::{Facts, Source, inside, mounts_of};
use crate::context::Context;
use docker_api::client::escape;
use docker_api::{
    ConfigReference, ContainerSpec, Data, FileTarget, Mount, SecretOrConfig, SecretOrConfigSpec, VolumeOptions,
};
use images::FilesImage;
use labels::TRACKED_FILES;
use model::limits::{CONFIG_BYTES_LIMIT, DEPENDENCY_NAME_CHARS_MAX};
use model::{FILE_SUBPATH, FileVersions, PROJECT_FILES_NAME};
use ring::digest::{SHA256, digest};
use stack::{Diagnostic, LargeArchive, Stack};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The number of hexadecimal digits of the content's hash in the name of a config.
const HASH_CHARS: usize = 12;

/// The plans of a stack's sources, with what is needed to carry them out.
pub(super) struct Rewriter<'a> {
    pub(super) ctx: &'a dyn Context,
    pub(super) checkout: &'a dyn Checkout,
    pub(super) facts: &'a Facts,
    pub(super) plans: &'a [(&'a Source, Plan)],
}

/// The name of each source's config and the mode of its target, by the source's path.
type Configs<'a> = BTreeMap<&'a str, (String, u32)>;

fn containers(stack: &Stack) -> impl Iterator<Item = &ContainerSpec> {
    stack.services.iter().flat_map(|service| &service.spec.task_template.container_spec)
}

fn join(target: &str, rest: impl AsRef<Path>) -> String {
    Path::new(target).join(rest).components().collect::<PathBuf>().display().to_string()
}

/// Returns the numeric user and group of a container. Each is 0 if it is a name or absent.
fn user_of(container: &ContainerSpec) -> (u32, u32) {
    let mut ids = container.user.split(':').map(|id| id.parse().unwrap_or(0));
    (ids.next().unwrap_or(0), ids.next().unwrap_or(0))
}

/// Returns the file with which the volume of an untracked file starts.
fn untracked_file(source: &Source, facts: &Facts) -> Entry {
    let content = source.content(false).ok();
    let has_key = content.is_some_and(|all| all.has_credentials() || all.has_wireguard_key());
    // In a copy, an empty file would replace the original's first content, unless the application has changed that.
    let is_first = !source.is_volume() || source.earlier.is_inherited && source.needs_writes && !has_key;
    match content.and_then(Content::root) {
        Some(file) if source.is_text_file() && is_first && !facts.has_file(source) => file.clone(),
        Some(file) => Entry { mode: file.mode, owner: file.owner, ..Entry::empty(Kind::File) },
        // The image's user is unknown.
        None => Entry { mode: 0o666, ..Entry::empty(Kind::File) },
    }
}

fn refer(container: &mut ContainerSpec, target: String, (name, mode): &(String, u32)) {
    let (uid, gid) = user_of(container);
    let file = Some(FileTarget { name: target, uid: uid.to_string(), gid: gid.to_string(), mode: *mode });
    container.configs.push(ConfigReference { config_name: name.clone(), file, ..ConfigReference::default() });
}

impl Rewriter<'_> {
    /// Changes the stack, and returns the errors.
    pub(super) async fn rewrite(&self, stack: &mut Stack) -> Vec<Diagnostic> {
        let (mut configs, mut errors) = (Configs::new(), Vec::new());
        let mut volumes = BTreeSet::new();
        volumes.extend(stack.services.iter().flat_map(|service| mounts_of(&service.spec)).map(|m| m.source.clone()));
        for (source, plan) in self.plans {
            let (path, name) = (source.path.as_str(), self.facts.name(&source.path));
            let config = match *plan {
                Plan::Send { is_tracked } => self.send(stack, source, is_tracked).await.map(Some),
                Plan::Volume { .. } if !volumes.insert(name.clone()) => {
                    Err(format!("`{path}` would become volume {name}, which another mount uses: rename one of them"))
                }
                Plan::Volume { is_tracked } => {
                    // The manager searches again, and may reach a node that was silent.
                    let may_exist = |place: &&String| self.facts.on_nodes.is_some() && self.facts.may_exist(place);
                    let places: Vec<String> = source.places.iter().filter(may_exist).cloned().collect();
                    let can_adopt = !self.holds_file(path) || self.facts.has_file(source);
                    stack.directories.extend((!places.is_empty() && can_adopt).then_some((name, places)));
                    self.deliver(stack, source, is_tracked).await
                }
                Plan::Bind(_) | Plan::Part(_) => Ok(None),
            };
            match config {
                Ok(config) => configs.extend(config.map(|config| (path, config))),
                Err(text) => errors.push(source.diagnostic(text)),
            }
        }
        for container in stack.services.iter_mut().flat_map(|service| &mut service.spec.task_template.container_spec) {
            self.replace_mounts(container, &configs);
        }
        errors
    }

    fn plan_of(&self, path: &str) -> Option<&(&Source, Plan)> {
        self.plans.iter().find(|(source, _)| source.path == path)
    }

    /// Returns true if the volume of this source has a single file.
    fn holds_file(&self, path: &str) -> bool {
        match self.plan_of(path).filter(|(source, _)| !source.is_volume()) {
            Some((source, _)) => source.needs_subpath(self.facts),
            None => self.facts.volumes.get(path).is_some_and(|options| options.subpath == FILE_SUBPATH),
        }
    }

    /// Returns the paths of the volumes that appear inside a source, each with the way to it.
    fn inner_volumes(&self, source: &Source, plan: &Plan) -> Vec<(&str, &Path)> {
        let planned =
            self.plans.iter().filter(|(_, plan)| matches!(plan, Plan::Volume { .. })).map(|(own, _)| &own.path);
        // The data of an inner source stays visible after its own mount was removed.
        let is_volume = matches!(plan, Plan::Volume { .. } | Plan::Part(_));
        let keeps = is_volume && (self.facts.is_compose || !source.is_new());
        let former = self.facts.volumes.keys().filter(|path| keeps && self.plan_of(path).is_none());
        let all = planned.chain(former).filter(|_| is_volume || *plan == Plan::Send { is_tracked: true });
        all.filter_map(|path| Some((path.as_str(), inside(&source.path, path)?))).collect()
    }

    fn replace_mounts(&self, container: &mut ContainerSpec, configs: &Configs<'_>) {
        let (mut deliveries, mut inner) = (BTreeMap::new(), Vec::new());
        for (source, plan) in self.plans {
            for mount in container.mounts.iter_mut().filter(|mount| source.is_source_of(mount)) {
                for (path, rest) in self.inner_volumes(source, plan) {
                    let target = join(&mount.target, rest);
                    inner.push((path, Mount { target, read_only: mount.read_only, ..Mount::default() }));
                }
                let path = match plan {
                    Plan::Send { .. } => continue,
                    Plan::Bind(host_path) => {
                        mount.source.clone_from(host_path);
                        continue;
                    }
                    Plan::Volume { .. } => &source.path,
                    Plan::Part(outer) => outer,
                };
                self.use_volume(mount, path, inside(path, &source.path));
                deliveries.insert(path.as_str(), mount.target.clone());
            }
            let sent: Vec<Mount> = container
                .mounts
                .extract_if(.., |m| matches!(plan, Plan::Send { .. }) && source.is_source_of(m))
                .collect();
            if let Some(config) = configs.get(source.path.as_str()) {
                sent.iter().for_each(|mount| refer(container, join(&mount.target, ""), config));
            }
        }
        for (path, mut mount) in inner {
            let files = container.configs.iter().flat_map(|config| &config.file).map(|file| &file.name);
            let mut taken = container.mounts.iter().map(|mount| &mount.target).chain(files);
            if !taken.any(|target| Path::new(target) == Path::new(&mount.target)) {
                self.use_volume(&mut mount, path, None);
                deliveries.insert(path, mount.target.clone());
                container.mounts.push(mount);
            }
        }
        for (path, target) in deliveries {
            if let (Some(config), Some((_, Plan::Volume { .. }))) = (configs.get(path), self.plan_of(path)) {
                refer(container, join(&target, PROJECT_FILES_NAME), config);
            }
        }
    }

    fn use_volume(&self, mount: &mut Mount, path: &str, part: Option<&Path>) {
        let file = self.holds_file(path).then_some(Path::new(FILE_SUBPATH));
        let subpath = part.or(file).map(|rest| rest.display().to_string()).unwrap_or_default();
        // A bind mount hides the image's files. A volume that starts empty still takes them, for the sake of their owner.
        let is_filled = self.plan_of(path).is_some_and(|(source, plan)| {
            *plan == Plan::Volume { is_tracked: true }
                || self.facts.server_path(source).is_some_and(|(_, at)| at.has_data)
        });
        let mut running = self
            .facts
            .running
            .iter()
            .flat_map(mounts_of)
            .filter(|m| super::source::path_of(m).is_some_and(|own| own == path));
        let was_filled = running.any(|m| m.volume_options.as_ref().is_some_and(|o| o.no_copy && o.subpath.is_empty()));
        let no_copy = is_filled || was_filled || !subpath.is_empty();
        (mount.kind, mount.source, mount.bind_options) = ("volume".to_owned(), self.facts.name(path), None);
        mount.volume_options =
            Some(VolumeOptions { labels: self.facts.labels(path), no_copy, subpath, ..Default::default() });
    }

    /// Returns everything that a container mounts below a read-only mount of the source, where the engine cannot create
    /// mount points.
    fn mount_points(&self, stack: &Stack, source: &Source, plan: &Plan) -> BTreeMap<PathBuf, Kind> {
        let kind = |is_file| if is_file { Kind::File } else { Kind::Directory };
        let is_file = |m: &Mount| m.kind == "bind" && self.checkout.is_file(&m.source).unwrap_or(names_file(&m.target));
        let is_read_only = |m: &&Mount| source.is_source_of(m) && (m.read_only || matches!(plan, Plan::Send { .. }));
        let mut points = BTreeMap::new();
        for container in containers(stack) {
            for outer in container.mounts.iter().filter(is_read_only) {
                let files = container
                    .configs
                    .iter()
                    .flat_map(|c| &c.file)
                    .chain(container.secrets.iter().flat_map(|s| &s.file));
                let files = files.map(|file| (&file.name, file.mode & FileTarget::DIRECTORY == 0));
                for (target, is_file) in container.mounts.iter().map(|m| (&m.target, is_file(m))).chain(files) {
                    points.extend(inside(&outer.target, target).map(|rest| (rest.to_owned(), kind(is_file))));
                }
            }
        }
        let inner = self.inner_volumes(source, plan).into_iter();
        points.extend(inner.map(|(path, rest)| (rest.to_owned(), kind(self.holds_file(path)))));
        points
    }

    /// Fails if `stack deploy` would give nested sources separate data.
    fn check_nesting(&self, source: &Source, has_files: bool) -> Result<(), String> {
        let mut volumes = self.plans.iter().filter(|(_, plan)| matches!(plan, Plan::Volume { .. }));
        let is_nested = volumes.any(|(other, _)| {
            let (own, its) = (&source.absolute, &other.absolute);
            inside(own, its).or(inside(its, own)).is_some()
        });
        if has_files || !is_nested || self.facts.is_compose || source.earlier.is_tracked || source.is_volume() {
            return Ok(());
        }
        Err(format!(
            "`{}` shares data with another mount, but their volumes would be separate: run `swarmlite deploy`, or mount \
             one named volume in both places, with `volume.subpath` for the inner one",
            source.path
        ))
    }

    /// Adds the config of a source that is mounted read-only.
    async fn send(&self, stack: &mut Stack, source: &Source, is_tracked: bool) -> Result<(String, u32), String> {
        let mut content = source.content(is_tracked).map_err(|reason| source.question(&reason))?.clone();
        if is_tracked {
            let untracked = source.untracked_configuration(self.facts).entries;
            untracked.into_iter().for_each(|(path, entry)| _ = content.entries.entry(path).or_insert(entry));
            content.trim();
        }
        for (volume, _) in self.plans.iter().filter(|(_, plan)| matches!(plan, Plan::Volume { .. })) {
            inside(&source.absolute, &volume.absolute).into_iter().for_each(|rest| content.omit(rest));
        }
        self.check_nesting(source, content.has_files())?;
        content.add(Path::new(""), Kind::Directory);
        let mount_points = self.mount_points(stack, source, &Plan::Send { is_tracked });
        let is_missed = |path: &&PathBuf| !path.ancestors().any(|own| mount_points.contains_key(own));
        let checks_keys = is_tracked && self.facts.is_compose && source.is_new();
        if let Some(key) = source.untracked_credentials().find(is_missed).filter(|_| checks_keys) {
            let (file, target) = (join(&source.path, key), join(&source.mounts[0].1.target, key));
            return Err(format!(
                "`{file}` is a private key or a `.env` file that Git does not track, so it is not sent with `{}`: add it \
                 to `secrets` with the target {target}, or hide it with the mount `/dev/null:{target}:ro`",
                source.path
            ));
        }
        for (path, kind) in mount_points {
            content.add(&path, kind);
        }
        let (data, mode) = content.pack().map_err(|error| source.question(&format!("cannot be sent: {error}")))?;
        let name = self.config_name(source, &data);
        // A source that is sent already keeps its meaning, but must not take a first key along.
        let has_key = !is_tracked && self.facts.is_compose && source.local.git.is_some() && content.has_active_key();
        if let Some((old, _)) = source.earlier.config.as_ref().filter(|old| has_key && old.0 != name) {
            let config = self.ctx.client().get::<SecretOrConfig>(&format!("/configs/{}", escape(old)), &[]).await;
            if !config.is_ok_and(|config| String::from_utf8_lossy(&config.spec.data.0).contains(KEY_MARK)) {
                return Err(Refusal::UntrackedKey.message(source, self.facts));
            }
        }
        // Releases up to 0.4.0 sent the permissions that the umask had left.
        let mask =
            if source.local.git.as_ref().is_some_and(|git| git.has_strict_umask) { 0o700 } else { READ_ONLY_BITS };
        let running =
            source.earlier.config.as_ref().filter(|(_, old)| (old ^ mode) & (mask | FileTarget::DIRECTORY) == 0);
        if let Some(old) = running.filter(|old| old.0 != name && mode & FileTarget::DIRECTORY != 0) {
            let config = self.ctx.client().get::<SecretOrConfig>(&format!("/configs/{}", escape(&old.0)), &[]).await;
            if config.is_ok_and(|config| are_equivalent(&config.spec.data.0, &data, mask)) {
                return Ok(old.clone());
            }
        }
        self.add_config(stack, source, &name, data, is_tracked);
        Ok(running.filter(|old| old.0 == name).cloned().unwrap_or((name, mode)))
    }

    /// Adds the config that nodes deliver into the source's volume, unless an empty volume is enough.
    async fn deliver(
        &self,
        stack: &mut Stack,
        source: &Source,
        is_tracked: bool,
    ) -> Result<Option<(String, u32)>, String> {
        self.check_nesting(source, false)?;
        let plan = Plan::Volume { is_tracked };
        let mut content = source.content(true).cloned().unwrap_or_default();
        if !is_tracked {
            let has_data = content.has_files();
            content.entries.retain(|_, entry| entry.kind == Kind::Directory && !has_data);
        }
        self.inner_volumes(source, &plan).iter().for_each(|(_, rest)| content.omit(rest));
        if self.holds_file(&source.path) {
            // An untracked file is delivered once, because other checkouts have other content or none.
            if source.is_volume() && !is_tracked && source.earlier.config.is_some() {
                return Ok(source.earlier.config.clone());
            }
            let file = content.root().cloned().unwrap_or_else(|| untracked_file(source, self.facts));
            content.entries = BTreeMap::from([(FILE_SUBPATH.into(), file)]);
        } else if source.is_local_file == Some(true) {
            content = Content::default();
        }
        let mut needed = self.mount_points(stack, source, &plan);
        let parts =
            self.plans.iter().filter(|(part, plan)| *plan == Plan::Part(source.path.clone()) && !part.is_file());
        let parts = Vec::from_iter(parts.filter_map(|(part, _)| inside(&source.path, &part.path)));
        needed.extend(parts.iter().map(|rest| (rest.to_path_buf(), Kind::Directory)));
        needed.retain(|_, kind| *kind == Kind::Directory);
        needed.keys().for_each(|path| content.add(path, Kind::Directory));
        let has_it = |mount: &Mount| {
            let mut sources = self.plans.iter().map(|(other, _)| other).filter(|other| other.is_source_of(mount));
            sources.any(|other| other.path == source.path || inside(&other.path, &source.path).is_some())
        };
        let writes = |c: &&ContainerSpec| c.mounts.iter().any(|mount| !mount.read_only && has_it(mount));
        if let Some(user) = containers(stack).filter(writes).map(user_of).find(|(uid, _)| *uid != 0) {
            if source.is_in_home() {
                content.add(Path::new(""), Kind::Directory);
            }
            // The files of the checkout's owner go to the service's user.
            let maker = content.entries.values().next().map(|first| first.owner.0).filter(|uid| *uid != user.0);
            content.entries.values_mut().filter(|e| Some(e.owner.0) == maker).for_each(|entry| entry.owner = user);
        }
        let is_plain =
            content.entries.len() < 2 && content.root().is_none_or(|r| r.owner == (0, 0) && r.mode & 0o002 == 0);
        let is_in_use = source.is_volume() && !source.earlier.is_inherited;
        let is_needed =
            is_tracked || content.has_files() || !parts.is_empty() || is_in_use && source.earlier.config.is_some();
        if !is_needed && (is_in_use || is_plain) {
            return Ok(None);
        }
        // Owners, modes and empty directories differ between checkouts, and must not replace tasks.
        let mut identity = PROJECT_FILES_NAME.to_owned();
        let files = content.files().map(|(name, file)| (name, format!("{} {}", file.mode & 0o100, file.id())));
        for (name, id) in files.chain(needed.keys().map(|name| (name, String::new()))) {
            identity += &format!("\0{}\0{id}", name.display());
        }
        let name = self.config_name(source, identity.as_bytes());
        if self.facts.configs.iter().all(|config| config.name != name) {
            let history = if is_tracked { self.checkout.history(&source.absolute).await } else { FileVersions::new() };
            let data = content.pack_for_volume(history).or_else(|_| content.pack_for_volume(FileVersions::new()));
            let data = data.map_err(|error| source.question(&format!("cannot be sent: {error}")))?;
            self.add_config(stack, source, &name, data, is_tracked);
        }
        Ok(Some((name, FileTarget::DIRECTORY | READ_ONLY_BITS)))
    }

    fn config_name(&self, source: &Source, identity: &[u8]) -> String {
        let hash = hex::encode(digest(&SHA256, &[source.path.as_bytes(), &[0], identity].concat()).as_ref());
        format!("{:.*}-{hash:.HASH_CHARS$}", DEPENDENCY_NAME_CHARS_MAX - HASH_CHARS - 1, self.facts.name(&source.path))
    }

    fn add_config(&self, stack: &mut Stack, source: &Source, name: &str, mut data: Vec<u8>, is_tracked: bool) {
        if data.len() >= CONFIG_BYTES_LIMIT {
            let tag = hex::encode(digest(&SHA256, source.path.as_bytes()).as_ref());
            let image = format!("{}-files:{tag:.HASH_CHARS$}", self.facts.stack.to_lowercase());
            let link = FilesImage::new(data.clone()).link.encode();
            stack
                .archives
                .insert(name.to_owned(), LargeArchive { image, data: Data(std::mem::replace(&mut data, link)) });
        }
        let mut labels = self.facts.labels(&source.path);
        labels.extend(is_tracked.then(|| (TRACKED_FILES.to_owned(), "true".to_owned())));
        stack.origins.insert(("config".to_owned(), name.to_owned()), source.origin.clone());
        stack.configs.push(SecretOrConfigSpec {
            name: name.to_owned(),
            labels,
            data: Data(data),
            ..Default::default()
        });
    }
}
