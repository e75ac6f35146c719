//! The binaries and packages that `node add`, `node upgrade` and `migrate` install.

use crate::release::{MAX_BYTES, VERSION, checksum};
use bytes::Bytes;
use flate2::read::GzDecoder;
use std::io::{self, Read as _};
use std::path::Path;

/// The names and contents of the files that accompany a binary, which are the same as in the Debian package.
const FILES: [[&str; 2]; 5] = [
    ["swarmlite.service", include_str!("../../cli/contrib/swarmlite.service")],
    ["swarmlite.socket", include_str!("../../cli/contrib/swarmlite.socket")],
    ["swarmlite-network.service", include_str!("../../cli/contrib/swarmlite-network.service")],
    ["swarmlite-shutdown.service", include_str!("../../cli/contrib/swarmlite-shutdown.service")],
    ["needrestart.conf", include_str!("../../cli/contrib/needrestart.conf")],
];
/// The known architectures: the name in `uname -m`, Debian's name, and the number in an ELF header.
pub(crate) const ARCHITECTURES: [(&str, &str, usize); 4] =
    [("x86_64", "amd64", 62), ("aarch64", "arm64", 183), ("ppc64le", "ppc64el", 21), ("riscv64", "riscv64", 243)];

/// The form in which Swarmlite is installed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A binary in `/usr/local/bin`.
    #[default]
    Binary,
    /// A Debian package.
    Deb,
    /// An RPM package.
    Rpm,
}

/// A file to install.
#[derive(Debug, Default)]
pub(crate) struct Software {
    /// Whether the file is a binary or a package.
    pub(crate) kind: Kind,
    /// The architecture, as `uname -m` prints it.
    pub(crate) architecture: &'static str,
    /// The oldest version of glibc that a binary runs with. For a package, the package manager checks this.
    pub(crate) glibc: Option<(u32, u32)>,
    /// The SHA-256 checksum, in hexadecimal.
    pub(crate) checksum: String,
    /// The checksum of the archive that the binary was read from, if there was one.
    pub(crate) archive_checksum: Option<String>,
    /// The file's content.
    pub(crate) content: Bytes,
}

// === impl Kind ===

impl Kind {
    /// Returns the name of a release's file for an architecture, or `None` if the architecture is unknown.
    pub(crate) fn release_file(self, architecture: &str) -> Option<String> {
        let (_, debian, _) = ARCHITECTURES.into_iter().find(|known| known.0 == architecture)?;
        Some(match self {
            Kind::Binary => format!("swarmlite-{VERSION}-{architecture}-linux.tar.gz"),
            Kind::Deb => format!("swarmlite_{VERSION}-1_{debian}.deb"),
            Kind::Rpm => format!("swarmlite-{VERSION}-1.{architecture}.rpm"),
        })
    }
}

// === impl Software ===

impl Software {
    /// Identifies a package, a binary, or an archive that contains a binary.
    pub(crate) fn identify(path: &Path, mut content: Bytes) -> Result<Software, String> {
        if content.len() as u64 > MAX_BYTES {
            return Err("it is larger than 1 GiB; pass a release build with --package".into());
        }
        // A package's own metadata is compressed or hard to parse, so rely on the conventional file name.
        let name = path.to_string_lossy();
        let mut archive_checksum = None;
        let (kind, architecture) = if content.starts_with(b"!<arch>\ndebian-binary") {
            let known = ARCHITECTURES.iter().find(|(_, debian, _)| name.ends_with(&format!("_{debian}.deb")));
            (Kind::Deb, known.ok_or("the package's file name must end with its architecture, as in _amd64.deb")?.0)
        } else if content.starts_with(b"\xed\xab\xee\xdb") {
            let known = ARCHITECTURES.iter().find(|(uname, _, _)| name.ends_with(&format!(".{uname}.rpm")));
            (Kind::Rpm, known.ok_or("the package's file name must end with its architecture, as in .x86_64.rpm")?.0)
        } else {
            if content.starts_with(b"\x1f\x8b") {
                archive_checksum = Some(checksum(&content));
                content = unpack(&content, MAX_BYTES)?;
            }
            let is_elf = content.starts_with(b"\x7fELF\x02\x01");
            let known = ARCHITECTURES.iter().find(|known| is_elf && number(&content, 18, 2) == Some(known.2));
            let known = known.ok_or(
                "it is not a Debian package, an RPM package, a 64-bit Linux binary or an archive of one; set \
                 --package to such a file",
            )?;
            (Kind::Binary, known.0)
        };
        let glibc = if kind == Kind::Binary { required_glibc(&content) } else { None };
        Ok(Software { kind, architecture, glibc, checksum: checksum(&content), archive_checksum, content })
    }

    /// Returns the arguments of `scripts/install.sh`.
    pub(crate) fn install_arguments(&self) -> Vec<&str> {
        match self.kind {
            Kind::Binary => ["binary", self.checksum.as_str()].into_iter().chain(FILES.into_iter().flatten()).collect(),
            Kind::Deb => vec!["deb", self.checksum.as_str()],
            Kind::Rpm => vec!["rpm", self.checksum.as_str()],
        }
    }
}

/// Returns the file `DIRECTORY/swarmlite` of a `.tar.gz` archive that unpacks to less than `limit` bytes.
fn unpack(archive: &[u8], limit: u64) -> Result<Bytes, String> {
    let mut stream = GzDecoder::new(archive).take(limit);
    let found = find_binary(&mut stream);
    if stream.limit() == 0 {
        return Err(format!("the archive unpacks to more than {} MiB; pass a release build", limit >> 20));
    }
    match found.map_err(|error| format!("the archive is damaged ({error}); get a new copy"))? {
        None => Err("the archive has no file DIRECTORY/swarmlite; pass an archive of a release".into()),
        Some((directory, _)) if directory.starts_with("swarmlite-client-") => {
            Err("it is only a client, so it cannot run a node; pass the archive without `client` in its name".into())
        }
        Some((_, binary)) => Ok(binary.into()),
    }
}

/// Returns the directory and the content of the binary in a tar stream.
fn find_binary(stream: &mut impl io::Read) -> io::Result<Option<(String, Vec<u8>)>> {
    let (mut archive, mut found) = (tar::Archive::new(stream), None);
    for entry in archive.entries()? {
        let mut entry = entry?;
        let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        if let Some((directory, "swarmlite")) = path.split_once('/')
            && entry.header().entry_type().is_file()
        {
            let mut binary = Vec::new();
            entry.read_to_end(&mut binary)?;
            found = Some((directory.to_owned(), binary));
        }
    }
    // gzip detects damage only at the end of the stream.
    io::copy(archive.into_inner(), &mut io::sink())?;
    Ok(found)
}

/// Parses the first two numbers of a version such as `2.36` or `20.10.24+dfsg1`.
pub(crate) fn major_minor(version: &str) -> Option<(u32, u32)> {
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
        assert_eq!((binary.kind, binary.architecture, binary.glibc), (Kind::Binary, "aarch64", Some((2, 34))));
        assert_eq!(binary.install_arguments()[..3], ["binary", binary.checksum.as_str(), "swarmlite.service"]);
        for length in 0..elf().len() {
            assert_eq!(required_glibc(&elf()[..length]), None, "truncated to {length} bytes");
        }
    }

    #[test]
    fn package_is_identified_by_content_and_name() {
        let identify = |name, content| Software::identify(Path::new(name), Bytes::from_static(content));
        let package = identify("swarmlite_0.1.0-1_amd64.deb", b"!<arch>\ndebian-binary").unwrap();
        assert_eq!((package.kind, package.architecture), (Kind::Deb, "x86_64"));
        let package = identify("swarmlite-0.1.0-1.aarch64.rpm", b"\xed\xab\xee\xdb").unwrap();
        assert_eq!((package.kind, package.architecture), (Kind::Rpm, "aarch64"));
        assert!(identify("swarmlite.rpm", b"\xed\xab\xee\xdb").unwrap_err().contains(".x86_64.rpm"));
        assert!(identify("swarmlite.deb", b"!<arch>\ndebian-binary").unwrap_err().contains("_amd64.deb"));
        assert!(identify("swarmlite_0.1.0-1_amd64.deb", b"<html>").unwrap_err().contains("not a Debian package"));
    }

    fn archive(path: &str) -> Bytes {
        let mut builder = tar::Builder::new(flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast()));
        let (mut header, content) = (tar::Header::new_gnu(), elf());
        header.set_size(content.len() as u64);
        header.set_entry_type(tar::EntryType::Regular);
        builder.append_data(&mut header, path, content.as_slice()).unwrap();
        builder.into_inner().unwrap().finish().unwrap().into()
    }

    #[test]
    fn binary_is_read_from_an_intact_archive() {
        let identify = |content: Bytes| Software::identify(Path::new("swarmlite.tar.gz"), content);
        let good = archive("swarmlite-1-aarch64-linux/swarmlite");
        let binary = identify(good.clone()).unwrap();
        assert_eq!((binary.kind, binary.architecture, binary.glibc), (Kind::Binary, "aarch64", Some((2, 34))));
        assert_eq!((binary.checksum, binary.archive_checksum), (checksum(&elf()), Some(checksum(&good))));
        for length in 2..good.len() {
            assert!(identify(good.slice(..length)).is_err(), "truncated to {length} bytes");
        }
        assert!(unpack(&good, 600).unwrap_err().contains("unpacks to more"));
        assert!(identify(archive("a/b/swarmlite")).unwrap_err().contains("has no file"));
        let client = archive("swarmlite-client-1-aarch64-linux/swarmlite");
        assert!(identify(client).unwrap_err().contains("only a client"));
    }
}
