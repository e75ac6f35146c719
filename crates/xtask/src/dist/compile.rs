//! Cross-compiles the binaries of a release, and checks which libraries they need.
//!
//! Zig is the C compiler and the linker, because it brings the C libraries of all targets. The Rust toolchain comes
//! from conda-forge, and compiles each target's standard library from source, so that rustup's server is not needed.

use super::signing::ENV_PUBLIC_KEY;
use super::target::{Kind, Target};
use crate::{run, tools};
use std::path::PathBuf;
use std::process::Command;

const RUST: &str = "1.95.0";
const ZIG: &str = "ziglang==0.15.2";
const ZIGBUILD: &str = "cargo-zigbuild==0.24.1";
/// The oldest glibc that the daemon runs with: that of Enterprise Linux 8 and Debian 10.
const GLIBC: [u32; 2] = [2, 28];

/// Returns the path of a target's binary.
pub(super) fn binary(target: Target) -> PathBuf {
    build_directory().join(target.triple()).join("release/swarmlite")
}

/// Compiles the binaries, with `public_key` as the key with which they verify releases.
pub(super) fn compile(targets: &[Target], public_key: &str) -> Result<(), String> {
    let specs = [format!("rust {RUST}.*"), format!("rust-src {RUST}.*")];
    let rust = tools::from_conda_forge(&format!("rust-{RUST}"), &[&specs[0], &specs[1]])?;
    let zig = tools::from_pypi("zigbuild", &[ZIGBUILD, ZIG])?;
    let path = format!("{}/bin:{}/ziglang:{}", rust.display(), zig.display(), tools::path());
    // Linking uses one core, so each command builds all targets that have the same features.
    let (daemons, clients): (Vec<Target>, Vec<Target>) = targets.iter().partition(|target| target.kind == Kind::Daemon);
    for group in [daemons, clients] {
        let Some(first) = group.first() else { continue };
        let mut cargo = run::in_checkout(zig.join("bin/cargo-zigbuild"));
        cargo.args(["zigbuild", "-Zbuild-std=std,panic_unwind", "--release", "--bin", "swarmlite"]);
        cargo.args(first.package_arguments());
        for target in &group {
            let glibc = if target.kind == Kind::Daemon { format!(".{}.{}", GLIBC[0], GLIBC[1]) } else { String::new() };
            cargo.args(["--target", &format!("{}{glibc}", target.triple())]);
        }
        // RUSTC_BOOTSTRAP lets a stable toolchain accept -Zbuild-std.
        cargo.env("PATH", &path).env("CARGO", rust.join("bin/cargo")).env("RUSTC_BOOTSTRAP", "1");
        run::show(cargo.env("CARGO_TARGET_DIR", build_directory()).env(ENV_PUBLIC_KEY, public_key))?;
    }
    targets.iter().filter(|target| target.kind != Kind::MacClient).try_for_each(|target| {
        let mut readelf = Command::new("readelf");
        readelf.args(["--wide", "--dynamic", "--version-info"]).arg(binary(*target)).env("LC_ALL", "C");
        check_libraries(target.kind, &run::output(&mut readelf)?)
            .map_err(|reason| format!("{} cannot be released: {reason}", binary(*target).display()))
    })
}

fn build_directory() -> PathBuf {
    run::target().join("dist/build")
}

/// Checks the output of `readelf`. cargo-zigbuild does not fail if it cannot link against the requested glibc.
fn check_libraries(kind: Kind, listing: &str) -> Result<(), String> {
    let libraries = listing.lines().filter_map(|line| line.split_once("Shared library: [")?.1.strip_suffix(']'));
    let is_glibc =
        |name: &str| ["ld-linux", "libc.", "libm.", "libdl.", "libpthread."].iter().any(|p| name.starts_with(p));
    if let Some(library) = libraries.into_iter().find(|name| kind != Kind::Daemon || !is_glibc(name)) {
        return Err(format!("it needs the shared library {library}"));
    }
    let versions = listing.split_whitespace().filter_map(|word| word.strip_prefix("GLIBC_"));
    let numbers = |version: &str| version.split('.').map(|part| part.parse().unwrap_or(u32::MAX)).collect::<Vec<u32>>();
    match versions.max_by_key(|version| numbers(version)) {
        Some(newest) if numbers(newest)[..] > GLIBC[..] => Err(format!("it needs the symbol version GLIBC_{newest}")),
        None if kind == Kind::Daemon => Err("readelf lists no version of glibc".into()),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newer_symbols_and_other_libraries_are_rejected() {
        let daemon = " 0x01 (NEEDED)  Shared library: [libc.so.6]\n 0x10: Name: GLIBC_2.3.4  Flags: none\n\
                      0x20: Name: GLIBC_2.28  Flags: none\n";
        assert_eq!(check_libraries(Kind::Daemon, daemon), Ok(()));
        assert_eq!(check_libraries(Kind::LinuxClient, "There is no dynamic section in this file."), Ok(()));
        for (kind, listing, want) in [
            (Kind::Daemon, format!("{daemon}Name: GLIBC_2.34"), "GLIBC_2.34"),
            (Kind::Daemon, format!("{daemon}Name: GLIBC_ABI_DT_RELR"), "GLIBC_ABI_DT_RELR"),
            (Kind::Daemon, format!("{daemon}Shared library: [libgcc_s.so.1]"), "libgcc_s.so.1"),
            (Kind::Daemon, String::new(), "no version"),
            (Kind::LinuxClient, daemon.into(), "libc.so.6"),
        ] {
            assert!(check_libraries(kind, &listing).unwrap_err().contains(want), "{want}");
        }
    }
}
