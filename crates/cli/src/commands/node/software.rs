//! The binaries and Debian packages that `node add` and `node upgrade` install.

use crate::context::{Context, cannot_read};
use crate::error::CliError;
use bytes::Bytes;
use sha2::{Digest as _, Sha256};
use std::path::{Path, PathBuf};

/// The names and contents of the systemd units, which are the same as in the Debian package.
const UNITS: [[&str; 2]; 4] = [
    ["swarmlite.service", include_str!("../../../contrib/swarmlite.service")],
    ["swarmlite.socket", include_str!("../../../contrib/swarmlite.socket")],
    ["swarmlite-network.service", include_str!("../../../contrib/swarmlite-network.service")],
    ["swarmlite-shutdown.service", include_str!("../../../contrib/swarmlite-shutdown.service")],
];
/// The size limit of a file to install. It leaves room for a development build.
const MAX_BYTES: u64 = 1 << 30;
/// The known architectures: the name in `uname -m`, Debian's name, and the number in an ELF header.
const ARCHITECTURES: [(&str, &str, usize); 4] =
    [("x86_64", "amd64", 62), ("aarch64", "arm64", 183), ("ppc64le", "ppc64el", 21), ("riscv64", "riscv64", 243)];

/// The `--package` flag.
#[derive(clap::Args, Debug)]
pub(crate) struct PackageFlag {
    /// Debian package or binary to install instead of this binary; repeat the flag for several architectures
    #[arg(long, value_name = "FILE")]
    pub(super) package: Vec<PathBuf>,
}

/// A file to install.
#[derive(Debug, Default)]
pub(crate) struct Software {
    /// Whether the file is a Debian package rather than a binary.
    pub(super) is_package: bool,
    /// The architecture, as `uname -m` prints it.
    pub(super) architecture: &'static str,
    /// The oldest version of glibc that a binary runs with. For a package, apt checks this.
    pub(super) glibc: Option<(u32, u32)>,
    /// The SHA-256 checksum, in hexadecimal.
    pub(super) checksum: String,
    /// The file's content.
    pub(super) content: Bytes,
}

// === impl PackageFlag ===

impl PackageFlag {
    /// Reads the given files, or this program's own binary if there are none.
    pub(crate) async fn load(&self, ctx: &Context) -> Result<Vec<Software>, CliError> {
        let mut paths = self.package.clone();
        if paths.is_empty() {
            if !cfg!(feature = "daemon") {
                return Err(CliError::text(
                    "this build of swarmlite is only a client, so it cannot run on a node: pass a full build or a \
                     .deb file with --package",
                ));
            }
            let not_found = |e| {
                CliError::text(format!(
                    "cannot find this program's binary ({e}): pass a Swarmlite binary or .deb file with --package"
                ))
            };
            paths.push(std::env::current_exe().map_err(not_found)?);
        }
        let mut all: Vec<Software> = Vec::new();
        for path in &paths {
            let content = ctx.disk.read_prefix(path, MAX_BYTES + 1).await.map_err(|e| cannot_read(path, e))?;
            let content = content.ok_or_else(|| cannot_read(path, "no such file or directory"))?;
            let unusable = |reason: &str| CliError::text(format!("cannot install {}: {reason}", path.display()));
            let software = Software::identify(path, content).map_err(unusable)?;
            if all
                .iter()
                .any(|other| (other.architecture, other.is_package) == (software.architecture, software.is_package))
            {
                return Err(unusable("for each architecture, --package accepts only one .deb file and one binary"));
            }
            all.push(software);
        }
        Ok(all)
    }
}

// === impl Software ===

impl Software {
    fn identify(path: &Path, content: Bytes) -> Result<Software, &'static str> {
        if content.len() as u64 > MAX_BYTES {
            return Err("it is larger than 1 GiB; pass a release build with --package");
        }
        let is_package = content.starts_with(b"!<arch>\ndebian-binary");
        let (architecture, glibc) = if is_package {
            // The package's own metadata is compressed, so rely on the conventional file name.
            let name = path.to_string_lossy();
            let known = ARCHITECTURES.iter().find(|(_, debian, _)| name.ends_with(&format!("_{debian}.deb")));
            (known.ok_or("the package's file name must end with its architecture, as in _amd64.deb")?.0, None)
        } else {
            let is_elf = content.starts_with(b"\x7fELF\x02\x01");
            let known = ARCHITECTURES.iter().find(|known| is_elf && number(&content, 18, 2) == Some(known.2));
            let known = known.ok_or("it is not a Debian package or a 64-bit Linux binary; set --package to one")?;
            (known.0, required_glibc(&content))
        };
        let checksum = format!("{:x}", Sha256::digest(&content));
        Ok(Software { is_package, architecture, glibc, checksum, content })
    }

    /// Returns the arguments of `scripts/install.sh`.
    pub(super) fn install_arguments(&self) -> Vec<&str> {
        if self.is_package {
            vec!["package", self.checksum.as_str()]
        } else {
            ["binary", self.checksum.as_str()].into_iter().chain(UNITS.into_iter().flatten()).collect()
        }
    }
}

/// Parses the first two numbers of a version such as `2.36` or `20.10.24+dfsg1`.
pub(super) fn major_minor(version: &str) -> Option<(u32, u32)> {
    let mut parts = version.split('.');
    Some((parts.next()?.parse().ok()?, parts.next()?.parse().ok()?))
}

/// Reads a little-endian number of `size` bytes.
fn number(bytes: &[u8], offset: usize, size: usize) -> Option<usize> {
    let bytes = bytes.get(offset..)?.get(..size)?;
    Some(bytes.iter().rev().fold(0, |value, byte| (value << 8) | usize::from(*byte)))
}

/// Returns the newest `GLIBC_x.y` version in the dynamic string table of a 64-bit ELF file, if there is one.
fn required_glibc(elf: &[u8]) -> Option<(u32, u32)> {
    const SECTION_HEADER_BYTES: usize = 64;
    const SHT_STRTAB: usize = 3;
    const SHF_ALLOC: usize = 2;
    let (e_shoff, e_shnum) = (number(elf, 40, 8)?, number(elf, 60, 2)?);
    let mut headers = elf.get(e_shoff..)?.chunks_exact(SECTION_HEADER_BYTES).take(e_shnum);
    let header =
        headers.find(|header| (number(header, 4, 4), number(header, 8, 8)) == (Some(SHT_STRTAB), Some(SHF_ALLOC)))?;
    let (sh_offset, sh_size) = (number(header, 24, 8)?, number(header, 32, 8)?);
    let names = elf.get(sh_offset..)?.get(..sh_size)?.split(|byte| *byte == 0);
    names.filter_map(|name| major_minor(std::str::from_utf8(name.strip_prefix(b"GLIBC_")?).ok()?)).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an ELF file for arm64 that has a header, one section header and a dynamic string table.
    fn elf() -> Vec<u8> {
        let names = b"\0GLIBC_2.9\0GLIBC_2.34\0GLIBC_PRIVATE\0GCC_4.2.0\0";
        let mut elf = b"\x7fELF\x02\x01".to_vec();
        elf.resize(128, 0);
        let size = u8::try_from(names.len()).unwrap();
        // The fields are e_machine, e_shoff, e_shnum, sh_type, sh_flags, sh_offset and sh_size.
        for (offset, value) in [(18, 183), (40, 64), (60, 1), (68, 3), (72, 2), (88, 128), (96, size)] {
            elf[offset] = value;
        }
        elf.extend(names);
        elf
    }

    #[test]
    fn binary_reveals_architecture_and_glibc() {
        let binary = Software::identify(Path::new("swarmlite"), elf().into()).unwrap();
        assert_eq!((binary.is_package, binary.architecture, binary.glibc), (false, "aarch64", Some((2, 34))));
        assert_eq!(binary.install_arguments()[..3], ["binary", binary.checksum.as_str(), "swarmlite.service"]);
        for length in 0..elf().len() {
            assert_eq!(required_glibc(&elf()[..length]), None, "truncated to {length} bytes");
        }
    }

    #[test]
    fn package_is_identified_by_content_and_name() {
        let identify = |name, content| Software::identify(Path::new(name), Bytes::from_static(content));
        let package = identify("swarmlite_0.1.0-1_amd64.deb", b"!<arch>\ndebian-binary").unwrap();
        assert_eq!((package.is_package, package.architecture), (true, "x86_64"));
        assert!(identify("swarmlite.deb", b"!<arch>\ndebian-binary").unwrap_err().contains("_amd64.deb"));
        assert!(identify("swarmlite_0.1.0-1_amd64.deb", b"<html>").unwrap_err().contains("not a Debian package"));
    }
}
