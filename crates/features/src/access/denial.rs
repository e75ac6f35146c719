//! The reason why a grant does not allow a request.

use model::GrantedName;

/// A denied request: the field or object, and the ways to proceed. The text goes to the
/// user and to the audit log, so it names no object of another stack that the request did not name, and no value that
/// could be secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Denial {
    /// The denied act, which completes "user NAME may not …".
    act: String,
    /// An alternative that needs no grant, such as "rename it".
    alternative: Option<String>,
    help: Help,
}

/// The help that the user can ask of an administrator. It is never the role `admin`, which would give the user more
/// than any single request does.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Help {
    /// Running `access grant` with these flags.
    Grant(String),
    /// Making the request.
    Request,
    /// No help. The request would harm another stack even if an administrator made it.
    Nothing,
}

impl Denial {
    /// Denies an act that `flags` would allow. `act` completes "user NAME may not …".
    pub fn new(act: impl Into<String>, flags: impl Into<String>) -> Denial {
        Denial { act: act.into(), alternative: None, help: Help::Grant(flags.into()) }
    }

    /// Denies an act that only an administrator may perform.
    pub fn needs_admin(act: impl Into<String>) -> Denial {
        Denial { act: act.into(), alternative: None, help: Help::Request }
    }

    /// Denies an act that would harm another stack. `remedy` is in the imperative.
    pub(super) fn with_remedy(act: impl Into<String>, remedy: impl Into<String>) -> Denial {
        Denial { act: act.into(), alternative: Some(remedy.into()), help: Help::Nothing }
    }

    /// Denies an act that needs `name` in the grant.
    pub fn needs_name(act: impl Into<String>, kind: GrantedName, name: &str) -> Denial {
        Denial::new(act, format!("--{} {}", kind.as_str(), quoted(name)))
    }

    /// Adds a way for the user to avoid the denial, in the imperative.
    #[must_use]
    pub fn or(self, alternative: impl Into<String>) -> Denial {
        Denial { alternative: Some(alternative.into()), ..self }
    }

    /// Adds the place of the denied act, such as "in service web".
    #[must_use]
    pub(super) fn followed_by(self, place: &str) -> Denial {
        Denial { act: format!("{} {place}", self.act), ..self }
    }

    /// Returns the error message for `user`.
    pub fn message(&self, user: &str) -> String {
        let help = match &self.help {
            Help::Grant(flags) => {
                Some(format!("ask an administrator to run `swarmlite access grant {} {flags}`", quoted(user)))
            }
            Help::Request => Some("ask an administrator to do it".to_owned()),
            Help::Nothing => None,
        };
        let advice: Vec<&str> = self.alternative.iter().chain(&help).map(String::as_str).collect();
        format!("permission denied: user {user} may not {}; {}", self.act, advice.join(", or "))
    }
}

/// Quotes a name for a shell. An administrator will copy the command, and the name comes from a less trusted user.
fn quoted(name: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-/:@".contains(c);
    if !name.is_empty() && name.chars().all(is_plain) {
        return name.to_owned();
    }
    let is_printable = |c: char| !c.is_control() && !"'`\\".contains(c);
    format!("'{}'", name.chars().take(255).map(|c| if is_printable(c) { c } else { '?' }).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_command_quotes_the_names() {
        let denial = Denial::needs_name("use it", GrantedName::Volume, "a'; reboot `id`").or("rename it");
        assert_eq!(
            denial.message("Ann Lee"),
            "permission denied: user Ann Lee may not use it; rename it, or ask an administrator to run `swarmlite \
             access grant 'Ann Lee' --volume 'a?; reboot ?id?'`"
        );
    }
}
