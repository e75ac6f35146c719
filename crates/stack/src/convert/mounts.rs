//! Converts top-level volumes and services' mounts.

use super::networks::resolve_name;
use super::reader::{Field, Section, last_per_target};
use super::{Definitions, StackScope};
use crate::budget::weight_of_pairs;
use docker_api::{BindOptions, ImageOptions, Mount, MountDriver, TmpfsOptions, VolumeOptions};
use std::collections::BTreeMap;

/// A top-level volume that services can mount.
pub(super) struct VolumeDefinition {
    name: String,
    /// The options with which a node creates it. `None` for an external volume.
    create_options: Option<VolumeOptions>,
}

impl VolumeDefinition {
    pub(super) fn external_name(&self) -> Option<String> {
        self.create_options.is_none().then(|| self.name.clone())
    }
}

// === impl VolumeDefinition ===

impl VolumeDefinition {
    /// Returns the approximate size of this definition in bytes. Each mount gets a copy, which is charged to the
    /// stack's size limit.
    fn weight(&self) -> usize {
        let driver = self.create_options.iter().flat_map(|create_options| &create_options.driver_config);
        let driver: usize = driver.map(|driver| driver.name.len() + weight_of_pairs(&driver.options)).sum();
        self.name.len()
            + driver
            + self.create_options.as_ref().map_or(0, |create_options| weight_of_pairs(&create_options.labels))
    }
}

pub(super) fn volumes(scope: StackScope<'_>, field: Option<Field<'_>>) -> BTreeMap<String, VolumeDefinition> {
    let one = |(key, field): (&str, Field<'_>)| {
        let mut volume = field.section();
        let (name, is_external) = resolve_name(scope, &mut volume, key);
        let driver = volume.text("driver");
        let (options, labels) = (volume.labels("driver_opts"), volume.labels("labels"));
        let has_driver = !driver.is_empty() || !options.is_empty();
        if is_external && (!options.is_empty() || !labels.is_empty() || !["", "local"].contains(&driver.as_str())) {
            field.note("`driver`, `driver_opts` and `labels` are ignored: the volume is external");
        }
        let create_options = VolumeOptions {
            labels: scope.label(labels),
            driver_config: has_driver.then_some(MountDriver { name: driver, options }),
            ..VolumeOptions::default()
        };
        volume.end();
        (key.to_owned(), VolumeDefinition { name, create_options: (!is_external).then_some(create_options) })
    };
    field.map(|field| field.entries()).unwrap_or_default().into_iter().map(one).collect()
}

/// Converts a service's `volumes` and `tmpfs`.
pub(super) fn mounts(
    scope: StackScope<'_>,
    definitions: &Definitions,
    volumes: Option<Field<'_>>,
    tmpfs: Option<Field<'_>>,
) -> Vec<Mount> {
    let volumes = volumes.map(|field| field.items()).unwrap_or_default();
    let mounts = volumes.into_iter().filter_map(|field| mount(scope, definitions, &field).map(|mount| (field, mount)));
    let mut mounts = last_per_target(mounts.collect(), |mount: &Mount| &mount.target);
    if let Some(field) = tmpfs {
        mounts.extend(field.one_or_many().iter().filter_map(tmpfs_mount));
    }
    mounts
}

fn mount(scope: StackScope<'_>, definitions: &Definitions, field: &Field<'_>) -> Option<Mount> {
    let mut mount = match field.scalar() {
        Some(text) => parse_short(&text, field)?,
        None => parse_long(field)?,
    };
    match (mount.kind.as_str(), mount.source.is_empty()) {
        // A volume without a source is anonymous, and the engine generates its name.
        ("volume", true) => {}
        ("volume", false) => {
            let Some(volume) = definitions.volumes.get(&mount.source) else {
                field.error(format_args!(
                    "undefined volume `{0}`: add it to the top-level `volumes` section, or use `./{0}` for a directory",
                    mount.source
                ));
                return None;
            };
            if !field.spend(|| volume.weight()) {
                return None;
            }
            mount.source.clone_from(&volume.name);
            let options = mount.volume_options.get_or_insert_default();
            if let Some(create_options) = &volume.create_options {
                options.labels.extend(create_options.labels.clone());
                options.driver_config.clone_from(&create_options.driver_config);
            }
        }
        ("bind", true) => {
            field.error("a bind mount requires a `source` path on the nodes");
            return None;
        }
        ("bind", false) => {
            let absolute = scope.directory.absolute(&mount.source);
            // A template names a different path on each node.
            let in_home = mount.source.strip_prefix("~/").or((mount.source == "~").then_some(""));
            if (in_home.is_some() || !mount.source.starts_with(['/', '~'])) && !mount.source.contains("{{") {
                let path = crate::paths::clean(in_home.unwrap_or(&mount.source).trim_start_matches('/'));
                let start = match in_home {
                    Some(_) => "~/",
                    None if path == ".." || path.starts_with("../") => "",
                    None => "./",
                };
                field.mounts_relative(&absolute, format!("{start}{path}"), !mount.read_only && states_access(field));
            }
            mount.source = absolute;
        }
        _ => {}
    }
    Some(mount)
}

/// Returns true if the mount has the option `rw` or the key `read_only`.
fn states_access(field: &Field<'_>) -> bool {
    match field.scalar() {
        Some(text) => text.split(':').nth(2).is_some_and(|options| options.split(',').any(|option| option == "rw")),
        None => field.node.get("read_only").is_some(),
    }
}

/// Parses `[SOURCE:]TARGET[:OPTIONS]`.
fn parse_short(text: &str, field: &Field<'_>) -> Option<Mount> {
    let (source, target, options) = match *text.split(':').collect::<Vec<_>>() {
        [target] => ("", target, ""),
        ["", _, ..] => {
            field.error(format_args!(
                "the source in `{text}` is empty: set its variable, or remove the first colon for an anonymous volume"
            ));
            return None;
        }
        [source, target] => (source, target, ""),
        [source, target, options] => (source, target, options),
        _ => {
            field.error(format_args!("too many colons in `{text}`: expected `SOURCE:TARGET[:OPTION,...]`"));
            return None;
        }
    };
    if !target.starts_with('/') {
        field.error(format_args!(
            "invalid mount target `{target}`: must be an absolute path in the container, such as `/data`"
        ));
        return None;
    }
    let is_path = source.starts_with(['/', '.', '~']);
    let mut mount = Mount {
        kind: if is_path { "bind" } else { "volume" }.to_owned(),
        source: source.to_owned(),
        target: target.to_owned(),
        ..Mount::default()
    };
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option {
            "ro" => mount.read_only = true,
            "rw" => {}
            "z" | "Z" => field.note(format_args!("`{option}` is ignored: a swarm does not relabel files for SELinux")),
            "nocopy" => mount.volume_options.get_or_insert_default().no_copy = true,
            "cached" | "delegated" | "consistent" => option.clone_into(&mut mount.consistency),
            "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                option.clone_into(&mut mount.bind_options.get_or_insert_default().propagation);
            }
            _ => field
                .error(format_args!("unknown mount option `{option}`; valid options include `ro`, `rw` and `nocopy`")),
        }
    }
    Some(mount)
}

fn parse_long(field: &Field<'_>) -> Option<Mount> {
    let mut mount = field.section();
    let read = Mount {
        kind: mount.text_or("type", "volume"),
        source: mount.text("source"),
        target: mount.text("target"),
        read_only: mount.flag("read_only"),
        consistency: mount.text("consistency"),
        bind_options: mount.section("bind").map(bind),
        volume_options: mount.section("volume").map(volume),
        tmpfs_options: mount.section("tmpfs").map(tmpfs),
        image_options: mount.section("image").map(|mut image| {
            let options = ImageOptions { subpath: image.text("subpath") };
            image.end();
            options
        }),
        ..Mount::default()
    };
    mount.end();
    if read.target.is_empty() {
        field.error("a mount requires a `target` path in the container");
        return None;
    }
    Some(read)
}

fn bind(mut bind: Section<'_>) -> BindOptions {
    let recursive = bind.one_of("recursive", &["enabled", "disabled", "writable", "readonly"]);
    bind.ignore(&[("selinux", "a swarm does not relabel files for SELinux")]);
    let options = BindOptions {
        propagation: bind.text("propagation"),
        create_mountpoint: bind.flag("create_host_path"),
        non_recursive: recursive == "disabled",
        read_only_non_recursive: recursive == "writable",
        read_only_force_recursive: recursive == "readonly",
    };
    bind.end();
    options
}

fn volume(mut volume: Section<'_>) -> VolumeOptions {
    let options = VolumeOptions {
        no_copy: volume.flag("nocopy"),
        subpath: volume.text("subpath"),
        labels: volume.labels("labels"),
        ..VolumeOptions::default()
    };
    volume.end();
    options
}

fn tmpfs(mut tmpfs: Section<'_>) -> TmpfsOptions {
    let options = TmpfsOptions {
        size_bytes: tmpfs.take("size").and_then(|size| size.bytes()).unwrap_or_default(),
        mode: tmpfs.take("mode").and_then(|mode| mode.mode()).unwrap_or_default(),
        ..TmpfsOptions::default()
    };
    tmpfs.end();
    options
}

/// Parses a `tmpfs` entry, `PATH[:OPTIONS]`, such as `/run:size=64m,mode=1777`.
fn tmpfs_mount(field: &Field<'_>) -> Option<Mount> {
    let text = field.text()?;
    let (target, words) = text.split_once(':').unwrap_or((&text, ""));
    let (mut options, mut read_only) = (TmpfsOptions::default(), false);
    for word in words.split(',').filter(|word| !word.is_empty()) {
        match word.split_once('=') {
            Some(("size", size)) => match docker_api::ram_in_bytes(size).ok().and_then(|size| i64::try_from(size).ok())
            {
                Some(bytes) => options.size_bytes = bytes,
                None => field.error(format_args!("invalid size `{size}`; use a value such as `64m`")),
            },
            Some(("mode", mode)) => match u32::from_str_radix(mode, 8) {
                Ok(bits) => options.mode = bits,
                Err(_) => field.error(format_args!("invalid mode `{mode}`; use octal permissions such as `1777`")),
            },
            _ => match word {
                "ro" => read_only = true,
                "exec" => options.options = vec![vec![word.to_owned()]],
                // `noexec` is the default. Omitting it keeps the mount compatible with old engines, which accept no
                // tmpfs options.
                "noexec" => options.options.clear(),
                "rw" | "nosuid" | "nodev" => {}
                // With the default mode, any user can write there.
                _ if words.contains("mode=") && !words.contains("777") && word.contains("id=") => field.unsupported(
                    format_args!("a service's tmpfs belongs to root; replace `{word}` and the mode with `mode=1777`"),
                ),
                _ => field.note(format_args!(
                    "`{word}` is ignored: services support only `size`, `mode`, `ro`, `exec` and `noexec`"
                )),
            },
        }
    }
    let tmpfs_options = (options != TmpfsOptions::default()).then_some(options);
    Some(Mount { kind: "tmpfs".to_owned(), target: target.to_owned(), read_only, tmpfs_options, ..Mount::default() })
}
