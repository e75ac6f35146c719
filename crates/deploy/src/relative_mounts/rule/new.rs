//! The rules of `deploy` for a source that the running stack does not settle.
//!
//! A source that the application can write is data. Most Compose files omit `:ro`, so text files and configuration
//! directories are also sent, which lets their services run on any node. If that is wrong, the program's first write
//! fails instead of being lost, and `:rw` corrects it.

use super::evidence::{Evidence, Guess};
use super::results::{check_untracked, send, unclear, volume};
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

pub(super) fn read_only(source: &Evidence) -> Option<Outcome> {
    send_if(source, !source.line.is_writable)
}

pub(super) fn text_file(source: &Evidence) -> Option<Outcome> {
    send_if(source, source.local.is_text_file)
}

pub(super) fn configuration(source: &Evidence) -> Option<Outcome> {
    send_if(source, source.is_configuration())
}

pub(super) fn node_path(source: &Evidence) -> Option<Outcome> {
    let (node, line) = (source.node.as_ref()?, &source.line);
    let is_data_file = line.needs_writes || line.is_writable && !line.is_at_system_path && !line.is_in_home;
    let is_bound_file = node.is_file && (!is_data_file || source.swarm.lacks_subpaths);
    let fits_no_volume = is_bound_file || node.is_shared || line.needs_separate_copies || line.is_whole_home;
    let is_filled_by_node = !line.is_writable && !source.git.is_tracked;
    (fits_no_volume || is_filled_by_node).then(|| Ok(Plan::Bind(node.path.clone())))
}

pub(super) fn node_data(source: &Evidence) -> Option<Outcome> {
    source.node.is_some().then(|| volume(source))
}

/// An empty file in the place of a forgotten one would hide the mistake.
pub(super) fn missing_file(source: &Evidence) -> Option<Outcome> {
    let is_expected = source.line.is_at_system_path || source.running.is_sent;
    (source.local.is_file && !source.local.exists && is_expected).then(|| unclear("does not exist"))
}

/// Git says nothing about a directory that it neither tracks nor ignores, and an image or a font is no text file. Users
/// rely on `stack deploy` and earlier releases sending those that have no sign of data.
pub(super) fn no_sign_of_data(source: &Evidence) -> Option<Outcome> {
    let is_open = source.local.is_file || !source.git.is_tracked && !source.git.is_ignored;
    send_if(source, is_open && source.local.guess == Guess::Configuration && !source.local.has_key)
}

pub(super) fn no_git(source: &Evidence) -> Option<Outcome> {
    (source.local.has_files && !source.git.is_present)
        .then(|| unclear("has files, and is in no Git repository that would tell the project's files from data"))
}

/// The volume of a text file starts with its content, so that content must be fit to send.
pub(super) fn data(source: &Evidence) -> Option<Outcome> {
    let is_uploaded = source.local.is_text_file && !source.git.is_tracked;
    Some(if is_uploaded { check_untracked(source).and_then(|()| volume(source)) } else { volume(source) })
}

/// Sends the source, unless it has `:rw`, or that would hide a node's own version of it.
fn send_if(source: &Evidence, applies: bool) -> Option<Outcome> {
    let outcome = (applies && !source.line.needs_writes).then(|| send(source))?;
    (source.node.is_none() || is_unchanged(source) && outcome.is_ok()).then_some(outcome)
}

/// Returns true if neither the application nor a user has changed the nodes' copy.
fn is_unchanged(source: &Evidence) -> bool {
    let Evidence { line, local, git, node, .. } = source;
    // Without Git, only a second copy is evidence. A program on the server may renew certificates.
    let has_second_copy = node.as_ref().is_some_and(|node| node.path != line.absolute);
    let is_only_read = (!line.is_writable || line.is_at_system_path) && !local.has_certificate;
    node.as_ref().is_some_and(|node| node.is_clean)
        && (git.is_tracked || !git.is_present && has_second_copy && is_only_read && source.has_content())
}
