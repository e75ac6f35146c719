//! Replaces the relative mounts of a stack with configs, volumes and the paths of a server.
//!
//! `source` and `search` collect the facts from a [`Checkout`] and from the swarm, `rule` decides, and `rewrite` changes
//! the stack. Nodes unpack a sent directory in `engine/src/docker/tmpfs/directory.rs`, and deliver the tracked files of
//! a volume in `engine/src/docker/volumes/project_files.rs`.

mod checkout;
mod content;
mod guess;
mod notes;
mod rewrite;
mod rule;
mod search;
mod source;

pub use checkout::{Checkout, LocalSource, TrackedSource};
pub use content::{Content, Entry, Kind, is_metadata, too_large};

use crate::compat;
use crate::context::{Context, print_notes};
use crate::copy::CopyFlags;
use crate::error::CommandError;
use futures::future::LocalBoxFuture;
use rewrite::Rewriter;
use rule::Plan;
use source::{Facts, Source};
use stack::{Diagnostic, Dialect, Stack};

/// Replaces the relative mounts of the stack `name`, and reports those that the user should know about. Returns the
/// problems, one line each. The stack must not be deployed if there are any. A plan also names the rule of each source.
///
/// # Errors
/// Fails if the swarm cannot be read.
pub fn replace<'a>(
    ctx: &'a dyn Context,
    name: &'a str,
    stack: &'a mut Stack,
    dialect: Dialect,
    copy: &'a CopyFlags,
    checkout: &'a dyn Checkout,
    is_plan: bool,
) -> LocalBoxFuture<'a, Result<Vec<Diagnostic>, CommandError>> {
    Box::pin(async move {
        if stack.relative_sources.is_empty() || compat::is_docker(ctx).await? {
            return Ok(Vec::new());
        }
        let mut facts = search::facts(ctx, name, dialect, copy).await?;
        let mut sources = source::sources(stack, &facts, checkout).await;
        search::search(ctx, checkout, &mut sources, &mut facts).await?;
        search::add_unused_volumes(ctx, &sources, &mut facts).await?;
        let (mut plans, mut errors) = (Vec::new(), Vec::new());
        for (source, decision) in sources.iter().zip(rule::decide(&sources, &facts)) {
            if is_plan {
                print_notes(ctx, &[source.diagnostic(notes::rule(source, &decision, &facts))]);
            }
            match decision.plan {
                Ok(plan) => plans.push((source, plan)),
                Err(text) => errors.push(source.diagnostic(text)),
            }
        }
        errors.extend(Rewriter { ctx, checkout, facts: &facts, plans: &plans }.rewrite(stack).await);
        for (source, plan) in plans.iter().filter(|_| errors.is_empty()) {
            let notes =
                notes::notes(source, plan, &facts).into_iter().chain(unused_volume(ctx, source, plan, &facts).await?);
            print_notes(ctx, &Vec::from_iter(notes.map(|text| source.diagnostic(format!("`{}` {text}", source.path)))));
        }
        Ok(errors.iter().flat_map(lines).collect())
    })
}

/// Points out the volume that a new bind mount or sent source takes the place of.
async fn unused_volume(
    ctx: &dyn Context,
    source: &Source,
    plan: &Plan,
    facts: &Facts,
) -> Result<Option<String>, CommandError> {
    let replacement = match plan {
        _ if !source.is_new() || facts.on_nodes.is_none() => return Ok(None),
        Plan::Bind(host_path) => format!("{host_path}, which exists on a node"),
        Plan::Send { is_tracked: true } if !source.is_file() => "the project's files".to_owned(),
        Plan::Send { .. } if facts.is_compose && source.is_file() && source.is_written() => "your file".to_owned(),
        _ => return Ok(None),
    };
    let (name, key) = (facts.name(&source.path), source::key(&source.path));
    let remedy = match facts.is_compose && source.needs_subpath(facts) {
        true => "add `:rw`".to_owned(),
        false => format!("mount the named volume `{key}` instead"),
    };
    let is_unused =
        |volume: &docker_api::SwarmVolume| volume.services.is_empty() || facts.volumes.contains_key(&source.path);
    Ok(search::find_volume(ctx, &name)
        .await?
        .filter(is_unused)
        .map(|_| format!("mounts {replacement}, and not the earlier volume {name}; for that volume's data, {remedy}")))
}

/// Splits an error at its line breaks, which a [`Diagnostic`] escapes.
fn lines(error: &Diagnostic) -> impl Iterator<Item = Diagnostic> {
    error.text.lines().map(str::to_owned).enumerate().map(|(number, text)| match number {
        0 => Diagnostic { text, ..error.clone() },
        _ => Diagnostic { text, location: None, key: String::new() },
    })
}
