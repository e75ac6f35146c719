//! Chooses the moment to which `rollback --with-data` returns.

use crate::error::CommandError;
use docker_api::{StackVersion, VersionBackup};

/// The code and the data of a stack just before a deployment.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Moment<'a> {
    /// The version that this deployment added.
    pub before_version: u64,
    /// Its backup.
    pub backup: &'a VersionBackup,
}

/// Returns the moments that the versions record. Both are in the order newest first.
fn moments(versions: &[StackVersion]) -> impl Iterator<Item = Moment<'_>> {
    versions
        .iter()
        .filter_map(|version| Some(Moment { before_version: version.version, backup: version.backup.as_ref()? }))
}

/// Returns the last moment at which the version `to` was backed up, or else the one before the last deployment.
///
/// # Errors
/// Fails if there is none. An earlier moment is never a default, because it could undo weeks of data.
pub fn choose<'a>(stack: &str, versions: &'a [StackVersion], to: Option<u64>) -> Result<Moment<'a>, CommandError> {
    let last = versions.iter().find(|version| version.kind == "deploy").map_or(0, |version| version.version);
    let is_wanted = |moment: &Moment<'_>| to.map_or(moment.before_version == last, |to| moment.backup.version == to);
    if let Some(moment) = moments(versions).find(is_wanted) {
        return Ok(moment);
    }
    let reason = match (to, moments(versions).next()) {
        (_, None) => "no recorded version was deployed with --backup; `swarmlite backup restore` restores the data \
                      alone, and `swarmlite rollback` the code alone"
            .to_owned(),
        (Some(to), Some(Moment { backup, .. })) => format!(
            "no deployment has backed up the data of version {to}; the last that has a backup is version {}",
            backup.version
        ),
        (None, Some(Moment { before_version, backup })) => format!(
            "the last deployment, version {last}, took no backup; to return to the moment before version \
             {before_version}, add --to {}",
            backup.version
        ),
    };
    Err(CommandError::text(format!("cannot roll back stack {stack} with its data: {reason}\nNothing was changed.")))
}

impl<'a> Moment<'a> {
    /// Returns the first moment with the same code, if that is another. A failed release may have changed the data since.
    pub fn earlier_attempt(&self, versions: &'a [StackVersion]) -> Option<Moment<'a>> {
        moments(versions)
            .filter(|other| other.backup.version == self.backup.version)
            .last()
            .filter(|first| first != self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns versions from 1 on, newest first, each with its kind and the version that it has backed up.
    fn history(oldest_first: &[(&str, Option<u64>)]) -> Vec<StackVersion> {
        let version = |(index, (kind, backed_up)): (usize, &(&str, Option<u64>))| StackVersion {
            version: index as u64 + 1,
            kind: (*kind).to_owned(),
            backup: backed_up.map(|version| VersionBackup { version, ..VersionBackup::default() }),
            ..StackVersion::default()
        };
        oldest_first.iter().enumerate().map(version).rev().collect()
    }

    fn chosen(versions: &[(&str, Option<u64>)], to: Option<u64>) -> Result<u64, String> {
        choose("shop", &history(versions), to).map(|moment| moment.before_version).map_err(|error| error.to_string())
    }

    #[test]
    fn default_is_the_backup_of_the_last_deployment_even_after_a_rollback() {
        let (first, second) = (("deploy", None), ("deploy", Some(1)));
        assert_eq!(chosen(&[first, second], None), Ok(2));
        assert_eq!(chosen(&[first, second, ("rollback", None), ("found", None)], None), Ok(2));
        assert!(chosen(&[first], None).unwrap_err().contains("no recorded version was deployed with --backup"));
    }

    #[test]
    fn older_backup_must_be_named() {
        let versions = [("deploy", None), ("deploy", Some(1)), ("deploy", None)];
        assert!(chosen(&versions, None).unwrap_err().contains("add --to 1"));
        assert_eq!(chosen(&versions, Some(1)), Ok(2));
        assert!(chosen(&versions, Some(2)).unwrap_err().contains("the data of version 2"));
    }

    #[test]
    fn repeated_release_names_its_first_backup() {
        let versions = history(&[("deploy", None), ("deploy", Some(1)), ("deploy", Some(1))]);
        let first = choose("shop", &versions, None).unwrap().earlier_attempt(&versions).unwrap();
        assert_eq!((first.before_version, first.earlier_attempt(&versions)), (2, None));
    }
}
