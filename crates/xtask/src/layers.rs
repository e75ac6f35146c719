//! Checks the layering of the crates: a crate may depend only on those listed before it in
//! `docs/internals/architecture.md`.

use crate::run;
use std::fs;

/// The crates, from the lowest layer to the highest. Each may depend on those before it.
const LAYERS: &[&str] = &[
    "seams",
    "text",
    "labels",
    "msgpack",
    "sources",
    "model",
    "routes",
    "store",
    "control",
    "features",
    "diagnostics",
    "rollouts",
    "invariants",
    "control-drivers",
    "ca",
    "rpc",
    "identity",
    "acme",
    "alerts",
    "seal",
    "backup-file",
    "raft",
    "gossip",
    "dispatcher",
    "volume-sync",
    "restic",
    "logins",
    "images",
    "engine",
    "network",
    "proxy",
    "agent",
    "docker-api",
    "stack",
    "migrate",
    "convert",
    "deploy",
    "provision",
    "api",
    "health",
    "dashboard",
    "node",
    "cli",
];
/// The crates that perform no I/O. They must not depend on [`IO_LIBRARIES`].
const PURE_CRATES: &[&str] =
    &["labels", "model", "routes", "store", "control", "features", "diagnostics", "rollouts", "invariants"];
const IO_LIBRARIES: &[&str] = &["hyper", "tonic", "axum", "bollard", "sled", "chitchat", "openraft", "libc", "rustix"];
/// Pairs of a library and the only crate that may depend on it. Replacing such a library affects only that crate.
const CONFINED_LIBRARIES: &[(&str, &str)] = &[
    ("openraft", "raft"),
    ("sled", "raft"),
    ("bollard", "engine"),
    ("chitchat", "gossip"),
    ("rcgen", "ca"),
    ("instant-acme", "acme"),
];

/// Returns one line for each forbidden dependency.
pub(crate) fn violations() -> Vec<String> {
    let mut found = Vec::new();
    for name in LAYERS {
        let manifest = run::root().join("crates").join(name).join("Cargo.toml");
        let Ok(text) = fs::read_to_string(&manifest) else {
            found
                .push(format!("crates/{name}: no such crate; update the list of layers in crates/xtask/src/layers.rs"));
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
        let mut report = |reason: String| {
            found.push(format!("crates/{name}/Cargo.toml: must not depend on `{dependency}`: {reason}"))
        };
        if LAYERS.contains(&dependency) && !allowed.contains(&dependency) {
            report("it is in a higher layer (see docs/internals/architecture.md)".into());
        }
        if PURE_CRATES.contains(&name) && IO_LIBRARIES.contains(&dependency) {
            report("the core crates perform no I/O".into());
        }
        if let Some((_, owner)) =
            CONFINED_LIBRARIES.iter().find(|(library, owner)| *library == dependency && *owner != name)
        {
            report(format!("only `{owner}` may use it"));
        }
    }
    if dependency_lines(manifest).any(|line| line.contains("\"testing\"")) {
        found.push(format!("crates/{name}/Cargo.toml: enable the feature `testing` only in `[dev-dependencies]`"));
    }
    found
}

/// Returns the names in `[dependencies]`. Dev-dependencies are not restricted.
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
        assert!(found[0].contains("`node`: it is in a higher layer"));
        assert!(found[1].contains("`bollard`: the core crates perform no I/O"));
        assert!(found[2].contains("only `engine` may use it"));
        let test_dependency = "model = { workspace = true, features = [\"testing\"] }\n";
        assert_eq!(check_manifest("node", &format!("[dependencies]\n{test_dependency}")).len(), 1);
        let good = format!("[dependencies]\nmodel.workspace = true\n\n[dev-dependencies]\n{test_dependency}");
        assert_eq!(check_manifest("node", &good), Vec::<String>::new());
    }
}
