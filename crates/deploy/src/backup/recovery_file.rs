//! Decides what `backup setup` takes from a recovery file that exists already, and whether it may replace that file.

use crate::error::CommandError;
use control::backup_settings::RecoveryFile;
use convert::backup_setup::{PASSWORD, STATE_KEY, Values, conflicting_key, values_of};
use std::path::{Path, PathBuf};

/// The number of characters of a swarm's ID in the name of its file.
const ID_CHARS: usize = 12;

/// A recovery file that exists.
pub struct ExistingFile {
    swarm: String,
    location: String,
    values: Values,
}

/// The time at which the new file is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteTime {
    /// Before the repository is created, because no file has the password and the key yet.
    BeforeSetup,
    /// Once the settings are in effect. After a failure, the file thus still leads to the repository in use.
    AfterSetup,
}

/// Returns the path of a swarm's file if another swarm's file is at `path`.
pub fn path_beside(path: &Path, swarm: &str) -> PathBuf {
    let mut name = path.file_stem().unwrap_or_default().to_owned();
    name.push(format!("-{}.env", String::from_iter(swarm.chars().filter(char::is_ascii_alphanumeric).take(ID_CHARS))));
    path.with_file_name(name)
}

/// Decides when a file with `values` replaces the one at `path`.
///
/// # Errors
/// Fails if that would lose a password or key, or the way to another swarm's backups.
pub fn write_time(
    path: &Path,
    existing: Option<&ExistingFile>,
    swarm: &str,
    values: &Values,
) -> Result<WriteTime, CommandError> {
    let Some(existing) = existing else { return Ok(WriteTime::BeforeSetup) };
    let reason = match conflicting_key(&existing.values, values) {
        Some(key) => format!("it has another {key}, which earlier backups may need"),
        None if !existing.is_of(swarm) => format!("it belongs to swarm {}", existing.swarm),
        None if existing.values.contains_key(STATE_KEY) => return Ok(WriteTime::AfterSetup),
        None => return Ok(WriteTime::BeforeSetup),
    };
    Err(kept(path, &reason))
}

fn kept(path: &Path, reason: &str) -> CommandError {
    CommandError::text(format!(
        "cannot replace the recovery file {}: {reason}; move it, or choose another file with --recovery-file\nNothing \
         was changed.",
        path.display()
    ))
}

impl ExistingFile {
    /// Parses the text of the file at `path`.
    ///
    /// # Errors
    /// Fails if it is not a recovery file. Nothing may overwrite it then.
    pub fn parse(path: &Path, text: &str) -> Result<ExistingFile, CommandError> {
        let invalid = |reason: String| kept(path, &format!("it is not a valid recovery file ({reason})"));
        let file = RecoveryFile::parse(text).map_err(invalid)?;
        let values = values_of(file.credentials().map_err(invalid)?);
        Ok(ExistingFile { swarm: file.swarm.to_string(), location: file.location, values })
    }

    /// Returns true if the file was written for this swarm.
    pub fn is_of(&self, swarm: &str) -> bool {
        self.swarm == swarm
    }

    /// Returns true if the file leads to this repository.
    pub fn leads_to(&self, location: &str) -> bool {
        self.location.trim_end_matches('/') == location.trim().trim_end_matches('/')
    }

    /// Returns the values that a swarm without its own may use. The key of another swarm's state is never among them,
    /// and the credentials of a storage are sent nowhere else.
    pub fn defaults(&self, swarm: &str, location: &str) -> Values {
        let is_usable = |key: &str| match key {
            STATE_KEY => self.is_of(swarm),
            PASSWORD => self.is_of(swarm) || self.leads_to(location),
            _ => self.leads_to(location),
        };
        let mut values = self.values.clone();
        values.retain(|key, _| is_usable(key));
        values
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use docker_api::Secret;

    fn values(pairs: &[(&str, &str)]) -> Values {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), Secret((*value).to_owned()))).collect()
    }

    fn file(pairs: &[(&str, &str)]) -> ExistingFile {
        ExistingFile { swarm: "own".into(), location: "s3:host/a".into(), values: values(pairs) }
    }

    #[test]
    fn file_lends_only_what_belongs_to_the_swarm_or_the_repository() {
        let file = file(&[(PASSWORD, "p"), (STATE_KEY, "k"), ("AWS_ACCESS_KEY_ID", "i")]);
        let keys = |swarm, location| Vec::from_iter(file.defaults(swarm, location).into_keys()).join(" ");
        assert_eq!(keys("own", "s3:host/a"), "AWS_ACCESS_KEY_ID RESTIC_PASSWORD SWARM_BACKUP_KEY");
        assert_eq!(keys("own", "s3:other/b"), "RESTIC_PASSWORD SWARM_BACKUP_KEY");
        assert_eq!(keys("new", "s3:host/a/"), "AWS_ACCESS_KEY_ID RESTIC_PASSWORD");
        assert_eq!(keys("new", "s3:host/b"), "");
    }

    #[test]
    fn keys_are_saved_first_and_never_overwritten() {
        let complete = [(PASSWORD, "p"), (STATE_KEY, "k")];
        let time = |existing: Option<ExistingFile>, swarm| {
            write_time(Path::new("f"), existing.as_ref(), swarm, &values(&complete)).map_err(|error| error.to_string())
        };
        assert_eq!(time(None, "own"), Ok(WriteTime::BeforeSetup));
        assert_eq!(time(Some(file(&[(PASSWORD, "p")])), "own"), Ok(WriteTime::BeforeSetup));
        assert_eq!(time(Some(file(&complete)), "own"), Ok(WriteTime::AfterSetup));
        assert!(time(Some(file(&[(PASSWORD, "old")])), "own").unwrap_err().contains("another RESTIC_PASSWORD"));
        assert!(time(Some(file(&complete)), "new").unwrap_err().contains("belongs to swarm own"));
    }

    #[test]
    fn second_swarm_gets_a_file_beside_the_first() {
        let path = path_beside(Path::new("/keys/swarmlite-recovery.env"), "abcdefghijklmnop");
        assert_eq!(path, Path::new("/keys/swarmlite-recovery-abcdefghijkl.env"));
    }
}
