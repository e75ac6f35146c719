//! The rules that keep the mounts of a running stack.

use super::evidence::Evidence;
use super::{Outcome, Plan, Refusal, results};

pub(super) fn volume(source: &Evidence) -> Option<Outcome> {
    (source.running.is_volume && !source.line.has_bind_options).then(|| results::volume(source))
}

/// Another checkout can update read-only files only by sending them.
pub(super) fn other_checkout(source: &Evidence) -> Option<Outcome> {
    let is_other = *source.running.bind.as_ref()? != source.line.absolute;
    let is_unchanged = source.git.is_tracked && source.node.as_ref().is_some_and(|node| node.is_clean);
    (is_other && is_unchanged && !source.line.is_writable).then(|| results::send_tracked(source))
}

pub(super) fn bind(source: &Evidence) -> Option<Outcome> {
    Some(Ok(Plan::Bind(source.running.bind.clone()?)))
}

/// Any replacement would hide what the service has written.
pub(super) fn replaced_bind(source: &Evidence) -> Option<Outcome> {
    let bound = source.running.bind_at_target.clone()?;
    source.line.is_writable.then_some(Err(Refusal::ReplacesBind(bound)))
}

pub(super) fn config(source: &Evidence) -> Option<Outcome> {
    if !source.running.is_sent || source.line.needs_writes || source.must_be_bound() {
        return None;
    }
    let Evidence { local, git, running, .. } = source;
    if running.has_only_tracked_files {
        let has_lost_git = !git.is_present && source.has_content() && source.node.is_none();
        return (git.is_tracked || has_lost_git).then(|| results::send(source));
    }
    // Either command may have sent it.
    let fits_deploy = git.is_tracked || local.is_text_file || source.is_configuration();
    Some(results::guessed(source).or_else(|refusal| if fits_deploy { results::send(source) } else { Err(refusal) }))
}
