//! Validates the Compose examples of the README and the manual with `stack config`.

#![allow(clippy::disallowed_methods)] // the test reads the manual and writes its own files

use std::fs;
use std::path::{Path, PathBuf};
use tokio::process::Command;

/// The files that the examples refer to.
const FILES: [&str; 3] = ["Dockerfile", "db-password.txt", "nginx.conf"];
/// The variables that the examples require.
const VARIABLES: [&str; 3] = ["PREVIEW_PASSWORD", "SHOP_API_KEY", "TEST_PAYMENT_KEY"];
/// The first lines of the examples for GitHub, GitLab and Prometheus.
const OTHER_FORMATS: [&str; 3] = ["on:", "deploy:", "scrape_configs:"];
/// The file that a fragment is added to.
const BASE: &str = "services:\n  web:\n    image: nginx\n    volumes: [data:/data]\n";

fn pages() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut pages = vec![root.join("README.md")];
    for section in ["docs/getting-started", "docs/guides", "docs/reference"] {
        pages.extend(fs::read_dir(root.join(section)).unwrap().map(|entry| entry.unwrap().path()));
    }
    pages
}

/// Returns the lines of each YAML block, without the indentation of its fence.
fn yaml_blocks(markdown: &str) -> Vec<Vec<&str>> {
    let (mut blocks, mut lines) = (Vec::new(), markdown.lines());
    while let Some(line) = lines.next() {
        let Some(indent) = line.strip_suffix("```yaml") else { continue };
        let block = lines.by_ref().take_while(|line| line.trim() != "```");
        blocks.push(block.map(|line| line.strip_prefix(indent).unwrap_or(line)).collect());
    }
    blocks
}

/// Returns a block as a complete Compose file, or `None` if it is for another program.
fn compose_file(block: &[&str]) -> Option<String> {
    let first = *block.first()?;
    if OTHER_FORMATS.contains(&first) {
        return None;
    }
    if block.contains(&"services:") {
        return Some(block.join("\n"));
    }
    let fragment = if first.starts_with("swarmlite.") || first.starts_with("- traefik.") {
        format!("    deploy:\n      labels:\n        {}", block.join("\n        "))
    } else {
        block.join("\n")
    };
    Some(format!("{BASE}{fragment}\nvolumes:\n  data:\n"))
}

#[tokio::test]
async fn every_compose_example_is_valid() {
    let dir = tempfile::tempdir().unwrap();
    for name in FILES {
        fs::write(dir.path().join(name), "sample\n").unwrap();
    }
    let mut count = 0;
    for page in pages() {
        let markdown = fs::read_to_string(&page).unwrap();
        for block in yaml_blocks(&markdown) {
            let Some(file) = compose_file(&block) else { continue };
            fs::write(dir.path().join("compose.yml"), &file).unwrap();
            let mut command = Command::new(env!("CARGO_BIN_EXE_swarmlite"));
            command.args(["stack", "config"]).current_dir(dir.path());
            command.env_clear().envs(VARIABLES.map(|name| (name, "sample")));
            let output = command.output().await.unwrap();
            let errors = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success(), "{}:\n{file}\n{errors}", page.display());
            count += 1;
        }
    }
    assert!(count >= 25, "found only {count} examples");
}
