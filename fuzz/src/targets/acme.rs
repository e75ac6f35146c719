//! Fuzzes the parsers for the DNS responses of DNS-01 challenges and for Traefik's `acme.json`.

use super::{InputRunner, Target, ensure, texts};

pub(super) const TARGET: Target = Target {
    name: "acme",
    about: "DNS responses and Traefik's acme.json: acme::DnsResponse, convert::traefik::read",
    corpus,
    dictionary: &[b"\xc0\x0c", b"\0\x02", b"\0\x06", b"\0\x1c", b"\0\x29", b"\"Certificates\"", b"null", b"[]", b"{}"],
    bytes_max: 4096,
    start,
};

fn corpus() -> Vec<Vec<u8>> {
    let mut corpus = texts(&[
        r#"{"le":{"Certificates":[{"domain":{"main":"a.org"},"certificate":"LS0tLS1CRUdJTiAK","key":"YQ=="}]}}"#,
        r#"{"DomainsCertificate":{"Certs":[{"Certificate":{"Certificate":"YQ==","PrivateKey":"YQ=="}}]}}"#,
    ]);
    // A response with a CNAME record and a TXT record.
    let response = b"\0\x07\x81\x80\0\x01\0\x02\0\0\0\0\x01a\x03org\0\0\x10\0\x01\
        \xc0\x0c\0\x05\0\x01\0\0\0\x01\0\x04\x01b\xc0\x0c\xc0\x23\0\x10\0\x01\0\0\0\x01\0\x04\x03own";
    corpus.push(response.to_vec());
    corpus
}

fn start() -> InputRunner {
    Box::new(|input| {
        for name in acme::DnsResponse::parse(input).iter().flat_map(|response| response.targets()) {
            let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
            ensure(is_plain, || format!("the name {name:?} needs escaping"))?;
        }
        for error in convert::traefik::read(input).into_iter().flatten().filter_map(Result::err) {
            ensure(error.starts_with("invalid entry for "), || error.clone())?;
        }
        Ok(())
    })
}
