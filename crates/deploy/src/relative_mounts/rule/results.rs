//! The results that several rules share, with the checks that each needs.

use super::evidence::{Evidence, Guess};
use super::{Outcome, Plan, Refusal};

pub(super) fn unclear(reason: &str) -> Outcome {
    Err(Refusal::Unclear(reason.to_owned()))
}

pub(super) fn send_tracked(source: &Evidence) -> Outcome {
    source.git.obstacle.as_deref().map_or(Ok(Plan::Send { is_tracked: true }), unclear)
}

/// Makes the source a volume, which receives the tracked files if possible.
pub(super) fn volume(source: &Evidence) -> Outcome {
    let Evidence { local, git, running, swarm, .. } = source;
    if running.is_volume && running.has_only_tracked_files {
        return match &git.obstacle {
            _ if !git.is_present => Err(Refusal::NeedsGit),
            Some(reason) => unclear(reason),
            None => Ok(Plan::Volume { is_tracked: true }),
        };
    }
    if local.exists && local.is_file && !running.is_volume && swarm.lacks_subpaths {
        return Err(Refusal::FileNeedsSubpaths);
    }
    let has_data = running.is_volume || source.node.as_ref().is_some_and(|node| node.has_data);
    match &git.obstacle {
        Some(reason) if swarm.is_compose && !has_data => unclear(reason),
        _ => Ok(Plan::Volume { is_tracked: swarm.is_compose && git.has_files_for_volume }),
    }
}

/// Follows the names and the content of the source.
pub(super) fn guessed(source: &Evidence) -> Outcome {
    let Evidence { line, local, running, .. } = source;
    match &local.guess {
        _ if running.may_be_empty_file && local.is_empty_file => Ok(Plan::Send { is_tracked: false }),
        Guess::Unclear(reason) => unclear(reason),
        Guess::Data if running.is_sent || running.is_volume => unclear("was sent earlier, but is now missing or empty"),
        Guess::Data => Ok(Plan::Volume { is_tracked: false }),
        Guess::Configuration if line.needs_writes => unclear("is declared writable, but sent files are read-only"),
        Guess::Configuration => Ok(Plan::Send { is_tracked: false }),
    }
}
