//! The facts about one relative source: its mounts, its files, and what the swarm already has in its place.

use super::checkout::{Checkout, LocalSource};
use super::content::{Content, Entry};
use super::guess::{self, Meaning};
use docker_api::{BindOptions, HostPath, HostPaths, Mount, SecretOrConfigSpec, ServiceSpec, VolumeOptions};
use labels::{RELATIVE_MOUNT, TRACKED_FILES};
use model::PROJECT_FILES_NAME;
use model::limits::ARCHIVE_BYTES_MAX;
use stack::{Diagnostic, Origin, STACK_LABEL, Stack};
use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};

/// The words that mark a file as the template of another one.
const TEMPLATE_WORDS: [&str; 4] = ["dist", "example", "sample", "template"];

/// The directories that tools fill for one machine.
const GENERATED: [&str; 4] = [".venv", "__pycache__", "node_modules", "venv"];

/// The state and features of the swarm on which relative mounts depend.
#[derive(Default)]
pub(super) struct Facts {
    pub(super) stack: String,
    /// Whether new sources have the meaning that they have for Docker Compose.
    pub(super) is_compose: bool,
    pub(super) lacks_subpaths: bool,
    pub(super) running: Vec<ServiceSpec>,
    /// The configs of the stack and of its original, possibly without their data.
    pub(super) configs: Vec<SecretOrConfigSpec>,
    /// Present if the stack is a copy.
    pub(super) copy: Option<Original>,
    /// The existing volumes of relative sources, by the source's path.
    pub(super) volumes: BTreeMap<String, VolumeOptions>,
    /// `None` if the nodes were not searched.
    pub(super) on_nodes: Option<HostPaths>,
}

/// The data and mounts that a copy takes from other stacks.
pub(super) struct Original {
    /// The stack whose data it starts with, or empty.
    pub(super) stack: String,
    pub(super) running: Vec<ServiceSpec>,
    pub(super) shared: Vec<String>,
}

/// A relative source with its mounts.
pub(super) struct Source {
    pub(super) absolute: String,
    /// The path from the directory of the Compose file, or from `~`.
    pub(super) path: String,
    pub(super) origin: Origin,
    pub(super) needs_writes: bool,
    /// At least one mount, each with the key of its service.
    pub(super) mounts: Vec<(String, Mount)>,
    /// Whether a service with several tasks mounts it, for writing if any service does.
    pub(super) is_spread: bool,
    /// Whether those tasks would each have their own copy of a volume.
    pub(super) needs_separate_copies: bool,
    /// `None` if this machine lacks it.
    pub(super) is_local_file: Option<bool>,
    pub(super) local: LocalSource,
    pub(super) earlier: Earlier,
    /// The paths at which a node may have it.
    pub(super) places: Vec<String>,
    /// Whether the nodes have nothing there that the project lacks.
    pub(super) is_clean_on_nodes: bool,
    /// Whether the changes that Git's index lacks were left out.
    pub(super) is_staged: bool,
}

/// The replacement of a source in the running stack.
#[derive(Default)]
pub(super) struct Earlier {
    /// `None` if the source is new, a bind mount, or a part of another source's volume.
    pub(super) meaning: Option<Meaning>,
    /// The name of its config, and the mode of the target.
    pub(super) config: Option<(String, u32)>,
    /// Whether that config has only tracked files.
    pub(super) is_tracked: bool,
    pub(super) is_part: bool,
    /// Whether all this describes the original of a copy.
    pub(super) is_inherited: bool,
    /// The host paths that are bound at its targets.
    pub(super) binds: Vec<String>,
}

pub(super) fn mounts_of(spec: &ServiceSpec) -> impl Iterator<Item = &Mount> {
    spec.task_template.container_spec.iter().flat_map(|container| &container.mounts)
}

/// Returns the path of the source that a mount's volume stands for.
pub(super) fn path_of(mount: &Mount) -> Option<&String> {
    mount.volume_options.as_ref()?.labels.get(RELATIVE_MOUNT)
}

/// Returns the way from one source to another one inside it.
pub(super) fn inside<'p>(outer: &str, inner: &'p str) -> Option<&'p Path> {
    let rest = Path::new(inner).strip_prefix(outer).ok()?;
    matches!(rest.components().next(), Some(Component::Normal(_))).then_some(rest)
}

/// Returns a source's path as a name, such as `db-data` for `./db/data`.
pub(super) fn key(path: &str) -> String {
    let words =
        path.split(|c: char| !c.is_ascii_alphanumeric() && !"_.-".contains(c)).map(|word| word.trim_matches('.'));
    let home = path.starts_with('~').then_some("home");
    let words: Vec<&str> = home.into_iter().chain(words).filter(|word| !word.is_empty()).collect();
    if words.is_empty() { "files".to_owned() } else { words.join("-") }
}

fn service_key<'s>(stack: &str, spec: &'s ServiceSpec) -> &'s str {
    spec.name.strip_prefix(stack).and_then(|rest| rest.strip_prefix('_')).unwrap_or(&spec.name)
}

fn is_credential(path: &Path, file: &Entry) -> bool {
    let one = Content { entries: BTreeMap::from([(path.to_owned(), file.clone())]) };
    one.has_credentials() || one.has_wireguard_key() || is_key_file(path)
}

/// Returns true if a file has the extension of a key that is not text.
pub(super) fn is_key_file(path: &Path) -> bool {
    path.extension().is_some_and(|own| ["jks", "key", "p12", "pfx"].iter().any(|known| own == *known))
}

fn has_several_tasks(spec: &ServiceSpec) -> bool {
    let mode = &spec.mode;
    mode.global.is_some() || mode.global_job.is_some() || mode.replicated.as_ref().is_some_and(|r| r.replicas > Some(1))
}

/// Returns the stack's relative sources, each before those inside it.
pub(super) async fn sources(stack: &Stack, facts: &Facts, checkout: &dyn Checkout) -> Vec<Source> {
    let mut binds: BTreeMap<&str, Vec<(&ServiceSpec, &Mount)>> = BTreeMap::new();
    for spec in stack.services.iter().map(|service| &service.spec) {
        mounts_of(spec).filter(|m| m.kind == "bind").for_each(|m| binds.entry(&m.source).or_default().push((spec, m)));
    }
    let mut sources = Vec::new();
    for (absolute, relative) in &stack.relative_sources {
        let Some(mounts) = binds.remove(absolute.as_str()) else { continue };
        let is_read_only = mounts.iter().all(|(_, mount)| mount.read_only);
        let spread =
            || mounts.iter().filter(|(spec, mount)| mount.read_only == is_read_only && has_several_tasks(spec));
        let mut source = Source {
            absolute: absolute.clone(),
            path: relative.path.clone(),
            origin: relative.origin.clone(),
            needs_writes: relative.needs_writes,
            is_spread: spread().next().is_some(),
            needs_separate_copies: spread().any(|(spec, _)| is_read_only || convert::asks_for_separate_copies(spec)),
            mounts: mounts.iter().map(|&(spec, m)| (service_key(&facts.stack, spec).to_owned(), m.clone())).collect(),
            is_local_file: None,
            local: LocalSource { content: Ok(Content::default()), has_files: false, git: None },
            earlier: Earlier::default(),
            places: Vec::new(),
            is_clean_on_nodes: false,
            is_staged: false,
        };
        if !source.is_in_home() {
            (source.is_local_file, source.local) =
                (checkout.is_file(absolute), checkout.read(absolute, is_read_only).await);
        }
        source.earlier = source.recall(&facts.stack, &facts.running, facts);
        if let Some(original) = facts.copy.as_ref().filter(|_| source.is_new()) {
            let mut earlier = source.recall(&original.stack, &original.running, facts);
            earlier.binds.retain(|path| facts.is_compose && original.shared.contains(path));
            source.earlier = Earlier { config: None, is_inherited: true, ..earlier };
        }
        // `stack deploy` leaves these to the nodes, unless `deploy` has replaced them.
        let is_replaced = source.earlier.is_tracked || source.earlier.is_part || source.is_volume();
        let is_for_nodes = source.is_in_home() || source.has_bind_options(true);
        if facts.is_compose || !is_for_nodes || is_replaced && !source.has_bind_options(false) {
            sources.push(source);
        }
    }
    sources
}

// === impl Facts ===

impl Facts {
    /// Returns the name of a source's volume, with which the names of its configs start.
    pub(super) fn name(&self, path: &str) -> String {
        format!("{}_{}", self.stack, key(path))
    }

    pub(super) fn labels(&self, path: &str) -> BTreeMap<String, String> {
        BTreeMap::from([(STACK_LABEL.to_owned(), self.stack.clone()), (RELATIVE_MOUNT.to_owned(), path.to_owned())])
    }

    /// Returns the nodes that have a path.
    pub(super) fn nodes_with(&self, path: &str) -> Option<&Vec<String>> {
        self.on_nodes.as_ref()?.found.get(path)
    }

    pub(super) fn silent_node(&self) -> Option<&String> {
        self.on_nodes.as_ref()?.unsearched.first()
    }

    /// Returns true unless a path that the running stack binds is known to be missing.
    pub(super) fn may_exist(&self, path: &str) -> bool {
        self.nodes_with(path).is_some() || self.silent_node().is_some() || self.is_compose && self.on_nodes.is_none()
    }

    /// Returns true if a node has the source as a single file.
    pub(super) fn has_file(&self, source: &Source) -> bool {
        self.server_path(source).is_some_and(|(_, found)| found.is_file)
    }

    /// Returns the path at which a node has the source, preferably with data.
    pub(super) fn server_path(&self, source: &Source) -> Option<(&String, &HostPath)> {
        let details = &self.on_nodes.as_ref()?.details;
        source.places.iter().filter_map(|place| details.get_key_value(place)).min_by_key(|(_, found)| !found.has_data)
    }
}

// === impl Source ===

impl Source {
    pub(super) fn diagnostic(&self, text: String) -> Diagnostic {
        Diagnostic { location: Some(self.origin.location.clone()), key: self.origin.key.clone(), text }
    }

    pub(super) fn is_in_home(&self) -> bool {
        self.path.starts_with('~')
    }

    pub(super) fn is_written(&self) -> bool {
        self.mounts.iter().any(|(_, mount)| !mount.read_only)
    }

    pub(super) fn is_new(&self) -> bool {
        self.earlier.meaning.is_none() && self.earlier.binds.is_empty() && !self.earlier.is_part
    }

    /// Returns true if it is a volume in the running stack.
    pub(super) fn is_volume(&self) -> bool {
        self.earlier.meaning == Some(Meaning::Data)
    }

    pub(super) fn is_source_of(&self, mount: &Mount) -> bool {
        mount.kind == "bind" && mount.source == self.absolute
    }

    /// Returns true if a mount has an option that only a bind mount can have.
    pub(super) fn has_bind_options(&self, counts_creation: bool) -> bool {
        self.mounts.iter().flat_map(|(_, mount)| &mount.bind_options).any(|options| {
            let create_mountpoint = options.create_mountpoint && !counts_creation;
            *options != BindOptions { create_mountpoint, ..BindOptions::default() }
        })
    }

    /// Returns true if it is a file, or is absent and named like one.
    pub(super) fn is_file(&self) -> bool {
        self.is_local_file
            .unwrap_or_else(|| guess::names_file(&self.path) && guess::names_file(&self.mounts[0].1.target))
    }

    pub(super) fn is_text_file(&self) -> bool {
        self.local.content.as_ref().is_ok_and(Content::is_text_file)
    }

    /// Returns true if a new volume for it holds a single file.
    pub(super) fn needs_subpath(&self, facts: &Facts) -> bool {
        match facts.server_path(self) {
            Some((_, found)) if found.has_data || self.is_local_file.is_none() => found.is_file,
            _ => self.is_file(),
        }
    }

    /// Returns true if Git tracks more than metadata in it.
    pub(super) fn is_tracked(&self) -> bool {
        self.local.git.as_ref().is_some_and(|git| git.content.as_ref().map_or(true, Content::has_files))
    }

    /// Returns its tracked files or all of them, or the end of a sentence that says why they cannot be sent.
    pub(super) fn content(&self, is_tracked: bool) -> Result<&Content, String> {
        let git = self.local.git.as_ref().filter(|_| is_tracked);
        git.map_or(&self.local.content, |git| &git.content).as_ref().map_err(|error| format!("cannot be sent: {error}"))
    }

    /// Returns the tracked files, or the end of a sentence that says why they cannot be sent.
    pub(super) fn tracked_files(&self) -> Result<&Content, String> {
        let content = self.content(true)?;
        content.pack_for_volume(Default::default()).map_err(|error| format!("cannot be sent: {error}"))?;
        if self.is_written() && content.has_active_key() { Err(guess::HAS_CREDENTIALS.into()) } else { Ok(content) }
    }

    /// Returns the untracked files that the user made from tracked templates, such as `Caddyfile` from
    /// `Caddyfile.example`, unless they have credentials. A read-only directory is useless without them.
    pub(super) fn filled_templates(&self) -> Content {
        let mut filled = Content::default();
        let (Ok(tracked), Ok(all)) = (self.content(true), self.content(false)) else { return filled };
        for (template, _) in tracked.files() {
            let name = template.file_name().unwrap_or_default().to_string_lossy();
            let words = Vec::from_iter(name.split('.').filter(|word| !TEMPLATE_WORDS.contains(word)));
            let path = template.with_file_name(words.join("."));
            if let Some(file) = all.entries.get(&path).filter(|_| !tracked.entries.contains_key(&path)) {
                let one = Content { entries: BTreeMap::from([(path.clone(), file.clone())]) };
                if one.has_files() && !one.has_credentials() && !guess::names_data(&path) {
                    filled.entries.extend(one.entries);
                }
            }
        }
        filled
    }

    /// Returns the untracked files that are sent with the tracked ones. Under Compose, a read-only directory has its
    /// ignored configuration too. Credentials, and files that look like data, stay on this machine.
    pub(super) fn untracked_configuration(&self, facts: &Facts) -> Content {
        let mut found = self.filled_templates();
        if !facts.is_compose || self.is_written() {
            return found;
        }
        for (path, file) in self.untracked_files().filter(|(path, file)| !is_credential(path, file)) {
            if !guess::is_binary(path, &file.data) && !path.ancestors().any(guess::names_data) {
                let with_parents =
                    path.ancestors().filter_map(|own| self.content(false).ok()?.entries.get_key_value(own));
                found.entries.extend(with_parents.map(|(path, entry)| (path.clone(), entry.clone())));
            }
        }
        found
    }

    /// Returns the untracked keys and `.env` files of a read-only directory.
    pub(super) fn untracked_credentials(&self) -> impl Iterator<Item = &PathBuf> {
        let all = self.untracked_files().filter(|(path, file)| !self.is_written() && is_credential(path, file));
        all.map(|(path, _)| path)
    }

    fn untracked_files(&self) -> impl Iterator<Item = (&PathBuf, &Entry)> {
        let (tracked, all) = (self.content(true).ok(), self.content(false).ok());
        let is_generated = |path: &Path| path.iter().any(|name| GENERATED.iter().any(|known| name == *known));
        let files = all.into_iter().flat_map(Content::files);
        files
            .filter(move |(path, _)| tracked.is_some_and(|own| !own.entries.contains_key(*path)) && !is_generated(path))
    }

    pub(super) fn guess(&self) -> Result<Meaning, String> {
        guess::meaning(&self.path, &Vec::from_iter(self.mounts.iter().map(|(_, mount)| mount)), self.content(false)?)
    }

    /// Returns true if a host path may be this source in another checkout.
    pub(super) fn matches(&self, host_path: &str) -> bool {
        let names = self.path.split('/').filter(|name| !["", ".", "..", "~"].contains(name));
        Path::new(host_path).ends_with(names.collect::<Vec<_>>().join("/"))
    }

    fn recall(&self, stack: &str, running: &[ServiceSpec], facts: &Facts) -> Earlier {
        let mut earlier = Earlier::default();
        let own = Vec::from_iter(facts.configs.iter().filter(|c| c.labels.get(RELATIVE_MOUNT) == Some(&self.path)));
        let (mut sent, mut delivered) = (None, None);
        for spec in running {
            for reference in spec.task_template.container_spec.iter().flat_map(|container| &container.configs) {
                let config = own.iter().find(|config| config.name == reference.config_name);
                if let Some((config, file)) = config.zip(reference.file.as_ref()) {
                    let slot = if file.name.ends_with(PROJECT_FILES_NAME) { &mut delivered } else { &mut sent };
                    *slot = Some((*config, file.mode));
                }
            }
            for mount in mounts_of(spec) {
                let service = service_key(stack, spec);
                let is_replaced = self.mounts.iter().any(|(key, own)| key == service && own.target == mount.target);
                if path_of(mount) == Some(&self.path) {
                    // A user who adds `:ro` to the last writable mount asks for the local files.
                    let asks = is_replaced && !mount.read_only && !self.is_written();
                    let has_files =
                        self.is_tracked() || self.is_text_file() || self.local.git.is_none() && self.local.has_files;
                    if !asks || facts.is_compose && !has_files {
                        earlier.meaning = Some(Meaning::Data);
                    }
                } else if let Some(rest) = path_of(mount).and_then(|outer| inside(outer, &self.path)) {
                    earlier.is_part |= mount.volume_options.as_ref().is_some_and(|o| Path::new(&o.subpath) == rest);
                } else if self.is_source_of(mount)
                    || mount.kind == "bind" && is_replaced && (!mount.read_only || self.matches(&mount.source))
                {
                    earlier.binds.push(mount.source.clone());
                }
            }
        }
        if let Some((config, mode)) = if earlier.meaning.is_some() { delivered } else { sent } {
            earlier.meaning.get_or_insert(Meaning::Configuration);
            earlier.config = Some((config.name.clone(), mode));
            earlier.is_tracked = config.labels.contains_key(TRACKED_FILES);
        }
        earlier
    }

    /// Returns an error that shows the line for each meaning of the source.
    pub(super) fn question(&self, reason: &str) -> String {
        let (path, target, key) = (&self.path, &self.mounts[0].1.target, key(&self.path));
        let (volume, advice) = match self.is_local_file.unwrap_or_else(|| guess::names_file(target)) {
            true => (format!("{key}:/data"), "keep data in a volume, and make the program store the file there"),
            false => (format!("{key}:{target}"), "keep data in a volume, which starts empty"),
        };
        format!(
            "`{path}` {reason}. Correct that, or write the line that you mean:\n  \
             - {path}:{target}:ro  # send it from this machine, read-only; it must have content, under {} MiB\n  \
             - {volume}  # {advice}; also add `{key}:` to the top-level `volumes`\n  \
             - {}:{target}{}  # use this path on the nodes",
            ARCHIVE_BYTES_MAX >> 20,
            self.earlier.binds.first().unwrap_or(&self.absolute),
            if self.is_written() { "" } else { ":ro" }
        )
    }
}
