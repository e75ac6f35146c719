//! Secrets that a container receives as environment variables: their labels and limits, and how their values are kept
//! out of messages.
//!
//! A spec holds only the variables' names ([`SecretReference::variables`]). The agent adds the values when it creates
//! the container.

use crate::{ContainerSpec, Data, DependencyId, DependencyName, SecretReference, TaskSpec};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The service label with comma-separated `VARIABLE=SECRET` entries.
pub const SERVICE_LABEL: &str = labels::SECRET_ENV;
/// The label in which the agent lists a container's secret variables, separated by commas.
pub const CONTAINER_LABEL: &str = labels::CONTAINER_SECRET_ENV;
/// The text that is shown in place of a value.
pub const HIDDEN: &str = "***";

/// The maximum number of secret variables of a service.
pub const VARIABLES_MAX: usize = 256;
/// The maximum length of a variable's name.
pub const NAME_BYTES_MAX: usize = 255;
/// The maximum size of a value. Linux limits a variable, including its name, to 128 KiB.
pub const VALUE_BYTES_MAX: usize = 64 << 10;
/// The maximum total size of a service's values. Linux usually limits the arguments and the environment to 2 MiB.
pub const TOTAL_BYTES_MAX: usize = 1 << 20;

/// The reason why a secret's data cannot be the value of a variable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidValue {
    /// A NUL byte would end the variable.
    #[error("it contains a NUL byte")]
    Nul,
    /// The engine's API carries variables as JSON strings.
    #[error("it is not valid UTF-8")]
    NotUtf8,
    /// The data exceeds [`VALUE_BYTES_MAX`].
    #[error("it is larger than {} bytes", VALUE_BYTES_MAX)]
    TooLarge,
}

/// Parses `VARIABLE=SECRET`. A variable's name consists of printable ASCII characters other than space, `=` and `,`.
pub fn parse_entry(text: &str) -> Option<(&str, DependencyName)> {
    let (name, secret) = text.split_once('=')?;
    let secret: DependencyName = secret.parse().ok()?;
    let is_valid =
        (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(|b| b.is_ascii_graphic() && b != b',');
    is_valid.then_some((name, secret))
}

/// Returns a secret's data as the value of a variable, byte for byte.
///
/// # Errors
/// Fails if no variable can hold the data.
pub fn value(data: &Data) -> Result<&str, InvalidValue> {
    let bytes = data.expose();
    if bytes.len() > VALUE_BYTES_MAX {
        return Err(InvalidValue::TooLarge);
    }
    if bytes.contains(&0) {
        return Err(InvalidValue::Nul);
    }
    std::str::from_utf8(bytes).map_err(|_| InvalidValue::NotUtf8)
}

/// Returns the note about a variable whose secret ends with a newline, which `echo` and most editors add.
pub fn newline_note(service: &str, variable: &str, secret: &str) -> String {
    format!(
        "service {service}: secret {secret} ends with a newline, which becomes part of the variable {variable}; if the \
         application does not expect it, store the secret without one, for example with `printf %s`"
    )
}

/// Returns the value of a container's [`CONTAINER_LABEL`], which is empty if it has no secret variables.
pub fn names_in(labels: &BTreeMap<String, String>) -> &str {
    labels.get(CONTAINER_LABEL).map_or("", String::as_str)
}

/// Returns whether `names`, a value of [`CONTAINER_LABEL`], lists the variable.
pub fn is_listed(names: &str, variable: &str) -> bool {
    !variable.is_empty() && names.split(',').any(|name| name == variable)
}

/// Removes the values of secret variables from an engine's message. `names` is the value of [`CONTAINER_LABEL`], and
/// `env` has the container's `NAME=VALUE` lines.
///
/// Each line of a value is replaced if it is longer than [`HIDDEN`]. The message also ends at the first `NAME=`,
/// because the value that follows may be short, truncated or escaped.
pub fn hide(message: &str, names: &str, env: &[String]) -> String {
    let mut message = message.to_owned();
    if message.is_empty() {
        return message;
    }
    let all = env.iter().filter_map(|line| line.split_once('='));
    let variables: Vec<(&str, &str)> = all.filter(|(name, _)| is_listed(names, name)).collect();
    let lines = variables.iter().flat_map(|(_, value)| value.lines()).map(str::trim);
    let mut lines: Vec<&str> = lines.filter(|line| line.len() > HIDDEN.len()).collect();
    // One value may contain another.
    lines.sort_by_key(|line| Reverse(line.len()));
    for line in lines {
        let quoted = line.replace('\\', "\\\\").replace('"', "\\\"");
        message = message.replace(&quoted, HIDDEN);
        message = message.replace(line, HIDDEN);
    }
    for (name, _) in variables {
        let prefix = format!("{name}=");
        if let Some(at) = message.find(&prefix) {
            message.truncate(at + prefix.len());
            message.push_str(HIDDEN);
        }
    }
    message
}

// === impl ContainerSpec ===

impl ContainerSpec {
    /// Returns the name and the secret of each secret variable.
    pub fn secret_variables(&self) -> impl Iterator<Item = (&str, &SecretReference)> {
        self.secrets.iter().flat_map(|secret| secret.variables.iter().map(move |name| (name.as_str(), secret)))
    }
}

// === impl TaskSpec ===

impl TaskSpec {
    /// Returns the name and the secret of each secret variable.
    pub fn secret_variables(&self) -> impl Iterator<Item = (&str, &SecretReference)> {
        self.container().into_iter().flat_map(ContainerSpec::secret_variables)
    }

    /// Returns true if the task receives any secret as a variable.
    pub fn has_secret_variables(&self) -> bool {
        self.secret_variables().next().is_some()
    }

    /// Returns true if the task receives this secret as a variable.
    pub fn receives_as_variable(&self, id: &DependencyId) -> bool {
        self.secret_variables().any(|(_, secret)| matches!(id, DependencyId::Secret(id) if *id == secret.secret_id))
    }

    /// Returns the value of [`CONTAINER_LABEL`] for the task's container.
    pub fn secret_variable_names(&self) -> String {
        self.secret_variables().map(|(name, _)| name).collect::<Vec<_>>().join(",")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_names_a_variable_and_a_secret() {
        let parsed = |text: &str| parse_entry(text).map(|(name, secret)| format!("{name} {secret}"));
        assert_eq!(parsed("spring.datasource:PASS_1=shop_db").as_deref(), Some("spring.datasource:PASS_1 shop_db"));
        let long = format!("{}=db", "A".repeat(NAME_BYTES_MAX + 1));
        for bad in ["", "A", "A=", "=db", "A B=db", "A,B=db", "A=db=x", "A\0=db", "é=db", long.as_str()] {
            assert_eq!(parsed(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn value_is_unchanged_text_of_limited_size() {
        let read = |bytes: &[u8]| value(&Data::of_secret(bytes).unwrap()).map(str::to_owned);
        assert_eq!(read(b" {{.Task.ID}} $A\n").as_deref(), Ok(" {{.Task.ID}} $A\n"));
        assert_eq!(read(b"a\0b"), Err(InvalidValue::Nul));
        assert_eq!(read(b"a\xff"), Err(InvalidValue::NotUtf8));
        assert!(read("x".repeat(VALUE_BYTES_MAX).as_bytes()).is_ok());
        assert_eq!(read("x".repeat(VALUE_BYTES_MAX + 1).as_bytes()), Err(InvalidValue::TooLarge));
    }

    #[test]
    fn messages_lose_the_values() {
        let env = ["MODE=fast", "USER=admin", "KEY=admin\"123\nsecond line\n", "PIN=42"].map(str::to_owned);
        for (message, expected) in [
            ("MODE=fast is invalid", "MODE=fast is invalid"),
            ("unknown device admin\"123: exit 1", "unknown device ***: exit 1"),
            (r#"invalid value "admin\"123\nsecond line\n""#, r#"invalid value "***\n***\n""#),
            (r#"invalid variable "KEY=adm…": too long"#, r#"invalid variable "KEY=***"#),
            ("invalid variable PIN=42", "invalid variable PIN=***"),
        ] {
            assert_eq!(hide(message, "USER,KEY,PIN", &env), expected);
            assert_eq!(hide(message, "", &env), message);
        }
    }
}
