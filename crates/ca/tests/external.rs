//! Tests of requests to an external CA and of the validation of its responses.
//!
//! The external CA implements cfssl's API. Each request for a node certificate includes an *attestation*: a DNS name
//! with a Raft log index and a MAC, which proves that a manager requested the certificate.

use crate::common::{FixedClock, HOUR, NOW, handshake, id, root};
use model::{AttestationKey, Cluster, ClusterSpec, ExternalCa, Role, RootCa, RootRotation, Timestamp, testing};
use rcgen::{
    CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, PublicKeyData as _, SanType, SubjectPublicKeyInfo,
};
use seams::real::OsRand;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use swarmlite_ca::{
    CertificateGrant, Csr, ExternalCaError, ExternalSigner, Identity, IssuanceClaim, NodeKey, Signer, cross_sign,
    cross_sign_request, generate_attestation_key, generate_join_tokens, manager_client_config,
    parse_cross_sign_response, server_config,
};

fn cluster(root_ca: RootCa) -> Cluster {
    let ca = ExternalCa { url: "https://ca".into(), options: Default::default(), ca_cert_pem: String::new() };
    Cluster {
        id: id('c'),
        spec: ClusterSpec { external_cas: vec![ca], ..ClusterSpec::default() },
        join_tokens: generate_join_tokens(&root_ca.cert_pem, &OsRand),
        root_ca,
        security: model::ClusterSecurity { attestation: Some(generate_attestation_key(&OsRand)), ..Default::default() },
        ..testing::cluster()
    }
}

fn at(t: Duration) -> time::OffsetDateTime {
    time::OffsetDateTime::from_unix_timestamp(t.as_secs() as i64).unwrap()
}

/// Signs a request as cfssl does, after applying `change` to the certificate.
fn sign(root: &RootCa, request: &str, change: impl FnOnce(&mut CertificateParams)) -> String {
    let request: Value = serde_json::from_str(request).unwrap();
    let csr = CertificateSigningRequestParams::from_pem(request["certificate_request"].as_str().unwrap()).unwrap();
    let key = SubjectPublicKeyInfo::from_der(&csr.public_key.subject_public_key_info()).unwrap();
    let mut params = csr.params;
    if let Some(subject) = request.get("subject") {
        params.distinguished_name = DistinguishedName::new();
        let name = |at: &str| subject.pointer(at).unwrap().as_str().unwrap().to_owned();
        params.distinguished_name.push(DnType::OrganizationName, name("/names/0/O"));
        params.distinguished_name.push(DnType::OrganizationalUnitName, name("/names/0/OU"));
        params.distinguished_name.push(DnType::CommonName, name("/CN"));
    }
    let hosts = request["hosts"].as_array().unwrap();
    let hosts = hosts.iter().map(|host| SanType::DnsName(host.as_str().unwrap().try_into().unwrap()));
    params.subject_alt_names = hosts.collect();
    // In cfssl, the signing profile's `ca_constraint` decides whether the result is a CA certificate. The CSR has no
    // effect on that.
    params.is_ca = if request["profile"] == "CA" {
        IsCa::Ca(rcgen::BasicConstraints::Unconstrained)
    } else {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        IsCa::ExplicitNoCa
    };
    (params.not_before, params.not_after) = (at(NOW - Duration::from_secs(300)), at(NOW + 24 * HOUR));
    change(&mut params);
    let key_pair = KeyPair::from_pem(&root.key_pem).unwrap();
    let issuer = Issuer::from_ca_cert_pem(&root.cert_pem, key_pair).unwrap();
    params.signed_by(&key, &issuer).unwrap().pem()
}

fn response(certificate: &str) -> Vec<u8> {
    json!({"success": true, "result": {"certificate": certificate}, "errors": [], "messages": []}).to_string().into()
}

struct NodeRequest {
    key: NodeKey,
    csr_pem: String,
    csr: Csr,
    grant: CertificateGrant,
}

fn node_request(role: Role) -> NodeRequest {
    let key = NodeKey::generate().unwrap();
    let csr_pem = key.csr_pem().unwrap();
    let csr = Csr::parse(&csr_pem).unwrap();
    NodeRequest { key, csr_pem, csr, grant: CertificateGrant { node_id: id('n'), role, expiry: 2 * HOUR } }
}

fn issuance(identity: &Identity) -> IssuanceClaim {
    identity.issuance().clone()
}

// Promise: ca-signs
#[test]
fn cfssl_request_and_response_yield_an_identity() {
    let cluster = cluster(root());
    let Signer::External(ca) = Signer::for_cluster(&cluster).unwrap() else { panic!("expected an external CA") };
    for role in [Role::Worker, Role::Manager] {
        let NodeRequest { key, csr_pem, csr, grant } = node_request(role);
        let request = ca.request(77, &csr, &grant).unwrap();
        let sent: Value = serde_json::from_str(request.body()).unwrap();
        let role_name = if role == Role::Manager { "swarm-manager" } else { "swarm-worker" };
        let subject = json!({"CN": "n".repeat(25), "names": [{"OU": role_name, "O": "c".repeat(25)}]});
        assert_eq!((&sent["subject"], &sent["profile"]), (&subject, &json!("")));
        assert_eq!((&sent["hosts"][0], &sent["hosts"][1]), (&json!(role_name), &json!("n".repeat(25))));
        assert_eq!(sent["certificate_request"], json!(csr_pem.replace('\r', "")), "the node's CSR is forwarded");

        let leaf = sign(&cluster.root_ca, request.body(), |_| {});
        let chain = request.validate_response(200, &response(&leaf), NOW).unwrap();
        let identity = Identity::new(chain, key.key_pem(), cluster.trusted_roots_pem()).unwrap();
        assert_eq!((identity.role, identity.state_index(), identity.tls().attested), (role, 77, true));
        assert_eq!(identity.issuer(), &swarmlite_ca::describe_root(&cluster.root_ca.cert_pem).unwrap());
        // Only the cluster's key verifies the attestation.
        let attestation_key = cluster.security.attestation.as_ref();
        assert_eq!(issuance(&identity).verified_index(attestation_key), Some(77));
        assert_eq!(issuance(&identity).verified_index(Some(&generate_attestation_key(&OsRand))), None);
        // This CA sets `not_before` to 5 minutes ago, whereas the built-in CA sets it to an hour ago. Renewal is still
        // due at about 50–80% of the 24-hour validity.
        let due = identity.renew_at(&OsRand);
        assert!(due > NOW + 11 * HOUR && due < NOW + 20 * HOUR, "{due:?}");
    }
}

// Promise: ca-marks
#[tokio::test]
async fn attack_09_external_ca_cannot_forge_a_manager() {
    let mut cluster = cluster(root());
    let required = AttestationKey { required: true, ..cluster.security.attestation.clone().unwrap() };
    cluster.security.attestation = Some(required.clone());
    let ca = ExternalSigner::for_cluster(&cluster).unwrap().unwrap();
    let (manager, worker) = (node_request(Role::Manager), node_request(Role::Worker));
    let genuine = ca.request(77, &manager.csr, &manager.grant).unwrap();
    let hosts = serde_json::from_str::<Value>(genuine.body()).unwrap()["hosts"].clone();
    let granted =
        genuine.validate_response(200, &response(&sign(&cluster.root_ca, genuine.body(), |_| {})), NOW).unwrap();
    let caller = Identity::new(granted, manager.key.key_pem(), cluster.trusted_roots_pem()).unwrap();
    // The malicious CA has seen a manager's request and has its own key.
    let own = node_request(Role::Manager);
    let forged = |key: &NodeKey, change: &dyn Fn(&mut Value), also: &dyn Fn(&mut CertificateParams)| {
        let mut request: Value = serde_json::from_str(genuine.body()).unwrap();
        request["certificate_request"] = json!(key.csr_pem().unwrap());
        change(&mut request);
        let leaf = sign(&cluster.root_ca, &request.to_string(), |params| also(params));
        let chain = format!("{leaf}{}", cluster.root_ca.cert_pem);
        Identity::new(chain, key.key_pem(), cluster.trusted_roots_pem())
    };
    let serial = |params: &mut CertificateParams| {
        // Imitate the built-in CA's serial format, which embeds a Raft log index. Use the highest possible index.
        let mut serial = [0xff; 20];
        serial[0] = 1;
        params.serial_number = Some(rcgen::SerialNumber::from_slice(&serial));
    };
    let nothing = |_: &mut CertificateParams| {};
    let later = |request: &mut Value| {
        let attestation = hosts[2].as_str().unwrap().replace(&format!("{:016x}", 77), &format!("{:016x}", 9999));
        request["hosts"][2] = json!(attestation);
    };
    let unattested = |request: &mut Value| drop(request["hosts"].as_array_mut().unwrap().pop());
    for (case, identity) in [
        ("another key with a manager's attestation", forged(&own.key, &|_| {}, &nothing)),
        ("no attestation", forged(&own.key, &unattested, &nothing)),
        ("no attestation, and an indexed serial number", forged(&own.key, &unattested, &serial)),
        ("a later log index", forged(&manager.key, &later, &nothing)),
        ("another node", forged(&manager.key, &|r| r["subject"]["CN"] = json!("m".repeat(25)), &nothing)),
    ] {
        let identity = identity.unwrap_or_else(|e| panic!("{case}: {e}"));
        assert_eq!(issuance(&identity).verified_index(Some(&required)), None, "{case}");
    }
    // The CA turns a worker's request into a manager certificate.
    let request = ca.request(77, &worker.csr, &worker.grant).unwrap();
    let as_manager = sign(&cluster.root_ca, &request.body().replace("swarm-worker", "swarm-manager"), |_| {});
    let chain = format!("{as_manager}{}", cluster.root_ca.cert_pem);
    let identity = Identity::new(chain, worker.key.key_pem(), cluster.trusted_roots_pem()).unwrap();
    assert_eq!(identity.role, Role::Manager);
    assert_eq!(issuance(&identity).verified_index(Some(&required)), None);
    // A genuine manager also rejects a server that presents the forged certificate.
    let (at, any) = (|| Arc::new(FixedClock(NOW)) as Arc<dyn seams::Clock>, swarmlite_ca::ExpectedServer::AnyManager);
    let connect = |server: &Identity| {
        let client = manager_client_config(&caller, at(), &any, Some(required.clone())).unwrap();
        handshake(server_config(server, at()).unwrap(), client)
    };
    assert!(connect(&caller).await.is_ok());
    let rejected = connect(&identity).await.unwrap_err().to_string();
    assert!(rejected.contains("NotGranted"), "{rejected}");
    // A certificate with two attestations is rejected, even if one of them is valid.
    let two = forged(
        &manager.key,
        &|r| r["hosts"][1] = json!(format!("swarm-grant-{:016x}-{}", 1, "0".repeat(32))),
        &nothing,
    );
    assert!(two.unwrap_err().to_string().contains("malformed or repeated"));
}

// Promise: ca-answers
#[test]
fn responses_that_differ_from_request_are_rejected() {
    let cluster = cluster(root());
    let ca = ExternalSigner::for_cluster(&cluster).unwrap().unwrap();
    let NodeRequest { csr, grant, .. } = node_request(Role::Worker);
    let request = ca.request(7, &csr, &grant).unwrap();
    let signed =
        |change: &dyn Fn(&mut CertificateParams)| response(&sign(&cluster.root_ca, request.body(), |p| change(p)));
    let signed_for = |other: &str| response(&sign(&cluster.root_ca, other, |_| {}));
    let other_key = ca.request(7, &self::node_request(Role::Worker).csr, &grant).unwrap().body().to_owned();
    let name = |at: usize, to: &str| {
        let mut body: Value = serde_json::from_str(request.body()).unwrap();
        body["hosts"][at] = json!(to);
        body.to_string()
    };
    for (case, status, body, expected) in [
        ("no JSON", 404, b"<html>".to_vec(), "its response (HTTP status 404) is not from a cfssl"),
        ("empty body", 200, Vec::new(), "is not from a cfssl signing service"),
        (
            "rejected by the CA",
            200,
            json!({"success": false, "result": null, "errors": [{"code": 5200, "message": "policy\u{1b}[31m"}]})
                .to_string()
                .into(),
            "it rejected the request: policy[31m (code 5200)",
        ),
        ("no reason", 500, b"{}".to_vec(), "no reason given (HTTP status 500)"),
        ("another status", 500, signed(&|_| {}), "no reason given (HTTP status 500)"),
        ("no certificate", 200, response("junk"), "no complete PEM block"),
        ("too many certificates", 200, response(&cluster.root_ca.cert_pem.repeat(5)), "too many PEM blocks (5)"),
        ("another key", 200, signed_for(&other_key), "public key differs"),
        (
            "another role",
            200,
            signed_for(&request.body().replace("swarm-worker", "swarm-manager")),
            "node, role or swarm differs",
        ),
        (
            "another swarm",
            200,
            signed_for(&request.body().replace(&"c".repeat(25), &"d".repeat(25))),
            "node, role or swarm differs",
        ),
        ("the root itself", 200, response(&cluster.root_ca.cert_pem), "public key differs"),
        ("no attestation", 200, signed_for(&name(2, "swarm-grant")), "its names differ from the requested ones"),
        (
            "an extra DNS name",
            200,
            signed(&|p| p.subject_alt_names.push(SanType::DnsName("swarm-manager".try_into().unwrap()))),
            "its names differ",
        ),
        (
            "an extra IP address",
            200,
            signed(&|p| p.subject_alt_names.push(SanType::IpAddress([10, 0, 0, 1].into()))),
            "its names differ",
        ),
        (
            "a URI instead of a DNS name",
            200,
            signed(&|p| p.subject_alt_names[1] = SanType::URI("spiffe://other".try_into().unwrap())),
            "its names differ",
        ),
        ("another root", 200, response(&sign(&root(), request.body(), |_| {})), "not a client and server certificate"),
        (
            "for clients only",
            200,
            signed(&|p| p.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]),
            "not a client and server certificate",
        ),
        (
            "for servers only",
            200,
            signed(&|p| p.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth]),
            "not a client and server certificate",
        ),
        (
            "a CA certificate",
            200,
            signed(&|p| p.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained)),
            "not a client and server certificate",
        ),
        ("expires too soon", 200, signed(&|p| p.not_after = at(NOW + HOUR / 2)), "in less than an hour"),
        ("expired", 200, signed(&|p| p.not_after = at(NOW - HOUR / 2)), "in less than an hour"),
        ("not valid yet", 200, signed(&|p| p.not_before = at(NOW + HOUR / 120)), "it is not valid before"),
    ] {
        let rejected = request.validate_response(status, &body, NOW).expect_err(case).to_string();
        assert!(rejected.contains(expected), "{case}: {rejected}");
    }
    assert!(matches!(
        request.validate_response(200, &vec![b'['; 100_000], NOW),
        Err(ExternalCaError::InvalidResponse { .. })
    ));
    request.validate_response(200, &signed(&|_| {}), NOW).unwrap();
}

// Promise: ca-signs
#[test]
fn signer_is_derived_from_cluster_state() {
    let mut cluster = cluster(root());
    let is_local = |cluster: &Cluster| matches!(Signer::for_cluster(cluster), Ok(Signer::Local(_)));
    assert!(!is_local(&cluster));
    let mut rehearsal = Cluster { is_rehearsal: true, ..cluster.clone() };
    assert!(is_local(&rehearsal));
    rehearsal.root_ca.key_pem.clear();
    assert!(!is_local(&rehearsal), "only the external CA can sign");
    // Start a rotation to a root that has no external CA. The built-in CA then signs.
    let new = root();
    let cross_signed_pem = cross_sign(&new, &cluster.root_ca, NOW, &OsRand).unwrap();
    cluster.security.root_rotation = Some(RootRotation { new, cross_signed_pem, started_at: Timestamp(1) });
    assert!(is_local(&cluster));
    cluster.security.root_rotation = None;
    cluster.spec.external_cas.clear();
    assert!(is_local(&cluster));
    cluster.root_ca.key_pem.clear();
    let error = Signer::for_cluster(&cluster).unwrap_err().to_string();
    assert!(error.contains("its key is held by an external CA"), "{error}");
}

// Promise: ca-moves
#[test]
fn external_ca_cross_signs_the_new_root() {
    let (old, new) = (root(), root());
    let request = cross_sign_request(&new).unwrap();
    let sent: Value = serde_json::from_str(&request).unwrap();
    assert_eq!((&sent["profile"], sent.get("subject")), (&json!("CA"), None));
    assert_eq!(sent["extensions"], json!([{"id": "2.5.29.19", "critical": true, "value": "30030101ff"}]));
    let crossed = |pem: &str| {
        parse_cross_sign_response(&new, &old, (200, &response(pem)), NOW, &OsRand).map_err(|e| e.to_string())
    };
    let good = sign(&old, &request, |p| p.not_after = at(NOW + 1000 * HOUR));
    assert!(crossed(&good).unwrap().contains("BEGIN CERTIFICATE"));
    for (case, pem) in [
        ("not a CA certificate", sign(&old, &request, |p| p.is_ca = IsCa::ExplicitNoCa)),
        ("signed by another root", sign(&root(), &request, |_| {})),
        ("another key", sign(&old, &cross_sign_request(&root()).unwrap(), |_| {})),
        ("another name", sign(&old, &request, |p| p.distinguished_name.push(DnType::CountryName, "XX"))),
    ] {
        assert!(crossed(&pem).is_err(), "{case}");
    }
    let plain = crossed(&sign(&old, &request, |p| p.is_ca = IsCa::ExplicitNoCa)).unwrap_err();
    assert!(plain.contains("needs `\"ca_constraint\": {\"is_ca\": true}`"), "{plain}");
    assert!(cross_sign_request(&RootCa { key_pem: String::new(), ..new.clone() }).is_err());
}
