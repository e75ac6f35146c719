//! Reduces a source to the plain facts that the rules read.

use super::Plan;
use crate::relative_mounts::content::{Content, is_metadata};
use crate::relative_mounts::guess::Meaning;
use crate::relative_mounts::source::{Facts, Source, inside, is_key_file};
use docker_api::FileTarget;
use std::path::Path;

/// The starts of the paths at which programs read their settings.
const SETTINGS: [&str; 3] = ["/etc/", "/usr/local/etc/", "/docker-entrypoint"];
/// The start of the paths at which programs read static files.
const STATIC_FILES: &str = "/usr/share/";
/// The directory from which nginx serves a site. Its source is often the ignored result of a build.
const WEB_ROOT: &str = "/usr/share/nginx/html";

/// Everything that decides about a source.
#[derive(Debug, Clone, Default)]
pub(super) struct Evidence {
    pub(super) line: Line,
    pub(super) local: Local,
    pub(super) git: Git,
    /// `None` if no node is known to have the source.
    pub(super) node: Option<NodeCopy>,
    pub(super) running: Running,
    pub(super) nesting: Nesting,
    pub(super) swarm: Swarm,
}

/// The mounts of the source in the Compose file.
#[derive(Debug, Clone, Default)]
pub(super) struct Line {
    pub(super) absolute: String,
    /// Whether a mount lacks `:ro`.
    pub(super) is_writable: bool,
    /// Whether a mount has `:rw`.
    pub(super) needs_writes: bool,
    pub(super) has_bind_options: bool,
    /// Whether a service with several tasks mounts it.
    pub(super) is_spread: bool,
    pub(super) needs_separate_copies: bool,
    pub(super) is_in_home: bool,
    pub(super) is_whole_home: bool,
    pub(super) is_env_file: bool,
    pub(super) is_at_settings: bool,
    /// Whether each target is among the settings or the static files.
    pub(super) is_at_system_path: bool,
    pub(super) is_at_web_root: bool,
}

/// The source on the user's machine.
#[derive(Debug, Clone, Default)]
pub(super) struct Local {
    pub(super) exists: bool,
    /// Whether it is a file, or is absent and named like one.
    pub(super) is_file: bool,
    pub(super) is_empty_file: bool,
    pub(super) is_text_file: bool,
    /// Whether a volume for it would hold a single file.
    pub(super) needs_subpath: bool,
    /// Whether it is a directory with more than subdirectories and metadata.
    pub(super) has_files: bool,
    /// Whether it has a private key, or is a directory with a `.env` file.
    pub(super) has_key: bool,
    pub(super) has_certificate: bool,
    /// The end of a sentence that says why it cannot be sent as a whole.
    pub(super) obstacle: Option<String>,
    pub(super) guess: Guess,
}

/// The purpose that `stack deploy` infers from names and content.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) enum Guess {
    Configuration,
    #[default]
    Data,
    /// The end of a sentence that says why.
    Unclear(String),
}

/// The source in the project's repository.
#[derive(Debug, Clone, Default)]
pub(super) struct Git {
    pub(super) is_present: bool,
    /// Whether Git tracks more than metadata in it.
    pub(super) is_tracked: bool,
    pub(super) is_ignored: bool,
    pub(super) has_ignore_rules: bool,
    pub(super) has_filled_templates: bool,
    /// Whether it has tracked files that a volume should receive.
    pub(super) has_files_for_volume: bool,
    /// The end of a sentence that says why the tracked files cannot be sent.
    pub(super) obstacle: Option<String>,
}

/// The source on the nodes.
#[derive(Debug, Clone, Default)]
pub(super) struct NodeCopy {
    pub(super) path: String,
    pub(super) is_file: bool,
    /// Whether it is on network storage.
    pub(super) is_shared: bool,
    pub(super) has_data: bool,
    /// Whether it has nothing that the project lacks.
    pub(super) is_clean: bool,
}

/// The replacement of the source in the running stack, or in the original of a copy.
#[derive(Debug, Clone, Default)]
pub(super) struct Running {
    pub(super) is_new: bool,
    pub(super) is_volume: bool,
    pub(super) is_sent: bool,
    pub(super) is_part: bool,
    pub(super) has_only_tracked_files: bool,
    /// Whether it may have been sent as an empty file.
    pub(super) may_be_empty_file: bool,
    /// The bound path that is this source, in any checkout.
    pub(super) bind: Option<String>,
    /// Whether the source's absolute path is bound, and may still exist.
    pub(super) binds_same_path: bool,
    /// A path that is bound at one of its targets, and may still exist.
    pub(super) bind_at_target: Option<String>,
    /// Whether a copy shares the path with its original.
    pub(super) is_shared_with_original: bool,
}

/// The sources around and inside the source.
#[derive(Debug, Clone, Default)]
pub(super) struct Nesting {
    pub(super) has_writable_inner: bool,
    /// The path of the outer source whose existing volume has its data.
    pub(super) existing_volume: Option<String>,
    pub(super) is_in_planned_volume: bool,
    /// Its path in the bind mount of the outer source.
    pub(super) path_in_bind: Option<String>,
}

/// The abilities of the swarm, and the results of its search.
#[derive(Debug, Clone, Default)]
pub(super) struct Swarm {
    pub(super) is_compose: bool,
    pub(super) lacks_subpaths: bool,
    /// Whether a node has the source's absolute path.
    pub(super) has_same_path: bool,
    pub(super) silent_node: Option<String>,
    /// A silent node that has the Compose project of a stack that does not run yet.
    pub(super) silent_project_node: Option<String>,
}

/// Returns true if all writable mounts, or else all mounts, have a target with one of these starts.
fn is_at(source: &Source, starts: &[&str]) -> bool {
    let mut mounts = source.mounts.iter().filter(|(_, mount)| mount.read_only != source.is_written());
    mounts.all(|(_, mount)| starts.iter().any(|start| mount.target.starts_with(start)))
}

fn line(source: &Source) -> Line {
    Line {
        absolute: source.absolute.clone(),
        is_writable: source.is_written(),
        needs_writes: source.needs_writes,
        has_bind_options: source.has_bind_options(false),
        is_spread: source.is_spread,
        needs_separate_copies: source.needs_separate_copies,
        is_in_home: source.is_in_home(),
        is_whole_home: source.path == "~/",
        is_env_file: source.path.ends_with("/.env"),
        is_at_settings: is_at(source, &SETTINGS),
        is_at_system_path: is_at(source, &[&SETTINGS[..], &[STATIC_FILES]].concat()),
        is_at_web_root: is_at(source, &[WEB_ROOT]),
    }
}

fn local(source: &Source, facts: &Facts) -> Local {
    let content = source.local.content.as_ref();
    let has_key_file = |all: &Content| all.files().any(|(name, _)| is_key_file(&Path::new(&source.path).join(name)));
    Local {
        exists: source.is_local_file.is_some(),
        is_file: source.is_file(),
        is_empty_file: content.is_ok_and(Content::is_empty_file),
        is_text_file: content.is_ok_and(Content::is_text_file),
        needs_subpath: source.needs_subpath(facts),
        has_files: source.local.has_files,
        has_key: content.is_ok_and(|all| all.has_credentials() || all.has_wireguard_key() || has_key_file(all)),
        has_certificate: content.is_ok_and(|all| all.contains("-----BEGIN")),
        obstacle: source.content(false).err(),
        guess: match source.guess() {
            Ok(Meaning::Configuration) => Guess::Configuration,
            Ok(Meaning::Data) => Guess::Data,
            Err(reason) => Guess::Unclear(reason),
        },
    }
}

fn git(source: &Source) -> Git {
    let Some(git) = &source.local.git else { return Git::default() };
    let tracked = source.tracked_files();
    // A lone `.gitkeep` is left out, because databases initialize only empty directories.
    let counts = |name: &Path| !is_metadata(name) || !source.is_volume() && name.iter().count() > 1;
    Git {
        is_present: true,
        is_tracked: source.is_tracked(),
        is_ignored: git.is_ignored,
        has_ignore_rules: git.has_ignore_rules,
        has_filled_templates: !source.filled_templates().entries.is_empty(),
        has_files_for_volume: tracked.as_ref().is_ok_and(|content| content.files().any(|(name, _)| counts(name))),
        obstacle: tracked.err(),
    }
}

fn node(source: &Source, facts: &Facts) -> Option<NodeCopy> {
    let (path, found) = facts.server_path(source)?;
    Some(NodeCopy {
        path: path.clone(),
        is_file: found.is_file,
        is_shared: found.is_shared,
        has_data: found.has_data,
        is_clean: source.is_clean_on_nodes,
    })
}

fn running(source: &Source, facts: &Facts) -> Running {
    let earlier = &source.earlier;
    let binds = || earlier.binds.iter().filter(|path| facts.may_exist(path));
    // Only `deploy` sends an empty file, which is packed like a directory.
    let is_archive = earlier.config.as_ref().is_some_and(|(_, mode)| mode & FileTarget::DIRECTORY != 0);
    Running {
        is_new: source.is_new(),
        is_volume: source.is_volume(),
        is_sent: earlier.meaning == Some(Meaning::Configuration),
        is_part: earlier.is_part,
        has_only_tracked_files: earlier.is_tracked,
        may_be_empty_file: is_archive || earlier.is_inherited && earlier.meaning.is_some(),
        bind: binds().find(|path| earlier.meaning.is_none() && source.places.contains(path)).cloned(),
        binds_same_path: binds().any(|path| *path == source.absolute),
        bind_at_target: binds().next().cloned(),
        is_shared_with_original: facts.copy.as_ref().is_some_and(|copy| copy.shared.contains(&source.absolute)),
    }
}

fn nesting(source: &Source, facts: &Facts, has_writable_inner: bool, outer: Option<(&Source, &Plan)>) -> Nesting {
    let existing = facts.volumes.keys().rfind(|outer| inside(outer, &source.path).is_some());
    let path_in_bind = outer.and_then(|(outer, plan)| {
        let Plan::Bind(host_path) = plan else { return None };
        let rest = source.path.strip_prefix(&outer.path).unwrap_or_default().trim_start_matches('/');
        Some(format!("{host_path}/{rest}"))
    });
    Nesting {
        has_writable_inner,
        existing_volume: existing.filter(|_| !facts.volumes.contains_key(&source.path)).cloned(),
        is_in_planned_volume: matches!(outer, Some((_, Plan::Volume { .. }))),
        path_in_bind,
    }
}

fn swarm(source: &Source, facts: &Facts) -> Swarm {
    let silent = facts.on_nodes.as_ref().and_then(|nodes| nodes.unsearched_with_project.first());
    Swarm {
        is_compose: facts.is_compose,
        lacks_subpaths: facts.lacks_subpaths,
        has_same_path: facts.nodes_with(&source.absolute).is_some(),
        silent_node: facts.silent_node().cloned(),
        silent_project_node: silent.filter(|_| facts.running.is_empty()).cloned(),
    }
}

// === impl Evidence ===

impl Evidence {
    /// `outer` is the nearest source around this one, with its plan.
    pub(super) fn of(source: &Source, facts: &Facts, has_inner: bool, outer: Option<(&Source, &Plan)>) -> Evidence {
        Evidence {
            line: line(source),
            local: local(source, facts),
            git: git(source),
            node: node(source, facts),
            running: running(source, facts),
            nesting: nesting(source, facts, has_inner, outer),
            swarm: swarm(source, facts),
        }
    }

    /// Returns true if only a bind mount can do what the user asks for.
    pub(super) fn must_be_bound(&self) -> bool {
        self.line.has_bind_options || self.running.is_shared_with_original && self.running.is_new
    }

    /// Returns true for a file that is not empty, or a directory with files of its own.
    pub(super) fn has_content(&self) -> bool {
        if self.local.is_file {
            return self.local.exists && !self.local.is_empty_file;
        }
        let may_be_of_inner = self.nesting.has_writable_inner && self.git.is_present;
        self.git.is_tracked || self.local.has_files && !may_be_of_inner
    }

    /// Returns true if Git ignores the source or a path in it, so the project's authors expect a program to write there.
    pub(super) fn expects_writes(&self) -> bool {
        self.git.has_ignore_rules || self.git.is_ignored && !self.git.is_tracked
    }

    /// Returns true if the way in which it is mounted suggests that programs only read it.
    pub(super) fn is_configuration(&self) -> bool {
        let Evidence { line, git, .. } = self;
        // A volume would keep the replicas on one node.
        let is_read = line.is_at_system_path && self.has_content() || line.is_spread && git.is_tracked;
        let is_built_site = line.is_at_web_root && self.has_content() && !git.is_tracked;
        is_read && !self.expects_writes() || is_built_site || git.has_filled_templates
    }

    /// Returns true if it is a file on the nodes, or else on this machine.
    pub(super) fn is_file(&self) -> bool {
        self.node.as_ref().map_or(self.local.is_file, |node| node.is_file)
    }
}
