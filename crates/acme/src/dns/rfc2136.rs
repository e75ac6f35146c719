//! Adds and removes DNS-01 challenge records through dynamic updates (RFC 2136) with TSIG signatures (RFC 8945).

use super::message::{
    CLASS_IN, NO_ERROR, encode_name, field_at, fields, response_code, skip_name, split_last_record, with_length,
};
use super::resolver::exchange;
use super::{Change, DnsSolver, ZONE_REMEDY};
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
/// The error codes in a TSIG record.
const BAD_SIGNATURE: u16 = 16;
const BAD_KEY: u16 = 17;
const BAD_TIME: u16 = 18;
/// The permitted difference between the clocks of this host and the DNS server, in seconds.
const FUDGE: u16 = 300;
const ADDRESSES_MAX: usize = 4;
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(30);

/// A message, split into the parts of its TSIG record (RFC 8945, 4.2).
struct SignedMessage<'a> {
    /// The message as it was before it was signed.
    content: Vec<u8>,
    time_and_fudge: &'a [u8],
    mac: &'a [u8],
    error_and_other: &'a [u8],
}

impl SignedMessage<'_> {
    fn parse(message: &[u8]) -> Option<SignedMessage<'_>> {
        let (mut content, _, data) = split_last_record(message).filter(|(_, kind, _)| *kind == TYPE_TSIG)?;
        let (time_and_fudge, rest) = data.get(skip_name(data, 0)?..)?.split_at_checked(8)?;
        let (mac, rest) = rest.get(2..)?.split_at_checked(field_at(rest, 0)?.into())?;
        let (original_id, error_and_other) = rest.split_at_checked(2)?;
        content[..2].copy_from_slice(original_id);
        Some(SignedMessage { content, time_and_fudge, mac, error_and_other })
    }
}

pub(super) async fn apply(
    solver: &DnsSolver,
    config: &Rfc2136Config,
    change: Change,
    record: &ChallengeRecord,
) -> Result<(), String> {
    let env = &solver.env;
    let update = encode_update(env.rand.next_u64() as u16, change, record, solver.credentials.ttl)?;
    let request = sign(update, config, env.clock.unix_now())?;
    let unresolved = |reason: String| format!("failed to resolve RFC2136_NAMESERVER: {reason}");
    let servers = addresses(env, &config.server).await.map_err(unresolved)?;
    let (mut rejection, mut unreachable) = (None, None);
    // Another address may work even after an error response (RFC 2136, 4.6).
    for server in servers.into_iter().take(ADDRESSES_MAX) {
        match exchange(env, server, &request).await.map(|response| check_response(config, &request, &response)) {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(reason)) => rejection = Some(format!("the update of the zone {} on {server} {reason}", record.zone)),
            Err(error) => unreachable = Some(error),
        }
    }
    Err(rejection.or(unreachable).unwrap_or_else(|| unresolved("it has no IP address".to_owned())))
}

/// Checks that a response reports success and has a valid signature (RFC 8945, 5.4).
///
/// An error response needs no signature, because a server that rejects the key cannot sign with it. The signed data of
/// a response includes the request's signature, so a replayed response to an earlier request fails the check.
pub(super) fn check_response(config: &Rfc2136Config, request: &[u8], response: &[u8]) -> Result<(), String> {
    let signed = SignedMessage::parse(response);
    let tsig_error = signed.as_ref().and_then(|signed| field_at(signed.error_and_other, 0));
    let (code, remedy) = match (tsig_error, response_code(response)) {
        (Some(BAD_SIGNATURE), _) => ("BADSIG", "check the TSIG key's secret".to_owned()),
        (Some(BAD_KEY), _) => {
            ("BADKEY", "check the TSIG key's name, permissions and algorithm, which defaults to hmac-sha1".into())
        }
        (Some(BAD_TIME), _) => ("BADTIME", "synchronize the clocks of the managers and the DNS server".into()),
        (_, (NO_ERROR, _)) => {
            let invalid = "was confirmed without a valid TSIG signature: check that the server has the key, and that \
                           no proxy changes its responses";
            let (request, signed) = SignedMessage::parse(request).zip(signed).ok_or(invalid)?;
            let (key, key_name, algorithm) = signing_key(config)?;
            let head = [with_length(request.mac), signed.content, key_name, fields(&[CLASS_ANY, 0, 0]), algorithm];
            let covered = [&head.concat()[..], signed.time_and_fudge, signed.error_and_other].concat();
            return hmac::verify(&key, &covered, signed.mac).map_err(|_| invalid.to_owned());
        }
        (_, (_, code)) => {
            (code, format!("check the TSIG key's permissions, and that this is the primary server; {ZONE_REMEDY}"))
        }
    };
    Err(format!("was rejected with {code}: {remedy}"))
}

async fn addresses(env: &Env, server: &str) -> Result<Vec<SocketAddr>, String> {
    let (host, port) = match (server_address(server), server.split_once(':')) {
        (Some(address), _) => return Ok(vec![address]),
        (None, Some((host, port))) => (host, port.parse::<u16>().map_err(|_| "it must be HOST or HOST:PORT")?),
        (None, None) => (server, DNS_PORT),
    };
    let resolved = tokio::time::timeout(RESOLVE_TIMEOUT, env.net.resolve(host, port)).await;
    resolved.map_err(|_| "the lookup timed out")?.map_err(|error| error.to_string())
}

/// Encodes an update that adds or deletes one record (RFC 2136, 2.5.1 and 2.5.4).
pub(super) fn encode_update(id: u16, change: Change, record: &ChallengeRecord, ttl: u32) -> Result<Vec<u8>, String> {
    let (class, ttl) = if change == Change::Add { (CLASS_IN, ttl) } else { (CLASS_NONE, 0) };
    let length = u8::try_from(record.value.len()).map_err(|_| "internal error: the TXT record's value is too long")?;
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

/// Returns the key, its encoded name, and the encoded name of its algorithm.
fn signing_key(config: &Rfc2136Config) -> Result<(hmac::Key, Vec<u8>, Vec<u8>), String> {
    let (algorithm_name, algorithm) = match config.algorithm {
        TsigAlgorithm::Sha1 => ("hmac-sha1", hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
        TsigAlgorithm::Sha256 => ("hmac-sha256", hmac::HMAC_SHA256),
        TsigAlgorithm::Sha384 => ("hmac-sha384", hmac::HMAC_SHA384),
        TsigAlgorithm::Sha512 => ("hmac-sha512", hmac::HMAC_SHA512),
    };
    let key_name = encode_name(&config.key_name).map_err(|_| "RFC2136_TSIG_KEY is not a valid key name")?;
    Ok((hmac::Key::new(algorithm, &config.key), key_name, encode_name(algorithm_name)?))
}

/// Appends a TSIG record to a message that has no additional records (RFC 8945, 4.2 and 4.3).
pub(super) fn sign(mut message: Vec<u8>, config: &Rfc2136Config, now: Duration) -> Result<Vec<u8>, String> {
    let (key, key_name, algorithm) = signing_key(config)?;
    let (class_and_ttl, error_and_other) = (fields(&[CLASS_ANY, 0, 0]), fields(&[0, 0]));
    let time = now.as_secs().to_be_bytes()[2..].to_vec();
    let parameters = [algorithm, time, fields(&[FUDGE])].concat();
    let signed = [&message[..], &key_name, &class_and_ttl, &parameters, &error_and_other].concat();
    let mac = hmac::sign(&key, &signed);
    let data = [parameters, with_length(mac.as_ref()), message[..2].to_vec(), error_and_other].concat();
    // The header's last field counts the additional records.
    message[11] = 1;
    Ok([message, key_name, fields(&[TYPE_TSIG]), class_and_ttl, with_length(&data)].concat())
}
