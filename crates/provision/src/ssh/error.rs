//! Turns the exit code and standard error of `ssh` into an error message with advice for the user.

use super::destination::Destination;
use docker_api::access_socket::SSH_USER;
use docker_api::client::ClientError;

/// The exit code with which `ssh` reports its own errors.
pub(super) const EXIT_SSH: i32 = 255;

/// The error of an SSH connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{context}: {reason}")]
pub struct SshError {
    context: String,
    reason: String,
}

// === impl SshError ===

impl SshError {
    /// Creates an error for a failed connection. `reason` states the cause and, if possible, what to do next.
    pub(super) fn new(destination: &Destination, reason: impl Into<String>) -> SshError {
        SshError { context: format!("cannot reach {destination} over SSH"), reason: reason.into() }
    }

    /// Creates an error for a failure that follows a successful login.
    pub(super) fn after_login(destination: &Destination, reason: impl Into<String>) -> SshError {
        SshError { context: destination.to_string(), reason: reason.into() }
    }

    /// Explains why `ssh` exited, given its exit code and standard error.
    pub(super) fn from_exit(destination: &Destination, code: Option<i32>, stderr: &str) -> SshError {
        let (login, detail) = (destination.login_command(), last_line(stderr));
        let mentions = |phrases: &[&str]| phrases.iter().any(|phrase| stderr.contains(phrase));
        let reason = if code != Some(EXIT_SSH) && destination.is_for_granted_keys() {
            format!(
                "the session ended early ({detail}); this account only serves `swarmlite -H` and `docker -H`, and its \
                 sshd must not force another command: see `sshd -T -C user={SSH_USER}` on the manager"
            )
        } else if code != Some(EXIT_SSH) {
            format!("the session ended early ({detail}); check the user's login shell, and sshd's `ForceCommand`")
        } else if mentions(&["HOST IDENTIFICATION HAS CHANGED", "has changed and you have requested"]) {
            format!(
                "its host key has changed, so the connection may have been intercepted; if you reinstalled the machine, \
                 run `{login}` to see how to remove the old key"
            )
        } else if mentions(&["Host key verification failed"]) {
            format!("its host key is unknown; run `{login}` to verify and accept it, or add it to ~/.ssh/known_hosts")
        } else if mentions(&["Too many authentication failures"]) {
            "the login was refused after too many attempts; check the user name, and select your key with \
             `IdentityFile` and `IdentitiesOnly yes` in ~/.ssh/config"
                .to_owned()
        } else if mentions(&["Permission denied ("]) && destination.is_for_granted_keys() {
            format!(
                "the login was refused ({detail}); check that `swarmlite access ls` lists your key, that the machine is \
                 a manager, and that its sshd allows this user"
            )
        } else if mentions(&["Permission denied ("]) {
            format!(
                "the login was refused ({detail}); check the user name, and add your public key to that user's \
                 ~/.ssh/authorized_keys, or use `swarmlite access grant --ssh-key` if it is the managers' ssh-user; \
                 sshd's `AllowUsers`, `AllowGroups` and `PermitRootLogin` must also admit the user"
            )
        } else if mentions(&["Could not resolve", "connect to host", "timed out"]) {
            format!("the connection failed ({detail}); check the address, the firewall, and that sshd is running")
        } else {
            format!("{detail}; for details, run `{login} -v`, and see the log of sshd on the machine")
        };
        SshError::new(destination, reason)
    }
}

impl From<SshError> for ClientError {
    fn from(error: SshError) -> ClientError {
        ClientError::Ssh(error.to_string())
    }
}

/// Returns the last line that is not empty, without control characters. Earlier lines may come from banners and login
/// scripts.
pub(super) fn last_line(stderr: &str) -> String {
    let line = stderr.lines().map(str::trim).rfind(|line| !line.is_empty()).unwrap_or("no error message");
    line.trim_end_matches('.').chars().filter(|c| !c.is_control()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ssh_failures_are_explained() {
        let destination = "ann@one:2222".parse().unwrap();
        for (code, stderr, expected) in [
            (255, "Welcome\nann@one: Permission denied (publickey).\r\n", "refused (ann@one: Permission denied"),
            (255, "Host key verification failed.", "unknown; run `ssh -p 2222 ann@one`"),
            (255, "REMOTE HOST IDENTIFICATION HAS CHANGED!\nHost key verification failed.", "key has changed"),
            (255, "ssh: connect to host one port 2222: Connection refused", "the connection failed"),
            (255, "2: Too many authentication failures\nDisconnected from one", "IdentitiesOnly"),
            (1, "", "ended early (no error message)"),
        ] {
            let error = SshError::from_exit(&destination, Some(code), stderr).to_string();
            assert!(error.starts_with("cannot reach ann@one:2222 over SSH: ") && error.contains(expected), "{error}");
        }
        let refused = SshError::from_exit(&"swarmlite-ssh@one".parse().unwrap(), Some(255), "Permission denied (a).");
        assert!(refused.to_string().contains("swarmlite access ls"), "{refused}");
    }

    #[test]
    fn granted_key_is_not_advised_to_run_a_command() {
        for (code, expected) in [(1, "sshd -T -C user=swarmlite-ssh"), (255, "`ssh swarmlite-ssh@one -v`")] {
            let error = SshError::from_exit(&"swarmlite-ssh@one".parse().unwrap(), Some(code), "closed").to_string();
            assert!(error.contains(expected) && !error.contains(" true"), "{error}");
        }
    }
}
