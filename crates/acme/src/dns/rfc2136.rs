//! Dynamic updates (RFC 2136) with TSIG signatures (RFC 8945).
//!
//! The signature of a response is not verified. Only its response code is used, and a forged code can do no more than
//! a dropped request: the ACME server reads the record itself.

use super::message::{CLASS_IN, NO_ERROR, encode_name, fields, response_code, with_length};
use super::resolver::exchange;
use super::{Change, DnsSolver};
use control::acme_credentials::{Rfc2136Config, TsigAlgorithm};
use control::acme_settings::{DNS_PORT, server_address};
use model::ChallengeRecord;
use ring::hmac;
use seams::{Env, RandExt as _};
use simple_dns::TYPE;
use std::net::SocketAddr;
use std::time::Duration;

const OPCODE_UPDATE: u16 = 5 << 11;
const CLASS_NONE: u16 = 254;
const CLASS_ANY: u16 = 255;
const TYPE_TSIG: u16 = 250;
/// The permitted difference between the clocks, in seconds.
const FUDGE: u16 = 300;
const ADDRESSES_MAX: usize = 4;
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) async fn apply(
    solver: &DnsSolver,
    config: &Rfc2136Config,
    change: Change,
    record: &ChallengeRecord,
) -> Result<(), String> {
    let env = &solver.env;
    let update = encode_update(env.rand.next_u64() as u16, change, record, solver.credentials.ttl)?;
    let request = sign(update, config, env.clock.unix_now())?;
    let mut reason = "failed to resolve RFC2136_NAMESERVER, which must be HOST or HOST:PORT".to_owned();
    for server in addresses(env, &config.server).await.unwrap_or_default().into_iter().take(ADDRESSES_MAX) {
        match exchange(env, server, &request).await.map(|response| response_code(&response)) {
            Ok((NO_ERROR, _)) => return Ok(()),
            Ok((_, code)) => {
                return Err(format!(
                    "{server} rejected the update of the zone {} with {code}: check the TSIG key's name, algorithm, \
                     secret and permissions, and the clocks",
                    record.zone
                ));
            }
            Err(error) => reason = error,
        }
    }
    Err(reason)
}

async fn addresses(env: &Env, server: &str) -> Option<Vec<SocketAddr>> {
    let (host, port) = match (server_address(server), server.split_once(':')) {
        (Some(address), _) => return Some(vec![address]),
        (None, Some((host, port))) => (host, port.parse().ok()?),
        (None, None) => (server, DNS_PORT),
    };
    tokio::time::timeout(RESOLVE_TIMEOUT, env.net.resolve(host, port)).await.ok()?.ok()
}

/// Encodes an update that adds or deletes one record (RFC 2136, 2.5.1 and 2.5.4).
pub(super) fn encode_update(id: u16, change: Change, record: &ChallengeRecord, ttl: u32) -> Result<Vec<u8>, String> {
    let (class, ttl) = if change == Change::Add { (CLASS_IN, ttl) } else { (CLASS_NONE, 0) };
    let length = u8::try_from(record.value.len()).map_err(|_| "the record's value is too long")?;
    let parts = [
        fields(&[id, OPCODE_UPDATE, 1, 0, 1, 0]),
        encode_name(&record.zone)?,
        fields(&[TYPE::SOA.into(), CLASS_IN]),
        encode_name(&record.name)?,
        fields(&[TYPE::TXT.into(), class]),
        ttl.to_be_bytes().to_vec(),
        with_length(&[&[length][..], record.value.as_bytes()].concat()),
    ];
    Ok(parts.concat())
}

/// Appends a TSIG record to a message that has no additional records (RFC 8945, 4.2 and 4.3).
pub(super) fn sign(mut message: Vec<u8>, config: &Rfc2136Config, now: Duration) -> Result<Vec<u8>, String> {
    let (algorithm_name, algorithm) = match config.algorithm {
        TsigAlgorithm::Sha1 => ("hmac-sha1", hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
        TsigAlgorithm::Sha256 => ("hmac-sha256", hmac::HMAC_SHA256),
        TsigAlgorithm::Sha384 => ("hmac-sha384", hmac::HMAC_SHA384),
        TsigAlgorithm::Sha512 => ("hmac-sha512", hmac::HMAC_SHA512),
    };
    let key_name = encode_name(&config.key_name).map_err(|_| "RFC2136_TSIG_KEY is not a valid key name")?;
    let (class_and_ttl, error_and_other) = (fields(&[CLASS_ANY, 0, 0]), fields(&[0, 0]));
    let time = now.as_secs().to_be_bytes()[2..].to_vec();
    let parameters = [encode_name(algorithm_name)?, time, fields(&[FUDGE])].concat();
    let signed = [&message[..], &key_name, &class_and_ttl, &parameters, &error_and_other].concat();
    let mac = hmac::sign(&hmac::Key::new(algorithm, &config.key), &signed);
    let data = [parameters, with_length(mac.as_ref()), message[..2].to_vec(), error_and_other].concat();
    // The header's last field counts the additional records.
    message[11] = 1;
    Ok([message, key_name, fields(&[TYPE_TSIG]), class_and_ttl, with_length(&data)].concat())
}
