//! Compares the loader's result for the files in `tests/files` with Docker's recorded output.

use std::path::Path;
use swarmlite_stack::{FileSource, Node, Source, Value, load};

struct RecordedFiles;

impl FileSource for RecordedFiles {
    #[allow(clippy::disallowed_methods, reason = "the test reads its fixtures from disk")]
    fn read(&self, path: &str) -> std::io::Result<Vec<u8>> {
        std::fs::read(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files").join(path))
    }

    fn variable(&self, name: &str) -> Option<String> {
        let value = match name {
            "HOME" => "/root",
            "TAG" => "7",
            "ACME_EMAIL" => "me@example.com",
            _ => return None,
        };
        Some(value.to_string())
    }
}

/// Keys that Docker reformats or converts to another unit. The conversion tests cover these.
const REWRITTEN: &[&str] = &[
    "delay",
    "interval",
    "timeout",
    "start_period",
    "stop_grace_period",
    "window",
    "monitor",
    "memory",
    "cpus",
    "file",
    "source",
    "command",
    "test",
    "external",
];

/// Compares the scalars that both trees have at the same path, and returns how many were compared.
fn compare(ours: &Node, docker: &Node, key_path: &str) -> usize {
    match (&ours.value, &docker.value) {
        (Value::Map(entries), Value::Map(_)) => {
            let known = entries.iter().filter(|entry| !REWRITTEN.contains(&entry.key.as_str()));
            let pairs = known.filter_map(|entry| Some((entry, docker.get(&entry.key)?)));
            pairs.map(|(entry, other)| compare(&entry.node, other, &format!("{key_path}.{}", entry.key))).sum()
        }
        (Value::List(ours), Value::List(docker)) if ours.len() == docker.len() => {
            ours.iter().zip(docker).map(|(ours, docker)| compare(ours, docker, key_path)).sum()
        }
        (Value::List(_) | Value::Map(_), _) | (_, Value::List(_) | Value::Map(_)) => 0,
        (ours, docker) => {
            assert_eq!(ours.text().unwrap_or_default(), docker.text().unwrap_or_default(), "{key_path}");
            1
        }
    }
}

#[test]
fn loaded_values_match_docker() {
    let mut files = 0;
    for entry in Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files").read_dir().unwrap() {
        let entry = entry.unwrap().file_name().into_string().unwrap();
        let Some(name) = entry.strip_suffix(".docker.yml") else { continue };
        let source = |name: String| Some(Source { text: RecordedFiles.read(&name).ok()?, name });
        let sources: Vec<Source> =
            [format!("{name}.yml"), format!("{name}.with.yml")].into_iter().filter_map(source).collect();
        let ours = load(&sources, &[], &RecordedFiles).unwrap_or_else(|errors| panic!("{errors:?}")).tree;

        // Repeating the files or adding an empty one changes nothing.
        let empty = Source { name: "empty.yml".to_string(), text: Vec::new() };
        let repeated: Vec<Source> = sources.iter().chain(&sources).cloned().chain([empty]).collect();
        if sources.len() == 1 {
            assert_eq!(load(&repeated, &[], &RecordedFiles).map(|loaded| loaded.tree).as_ref(), Ok(&ours), "{name}");
        }

        // Docker's output is itself a Compose file. It is already interpolated, so escape each `$` before loading it.
        let mut printed = source(entry.clone()).unwrap();
        printed.text = String::from_utf8(printed.text).unwrap().replace('$', "$$").into_bytes();
        let docker = load(&[printed], &[], &RecordedFiles).unwrap_or_else(|errors| panic!("{errors:?}")).tree;
        let names = |tree: &Node| match tree.get("services").map(|node| &node.value) {
            Some(Value::Map(services)) => {
                let mut names: Vec<String> = services.iter().map(|entry| entry.key.clone()).collect();
                names.sort();
                names
            }
            other => panic!("{name}: {other:?}"),
        };
        assert_eq!(names(&ours), names(&docker), "{name}");
        assert!(compare(&ours, &docker, name) > 0, "{name}");
        files += 1;
    }
    assert!(files >= 20);
}
