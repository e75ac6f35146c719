//! Helpers for tests that need a real Docker Engine.

use std::process::Command;

/// Returns the test engine's address, which must be a Unix socket. Uses `SWARMLITE_TEST_DOCKER_HOST` or `DOCKER_HOST`
/// if either is set. Otherwise, tries Docker's default socket, then the engine that `cargo xtask docker up` starts.
pub(crate) fn host() -> String {
    let named = ["SWARMLITE_TEST_DOCKER_HOST", "DOCKER_HOST"].map(|name| std::env::var(name).unwrap_or_default());
    let default_sockets =
        ["/var/run/docker.sock", "/run/swarmlite-xtask/docker.sock"].map(|path| format!("unix://{path}"));
    let named: Vec<String> = named.into_iter().filter(|host| !host.is_empty()).take(1).collect();
    let candidates = if named.is_empty() { default_sockets.to_vec() } else { named };
    let is_listening = |host: &&String| {
        host.strip_prefix("unix://").is_some_and(|path| std::os::unix::net::UnixStream::connect(path).is_ok())
    };
    let found = candidates.iter().find(is_listening);
    found.cloned().unwrap_or_else(|| {
        panic!(
            "this test needs a real Docker Engine on this host, but none is listening at {}: run `cargo xtask docker up`, or set DOCKER_HOST to unix:///path",
            candidates.join(" or ")
        )
    })
}

/// Runs a shell script with `DOCKER_HOST` set to the test engine, and returns its output.
pub(crate) fn sh(script: &str) -> String {
    let output = Command::new("sh").arg("-c").arg(script).env("DOCKER_HOST", host()).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// Builds an image from a static busybox, with a symlink in `/bin` for each of the space-separated command `names`.
pub(crate) fn make_image(image: &str, names: &str) {
    sh(&format!(
        "set -e; for b in /bin/busybox /usr/bin/busybox; do [ -e $b ] && busybox=$b; done; \
         [ -n \"$busybox\" ] || {{ echo 'a static busybox is needed: apt-get install busybox-static' >&2; exit 1; }}; \
         d=$(mktemp -d); mkdir $d/bin; cp $busybox $d/bin/; for a in {names}; do ln -s busybox $d/bin/$a; done; \
         tar -C $d -c . | docker import - {image} >/dev/null; rm -rf $d"
    ));
}
