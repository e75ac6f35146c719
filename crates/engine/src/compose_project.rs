//! Describes the containers of a Compose project, with which a takeover is compared.

use crate::{Engine, EngineError, ForeignSummary, ImageState};
use model::{ComposeMember, ForeignContainer, ForeignImage, ImageReference, NetworkNeighbor};
use std::collections::BTreeSet;

/// The networks that every engine has. Their containers do not find each other by name.
const PREDEFINED_NETWORKS: [&str; 3] = ["bridge", "host", "none"];

/// Returns the project's containers among `listed`. A service without any has those that it had last. `remembered`
/// also tells which ones tasks have taken over.
///
/// # Errors
/// Fails if the engine cannot describe a container or an image.
pub async fn containers(
    engine: &dyn Engine,
    project: &str,
    listed: &[ForeignSummary],
    remembered: &[ForeignContainer],
) -> Result<Vec<ForeignContainer>, EngineError> {
    let mut all = Vec::new();
    for mut found in listed.iter().filter(|found| !found.is_one_off && found.project() == Some(project)).cloned() {
        found.add_settings(&engine.foreign_settings(&found.id).await?.unwrap_or_default());
        inherit_takeover(&mut found.container, remembered);
        all.push(found.container);
    }
    let present = Vec::from_iter(all.iter().filter_map(|container| container.compose.clone()));
    // A project that has moved to another directory has no use for its containers from before.
    let is_missing =
        |old: &ComposeMember| present.iter().all(|own| own.service != old.service && own.directory == old.directory);
    let removed = remembered.iter().filter(|old| is_of(old, project) && old.compose.iter().all(is_missing));
    all.extend(removed.map(|old| ForeignContainer { is_removed: true, ..old.clone() }));
    for container in all.iter_mut().filter(|container| !container.image.id.is_empty()) {
        look_up(engine, &mut container.image).await?;
    }
    Ok(all)
}

/// Marks a container as taken over if its record says so, and it has not run since.
pub fn inherit_takeover(container: &mut ForeignContainer, remembered: &[ForeignContainer]) {
    let is_same = |old: &&ForeignContainer| {
        old.is_taken_over && old.compose_name() == container.compose_name() && old.started_at == container.started_at
    };
    if let Some(old) = remembered.iter().find(is_same) {
        (container.is_taken_over, container.image) = (true, old.image.clone());
    }
}

fn is_of(container: &ForeignContainer, project: &str) -> bool {
    container.compose.as_ref().is_some_and(|member| member.project == project)
}

/// Adds what the engine knows about the image now.
async fn look_up(engine: &dyn Engine, image: &mut ForeignImage) -> Result<(), EngineError> {
    image.digests = digests(&image.name, &engine.image(&image.id).await?.unwrap_or_default());
    image.is_replaced = engine.image(&image.name).await?.is_some_and(|named| named.id != image.id);
    Ok(())
}

/// Returns the digests that the image has in the repository of `name`.
fn digests(name: &str, image: &ImageState) -> Vec<String> {
    let repository = ImageReference::new(name).short_name();
    let references = image.references.iter().map(|reference| ImageReference::new(reference));
    references
        .filter(|other| other.short_name() == repository)
        .filter_map(|other| Some(other.digest()?.to_owned()))
        .collect()
}

/// Returns the containers among `running` that the project's containers reach on a network that tasks cannot join.
pub(crate) async fn neighbors(
    engine: &dyn Engine,
    project: &str,
    containers: &[ForeignContainer],
    running: &[ForeignSummary],
) -> Result<Vec<NetworkNeighbor>, EngineError> {
    let mut networks = containers.iter().flat_map(|container| &container.networks).collect::<BTreeSet<_>>();
    networks.retain(|name| !PREDEFINED_NETWORKS.contains(&name.as_str()));
    let mut all = Vec::new();
    for other in running.iter().map(|found| &found.container).filter(|other| !is_of(other, project)) {
        let shared = other.networks.iter().filter(|name| networks.contains(name));
        all.extend(shared.map(|name| NetworkNeighbor { network: name.clone(), container: other.name.clone() }));
    }
    if !all.is_empty() {
        let of_swarm =
            engine.networks().await?.into_iter().filter(|own| own.labels.contains_key(labels::CONTAINER_NODE));
        let of_swarm = of_swarm.map(|own| own.name).collect::<BTreeSet<_>>();
        all.retain(|neighbor| !of_swarm.contains(&neighbor.network));
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_digests_of_the_same_repository_count() {
        let references = ["postgres:17", "postgres@sha256:1", "mirror:5000/postgres@sha256:2"];
        let image = ImageState { id: String::new(), references: references.map(str::to_owned).into() };
        for (name, expected) in [
            ("postgres", "sha256:1"),
            ("docker.io/library/postgres:17", "sha256:1"),
            ("postgres:17@sha256:1", "sha256:1"),
            ("mirror:5000/postgres", "sha256:2"),
            ("mysql:8", ""),
        ] {
            assert_eq!(digests(name, &image).concat(), expected, "{name}");
        }
    }

    #[test]
    fn container_that_ran_again_is_no_longer_taken_over() {
        let at = |day| ForeignContainer { started_at: Some(model::Timestamp(day)), ..ForeignContainer::default() };
        for (run, expected) in [(1, true), (5, false)] {
            let mut container = at(run);
            inherit_takeover(&mut container, &[ForeignContainer { is_taken_over: true, ..at(1) }]);
            assert_eq!(container.is_taken_over, expected, "{run}");
        }
    }
}
