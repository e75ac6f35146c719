//! Asks the swarm about the relative sources of a stack.

use super::checkout::Checkout;
use super::content::is_metadata;
use super::source::{Facts, Original, Source, inside, mounts_of, path_of};
use crate::context::Context;
use crate::copy::{CopyFlags, find_copy};
use crate::error::CommandError;
use crate::grant::is_limited;
use crate::lookup::{Capability, find_host_paths, in_stack};
use docker_api::client::{ClientError, escape};
use docker_api::{HostPaths, ProjectContainer, Service, SwarmVolume};
use model::compose_service_name;
use stack::{Dialect, ProjectDirectory};
use std::collections::BTreeSet;
use std::path::Path;

/// Reads the running stack, and the original of a copy.
pub(super) async fn facts(
    ctx: &dyn Context,
    name: &str,
    dialect: Dialect,
    flags: &CopyFlags,
) -> Result<Facts, CommandError> {
    let specs = |services: Vec<Service>| Vec::from_iter(services.into_iter().map(|service| service.spec));
    let lookup = ctx.lookup();
    let mut facts = Facts {
        stack: name.to_owned(),
        is_compose: dialect == Dialect::Compose,
        lacks_subpaths: !lookup.supports(Capability::Subpaths),
        running: specs(lookup.services(name).await?),
        ..Facts::default()
    };
    let mut configs = lookup.configs(name).await?;
    let copy = if lookup.may_be_copy() { find_copy(ctx, name).await? } else { None };
    if copy.is_some() || flags.creates() {
        let copy = copy.unwrap_or_default();
        let (stack, mut running) = (flags.data_from.clone().unwrap_or(copy.data_from), Vec::new());
        if !stack.is_empty() {
            running = specs(ctx.client().get("/services", &in_stack(&stack)).await?);
            configs.extend(lookup.configs(&stack).await?);
        }
        facts.copy = Some(Original { stack, running, shared: [copy.shared, flags.shared.clone()].concat() });
    }
    facts.configs = configs.into_iter().map(|config| config.spec).collect();
    let mounts = facts.copy.iter().flat_map(|original| &original.running).chain(&facts.running).flat_map(mounts_of);
    facts.volumes = mounts.filter_map(|mount| path_of(mount).cloned().zip(mount.volume_options.clone())).collect();
    Ok(facts)
}

/// Returns the record of a volume, if the user may see it.
pub(super) async fn find_volume(ctx: &dyn Context, name: &str) -> Result<Option<SwarmVolume>, ClientError> {
    match ctx.client().get(&format!("/swarmlite/volumes/{}", escape(name)), &[]).await {
        Err(ClientError::Daemon { status: 400..=404, .. }) => Ok(None),
        found => found.map(Some),
    }
}

/// Adds the volumes that nested sources had in a removed stack. They tell which volume has the inner one's data.
pub(super) async fn add_unused_volumes(
    ctx: &dyn Context,
    sources: &[Source],
    facts: &mut Facts,
) -> Result<(), ClientError> {
    for Source { path, .. } in sources.iter().filter(|source| source.is_new()) {
        let is_nested = sources.iter().any(|other| inside(path, &other.path).or(inside(&other.path, path)).is_some());
        if facts.is_compose && is_nested && find_volume(ctx, &facts.name(path)).await?.is_some() {
            facts.volumes.entry(path.clone()).or_default();
        }
    }
    Ok(())
}

/// Looks for the undecided sources on the nodes.
pub(super) async fn search(
    ctx: &dyn Context,
    checkout: &dyn Checkout,
    sources: &mut [Source],
    facts: &mut Facts,
) -> Result<(), CommandError> {
    let (mut paths, mut staged) = (BTreeSet::new(), Vec::new());
    for source in &mut *sources {
        let uses_git =
            (facts.is_compose || source.earlier.is_tracked) && (source.is_volume() || is_open(source, facts));
        let content =
            if uses_git && source.local.git.is_some() { checkout.read_staged(&source.absolute).await } else { None };
        if is_open(source, facts) || content.is_some() {
            paths.extend(source.earlier.binds.iter().chain([&source.absolute]).cloned());
        }
        staged.push(content);
    }
    // A limited user can neither bind the paths of a node, nor learn about them. A copy takes nothing over.
    let is_isolated = facts.is_compose && facts.copy.is_some();
    if !paths.is_empty() && !is_isolated && !is_limited(ctx).await {
        facts.on_nodes = Some(request(ctx, facts, &paths).await?);
    }
    let asked = paths.len();
    for source in sources.iter_mut().filter(|source| facts.is_compose && is_open(source, facts)) {
        source.places = places(&facts.stack, source, facts.on_nodes.as_ref().map_or(&[], |nodes| &nodes.containers));
        paths.extend(source.places.iter().cloned());
    }
    if paths.len() > asked && facts.on_nodes.is_some() {
        facts.on_nodes = Some(request(ctx, facts, &paths).await?);
    }
    for (source, staged) in sources.iter_mut().zip(staged) {
        // In a checkout on a node, the application may have changed the tracked files.
        let is_on_node = facts.nodes_with(&source.absolute).is_some();
        if let Some((git, content)) = source.local.git.as_mut().zip(staged).filter(|_| is_on_node) {
            (git.content, source.is_staged) = (content, true);
        }
        source.is_clean_on_nodes = !source.is_staged && is_clean(source, facts, checkout).await;
    }
    Ok(())
}

/// Returns true if the meaning of a source may depend on what the nodes have.
fn is_open(source: &Source, facts: &Facts) -> bool {
    let may_change = source.needs_writes || source.earlier.is_tracked && !source.is_tracked();
    !source.earlier.is_part
        && (source.earlier.meaning.is_none() || facts.is_compose && !source.is_volume() && may_change)
}

async fn request(ctx: &dyn Context, facts: &Facts, paths: &BTreeSet<String>) -> Result<HostPaths, ClientError> {
    let project = if facts.is_compose { facts.stack.clone() } else { String::new() };
    find_host_paths(ctx.client(), paths.iter().cloned().collect(), project).await
}

/// Returns where a node may have a source: where the stack or else Compose binds it, or in Compose's directory, or at
/// the path that it has on this machine.
fn places(stack: &str, source: &Source, containers: &[ProjectContainer]) -> Vec<String> {
    let mut places = BTreeSet::new();
    for (service, mount) in &source.mounts {
        let is_own = |container: &&ProjectContainer| {
            compose_service_name(stack, &container.service) == compose_service_name(stack, service)
        };
        let binds = containers.iter().filter(is_own).flat_map(|c| &c.binds);
        places.extend(binds.filter(|(at, _)| Path::new(at) == Path::new(&mount.target)).map(|(_, path)| path.clone()));
    }
    if places.is_empty() && !source.is_in_home() {
        for container in containers.iter().filter(|container| container.directory.starts_with('/')) {
            places.insert(
                ProjectDirectory { path: container.directory.clone(), home: String::new() }.absolute(&source.path),
            );
        }
    }
    let bound = source.earlier.binds.iter().filter(|path| source.matches(path) || places.contains(*path));
    let known = [bound.cloned().collect::<BTreeSet<_>>(), places].into_iter().find(|paths| !paths.is_empty());
    known.map_or_else(|| vec![source.absolute.clone()], Vec::from_iter)
}

/// Returns true if each file that the nodes have for the source is one of the project's, now or in an earlier commit.
async fn is_clean(source: &Source, facts: &Facts, checkout: &dyn Checkout) -> bool {
    let found = facts.server_path(source).and_then(|(_, found)| found.files.as_ref());
    let (Some(found), Ok(content)) = (found, source.content(true)) else { return false };
    let mut known = if source.is_tracked() { checkout.history(&source.absolute).await } else { Default::default() };
    for (name, file) in content.files() {
        known.entry(name.to_string_lossy().into_owned()).or_default().insert(file.id());
    }
    let mut files = found.iter().filter(|(name, _)| !is_metadata(Path::new(name)));
    files.all(|(name, ids)| known.get(name).is_some_and(|known| ids.iter().all(|id| known.contains(id))))
}
