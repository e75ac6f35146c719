//! The certificate authority of a swarm with HTTPS: an ACME server that resolves every host to the first manager.

use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, RootCertStore};
use std::path::Path;
use std::sync::Arc;
use swarmlite_tests::acme_server::{AcmeSetup, PORT};
use swarmlite_tests::programs::{self, BackgroundProcess};
use swarmlite_tests::{Cluster, Outcome};

pub(crate) struct Authority {
    /// The flags of `swarm update` that select it.
    pub(crate) flags: String,
    /// The settings of a client that trusts only this authority.
    pub(crate) client: Arc<ClientConfig>,
    _servers: [BackgroundProcess; 2],
    _dir: tempfile::TempDir,
}

// === impl Authority ===

impl Authority {
    pub(crate) async fn start(cluster: &Cluster) -> Outcome<Self> {
        let dir = tempfile::tempdir().map_err(|error| format!("failed to create a temporary directory: {error}"))?;
        let (namespace, address) =
            (&cluster.network().namespace_path(cluster.nodes.len()), &cluster.external_address());
        let setup = AcmeSetup { namespace, address, host_address: &cluster.nodes[0].address, ports: [80, 443] };
        let servers = setup.start(dir.path(), &programs::from_debian("pebble")?).await?;
        let client =
            trust(&dir.path().join("root.pem")).map_err(|error| format!("failed to load Pebble's root: {error}"))?;
        let flags = format!("--acme-server https://{address}:{PORT}/dir --acme-ca {}/ca.pem", dir.path().display());
        Ok(Self { flags, client: Arc::new(client), _servers: servers, _dir: dir })
    }
}

fn trust(root: &Path) -> Result<ClientConfig, Box<dyn std::error::Error>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(root)?)?;
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let mut config = builder.with_safe_default_protocol_versions()?.with_root_certificates(roots).with_no_client_auth();
    // A resumed session would skip the certificate.
    config.resumption = Resumption::disabled();
    Ok(config)
}
