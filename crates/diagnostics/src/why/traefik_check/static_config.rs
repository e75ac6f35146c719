//! Reads Traefik's static configuration from a service. Like Traefik, it uses only the first source that exists: a
//! file, the flags, or the `TRAEFIK_*` environment variables.

use super::{Finding, Severity};
use model::{ContainerSpec, DependencyFile, DependencyId, Service};
use std::collections::{BTreeMap, BTreeSet};
use store::Snapshot;

/// The maximum number of options. Real configurations have fewer than 100.
const MAX_OPTIONS: usize = 1000;
/// The directories in which the official Traefik image looks for its configuration file, in order.
const DIRECTORIES: [&str; 3] = ["/etc/traefik", "", "/root/.config"];
const SUBJECT: &str = "static configuration";
const PASS_FILE: &str =
    "copy Traefik's configuration file to this host, and run `swarmlite route check --static-config FILE`";

/// Traefik's options, keyed by their lowercase dotted names. A list is stored as one comma-separated value. This type
/// does not implement `Debug`, because the values may be credentials.
#[derive(Default)]
pub(super) struct StaticConfig(BTreeMap<String, String>);

/// Returns the options that could be read. Also returns a finding if Traefik's actual configuration may differ from
/// them, for example because it is in a mounted file.
pub(super) fn load(
    snapshot: &Snapshot,
    traefik: Option<&Service>,
    file: Option<&str>,
) -> Result<(StaticConfig, Option<Finding>), String> {
    let (options, caveat) = match (file, traefik.and_then(|service| service.spec.task.container())) {
        (Some(text), _) => (from_file(text)?, None),
        (None, Some(container)) => from_container(snapshot, container)?,
        (None, None) => {
            let message = "no service runs a traefik image, so only the labels were checked";
            let fix = "if you still use Traefik, run `swarmlite route check` with its service or --static-config";
            (StaticConfig::default(), Some(Finding::new(Severity::Note, SUBJECT, message, fix)))
        }
    };
    if options.0.len() > MAX_OPTIONS {
        return Err(format!("failed to read Traefik's static configuration: it has more than {MAX_OPTIONS} options"));
    }
    Ok((options, caveat))
}

/// Returns the text of a mounted config. Secrets are never read.
pub(super) fn config_text(snapshot: &Snapshot, file: &DependencyFile<'_>) -> Option<String> {
    let config = snapshot.dependency(&file.id).filter(|_| matches!(file.id, DependencyId::Config(_)))?;
    Some(String::from_utf8_lossy(snapshot.payload(&config.payload_id())?.data.expose()).into_owned())
}

/// Returns true if `path` is `directory` or lies below it.
pub(super) fn is_within(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory.trim_end_matches('/')).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn from_container(snapshot: &Snapshot, container: &ContainerSpec) -> Result<(StaticConfig, Option<Finding>), String> {
    let unreadable = |reason: &str| {
        let message = format!(
            "{reason}, so Traefik's options were not checked; the proxy may serve requests that Traefik rejects"
        );
        Ok((StaticConfig::default(), Some(Finding::new(Severity::Exposed, SUBJECT, message, PASS_FILE))))
    };
    let mut flags = from_flags(container);
    let named =
        flags.take("configfile").map(|path| format!("/{}", path.trim_start_matches("./").trim_start_matches('/')));
    let defaults = DIRECTORIES.iter().flat_map(|dir| ["toml", "yaml", "yml"].map(|end| format!("{dir}/traefik.{end}")));
    for path in named.iter().cloned().chain(defaults) {
        let file = container.dependency_files().find(|file| file.path == path);
        if let Some(text) = file.as_ref().and_then(|file| config_text(snapshot, file)) {
            return Ok((from_file(&text)?, None));
        }
        if file.is_some() || named.is_some() || container.mounts.iter().any(|mount| mount.target == path) {
            return unreadable(&format!("{path} is not mounted from a swarm config"));
        }
    }
    let options = if flags.0.is_empty() { from_environment(container) } else { flags };
    if options.0.is_empty() {
        return unreadable("Traefik's service has no flags, TRAEFIK_* variables or config with static options");
    }
    let caveat = container.mounts.iter().any(|mount| is_within(DIRECTORIES[0], &mount.target)).then(|| {
        let message = "if a mount provides /etc/traefik/traefik.yml, .yaml or .toml, Traefik uses only that file";
        Finding::new(Severity::Note, SUBJECT, message, PASS_FILE)
    });
    Ok((options, caveat))
}

fn from_file(text: &str) -> Result<StaticConfig, String> {
    let options = routes::flatten_config(text).map(StaticConfig);
    options.map_err(|error| format!("failed to read Traefik's static configuration: {error}"))
}

fn from_flags(container: &ContainerSpec) -> StaticConfig {
    let mut words: Vec<String> = container.command.iter().chain(&container.args).cloned().collect();
    // A wrapper such as `sh -c "export …; exec traefik --…"` has the flags inside its script.
    if words.first().is_some_and(|program| program.ends_with("sh")) {
        let script_words = |script: &str| text::command_words(&script.replace(';', " ")).unwrap_or_default();
        let split = |word: String| if word.starts_with("--") { vec![word] } else { script_words(&word) };
        words = words.into_iter().flat_map(split).collect();
    }
    let (mut words, mut options) = (words.iter().peekable(), BTreeMap::<String, String>::new());
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix("--").filter(|flag| !flag.is_empty()) else { continue };
        let (key, value) = flag
            .split_once(['=', ' '])
            .unwrap_or_else(|| (flag, words.next_if(|next| !next.starts_with('-')).map_or("true", String::as_str)));
        let key = key.to_ascii_lowercase();
        let is_list = [".middlewares", ".trustedips", ".resolvers"].iter().any(|list| key.ends_with(list));
        let stored = options.entry(key).or_default();
        if is_list {
            stored.push(',')
        } else {
            stored.clear()
        }
        stored.push_str(value);
    }
    StaticConfig(options)
}

fn from_environment(container: &ContainerSpec) -> StaticConfig {
    let variables = container.env.iter().filter_map(|variable| variable.strip_prefix("TRAEFIK_")?.split_once('='));
    StaticConfig(
        variables
            .map(|(name, value)| (name.to_ascii_lowercase().replace('_', "."), value.to_owned()))
            .collect::<BTreeMap<_, _>>(),
    )
}

// === impl StaticConfig ===

impl StaticConfig {
    pub(super) fn keys(&self) -> impl Iterator<Item = &String> {
        self.0.keys()
    }

    /// Returns the names directly below a section, such as those of the entry points.
    pub(super) fn names(&self, section: &str) -> BTreeSet<String> {
        let names = self.0.keys().filter_map(|key| key.strip_prefix(section)?.strip_prefix('.')?.split('.').next());
        names.map(str::to_owned).collect()
    }

    /// Removes an option, and returns its value unless that is empty.
    pub(super) fn take(&mut self, key: &str) -> Option<String> {
        self.0.remove(key).filter(|value| !value.is_empty())
    }

    pub(super) fn take_bool(&mut self, key: &str) -> Option<bool> {
        self.take(key).map(|value| matches!(value.to_ascii_lowercase().as_str(), "true" | "t" | "1"))
    }

    pub(super) fn take_list(&mut self, key: &str) -> Vec<String> {
        let list = self.take(key).unwrap_or_default();
        list.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect()
    }

    /// Removes an option and all options below it. Returns true if any of them existed, unless `section` itself was set
    /// to false.
    pub(super) fn take_section(&mut self, section: &str) -> bool {
        let before = self.0.len();
        let is_disabled = self.take_bool(section) == Some(false);
        self.0.retain(|key, _| !key.strip_prefix(section).is_some_and(|rest| rest.starts_with(['.', '['])));
        self.0.len() < before && !is_disabled
    }
}
