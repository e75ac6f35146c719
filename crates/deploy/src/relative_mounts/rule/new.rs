//! The rules of `deploy` for a source that the running stack does not settle.

use super::evidence::{Evidence, Guess};
use super::results::{guessed, send_tracked, unclear, volume};
use super::{Outcome, Plan, Refusal};

pub(super) fn silent_node(source: &Evidence) -> Option<Outcome> {
    Some(Err(Refusal::SilentProjectNode(source.swarm.silent_project_node.clone()?)))
}

pub(super) fn home_file(source: &Evidence) -> Option<Outcome> {
    let is_missing = source.line.is_in_home && source.node.is_none();
    (is_missing && (source.must_be_bound() || source.local.is_file)).then_some(Err(Refusal::NotFoundInHome))
}

pub(super) fn bind_option(source: &Evidence) -> Option<Outcome> {
    let path = source.node.as_ref().map_or(&source.line.absolute, |node| &node.path);
    source.must_be_bound().then(|| Ok(Plan::Bind(path.clone())))
}

pub(super) fn unchanged(source: &Evidence) -> Option<Outcome> {
    let node = source.node.as_ref()?;
    (source.swarm.is_clean && source.git.is_tracked && is_configuration(source))
        .then(|| send_tracked(source).or_else(|_| Ok(Plan::Bind(node.path.clone()))))
}

/// A program on the server may renew certificates, so only plain files are sent.
pub(super) fn unchanged_without_git(source: &Evidence) -> Option<Outcome> {
    let is_unchanged = source.node.is_some() && source.swarm.is_clean && source.swarm.is_takeover;
    (is_unchanged && is_configuration(source) && is_guessed(source) && source.local.is_plain).then(|| guessed(source))
}

pub(super) fn node_path(source: &Evidence) -> Option<Outcome> {
    let (node, line) = (source.node.as_ref()?, &source.line);
    let fits_no_volume = node.is_file || node.is_shared || line.is_spread || line.is_whole_home;
    let is_only_read = !line.is_writable && !source.git.is_tracked || is_guessed(source) && !source.swarm.is_takeover;
    (fits_no_volume || is_only_read).then(|| Ok(Plan::Bind(node.path.clone())))
}

pub(super) fn node_directory(source: &Evidence) -> Option<Outcome> {
    source.node.is_some().then(|| volume(source))
}

pub(super) fn tracked_configuration(source: &Evidence) -> Option<Outcome> {
    (source.git.is_tracked && is_configuration(source)).then(|| send_tracked(source))
}

pub(super) fn tracked_data(source: &Evidence) -> Option<Outcome> {
    source.git.is_tracked.then(|| volume(source))
}

pub(super) fn empty(source: &Evidence) -> Option<Outcome> {
    let Evidence { line, local, git, nesting, .. } = source;
    let is_directory = !local.is_file && (!local.has_files || nesting.has_writable_inner && git.is_present);
    let is_data = if local.is_empty_file { !is_configuration(source) } else { line.is_writable };
    (local.is_empty_file || is_directory)
        .then(|| if is_data { volume(source) } else { Ok(Plan::Send { is_tracked: is_directory }) })
}

pub(super) fn untracked_directory(source: &Evidence) -> Option<Outcome> {
    let is_data = guessed(source).is_err() || source.git.is_ignored && !source.line.is_at_static_files;
    (source.git.is_present && source.line.is_writable && !source.local.is_file && is_data).then(|| volume(source))
}

pub(super) fn untracked_key(source: &Evidence) -> Option<Outcome> {
    let uses_git = source.git.is_present || source.running.has_only_tracked_files;
    (uses_git && source.local.has_key).then_some(Err(Refusal::UntrackedKey))
}

pub(super) fn untracked_env(source: &Evidence) -> Option<Outcome> {
    (source.git.is_present && source.line.is_writable && source.line.is_env_file && guessed(source).is_ok())
        .then(|| unclear("is not tracked by Git and may have passwords, but users can read what is sent"))
}

pub(super) fn guess(source: &Evidence) -> Option<Outcome> {
    Some(guessed(source))
}

/// Returns true if a project without Git would send the source.
fn is_guessed(source: &Evidence) -> bool {
    !source.git.is_present && guessed(source) == Ok(Plan::Send { is_tracked: false })
}

/// Returns true if a read-only copy can stand for the source, so that its services can run on any node. Most Compose
/// files omit `:ro`. A wrong answer fails the program's first write instead of losing it, and `:rw` corrects it.
fn is_configuration(source: &Evidence) -> bool {
    let Evidence { line, local, git, swarm, .. } = source;
    if !line.is_writable || line.needs_writes {
        return !line.needs_writes;
    }
    if local.is_file {
        let may_be_filled = local.is_empty_file && !swarm.lacks_subpaths && !line.is_spread && !line.is_at_settings;
        return !may_be_filled && (line.is_at_entrypoint || !line.is_named_like_data);
    }
    (line.is_spread || git.has_filled_templates) && !matches!(local.guess, Guess::Unclear(_))
        || !source.expects_writes() && (line.is_spread || line.is_at_system_path)
}
