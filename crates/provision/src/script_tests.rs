//! Runs the setup scripts in a temporary directory, with fake package tools.
#![allow(clippy::disallowed_methods)] // The tests read the files that the scripts write.

use crate::cloud_init::user_data;
use crate::machine::{AS_ROOT, COMMON, INSTALL, INSTALL_WITHOUT_RESTART, PREREQUISITES, RESTIC};
use crate::release::checksum;
use crate::software::Software;
use std::process::Command;

/// The result of a script.
struct Run {
    root: tempfile::TempDir,
    is_ok: bool,
    stderr: String,
    /// The calls of the fake tools.
    log: String,
}

/// Runs a whole script in `script_tests/sandbox.sh`, after the shell commands `setup`.
fn run_whole(setup: &str, script: &str, arguments: &[&str]) -> Run {
    let root = tempfile::tempdir().unwrap();
    let path = root.path().display().to_string();
    let search_path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
    assert!(script.contains(search_path), "the script would run the real package tools");
    let mut script = script.replace(search_path, "PATH=$ROOT/bin:/usr/local/bin");
    // The first prefix is the only one that the temporary directory's own path may contain.
    for prefix in [
        "/var/",
        "/usr/local/bin",
        "/usr/bin/swarmlite",
        "/etc/systemd/",
        "/etc/needrestart/",
        "/run/systemd/",
        "/lib/modules/",
        "/sys/module/",
    ] {
        script = script.replace(prefix, &format!("{path}{prefix}"));
    }
    let script = script.replace("/run/swarmlite-setup.lock", "lock");
    let mut shell = Command::new("sh");
    shell.args(["-c", include_str!("script_tests/sandbox.sh"), "sh", setup, script.as_str()]).args(arguments);
    let output = shell.current_dir(root.path()).output().unwrap();
    let log = std::fs::read_to_string(root.path().join("log")).unwrap();
    Run { root, is_ok: output.status.success(), stderr: String::from_utf8_lossy(&output.stderr).into_owned(), log }
}

fn run(setup: &str, script: &str, arguments: &[&str]) -> Run {
    run_whole(setup, &format!("{COMMON}{script}"), arguments)
}

/// Runs `install.sh` on the output of the shell command `upload`, after the shell commands `setup`.
fn install(setup: &str, upload: &str, kind: &str) -> Run {
    let setup = format!("{setup}; {upload} >input");
    let script = format!("set -- {kind} \"$(checksum input)\" \"$@\"\n{INSTALL}");
    run(&setup, &script, &["swarmlite.service", "[Unit]"])
}

impl Run {
    /// Returns the packages of the last installation, or an empty string if there was none.
    fn installed(&self) -> String {
        let call = self.log.lines().rfind(|call| call.contains(" install ") && !call.contains("--download"));
        let words = call.unwrap_or_default().split(' ').skip(2);
        let packages = words.filter(|word| !word.starts_with(['-', 'D']));
        packages.collect::<Vec<_>>().join(" ")
    }

    fn has_binary(&self) -> bool {
        self.root.path().join("usr/local/bin/swarmlite").exists()
    }
}

#[test]
fn prerequisites_come_from_the_package_manager() {
    for (setup, packages) in [
        ("use_apt", "docker.io ca-certificates nftables"),
        ("use_apt; fake dnf nft; echo docker-cli 26 >packages", "docker.io ca-certificates docker-cli"),
        ("fake dnf apt-get; printf 'docker-cli 28\\nmoby-engine 28\\n' >packages", "moby-engine docker-cli nftables"),
        ("fake dnf; echo docker 25 >packages", "docker nftables"),
        ("fake dnf nft; printf 'podman-docker 5\\ndocker-ce 28\\n' >packages", "docker-ce"),
        ("fake dnf dockerd docker", "nftables"),
        ("fake dnf dockerd docker; touch start-limit-hit", "nftables"),
        ("fake dockerd docker nft", ""),
        ("use_apt; fake docker; echo 1a2b >containers", "nftables"),
        ("fake dnf docker; echo 1a2b >containers", "nftables"),
    ] {
        let run = run(setup, PREREQUISITES, &[]);
        assert!(run.is_ok && run.log.contains("systemctl start docker.service"), "{setup}: {}", run.stderr);
        assert_eq!(run.installed(), packages, "{setup}");
    }
}

#[test]
fn missing_kernel_modules_are_installed_for_the_running_kernel() {
    let offered = "echo kernel-modules-extra 6.12.0 >>packages";
    for (release, setup, packages) in [
        ("6.12.0-5.el10", offered, Some("docker-ce kernel-modules-extra-6.12.0-5.el10")),
        ("6.12.0-5.el10+64k", offered, Some("docker-ce kernel-64k-modules-extra-6.12.0-5.el10")),
        ("6", "touch modules", Some("docker-ce")),
        ("6", "rm -r lib", Some("docker-ce")),
        ("6", "fake dockerd docker", Some("")),
        ("6", "true", None),
    ] {
        let setup = format!("fake dnf nft; echo docker-ce 29 >packages; kernel {release}; {setup}");
        let run = run(&setup, PREREQUISITES, &[]);
        assert_eq!(run.is_ok, packages.is_some(), "{setup}: {}", run.stderr);
        assert_eq!(run.installed(), packages.unwrap_or_default(), "{setup}");
        assert!(run.is_ok || run.stderr.contains("reboot into the new kernel"), "{}", run.stderr);
    }
}

#[test]
fn podman_is_never_taken_for_docker_engine() {
    for (setup, error) in [
        ("fake dnf; echo podman-docker 5 >packages", "add Docker's repository"),
        ("fake dnf docker; echo podman version 5.4.0 >docker-version", "remove the package podman-docker"),
        ("fake dnf; cp tool podman; ln -s ../podman bin/docker", "remove the package podman-docker"),
        ("fake nft", "dockerd is missing"),
    ] {
        let run = run(setup, PREREQUISITES, &[]);
        assert!(!run.is_ok && run.stderr.contains(error), "{setup}: {}", run.stderr);
        assert_eq!(run.installed(), "", "{setup}");
    }
}

#[test]
fn restic_is_installed_only_in_a_suitable_version() {
    for (setup, is_ok, package) in [
        ("use_apt; printf 'restic 0.17.3 a-backports\\nrestic 0.14.0-1\\n' >packages", true, "restic=0.14.0-1"),
        ("use_apt; printf 'restic 0.16.4 a-backports\\nrestic 0.12.1-2\\n' >packages", true, "restic=0.16.4"),
        ("use_apt; printf 'restic 0.18.0 sid\\nrestic 0.9.6\\n' >packages", false, ""),
        ("use_apt; echo restic 0.14.0 >packages; touch offline", false, ""),
        ("use_apt; fake restic", true, ""),
        ("use_apt", false, ""),
        ("fake dnf; printf 'restic 0.16.4\\nrestic 1.0.0\\n' >packages", true, "restic-1.0.0"),
        ("fake dnf; echo restic 0.13.1 >packages", false, ""),
        ("true", false, ""),
    ] {
        let run = run(setup, RESTIC, &[]);
        assert_eq!((run.is_ok, run.installed().as_str()), (is_ok, package), "{setup}: {}", run.stderr);
    }
}

#[test]
fn binary_is_installed_and_labeled_without_dpkg() {
    let run = install("binary 0.9.0 0 >bin/swarmlite; chmod +x bin/swarmlite", "binary 0.10.0 0", "binary");
    assert!(run.is_ok && run.has_binary(), "{}", run.stderr);
    assert_eq!(run.log.matches("restorecon ").count(), 2, "{}", run.log);
}

// Promise: upgrade-switch
#[test]
fn installation_can_leave_the_daemon_running() {
    let script = format!("set -- $1 \"$(checksum input)\"\n{INSTALL_WITHOUT_RESTART}");
    let binary = run("binary 0.7.0 0 >input", &script, &["binary"]);
    assert!(binary.is_ok && binary.has_binary(), "{}", binary.stderr);

    // This `rpm` fails unless systemd would refuse the restart that a package's scripts request.
    let guard = "run/systemd/system/swarmlite.service.d/upgrade.conf";
    let rpm = format!("#!/bin/sh\n[ $1 = --query ] || grep -q RefuseManualStop=yes {guard} || exit\necho swarmlite");
    let setup = format!("fake swarmlite; echo '{rpm}' >bin/rpm; chmod +x bin/rpm; echo package >input");
    let package = run(&setup, &script, &["rpm"]);
    assert!(package.is_ok && !package.root.path().join(guard).exists(), "{}", package.stderr);
    for log in [binary.log, package.log] {
        assert!(!log.contains("systemctl restart") && !log.contains("systemctl stop"), "{log}");
    }
}

#[test]
fn client_and_older_binary_are_rejected() {
    let newer = "binary 0.10.0 0 >bin/swarmlite; chmod +x bin/swarmlite";
    for (setup, upload, error) in
        [("true", "binary 0.2.0 1", "only a client"), (newer, "binary 0.9.0 0", "cannot be downgraded")]
    {
        let run = install(setup, upload, "binary");
        assert!(!run.is_ok && run.stderr.contains(error), "{upload}: {}", run.stderr);
        assert!(!run.has_binary() && run.log.is_empty(), "{upload}: {}", run.log);
    }
}

#[test]
fn release_is_newer_than_its_pre_release() {
    for (old, new, is_ok) in [("1.0.0-rc.1", "1.0.0", true), ("1.0.0", "1.0.0-rc.1", false), ("1.0.0", "1.0.0", true)] {
        let setup = format!("binary {old} 0 >bin/swarmlite; chmod +x bin/swarmlite");
        let run = install(&setup, &format!("binary {new} 0"), "binary");
        assert_eq!((run.is_ok, run.has_binary()), (is_ok, is_ok), "{old} to {new}: {}", run.stderr);
    }
}

#[test]
fn input_reaches_the_script_if_sudo_logs_it() {
    let setup = r#"printf '#!/bin/sh\necho 1000\n' >bin/id
        printf '#!/bin/sh\nshift\n[ "$1" != -- ] || shift\ncat >logged\n"$@" <logged\n' >bin/sudo
        chmod +x bin/id bin/sudo
        echo token >input"#;
    let run = run(setup, AS_ROOT, &["sh", "-c", "cat >log"]);
    assert_eq!(run.log, "token\n", "{}", run.stderr);
}

#[test]
fn unsigned_rpm_package_is_installed_with_rpm() {
    let run = install("fake rpm dnf", "echo package", "rpm");
    assert!(run.is_ok && run.log.contains("rpm --upgrade --replacepkgs"), "{}{}", run.log, run.stderr);
}

#[test]
fn cloud_init_verifies_and_unpacks_the_archive_of_its_architecture() {
    let source = tempfile::tempdir().unwrap();
    let pack = "mkdir d; printf '#!/bin/sh\\necho swarmlite 1\\n' >d/swarmlite; tar -czf archive d; uname -m";
    let output = Command::new("sh").args(["-ec", pack]).current_dir(source.path()).output().unwrap();
    let (own, archive) = (String::from_utf8(output.stdout).unwrap(), source.path().join("archive"));
    let (own, sum) = (own.trim(), checksum(&std::fs::read(&archive).unwrap()));
    let setup = format!("fake curl dockerd docker nft; cp '{}' served", archive.display());
    for (archives, error, is_installed) in [
        // The list of managers is empty, so the script gets as far as the join.
        (format!("other 0 /b\n{own} {sum} /a"), "failed to join", true),
        (format!("{own} 0 /a"), "wrong checksum", false),
        (format!("other {sum} /a"), "has no Swarmlite for", false),
    ] {
        let script = user_data(&Software::default(), "https://example.org/v1", &archives, &[], "token");
        let run = run_whole(&setup, &script, &[]);
        assert!(run.stderr.contains(error) && run.has_binary() == is_installed, "{archives}: {}", run.stderr);
        assert_eq!(run.root.path().join("etc/needrestart/conf.d/swarmlite.conf").exists(), is_installed);
        assert!(!is_installed || run.log.contains("--url https://example.org/v1/a\n"), "{}", run.log);
    }
}
