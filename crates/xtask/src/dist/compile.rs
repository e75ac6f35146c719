//! Cross-compiles the binaries of a release, and checks which libraries they need.
//!
//! Zig is the C compiler and the linker, because it brings the C libraries of all targets. The Rust toolchain comes
//! from conda-forge, and compiles each target's standard library from source, so that rustup's server is not needed.

use super::signing::ENV_PUBLIC_KEY;
use super::target::{Kind, Target};
use crate::{run, tools};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(super) const RUST: &str = "1.95.0";
pub(super) const ZIG: &str = "0.15.2";
const ZIGBUILD: &str = "cargo-zigbuild==0.24.1";
/// The oldest glibc that the daemon runs with: that of Enterprise Linux 8 and Debian 10.
const GLIBC: [u32; 2] = [2, 28];

/// Returns the path of a target's binary.
pub(super) fn binary(target: Target) -> PathBuf {
    build_directory().join(target.triple()).join("published/swarmlite")
}

/// Compiles the binaries, with `public_key` as the key with which they verify releases.
pub(super) fn compile(targets: &[Target], public_key: &str) -> Result<(), String> {
    let specs = [format!("rust {RUST}.*"), format!("rust-src {RUST}.*")];
    let rust = tools::from_conda_forge(&format!("rust-{RUST}"), &[&specs[0], &specs[1]])?;
    let zig = tools::from_pypi("zigbuild", &[ZIGBUILD, &format!("ziglang=={ZIG}")])?;
    let path = format!("{}/bin:{}/ziglang:{}", rust.display(), zig.display(), tools::path());
    for target in targets.iter().filter(|target| target.kind == Kind::LinuxClient) {
        add_startup_placeholders(&rust, *target)?;
    }
    // The last crates compile on one core, so each command builds all targets that have the same features.
    let (daemons, clients): (Vec<Target>, Vec<Target>) = targets.iter().partition(|target| target.kind == Kind::Daemon);
    for group in [daemons, clients] {
        let Some(first) = group.first() else { continue };
        let mut cargo = run::in_checkout(zig.join("bin/cargo-zigbuild"));
        cargo.args(["zigbuild", "-Zbuild-std=std,panic_unwind", "--profile=published", "--bin", "swarmlite"]);
        cargo.args(first.package_arguments());
        for target in &group {
            let glibc = if target.kind == Kind::Daemon { format!(".{}.{}", GLIBC[0], GLIBC[1]) } else { String::new() };
            cargo.args(["--target", &format!("{}{glibc}", target.triple())]);
        }
        // The path that rustup sets would make the pinned compiler load the libraries of rustup's toolchain.
        cargo.env_remove("LD_LIBRARY_PATH");
        // RUSTC_BOOTSTRAP lets a stable toolchain accept -Zbuild-std.
        cargo.env("PATH", &path).env("CARGO", rust.join("bin/cargo")).env("RUSTC_BOOTSTRAP", "1");
        run::show(cargo.env("CARGO_TARGET_DIR", build_directory()).env(ENV_PUBLIC_KEY, public_key))?;
    }
    targets.iter().try_for_each(|target| {
        let path = binary(*target);
        let checked = if target.kind == Kind::MacClient {
            let content = fs::read(&path).map_err(|error| format!("failed to read {}: {error}", path.display()))?;
            check_mach_o(&content, target.architecture == "aarch64")
        } else {
            let mut readelf = Command::new("readelf");
            readelf.args(["--wide", "--dynamic", "--version-info"]).arg(&path).env("LC_ALL", "C");
            check_libraries(target.kind, &run::output(&mut readelf)?)
        };
        checked.map_err(|reason| format!("{} cannot be released: {reason}", path.display()))
    })
}

/// Zig links its own startup files for musl. cargo-zigbuild drops those that rustc passes, but recognizes them only if
/// rustc has found them in the toolchain, which lacks them.
fn add_startup_placeholders(rust: &Path, target: Target) -> Result<(), String> {
    let directory = rust.join("lib/rustlib").join(target.triple()).join("lib/self-contained");
    run::empty_directory(&directory)?;
    let names = ["crt1.o", "rcrt1.o", "crti.o", "crtn.o", "crtbegin.o", "crtbeginS.o", "crtend.o", "crtendS.o"];
    names.into_iter().try_for_each(|name| run::write(&directory.join(name), ""))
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

/// Checks the load commands of a macOS binary. macOS 26 does not start one that lists a library twice, which Zig's
/// linker permits, and an arm64 Mac does not start one without a signature.
fn check_mach_o(content: &[u8], needs_signature: bool) -> Result<(), String> {
    const MH_MAGIC_64: usize = 0xfeed_facf;
    const HEADER_BYTES: usize = 32;
    const LC_LOAD_DYLIB: usize = 0xc;
    const LC_CODE_SIGNATURE: usize = 0x1d;
    const INVALID: &str = "it is not a complete 64-bit Mach-O file";
    let number = |offset: usize| match content.get(offset..offset + 4) {
        Some(&[a, b, c, d]) => Ok(u32::from_le_bytes([a, b, c, d]) as usize),
        _ => Err(INVALID),
    };
    if number(0)? != MH_MAGIC_64 {
        return Err(INVALID.into());
    }
    let (mut offset, mut is_signed) = (HEADER_BYTES, false);
    let mut libraries: Vec<String> = Vec::new();
    for _ in 0..number(16)? {
        let (command, end) = (number(offset)?, offset + number(offset + 4)?);
        is_signed |= command == LC_CODE_SIGNATURE;
        if command == LC_LOAD_DYLIB {
            let name = content.get(offset + number(offset + 8)?..end).ok_or(INVALID)?;
            let name = String::from_utf8_lossy(name).trim_end_matches('\0').to_owned();
            if libraries.contains(&name) {
                return Err(format!("it lists the library {name} twice"));
            }
            libraries.push(name);
        }
        offset = end;
    }
    if needs_signature && !is_signed { Err("it has no code signature".into()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mac_binary_needs_a_signature_and_distinct_libraries() {
        // Each command has a type, a size of 16 bytes, the offset of its name, and the name.
        let file = |commands: &[(u32, u32)]| -> Vec<u8> {
            let header: [u32; 8] = [0xfeed_facf, 0, 0, 0, u32::try_from(commands.len()).unwrap(), 0, 0, 0];
            let commands = commands.iter().flat_map(|&(command, name)| [command, 16, 12, name]);
            header.into_iter().chain(commands).flat_map(u32::to_le_bytes).collect()
        };
        let (a, b, signature) = ((0xc, u32::from(b'a')), (0xc, u32::from(b'b')), (0x1d, 0));
        assert_eq!(check_mach_o(&file(&[a, b, signature]), true), Ok(()));
        assert_eq!(check_mach_o(&file(&[a, b]), false), Ok(()));
        assert!(check_mach_o(&file(&[a, b]), true).unwrap_err().contains("no code signature"));
        assert!(check_mach_o(&file(&[a, b, a]), false).unwrap_err().contains("library a twice"));
        assert!(check_mach_o(&file(&[a, b])[..50], false).unwrap_err().contains("not a complete"));
    }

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
