//! A fake external CA: cfssl's signing service over HTTPS, with its own root and scriptable behavior.

use http_body_util::{BodyExt as _, Full};
use hyper::body::Bytes;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use model::{ExternalCa, RootCa};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData as _, SanType, SubjectPublicKeyInfo,
};
use seams::{Clock as _, Tasks};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject as _};
use tokio_rustls::rustls::server::WebPkiClientVerifier;
use tokio_rustls::rustls::time_provider::TimeProvider;
use tokio_rustls::rustls::{RootCertStore, ServerConfig};

use super::OffsetClock;

/// How the service responds to requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CaBehavior {
    Honest,
    /// Rejects the request with a reason.
    Rejects,
    /// Returns a response in another format.
    Garbage,
    /// Returns an oversized response.
    Oversized,
    /// Never responds.
    Slow,
    /// Signs a different key.
    OtherKey,
    /// Signs under another root.
    OtherRoot,
    /// Issues a manager certificate for every request.
    Promotes,
    /// Omits the attestation, which proves that a manager requested the certificate. The attestation is the last
    /// subject alternative name.
    Unattested,
    /// Cannot issue CA certificates, because its `CA` profile has no `ca_constraint`.
    Unconstrained,
}

pub struct Cfssl {
    pub url: String,
    pub root: RootCa,
    shared: Arc<Shared>,
    tasks: Tasks,
}

struct Shared {
    root: RootCa,
    other: RootCa,
    clock: OffsetClock,
    behavior: Mutex<CaBehavior>,
    /// The requests received, and whether each came with a client certificate.
    requests: Mutex<Vec<(Value, bool)>>,
    /// The validity of the certificates that it issues.
    validity: Mutex<Duration>,
}

/// The test's clock, for verifying client certificates.
struct TestTime(OffsetClock);

impl TimeProvider for TestTime {
    fn current_time(&self) -> Option<UnixTime> {
        Some(UnixTime::since_unix_epoch(self.0.unix_now()))
    }
}

impl std::fmt::Debug for TestTime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Time")
    }
}

pub fn new_root() -> RootCa {
    let env = seams::real::env();
    ca::generate_root(env.clock.unix_now(), &*env.rand).expect("a root")
}

/// Signs a request as cfssl does (api/signhandler, signer/local): only the profile determines the kind of certificate,
/// and the request's `extensions` are ignored. `allow_ca` means that the profile `CA` has `"ca_constraint": {"is_ca":
/// true}`.
pub fn sign(root: &RootCa, request: &Value, now: Duration, validity: Duration, allow_ca: bool) -> String {
    let csr = request["certificate_request"].as_str().expect("a request");
    let csr = CertificateSigningRequestParams::from_pem(csr).expect("a PKCS#10 request");
    let key = SubjectPublicKeyInfo::from_der(&csr.public_key.subject_public_key_info()).expect("a key");
    let mut params = csr.params;
    if let Some(subject) = request.get("subject") {
        params.distinguished_name = DistinguishedName::new();
        for (kind, at) in [
            (DnType::OrganizationName, "/names/0/O"),
            (DnType::OrganizationalUnitName, "/names/0/OU"),
            (DnType::CommonName, "/CN"),
        ] {
            params.distinguished_name.push(kind, subject.pointer(at).and_then(Value::as_str).expect("a name"));
        }
    }
    let hosts = request["hosts"].as_array().expect("names").iter();
    let name = |host: &Value| SanType::DnsName(host.as_str().expect("a name").try_into().expect("a DNS name"));
    params.subject_alt_names = hosts.map(name).collect();
    let wants_ca = request["profile"] == "CA";
    if wants_ca {
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    } else {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    }
    params.is_ca = match wants_ca && allow_ca {
        true => IsCa::Ca(BasicConstraints::Unconstrained),
        false => IsCa::ExplicitNoCa,
    };
    let at = |t: Duration| rcgen::date_time_ymd(1970, 1, 1) + t;
    (params.not_before, params.not_after) = (at(now - Duration::from_secs(300)), at(now + validity));
    let issuer = Issuer::from_ca_cert_pem(&root.cert_pem, KeyPair::from_pem(&root.key_pem).expect("a key"));
    params.signed_by(&key, &issuer.expect("a root")).expect("a certificate").pem()
}

// === impl Cfssl ===

impl Cfssl {
    /// Starts the service. It accepts client certificates from its own root and from `also_trusts`.
    pub async fn start(ip: &str, root: RootCa, also_trusts: &[&str], clock: &OffsetClock) -> Cfssl {
        let addr = SocketAddr::new(ip.parse().expect("an address"), 0);
        let listener = seams::real::env().net.listen(addr).await.expect("a port");
        let url = format!("https://{}/api/v1/cfssl/sign", listener.local_addr().expect("an address"));
        let acceptor = TlsAcceptor::from(server_config(ip, &root, also_trusts, clock));
        let shared = Arc::new(Shared {
            root: root.clone(),
            other: new_root(),
            clock: clock.clone(),
            behavior: Mutex::new(CaBehavior::Honest),
            requests: Mutex::default(),
            validity: Mutex::new(Duration::from_secs(30 * 24 * 3600)),
        });
        let tasks = Tasks::new();
        let (serving, state) = (tasks.child(), shared.clone());
        tasks.spawn("cfssl", async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (acceptor, state) = (acceptor.clone(), state.clone());
                serving.spawn("cfssl connection", async move {
                    let Ok(tls) = acceptor.accept(stream).await else { return };
                    let has_client_cert = tls.get_ref().1.peer_certificates().is_some();
                    let service =
                        hyper::service::service_fn(move |request| state.clone().handle(request, has_client_cert));
                    let served = hyper::server::conn::http1::Builder::new();
                    let _ended = served.serve_connection(TokioIo::new(tls), service).await;
                });
            }
        });
        Cfssl { url, root, shared, tasks }
    }

    pub fn spec(&self) -> ExternalCa {
        ExternalCa { url: self.url.clone(), options: Default::default(), ca_cert_pem: self.root.cert_pem.clone() }
    }

    pub fn set_behavior(&self, behavior: CaBehavior) {
        *self.shared.behavior.lock().expect("no poison") = behavior;
    }

    pub fn valid_for(&self, validity: Duration) {
        *self.shared.validity.lock().expect("no poison") = validity;
    }

    /// Returns the requests so far, and whether each came with a client certificate.
    pub fn requests(&self) -> Vec<(Value, bool)> {
        self.shared.requests.lock().expect("no poison").clone()
    }

    pub async fn stop(&self) {
        self.tasks.shutdown(Duration::from_secs(5)).await;
    }
}

// === impl Shared ===

impl Shared {
    async fn handle(
        self: Arc<Self>,
        request: Request<hyper::body::Incoming>,
        has_client_cert: bool,
    ) -> Result<Response<Full<Bytes>>, std::convert::Infallible> {
        assert_eq!((request.method().as_str(), request.uri().path()), ("POST", "/api/v1/cfssl/sign"));
        let body = request.into_body().collect().await.expect("a body").to_bytes();
        let mut sign_request: Value = serde_json::from_slice(&body).expect("JSON");
        self.requests.lock().expect("no poison").push((sign_request.clone(), has_client_cert));
        let behavior = *self.behavior.lock().expect("no poison");
        let now = self.clock.unix_now();
        let validity = *self.validity.lock().expect("no poison");
        let respond = |body: String| Response::new(Full::new(Bytes::from(body)));
        match behavior {
            CaBehavior::Honest | CaBehavior::Unconstrained => {}
            CaBehavior::Rejects => {
                let errors = json!([{"code": 5200, "message": "not on a Sunday"}]);
                return Ok(respond(json!({"success": false, "result": null, "errors": errors}).to_string()));
            }
            CaBehavior::Garbage => return Ok(respond("<html>It works!</html>".into())),
            CaBehavior::Oversized => return Ok(respond("x".repeat(300 << 10))),
            CaBehavior::Slow => std::future::pending::<()>().await,
            CaBehavior::OtherKey => {
                let key = ca::NodeKey::generate().expect("a key");
                sign_request["certificate_request"] = json!(key.csr_pem().expect("a request"));
            }
            CaBehavior::OtherRoot => {}
            CaBehavior::Promotes => {
                sign_request = serde_json::from_str(&sign_request.to_string().replace("swarm-worker", "swarm-manager"))
                    .expect("JSON");
            }
            CaBehavior::Unattested => drop(sign_request["hosts"].as_array_mut().expect("names").pop()),
        }
        let root = if behavior == CaBehavior::OtherRoot { &self.other } else { &self.root };
        let certificate = sign(root, &sign_request, now, validity, behavior != CaBehavior::Unconstrained);
        let response = json!({"success": true, "result": {"certificate": certificate}, "errors": [], "messages": []});
        Ok(respond(response.to_string()))
    }
}

/// Returns a server configuration with a certificate from `root` and optional client authentication.
fn server_config(ip: &str, root: &RootCa, also_trusts: &[&str], clock: &OffsetClock) -> Arc<ServerConfig> {
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::default();
    params.subject_alt_names = vec![SanType::IpAddress(ip.parse().expect("an address"))];
    let issuer = Issuer::from_ca_cert_pem(&root.cert_pem, KeyPair::from_pem(&root.key_pem).expect("a key"));
    let cert = params.signed_by(&key, &issuer.expect("a root")).expect("a certificate");
    let mut roots = RootCertStore::empty();
    for pem in also_trusts.iter().chain([&root.cert_pem.as_str()]) {
        roots.add(CertificateDer::from_pem_slice(pem.as_bytes()).expect("a root")).expect("a root");
    }
    let provider = Arc::new(tokio_rustls::rustls::crypto::ring::default_provider());
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone())
        .allow_unauthenticated()
        .build()
        .expect("a verifier");
    let key = PrivateKeyDer::from_pem_slice(key.serialize_pem().as_bytes()).expect("a key");
    let config = ServerConfig::builder_with_details(provider, Arc::new(TestTime(clock.clone())))
        .with_safe_default_protocol_versions()
        .expect("TLS")
        .with_client_cert_verifier(verifier)
        .with_single_cert(vec![cert.der().clone()], key)
        .expect("a certificate with its key");
    Arc::new(config)
}
