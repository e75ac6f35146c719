//! Installs missing programs for the tests, the demo and the benchmarks.
//!
//! The lanes of a test run call these functions concurrently. Each installer holds a lock from its check to the end of
//! the installation, so that no caller repeats an installation or uses an incomplete one.

use crate::run;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A program, and the Debian package that contains it.
pub(crate) type Tool = (&'static str, &'static str);

/// The programs needed to run each node in its own network namespace.
pub(crate) const NETWORK: &[Tool] = &[("ip", "iproute2"), ("nft", "nftables"), ("iptables", "iptables")];
/// The programs that the power cut test needs.
pub(crate) const POWER_CUT: &[Tool] = &[("mkfs.ext4", "e2fsprogs"), ("kill", "procps")];
/// The program that the browser tests need.
pub(crate) const BROWSER: &[Tool] = &[("chromedriver", "chromium-driver")];
/// The servers whose releases the `deploy` step judges. Unlike `redis-server`, these packages start no daemon.
pub(crate) const SERVERS: &[Tool] = &[("gunicorn", "gunicorn"), ("redis-cli", "redis-tools")];
/// The programs that the `internet` step needs.
pub(crate) const INTERNET: &[Tool] = &[
    ("conntrack", "conntrack"),
    ("kdig", "knot-dnsutils"),
    ("keepalived", "keepalived"),
    ("knotd", "knot"),
    ("tcpdump", "tcpdump"),
    ("wg", "wireguard-tools"),
    ("wireguard-go", "wireguard-go"),
];
/// The programs needed by the Docker-based tests, in addition to [`NETWORK`].
const TESTS: &[Tool] = &[
    ("curl", "curl"),
    ("fish", "fish"),
    ("kill", "procps"),
    ("knotd", "knot"),
    ("minisign", "minisign"),
    ("openssl", "openssl"),
    ("pip", "python3-pip"),
    ("restic", "restic"),
    ("sshd", "openssh-server"),
    ("tcsh", "tcsh"),
    ("wget", "wget"),
    ("zsh", "zsh"),
];

/// The conda-forge package that replaces an old `docker` CLI. The tests use flags that Debian 12's release lacks.
const DOCKER_CLI: &str = "docker-cli 28.3.*";
/// The PyPI package that `tests/image/conda-install.py` imports.
const CONDA_INSTALLER: &str = "py-rattler==0.30.0";

/// Returns the `PATH` for child processes: the downloaded `docker` CLI, the user's `PATH` and the `sbin` directories.
pub(crate) fn path() -> String {
    let path = std::env::var("PATH").unwrap_or_default();
    format!("{}/bin:{path}:/usr/local/sbin:/usr/sbin:/sbin", docker_cli_dir().display())
}

/// Installs the packages of the programs that are missing.
pub(crate) fn ensure(tools: &[Tool]) -> Result<(), String> {
    let _lock = run::lock("apt")?;
    let missing = tools.iter().filter(|(program, _)| !run::is_installed(program));
    let packages: Vec<&str> = missing.map(|(_, package)| *package).collect();
    if packages.is_empty() { Ok(()) } else { install(&packages) }
}

/// Installs the Docker Engine.
pub(crate) fn ensure_dockerd() -> Result<(), String> {
    // If AppArmor is enabled, dockerd needs `apparmor_parser` to start a container. Install it explicitly, because the
    // `docker.io` package only recommends `apparmor`.
    if fs::read_to_string("/sys/module/apparmor/parameters/enabled").is_ok_and(|enabled| enabled.starts_with('Y')) {
        ensure(&[("apparmor_parser", "apparmor")])?;
    }
    ensure(&[("dockerd", "docker.io")])
}

/// Installs the programs needed by the Docker-based tests. A failed installation only prints a warning, because each
/// affected test reports the missing program itself.
pub(crate) fn install_for_tests() {
    let results = [ensure(&[NETWORK, TESTS].concat()), ensure_busybox(), ensure_docker_cli()];
    results.into_iter().filter_map(Result::err).for_each(|reason| eprintln!("warning: {reason}"));
}

/// Installs a static busybox, from which the tests build images. Debian's default busybox is linked dynamically, so it
/// cannot run in those images.
pub(crate) fn ensure_busybox() -> Result<(), String> {
    let _lock = run::lock("apt")?;
    let busybox = ["/bin/busybox", "/usr/bin/busybox"].into_iter().find(|path| fs::metadata(path).is_ok());
    let is_dynamic = |path: &str| run::output(Command::new("ldd").arg(path)).is_ok_and(|list| list.contains("=>"));
    if busybox.is_none_or(is_dynamic) { install(&["busybox-static"]) } else { Ok(()) }
}

/// Installs the toolchain component that provides `cargo SUBCOMMAND`. The minimal rustup profile omits some components.
pub(crate) fn ensure_component(subcommand: &str, component: &str) -> Result<(), String> {
    let _lock = run::lock("rustup")?;
    run::output(&mut run::cargo(&[subcommand, "--version"]))
        .or_else(|_| run::output(Command::new("rustup").args(["component", "add", component])))
        .map(drop)
}

fn docker_cli_dir() -> PathBuf {
    run::target().join("xtask/tools/docker-cli")
}

fn ensure_docker_cli() -> Result<(), String> {
    // Detect a recent CLI by a flag that Docker 26 added, because the conda-forge build does not report its version.
    let help = run::output(Command::new("docker").args(["stack", "deploy", "--help"]).env("PATH", path()));
    if help.is_ok_and(|help| help.contains("--detach")) {
        return Ok(());
    }
    from_conda_forge("docker-cli", &[DOCKER_CLI]).map(drop)
}

/// Downloads PyPI packages into the target directory, cached under `name`. Returns their directory.
pub(crate) fn from_pypi(name: &str, packages: &[&str]) -> Result<PathBuf, String> {
    download(name, packages, |directory| {
        ensure(&[("pip", "python3-pip")])?;
        run::output(Command::new("pip").args(["install", "--quiet", "--target"]).arg(directory).args(packages))
    })
}

/// Downloads conda-forge packages into the target directory, cached under `name`. Returns their prefix.
pub(crate) fn from_conda_forge(name: &str, specs: &[&str]) -> Result<PathBuf, String> {
    download(name, specs, |directory| {
        let installer = from_pypi(CONDA_INSTALLER, &[CONDA_INSTALLER])?;
        let mut python = Command::new("python3");
        python.arg(run::root().join("tests/image/conda-install.py")).args(specs).arg(directory);
        run::output(python.env("PYTHONPATH", &installer).env("RATTLER_CACHE_DIR", installer.join("cache")))
    })
}

/// Calls `fill` unless the directory `name` already has these packages. Installed programs contain their own path, so
/// the directory is filled in place, and a file marks it as complete.
fn download(
    name: &str,
    packages: &[&str],
    fill: impl FnOnce(&Path) -> Result<String, String>,
) -> Result<PathBuf, String> {
    let _lock = run::lock(name)?;
    let directory = run::target().join("xtask/tools").join(name);
    let (marker, list) = (directory.join(".complete"), packages.join(", "));
    if !fs::read_to_string(&marker).is_ok_and(|installed| installed == list) {
        eprintln!("downloading {list} into the target directory");
        run::empty_directory(&directory)?;
        fill(&directory)?;
        run::write(&marker, &list)?;
    }
    Ok(directory)
}

/// The caller holds the lock `apt`.
fn install(packages: &[&str]) -> Result<(), String> {
    let names = packages.join(" ");
    if !run::is_installed("apt-get") {
        return Err(format!("failed to install `{names}`: this host has no apt-get; use its own package manager"));
    }
    if !run::is_root() {
        return Err(format!("installing missing packages requires root; run `apt-get install {names}`"));
    }
    eprintln!("installing missing Debian packages with apt-get: {names}");
    let apt = |args: &[&str]| {
        // Wait for the dpkg lock, because an automatic upgrade may hold it on a new host.
        let mut command = Command::new("apt-get");
        command.args(["-q", "-o", "DPkg::Lock::Timeout=300"]).args(args);
        run::output(command.env("DEBIAN_FRONTEND", "noninteractive").env("PATH", path()))
    };
    let args = [&["install", "-y", "--no-install-recommends"], packages].concat();
    if apt(&args).is_err() {
        apt(&["update"])?;
        apt(&args)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[test]
    fn concurrent_callers_share_one_download() {
        const CALLERS: usize = 8;
        run::empty_directory(&run::target().join("xtask/tools/test-download")).unwrap();
        let (start, downloads) = (Barrier::new(CALLERS), AtomicUsize::new(0));
        let fill = |directory: &Path| {
            downloads.fetch_add(1, Ordering::SeqCst);
            run::output(Command::new("touch").arg(directory.join("program")))
        };
        std::thread::scope(|scope| {
            for _ in 0..CALLERS {
                scope.spawn(|| {
                    start.wait();
                    assert!(download("test-download", &["program"], fill).unwrap().join("program").exists());
                });
            }
        });
        assert_eq!(downloads.into_inner(), 1);
    }
}
