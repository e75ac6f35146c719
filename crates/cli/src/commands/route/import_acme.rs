//! The `swarmlite route import-acme` command, which stores Traefik's certificates as secrets that the swarm renews.

use crate::context::{Context, cannot_read};
use crate::error::CliError;
use crate::format::count;
use clap::Args;
use convert::traefik::{self, IMPORTED};
use docker_api::{Data, SecretOrConfig, SecretOrConfigSpec};
use labels::{ACME_DNS_PROVIDER, ACME_SERVER, CERTIFICATE};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use tokio::io::AsyncReadExt as _;

/// The maximum size of the file, which is enough for several thousand certificates.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// Arguments of `route import-acme`.
#[derive(Args, Debug)]
pub(crate) struct ImportAcmeArgs {
    /// Traefik's acme.json, or `-` to read from STDIN
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Imports every usable certificate, and then fails if an entry was invalid.
pub(crate) async fn run(ctx: &Context, args: ImportAcmeArgs) -> Result<(), CliError> {
    let entries = read_file(ctx, &args.file).await.and_then(|file| traefik::read(&file));
    let entries = entries.map_err(|reason| cannot_read(&args.file, reason))?;
    let secrets: Vec<SecretOrConfig> = ctx.client.get("/secrets", &[]).await?;
    let mut existing: BTreeSet<String> = secrets.into_iter().map(|secret| secret.spec.name).collect();
    let (mut invalid, mut has_wildcard) = (0, false);
    for entry in entries {
        let Ok(certificate) = entry.inspect_err(|reason| ctx.note(reason)) else {
            invalid += 1;
            continue;
        };
        let (name, parsed) = (certificate.secret_name(), certificate.parsed);
        let (hosts, expiry) = (parsed.names.join(", ").escape_debug().to_string(), ca::format_utc(parsed.validity.1));
        if parsed.validity.1 <= ctx.now() {
            ctx.line(format!("{hosts}: skipped, because the certificate expired at {expiry}"))?;
            continue;
        }
        if parsed.is_staging {
            ctx.line(format!("{hosts}: skipped, because the certificate is from an ACME staging server"))?;
            continue;
        }
        has_wildcard |= hosts.contains('*');
        if !existing.insert(name.clone()) {
            ctx.line(format!("{hosts}: already imported"))?;
            continue;
        }
        let labels = BTreeMap::from([(CERTIFICATE.to_owned(), IMPORTED.to_owned())]);
        let spec = SecretOrConfigSpec { name, labels, data: Data(certificate.pem), driver: None, templating: None };
        ctx.client.post("/secrets/create", &[], &spec).await?;
        ctx.line(format!("{hosts}: imported as secret {}, expires at {expiry}", spec.name))?;
    }
    let swarm: Value = ctx.client.get("/swarm", &[]).await?;
    let is_off = |label: &str| matches!(swarm["Spec"]["Labels"][label].as_str(), None | Some("" | "off"));
    if is_off(ACME_SERVER) {
        ctx.note(
            "To obtain and renew certificates, set an ACME server: swarmlite swarm update --acme-server letsencrypt",
        );
    }
    if has_wildcard && is_off(ACME_DNS_PROVIDER) {
        ctx.note(
            "To renew wildcard certificates, set --acme-dns-provider and --acme-dns-secret with \
             `swarmlite swarm update`",
        );
    }
    if invalid > 0 {
        let invalid = count(invalid, "invalid certificate");
        return Err(CliError::text(format!("failed to import {invalid}: the affected hosts need new certificates")));
    }
    Ok(())
}

async fn read_file(ctx: &Context, path: &Path) -> Result<Vec<u8>, String> {
    let mut file = Vec::new();
    if path == Path::new("-") {
        tokio::io::stdin().take(FILE_BYTES_MAX + 1).read_to_end(&mut file).await.map_err(|error| error.to_string())?;
    } else {
        let read = ctx.disk.read_prefix(path, FILE_BYTES_MAX + 1).await.map_err(|error| error.to_string())?;
        file = read.ok_or("no such file or directory")?.into();
    }
    if file.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("the file is larger than {} MiB", FILE_BYTES_MAX >> 20));
    }
    Ok(file)
}
