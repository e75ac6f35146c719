//! Computes the response to a DNS query (RFC 1035, 2181, 6891), without I/O.

use super::Zones;
use super::raw::{HEADER_BYTES, first_question, with_type};
use super::zones::LookupResult;
use model::NetworkId;
use seams::{Rand, RandExt as _};
use simple_dns::rdata::{A, AAAA, OPT, PTR, RData};
use simple_dns::{
    CLASS, Name, OPCODE, Packet, PacketFlag, QCLASS, QTYPE, Question, RCODE, ResourceRecord, SimpleDnsError, TYPE,
};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The TTL of records, in seconds. It is short because addresses change with every service update.
const TTL: u32 = 5;
/// The maximum size of a UDP response without EDNS.
const MAX_PLAIN_UDP_BYTES: u16 = 512;
/// The maximum size of any UDP response, which avoids fragmentation on every network.
const MAX_UDP_BYTES: u16 = 1232;
/// The size of a record without its data: name pointer, type, class, TTL and length.
const RECORD_HEADER_BYTES: usize = 12;
const OPT_RECORD_BYTES: usize = 11;

/// The transport over which a query arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// UDP.
    Udp,
    /// TCP.
    Tcp,
}

/// The action to take for a message.
#[derive(Debug, PartialEq, Eq)]
pub enum QueryOutcome {
    /// Send this response.
    Reply(Vec<u8>),
    /// Forward the query to the upstream resolvers.
    Forward,
    /// Ignore the message. Responding to a response could create a loop between servers.
    Ignore,
}

/// Handles a message from the address `from` on a network.
pub fn respond(
    zones: &Zones,
    network: &NetworkId,
    from: IpAddr,
    transport: Transport,
    message: &[u8],
    rng: &dyn Rand,
) -> QueryOutcome {
    if message.len() < HEADER_BYTES
        || simple_dns::header_buffer::has_flags(message, PacketFlag::RESPONSE).unwrap_or(true)
    {
        return QueryOutcome::Ignore;
    }
    let query = match Packet::parse(message) {
        Ok(query) => query,
        // The parser does not know this query type, such as TLSA or SSHFP. Handle it as a TXT query, and restore the
        // original type in the response. The answer is the same, because the swarm has no records of either type.
        Err(SimpleDnsError::InvalidQType(kind)) => {
            let other = u16::from(TYPE::TXT);
            let Some(known) = with_type(message, kind, other) else {
                return error_response(message, RCODE::FormatError);
            };
            return match respond(zones, network, from, transport, &known, rng) {
                QueryOutcome::Reply(reply) => {
                    with_type(&reply, other, kind).map_or(QueryOutcome::Ignore, QueryOutcome::Reply)
                }
                found => found,
            };
        }
        Err(_) => return error_response(message, RCODE::FormatError),
    };
    if query.opcode() != OPCODE::StandardQuery {
        return error_response(message, RCODE::NotImplemented);
    }
    // A query has exactly one question (RFC 9619) and at most one OPT record.
    let [question] = query.questions.as_slice() else { return error_response(message, RCODE::FormatError) };
    if query.additional_records.iter().any(|record| record.rdata.type_code() == TYPE::OPT) {
        return error_response(message, RCODE::FormatError);
    }
    let reply = ResponseBuilder { query: &query, question, transport };
    if query.opt().is_some_and(|opt| opt.version != 0) {
        return reply.without_records(RCODE::BADVERS);
    }
    if !matches!(question.qclass, QCLASS::CLASS(CLASS::IN) | QCLASS::ANY) {
        return reply.without_records(RCODE::Refused);
    }
    let Some(client) = zones.client(network, from) else { return reply.without_records(RCODE::ServerFailure) };
    let name = name_to_string(&question.qname);
    if let Some(address) = name.as_deref().and_then(parse_reverse_name) {
        return match client.name_of(address) {
            LookupResult::Known(name) => reply.with_name(&name),
            LookupResult::NotFound => reply.without_records(RCODE::NameError),
            LookupResult::External => QueryOutcome::Forward,
        };
    }
    match client.addresses(name.as_deref().unwrap_or_default()) {
        LookupResult::Known(addresses) => reply.with_addresses(&addresses, rng),
        LookupResult::NotFound => reply.without_records(RCODE::NameError),
        LookupResult::External => QueryOutcome::Forward,
    }
}

/// Builds an error response. Only the header of `message` must be valid. The response repeats the question if possible,
/// because clients ignore responses that lack the question.
pub(super) fn error_response(message: &[u8], code: RCODE) -> QueryOutcome {
    let [first, second, flags, ..] = message else { return QueryOutcome::Ignore };
    let mut reply = Packet::new_reply(u16::from_be_bytes([*first, *second]));
    *reply.opcode_mut() = OPCODE::from(u16::from(flags >> 3 & 0xf));
    *reply.rcode_mut() = code;
    let Ok(mut bytes) = reply.build_bytes_vec() else { return QueryOutcome::Ignore };
    if let Some(question) = first_question(message) {
        bytes[5] = 1;
        bytes.extend_from_slice(question);
    }
    QueryOutcome::Reply(bytes)
}

/// Converts a name to lowercase dotted text. Returns `None` if no swarm name could match it.
fn name_to_string(name: &Name<'_>) -> Option<String> {
    let mut text = String::new();
    for label in name.as_bytes() {
        if label.contains(&b'.') {
            return None;
        }
        if !text.is_empty() {
            text.push('.');
        }
        text.push_str(std::str::from_utf8(label).ok()?);
    }
    text.make_ascii_lowercase();
    Some(text)
}

/// Parses an `in-addr.arpa` or `ip6.arpa` name.
fn parse_reverse_name(name: &str) -> Option<IpAddr> {
    if let Some(digits) = name.strip_suffix(".in-addr.arpa") {
        let mut octets = digits.splitn(4, '.').map(|octet| octet.parse::<u8>().ok());
        let [a, b, c, d] = std::array::from_fn(|_| octets.next().flatten());
        return Some(Ipv4Addr::new(d?, c?, b?, a?).into());
    }
    let digits = name.strip_suffix(".ip6.arpa")?;
    if digits.len() != 63 {
        return None;
    }
    let mut address = 0_u128;
    for digit in digits.rsplit('.') {
        let [digit] = digit.as_bytes() else { return None };
        address = address << 4 | u128::from(char::from(*digit).to_digit(16)?);
    }
    Some(Ipv6Addr::from(address).into())
}

/// Builds the response to a query.
struct ResponseBuilder<'a> {
    query: &'a Packet<'a>,
    question: &'a Question<'a>,
    transport: Transport,
}

// === impl ResponseBuilder ===

impl ResponseBuilder<'_> {
    fn without_records(&self, code: RCODE) -> QueryOutcome {
        self.encode(code, Vec::new(), false)
    }

    fn with_name(&self, name: &str) -> QueryOutcome {
        let name = self.requests(TYPE::PTR).then(|| Name::new(name).ok()).flatten();
        self.encode(RCODE::NoError, name.map(|name| self.record(RData::PTR(PTR(name)))).into_iter().collect(), false)
    }

    /// Responds with the addresses of the requested type, in random order. If they do not fit, it sends a random
    /// subset, and sets the truncation flag over UDP.
    fn with_addresses(&self, addresses: &[&[IpAddr]], rng: &dyn Rand) -> QueryOutcome {
        let (v4, v6) = (self.requests(TYPE::A), self.requests(TYPE::AAAA));
        let is_requested = |address: &&IpAddr| if address.is_ipv4() { v4 } else { v6 };
        let mut chosen: Vec<IpAddr> = addresses.iter().copied().flatten().filter(is_requested).copied().collect();
        let capacity = self.available_bytes() / (RECORD_HEADER_BYTES + if v6 { 16 } else { 4 });
        let is_truncated = chosen.len() > capacity;
        if chosen.len() > 1 {
            let mut state = rng.next_u64();
            for at in 0..chosen.len().min(capacity) {
                let other = at + random_below(&mut state, chosen.len() - at);
                chosen.swap(at, other);
            }
        }
        chosen.truncate(capacity);
        let records = chosen.into_iter().map(|address| {
            self.record(match address {
                IpAddr::V4(v4) => RData::A(A::from(v4)),
                IpAddr::V6(v6) => RData::AAAA(AAAA::from(v6)),
            })
        });
        self.encode(RCODE::NoError, records.collect(), is_truncated && self.transport == Transport::Udp)
    }

    fn requests(&self, kind: TYPE) -> bool {
        self.question.qtype == QTYPE::ANY || self.question.qtype == QTYPE::TYPE(kind)
    }

    fn record<'r>(&'r self, data: RData<'r>) -> ResourceRecord<'r> {
        ResourceRecord::new(self.question.qname.clone(), CLASS::IN, TTL, data)
    }

    /// Returns the number of bytes that are available for records.
    fn available_bytes(&self) -> usize {
        let max_bytes = match (self.transport, self.query.opt()) {
            (Transport::Tcp, _) => u16::MAX,
            (Transport::Udp, Some(opt)) => opt.udp_packet_size.clamp(MAX_PLAIN_UDP_BYTES, MAX_UDP_BYTES),
            (Transport::Udp, None) => MAX_PLAIN_UDP_BYTES,
        };
        let name: usize = self.question.qname.as_bytes().map(|label| label.len() + 1).sum();
        usize::from(max_bytes).saturating_sub(HEADER_BYTES + name + 5 + OPT_RECORD_BYTES)
    }

    fn encode(&self, code: RCODE, records: Vec<ResourceRecord<'_>>, is_truncated: bool) -> QueryOutcome {
        let mut reply = Packet::new_reply(self.query.id());
        // Without the recursion flag, some clients would not send queries for external names.
        reply.set_flags(PacketFlag::AUTHORITATIVE_ANSWER | PacketFlag::RECURSION_AVAILABLE);
        if self.query.has_flags(PacketFlag::RECURSION_DESIRED) {
            reply.set_flags(PacketFlag::RECURSION_DESIRED);
        }
        if is_truncated {
            reply.set_flags(PacketFlag::TRUNCATION);
        }
        *reply.rcode_mut() = code;
        reply.questions.push(self.question.clone());
        reply.answers = records;
        if self.query.opt().is_some() {
            *reply.opt_mut() = Some(OPT { opt_codes: Vec::new(), udp_packet_size: MAX_UDP_BYTES, version: 0 });
        }
        reply.build_bytes_vec_compressed().map_or_else(|_| self.failure(), QueryOutcome::Reply)
    }

    fn failure(&self) -> QueryOutcome {
        let mut reply = Packet::new_reply(self.query.id());
        *reply.rcode_mut() = RCODE::ServerFailure;
        reply.questions.push(self.question.clone());
        reply.build_bytes_vec().map_or(QueryOutcome::Ignore, QueryOutcome::Reply)
    }
}

/// Returns the next SplitMix64 number below `bound`. With this generator, one random seed is enough to shuffle a whole
/// response.
fn random_below(state: &mut u64, bound: usize) -> usize {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut mixed = *state;
    mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    usize::try_from((mixed ^ mixed >> 31) % bound.max(1) as u64).unwrap_or_default()
}
