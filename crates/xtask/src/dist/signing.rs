//! Signs the checksums of a release with minisign.

use crate::run;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The setting that has the public key of all releases.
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
    /// Returns the configured keys. If there are none, returns the local pair in `directory`, which is created once.
    pub(super) fn load(directory: &Path) -> Result<Keys, String> {
        match (run::setting(ENV_PUBLIC_KEY), run::setting(ENV_SECRET_KEY)) {
            (Some(public), Some(secret)) if Path::new(&secret).is_file() => Ok(Keys { public, secret: secret.into() }),
            (Some(_), Some(secret)) => Err(format!("{ENV_SECRET_KEY} is {secret}, which is not a file")),
            (Some(_), None) => Err(format!(
                "cannot sign the release: set {ENV_SECRET_KEY} to the file of the secret key, or set {ENV_PUBLIC_KEY} \
                 to an empty value to use a local key"
            )),
            (None, Some(_)) => Err(format!("cannot sign the release: set {ENV_PUBLIC_KEY} in .cargo/config.toml")),
            (None, None) => Keys::local(directory),
        }
    }

    /// Returns the public key of [`Keys::load`], also if the secret key is missing.
    pub(super) fn public(directory: &Path) -> Result<String, String> {
        run::setting(ENV_PUBLIC_KEY).map_or_else(|| Keys::local(directory).map(|keys| keys.public), Ok)
    }

    fn local(directory: &Path) -> Result<Keys, String> {
        let (public, secret) = (directory.join("minisign.pub"), directory.join("minisign.key"));
        if !secret.exists() {
            run::empty_directory(directory)?;
            run::output(Command::new("minisign").args(["-G", "-W", "-p"]).arg(&public).arg("-s").arg(&secret))?;
        }
        println!("{ENV_PUBLIC_KEY} is empty, so the release is signed with the local key {}", secret.display());
        let text =
            fs::read_to_string(&public).map_err(|error| format!("failed to read {}: {error}", public.display()))?;
        Ok(Keys { public: text.lines().last().unwrap_or_default().into(), secret })
    }

    /// Writes `FILE.minisig`. The signature also covers `comment`. minisign asks for the key's password, if it has one.
    pub(super) fn sign(&self, file: &Path, comment: &str) -> Result<(), String> {
        run::show(Command::new("minisign").args(["-S", "-t", comment, "-s"]).arg(&self.secret).arg("-m").arg(file))
    }
}
