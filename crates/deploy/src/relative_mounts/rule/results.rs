//! The results that several rules share, with the checks that each needs.

use super::evidence::{Evidence, Guess};
use super::{Outcome, Plan, Refusal};
use crate::relative_mounts::guess::HAS_CREDENTIALS;

pub(super) fn unclear(reason: &str) -> Outcome {
    Err(Refusal::Unclear(reason.to_owned()))
}

pub(super) fn send_tracked(source: &Evidence) -> Outcome {
    source.git.obstacle.as_deref().map_or(Ok(Plan::Send { is_tracked: true }), unclear)
}

/// Sends the files that Git tracks, or all files if it tracks none.
pub(super) fn send(source: &Evidence) -> Outcome {
    if source.git.is_tracked {
        send_tracked(source)
    } else if source.local.is_file || source.has_content() {
        check_untracked(source).map(|()| Plan::Send { is_tracked: false })
    } else {
        // An empty directory, which receives the files that Git tracks later.
        Ok(Plan::Send { is_tracked: true })
    }
}

/// Fails unless all local files of the source can be uploaded. Users can read them afterwards.
pub(super) fn check_untracked(source: &Evidence) -> Result<(), Refusal> {
    let Evidence { line, local, git, running, .. } = source;
    let reason = match &local.obstacle {
        Some(reason) => reason.as_str(),
        None if !local.exists => "does not exist",
        None if local.has_key && (git.is_present || running.has_only_tracked_files) => {
            return Err(Refusal::UntrackedKey);
        }
        None if local.has_key && line.is_writable => HAS_CREDENTIALS,
        None if line.is_env_file && line.is_writable && git.is_present => {
            "is not tracked by Git and may have passwords, but users can read what is sent"
        }
        None => return Ok(()),
    };
    Err(Refusal::Unclear(reason.to_owned()))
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
    if local.needs_subpath && !running.is_volume && swarm.lacks_subpaths {
        return Err(Refusal::FileNeedsSubpaths);
    }
    let has_data = running.is_volume || source.node.as_ref().is_some_and(|node| node.has_data);
    match &git.obstacle {
        Some(reason) if swarm.is_compose && !has_data => unclear(reason),
        _ => Ok(Plan::Volume { is_tracked: swarm.is_compose && git.has_files_for_volume }),
    }
}

/// Follows the names and the content of the source, as `stack deploy` does.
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
