//! Decides what each relative source becomes. Does no I/O.
//!
//! A source is first reduced to its [`Evidence`]. The first rule of its command's list that applies then decides, and a
//! rule of [`NESTED`] can overrule that. The section "Relative mounts" of `docs/reference/compose.md` has the condition
//! and the result of each rule. `cargo xtask tidy` checks that it has the names of this file, in the same order.

mod evidence;
mod kept;
mod nested;
mod new;
mod refusal;
mod results;
mod stack_deploy;
#[cfg(test)]
mod tests;

pub(super) use refusal::Refusal;

use super::source::{Facts, Source, inside};
use evidence::Evidence;

/// The result of a rule that applies.
type Outcome = Result<Plan, Refusal>;
/// A rule and its name.
type Rule = (&'static str, fn(&Evidence) -> Option<Outcome>);

/// The rules of `deploy`. The last one always applies.
const DEPLOY: &[Rule] = &[
    ("kept-volume", kept::volume),
    ("other-checkout", kept::other_checkout),
    ("kept-bind", kept::bind),
    ("replaced-bind", kept::replaced_bind),
    ("kept-config", kept::config),
    ("silent-node", new::silent_node),
    ("home-file", new::home_file),
    ("bind-option", new::bind_option),
    ("read-only", new::read_only),
    ("text-file", new::text_file),
    ("configuration", new::configuration),
    ("node-path", new::node_path),
    ("node-data", new::node_data),
    ("missing-file", new::missing_file),
    ("no-sign-of-data", new::no_sign_of_data),
    ("no-git", new::no_git),
    ("data", new::data),
];

/// The rules that make a source share its files with the one around it.
const NESTED: &[Rule] = &[
    ("inside-volume", nested::inside_volume),
    ("inside-new-volume", nested::inside_new_volume),
    ("inside-bind", nested::inside_bind),
];

/// The rules of `stack deploy`. The last one always applies.
const STACK_DEPLOY: &[Rule] = &[
    ("kept-volume", kept::volume),
    ("same-path", stack_deploy::same_path),
    ("replaced-bind", kept::replaced_bind),
    ("kept-empty-file", stack_deploy::kept_empty_file),
    ("read-only", stack_deploy::read_only),
    ("no-sign-of-data", stack_deploy::no_sign_of_data),
    ("no-files", stack_deploy::no_files),
    ("unclear", stack_deploy::unclear),
];

/// The replacement of a source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Plan {
    /// A bind mount of this path on the nodes.
    Bind(String),
    /// A read-only config, with only the tracked files or with all.
    Send { is_tracked: bool },
    /// A volume of its own, with or without the tracked files.
    Volume { is_tracked: bool },
    /// A part of the existing volume of the source with this path.
    Part(String),
}

/// The decision about a source.
pub(super) struct Decision {
    /// The name of the rule that made it.
    pub(super) rule: &'static str,
    pub(super) plan: Result<Plan, String>,
}

/// Decides about each source. A source must come before those inside it.
pub(super) fn decide(sources: &[Source], facts: &Facts) -> Vec<Decision> {
    let mut decisions: Vec<Decision> = Vec::new();
    for source in sources {
        let has_inner = sources.iter().any(|inner| inner.is_written() && inside(&source.path, &inner.path).is_some());
        let outer = sources.iter().zip(&decisions).rfind(|(outer, _)| inside(&outer.path, &source.path).is_some());
        let outer = outer.and_then(|(outer, decision)| Some((outer, decision.plan.as_ref().ok()?)));
        let (rule, outcome) = apply(&Evidence::of(source, facts, has_inner, outer));
        decisions.push(Decision { rule, plan: outcome.map_err(|refusal| refusal.message(source, facts)) });
    }
    decisions
}

/// Returns the rule that decides, and its result.
fn apply(source: &Evidence) -> (&'static str, Outcome) {
    // `stack deploy` must not send the untracked files of a source that `deploy` has sent without them.
    let follows_deploy = source.swarm.is_compose || source.running.has_only_tracked_files;
    let rules = if follows_deploy { DEPLOY } else { STACK_DEPLOY };
    let (rule, outcome) = first_match(rules, source).expect("the last rule always applies");
    let outcome = outcome.map_err(|refusal| match refusal {
        Refusal::Unclear(reason) if !follows_deploy && deploy_accepts(source) => Refusal::NeedsDeploy(reason),
        refusal => refusal,
    });
    first_match(NESTED, source).filter(|_| nested::shares_files(source, &outcome)).unwrap_or((rule, outcome))
}

fn first_match(rules: &[Rule], source: &Evidence) -> Option<(&'static str, Outcome)> {
    rules.iter().find_map(|(name, rule)| Some((*name, rule(source)?)))
}

fn deploy_accepts(source: &Evidence) -> bool {
    let alone = Evidence { nesting: Default::default(), ..source.clone() };
    let is_accepted = first_match(DEPLOY, &alone).is_some_and(|(_, outcome)| outcome.is_ok());
    source.git.is_present && is_accepted
}
