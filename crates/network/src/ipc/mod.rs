//! The data path as a process of its own. It outlives the daemons that it works for: while one is upgraded, killed or stopped, the
//! engine is answered, names are found, and encrypted networks go on.
//!
//! A daemon tells it what managers have told, and hears what its engine has. Where several nodes share a machine and its engine, as in
//! a cluster for development, they share its data path, too.

mod client;
mod server;
mod update;
mod wire;

pub use client::{DataPathConnection, DataPathLauncher, StandIn, retire};
pub use server::{DaemonSessions, DataPathStatus};

/// What this program runs from: its own file, and the loader of the C library, which is at the same place on all systems. An update of the
/// library replaces that, too.
const EXECUTABLE_FILES: [&str; 3] = ["/proc/self/exe", "/lib64/ld-linux-x86-64.so.2", "/lib/ld-linux-aarch64.so.1"];

/// Tells this program, as it would start now, from others: a process that is another's, or has an older C library, gives way to a new one
/// when a daemon starts.
pub fn build_id() -> String {
    build_id_of(&EXECUTABLE_FILES)
}

#[allow(clippy::disallowed_methods)] // the program's own files
fn build_id_of(files: &[impl AsRef<std::path::Path>]) -> String {
    use std::os::unix::fs::MetadataExt as _;
    let existing = files.iter().filter_map(|file| std::fs::metadata(file).ok());
    let existing = existing.map(|file| format!(" {}.{}.{}.{}", file.dev(), file.ino(), file.mtime(), file.len()));
    existing.fold(env!("CARGO_PKG_VERSION").to_owned(), |name, file| name + &file)
}

#[cfg(test)]
mod tests {
    use super::*;

    // Promise: proxy-update
    #[test]
    #[allow(clippy::disallowed_methods)] // files of its own
    fn library_update_changes_build_id() {
        let dir = tempfile::tempdir().unwrap();
        let [library, update, none] = ["library", "update", "none"].map(|name| dir.path().join(name));
        std::fs::write(&library, "1").unwrap();
        let before = build_id_of(&[&library, &none]);
        assert_eq!(build_id_of(&[&library, &none]), before);
        // As package managers do.
        std::fs::write(&update, "2").unwrap();
        std::fs::rename(&update, &library).unwrap();
        assert_ne!(build_id_of(&[&library, &none]), before);
    }
}
