//! Turns restic's error output into failures that name a cause and a remedy.

use model::{BackupRepository, VolumeFailure};

/// The maximum number of characters of restic's output that a message quotes.
const DETAIL_CHARS_MAX: usize = 400;

/// The cause of a failure. If restic's output indicates several causes, the first in this list is reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    NotInstalled,
    SshNotInstalled,
    InvalidSettings,
    WrongPassword,
    S3Credentials,
    SshKey,
    HostKey,
    Certificate,
    LocalDiskFull,
    RepositoryFull,
    NotWritable,
    Locked,
    Unreachable,
    NoRepository,
    Unreadable,
    /// Data in the repository is missing or corrupt.
    Damaged,
    /// The storage has answered with an error that no other cause explains.
    Refused,
    /// restic refused to save a snapshot without files.
    Empty,
    Other,
}

/// Lower-case phrases in the output of restic 0.14 to 0.18 and of OpenSSH. The first match counts.
const PHRASES: &[(Cause, &[&str])] = &[
    (Cause::WrongPassword, &["wrong password or no key found"]),
    (Cause::SshNotInstalled, &["\"ssh\": executable file not found"]),
    (
        Cause::S3Credentials,
        &[
            "access key id",
            "signature we calculated",
            "access denied",
            "token has expired",
            "provided token",
            "403 forbidden",
            "invalid access key",
            "malformed access key",
            "invalidaccesskeyid",
            "signaturedoesnotmatch",
            "signature validation failed",
            "' is not valid",
        ],
    ),
    (Cause::SshKey, &["permission denied (", "load key \""]),
    (Cause::HostKey, &["host key verification failed"]),
    (Cause::Certificate, &["x509:", "cannot parse root certificate"]),
    (
        Cause::RepositoryFull,
        &[
            "no space left on device",
            "quota exceeded",
            "minimum free d",
            "insufficient storage",
            "cap exceeded",
            "quotaexceeded",
            "storage full",
            "storagefull",
        ],
    ),
    (Cause::Locked, &["repository is already locked"]),
    (
        Cause::Unreachable,
        &[
            "connection refused",
            "connection reset",
            "connection lost",
            "connection closed",
            "timed out",
            "i/o timeout",
            "no such host",
            "dial tcp",
            "no route to host",
            "network is unreachable",
            "could not resolve hostname",
            "not responding",
            "ssh command exited",
        ],
    ),
    (Cause::NotWritable, &["read-only file system", "permission denied"]),
    (Cause::NoRepository, &["specified bucket does not exist"]),
    (Cause::InvalidSettings, &["bucket name cannot", "bucket name contains"]),
    (Cause::Empty, &["snapshot is empty"]),
    // The file is intact. The line goes on to quote the error of the first attempt.
    (Cause::Other, &["check successful on second attempt"]),
    (
        Cause::Damaged,
        &[
            "missing from the repository",
            "packs from index missing",
            "does not match real size",
            "does not match calculated size",
            "index is not complete",
            "data seems to be missing",
            "not found in repository",
            "not found in the repository index",
            "not found in index",
            "unknown blob",
            "ciphertext verification failed",
            "invalid data returned",
            "could be damaged",
            "wrong data returned",
            "file is too short",
            "pack id does not match",
            "unexpected pack id",
            "unexpected file size",
        ],
    ),
];

/// A failed restic command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Error {
    pub(crate) cause: Cause,
    /// The relevant output of restic, or a description of the problem.
    pub(crate) detail: String,
    /// Whether restic's output says that a file does not exist.
    pub(crate) reports_missing_file: bool,
    /// For an unreadable file, the position of its directory among those of the command.
    pub(crate) place: Option<usize>,
    /// Whether the message may attribute the failure to restic and the repository.
    is_from_restic: bool,
}

// === impl Cause ===

impl Cause {
    /// Returns the cause that a line of error output indicates. `cache_dir` is restic's directory on the local disk.
    pub(crate) fn of_line(line: &str, cache_dir: &str) -> Cause {
        let lower = line.to_lowercase();
        let has = |phrase: &&str| lower.contains(phrase);
        match PHRASES.iter().find(|(_, phrases)| phrases.iter().any(has)).map(|(cause, _)| *cause) {
            Some(Cause::RepositoryFull) if line.contains(cache_dir) => Cause::LocalDiskFull,
            Some(Cause::NotWritable) if line.contains(cache_dir) => Cause::Other,
            Some(cause) => cause,
            // Status 401, without and with a body. The banner of an SSH server may have the same word.
            None if (has(&"401 unauthorized") || lower.trim_end_matches('.').ends_with(": unauthorized"))
                && !lower.starts_with("subprocess") =>
            {
                Cause::S3Credentials
            }
            // SFTP has no status code for a full disk, so servers report a general failure of the write.
            None if has(&"save(") && has(&"ssh_fx_failure") => Cause::RepositoryFull,
            None if has(&"unable to open config file") && ["no such file", "not exist"].iter().any(has) => {
                Cause::NoRepository
            }
            None if has(&"load(<data/") && ["no such file", "not exist", "unexpected eof"].iter().any(has) => {
                Cause::Damaged
            }
            // If `restic check` cannot list the data files, it goes on to report them as missing.
            None if lower.starts_with("list(data)") => Cause::Unreachable,
            None if lower.starts_with("pack ") && lower.ends_with(": does not exist") => Cause::Damaged,
            None if has(&"returned error, retrying")
                && !["eof", "broken pipe", "no such file", "not exist"].iter().any(has) =>
            {
                Cause::Refused
            }
            None => Cause::Other,
        }
    }

    /// Returns true if restic's own retries, which take up to 15 minutes, cannot help.
    pub(crate) fn is_fatal(self) -> bool {
        use Cause::{
            Certificate, InvalidSettings, LocalDiskFull, NoRepository, NotWritable, RepositoryFull, S3Credentials,
        };
        matches!(
            self,
            InvalidSettings | S3Credentials | Certificate | LocalDiskFull | RepositoryFull | NotWritable | NoRepository
        )
    }
}

// === impl Error ===

impl Error {
    pub(crate) fn new(cause: Cause, detail: impl Into<String>) -> Error {
        Error { cause, detail: detail.into(), reports_missing_file: false, place: None, is_from_restic: true }
    }

    /// Returns an error that did not occur in restic.
    pub(crate) fn outside_restic(cause: Cause, detail: impl Into<String>) -> Error {
        Error { is_from_restic: false, ..Error::new(cause, detail) }
    }

    /// Returns the error for a failed system call on this node. The detail reads `failed to {action}: {error}`.
    pub(crate) fn local(action: &str, error: impl Into<std::io::Error>) -> Error {
        let error = error.into();
        let cause = if error.kind() == std::io::ErrorKind::StorageFull { Cause::LocalDiskFull } else { Cause::Other };
        Error::outside_restic(cause, format!("failed to {action}: {error}"))
    }

    /// Returns the error for a failed system call on the directory of a local repository.
    pub(crate) fn of_repository_dir(error: &std::io::Error) -> Error {
        let is_full = matches!(error.kind(), std::io::ErrorKind::StorageFull | std::io::ErrorKind::QuotaExceeded);
        Error::new(if is_full { Cause::RepositoryFull } else { Cause::NotWritable }, error.to_string())
    }

    /// Returns the failure to report to the user. It contains none of the repository's credentials.
    pub(crate) fn into_failure(self, repository: &BackupRepository) -> VolumeFailure {
        let mut detail = self.detail;
        let keys = repository.environment.iter().filter(|(name, _)| !name.ends_with("_REGION"));
        // restic never prints the password, but an S3 server can quote a key in its response.
        for (_, key) in keys.filter(|(_, key)| !key.is_empty()) {
            detail = detail.replace(key, "***");
        }
        let detail: String =
            detail.trim().chars().take(DETAIL_CHARS_MAX).map(|c| if c.is_control() { ' ' } else { c }).collect();
        let at = format!("backup repository {}", repository.location);
        let message = match self.cause {
            Cause::NotInstalled => "restic is not installed; install the package `restic` (0.14 or later)".to_owned(),
            Cause::SshNotInstalled => format!("{at} needs ssh, which is not installed; install the OpenSSH client"),
            Cause::InvalidSettings => format!("cannot use the backup repository: {detail}"),
            Cause::WrongPassword => format!("wrong password for {at}; correct RESTIC_PASSWORD in the backup secret"),
            Cause::S3Credentials => format!(
                "{at} rejected the S3 credentials ({detail}); check AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in \
                 the backup secret, and their permissions for the bucket"
            ),
            Cause::SshKey => format!(
                "failed to log in to {at} ({detail}); check the user name, and that SSH_PRIVATE_KEY in the backup \
                 secret is an authorized key without a passphrase"
            ),
            Cause::HostKey => format!(
                "the host key of {at} is not trusted; verify the output of `ssh-keyscan -p PORT HOST`, and set it as \
                 SSH_KNOWN_HOSTS in the backup secret"
            ),
            Cause::Certificate => format!(
                "the TLS certificate of {at} is not trusted ({detail}); for a private CA, set CA_CERTIFICATE in the \
                 backup secret to its PEM text"
            ),
            Cause::LocalDiskFull => format!("the node's disk is full ({detail}); free some space and try again"),
            Cause::RepositoryFull => format!("{at} is full ({detail}); add space or keep fewer backups, and try again"),
            Cause::NotWritable => format!("cannot access {at} ({detail}); check its permissions and mount options"),
            Cause::Locked => format!(
                "{at} is locked by another restic process ({detail}); wait for it to finish, or run `restic unlock \
                 --remove-all` if it no longer runs"
            ),
            Cause::Unreachable => format!("{at} is unreachable ({detail}); check the location, server and network"),
            Cause::NoRepository if repository.location.starts_with('/') => format!(
                "{at} does not exist; the first backup creates it; if it already had backups, check that the \
                 directory is shared storage that is mounted at the same path on every node, or create a lost one again \
                 with `restic init`"
            ),
            Cause::NoRepository => format!(
                "{at} does not exist; the first backup creates it; if it already had backups, check the location, or \
                 create a lost one again with `restic init`"
            ),
            Cause::Unreadable => format!(
                "the backup is incomplete because a file could not be read or stored ({detail}); try again, and if \
                 that fails too, check the file and the disk"
            ),
            Cause::Damaged => format!(
                "{at} is damaged ({detail}); run `restic check --read-data`, repair the repository or set a new one, \
                 and take a new backup"
            ),
            Cause::Refused => {
                format!("{at} answered with an error ({detail}); check the keys, and the storage's quota and status")
            }
            Cause::Other if !self.is_from_restic => detail,
            Cause::Empty | Cause::Other => format!("restic failed on {at}: {detail}"),
        };
        let retryable = matches!(self.cause, Cause::Unreachable | Cause::Refused | Cause::Locked);
        VolumeFailure {
            message,
            retryable,
            repository_full: self.cause == Cause::RepositoryFull,
            repository_damaged: matches!(self.cause, Cause::Damaged | Cause::NoRepository),
            repository_locked: self.cause == Cause::Locked,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_classified() {
        for (line, cause) in [
            ("Fatal: unable to open config file: stat /r/config: no such file or directory", Cause::NoRepository),
            ("Fatal: unable to open config file: Stat: The specified key does not exist.", Cause::NoRepository),
            ("Fatal: unable to open config file: Stat: Access Denied.", Cause::S3Credentials),
            ("Fatal: unable to open config file: Stat: 401 Unauthorized", Cause::S3Credentials),
            ("Fatal: create repository at s3:r2/b failed: client.BucketExists: Unauthorized", Cause::S3Credentials),
            ("Stat(<config/>) returned error, retrying after 1s: Stat: Unauthorized", Cause::S3Credentials),
            ("subprocess ssh: Unauthorized", Cause::Other),
            ("error: lstat /data/unauthorized.html: input/output error", Cause::Other),
            ("Fatal: unable to open config file: Stat: dial tcp: lookup s3: no such host", Cause::Unreachable),
            (
                "Save(<data/1f>) returned error, retrying: write /r/data/1f: no space left on device",
                Cause::RepositoryFull,
            ),
            ("Fatal: write /cache/tmp/restic-temp-pack-1: no space left on device", Cause::LocalDiskFull),
            ("subprocess ssh: backup@host: Permission denied (publickey).", Cause::SshKey),
            ("Stat(<config/>) returned error: The specified bucket does not exist", Cause::NoRepository),
            ("Fatal: packs from index missing in repo", Cause::Damaged),
            (
                "Load(<data/b8>, 31, 0) returned error, retrying after 1s: The specified key does not exist.",
                Cause::Damaged,
            ),
            ("Load(<data/b8>, 31, 0) returned error, retrying after 1s: ReadFull: unexpected EOF", Cause::Damaged),
            ("Load(<lock/b8>, 0, 0) returned error, retrying after 1s: no such file or directory", Cause::Other),
            ("Fatal: invalid id", Cause::Other),
            (
                "Save(<data/1f>) returned error, retrying after 1s: client.PutObject: The account is suspended",
                Cause::Refused,
            ),
            (
                "Save(<data/1f>) returned error, retrying after 1s: client.PutObject: storage cap exceeded",
                Cause::RepositoryFull,
            ),
            ("Stat(<config/>) returned error, retrying after 1s: The key 'abc' is not valid", Cause::S3Credentials),
            ("check successful on second attempt, original error ciphertext verification failed", Cause::Other),
            ("pack 37bd: does not exist", Cause::Damaged),
            ("pack 37bd: unexpected file size: got 1000, expected 2097489", Cause::Damaged),
            ("Pack ID does not match, want 37bd, got eefe", Cause::Damaged),
            ("pack 5667 contains 1 errors: [unexpected pack id 0c1f]", Cause::Damaged),
            ("List(data) returned error, retrying after 1s: 503 Service Unavailable", Cause::Unreachable),
            // restic also ends with this line if it could not download a file.
            ("Fatal: repository contains errors", Cause::Other),
        ] {
            assert_eq!(Cause::of_line(line, "/cache"), cause, "{line}");
        }
    }
}
