//! The data path as a process of its own. It outlives the daemons that it works for: while one is upgraded, killed or stopped, the
//! engine is answered, names are found, and encrypted networks go on.
//!
//! A daemon tells it what managers have told, and hears what its engine has. Where several nodes share a machine and its engine, as in
//! a cluster for development, they share its data path, too.

mod client;
mod daemons;
mod told;
mod wire;

pub use client::{Connection, Keeper, StandIn, retire};
pub use daemons::{Daemons, Follow};

/// What this program runs from: its own file, and the loader of the C library, which is at the same place on all systems. An update of the
/// library replaces that, too.
const FILES: [&str; 3] = ["/proc/self/exe", "/lib64/ld-linux-x86-64.so.2", "/lib/ld-linux-aarch64.so.1"];

/// Tells this program, as it would start now, from others: a process that is another's, or has an older C library, gives way to a new one
/// when a daemon starts.
pub fn build() -> String {
    build_of(&FILES)
}

#[allow(clippy::disallowed_methods)] // the program's own files
fn build_of(files: &[impl AsRef<std::path::Path>]) -> String {
    use std::os::unix::fs::MetadataExt as _;
    let there = files.iter().filter_map(|file| std::fs::metadata(file).ok());
    let there = there.map(|file| format!(" {}.{}.{}.{}", file.dev(), file.ino(), file.mtime(), file.len()));
    there.fold(env!("CARGO_PKG_VERSION").to_owned(), |name, file| name + &file)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: proxy-update
    #[test]
    #[allow(clippy::disallowed_methods)] // files of its own
    fn an_updated_library_makes_another_program() {
        let dir = tempfile::tempdir().unwrap();
        let [library, update, none] = ["library", "update", "none"].map(|name| dir.path().join(name));
        std::fs::write(&library, "1").unwrap();
        let before = build_of(&[&library, &none]);
        assert_eq!(build_of(&[&library, &none]), before);
        // As package managers do.
        std::fs::write(&update, "2").unwrap();
        std::fs::rename(&update, &library).unwrap();
        assert_ne!(build_of(&[&library, &none]), before);
    }
}
