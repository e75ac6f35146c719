//! Sends a browser's requests over HTTP/2, with `h2load` from Debian.

use super::servers::library_path;
use super::{HOST, to_message};
use swarmlite_tests::Outcome;
use swarmlite_tests::programs::from_debian;
use tokio::process::Command;

pub(super) const PAGE_BYTES: usize = 50_000;
const CIPHER: &str = "TLS_AES_128_GCM_SHA256";
/// Eight connections with four streams each, and flow control windows of 8 and 16 MiB.
const CONNECTIONS: &str = "--clients=8 --max-concurrent-streams=4 --window-bits=23 --connection-window-bits=24";
const HEADERS: &str = r#"sec-ch-ua: "Chromium";v="140", "Not=A?Brand";v="24", "Google Chrome";v="140"
sec-ch-ua-mobile: ?0
sec-ch-ua-platform: "Linux"
upgrade-insecure-requests: 1
user-agent: Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36
accept: text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,image/apng,*/*;q=0.8
sec-fetch-site: same-origin
sec-fetch-mode: navigate
sec-fetch-user: ?1
sec-fetch-dest: document
referer: https://a.example.org/products
accept-encoding: gzip, deflate, br, zstd
accept-language: en-US,en;q=0.9
cookie: session=0123456789abcdef0123456789abcdef0123456789abcdef
cookie: theme=dark
priority: u=0, i"#;

/// Returns the command that requests `target` from the proxy on `port`.
pub(super) fn command(port: u16, target: &str) -> Outcome<Command> {
    let mut command = Command::new(from_debian("nghttp2-client")?.join("h2load"));
    command.env("LD_LIBRARY_PATH", library_path(&["libnghttp2-14", "libev4", "libjemalloc2"])?).kill_on_drop(true);
    command.arg(format!("--connect-to=127.0.0.1:{port}")).arg(format!("https://{HOST}{target}"));
    Ok(command)
}

/// Returns requests per second. Fails unless all responses are complete, and use the expected protocol and cipher.
pub(super) async fn send(port: u16, requests: usize) -> Outcome<f64> {
    let mut command = command(port, "/products/tea?page=2")?;
    command.args(CONNECTIONS.split(' ')).args(HEADERS.lines().map(|header| format!("--header={header}")));
    command.arg(format!("--requests={requests}")).arg(format!("--tls13-ciphers={CIPHER}"));
    let output = command.output().await.map_err(to_message)?;
    let printed = String::from_utf8_lossy(&output.stdout);
    for expected in [
        "Application protocol: h2".to_owned(),
        format!("Cipher: {CIPHER}"),
        format!("status codes: {requests} 2xx"),
        format!("({}) data", requests * PAGE_BYTES),
    ] {
        if !printed.contains(&expected) {
            let errors = String::from_utf8_lossy(&output.stderr);
            return Err(format!("h2load did not report `{expected}` for port {port}:\n{printed}{errors}"));
        }
    }
    // For example, `finished in 512.30ms, 7807.93 req/s, 372.80MB/s`.
    let rate = printed.split(", ").find_map(|part| part.strip_suffix(" req/s")?.parse::<f64>().ok());
    rate.ok_or_else(|| format!("h2load reported no rate:\n{printed}"))
}
