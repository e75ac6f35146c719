//! The recovery file, which has everything that a swarm needs to return after the loss of all its servers.
//!
//! It is a backup secret with two more keys, and a shell can load it for restic.

use super::credentials::Credentials;
use super::env_file;
use super::location::check_location;
use model::ClusterId;
use std::fmt::Write as _;

const LOCATION: &str = "RESTIC_REPOSITORY";
const SWARM: &str = "SWARM_ID";
const HEADER: &str = "# Swarmlite recovery file. It gives full access to the swarm and to its data.\n\
                      # To rebuild the swarm, run: swarmlite recover FILE USER@HOST...\n";

/// The content of a recovery file.
#[derive(Clone, PartialEq, Eq)]
pub struct RecoveryFile {
    /// The location of the repository.
    pub location: String,
    /// The ID of the swarm.
    pub swarm: ClusterId,
    /// The text of the backup secret.
    pub secret: String,
}

impl RecoveryFile {
    /// Parses and validates a recovery file.
    ///
    /// # Errors
    /// Fails with the reason, which contains none of the text.
    pub fn parse(text: &str) -> Result<RecoveryFile, String> {
        let (mut location, mut swarm, mut secret) = (None, None, String::new());
        for entry in env_file::parse(text)? {
            match entry.key {
                LOCATION => location = Some(entry.value),
                SWARM => swarm = Some(entry.value),
                key => secret += &assignment(key, &entry.value),
            }
        }
        let missing = |key: &str| format!("it has no {key}; use the file that `swarmlite backup setup` wrote");
        let location = location.ok_or_else(|| missing(LOCATION))?;
        check_location(&location).map_err(|reason| format!("invalid {LOCATION}: {reason}"))?;
        let swarm = swarm.ok_or_else(|| missing(SWARM))?.parse();
        let swarm = swarm.map_err(|_| format!("invalid {SWARM}: expected 25 characters of 0-9 and a-z"))?;
        let file = RecoveryFile { location, swarm, secret };
        file.credentials().map(|_| file)
    }

    /// Returns the repository and its credentials.
    ///
    /// # Errors
    /// Fails with the reason if the secret is invalid.
    pub fn credentials(&self) -> Result<Credentials, String> {
        Credentials::parse(&self.location, self.secret.as_bytes())
    }

    /// Returns the text of the file.
    pub fn to_text(&self) -> String {
        let mut text =
            format!("{HEADER}{}{}", assignment(LOCATION, &self.location), assignment(SWARM, self.swarm.as_str()));
        match env_file::parse(&self.secret) {
            Ok(entries) => text.extend(entries.iter().map(|entry| assignment(entry.key, &entry.value))),
            Err(_) => _ = writeln!(text, "{}", self.secret),
        }
        text
    }
}

/// Returns the line of a backup secret or a recovery file that sets `key`. A shell reads the same value from it.
pub fn assignment(key: &str, value: &str) -> String {
    format!("{key}={}\n", text::shell_quote(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(secret: &str) -> RecoveryFile {
        RecoveryFile { location: "s3:https://s3.test/a b".into(), swarm: model::testing::id(1), secret: secret.into() }
    }

    #[test]
    fn every_value_survives_the_file() {
        for password in ["plain", "\"it's $HOME\"", "a'b\"c #d", "'two\nlines'", "' spaces '"] {
            let written = file(&format!("# comment\nexport RESTIC_PASSWORD={password}"));
            let read = RecoveryFile::parse(&written.to_text().replace('\n', "\r\n")).unwrap();
            assert_eq!((read.credentials(), &read.swarm), (written.credentials(), &written.swarm), "{password}");
        }
    }

    #[test]
    fn incomplete_file_is_rejected_without_quoting_it() {
        let text = file("RESTIC_PASSWORD=hunter2").to_text();
        for key in [LOCATION, SWARM, "RESTIC_PASSWORD"] {
            let error = RecoveryFile::parse(&text.replace(&format!("\n{key}"), "\n#")).err().unwrap();
            assert!(error.contains(&format!("no {key}")) && !error.contains("hunter2"), "{error}");
        }
    }
}
