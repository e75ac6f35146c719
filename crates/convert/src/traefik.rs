//! Reads the certificates in Traefik's `acme.json`. Error messages never include the file's private keys.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use ca::WebCertificate;
use ring::digest;
use serde_json::Value;

pub use control::certificate_use::IMPORTED;

/// The maximum length of the host name within a secret's name. It keeps the whole name within the 64-character limit.
const HOST_CHARS_MAX: usize = 38;

/// A certificate from `acme.json`.
pub struct StoredCertificate {
    /// The chain and the private key, in PEM format.
    pub pem: Vec<u8>,
    /// The parsed certificate.
    pub parsed: WebCertificate,
}

impl StoredCertificate {
    /// Returns the name of the secret that stores this certificate. The name includes a hash of the certificate, so an
    /// import can be repeated and never overwrites a newer certificate.
    pub fn secret_name(&self) -> String {
        let host = self.parsed.names.iter().take(1).flat_map(|name| name.chars()).take(HOST_CHARS_MAX);
        let host: String = host.map(|c| if c.is_ascii_alphanumeric() || ".-".contains(c) { c } else { '_' }).collect();
        let hash = digest::digest(&digest::SHA256, self.parsed.key.cert.first().map_or(&[][..], |leaf| &leaf[..]));
        let hash = hex::encode(&hash.as_ref()[..6]);
        format!("certificate.{host}.{hash}")
    }
}

/// Reads the certificates of all Traefik certificate resolvers in the file. An unusable entry yields an inner `Err`.
///
/// # Errors
/// Fails if the file is not JSON or has no entries.
pub fn read(file: &[u8]) -> Result<Vec<Result<StoredCertificate, String>>, String> {
    let root: Value = serde_json::from_slice(file).map_err(|error| format!("it is not valid JSON: {error}"))?;
    // Traefik 2 and 3 have one store for each resolver. In Traefik 1, the whole file is the store.
    let stores = root.as_object().into_iter().flat_map(|resolvers| resolvers.values()).chain([&root]);
    let lists = stores.map(|store| field(store, "Certificates")).chain([&root["DomainsCertificate"]["Certs"]]);
    let entries: Vec<_> = lists.filter_map(Value::as_array).flatten().map(read_entry).collect();
    if entries.is_empty() {
        return Err("it contains no certificates; specify the file that Traefik's option acme.storage names".into());
    }
    Ok(entries)
}

fn read_entry(entry: &Value) -> Result<StoredCertificate, String> {
    let (domain, chain, key) = match field(entry, "Certificate") {
        // The format of early releases of Traefik 1.
        nested @ Value::Object(_) => (&entry["Domains"], &nested["Certificate"], &nested["PrivateKey"]),
        chain => (field(entry, "Domain"), chain, field(entry, "Key")),
    };
    let domain = field(domain, "Main").as_str().unwrap_or_default();
    let invalid = |reason: &str| format!("invalid entry for {domain:?} skipped: {reason}");
    let decode = |value: &Value| BASE64_STANDARD.decode(value.as_str()?).ok();
    let parts = decode(chain).zip(decode(key));
    let (chain, key) = parts.ok_or_else(|| invalid("its certificate or key is missing or is not base64"))?;
    let pem = [chain.trim_ascii(), b"\n", key.trim_ascii(), b"\n"].concat();
    let parsed = WebCertificate::parse(&pem).map_err(|error| invalid(error.reason()))?;
    Ok(StoredCertificate { pem, parsed })
}

/// Looks up a field case-insensitively, because Traefik releases capitalize field names differently.
fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let mut fields = object.as_object().into_iter().flatten();
    fields.find(|(key, _)| key.eq_ignore_ascii_case(name)).map_or(&Value::Null, |(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use seams::real::OsRand;
    use serde_json::json;
    use std::time::Duration;

    // Promise: certificate-imported
    #[test]
    fn files_of_all_traefik_versions_are_read() {
        let host = format!("*.{}.org", "a".repeat(60));
        let pem = ca::self_signed(&host, Duration::from_secs(1_800_000_000), &OsRand).unwrap();
        let (chain, key) = pem.split_at(pem.find("-----BEGIN PRIVATE").unwrap());
        let (chain, key) = (BASE64_STANDARD.encode(chain), BASE64_STANDARD.encode(key));
        for file in [
            json!({"DomainsCertificate": {"Certs": [{"Certificate": {"Certificate": chain, "PrivateKey": key}}]}}),
            json!({"Account": {}, "Certificates": [{"Certificate": chain, "Key": key}]}),
            json!({"idle": {"Certificates": null}, "le": {"Certificates": [{"certificate": chain, "key": key}]}}),
        ] {
            let entries = read(file.to_string().as_bytes()).unwrap();
            let [Ok(entry)] = &entries[..] else { panic!("expected one certificate in {file}") };
            assert_eq!(entry.parsed.names, [host.as_str()]);
            assert!(entry.secret_name().parse::<model::DependencyName>().is_ok());
        }
        let damaged = json!({"le": {"Certificates": [{"domain": {"main": "a.org"}, "certificate": "", "key": key}]}});
        let error = read(damaged.to_string().as_bytes()).unwrap().remove(0).map(drop).unwrap_err();
        assert!(error.starts_with("invalid entry for \"a.org\" skipped: it holds no certificate"), "{error}");
        assert!(["", "[]", "{}"].iter().all(|file| read(file.as_bytes()).is_err()));
    }
}
