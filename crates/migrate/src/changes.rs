//! Compares specs, and lists the changes that `migrate --undo` discards.

use crate::{DockerSwarm, NodeIds};
use docker_api::{SecretOrConfig, ServiceSpec};
use serde::Serialize;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The fields whose own fields are named individually in a comparison.
const SECTIONS: [&str; 3] = ["TaskTemplate", "ContainerSpec", "Orchestration"];

/// Returns the names of the API fields that differ. It returns no values, because they may be confidential.
pub(crate) fn changed_fields(before: &impl Serialize, after: &impl Serialize) -> Vec<String> {
    fn compare(before: &Value, after: &Value) -> Vec<String> {
        let names: BTreeSet<&String> =
            [before, after].into_iter().filter_map(Value::as_object).flat_map(|o| o.keys()).collect();
        let changed = names.into_iter().filter(|name| before[name] != after[name]);
        let expand = |name: &String| {
            if SECTIONS.contains(&name.as_str()) { compare(&before[name], &after[name]) } else { vec![name.clone()] }
        };
        changed.flat_map(expand).collect()
    }
    compare(&serde_json::to_value(before).unwrap_or_default(), &serde_json::to_value(after).unwrap_or_default())
}

/// Returns a line for each change that was made to a swarm since its migration.
///
/// `docker` is the swarm that was migrated, and `current` has the objects that Swarmlite's API returns now. `imported`
/// has the spec of each migrated service, by ID, as that API returned it after the import.
pub fn discarded_changes(
    docker: &DockerSwarm,
    imported: &BTreeMap<String, ServiceSpec>,
    current: &DockerSwarm,
    ids: &NodeIds,
) -> Vec<String> {
    let mut lines = Vec::new();
    let mut changed = |object: String, fields: Vec<String>| {
        lines.extend((!fields.is_empty()).then(|| format!("{object} gets its earlier {} back", fields.join(", "))));
    };
    for service in &current.services {
        if let Some(spec) = imported.get(&service.id) {
            changed(format!("service {}", spec.name), changed_fields(spec, &service.spec));
        }
    }
    for (kind, before, now) in
        [("secret", &docker.secrets, &current.secrets), ("config", &docker.configs, &current.configs)]
    {
        let migrated: BTreeSet<&str> = before.iter().map(|file| file.id.as_str()).collect();
        // The API does not return a secret's data, so only the time shows an update.
        for file in now.iter().filter(|file| migrated.contains(file.id.as_str()) && file.updated_at != file.created_at)
        {
            changed(format!("{kind} {}", file.spec.name), vec!["data and labels".into()]);
        }
    }
    for old in &docker.nodes {
        if let Some(new) = current.nodes.iter().find(|new| ids.get(&old.id) == Some(&new.id)) {
            changed(format!("node {}", old.description.hostname), changed_fields(&old.spec, &new.spec));
        }
    }
    let mut settings = changed_fields(&docker.cluster.spec, &current.cluster.spec);
    // The other settings have different defaults in Swarmlite, so a difference does not show that a user changed them.
    settings.retain(|name| ["TaskHistoryRetentionLimit", "TaskDefaults", "EncryptionConfig"].contains(&name.as_str()));
    changed("the swarm".into(), settings);

    let (before, now) = (object_names(docker), object_names(current));
    lines.extend(now.iter().filter(|(id, _)| !before.contains_key(*id)).map(|(_, name)| format!("{name} is removed")));
    let returning = before.iter().filter(|(id, _)| !now.contains_key(*id));
    lines.extend(returning.map(|(_, name)| format!("{name} returns as it was before the migration")));
    lines
}

/// Returns the kind and name of each service, network, secret and config, by ID.
fn object_names(swarm: &DockerSwarm) -> BTreeMap<&str, String> {
    fn files<'a>(kind: &'a str, files: &'a [SecretOrConfig]) -> impl Iterator<Item = (&'a str, String)> {
        files.iter().map(move |file| (file.id.as_str(), format!("{kind} {}", file.spec.name)))
    }
    let services = swarm.services.iter().map(|s| (s.id.as_str(), format!("service {}", s.spec.name)));
    let networks = swarm.own_networks().map(|network| (network.id.as_str(), format!("network {}", network.name)));
    services.chain(networks).chain(files("secret", &swarm.secrets)).chain(files("config", &swarm.configs)).collect()
}
