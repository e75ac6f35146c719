//! A crate uses only those above it in the list of rooms in `docs/internals/architecture.md`.

use crate::run;
use std::fs;

/// The rooms, each allowed to use those before it.
const LAYERS: &[&str] = &[
    "seams",
    "text",
    "sources",
    "routes",
    "model",
    "store",
    "control",
    "invariants",
    "ca",
    "rpc",
    "identity",
    "acme",
    "seal",
    "raft",
    "gossip",
    "dispatcher",
    "engine",
    "network",
    "proxy",
    "agent",
    "docker-api",
    "stack",
    "api",
    "health",
    "dashboard",
    "node",
    "cli",
];
/// The core: no I/O, and so no use for these.
const PURE_CRATES: &[&str] = &["model", "routes", "store", "control", "invariants"];
const IO_LIBRARIES: &[&str] = &["hyper", "tonic", "axum", "bollard", "sled", "chitchat", "openraft", "libc", "rustix"];
/// Libraries that one room alone may name, so that they can be replaced there.
const CONFINED_LIBRARIES: &[(&str, &str)] = &[
    ("openraft", "raft"),
    ("sled", "raft"),
    ("bollard", "engine"),
    ("chitchat", "gossip"),
    ("rcgen", "ca"),
    ("instant-acme", "acme"),
];

/// Every arrow that points the wrong way, a line each.
pub(crate) fn violations() -> Vec<String> {
    let mut found = Vec::new();
    for name in LAYERS {
        let manifest = run::root().join("crates").join(name).join("Cargo.toml");
        let Ok(text) = fs::read_to_string(&manifest) else {
            found.push(format!(
                "crates/{name}: there is no such room; is the list in crates/xtask/src/layers.rs right?"
            ));
            continue;
        };
        found.extend(check_manifest(name, &text));
    }
    found
}

fn check_manifest(name: &str, manifest: &str) -> Vec<String> {
    let allowed = &LAYERS[..LAYERS.iter().position(|other| *other == name).unwrap_or_default()];
    let mut found = Vec::new();
    for dependency in dependencies(manifest) {
        let mut report =
            |reason: String| found.push(format!("crates/{name}/Cargo.toml: uses `{dependency}`: {reason}"));
        if LAYERS.contains(&dependency) && !allowed.contains(&dependency) {
            report("it stands below it in the list in docs/internals/architecture.md".into());
        }
        if PURE_CRATES.contains(&name) && IO_LIBRARIES.contains(&dependency) {
            report("the core does no I/O".into());
        }
        if let Some((_, owner)) =
            CONFINED_LIBRARIES.iter().find(|(library, owner)| *library == dependency && *owner != name)
        {
            report(format!("only `{owner}` names it"));
        }
    }
    if dependency_lines(manifest).any(|line| line.contains("\"testing\"")) {
        found.push(format!("crates/{name}/Cargo.toml: the feature `testing` is for `[dev-dependencies]`"));
    }
    found
}

/// The names in `[dependencies]`; what tests need is their own business.
fn dependencies(manifest: &str) -> impl Iterator<Item = &str> {
    dependency_lines(manifest).filter_map(|line| {
        let name = line.split(['.', '=', ' ']).next()?.trim();
        (!name.is_empty() && !name.starts_with('#')).then_some(name)
    })
}

fn dependency_lines(manifest: &str) -> impl Iterator<Item = &str> {
    let body = manifest.lines().skip_while(|line| line.trim() != "[dependencies]").skip(1);
    body.take_while(|line| !line.starts_with('['))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbidden_dependencies_are_reported() {
        let manifest = "[package]\nname = \"x\"\n\n[dependencies]\nmodel.workspace = true\nnode = { path = \"../node\" }\n# no\nbollard = \"1\"\n\n[dev-dependencies]\ncli = \"1\"\n";
        assert_eq!(dependencies(manifest).collect::<Vec<_>>(), ["model", "node", "bollard"]);
        let found = check_manifest("store", manifest);
        assert_eq!(found.len(), 3, "{found:?}");
        assert!(found[0].contains("uses `node`: it stands below"));
        assert!(found[1].contains("uses `bollard`: the core does no I/O"));
        assert!(found[2].contains("only `engine` names it"));
        let test_dependency = "model = { workspace = true, features = [\"testing\"] }\n";
        assert_eq!(check_manifest("node", &format!("[dependencies]\n{test_dependency}")).len(), 1);
        let good = format!("[dependencies]\nmodel.workspace = true\n\n[dev-dependencies]\n{test_dependency}");
        assert_eq!(check_manifest("node", &good), Vec::<String>::new());
    }
}
