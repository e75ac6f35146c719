//! `cargo xtask ansible`: runs Ansible's unmodified swarm modules, and checks that a second run of a playbook changes
//! nothing.
//!
//! This is a separate command and not a regular test, because Ansible is a 500 MB download.

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods)] // uses real processes and time

use std::path::Path;
use std::process::{Command, ExitCode};
use swarmlite_tests::cluster::log_step;
use swarmlite_tests::programs::python_packages;
use swarmlite_tests::{Cluster, ClusterOptions, Outcome};

const PACKAGES: [&str; 5] = ["ansible==12.3.0", "docker==7.1.0", "jsondiff", "pyyaml", "requests"];
const PLAYBOOK: &str = include_str!("play.yml");

/// Each step's description, its `ansible-playbook` arguments, and whether it should change anything.
const STEPS: [(&str, &[&str], bool); 6] = [
    ("deploy", &["--tags", "up"], true),
    ("deploy again", &["--tags", "up"], false),
    ("update the image", &["--tags", "up", "-e", "version=2"], true),
    ("update the image again", &["--tags", "up", "-e", "version=2"], false),
    ("remove everything", &["--tags", "down"], true),
    ("remove everything again", &["--tags", "down"], false),
];

// Promise: client-ansible
#[tokio::main]
async fn main() -> ExitCode {
    let result = async {
        let packages = python_packages("ansible", &PACKAGES)?;
        let options = ClusterOptions { managers: 1, workers: 0, private_engines: true, ..ClusterOptions::default() };
        Cluster::start(options).await?.run_scenario(async |cluster| run_steps(cluster, &packages)).await
    };
    match result.await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn run_steps(cluster: &Cluster, packages: &Path) -> Outcome<()> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    std::fs::write(dir.path().join("play.yml"), PLAYBOOK).map_err(|error| error.to_string())?;
    let socket = format!("socket={}", cluster.nodes[0].host());
    for (description, args, changes) in STEPS {
        log_step(description);
        let stdout = run_playbook(packages, dir.path(), &[&["-e", &socket], args].concat())?;
        if stdout.contains(" changed=0 ") == changes {
            let not = if changes { "" } else { "not " };
            return Err(format!("{description}: expected the playbook {not}to make changes:\n{stdout}"));
        }
    }
    Ok(())
}

fn run_playbook(packages: &Path, dir: &Path, args: &[&str]) -> Outcome<String> {
    let mut ansible = Command::new("python3");
    ansible.arg(packages.join("bin/ansible-playbook")).arg("play.yml").args(args).current_dir(dir);
    ansible.env("PYTHONPATH", packages).env("ANSIBLE_HOME", dir).env("ANSIBLE_LOCALHOST_WARNING", "false");
    ansible.env("ANSIBLE_INVENTORY_UNPARSED_WARNING", "false").env("ANSIBLE_PYTHON_INTERPRETER", "auto_silent");
    let output =
        ansible.env_remove("DOCKER_HOST").output().map_err(|error| format!("failed to run python3: {error}"))?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        Ok(stdout)
    } else {
        Err(format!("{stdout}\n{}", String::from_utf8_lossy(&output.stderr)))
    }
}
