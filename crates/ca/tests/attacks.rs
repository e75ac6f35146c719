//! Tests of attacks on join tokens and on the API's TLS. The number in a test's name refers to the attack list in
//! docs/internals/security.md.

use model::{Cluster, CustomJoinToken, JoinTokens, Role, RootCa, Timestamp, testing};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use seams::Clock;
use seams::real::OsRand;
use std::sync::Arc;
use std::time::Duration;
use swarmlite_ca::{
    ApiAccess, ApiCertificate, CertificateGrant, Csr, JoinToken, LocalCa, NodeKey, PemFile, TokenRejection, admit,
    api_server_config, ca_certificate_problem, generate_join_tokens, generate_root, parse_api_certificate,
    server_certificate_problem, token_digest,
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// A time in November 2023. Certificates from rcgen are valid from 1975 by default.
const NOW: Duration = Duration::from_secs(1_700_000_000);

struct FixedClock(Duration);

impl Clock for FixedClock {
    fn unix_now(&self) -> Duration {
        self.0
    }
}

// --- tokens ---

fn cluster(root: &RootCa, tokens: JoinTokens) -> Cluster {
    Cluster { id: "c".repeat(25).parse().unwrap(), root_ca: root.clone(), join_tokens: tokens, ..testing::cluster() }
}

fn custom_token(text: &str, role: Role) -> CustomJoinToken {
    CustomJoinToken {
        role,
        digest: token_digest(text),
        created_at: Timestamp(1),
        expires_at: None,
        uses_left: None,
        labels: Default::default(),
        root_digest: String::new(),
    }
}

// Promise: join-token
#[test]
fn attack_01_partial_or_wrong_tokens_fail_alike() {
    let root = generate_root(NOW, &OsRand).unwrap();
    let tokens = generate_join_tokens(&root.cert_pem, &OsRand);
    let mut cluster = cluster(&root, tokens.clone());
    let custom = JoinToken::generate(&root.cert_pem, &OsRand).to_string();
    cluster.security.tokens.insert("custom".into(), custom_token(&custom, Role::Worker));
    for whole in [&tokens.worker, &tokens.manager, &custom] {
        for end in 0..whole.len() {
            assert_eq!(admit(&whole[..end], &cluster, Timestamp(2)), Err(TokenRejection::Unknown));
            let flipped: String = whole.char_indices().map(|(i, c)| if i == end { '~' } else { c }).collect();
            assert_eq!(admit(&flipped, &cluster, Timestamp(2)), Err(TokenRejection::Unknown));
        }
        admit(whole, &cluster, Timestamp(2)).unwrap();
    }
    // The stored digest cannot be used as a token.
    let stored: String = token_digest(&custom).iter().map(|b| format!("{b:02x}")).collect();
    assert_eq!(admit(&stored, &cluster, Timestamp(2)), Err(TokenRejection::Unknown));
}

// Promise: join-token
#[test]
fn attack_02_token_grants_only_its_role_and_labels() {
    let root = generate_root(NOW, &OsRand).unwrap();
    let tokens = generate_join_tokens(&root.cert_pem, &OsRand);
    let mut cluster = cluster(&root, tokens.clone());
    let custom = JoinToken::generate(&root.cert_pem, &OsRand).to_string();
    let labels = [("zone".to_owned(), "a".to_owned())].into();
    cluster.security.tokens.insert("custom".into(), CustomJoinToken { labels, ..custom_token(&custom, Role::Worker) });
    let role = |token: &str| admit(token, &cluster, Timestamp(2)).unwrap().role;
    assert_eq!(
        (role(&tokens.worker), role(&tokens.manager), role(&custom)),
        (Role::Worker, Role::Manager, Role::Worker)
    );
    let grant = admit(&custom, &cluster, Timestamp(2)).unwrap();
    assert_eq!((grant.token_id.as_deref(), grant.labels["zone"].as_str()), (Some("custom"), "a"));
}

#[test]
fn attack_03_expired_or_used_up_token_is_rejected() {
    let root = generate_root(NOW, &OsRand).unwrap();
    let mut cluster = cluster(&root, generate_join_tokens(&root.cert_pem, &OsRand));
    let custom = JoinToken::generate(&root.cert_pem, &OsRand).to_string();
    let token =
        CustomJoinToken { expires_at: Some(Timestamp(10)), uses_left: Some(1), ..custom_token(&custom, Role::Worker) };
    cluster.security.tokens.insert("custom".into(), token);
    let at = |cluster: &Cluster, now| admit(&custom, cluster, Timestamp(now)).map(|grant| grant.role);
    assert_eq!((at(&cluster, 9), at(&cluster, 10)), (Ok(Role::Worker), Err(TokenRejection::Expired)));
    cluster.security.tokens.get_mut("custom").unwrap().uses_left = Some(0);
    assert_eq!(at(&cluster, 9), Err(TokenRejection::UsedUp));
    cluster.security.prune_tokens(Timestamp(9));
    assert_eq!(at(&cluster, 9), Err(TokenRejection::UsedUp));
    cluster.security.prune_tokens(Timestamp(10));
    assert_eq!(at(&cluster, 9), Err(TokenRejection::Unknown));
}

#[test]
fn attack_05_foreign_root_aborts_the_join() {
    let (ours, theirs) = (generate_root(NOW, &OsRand).unwrap(), generate_root(NOW, &OsRand).unwrap());
    let token: JoinToken = generate_join_tokens(&ours.cert_pem, &OsRand).worker.parse().unwrap();
    token.check_root(&ours.cert_pem).unwrap();
    for root in [theirs.cert_pem.as_str(), "", &format!("{} ", ours.cert_pem), ours.cert_pem.trim_end()] {
        let rejected = token.check_root(root).unwrap_err().to_string();
        assert!(rejected.starts_with("remote CA does not match fingerprint") && rejected.contains("nothing was sent"));
    }
}

// --- the API's TLS ---

/// An operator's CA.
struct OperatorCa {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate with its key, PEM.
struct Credentials {
    cert: String,
    key: String,
}

impl OperatorCa {
    fn new() -> OperatorCa {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "operator CA");
        let pem = params.self_signed(&key).unwrap().pem();
        OperatorCa { pem, issuer: Issuer::new(params, key) }
    }

    fn sign(&self, name: &str, units: &[&str], until_year: i32) -> Credentials {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        units.iter().for_each(|unit| params.distinguished_name.push(DnType::OrganizationalUnitName, *unit));
        params.not_after = rcgen::date_time_ymd(until_year, 1, 1);
        Credentials { cert: params.signed_by(&key, &self.issuer).unwrap().pem(), key: key.serialize_pem() }
    }
}

/// Performs a handshake and returns the parsed client certificate or the server's error.
async fn handshake(
    operator: &OperatorCa,
    client: Option<&Credentials>,
    version: &'static SupportedProtocolVersion,
) -> Result<ApiCertificate, String> {
    let own = operator.sign("api.example", &[], 2100);
    let file = |text: &str| PemFile::parse(text.as_bytes()).unwrap();
    let (client_cas, own) = (file(&operator.pem), file(&own.cert).with_key(&file(&own.key)).unwrap());
    let config = api_server_config(client_cas.certificates().unwrap(), own, Arc::new(FixedClock(NOW))).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(operator.pem.as_bytes()).unwrap()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ClientConfig::builder_with_provider(provider).with_protocol_versions(&[version]).unwrap();
    let builder = builder.with_root_certificates(roots);
    let config_of_client = match client {
        None => builder.with_no_client_auth(),
        Some(credentials) => {
            let chain = CertificateDer::pem_slice_iter(credentials.cert.as_bytes()).map(Result::unwrap).collect();
            builder
                .with_client_auth_cert(chain, PrivateKeyDer::from_pem_slice(credentials.key.as_bytes()).unwrap())
                .unwrap()
        }
    };
    let (near, far) = tokio::io::duplex(64 << 10);
    let name = ServerName::try_from("api.example").unwrap();
    let connector = TlsConnector::from(Arc::new(config_of_client));
    let (server, _client) = tokio::join!(TlsAcceptor::from(config).accept(near), connector.connect(name, far));
    let server = server.map_err(|e| e.to_string())?;
    let leaf = server.get_ref().1.peer_certificates().and_then(|chain| chain.first()).expect("a certificate");
    parse_api_certificate(leaf).map_err(|e| e.to_string())
}

// Promise: api-tcp
#[tokio::test]
async fn attack_29_api_requires_certificate_from_its_ca() {
    let (operator, other_ca) = (OperatorCa::new(), OperatorCa::new());
    for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
        let admin = handshake(&operator, Some(&operator.sign("ada", &["ops"], 2100)), version).await.unwrap();
        assert_eq!((admin.access, admin.name.as_str()), (ApiAccess::Admin, "ada"));
        assert!(admin.expires_at > NOW);
        let viewer = handshake(&operator, Some(&operator.sign("bob", &["ops", "swarmlite-viewer"], 2100)), version)
            .await
            .unwrap();
        assert_eq!(viewer.access, ApiAccess::Viewer);
        for (case, credentials) in [
            ("no client certificate", None),
            ("signed by another CA", Some(other_ca.sign("ada", &[], 2100))),
            ("expired", Some(operator.sign("ada", &[], 2020))),
        ] {
            let rejected = handshake(&operator, credentials.as_ref(), version).await;
            assert!(rejected.is_err(), "{case}: {rejected:?}");
        }
    }
}

#[tokio::test]
async fn attack_29_api_rejects_node_certificates() {
    // The operator mistakenly passes the swarm's root as --api-tls-ca.
    let root = generate_root(NOW, &OsRand).unwrap();
    let key = NodeKey::generate().unwrap();
    let csr = Csr::parse(&key.csr_pem().unwrap()).unwrap();
    let ca = LocalCa::new(&root, "c".repeat(25).parse().unwrap()).unwrap();
    for role in [Role::Worker, Role::Manager] {
        let grant =
            CertificateGrant { node_id: "n".repeat(25).parse().unwrap(), role, expiry: Duration::from_secs(7200) };
        let chain = ca.issue(&csr, &grant, NOW, &OsRand).unwrap();
        let leaf = CertificateDer::from_pem_slice(chain.as_bytes()).unwrap();
        let rejected = parse_api_certificate(&leaf).unwrap_err().to_string();
        assert!(rejected.contains("belongs to a swarm node"), "{rejected}");
    }
}

#[test]
fn unusable_certificates_are_detected_early() {
    let operator = OperatorCa::new();
    let problem = |text: &str, now| {
        server_certificate_problem(&PemFile::parse(text.as_bytes()).unwrap().certificates().unwrap()[0], now)
    };
    let own = operator.sign("api.example", &[], 2040).cert;
    let year = Duration::from_secs(366 * 24 * 3600);
    assert_eq!(problem(&own, NOW), None);
    assert!(problem(&own, NOW + 30 * year).unwrap().contains("expired"));
    assert!(problem(&operator.pem, NOW).unwrap().contains("it has no subject alternative name"));
    let ca = |text: &str| ca_certificate_problem(&PemFile::parse(text.as_bytes()).unwrap().certificates().unwrap()[0]);
    assert_eq!(ca(&operator.pem), None);
    assert!(ca(&own).unwrap().contains("it is not a CA certificate"));
}
