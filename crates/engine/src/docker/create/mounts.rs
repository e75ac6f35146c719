//! Converts a container's mounts to Docker's types.

use super::{non_empty, non_empty_list, non_empty_map, positive};
use crate::{EngineError, NewContainer};
use bollard::ClientVersion;
use bollard::models::{
    Mount, MountBindOptions, MountBindOptionsPropagationEnum as Propagation, MountImageOptions, MountTmpfsOptions,
    MountType, MountVolumeOptions, MountVolumeOptionsDriverConfig,
};
use model::MountKind;

/// The first API version in which a mount can create its source path. Compose requests this for every short-syntax bind
/// mount.
const CREATE_MOUNTPOINT_MIN_VERSION: ClientVersion = ClientVersion { major_version: 1, minor_version: 42 };

/// Returns Docker's `Binds` and `Mounts` for a container.
pub(super) fn mounts(
    container: &NewContainer,
    version: ClientVersion,
) -> Result<(Vec<String>, Vec<Mount>), EngineError> {
    let (mut binds, mut mounts) = (Vec::new(), Vec::new());
    for requested in &container.spec.mounts {
        let mount = mount(requested)?;
        match legacy_bind(requested).filter(|_| version < CREATE_MOUNTPOINT_MIN_VERSION) {
            Some(bind) => binds.push(bind),
            None => mounts.push(mount),
        }
    }
    mounts.extend(container.files.iter().map(|file| Mount {
        typ: Some(MountType::BIND),
        source: Some(file.source.clone()),
        target: Some(file.target.clone()),
        read_only: Some(true),
        ..Mount::default()
    }));
    Ok((binds, mounts))
}

/// Converts a bind mount with `bind_create_mountpoint` to the legacy `Binds` syntax. With that syntax, every engine
/// version creates a missing source path. Returns `None` for other mounts, and for a mount that the syntax cannot
/// express. Those mounts are sent in `Mounts`, where API versions below 1.42 require a bind mount's source path to
/// exist.
fn legacy_bind(mount: &model::Mount) -> Option<String> {
    let (source, target) = (&mount.source, &mount.target);
    let is_expressible = source.starts_with('/') && ![source, target].iter().any(|path| path.contains(':'));
    let creates_source = mount.kind == MountKind::Bind && mount.bind_create_mountpoint;
    let access = if mount.read_only { "ro" } else { "rw" };
    let options = [access, mount.bind_propagation.as_str()].into_iter().filter(|value| !value.is_empty());
    let options = options.collect::<Vec<_>>().join(",");
    (creates_source && is_expressible && !mount.bind_non_recursive).then(|| format!("{source}:{target}:{options}"))
}

fn mount(mount: &model::Mount) -> Result<Mount, EngineError> {
    let mut out = Mount {
        target: Some(mount.target.clone()),
        source: non_empty(&mount.source),
        read_only: Some(mount.read_only),
        consistency: non_empty(&mount.consistency),
        ..Mount::default()
    };
    match mount.kind {
        MountKind::Bind => {
            out.typ = Some(MountType::BIND);
            let options = MountBindOptions {
                propagation: propagation(&mount.bind_propagation)?,
                non_recursive: mount.bind_non_recursive.then_some(true),
                create_mountpoint: mount.bind_create_mountpoint.then_some(true),
                read_only_non_recursive: mount.bind_read_only_non_recursive.then_some(true),
                read_only_force_recursive: mount.bind_read_only_force_recursive.then_some(true),
            };
            out.bind_options = (options != MountBindOptions::default()).then_some(options);
        }
        MountKind::Volume => {
            out.typ = Some(MountType::VOLUME);
            out.volume_options = Some(MountVolumeOptions {
                no_copy: mount.volume_no_copy.then_some(true),
                labels: non_empty_map(&mount.volume_labels).map(|m| m.into_iter().collect()),
                driver_config: driver(mount),
                subpath: non_empty(&mount.volume_subpath),
            });
        }
        MountKind::Tmpfs => {
            out.typ = Some(MountType::TMPFS);
            out.tmpfs_options = Some(MountTmpfsOptions {
                size_bytes: positive(mount.tmpfs_size_bytes),
                mode: positive(i64::from(mount.tmpfs_mode)),
                options: non_empty_list(&mount.tmpfs_options),
            });
        }
        MountKind::Image => {
            out.typ = Some(MountType::IMAGE);
            out.image_options =
                non_empty(&mount.image_subpath).map(|subpath| MountImageOptions { subpath: Some(subpath) });
        }
    }
    Ok(out)
}

fn driver(mount: &model::Mount) -> Option<MountVolumeOptionsDriverConfig> {
    let options = non_empty_map(&mount.volume_driver_opts).map(|m| m.into_iter().collect());
    let name = non_empty(&mount.volume_driver);
    (name.is_some() || options.is_some()).then_some(MountVolumeOptionsDriverConfig { name, options })
}

fn propagation(value: &str) -> Result<Option<Propagation>, EngineError> {
    Ok(Some(match value {
        "" => return Ok(None),
        "private" => Propagation::PRIVATE,
        "rprivate" => Propagation::RPRIVATE,
        "shared" => Propagation::SHARED,
        "rshared" => Propagation::RSHARED,
        "slave" => Propagation::SLAVE,
        "rslave" => Propagation::RSLAVE,
        other => return Err(EngineError::Rejected(format!("invalid propagation mode: {other}"))),
    }))
}
