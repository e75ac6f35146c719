//! The decisions as nested functions, with which `agreement` compares the tables.

use super::Plan;
use crate::relative_mounts::content::{Content, is_metadata};
use crate::relative_mounts::guess::{HAS_CREDENTIALS, Meaning};
use crate::relative_mounts::source::{Facts, Source, inside};
use docker_api::HostPath;
use std::path::Path;

/// The extensions of the key files that are not text.
const KEY_EXTENSIONS: [&str; 4] = ["jks", "key", "p12", "pfx"];

/// The starts of the paths at which programs read their settings.
const SETTINGS: [&str; 3] = ["/etc/", "/usr/local/etc/", "/docker-entrypoint"];
/// The start of the paths at which programs read static files.
const STATIC_FILES: [&str; 1] = ["/usr/share/"];

/// Returns the plan or the error for each source.
pub(super) fn decide(sources: &[Source], facts: &Facts) -> Vec<Result<Plan, String>> {
    let mut plans: Vec<Result<Plan, String>> = Vec::new();
    for source in sources {
        let has_inner = sources.iter().any(|inner| inner.is_written() && inside(&source.path, &inner.path).is_some());
        let mut plan = if source.is_volume() && !source.has_bind_options(false) {
            volume(source, facts)
        } else if facts.is_compose || source.earlier.is_tracked {
            for_compose(source, facts, has_inner)
        } else {
            for_swarm(source, facts)
        };
        if source.earlier.is_part || facts.is_compose && source.is_new() && !source.has_bind_options(false) {
            let mut outer = sources.iter().zip(&plans).filter(|(outer, _)| inside(&outer.path, &source.path).is_some());
            plan = nest(source, facts, outer.next_back(), plan);
        }
        plans.push(plan);
    }
    plans
}

/// Makes a new source share its files with the one around it.
fn nest(
    source: &Source,
    facts: &Facts,
    outer: Option<(&Source, &Result<Plan, String>)>,
    plan: Result<Plan, String>,
) -> Result<Plan, String> {
    let is_file = facts.server_path(source).map_or(source.is_file(), |(_, found)| found.is_file);
    let is_separate = match &plan {
        Ok(Plan::Send { .. }) => is_file || source.is_tracked() && !expects_writes(source) && is_at(source, &SETTINGS),
        Ok(Plan::Volume { .. }) => false,
        _ => is_file,
    };
    if is_separate && !source.earlier.is_part {
        return plan;
    }
    let existing = facts.volumes.keys().rfind(|outer| inside(outer, &source.path).is_some());
    match (existing.filter(|_| !facts.volumes.contains_key(&source.path)), outer) {
        (Some(outer), _) if facts.lacks_subpaths && !source.earlier.is_part => Err(format!(
            "`{}` is a part of volume {}, which only Docker Engine 26 or later can mount: upgrade the nodes' engines, or \
             mount all of `{outer}`",
            source.path,
            facts.name(outer)
        )),
        (Some(outer), _) => Ok(Plan::Part(outer.clone())),
        (None, Some((_, Ok(Plan::Volume { .. })))) => volume(source, facts),
        (None, Some((outer, Ok(Plan::Bind(host_path))))) => {
            let rest = source.path.strip_prefix(&outer.path).unwrap_or_default().trim_start_matches('/');
            Ok(Plan::Bind(format!("{host_path}/{rest}")))
        }
        _ => plan,
    }
}

fn for_swarm(source: &Source, facts: &Facts) -> Result<Plan, String> {
    let is_bound = source.earlier.binds.contains(&source.absolute) && facts.may_exist(&source.absolute);
    if source.earlier.meaning.is_none() && (is_bound || facts.nodes_with(&source.absolute).is_some()) {
        return Ok(Plan::Bind(source.absolute.clone()));
    }
    check_replacement(source, facts)?;
    match (guessed(source), facts.silent_node()) {
        (Ok(Plan::Volume { .. }), Some(node)) => {
            Err(source.question(&format!("may have data on node {node}, which does not answer")))
        }
        (Err(error), _)
            if facts.delivers_files && source.local.git.is_some() && for_compose(source, facts, false).is_ok() =>
        {
            Err(format!("{error}\n  Or run `swarmlite deploy`, which lets Git tell the project's files from data."))
        }
        (plan, _) => plan,
    }
}

fn for_compose(source: &Source, facts: &Facts, has_inner: bool) -> Result<Plan, String> {
    let (path, server) = (&source.path, facts.server_path(source));
    let mut bound = source.earlier.binds.iter().filter(|_| source.earlier.meaning.is_none());
    if let Some(bound) = bound.find(|bound| source.places.contains(bound) && facts.may_exist(bound)) {
        // Another checkout can update read-only files only by sending them.
        let is_sent =
            *bound != source.absolute && !source.is_written() && source.is_tracked() && source.is_clean_on_nodes;
        return if is_sent { send_tracked(source) } else { Ok(Plan::Bind(bound.clone())) };
    }
    check_replacement(source, facts)?;
    let is_shared = facts.copy.as_ref().is_some_and(|copy| copy.shared.contains(&source.absolute));
    let is_bind = source.has_bind_options(false) || is_shared && source.is_new();
    let was_sent = source.earlier.meaning == Some(Meaning::Configuration) && !source.needs_writes && !is_bind;
    if was_sent && !source.earlier.is_tracked {
        return guessed(source).or_else(|error| if source.is_tracked() { send_tracked(source) } else { Err(error) });
    }
    if was_sent && source.is_tracked() {
        return send_tracked(source);
    }
    let silent = facts.on_nodes.as_ref().and_then(|nodes| nodes.unsearched_with_project.first());
    if let Some(node) = silent.filter(|_| facts.running.is_empty()) {
        return Err(format!(
            "`{path}` may have files on node {node}, which has this Compose project but does not answer: start that \
             node, or remove it from the swarm"
        ));
    }
    match server {
        Some((host_path, _)) if is_bind => Ok(Plan::Bind(host_path.clone())),
        Some((host_path, found)) => {
            on_server(source, facts, found).unwrap_or_else(|| Ok(Plan::Bind(host_path.clone())))
        }
        None if source.is_in_home() && (is_bind || source.is_file()) => Err(format!(
            "`{path}` was not found on a node, and nothing is sent from your home directory: write its absolute path on \
             the nodes, or copy it into the project"
        )),
        None if is_bind => Ok(Plan::Bind(source.absolute.clone())),
        None if source.is_tracked() && is_configuration(source, facts) => send_tracked(source),
        None if source.is_tracked() => volume(source, facts),
        None => untracked(source, facts, has_inner),
    }
}

/// Decides about a source that a node has. Returns `None` for a bind mount.
fn on_server(source: &Source, facts: &Facts, found: &HostPath) -> Option<Result<Plan, String>> {
    let is_takeover = facts.on_nodes.as_ref().is_some_and(|nodes| !nodes.containers.is_empty());
    let is_guessed = source.local.git.is_none() && guessed(source) == Ok(Plan::Send { is_tracked: false });
    if source.is_clean_on_nodes && is_configuration(source, facts) {
        if source.is_tracked() {
            return send_tracked(source).ok().map(Ok);
        }
        // A program on the server may renew certificates.
        let is_plain = |files: &Content| files.has_files() && !files.has_credentials() && !files.contains("-----BEGIN");
        if is_takeover && is_guessed && source.content(false).is_ok_and(is_plain) {
            return Some(guessed(source));
        }
    }
    let stays =
        found.is_file || found.is_shared || source.is_spread || source.path == "~/" || is_guessed && !is_takeover;
    (!stays && (source.is_written() || source.is_tracked())).then(|| volume(source, facts))
}

/// Decides about a source that neither Git nor a node has.
fn untracked(source: &Source, facts: &Facts, has_inner: bool) -> Result<Plan, String> {
    let git = source.local.git.as_ref();
    let is_empty_file = source.content(false).is_ok_and(Content::is_empty_file);
    let is_empty_directory = !source.is_file() && (!source.local.has_files || has_inner && git.is_some());
    if is_empty_file || is_empty_directory {
        let is_data = if is_empty_file { !is_configuration(source, facts) } else { source.is_written() };
        return if is_data { volume(source, facts) } else { Ok(Plan::Send { is_tracked: is_empty_directory }) };
    }
    let plan = guessed(source);
    if let Some(git) = git.filter(|_| source.is_written() && !source.is_file())
        && (plan.is_err() || git.is_ignored && !is_at(source, &STATIC_FILES))
    {
        return volume(source, facts);
    }
    let is_key = |name: &Path| name.extension().is_some_and(|own| KEY_EXTENSIONS.iter().any(|known| own == *known));
    let has_key = |files: &Content| {
        files.has_credentials() || files.files().any(|(name, _)| is_key(&Path::new(&source.path).join(name)))
    };
    if (git.is_some() || source.earlier.is_tracked) && source.content(false).is_ok_and(has_key) {
        return Err(untracked_key(source));
    }
    if git.is_some() && source.is_written() && source.path.ends_with("/.env") && plan.is_ok() {
        return Err(source.question("is not tracked by Git and may have passwords, but users can read what is sent"));
    }
    plan
}

/// Returns the error for a source that would be sent with an untracked key.
pub(super) fn untracked_key(source: &Source) -> String {
    format!(
        "`{}` has a private key or a `.env` file that Git does not track, so it is not sent: use `secrets`, or copy it to \
         a node and write its absolute path",
        source.path
    )
}

fn guessed(source: &Source) -> Result<Plan, String> {
    let plan = source.guess().and_then(|meaning| match meaning {
        Meaning::Data if source.earlier.meaning.is_some() => {
            Err("was sent earlier, but is now missing or empty".into())
        }
        Meaning::Data => Ok(Plan::Volume { is_tracked: false }),
        Meaning::Configuration if source.needs_writes => {
            Err("is declared writable, but sent files are read-only".into())
        }
        Meaning::Configuration => Ok(Plan::Send { is_tracked: false }),
    });
    // Only `deploy` sends an empty file, which is packed like a directory.
    let was_empty =
        source.earlier.config.as_ref().is_some_and(|(_, mode)| mode & docker_api::FileTarget::DIRECTORY != 0);
    if (was_empty || source.earlier.is_inherited && source.earlier.meaning.is_some())
        && source.content(false).is_ok_and(Content::is_empty_file)
    {
        return Ok(Plan::Send { is_tracked: false });
    }
    plan.map_err(|reason| source.question(&reason))
}

fn check_replacement(source: &Source, facts: &Facts) -> Result<(), String> {
    match source.earlier.binds.iter().find(|path| source.is_written() && facts.may_exist(path)) {
        Some(bound) => Err(source.question(&format!("would replace {bound}, which the running service writes to"))),
        None => Ok(()),
    }
}

/// Returns true if all writable mounts, or else all mounts, have a target with one of these starts.
fn is_at(source: &Source, starts: &[&str]) -> bool {
    let mut mounts = source.mounts.iter().filter(|(_, mount)| mount.read_only != source.is_written());
    mounts.all(|(_, mount)| starts.iter().any(|start| mount.target.starts_with(start)))
}

fn expects_writes(source: &Source) -> bool {
    source.needs_writes || source.local.git.as_ref().is_some_and(|git| git.has_ignore_rules)
}

/// Returns true if a read-only copy can stand for the source, so that its services can run on any node. Most Compose
/// files omit `:ro`. A wrong answer fails the program's first write instead of losing it, and `:rw` corrects it.
fn is_configuration(source: &Source, facts: &Facts) -> bool {
    if !source.is_written() || source.needs_writes {
        return !source.needs_writes;
    }
    if source.is_file() {
        let is_empty = source.content(false).is_ok_and(Content::is_empty_file);
        let may_be_filled = is_empty && !facts.lacks_subpaths && !source.is_spread && !is_at(source, &SETTINGS);
        let is_script = is_at(source, &["/docker-entrypoint"]);
        return !may_be_filled && (is_script || !crate::relative_mounts::guess::names_data(source.path.as_ref()));
    }
    let is_system = is_at(source, &[&SETTINGS[..], &STATIC_FILES].concat());
    let is_filled_in = !source.filled_templates().entries.is_empty();
    (source.is_spread || is_filled_in) && source.guess().is_ok()
        || !expects_writes(source) && (source.is_spread || is_system)
}

/// Returns the tracked files, or the end of a sentence that says why they cannot be sent.
pub(super) fn tracked_files(source: &Source) -> Result<&Content, String> {
    let content = source.content(true)?;
    content.pack_for_volume(Default::default()).map_err(|error| format!("cannot be sent: {error}"))?;
    if source.is_written() && content.has_active_key() { Err(HAS_CREDENTIALS.into()) } else { Ok(content) }
}

fn send_tracked(source: &Source) -> Result<Plan, String> {
    tracked_files(source).map(|_| Plan::Send { is_tracked: true }).map_err(|reason| source.question(&reason))
}

fn volume(source: &Source, facts: &Facts) -> Result<Plan, String> {
    let path = &source.path;
    let has_files = source.is_volume() && source.earlier.is_tracked;
    if source.is_local_file == Some(true) && !source.is_volume() && facts.lacks_subpaths {
        return Err(source.question("is a writable file, which needs Docker Engine 26 or later on all nodes"));
    }
    if has_files && source.local.git.is_none() {
        return Err(format!(
            "`{path}` receives the files that Git tracks, but Git cannot list them here: deploy from a checkout in which \
             `git ls-files` works"
        ));
    }
    if !has_files && (!facts.is_compose || source.local.git.is_none()) {
        return Ok(Plan::Volume { is_tracked: false });
    }
    match tracked_files(source) {
        Ok(content) => {
            // A lone `.gitkeep` is left out, because databases initialize only empty directories.
            let counts = |name: &Path| !is_metadata(name) || !source.is_volume() && name.iter().count() > 1;
            Ok(Plan::Volume { is_tracked: has_files || content.files().any(|(name, _)| counts(name)) })
        }
        Err(_)
            if !has_files && (source.is_volume() || facts.server_path(source).is_some_and(|(_, at)| at.has_data)) =>
        {
            Ok(Plan::Volume { is_tracked: false })
        }
        Err(reason) => Err(source.question(&reason)),
    }
}
