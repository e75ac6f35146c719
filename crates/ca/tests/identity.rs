//! Tests of certificate issuance, identity files, and TLS handshakes with valid and invalid peers.
#![allow(clippy::disallowed_methods)] // tests may access real files

use crate::common::{FixedClock, HOUR, NOW, handshake, id, issue, root};
use model::{NodeId, Role, RootCa};
use seams::real::{FileDisk, OsRand};
use seams::{Clock, Disk};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_ca::{
    CertificateGrant, Csr, ExpectedServer, Identity, IdentityError, IssueError, KEY_FILE, LocalCa, NEXT_FILE,
    NODE_CERT_FILE, NodeKey, Peer, ROOT_CERT_FILE, anonymous_client_config, client_config, describe_root,
    generate_root, server_config, unverified_client_config,
};

// Promise: cert-granted, cert-renewed
#[test]
fn certificate_follows_grant_and_ignores_csr() {
    let root = root();
    // A CSR that requests manager and CA privileges.
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["swarm-manager".to_owned()]).unwrap();
    params.distinguished_name.push(rcgen::DnType::OrganizationalUnitName, "swarm-manager");
    params.distinguished_name.push(rcgen::DnType::CommonName, id::<NodeId>('m').as_str());
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let csr = Csr::parse(&params.serialize_request(&key).unwrap().pem().unwrap()).unwrap();
    let grant = CertificateGrant { node_id: id('w'), role: Role::Worker, expiry: 2 * HOUR };
    let chain = LocalCa::new(&root, id('c')).unwrap().issue(&csr, &grant, NOW, &OsRand).unwrap();

    let identity = Identity::new(chain.clone(), key.serialize_pem(), root.cert_pem.clone()).unwrap();
    assert_eq!(identity.peer(), Peer { node_id: id('w'), role: Role::Worker, cluster_id: id('c') });
    assert_eq!(identity.validity(), (NOW - HOUR, NOW + 2 * HOUR), "backdated by an hour");
    let (_, leaf) = x509_parser::pem::parse_x509_pem(chain.as_bytes()).unwrap();
    let leaf = leaf.parse_x509().unwrap();
    assert!(!leaf.is_ca());
    let names = format!("{:?}", leaf.subject_alternative_name().unwrap().unwrap().value.general_names);
    assert!(names.contains("swarm-worker") && names.contains(id::<NodeId>('w').as_str()), "{names}");
    assert!(!names.contains("swarm-manager"), "{names}");
    let renew = identity.renew_at(&OsRand);
    assert!(renew >= NOW + HOUR && renew <= NOW + 2 * HOUR * 8 / 10, "renewal is due at 50-80% of the lifetime");
    assert_eq!((identity.expiry(), identity.state_index()), (2 * HOUR, 0));
    assert!(!format!("{identity:?}").contains("PRIVATE"));
}

#[test]
fn root_has_swarmkit_name_and_validity() {
    let pem = root().cert_pem;
    let (_, cert) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).unwrap();
    let cert = cert.parse_x509().unwrap();
    assert_eq!(cert.subject().to_string(), "CN=swarm-ca");
    assert!(cert.is_ca());
    let lifetime = cert.validity().not_after.timestamp() - NOW.as_secs() as i64;
    assert_eq!(lifetime, 630_720_000);

    let described = describe_root(&pem).unwrap();
    assert_eq!(described.subject_der, cert.subject().as_raw());
    assert_eq!(described.public_key_der, cert.public_key().raw);
    assert_eq!(describe_root("no root"), None);
}

#[test]
fn invalid_grants_clocks_and_roots_are_rejected() {
    let root = root();
    let ca = LocalCa::new(&root, id('c')).unwrap();
    let csr = Csr::parse(&NodeKey::generate().unwrap().csr_pem().unwrap()).unwrap();
    let grant = |expiry| CertificateGrant { node_id: id('w'), role: Role::Worker, expiry };
    let short = ca.issue(&csr, &grant(HOUR - Duration::from_secs(1)), NOW, &OsRand);
    assert!(matches!(short, Err(IssueError::Expiry(_))));
    let absurd = ca.issue(&csr, &grant(HOUR), Duration::MAX, &OsRand);
    assert!(matches!(absurd, Err(IssueError::Clock(_))));

    let other = generate_root(NOW, &OsRand).unwrap();
    let mixed = RootCa { cert_pem: root.cert_pem.clone(), key_pem: other.key_pem.clone() };
    assert!(LocalCa::new(&mixed, id('c')).unwrap_err().to_string().contains("does not match the certificate"));
    let leaf = issue(&root, 'c', 'w', Role::Worker);
    for cert_pem in [String::new(), leaf.cert_chain_pem.clone(), format!("{0}{0}", root.cert_pem)] {
        assert!(LocalCa::new(&RootCa { cert_pem, key_pem: root.key_pem.clone() }, id('c')).is_err());
    }
    assert!(Identity::new(leaf.cert_chain_pem.clone(), leaf.key_pem.clone(), other.cert_pem).is_err(), "other root");
    let other_node = issue(&root, 'c', 'x', Role::Worker);
    assert!(Identity::new(leaf.cert_chain_pem, other_node.key_pem, root.cert_pem).is_err(), "other key");
}

// Promise: cert-crash
#[tokio::test]
async fn identity_survives_a_crash_during_renewal() {
    let dir = tempfile::tempdir().unwrap();
    let root = root();
    assert_eq!(Identity::load(&FileDisk, dir.path()).await.unwrap(), None);
    let old = issue(&root, 'c', 'w', Role::Worker);
    old.save(&FileDisk, dir.path()).await.unwrap();
    assert_eq!(Identity::load(&FileDisk, dir.path()).await.unwrap(), Some(old.clone()));
    let mode =
        std::os::unix::fs::PermissionsExt::mode(&std::fs::metadata(dir.path().join(KEY_FILE)).unwrap().permissions());
    assert_eq!(mode & 0o777, 0o600);

    // A renewal during a CA rotation changes all three files. A crash at any point leaves the old identity or the new
    // one.
    let next_root = generate_root(NOW, &OsRand).unwrap();
    let new = issue(&next_root, 'c', 'w', Role::Manager);
    let writes = {
        let log = RecordingDisk::default();
        new.save(&log, dir.path()).await.unwrap();
        log.0.into_inner().unwrap()
    };
    assert_eq!(writes.len(), 5, "expected four writes and the removal of the staging file");
    for done in 0..=writes.len() {
        let dir = tempfile::tempdir().unwrap();
        old.save(&FileDisk, dir.path()).await.unwrap();
        for write in &writes[..done] {
            let path = dir.path().join("certificates").join(write.path.file_name().unwrap());
            match &write.bytes {
                Some((bytes, mode)) => FileDisk.write_atomic(&path, bytes.clone(), *mode).await.unwrap(),
                None => FileDisk.remove(&path).await.unwrap(),
            }
        }
        let expected = if done == 0 { &old } else { &new };
        assert_eq!(Identity::load(&FileDisk, dir.path()).await.unwrap().as_ref(), Some(expected), "after {done} steps");
        assert_eq!(Identity::load(&FileDisk, dir.path()).await.unwrap().as_ref(), Some(expected), "on a second load");
        assert!(!dir.path().join(NEXT_FILE).exists(), "loading must remove the staging file");
    }
}

/// A disk that records writes instead of performing them.
#[derive(Default)]
struct RecordingDisk(std::sync::Mutex<Vec<RecordedWrite>>);

struct RecordedWrite {
    path: std::path::PathBuf,
    bytes: Option<(bytes::Bytes, u32)>,
}

#[async_trait::async_trait]
impl Disk for RecordingDisk {
    async fn read(&self, _: &std::path::Path) -> std::io::Result<Option<bytes::Bytes>> {
        Ok(None)
    }
    async fn write_atomic(&self, path: &std::path::Path, bytes: bytes::Bytes, mode: u32) -> std::io::Result<()> {
        self.0.lock().unwrap().push(RecordedWrite { path: path.into(), bytes: Some((bytes, mode)) });
        Ok(())
    }
    async fn remove(&self, path: &std::path::Path) -> std::io::Result<()> {
        self.0.lock().unwrap().push(RecordedWrite { path: path.into(), bytes: None });
        Ok(())
    }
    async fn list(&self, _: &std::path::Path) -> std::io::Result<Vec<std::path::PathBuf>> {
        Ok(Vec::new())
    }
    async fn create_dir(&self, _: &std::path::Path) -> std::io::Result<()> {
        Ok(())
    }
    async fn remove_dir(&self, _: &std::path::Path) -> std::io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn corrupt_or_missing_files_are_reported() {
    let root = root();
    for (file, damage) in [
        (NODE_CERT_FILE, None),
        (ROOT_CERT_FILE, None),
        (KEY_FILE, None),
        (KEY_FILE, Some("junk")),
        (NODE_CERT_FILE, Some("")),
    ] {
        let dir = tempfile::tempdir().unwrap();
        issue(&root, 'c', 'w', Role::Worker).save(&FileDisk, dir.path()).await.unwrap();
        let path = dir.path().join(file);
        match damage {
            None => FileDisk.remove(&path).await.unwrap(),
            Some(text) => FileDisk.write_atomic(&path, text.into(), 0o600).await.unwrap(),
        }
        match (damage, Identity::load(&FileDisk, dir.path()).await) {
            (None, Err(IdentityError::Incomplete { missing })) => assert_eq!(missing, path),
            (Some(_), Err(IdentityError::Invalid(_))) => {}
            (_, other) => panic!("{file}: {other:?}"),
        }
    }
}

// Promise: tls-only
#[tokio::test]
async fn handshake_succeeds_only_with_expected_peers() {
    let (root, foreign_root) = (root(), root());
    let now: Arc<dyn Clock> = Arc::new(FixedClock(NOW));
    let later: Arc<dyn Clock> = Arc::new(FixedClock(NOW + 3 * HOUR));
    let earlier: Arc<dyn Clock> = Arc::new(FixedClock(NOW - 2 * HOUR));
    let manager = issue(&root, 'c', 'm', Role::Manager);
    let worker = issue(&root, 'c', 'w', Role::Worker);
    let foreign = issue(&foreign_root, 'c', 'm', Role::Manager);
    // The same root with another cluster ID cannot occur normally, but must also be rejected.
    let other_cluster = issue(&root, 'd', 'm', Role::Manager);
    let any = ExpectedServer::AnyManager;
    let server = |identity: &Identity| server_config(identity, now.clone()).unwrap();
    let client =
        |identity: &Identity, expected: &ExpectedServer| client_config(identity, now.clone(), expected).unwrap();

    let peer = handshake(server(&manager), client(&worker, &any)).await.unwrap();
    assert_eq!(peer, Some(worker.peer()));
    let peer = handshake(server(&manager), client(&worker, &ExpectedServer::Manager(id('m')))).await.unwrap();
    assert_eq!(peer, Some(worker.peer()));
    let anonymous = anonymous_client_config(&root.cert_pem, now.clone()).unwrap();
    assert_eq!(handshake(server(&manager), anonymous.clone()).await.unwrap(), None);
    let unverified = unverified_client_config(now.clone()).unwrap();
    assert_eq!(handshake(server(&foreign), unverified).await.unwrap(), None);

    for (case, server, client) in [
        ("an unexpected node ID", server(&manager), client(&worker, &ExpectedServer::Manager(id('x')))),
        ("a worker as server", server(&worker), client(&manager, &any)),
        ("a server of another root", server(&foreign), client(&worker, &any)),
        ("a joining node, and a server of another root", server(&foreign), anonymous),
        ("a client of another root", server(&manager), client(&foreign, &any)),
        ("a server of another cluster", server(&other_cluster), client(&worker, &any)),
        ("expired at the server", server_config(&manager, later.clone()).unwrap(), client(&worker, &any)),
        ("expired at the client", server(&manager), client_config(&worker, later, &any).unwrap()),
        ("not valid yet when joining", server(&manager), anonymous_client_config(&root.cert_pem, earlier).unwrap()),
    ] {
        assert!(handshake(server, client).await.is_err(), "{case}");
    }
}

// Promise: tls-only
#[tokio::test]
async fn tls_before_1_3_is_rejected() {
    let root = root();
    let manager = issue(&root, 'c', 'm', Role::Manager);
    let server = server_config(&manager, Arc::new(FixedClock(NOW))).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = rustls::RootCertStore::empty();
    let der = rustls_pki_types::CertificateDer::from(pem::parse(&root.cert_pem).unwrap().into_contents());
    roots.add(der).unwrap();
    let old = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS12])
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    assert!(handshake(server, Arc::new(old)).await.is_err());
}
