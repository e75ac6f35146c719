//! The rules that make a source share its files with the one around it.

use super::evidence::Evidence;
use super::{Outcome, Plan, Refusal, results};

/// Returns true if these rules apply to a source that would have this outcome alone.
pub(super) fn shares_files(source: &Evidence, alone: &Outcome) -> bool {
    let is_settings = source.git.is_tracked && !source.git.has_ignore_rules && source.line.is_at_settings;
    let is_separate = match alone {
        Ok(Plan::Send { .. }) => source.is_file() || is_settings,
        Ok(Plan::Volume { .. }) => false,
        _ => source.is_file(),
    };
    let is_open = source.swarm.is_compose && source.running.is_new && !source.line.has_bind_options;
    source.running.is_part || is_open && !is_separate
}

pub(super) fn inside_volume(source: &Evidence) -> Option<Outcome> {
    let outer = source.nesting.existing_volume.clone()?;
    let can_mount = source.running.is_part || !source.swarm.lacks_subpaths;
    Some(if can_mount { Ok(Plan::Part(outer)) } else { Err(Refusal::PartNeedsSubpaths(outer)) })
}

pub(super) fn inside_new_volume(source: &Evidence) -> Option<Outcome> {
    source.nesting.is_in_planned_volume.then(|| results::volume(source))
}

pub(super) fn inside_bind(source: &Evidence) -> Option<Outcome> {
    Some(Ok(Plan::Bind(source.nesting.path_in_bind.clone()?)))
}
