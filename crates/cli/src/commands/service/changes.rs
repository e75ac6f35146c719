//! Applies the service flags that do more than set one field of the spec: ordered or keyed lists, and flags that
//! interact.

use super::flags::Flags;
use super::removal::{Removals, remove_matching};
use super::spec_fields::{container, endpoint, health, placement, resources};
use crate::error::CliError;
use crate::opts::{self, PortSelector, Ports, key, to_map};
use docker_api::{Driver, GenericResource, HealthConfig, Mount, PlacementPreference, PortConfig, ServiceSpec, Ulimit};
use model::secret_env;
use std::collections::{BTreeMap, BTreeSet};

/// The prefix of the file name in a secret reference that exists only for variables, here and in stacks. It tells these
/// references apart from those of `--secret`, which `--secret-env-rm` must keep.
const VARIABLE_TARGET_PREFIX: &str = ".swarmlite-env.";

/// Adds each new entry to the list, replacing an existing entry with the same key.
fn upsert<T>(list: &mut Vec<T>, add: Vec<T>, key: impl Fn(&T) -> String) {
    for new in add {
        match list.iter_mut().find(|entry| key(entry) == key(&new)) {
            Some(entry) => *entry = new,
            None => list.push(new),
        }
    }
}

/// Applies a flag for key-value pairs, and its `--…-rm` counterpart.
pub(super) fn pairs(flags: &Flags, removals: &mut Removals, name: &str, map: &mut BTreeMap<String, String>) {
    removals.remove_each(flags, &format!("{name}-rm"), |named| map.remove(key(named)).is_some());
    map.extend(flags.many::<(String, String)>(name));
}

/// Applies `--label`.
pub(super) fn labels(flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    // The last value of a key wins, which for this label would leave the ports of the other values open.
    let label = labels::PUBLISH_ALLOW_FROM;
    if flags.many::<(String, String)>("label").iter().filter(|(name, _)| name == label).count() > 1 {
        return Err(CliError::text(format!(
            "label {label} is given more than once: list all entries in one value, separated by commas"
        )));
    }
    pairs(flags, removals, "label", &mut spec.labels);
    Ok(())
}

/// Applies `--env`. Setting a variable again replaces its value without changing its position in the list.
pub(super) fn env(flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    let env = &mut container(spec).env;
    removals.remove_each(flags, "env-rm", |named| remove_matching(env, |entry| key(entry) == key(named)));
    upsert_env(env, flags.many("env"));
    Ok(())
}

pub(super) fn upsert_env(env: &mut Vec<String>, add: Vec<String>) {
    upsert(env, add, |entry| key(entry).to_owned());
}

/// Validates a value of `--secret-env`.
pub(super) fn secret_variable(text: &str) -> Result<String, String> {
    match secret_env::parse_entry(text) {
        Some(_) => Ok(text.to_owned()),
        None => Err("expected VARIABLE=SECRET with the name of a secret, such as DB_PASSWORD=db-password".to_owned()),
    }
}

/// Applies `--secret-env`. All variables are stored in one label. A secret that the service does not reference yet gets
/// a reference, which is removed with its last variable.
pub(super) fn secret_variables(flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    fn secret_of(entry: &str) -> &str {
        entry.split_once('=').map_or("", |(_, secret)| secret)
    }
    let text = spec.labels.remove(secret_env::SERVICE_LABEL).unwrap_or_default();
    let mut entries: Vec<String> =
        text.split(',').map(str::trim).filter(|e| !e.is_empty()).map(str::to_owned).collect();
    removals
        .remove_each(flags, "secret-env-rm", |named| remove_matching(&mut entries, |entry| key(entry) == key(named)));
    let added = flags.many::<String>("secret-env");
    upsert_env(&mut entries, added.clone());
    let references = &mut container(spec).secrets;
    references.retain(|reference| {
        let name = reference.secret_name.as_str();
        let target = reference.file.as_ref().and_then(|file| file.name.strip_prefix(VARIABLE_TARGET_PREFIX));
        target != Some(name) || entries.iter().any(|entry| secret_of(entry) == name)
    });
    for entry in &entries {
        let name = secret_of(entry);
        if added.contains(entry) && !references.iter().any(|reference| reference.secret_name == name) {
            let reference = opts::secret(&format!("source={name},target={VARIABLE_TARGET_PREFIX}{name},mode=0400"));
            references.push(reference.map_err(CliError::Text)?);
        }
    }
    if !entries.is_empty() {
        spec.labels.insert(secret_env::SERVICE_LABEL.to_owned(), entries.join(","));
    }
    Ok(())
}

/// Applies `--ulimit`.
pub(super) fn ulimits(flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    let ulimits = &mut container(spec).ulimits;
    removals.remove_each(flags, "ulimit-rm", |named| remove_matching(ulimits, |u| u.name == key(named)));
    upsert(ulimits, flags.many("ulimit"), |u: &Ulimit| u.name.clone());
    ulimits.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(())
}

/// Applies `--mount`. Mounts are identified by target, and an update sorts them by source and target.
pub(super) fn mounts(flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    let mounts = &mut container(spec).mounts;
    let add = flags.many::<Mount>("mount");
    if flags.is_create() {
        *mounts = add;
        return Ok(());
    }
    let targets: BTreeSet<&str> = add.iter().map(|m| m.target.as_str()).collect();
    if targets.len() < add.len() {
        return Err(CliError::text("duplicate mount target"));
    }
    mounts.retain(|m| !targets.contains(m.target.as_str()));
    mounts.extend(add.iter().cloned());
    let normalize = |path: &str| if path == "/" { path.to_owned() } else { path.trim_end_matches('/').to_owned() };
    removals.remove_each(flags, "mount-rm", |named| {
        let target = opts::mount_target(named);
        remove_matching(mounts, |m| normalize(&m.target) == normalize(&target))
    });
    mounts.sort_by(|a, b| (&a.source, &a.target).cmp(&(&b.source, &b.target)));
    Ok(())
}

/// Applies `--host`, which sets lines of `/etc/hosts`. `--host-rm NAME` removes all mappings of a name. `--host-rm
/// NAME:IP` removes only the mapping to that address.
pub(super) fn hosts(flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    let lines = &mut container(spec).hosts;
    let words = |line: &String| line.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
    // Line index, address and hostname.
    let mut pairs: Vec<(usize, String, String)> = Vec::new();
    for (n, line) in lines.iter().map(words).enumerate() {
        pairs.extend(line.iter().skip(1).map(|name| (n, line[0].clone(), name.clone())));
    }
    removals.remove_each(flags, "host-rm", |named| {
        let (name, ip) = named.split_once([':', '=']).unwrap_or((named, ""));
        let ip = normalize_ip(ip.trim_start_matches('[').trim_end_matches(']'));
        remove_matching(&mut pairs, |(_, at, host)| host == name && (ip.is_empty() || normalize_ip(at) == ip))
    });
    let by_line = pairs.chunk_by(|a, b| a.0 == b.0);
    let kept = by_line.map(|pairs| {
        let names: Vec<&str> = pairs.iter().map(|(_, _, name)| name.as_str()).collect();
        format!("{} {}", pairs[0].1, names.join(" "))
    });
    *lines = kept.collect();
    for line in flags.many::<String>("host") {
        if flags.is_create() || !lines.contains(&line) {
            lines.push(line);
        }
    }
    Ok(())
}

/// Normalizes an IP address for comparison. Any other text is returned unchanged.
pub(super) fn normalize_ip(text: &str) -> String {
    opts::ip(text).unwrap_or_else(|_| text.to_owned())
}

/// Normalizes a domain for comparison. Any other text is returned unchanged.
pub(super) fn normalize_domain(text: &str) -> String {
    opts::dns_search(text).unwrap_or_else(|_| text.to_owned())
}

/// Applies `--placement-pref`.
pub(super) fn preferences(flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    let preferences = &mut placement(spec).preferences;
    for named in flags.many::<PlacementPreference>("placement-pref-rm") {
        let spread = named.spread.as_ref().map(|s| format!("spread={}", s.spread_descriptor)).unwrap_or_default();
        removals.record("placement-pref-rm", &spread, remove_matching(preferences, |p| *p == named));
    }
    preferences.extend(flags.many::<PlacementPreference>("placement-pref"));
    Ok(())
}

/// Applies `--publish`.
pub(super) fn ports(flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    endpoint(spec);
    spec.edit_ports(|ports| change_ports(flags, removals, ports))
}

fn change_ports(flags: &Flags, removals: &mut Removals, ports: &mut Vec<PortConfig>) -> Result<(), CliError> {
    let add: Vec<PortConfig> = flags.many::<Ports>("publish").into_iter().flat_map(|p| p.0).collect();
    if flags.is_create() {
        *ports = add;
        return Ok(());
    }
    let key = |p: &PortConfig| format!("{}:{}/{}/{}", p.published_port, p.target_port, p.protocol, p.publish_mode);
    let added: BTreeSet<String> = add.iter().map(key).collect();
    let named = flags.many::<PortSelector>("publish-rm");
    let unmatched: Vec<&PortSelector> = named.iter().filter(|named| !named.remove_from(ports)).collect();
    for named in unmatched {
        // If the service publishes the same port number with other settings, such as another protocol, fail and suggest
        // removing that port. Never suggest a port that this command adds, because the user wants to keep it.
        if let Some(port) = ports.iter().find(|p| named.shares_number(p) && !added.contains(&key(p))) {
            return Err(CliError::text(format!(
                "--publish-rm {}: the service does not publish this port, but it does publish {port}; to remove that port, specify it exactly",
                named.text(),
                port = opts::long_form(port)
            )));
        }
        removals.record("publish-rm", named.text(), false);
    }
    let mut positions: BTreeMap<String, usize> = ports.iter().enumerate().map(|(at, p)| (key(p), at)).collect();
    for new in add {
        let at = *positions.entry(key(&new)).or_insert(ports.len());
        match ports.get_mut(at) {
            None => ports.push(new),
            Some(port) if new.host_ips.is_empty() && !port.host_ips.is_empty() => {
                return Err(CliError::text(format!(
                    "cannot add port {0}: the port is already bound to {1}; to replace it with one that is open on \
                     all addresses, run the command again and add --publish-rm {0}",
                    opts::long_form(port),
                    opts::host_prefixes(port).join(", ")
                )));
            }
            Some(port) => {
                // If a specific address is added, remove the wildcards `0.0.0.0` and `::`. Otherwise, the port would
                // keep listening on all addresses.
                if new.host_ips.iter().any(|address| !address.is_unspecified()) {
                    port.host_ips.retain(|address| !address.is_unspecified());
                }
                port.host_ips.extend(new.host_ips);
            }
        }
    }
    ports.sort_by_cached_key(key);
    Ok(())
}

/// Applies `--generic-resource`. As in Docker, removing a resource that does not exist is an error.
pub(super) fn generic_resources(flags: &Flags, _: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    let list = &mut resources(spec).reservations.get_or_insert_default().generic_resources;
    let kind = |r: &GenericResource| r.discrete.as_ref().map(|d| d.kind.clone()).unwrap_or_default();
    upsert(list, opts::generic_resources(&flags.many("generic-resource")).map_err(CliError::Text)?, kind);
    for named in flags.many::<String>("generic-resource-rm") {
        if !remove_matching(list, |r| kind(r) == key(&named)) {
            return Err(CliError::text(format!("could not find generic-resource `{named}` to remove it")));
        }
    }
    Ok(())
}

/// Applies `--log-driver` and `--log-opt`. A new driver discards the old options. `--log-opt` without `--log-driver`
/// applies to the current driver, whereas Docker ignores it.
pub(super) fn log_driver(flags: &Flags, spec: &mut ServiceSpec) {
    let options = || to_map(&flags.many("log-opt"));
    match (flags.text("log-driver").as_str(), &mut spec.task_template.log_driver) {
        ("", Some(driver)) if flags.given("log-opt") => driver.options = options(),
        ("", _) => {}
        (name, driver) => *driver = Some(Driver { name: name.to_owned(), options: options() }),
    }
}

/// Applies `--health-cmd`, `--health-retries` and `--no-healthcheck`, which conflicts with all `--health-*` flags.
pub(super) fn healthcheck(flags: &Flags, spec: &mut ServiceSpec) -> Result<(), CliError> {
    // For `create`, an empty command and zero retries are treated as unset.
    let command = flags.one::<String>("health-cmd").filter(|command| !flags.is_create() || !command.is_empty());
    let retries = flags.one::<i64>("health-retries").filter(|retries| !flags.is_create() || *retries != 0);
    let is_time = |flag: &str| flag.starts_with("health-") && !["health-cmd", "health-retries"].contains(&flag);
    if flags.switch("no-healthcheck") {
        if command.is_some() || retries.is_some() || flags.any_given(is_time) {
            return Err(CliError::text("--no-healthcheck conflicts with --health-* options"));
        }
        container(spec).healthcheck = Some(HealthConfig { test: vec!["NONE".to_owned()], ..HealthConfig::default() });
    }
    if let Some(command) = command {
        health(spec).test = if command.is_empty() { Vec::new() } else { vec!["CMD-SHELL".to_owned(), command] };
    }
    if let Some(retries) = retries {
        health(spec).retries = retries;
    }
    Ok(())
}

/// Applies `--cap-add` and `--cap-drop`. Adding a dropped capability removes it from the dropped list, and vice versa.
pub(super) fn capabilities(flags: &Flags, spec: &mut ServiceSpec) {
    if !flags.any_given(|flag| ["cap-add", "cap-drop"].contains(&flag)) {
        return;
    }
    let c = container(spec);
    let (add, mut drop) = (flags.many::<String>("cap-add"), flags.many::<String>("cap-drop"));
    if flags.is_create() {
        (c.capability_add, c.capability_drop) = normalize_capabilities(add, drop);
        return;
    }
    drop.retain(|c| c == "RESET" || !add.contains(c));
    let reset = |list: &[String]| list.iter().any(|c| c == "RESET");
    let was_dropped: Vec<String> = if reset(&drop) { Vec::new() } else { std::mem::take(&mut c.capability_drop) };
    let was_added: Vec<String> = if reset(&add) { Vec::new() } else { std::mem::take(&mut c.capability_add) };
    let (undropped, add): (Vec<String>, Vec<String>) =
        add.into_iter().filter(|c| c != "RESET").partition(|c| was_dropped.contains(c));
    let (unadded, drop): (Vec<String>, Vec<String>) =
        drop.into_iter().filter(|c| c != "RESET").partition(|c| was_added.contains(c));
    let added = was_added.into_iter().filter(|c| !unadded.contains(c)).chain(add).collect();
    let dropped = was_dropped.into_iter().filter(|c| !undropped.contains(c)).chain(drop).collect();
    (c.capability_add, c.capability_drop) = normalize_capabilities(added, dropped);
}

/// Sorts and normalizes the lists of added and dropped capabilities. A capability that is in both lists is only added.
/// A list that contains `ALL` is reduced to `ALL`.
fn normalize_capabilities(add: Vec<String>, drop: Vec<String>) -> (Vec<String>, Vec<String>) {
    let normalize = |mut list: Vec<String>| {
        list.sort();
        list.dedup();
        if list.iter().any(|c| c == "ALL") { vec!["ALL".to_owned()] } else { list }
    };
    let add = normalize(add);
    let drop = normalize(drop).into_iter().filter(|c| !add.contains(c)).collect();
    (add, drop)
}

#[cfg(test)]
mod tests {
    use super::super::spec_tests::{created, updated};
    use serde_json::Value;

    /// Returns the label of the secret variables, and the targets of the secret references.
    fn summary(spec: &Value) -> String {
        let references = spec["TaskTemplate"]["ContainerSpec"]["Secrets"].as_array().into_iter().flatten();
        let targets: Vec<&str> = references.filter_map(|reference| reference["File"]["Name"].as_str()).collect();
        format!("{}; {}", spec["Labels"]["swarmlite.secret-env"].as_str().unwrap_or_default(), targets.join(" "))
    }

    // Promise: secret-env
    #[test]
    fn secret_env_flags_manage_the_label_and_the_references() {
        let args = "--secret key --secret-env A=db --secret-env B=db --secret-env K=key nginx";
        let spec = created(&args.split(' ').collect::<Vec<_>>()).unwrap();
        assert_eq!(summary(&spec), "A=db,B=db,K=key; key .swarmlite-env.db");
        for (args, expected) in [
            ("--secret-env-rm A", "B=db,K=key; key .swarmlite-env.db"),
            ("--secret-env-rm A --secret-env-rm B=db --secret-env-rm K", "; key"),
            ("--secret-env-add A=new --secret-env-add B=new", "A=new,B=new,K=key; key .swarmlite-env.new"),
            ("--secret-rm key --secret-env-add K=key", "A=db,B=db,K=key; .swarmlite-env.db .swarmlite-env.key"),
        ] {
            let args: Vec<&str> = args.split(' ').collect();
            assert_eq!(summary(&updated(&spec, &args).unwrap()), expected, "{args:?}");
        }
        let error = created(&["--secret-env", "A=db,B=db", "nginx"]).unwrap_err();
        assert!(error.contains("expected VARIABLE=SECRET"), "{error}");
    }
}
