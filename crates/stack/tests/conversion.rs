//! Compares the conversion of Compose files with Docker's. For each `NAME.yml` in `tests/files`, `NAME.docker.yml`
//! holds the recorded output of `docker stack config`. That output is also a Compose file, and both files must convert
//! to the same stack.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use swarmlite_stack::{FileSource, ProjectDirectory, Source, Stack, convert, load};

struct RecordedFiles;

fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/files")
}

impl FileSource for RecordedFiles {
    #[allow(clippy::disallowed_methods, reason = "the test reads its fixtures from disk")]
    fn read(&self, path: &str) -> std::io::Result<Vec<u8>> {
        // The recorded output refers to secret and config files under `/stack/`. They are not in the repository, so use
        // the path as the content.
        if path.starts_with("/stack/") {
            return Ok(path.into());
        }
        std::fs::read(directory().join(path))
    }

    fn variable(&self, name: &str) -> Option<String> {
        let known = [("HOME", "/root"), ("TAG", "7"), ("ACME_EMAIL", "me@example.com")];
        known.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
    }
}

fn read(sources: &[Source]) -> Stack {
    let loaded = load(sources, &[], &RecordedFiles).unwrap_or_else(|errors| panic!("{errors:?}"));
    let at = ProjectDirectory { path: "/stack".into(), home: "/root".into() };
    convert("s", &loaded, &at, &RecordedFiles).unwrap_or_else(|errors| panic!("{errors:?}")).0
}

/// Escapes `$` in Docker's output, which is already interpolated. Keys are never interpolated.
fn without_variables(text: &str) -> String {
    let line = |line: &str| match line.split_once(": ") {
        Some((key, value)) => format!("{key}: {}\n", value.replace('$', "$$")),
        None => format!("{}\n", line.replace('$', "$$")),
    };
    text.lines().map(line).collect()
}

#[test]
fn converted_stacks_match_docker() {
    let (mut files, mut differ) = (0, 0);
    for entry in directory().read_dir().unwrap() {
        let entry = entry.unwrap().file_name().into_string().unwrap();
        let Some(name) = entry.strip_suffix(".docker.yml") else { continue };
        let source = |name: String| Some(Source { text: RecordedFiles.read(&name).ok()?, name });
        let ours: Vec<Source> =
            [format!("{name}.yml"), format!("{name}.with.yml")].into_iter().filter_map(source).collect();
        let mut ours = read(&ours);
        // Docker drops the host address of a published port, whereas Swarmlite keeps it in a label. Remove that label
        // before comparing. Only `no-version.yml` has such a port.
        let labels = ours.services.iter_mut().map(|service| &mut service.spec.labels);
        let bound: Vec<String> = labels.filter_map(|labels| labels.remove(docker_api::HOST_IP_LABEL)).collect();
        assert_eq!(bound.concat(), if name == "no-version" { "127.0.0.1:2368/tcp" } else { "" }, "{name}");
        let mut printed = source(entry.clone()).unwrap();
        printed.text = without_variables(&String::from_utf8(printed.text).unwrap()).into_bytes();
        let docker = read(&[printed]);
        let services = |stack: &Stack| -> BTreeMap<String, docker_api::ServiceSpec> {
            stack.services.iter().map(|service| (service.spec.name.clone(), service.spec.clone())).collect()
        };
        let (services, expected) = (services(&ours), services(&docker));
        assert_eq!(services.keys().collect::<Vec<_>>(), expected.keys().collect::<Vec<_>>(), "{name}");
        for (service, expected) in &expected {
            let [ours, docker] = [&services[service], expected].map(|spec| serde_json::to_value(spec).unwrap());
            if ours != docker {
                eprintln!("{name}: {service}\n{ours}\n{docker}");
                differ += 1;
            }
        }
        assert_eq!(ours.networks, docker.networks, "{name}");
        assert_eq!((ours.secrets, ours.configs), (docker.secrets, docker.configs), "{name}");
        files += 1;
    }
    assert_eq!(differ, 0, "the differences are printed above");
    assert!(files >= 20, "only {files} files were compared");
}
