//! The rules that only `stack deploy` has. They do not ask Git.

use super::evidence::{Evidence, Guess};
use super::results::guessed;
use super::{Outcome, Plan, Refusal};

/// `docker stack deploy` binds this path too.
pub(super) fn same_path(source: &Evidence) -> Option<Outcome> {
    let is_replaced = source.running.is_sent || source.running.is_volume;
    let may_exist = source.running.binds_same_path || source.swarm.has_same_path;
    (may_exist && !is_replaced).then(|| Ok(Plan::Bind(source.line.absolute.clone())))
}

pub(super) fn kept_empty_file(source: &Evidence) -> Option<Outcome> {
    (source.running.may_be_empty_file && source.local.is_empty_file).then(|| guessed(source))
}

pub(super) fn read_only(source: &Evidence) -> Option<Outcome> {
    (source.local.guess == Guess::Configuration && !source.line.is_writable).then(|| guessed(source))
}

pub(super) fn no_sign_of_data(source: &Evidence) -> Option<Outcome> {
    (source.local.guess == Guess::Configuration).then(|| guessed(source))
}

pub(super) fn no_files(source: &Evidence) -> Option<Outcome> {
    let silent = source.swarm.silent_node.clone().map(Refusal::SilentNode);
    (source.local.guess == Guess::Data).then(|| guessed(source).and_then(|plan| silent.map_or(Ok(plan), Err)))
}

pub(super) fn unclear(source: &Evidence) -> Option<Outcome> {
    Some(guessed(source))
}
