//! Tests `node add` against a real `sshd` with common hardening settings. `ssh` starts it as its proxy command.
#![cfg(target_os = "linux")]

use crate::support::{finish, swarmlite};
use tokio::process::Command;

/// Creates the server and its client. The server answers every script with the facts of a machine that has musl.
const SETUP: &str = r#"
mkdir -p /run/sshd
for key in host user; do ssh-keygen -q -t ed25519 -N '' -f $key; done
echo 'Idle sessions are timed out.' >banner
printf '!<arch>\ndebian-binary' >swarmlite_amd64.deb
cat >login <<'END'
echo swarmlite-ready-1
case $SSH_ORIGINAL_COMMAND in *'exec cat'*) exec cat ;; *) echo has=musl ;; esac
END
cat >sshd_config <<END
HostKey $PWD/host
AuthorizedKeysFile $PWD/user.pub
StrictModes no
UsePAM yes
ForceCommand sh $PWD/login
Banner $PWD/banner
DisableForwarding yes
MaxAuthTries 2
MaxSessions 1
END
cat >ssh_config <<END
ProxyCommand /usr/sbin/sshd -i -f $PWD/sshd_config
IdentityFile $PWD/user
IdentityAgent none
BatchMode yes
StrictHostKeyChecking accept-new
UserKnownHostsFile $PWD/known_hosts
END
printf '#!/bin/sh\nexec /usr/bin/ssh -F %s/ssh_config "$@"\n' "$PWD" >ssh
chmod +x ssh
"#;

#[tokio::test]
#[ignore = "requires root and sshd"]
async fn machine_is_inspected_if_sshd_allows_only_one_session() {
    let dir = tempfile::tempdir().unwrap();
    let mut shell = Command::new("sh");
    shell.args(["-ec", SETUP]).current_dir(dir.path());
    let setup = finish(shell).await;
    assert_eq!(setup.code, Some(0), "{}", setup.stderr);

    let mut add = swarmlite(&["node", "add", "--new-swarm=test", "--package=swarmlite_amd64.deb", "root@one"]);
    add.env("PATH", format!("{}:{}", dir.path().display(), std::env::var("PATH").unwrap())).current_dir(dir.path());
    let run = finish(add).await;
    assert!(run.stderr.contains("its C library is musl"), "{}", run.stderr);
}
