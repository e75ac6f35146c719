//! Runs a local ACME server for tests: Pebble, which behaves like Let's Encrypt.

use crate::cluster::log_step;
use crate::external_client::{command_in, curl};
use crate::programs::BackgroundProcess;
use crate::{Outcome, wait};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const START_TIMEOUT: Duration = Duration::from_secs(60);
const DNS_ADDR: &str = "127.0.0.1:15053";
/// The port of the ACME directory.
pub const PORT: u16 = 14000;
/// The default validity of issued certificates.
const VALIDITY: Duration = Duration::from_secs(90 * 24 * 3600);

/// The network settings of the ACME server: where it listens, and where it connects to validate challenges.
pub struct AcmeSetup<'a> {
    /// The server's network namespace.
    pub namespace: &'a Path,
    /// The server's address in that namespace.
    pub address: &'a str,
    /// The address that every hostname resolves to.
    pub host_address: &'a str,
    /// The HTTP and HTTPS ports for challenges.
    pub ports: [u16; 2],
}

// === impl AcmeSetup ===

impl AcmeSetup<'_> {
    /// Starts Pebble and its DNS server, with their files in `dir`. ACME clients must trust `ca.pem`, which signed
    /// Pebble's own certificate. HTTPS clients must trust `root.pem`, the root of the certificates that Pebble issues.
    pub async fn start(&self, dir: &Path, programs: &Path) -> Outcome<[BackgroundProcess; 2]> {
        self.start_with(dir, programs, PORT, VALIDITY).await
    }

    /// Like `start`, with a custom port and certificate validity.
    pub async fn start_with(
        &self,
        dir: &Path,
        programs: &Path,
        port: u16,
        validity: Duration,
    ) -> Outcome<[BackgroundProcess; 2]> {
        let AcmeSetup { namespace, host_address, .. } = self;
        let mut dns = command_in(namespace, &programs.join("pebble-challtestsrv"));
        dns.args([
            "-defaultIPv4",
            host_address,
            "-defaultIPv6",
            "",
            "-dns01",
            DNS_ADDR,
            "-management",
            "127.0.0.1:15055",
        ]);
        dns.args(["-http01", "", "-https01", "", "-tlsalpn01", ""]);
        let dns = BackgroundProcess::start("names", dir, &mut dns)?;
        let settings = serde_json::json!({"certificateValidityPeriod": validity.as_secs()});
        Ok([dns, self.start_pebble(dir, programs, port, DNS_ADDR, settings).await?])
    }

    /// Starts only Pebble, with the caller's DNS server and additional settings.
    pub async fn start_pebble(
        &self,
        dir: &Path,
        programs: &Path,
        port: u16,
        dns_server: &str,
        extra: serde_json::Value,
    ) -> Outcome<BackgroundProcess> {
        log_step("start a local ACME server");
        let AcmeSetup { namespace, address, ports, .. } = self;
        let put = |name: &str, text: &str| std::fs::write(dir.join(name), text).map_err(|error| error.to_string());
        let mut settings = serde_json::json!({"pebble": {
            "listenAddress": format!("{address}:{port}"), "managementListenAddress": format!("{address}:15000"),
            "certificate": "pebble.pem", "privateKey": "pebble.key", "httpPort": ports[0], "tlsPort": ports[1],
        }});
        for (key, value) in extra.as_object().into_iter().flatten() {
            settings["pebble"][key] = value.clone();
        }
        put("pebble.json", &settings.to_string())?;
        put("san", &format!("subjectAltName=IP:{address}"))?;
        for args in [
            "req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=test -keyout ca.key -out ca.pem",
            "req -newkey rsa:2048 -nodes -subj /CN=pebble -keyout pebble.key -out pebble.csr",
            "x509 -req -in pebble.csr -CA ca.pem -CAkey ca.key -CAcreateserial -days 2 -extfile san -out pebble.pem",
        ] {
            let result = Command::new("openssl").args(args.split(' ')).current_dir(dir).output();
            let result = result.map_err(|error| format!("failed to run openssl: {error}"))?;
            if !result.status.success() {
                return Err(format!("openssl {args}: {}", String::from_utf8_lossy(&result.stderr)));
            }
        }
        let mut pebble = command_in(namespace, &programs.join("pebble"));
        pebble.args(["-config", "pebble.json", "-strict=false", "-dnsserver", dns_server]);
        pebble.env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_WFE_NONCEREJECT", "0");
        let pebble = BackgroundProcess::start("pebble", dir, &mut pebble)?;
        let root = wait::until("the ACME server responds", START_TIMEOUT, || async {
            curl(namespace, dir, &["--insecure", &format!("https://{address}:15000/roots/0")])
        });
        put("root.pem", &root.await.map_err(|error| format!("{error}\n{}", pebble.log_tail()))?)?;
        Ok(pebble)
    }
}
