//! Tests of root CA rotation from both ends of a connection, and of certificates that must be rejected.
//!
//! The number in an `attack_NN` test name refers to the attack list in docs/internals/security.md.

use crate::common::{self, FixedClock, HOUR, NOW, handshake, id, issue, root};
use model::{Cluster, Role, RootCa, RootRotation, Timestamp, testing};
use seams::Clock;
use seams::real::OsRand;
use std::sync::Arc;
use std::time::Duration;
use swarmlite_ca::{
    CertificateGrant, Csr, ExpectedServer, Identity, IssuanceClaim, LocalCa, NodeKey, anonymous_client_config,
    client_config, cross_sign, generate_join_tokens, server_config, still_trusts, time_error, validate_root,
};

fn cluster(root_ca: RootCa) -> Cluster {
    Cluster {
        id: id('c'),
        join_tokens: generate_join_tokens(&root_ca.cert_pem, &OsRand),
        root_ca,
        ..testing::cluster()
    }
}

fn rotating(mut cluster: Cluster, new: RootCa) -> Cluster {
    let cross_signed_pem = cross_sign(&new, &cluster.root_ca, NOW, &OsRand).unwrap();
    cluster.security.root_rotation = Some(RootRotation { new, cross_signed_pem, started_at: Timestamp(1) });
    cluster
}

fn identity_of(cluster: &Cluster, node: char, role: Role) -> Identity {
    let key = NodeKey::generate().unwrap();
    let csr = Csr::parse(&key.csr_pem().unwrap()).unwrap();
    let grant = CertificateGrant { node_id: id(node), role, expiry: 2 * HOUR };
    let chain = LocalCa::for_cluster(cluster).unwrap().issue_from(77, &csr, &grant, NOW, &OsRand).unwrap();
    Identity::new(chain, key.key_pem(), cluster.trusted_roots_pem()).unwrap()
}

fn clock() -> Arc<dyn Clock> {
    Arc::new(FixedClock(NOW))
}

async fn can_connect(client: &Identity, server: &Identity) -> bool {
    let client = client_config(client, clock(), &ExpectedServer::AnyManager).unwrap();
    handshake(server_config(server, clock()).unwrap(), client).await.is_ok()
}

// Promise: root-between
#[tokio::test]
async fn nodes_in_adjacent_rotation_phases_can_connect() {
    let before = cluster(root());
    let during = rotating(before.clone(), root());
    let mut after = cluster(during.signing_root().clone());
    after.root_ca = during.signing_root().clone();

    let old = identity_of(&before, 'o', Role::Manager);
    let trusts_both = old.with_trust(during.trusted_roots_pem()).unwrap();
    let renewed = identity_of(&during, 'n', Role::Manager);
    let done = renewed.with_trust(after.trusted_roots_pem()).unwrap();
    let newcomer = identity_of(&after, 'x', Role::Manager);
    for (case, a, b, expected) in [
        ("neither knows of the rotation", &old, &old, true),
        ("one has renewed, the other does not know of the rotation", &old, &renewed, true),
        ("one has renewed, the other trusts both roots", &trusts_both, &renewed, true),
        ("both have renewed", &renewed, &renewed, true),
        ("one has finished", &renewed, &done, true),
        ("one joined after the rotation", &done, &newcomer, true),
        ("one joined after the rotation, the other still trusts both roots", &renewed, &newcomer, true),
        ("the old root is not trusted any more", &done, &trusts_both, false),
    ] {
        assert_eq!(can_connect(a, b).await, expected, "{case}");
        assert_eq!(can_connect(b, a).await, expected, "{case}, in reverse");
    }
    // A joining node trusts only the root in its token.
    let joining_client = |root: &RootCa| anonymous_client_config(&root.cert_pem, clock()).unwrap();
    let served_by = |identity: &Identity| server_config(identity, clock()).unwrap();
    assert!(handshake(served_by(&renewed), joining_client(&before.root_ca)).await.is_ok());
    assert!(handshake(served_by(&done), joining_client(&after.root_ca)).await.is_ok());
    assert!(handshake(served_by(&newcomer), joining_client(&before.root_ca)).await.is_err());

    // Check the issuer, trusted root and Raft log index that each node reports.
    assert_eq!(renewed.issuer(), &swarmlite_ca::describe_root(&during.signing_root().cert_pem).unwrap());
    assert_eq!(renewed.issuer(), done.issuer());
    assert_ne!(renewed.issuer(), trusts_both.issuer());
    assert_eq!(done.tls().trust_root_pem, after.root_ca.cert_pem);
    assert_eq!(renewed.state_index(), 77);
}

// Promise: cert-foreign
#[tokio::test]
async fn attack_08_old_root_is_rejected_after_rotation() {
    let before = cluster(root());
    let during = rotating(before.clone(), root());
    let after = cluster(during.signing_root().clone());
    let stale = identity_of(&before, 'o', Role::Manager);
    let server = identity_of(&after, 'm', Role::Manager);
    // The attacker controls the client, and so can make it trust both roots.
    let lenient =
        Identity::new(stale.cert_chain_pem.clone(), stale.key_pem.clone(), during.trusted_roots_pem()).unwrap();
    assert!(!can_connect(&lenient, &server).await);

    // When the rotation ends, `still_trusts` also rejects the old certificate on an established connection.
    let chain = |identity: &Identity| -> Vec<_> {
        let pems = pem::parse_many(&identity.cert_chain_pem).unwrap();
        pems.into_iter().map(|p| rustls_pki_types::CertificateDer::from(p.into_contents())).collect()
    };
    let serving = identity_of(&during, 'm', Role::Manager);
    assert!(still_trusts(&serving, &chain(&stale), NOW));
    let finished = serving.with_trust(after.trusted_roots_pem()).unwrap();
    assert!(!still_trusts(&finished, &chain(&stale), NOW));
    assert!(still_trusts(&finished, &chain(&serving), NOW));
    assert!(!still_trusts(&finished, &[], NOW));
}

// Promise: cert-foreign
#[tokio::test]
async fn attack_08_expired_or_foreign_certificates_fail() {
    let (root, foreign_root) = (root(), root());
    let server = |identity: &Identity| server_config(identity, clock()).unwrap();
    let client = |identity: &Identity, at: Duration| {
        client_config(identity, Arc::new(FixedClock(at)), &ExpectedServer::AnyManager).unwrap()
    };
    let manager = issue(&root, 'c', 'm', Role::Manager);
    let worker = issue(&root, 'c', 'w', Role::Worker);
    assert!(handshake(server(&manager), client(&worker, NOW)).await.is_ok(), "valid peers must connect");
    let late = server_config(&manager, Arc::new(FixedClock(NOW + 3 * HOUR))).unwrap();
    for (case, server, client) in [
        ("expired by the server's clock", late, client(&worker, NOW)),
        ("expired by the client's clock", server(&manager), client(&worker, NOW + 3 * HOUR)),
        ("another root's client", server(&manager), client(&issue(&foreign_root, 'c', 'w', Role::Worker), NOW)),
        ("another cluster's server", server(&issue(&root, 'd', 'm', Role::Manager)), client(&worker, NOW)),
        ("a worker as server", server(&worker), client(&manager, NOW)),
    ] {
        assert!(handshake(server, client).await.is_err(), "{case}");
    }
}

// Promise: cert-clocks
#[tokio::test]
async fn clock_skew_error_shows_both_times() {
    let root = root();
    let manager = issue(&root, 'c', 'm', Role::Manager);
    for (at, expected) in [
        (
            NOW + 3 * HOUR,
            "the certificate of m has expired at 2027-01-15T10:00:00Z; this node's clock shows 2027-01-15T11:00:00Z",
        ),
        (
            NOW - 2 * HOUR,
            "the certificate of m is not valid before 2027-01-15T07:00:00Z; this node's clock shows 2027-01-15T06:00:00Z",
        ),
    ] {
        let server = server_config(&manager, clock()).unwrap();
        let client = anonymous_client_config(&root.cert_pem, Arc::new(FixedClock(at))).unwrap();
        let error = handshake(server, client).await.unwrap_err();
        let rustls = error.get_ref().and_then(|e| e.downcast_ref::<rustls::Error>()).expect("a rustls error");
        let text = time_error(rustls, "m").unwrap();
        assert!(text.starts_with(expected), "{text}");
    }
}

// Promise: cert-clocks
#[tokio::test]
async fn members_accept_not_yet_valid_certificates() {
    let before = cluster(root());
    let during = rotating(before.clone(), root());
    let year = 24 * 365 * HOUR;
    for (client, server) in [
        (identity_of(&before, 'w', Role::Worker), identity_of(&before, 'm', Role::Manager)),
        // During a rotation, the chain includes a cross-signed certificate. When the test sets the clock back, the node
        // certificate, the cross-signed certificate and the root are all not yet valid.
        (identity_of(&before, 'o', Role::Manager), identity_of(&during, 'n', Role::Manager)),
        (identity_of(&during, 'n', Role::Manager), identity_of(&before, 'o', Role::Manager)),
    ] {
        let connects = async |at: Duration| {
            let clock: Arc<dyn Clock> = Arc::new(FixedClock(at));
            let client = client_config(&client, clock.clone(), &ExpectedServer::AnyManager).unwrap();
            handshake(server_config(&server, clock).unwrap(), client).await.is_ok()
        };
        assert!(connects(NOW).await && connects(NOW - year).await);
        assert!(!connects(NOW + 3 * HOUR).await, "the expiry still applies");
        let chain = pem::parse_many(&client.cert_chain_pem).unwrap();
        let chain: Vec<_> =
            chain.into_iter().map(|p| rustls_pki_types::CertificateDer::from(p.into_contents())).collect();
        assert!(still_trusts(&client, &chain, NOW - year) && !still_trusts(&client, &chain, NOW + 3 * HOUR));
    }
}

// Promise: tls-only
#[tokio::test]
async fn attack_09_self_signed_wrongly_named_and_older_handshakes_fail() {
    let root = root();
    let manager = issue(&root, 'c', 'm', Role::Manager);
    let worker = issue(&root, 'c', 'w', Role::Worker);
    let any = ExpectedServer::AnyManager;
    let client = client_config(&worker, clock(), &any).unwrap();

    // A certificate with the right names from the attacker's own root is rejected, both as server and as client.
    let own = RootCa { ..common::root() };
    let forged = issue(&own, 'c', 'm', Role::Manager);
    assert!(handshake(server_config(&forged, clock()).unwrap(), client.clone()).await.is_err());
    let forged_client = client_config(&forged, clock(), &any).unwrap();
    assert!(handshake(server_config(&manager, clock()).unwrap(), forged_client).await.is_err());

    // A worker's certificate is signed by the root but lacks the server name `swarm-manager`, which only managers have.
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = rustls::RootCertStore::empty();
    let der = pem::parse(&root.cert_pem).unwrap().into_contents();
    roots.add(rustls_pki_types::CertificateDer::from(der)).unwrap();
    let plain = |versions: &[&'static rustls::SupportedProtocolVersion]| {
        let config =
            rustls::ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(versions).unwrap();
        Arc::new(config.with_root_certificates(roots.clone()).with_no_client_auth())
    };
    let named = handshake(server_config(&worker, clock()).unwrap(), client).await;
    let text = named.unwrap_err().to_string();
    assert!(text.contains("not valid for name \"swarm-manager\""), "expected a name mismatch: {text}");
    let old = handshake(server_config(&manager, clock()).unwrap(), plain(&[&rustls::version::TLS12])).await;
    let text = old.unwrap_err().to_string();
    assert!(text.contains("ProtocolVersion") || text.contains("protocol"), "{text}");
}

// Promise: cert-granted
#[test]
fn attack_13_only_the_key_is_taken_from_a_csr() {
    let cluster = cluster(root());
    let ca = LocalCa::for_cluster(&cluster).unwrap();
    let grant = CertificateGrant { node_id: id('w'), role: Role::Worker, expiry: 2 * HOUR };
    // A CSR that requests manager and CA privileges.
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut params = rcgen::CertificateParams::new(vec!["swarm-manager".to_owned()]).unwrap();
    for (kind, value) in [
        (rcgen::DnType::OrganizationalUnitName, "swarm-manager".to_owned()),
        (rcgen::DnType::CommonName, "m".repeat(25)),
        (rcgen::DnType::OrganizationName, "d".repeat(25)),
    ] {
        params.distinguished_name.push(kind, value);
    }
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let request = params.serialize_request(&key).unwrap().pem().unwrap();
    let chain = ca.issue_from(9, &Csr::parse(&request).unwrap(), &grant, NOW, &OsRand).unwrap();
    let identity = Identity::new(chain, key.serialize_pem(), cluster.trusted_roots_pem()).unwrap();
    let peer = identity.peer();
    assert_eq!((peer.node_id, peer.role, peer.cluster_id), (id('w'), Role::Worker, id('c')));
    assert_eq!((identity.state_index(), identity.expiry()), (9, 2 * HOUR));

    let good = NodeKey::generate().unwrap().csr_pem().unwrap();
    let p384 = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P384_SHA384).unwrap();
    let bigger = rcgen::CertificateParams::default().serialize_request(&p384).unwrap().pem().unwrap();
    for (case, bad) in [
        ("another kind of key", bigger),
        ("two requests", format!("{good}{good}")),
        ("trailing data", format!("{good}more")),
        ("oversized input", format!("{good}{}", "A".repeat(1 << 20))),
        ("empty input", String::new()),
    ] {
        assert!(Csr::parse(&bad).is_err(), "{case}");
    }
}

#[test]
fn certificate_embeds_the_state_index() {
    let cluster = cluster(root());
    let csr = Csr::parse(&NodeKey::generate().unwrap().csr_pem().unwrap()).unwrap();
    let grant = CertificateGrant { node_id: id('w'), role: Role::Worker, expiry: 2 * HOUR };
    for index in [0, 1, 255, 1 << 40, u64::MAX] {
        let chain = LocalCa::for_cluster(&cluster).unwrap().issue_from(index, &csr, &grant, NOW, &OsRand).unwrap();
        let leaf = pem::parse_many(&chain).unwrap().remove(0).into_contents();
        let issued = IssuanceClaim::from_certificate(&rustls_pki_types::CertificateDer::from(leaf)).unwrap();
        assert_eq!((issued.claimed_index(), issued.is_attested()), (index, false));
    }
    // A root is not a node certificate.
    let der = rustls_pki_types::CertificateDer::from(pem::parse(&cluster.root_ca.cert_pem).unwrap().into_contents());
    assert!(IssuanceClaim::from_certificate(&der).is_err());
}

/// Creates a root CA as an operator would.
fn operator_root(key: &rcgen::KeyPair, subject: &[(rcgen::DnType, &str)], years: i32) -> RootCa {
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    subject.iter().for_each(|(kind, value)| params.distinguished_name.push(kind.clone(), *value));
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Constrained(0));
    params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign, rcgen::KeyUsagePurpose::CrlSign];
    params.not_before = rcgen::date_time_ymd(2026, 1, 1);
    params.not_after = rcgen::date_time_ymd(2026 + years, 1, 1);
    RootCa { cert_pem: params.self_signed(key).unwrap().pem(), key_pem: key.serialize_pem() }
}

// Promise: root-again
#[tokio::test]
async fn operator_roots_sign_and_are_cross_signed() {
    let name = [(rcgen::DnType::OrganizationName, "Example Ltd"), (rcgen::DnType::CommonName, "Example CA")];
    for algorithm in [&rcgen::PKCS_ECDSA_P256_SHA256, &rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519] {
        let key = rcgen::KeyPair::generate_for(algorithm).unwrap();
        let theirs = operator_root(&key, &name, 10);
        let around = format!("subject=Example\n{}\n", theirs.cert_pem);
        let taken = validate_root(&around, &format!("\n{}", theirs.key_pem), NOW, &OsRand).unwrap();
        assert!(taken.cert_pem.starts_with("-----BEGIN CERTIFICATE-----\n"), "{}", taken.cert_pem);
        let before = cluster(root());
        let during = rotating(before.clone(), taken);
        let (old, renewed) = (identity_of(&before, 'o', Role::Manager), identity_of(&during, 'n', Role::Manager));
        assert!(can_connect(&old, &renewed).await && can_connect(&renewed, &old).await);
    }
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let short = operator_root(&key, &name, 1);
    assert_eq!(
        validate_root(&short.cert_pem, &short.key_pem, NOW, &OsRand).unwrap_err().to_string(),
        "CA certificate expires too soon"
    );
    let future = operator_root(&key, &name, 10);
    let early = validate_root(&future.cert_pem, &future.key_pem, Duration::from_secs(1_700_000_000), &OsRand);
    assert!(early.unwrap_err().to_string().contains("is not valid before 2026-01-01T00:00:00Z"));
    let leaf = issue(&root(), 'c', 'w', Role::Worker);
    let pem = pem::encode(&pem::parse_many(&leaf.cert_chain_pem).unwrap()[0]);
    assert!(validate_root(&pem, &leaf.key_pem, NOW, &OsRand).is_err());
}
