//! Checks that uninstalling affects only the local Docker Engine, even if the `DOCKER_*` variables select another
//! daemon. Covers the Debian package's removal scripts and the reset steps in the recovery guide.

use tokio::process::Command;

const PRERM: &str = include_str!("../contrib/debian/prerm");
const POSTRM: &str = include_str!("../contrib/debian/postrm");
const MANUAL: &str = include_str!("../../../docs/guides/recovery.md");

/// Returns a script's preamble, which sets its environment.
fn preamble(script: &str) -> &str {
    script.split_once("\nif ").expect("the script has an `if`").0
}

/// Returns the first command of the manual's "Starting over" section.
fn first_step() -> &'static str {
    let example = MANUAL.split_once("\n## Starting over\n").expect("the heading").1.split("```console\n").nth(1);
    let line = example.and_then(|example| example.lines().next()).expect("an example");
    line.strip_prefix("# ").expect("a root prompt")
}

/// Runs `lines` in a shell, and returns `$DOCKER_HOST,$DOCKER_TLS_VERIFY,$DOCKER_CONTEXT`. The shell starts with
/// `DOCKER_HOST` set to `host`, TLS enabled and a non-default context.
async fn docker_env_after(lines: &str, host: &str) -> String {
    let script = format!("{lines}\necho \"$DOCKER_HOST,$DOCKER_TLS_VERIFY,$DOCKER_CONTEXT\"");
    let mut shell = Command::new("/bin/sh");
    shell.args(["-ec", &script]).env_clear().env("DOCKER_TLS_VERIFY", "1").env("DOCKER_CONTEXT", "other");
    let output = shell.env("DOCKER_HOST", host).output().await.unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[tokio::test]
async fn node_removal_targets_only_the_local_engine() {
    let own = "unix:///run/user/1000/docker.sock";
    for (host, kept) in [
        ("", ""),
        (own, own),
        ("unix:///run/swarmlite.sock", ""),
        ("tcp://192.0.2.9:2376", ""),
        ("ssh://root@192.0.2.9", ""),
    ] {
        for (lines, kept) in [(preamble(PRERM), kept), (preamble(POSTRM), kept), (first_step(), "")] {
            assert_eq!(docker_env_after(lines, host).await, format!("{kept},,default\n"), "{host}: {lines}");
        }
    }
}
