//! Signs the checksums of a release with minisign.

use crate::run;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The variable that passes the public key to the compiler.
pub(super) const ENV_PUBLIC_KEY: &str = "SWARMLITE_DIST_PUBLIC_KEY";
/// The variable that names the file of the secret key.
const ENV_SECRET_KEY: &str = "SWARMLITE_DIST_SECRET_KEY";

/// A minisign key pair.
pub(super) struct Keys {
    /// The public key, in Base64.
    pub(super) public: String,
    secret: PathBuf,
}

impl Keys {
    /// Returns the pair of the configured secret key, or else the local pair in `directory`, which is created once.
    pub(super) fn load(directory: &Path) -> Result<Keys, String> {
        fs::create_dir_all(directory).map_err(|error| format!("failed to create {}: {error}", directory.display()))?;
        if let Some(secret) = run::setting(ENV_SECRET_KEY) {
            return Keys::derive(secret.into(), directory);
        }
        let (public, secret) = (directory.join("minisign.pub"), directory.join("minisign.key"));
        if !secret.exists() {
            run::output(Command::new("minisign").args(["-G", "-W", "-f", "-p"]).arg(public).arg("-s").arg(&secret))?;
        }
        println!("{ENV_SECRET_KEY} is not set, so the release is signed with the local key {}", secret.display());
        Keys::derive(secret, directory)
    }

    /// Derives the public key, with a scratch file in `directory`.
    fn derive(secret: PathBuf, directory: &Path) -> Result<Keys, String> {
        let public = directory.join("derived.pub");
        let derived = run::show(Command::new("minisign").args(["-R", "-f", "-p"]).arg(&public).arg("-s").arg(&secret));
        derived.map_err(|error| {
            format!("cannot read the secret key: {error}; use both lines of a key that `minisign -G -W` has created")
        })?;
        Ok(Keys { public: run::read(&public)?.lines().last().unwrap_or_default().into(), secret })
    }

    /// Writes the public key as a file that minisign accepts.
    pub(super) fn write_public(&self, file: &Path) -> Result<(), String> {
        run::write(file, &format!("untrusted comment: the public key of this Swarmlite release\n{}\n", self.public))
    }

    /// Writes `FILE.minisig`. The signature also covers `comment`. minisign asks for the key's password, if it has one.
    pub(super) fn sign(&self, file: &Path, comment: &str) -> Result<(), String> {
        run::show(Command::new("minisign").args(["-S", "-t", comment, "-s"]).arg(&self.secret).arg("-m").arg(file))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn public_key_is_derived_from_the_secret_key() {
        let directory = run::target().join("xtask/test-signing");
        run::empty_directory(&directory).unwrap();
        let minisign = |args: &str| run::output(Command::new("minisign").args(args.split(' ')).current_dir(&directory));
        minisign("-G -W -p original -s secret").unwrap();
        let keys = Keys::derive(directory.join("secret"), &directory).unwrap();
        assert_eq!(run::read(&directory.join("original")).unwrap().lines().last(), Some(keys.public.as_str()));
        keys.write_public(&directory.join("published")).unwrap();
        keys.sign(&directory.join("original"), "comment").unwrap();
        minisign("-V -p published -m original").unwrap();
        assert!(Keys::derive(directory.join("original"), &directory).is_err(), "a public key is not a secret key");
    }
}
