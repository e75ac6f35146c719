//! Mutual TLS for connecting to a daemon over TCP, configured with Docker's flags and environment variables.

use crate::error::CliError;
use ca::PemFile;
use clap::Args;
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, RootCertStore};
use seams::{BoxStream, Disk};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::TlsConnector;

/// Docker's TLS flags.
#[derive(Args, Debug, Default, Clone)]
pub(crate) struct TlsArgs {
    /// Use TLS and verify the remote; for tcp:// hosts [env: DOCKER_TLS_VERIFY]
    #[arg(long)]
    tlsverify: bool,
    /// Trust certs signed only by this CA [default: ca.pem in DOCKER_CERT_PATH or ~/.docker]
    #[arg(long, value_name = "FILE")]
    tlscacert: Option<PathBuf>,
    /// Path to TLS certificate file [default: cert.pem in DOCKER_CERT_PATH or ~/.docker]
    #[arg(long, value_name = "FILE")]
    tlscert: Option<PathBuf>,
    /// Path to TLS key file [default: key.pem in DOCKER_CERT_PATH or ~/.docker]
    #[arg(long, value_name = "FILE")]
    tlskey: Option<PathBuf>,
}

/// The paths of the CA certificate, client certificate and key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TlsFiles {
    ca: PathBuf,
    cert: PathBuf,
    key: PathBuf,
}

/// Wraps connections in TLS.
#[derive(Clone)]
pub(crate) struct Tls(TlsConnector);

// === impl TlsArgs ===

impl TlsArgs {
    /// Returns the files to use, or `None` if TLS is off. Flags override Docker's environment variables.
    pub(crate) fn files(&self, env: impl Fn(&str) -> Option<String>) -> Option<TlsFiles> {
        let env = |name: &str| env(name).filter(|value| !value.is_empty());
        if !self.tlsverify && env("DOCKER_TLS_VERIFY").is_none() {
            return None;
        }
        let directory = match env("DOCKER_CERT_PATH") {
            Some(path) => PathBuf::from(path),
            None => PathBuf::from(env("HOME").unwrap_or_default()).join(".docker"),
        };
        let file = |flag: &Option<PathBuf>, name: &str| flag.clone().unwrap_or_else(|| directory.join(name));
        Some(TlsFiles {
            ca: file(&self.tlscacert, "ca.pem"),
            cert: file(&self.tlscert, "cert.pem"),
            key: file(&self.tlskey, "key.pem"),
        })
    }
}

// === impl TlsFiles ===

impl TlsFiles {
    /// Returns the paths of `ca.pem`, `cert.pem` and `key.pem` in `directory`. These are Docker's default names.
    pub(crate) fn in_directory(directory: &Path) -> TlsFiles {
        TlsFiles { ca: directory.join("ca.pem"), cert: directory.join("cert.pem"), key: directory.join("key.pem") }
    }
}

// === impl Tls ===

impl Tls {
    /// Builds a TLS connector from the certificate and key files.
    pub(crate) async fn load(files: &TlsFiles, disk: &dyn Disk) -> Result<Tls, CliError> {
        let bad = |path: &Path, reason: &dyn std::fmt::Display| {
            CliError::text(format!("cannot use {} for TLS: {reason}", path.display()))
        };
        let read = async |path: &Path| {
            let bytes = disk.read(path).await.map_err(|e| bad(path, &e))?;
            PemFile::parse(&bytes.ok_or_else(|| bad(path, &"no such file or directory"))?).map_err(|e| bad(path, &e))
        };
        let mut roots = RootCertStore::empty();
        for certificate in read(&files.ca).await?.certificates().map_err(|e| bad(&files.ca, &e))? {
            roots.add(certificate.clone()).map_err(|e| bad(&files.ca, &e))?;
        }
        let (cert, key) = (read(&files.cert).await?, read(&files.key).await?);
        let own = cert.with_key(&key).map_err(|e| {
            let path = if cert.certificates().is_ok() { &files.key } else { &files.cert };
            bad(path, &e)
        })?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
            .map_err(|e| CliError::text(format!("cannot set up TLS: {e}")))?
            .with_root_certificates(roots)
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(Tls(TlsConnector::from(Arc::new(config))))
    }

    /// Performs the TLS handshake and verifies the server against `name`, a hostname or IP address.
    pub(crate) async fn connect(&self, name: &str, stream: BoxStream) -> io::Result<BoxStream> {
        let name = ServerName::try_from(name.to_owned())
            .map_err(|_| io::Error::other(format!("`{name}` is neither a host name nor an IP address")))?;
        Ok(Box::new(self.0.connect(name, stream).await?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(args: &TlsArgs, env: &[(&str, &str)]) -> Option<TlsFiles> {
        args.files(|name| env.iter().find(|(n, _)| *n == name).map(|(_, v)| (*v).to_owned()))
    }

    #[test]
    fn flags_override_docker_environment() {
        let none = TlsArgs::default();
        let on = TlsArgs { tlsverify: true, tlscert: Some("/x/me.pem".into()), ..TlsArgs::default() };
        let paths = |f: Option<TlsFiles>| f.map(|f| [f.ca, f.cert, f.key].map(|p| p.display().to_string()));
        let of = |list: [&str; 3]| Some(list.map(str::to_owned));
        assert_eq!(files(&none, &[("DOCKER_CERT_PATH", "/c"), ("DOCKER_TLS_VERIFY", "")]), None);
        let from_env = paths(files(&none, &[("DOCKER_TLS_VERIFY", "1"), ("DOCKER_CERT_PATH", "/c")]));
        assert_eq!(from_env, of(["/c/ca.pem", "/c/cert.pem", "/c/key.pem"]));
        let from_both = paths(files(&on, &[("HOME", "/h")]));
        assert_eq!(from_both, of(["/h/.docker/ca.pem", "/x/me.pem", "/h/.docker/key.pem"]));
    }

    #[tokio::test]
    async fn error_names_the_unusable_file() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ca.pem");
        let files = TlsFiles { ca: file.clone(), cert: file.clone(), key: file.clone() };
        let disk = seams::real::FileDisk;
        let error = async || Tls::load(&files, &disk).await.err().unwrap().to_string();
        assert!(error().await.ends_with("ca.pem for TLS: no such file or directory"), "{}", error().await);
        disk.write_atomic(&file, "nothing".into(), 0o600).await.unwrap();
        assert!(error().await.ends_with("it holds no certificate in PEM"), "{}", error().await);
    }
}
