//! Parses restic's version, which decides whether it may take backups and which options it has.

use crate::error::{Cause, Error};

/// The first release that reads compressed repositories. An earlier one cannot restore from a repository that another
/// node has created.
const BACKUP_MIN: (u32, u32) = (0, 14);
/// The first release with `restore --sparse`.
const SPARSE_MIN: (u32, u32) = (0, 15);

/// The output of `restic version`, such as `restic 0.14.0 compiled with go1.19.8 on linux/amd64`.
pub(crate) struct Version(pub(crate) String);

impl Version {
    /// Fails unless this release is supported. Only backups require that, so that existing ones can still be restored.
    pub(crate) fn require_supported(&self) -> Result<(), Error> {
        if self.is_at_least(BACKUP_MIN) {
            return Ok(());
        }
        let shown: String = self.0.split(" compiled").next().unwrap_or_default().chars().take(60).collect();
        let detail = format!(
            "backups need restic 0.14 or later, so that they can be restored, but `restic version` prints {shown:?}; \
             install a newer release from https://restic.net"
        );
        Err(Error::outside_restic(Cause::Other, detail))
    }

    pub(crate) fn restores_sparse_files(&self) -> bool {
        self.is_at_least(SPARSE_MIN)
    }

    fn is_at_least(&self, minimum: (u32, u32)) -> bool {
        let parse = || {
            let mut numbers = self.0.strip_prefix("restic ")?.trim_start_matches('v').split(['.', '-', ' ']);
            Some((numbers.next()?.parse::<u32>().ok()?, numbers.next()?.parse::<u32>().ok()?))
        };
        parse().is_some_and(|version| version >= minimum)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_follow_the_version() {
        for (output, is_supported, has_sparse) in [
            ("restic 0.9.6 compiled with go1.12.12 on linux/amd64", false, false),
            ("restic 0.12.1 compiled with go1.18.1 on linux/amd64", false, false),
            ("restic 0.14.0 compiled with go1.19.8 on linux/amd64", true, false),
            ("restic 0.15.0-dev (compiled manually) compiled with go1.20", true, true),
            ("restic 1.0.0", true, true),
            ("restic unknown", false, false),
            ("", false, false),
        ] {
            let version = Version(output.into());
            assert_eq!(version.require_supported().is_ok(), is_supported, "{output}");
            assert_eq!(version.restores_sparse_files(), has_sparse, "{output}");
        }
    }
}
