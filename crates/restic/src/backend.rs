//! Checks a repository's settings, and turns them into restic's options and environment.

use crate::error::{Cause, Error};
use crate::sandbox::SOCKET_DIR;
use crate::sandbox::{PRIVATE_DIR, SSH_LOG};
use model::BackupRepository;
use rustix::fs::{MemfdFlags, Mode};
use std::hash::{Hash, Hasher};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::PathBuf;

/// The variables that a repository's settings may contain.
const VARIABLES: [&str; 4] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "AWS_DEFAULT_REGION"];

/// Options that make ssh ignore the host's configuration, never prompt, and detect an unresponsive server.
const SSH_OPTIONS: &str = "-F /dev/null -o BatchMode=yes -o StrictHostKeyChecking=yes -o UpdateHostKeys=no \
    -o GlobalKnownHostsFile=/dev/null -o IdentitiesOnly=yes -o IdentityAgent=none -o ConnectTimeout=15 \
    -o ServerAliveInterval=10 -o ServerAliveCountMax=2 -o LogLevel=ERROR";

/// A file that exists only in memory, until it is dropped.
pub(crate) struct MemoryFile {
    /// The path at which other processes of the same user can open the file.
    pub(crate) path: String,
    _file: std::fs::File,
}

/// The options and the environment with which restic opens a repository.
pub(crate) struct Backend {
    pub(crate) options: Vec<String>,
    pub(crate) environment: Vec<(String, String)>,
    /// The names and contents of the files that the options and the environment expect in [`PRIVATE_DIR`].
    pub(crate) files: Vec<(&'static str, String)>,
    /// The repository's directory, if it is on this node.
    pub(crate) dir: Option<PathBuf>,
    pub(crate) uses_ssh: bool,
}

// === impl MemoryFile ===

impl MemoryFile {
    pub(crate) fn new(content: &[u8]) -> Result<MemoryFile, Error> {
        let create = || -> std::io::Result<MemoryFile> {
            let mut file = std::fs::File::from(rustix::fs::memfd_create("restic", MemfdFlags::CLOEXEC)?);
            rustix::fs::fchmod(&file, Mode::RUSR | Mode::WUSR)?;
            file.write_all(content)?;
            let process = std::fs::read_link("/proc/self")?;
            Ok(MemoryFile { path: format!("/proc/{}/fd/{}", process.display(), file.as_raw_fd()), _file: file })
        };
        create().map_err(|error| Error::local("create a temporary in-memory file for restic", error))
    }
}

// === impl Backend ===

impl Backend {
    pub(crate) fn new(repository: &BackupRepository) -> Result<Backend, Error> {
        let location = &repository.location;
        let mut backend = Backend {
            options: Vec::new(),
            environment: Vec::new(),
            files: Vec::new(),
            dir: None,
            uses_ssh: location.starts_with("sftp:"),
        };
        backend.environment.push(("RESTIC_REPOSITORY".into(), location.clone()));
        let password = backend.add_file("password", required("RESTIC_PASSWORD", Some(&repository.password))?);
        backend.environment.push(("RESTIC_PASSWORD_FILE".into(), password));
        for (name, value) in &repository.environment {
            if !VARIABLES.contains(&name.as_str()) {
                return Err(invalid(format!(
                    "the variable {name:?} is not supported; remove it from the backup secret"
                )));
            }
            backend.environment.push((name.clone(), value.clone()));
        }

        if location.starts_with("s3:") {
            // Without keys, restic would ask the cloud's metadata service for the host's credentials.
            for name in ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"] {
                required(name, repository.environment.get(name))?;
            }
            if let Some(certificate) = &repository.ca_certificate {
                let path = backend.add_file("ca.pem", certificate);
                backend.options.push(format!("--cacert={path}"));
            }
        } else if let Some(address) = location.strip_prefix("sftp:") {
            let destination = ssh_destination(address).ok_or_else(|| {
                invalid("the SFTP location is invalid; use sftp:USER@HOST:/PATH or sftp://USER@HOST:PORT//PATH")
            })?;
            // OpenSSH requires Unix line endings, including one at the end of a key.
            let lines = |text: &str| format!("{}\n", text.trim().replace('\r', ""));
            let key = backend.add_file("key", &lines(required("SSH_PRIVATE_KEY", repository.ssh_key.as_ref())?));
            let hosts =
                backend.add_file("hosts", &lines(required("SSH_KNOWN_HOSTS", repository.ssh_known_hosts.as_ref())?));
            // ssh needs a log file, because restic 0.14 can lose ssh's error output if ssh exits quickly.
            let files =
                format!("-i {key} -o UserKnownHostsFile={hosts} -E {PRIVATE_DIR}/{SSH_LOG} {}", sharing(repository));
            backend.options.push(format!("--option=sftp.command=ssh {SSH_OPTIONS} {files} -s {destination} sftp"));
        } else if location.starts_with('/') {
            backend.dir = Some(location.into());
        } else {
            return Err(invalid("the location is not supported; use s3:…, sftp:… or an absolute path"));
        }
        Ok(backend)
    }

    /// Adds a file to the sandbox, and returns its path there.
    fn add_file(&mut self, name: &'static str, content: &str) -> String {
        self.files.push((name, content.to_owned()));
        format!("{PRIVATE_DIR}/{name}")
    }
}

/// Returns the options with which the commands that follow each other share one SSH connection, because servers limit
/// the rate of logins. Other credentials need their own.
fn sharing(repository: &BackupRepository) -> String {
    let mut hasher = std::hash::DefaultHasher::new();
    (&repository.location, &repository.ssh_key, &repository.ssh_known_hosts).hash(&mut hasher);
    format!("-o ControlMaster=auto -o ControlPersist=60 -o ControlPath={SOCKET_DIR}/{:016x}", hasher.finish())
}

fn invalid(detail: impl Into<String>) -> Error {
    Error::new(Cause::InvalidSettings, detail)
}

fn required<'a>(name: &str, value: Option<&'a String>) -> Result<&'a str, Error> {
    let value = value.map(String::as_str).filter(|value| !value.trim().is_empty());
    value.ok_or_else(|| invalid(format!("{name} is missing; add it to the backup secret")))
}

/// Returns ssh's arguments for `[USER@]HOST:PATH` or `//[USER@]HOST[:PORT]/PATH`. Returns `None` if the address is
/// malformed, or has a character that restic or ssh could treat as special.
fn ssh_destination(address: &str) -> Option<String> {
    let (authority, path) = match address.strip_prefix("//") {
        Some(url) => url.split_once('/')?,
        None => address.split_once(':')?,
    };
    let (user, server) = authority.rsplit_once('@').map_or((None, authority), |(user, server)| (Some(user), server));
    let (host, port) = match server.rsplit_once(':') {
        Some((host, port)) if !server.ends_with(']') => (host, port.parse::<std::num::NonZeroU16>().ok()?.get()),
        _ => (server, 22),
    };
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let is_plain = |word: &str| {
        !word.is_empty()
            && !word.starts_with('-')
            && word.chars().all(|c| c.is_ascii_alphanumeric() || "._-:@".contains(c))
    };
    let login = user.map(|user| format!("-l {user} ")).unwrap_or_default();
    (is_plain(host) && user.is_none_or(is_plain) && !path.is_empty()).then(|| format!("{login}-p {port} {host}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sftp_addresses_are_parsed() {
        for (address, expected) in [
            ("me@host:/srv/a:b", Some("-l me -p 22 host")),
            ("host:backups", Some("-p 22 host")),
            ("//me@host:2222//srv", Some("-l me -p 2222 host")),
            ("//me@[::1]:23/srv", Some("-l me -p 23 ::1")),
            ("//[::1]/srv", Some("-p 22 ::1")),
            ("-v:/srv", None),
            ("-v@host:/srv", None),
            ("a b:/srv", None),
            ("a,b:/srv", None),
            ("//host:0/srv", None),
            ("host:", None),
        ] {
            assert_eq!(ssh_destination(address).as_deref(), expected, "{address}");
        }
    }

    #[test]
    fn incomplete_or_unsupported_settings_are_rejected() {
        for (location, variable, expected) in [
            ("s3:http://127.0.0.1:1/bucket", "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY is missing"),
            ("sftp:me@host:/srv", "AWS_DEFAULT_REGION", "SSH_PRIVATE_KEY is missing"),
            ("/srv", "RESTIC_PASSWORD_COMMAND", "is not supported; remove it"),
            ("--help", "AWS_DEFAULT_REGION", "the location is not supported"),
        ] {
            let repository = BackupRepository {
                location: location.into(),
                password: "password".into(),
                environment: [(variable.into(), "value".into())].into(),
                ssh_key: None,
                ssh_known_hosts: None,
                ca_certificate: None,
            };
            let detail = Backend::new(&repository).err().unwrap().detail;
            assert!(detail.contains(expected), "{detail}");
        }
    }
}
