//! Converts a service's `build` section to the arguments of `docker build`.

use super::StackScope;
use super::build_secrets::{self, SecretDefinitions};
use super::reader::{Field, Section};
use crate::file_source::Variables;
use crate::paths::{ProjectDirectory, is_remote_context, join, map_cache_path, map_context_path, map_ssh_paths};
use docker_api::Data;
use std::collections::BTreeMap;

/// Keys that map to a flag of `docker build`. If a key has a list of values, the flag is repeated for each value.
const VALUE_FLAGS: &[(&str, &str)] = &[("network", "--network"), ("shm_size", "--shm-size"), ("target", "--target")];
/// Like [`VALUE_FLAGS`], but a value may contain a directory.
const CACHE_FLAGS: &[(&str, &str)] = &[("cache_from", "--cache-from"), ("cache_to", "--cache-to")];
/// Keys that are rejected, because ignoring them could produce a different image.
const UNSUPPORTED_KEYS: &[&str] = &["entitlements", "extra_hosts", "privileged", "ulimits"];
/// Keys that do not affect the deployed image, each with the reason.
const IGNORED_KEYS: &[(&str, &str)] = &[
    ("isolation", "it applies only to Windows"),
    ("provenance", "the swarm does not store attestations"),
    ("sbom", "the swarm does not store attestations"),
    ("tags", "the built image takes its name from the service's `image` key"),
];

/// Which services' `build` sections are used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuildMode {
    /// Build no images. In the dialect of `stack deploy`, every service then needs an `image`.
    Never,
    /// Build only for services without an `image`.
    IfNoImage,
    /// Build for every service that has a `build` section.
    Always,
}

/// The instructions for building a service's image.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ImageBuild {
    /// The build context: an absolute path or a URL.
    pub context: String,
    /// The flags for `docker build`, each as one argument.
    pub flags: Vec<String>,
    /// The platforms to build for. An empty list selects the platforms of the nodes that can run the service.
    pub platforms: Vec<String>,
    /// The text of the Dockerfile, if the Compose file contains it.
    pub inline_dockerfile: Option<String>,
    /// The environment variables from which `docker build` reads secrets.
    pub secret_variables: BTreeMap<String, Data>,
    /// The additional contexts that are images of other services: each context's name, and the service's full name.
    pub service_contexts: BTreeMap<String, String>,
    /// The image's name in the Compose file, if it is built under another one. Dockerfiles may refer to that name.
    pub original_name: Option<String>,
    /// Whether the image must not stay on the engine that builds it.
    pub is_temporary: bool,
}

impl ImageBuild {
    /// Returns the path of the Dockerfile. The result is meaningful only for a local context, and without
    /// an inline Dockerfile.
    pub fn dockerfile(&self) -> String {
        join(&self.context, self.flags.iter().find_map(|flag| flag.strip_prefix("--file=")).unwrap_or("Dockerfile"))
    }
}

/// Returns the name that Compose gives to the image of a service without an `image` key.
pub(super) fn default_image_name(stack: &str, service: &str) -> String {
    format!("{stack}-{service}").to_lowercase()
}

/// Converts `build`. `platform` is the value of the service's `platform` key.
pub(super) fn build(
    scope: StackScope<'_>,
    field: &Field<'_>,
    platform: &str,
    secrets: &SecretDefinitions<'_>,
    variables: &Variables<'_>,
) -> ImageBuild {
    let mut section = if field.scalar().is_some() { field.empty_section() } else { field.section() };
    let context = field.scalar().unwrap_or_else(|| section.text_or("context", "."));
    let is_remote = is_remote_context(&context);
    let context = if is_remote { context } else { scope.directory.absolute(&context) };
    let mut flags = flags(&mut section, variables, scope.directory);
    let dockerfile = section.text("dockerfile");
    if dockerfile.starts_with("~/") && !is_remote {
        flags.push(format!("--file={}", scope.directory.absolute(&dockerfile)));
    } else if !dockerfile.is_empty() {
        // Compose resolves the Dockerfile's path relative to the build context. `docker build` does so only for a
        // remote context, so join the paths here if the context is local.
        flags.push(format!("--file={}", if is_remote { dockerfile } else { join(&context, &dockerfile) }));
    }
    let inline = section.take("dockerfile_inline");
    if let Some(inline) = inline.as_ref().filter(|_| flags.iter().any(|flag| flag.starts_with("--file="))) {
        inline.error("conflicts with `dockerfile`: remove one of them");
    }
    let inline_dockerfile = inline.and_then(|inline| inline.parse(checked_dockerfile));
    let (secret_flags, secret_variables) = section
        .take("secrets")
        .map(|field| build_secrets::convert(&field, secrets, variables, scope.directory))
        .unwrap_or_default();
    flags.extend(secret_flags);
    let contexts = section.take("additional_contexts");
    let service_contexts = contexts.map(|field| add_contexts(scope, &field, &mut flags)).unwrap_or_default();
    let listed = section.take("platforms").map(|platforms| platforms.one_or_many()).unwrap_or_default();
    let mut platforms: Vec<String> = listed.iter().filter_map(|item| item.parse(checked_platform)).collect();
    platforms.retain(|listed| !listed.is_empty());
    if !platform.is_empty() {
        platforms = vec![platform.to_owned()];
    }
    for unsupported in UNSUPPORTED_KEYS.iter().filter_map(|key| section.take(key)) {
        unsupported.error(
            "is not supported by --build: set `image`, run `docker compose build` and `swarmlite image push`, and deploy without --build",
        );
    }
    section.ignore(IGNORED_KEYS);
    section.end();
    ImageBuild {
        context,
        flags,
        platforms,
        inline_dockerfile,
        secret_variables,
        service_contexts,
        ..ImageBuild::default()
    }
}

fn checked_dockerfile(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() {
        return Err("the Dockerfile is empty: add its instructions, or remove the key; check for an empty variable");
    }
    Ok(text.to_owned())
}

/// Checks an entry of `platforms`. It may be empty, because an unset variable can produce that.
fn checked_platform(text: &str) -> Result<String, String> {
    let is_word = |part: &str| !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
    if text.is_empty() || (matches!(text.split('/').count(), 2 | 3) && text.split('/').all(is_word)) {
        return Ok(text.to_owned());
    }
    Err(format!("invalid platform `{text}`: use one OS/ARCHITECTURE for each entry, such as `linux/amd64`"))
}

/// Adds a flag for each entry of `additional_contexts`. The entries that name a service are returned instead, because
/// that service's image does not exist yet.
fn add_contexts(scope: StackScope<'_>, field: &Field<'_>, flags: &mut Vec<String>) -> BTreeMap<String, String> {
    let mut services = BTreeMap::new();
    for (name, value) in field.labels() {
        if name.is_empty() || name.contains('=') || value.is_empty() {
            field.error(format_args!(
                "invalid context `{name}`: expected NAME=VALUE, with a path, a URL, `docker-image://IMAGE` or \
                 `service:NAME` as the value"
            ));
        } else if let Some(service) = value.strip_prefix("service:") {
            services.insert(name, scope.service(service));
        } else {
            let value = map_context_path(&value, |path| scope.directory.absolute(path));
            flags.push(format!("--build-context={name}={value}"));
        }
    }
    services
}

fn flags(section: &mut Section<'_>, variables: &Variables<'_>, directory: &ProjectDirectory) -> Vec<String> {
    let (mut flags, resolve) = (Vec::new(), |path: &str| directory.absolute(path));
    for (name, value) in section.take("args").map(|args| args.pairs()).unwrap_or_default() {
        // An argument without a value comes from the environment. If it is unset, the Dockerfile's default applies.
        flags.extend(value.or_else(|| variables.get(&name)).map(|value| format!("--build-arg={name}={value}")));
    }
    flags.extend(section.labels("labels").iter().map(|(name, value)| format!("--label={name}={value}")));
    if let Some(ssh) = section.take("ssh") {
        let with_path = |(id, path): (String, Option<String>)| path.map(|path| format!("{id}={path}")).unwrap_or(id);
        let keys = if ssh.scalar().is_some() { ssh.texts() } else { ssh.pairs().into_iter().map(with_path).collect() };
        flags.extend(
            keys.iter().filter(|key| !key.is_empty()).map(|key| format!("--ssh={}", map_ssh_paths(key, resolve))),
        );
    }
    for (key, flag) in CACHE_FLAGS {
        let caches = section.texts(key).into_iter().filter(|cache| !cache.is_empty());
        flags.extend(caches.map(|cache| format!("{flag}={}", map_cache_path(&cache, resolve))));
    }
    for (key, flag) in VALUE_FLAGS {
        flags
            .extend(section.texts(key).iter().filter(|value| !value.is_empty()).map(|value| format!("{flag}={value}")));
    }
    for (key, flag) in [("no_cache", "--no-cache"), ("pull", "--pull")] {
        flags.extend(section.flag(key).then(|| flag.to_owned()));
    }
    flags
}
