//! Finds the data that a host has, and the foreign containers that write to it.

use crate::{Engine, EngineError, ForeignSummary, NewContainer, VolumePlace, check_volume_name, compose_project};
use futures::future::join;
use futures::{StreamExt as _, stream};
use model::{
    ContainerSpec, DataFindings, DataQuery, ForeignContainer, ForeignMount, FoundData, Mount, MountKind, VolumeFailure,
    VolumeName,
};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

const MAX_CONCURRENT_INSPECTIONS: usize = 16;
/// The time for inspecting the volumes of foreign containers. A hung volume plugin must not block unrelated searches.
const PLACES_TIMEOUT: Duration = Duration::from_secs(1);

/// The real directories behind volumes and host paths. It recognizes the same data under different names.
#[derive(Debug, Default)]
pub struct Locations {
    /// The directory of each volume.
    volumes: BTreeMap<String, String>,
    resolved: BTreeMap<String, PathBuf>,
}

/// Answers a query without changing anything. `remembered` are the containers that the node has seen earlier.
///
/// # Errors
/// Fails if the engine cannot describe its containers or inspect one of the requested volumes.
pub async fn find(
    engine: &dyn Engine,
    query: &DataQuery,
    remembered: &[ForeignContainer],
) -> Result<DataFindings, VolumeFailure> {
    let (mut foreign, mut containers, mut neighbors) = (engine.foreign_containers().await?, Vec::new(), Vec::new());
    if let Some(project) = &query.project {
        containers = compose_project::containers(engine, project, &foreign, remembered).await?;
    }
    let mut similar = Vec::new();
    for project in &query.similar_projects {
        similar.extend(compose_project::containers(engine, project, &foreign, remembered).await?);
    }
    foreign.retain(|c| c.container.is_running);
    if let Some(project) = &query.project {
        neighbors = compose_project::neighbors(engine, project, &containers, &foreign).await?;
    }

    let mounted = || containers.iter().chain(&similar).flat_map(|c| &c.mounts).map(|mount| &mount.source);
    let mut names = query.volumes.clone();
    names.extend(mounted().filter(|source| !is_path(source)).filter_map(|source| source.parse::<VolumeName>().ok()));
    let mut places = Vec::new();
    for name in names {
        // No engine has a local volume with an invalid name.
        if check_volume_name(&name).is_ok() {
            places.extend(engine.volume_place(&name).await?.map(|place| (name, place)));
        }
    }
    let requested: BTreeSet<String> = query.paths.iter().filter(|path| is_path(path)).cloned().collect();
    let listed = &requested | &mounted().filter(|source| is_path(source)).cloned().collect::<BTreeSet<_>>();
    let (mut paths, mut sources) = (listed.clone(), listed.clone());
    paths.extend(places.iter().filter_map(|(_, place)| place.directory.clone()));
    sources.extend(places.iter().map(|(name, _)| name.to_string()));
    let (examined, locations) = join(engine.examine_paths(&paths), Locations::of(engine, &sources, &foreign)).await;

    let writers = |source: &str| -> Vec<ForeignContainer> {
        foreign.iter().filter(|c| locations.writes_to(&c.container, source)).map(ForeignSummary::to_stop).collect()
    };
    let volumes = places.into_iter().map(|(name, VolumePlace { labels, directory, is_shared })| {
        let found = match directory {
            Some(directory) => examined.get(&directory).cloned().unwrap_or_default(),
            None => FoundData { has_data: true, is_shared, ..FoundData::default() },
        };
        let writers = writers(name.as_str());
        (name, FoundData { labels, writers, ..found })
    });
    let is_unanswered =
        |path: &String| requested.contains(path) && examined.get(path).is_some_and(|at| at.is_unanswered);
    let unanswered = requested.iter().filter(|path| is_unanswered(path)).cloned().collect::<BTreeSet<_>>();
    // A container's path that does not answer counts as data.
    let paths = examined.iter().filter(|(path, _)| listed.contains(*path) && !is_unanswered(path));
    let paths = paths.map(|(path, found)| (path.clone(), FoundData { writers: writers(path), ..found.clone() }));
    let (volumes, paths) = (volumes.collect::<BTreeMap<_, _>>(), paths.collect::<BTreeMap<_, _>>());
    Ok(DataFindings { volumes, paths, unanswered, containers, similar, neighbors })
}

/// Returns whether the engine would accept the path as the source of a bind mount.
///
/// # Errors
/// Fails if the engine does not answer.
pub async fn can_bind(engine: &dyn Engine, path: &str) -> Result<bool, EngineError> {
    let mount = Mount { kind: MountKind::Bind, source: path.into(), target: "/path".into(), ..Mount::default() };
    let spec = ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() };
    let check = NewContainer { name: "swarmlite-path-check".into(), spec, ..NewContainer::default() };
    Ok(engine.start_obstacle(&check).await?.is_none())
}

/// Returns true if the source of a mount is a host path, and not the name of a volume.
fn is_path(source: &str) -> bool {
    source.starts_with('/')
}

fn writable(container: &ForeignContainer) -> impl Iterator<Item = &ForeignMount> {
    container.mounts.iter().filter(|mount| !mount.read_only)
}

async fn volume_directory(engine: &dyn Engine, name: String) -> Option<(String, String)> {
    let volume: VolumeName = name.parse().ok()?;
    let directory = engine.volume_place(&volume).await.ok()??.directory?;
    Some((name, crate::linked_file::file_of(&directory).unwrap_or(directory)))
}

// === impl Locations ===

impl Locations {
    /// Locates `sources`, which are volume names and absolute paths, and the data of `containers`. Whatever cannot be
    /// located is compared by its name.
    pub async fn of(engine: &dyn Engine, sources: &BTreeSet<String>, containers: &[ForeignSummary]) -> Locations {
        if sources.is_empty() || containers.is_empty() {
            return Locations::default();
        }
        let mut paths = sources.clone();
        paths.extend(containers.iter().flat_map(|c| writable(&c.container)).map(|mount| mount.source.clone()));
        let names: Vec<String> = paths.iter().filter(|source| !is_path(source)).cloned().collect();
        let found = stream::iter(names).map(|name| volume_directory(engine, name));
        let found = found.buffer_unordered(MAX_CONCURRENT_INSPECTIONS).take_until(tokio::time::sleep(PLACES_TIMEOUT));
        let volumes: BTreeMap<String, String> = found.collect::<Vec<_>>().await.into_iter().flatten().collect();
        paths.extend(volumes.values().cloned());
        paths.extend(containers.iter().filter_map(|c| Some(c.container.compose.as_ref()?.directory.clone())));
        paths.retain(|source| is_path(source));
        Locations { volumes, resolved: engine.resolve_paths(&paths).await }
    }

    /// Returns true if the container mounts the volume or path for writing. A parent or a child counts only inside the
    /// directory of the container's Compose project, because monitoring and backup tools often mount the whole host.
    pub fn writes_to(&self, container: &ForeignContainer, source: &str) -> bool {
        let project = container.compose.as_ref().map(|member| self.locate(&member.directory));
        let project = project.filter(|directory| directory.is_absolute() && directory.parent().is_some());
        let contains =
            |outer: &Path, inner: &Path| inner.starts_with(outer) && project.is_some_and(|p| outer.starts_with(p));
        let data = self.locate(source);
        let mut mounted = writable(container).map(|mount| self.locate(&mount.source));
        mounted.any(|mounted| mounted == data || contains(mounted, data) || contains(data, mounted))
    }

    fn locate<'a>(&'a self, source: &'a str) -> &'a Path {
        let path = self.volumes.get(source).map_or(source, String::as_str);
        self.resolved.get(path).map_or(Path::new(path), PathBuf::as_path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::ComposeMember;

    #[test]
    fn writers_are_recognized_under_other_names() {
        let locations = Locations {
            volumes: [("bound".into(), "/link".into())].into(),
            resolved: [("/link".into(), "/srv/shop/data".into())].into(),
        };
        for (project, mounted, source, expected) in [
            ("", "rows", "rows", true),
            ("", "rows", "other", false),
            ("", "/srv/shop/data/", "/link", true),
            ("", "bound", "/srv/shop/data", true),
            ("", "/srv/shop/data", "bound", true),
            ("/srv/shop", "/srv/shop", "bound", true),
            ("/srv/shop", "/srv/shop/data/db", "/srv/shop/data", true),
            ("/srv/shop", "/srv/shop/database", "/srv/shop/data", false),
            ("/srv/shop", "/srv", "/srv/shop/data", false),
            ("/srv/shop", "/srv/shop/data", "/srv", false),
            ("", "/srv/shop", "/srv/shop/data", false),
            ("/", "/", "/srv/shop/data", false),
        ] {
            let mut container = ForeignContainer {
                compose: Some(ComposeMember { directory: project.into(), ..ComposeMember::default() }),
                mounts: vec![ForeignMount { source: mounted.into(), ..ForeignMount::default() }],
                ..ForeignContainer::default()
            };
            assert_eq!(locations.writes_to(&container, source), expected, "{project} {mounted} {source}");
            container.mounts[0].read_only = true;
            assert!(!locations.writes_to(&container, source));
        }
    }
}
