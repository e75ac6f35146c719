//! Checks that the comparison covers every service key of the Compose specification.

use super::differences::documented_rows;
use super::steps::{Steps, compose_binary, entries, read};
use crate::support::ensure;
use serde_json::Value;
use std::collections::BTreeSet;
use swarmlite_tests::{Cluster, Outcome};

const LIST: &str = "compose/oracle/keys.txt";

/// Checks that each key is in a project, is refused, or is listed as impossible to test.
pub(super) async fn check(cluster: &Cluster, steps: &Steps, projects: &[String]) -> Outcome<()> {
    let (mut uncovered, rows, mut problems) = (specified_keys()?, documented_rows()?.concat(), Vec::new());
    for project in projects {
        let file = read(&format!("compose/oracle/projects/{project}/compose.yaml"))?;
        let services = entries(&file).skip_while(|line| *line != "services:").skip(1);
        let services = services.take_while(|line| line.starts_with(' '));
        for (key, _) in services.filter_map(|line| line.strip_prefix("    ")?.split_once(':')) {
            uncovered.remove(key);
        }
    }
    for line in entries(&read(LIST)?) {
        let entry = line.split_once(' ').and_then(|(kind, rest)| Some((kind, rest.split_once(": ")?)));
        let Some((kind @ ("refused" | "untested"), (key, value))) = entry else {
            return Err(format!("tests/{LIST}: invalid line: {line}"));
        };
        uncovered.remove(key);
        if kind == "refused" {
            problems.extend(steps.run(cluster, &["refuse", key, value]).await.err());
            if !rows.contains(&format!("`{key}`")) {
                problems.push(format!("the differences in docs/reference/compose.md omit the refused key `{key}`"));
            }
        }
    }
    problems.extend(uncovered.iter().map(|key| format!("`{key}` is not covered: add it to a project or tests/{LIST}")));
    ensure(problems.is_empty(), problems.join("\n"))
}

/// Returns the service keys of the JSON schema that is embedded in Docker Compose.
fn specified_keys() -> Outcome<BTreeSet<String>> {
    let binary = std::fs::read(compose_binary()?).map_err(|error| format!("failed to read Docker Compose: {error}"))?;
    let text = String::from_utf8_lossy(&binary);
    let keys = text.find(r#""$id": "compose_spec.json""#).and_then(|id| {
        let start = text[..id].rfind('{')?;
        let schema = serde_json::Deserializer::from_str(&text[start..]).into_iter::<Value>().next()?.ok()?;
        Some(schema["$defs"]["service"]["properties"].as_object()?.keys().cloned().collect())
    });
    keys.ok_or_else(|| "failed to find the schema of services in the Docker Compose binary".into())
}
