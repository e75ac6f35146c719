//! Changes records through version 4 of Cloudflare's API. Each value is a separate record with its own TTL.

use super::retry::{Failure, is_transient};
use super::{AddressChange, Change, DnsClient, ZONE_REMEDY, alias_error, printable, record_type};
use control::acme_credentials::CloudflareConfig;
use http::{Request, request};
use model::{ChallengeRecord, is_private_address};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::net::IpAddr;

/// The largest page that the list of zones allows.
const PAGE_ITEMS: u64 = 50;
const PAGES_MAX: u64 = 20;
/// The error codes for a record that does not exist (81044) or already exists (81057 and 81058). They mean that the
/// records have changed since they were listed.
const CONFLICT_CODES: [u64; 3] = [81_044, 81_057, 81_058];
/// The only TTL that a proxied record can have.
const AUTOMATIC_TTL: u64 = 1;

/// The headers that authenticate a request.
type Headers = [(&'static str, String)];

/// An A or AAAA record.
struct AddressRecord {
    url: String,
    address: IpAddr,
    ttl: Option<u64>,
    is_proxied: bool,
}

/// Adds or removes a challenge record.
pub(super) async fn apply(
    client: &DnsClient,
    config: &CloudflareConfig,
    change: Change,
    record: &ChallengeRecord,
) -> Result<(), Failure> {
    let ChallengeRecord { name, zone, value, .. } = record;
    let (url, headers) = (records_url(client, config, zone).await?, &config.record_headers);
    let mut records = list(client, headers, &format!("{url}?type=TXT&name={name}")).await?;
    records.retain(|found| string(found, "content").trim_matches('"') == value);
    match change {
        Change::Add if records.is_empty() => {
            let (content, ttl) = (format!("\"{value}\""), client.credentials.challenge_ttl());
            let body = json!({"content": content, "name": name, "ttl": ttl, "type": "TXT"}).to_string();
            call(client, headers, Request::post(url), body).await?;
        }
        Change::Add => {}
        Change::Remove => {
            for found in &records {
                let request = Request::delete(format!("{url}/{}", string(found, "id")));
                call(client, headers, request, String::new()).await?;
            }
        }
    }
    Ok(())
}

/// Returns the addresses of a name. For a proxied record, that is the address of the origin.
pub(super) async fn addresses(
    client: &DnsClient,
    config: &CloudflareConfig,
    zone: &str,
    name: &str,
) -> Result<BTreeSet<IpAddr>, Failure> {
    let url = records_url(client, config, zone).await?;
    let records = address_records(client, config, &url, name).await?;
    Ok(records.iter().map(|record| record.address).collect::<BTreeSet<_>>())
}

/// Deletes and creates records, and then corrects TTLs, which is the least urgent. A deletion waits for the new records
/// only if the name depends on them, so a zone that has reached its quota of records can still fail over.
pub(super) async fn change_addresses(
    client: &DnsClient,
    config: &CloudflareConfig,
    zone: &str,
    name: &str,
    change: &AddressChange,
) -> Result<(), Failure> {
    let (url, headers) = (records_url(client, config, zone).await?, &config.record_headers);
    let (records, ttl) = (address_records(client, config, &url, name).await?, change.ttl.as_secs());
    let existing: BTreeSet<IpAddr> = records.iter().map(|record| record.address).collect();
    let is_proxied = records.iter().any(|record| record.is_proxied);
    let kept: Vec<&AddressRecord> = records.iter().filter(|record| change.keep.contains(&record.address)).collect();
    let is_dispensable = |record: &AddressRecord| {
        kept.iter().any(|other| other.address.is_ipv4() == record.address.is_ipv4() && other.is_proxied == is_proxied)
    };
    let (early, late): (Vec<&AddressRecord>, Vec<&AddressRecord>) =
        records.iter().filter(|record| change.removes(record.address)).partition(|record| is_dispensable(record));
    for record in early {
        call(client, headers, Request::delete(record.url.as_str()), String::new()).await?;
    }
    for address in change.keep.difference(&existing) {
        // Without this, the name would leave Cloudflare's proxy once all of its records have been replaced. Cloudflare
        // refuses to proxy a private address.
        let proxied = is_proxied && !is_private_address(*address);
        let ttl = if proxied { AUTOMATIC_TTL } else { ttl };
        let (content, kind) = (address.to_string(), record_type(*address));
        let body = json!({"content": content, "name": name, "proxied": proxied, "ttl": ttl, "type": kind}).to_string();
        call(client, headers, Request::post(url.as_str()), body).await?;
    }
    for record in late {
        call(client, headers, Request::delete(record.url.as_str()), String::new()).await?;
    }
    for record in kept {
        if !record.is_proxied && record.ttl.is_some_and(|current| current != ttl) {
            let body = json!({"ttl": ttl}).to_string();
            call(client, headers, Request::patch(record.url.as_str()), body).await?;
        }
    }
    Ok(())
}

async fn address_records(
    client: &DnsClient,
    config: &CloudflareConfig,
    url: &str,
    name: &str,
) -> Result<Vec<AddressRecord>, Failure> {
    let listed = list(client, &config.record_headers, &format!("{url}?name={}", text::percent_encode(name))).await?;
    let mut records = Vec::new();
    for found in listed.iter().filter(|found| string(found, "name").eq_ignore_ascii_case(name)) {
        match (string(found, "type"), string(found, "content").parse::<IpAddr>()) {
            ("CNAME", _) => return Err(alias_error(name, "a CNAME record").into()),
            ("A" | "AAAA", Ok(address)) => records.push(AddressRecord {
                url: format!("{url}/{}", string(found, "id")),
                address,
                ttl: found["ttl"].as_u64(),
                is_proxied: found["proxied"].as_bool() == Some(true),
            }),
            _ => {}
        }
    }
    Ok(records)
}

/// Returns the URL of a zone's records.
async fn records_url(client: &DnsClient, config: &CloudflareConfig, zone: &str) -> Result<String, Failure> {
    let id = client.zone_id(zone, find_zone(client, config, zone)).await?;
    Ok(format!("{}/zones/{id}/dns_records", config.endpoint))
}

async fn find_zone(client: &DnsClient, config: &CloudflareConfig, zone: &str) -> Result<String, Failure> {
    let url = |name: &str| format!("{}/zones?name={}", config.endpoint, text::percent_encode(name));
    let mut zones = list(client, &config.zone_headers, &url(zone)).await?;
    // Cloudflare knows an internationalized zone by its Unicode name, although its records have ASCII names.
    let unicode = to_unicode(zone);
    if zones.is_empty() && unicode != zone {
        zones = list(client, &config.zone_headers, &url(&unicode)).await?;
    }
    // Prefer the active zone. The user's other Cloudflare accounts can have a zone with the same name and the status
    // `pending` or `moved`.
    let found = zones.iter().find(|found| found["status"] == "active").or(zones.first()).ok_or_else(|| {
        format!("Cloudflare lists no zone {zone}: give the API token Zone:Read and DNS:Edit for it; {ZONE_REMEDY}")
    })?;
    Ok(string(found, "id").to_owned())
}

/// Decodes the Punycode labels of a name.
fn to_unicode(name: &str) -> String {
    let decode = |label: &str| {
        label.strip_prefix("xn--").and_then(idna::punycode::decode_to_string).unwrap_or_else(|| label.to_owned())
    };
    name.split('.').map(decode).collect::<Vec<_>>().join(".")
}

/// Returns the items on all pages of a list. `url` must have a query.
async fn list(client: &DnsClient, headers: &Headers, url: &str) -> Result<Vec<Value>, Failure> {
    let mut items = Vec::new();
    for page in 1..=PAGES_MAX {
        let request = Request::get(format!("{url}&per_page={PAGE_ITEMS}&page={page}"));
        let body = call(client, headers, request, String::new()).await?;
        let result = body["result"].as_array().ok_or_else(|| "Cloudflare's response contains no list".to_owned())?;
        items.extend_from_slice(result);
        if body["result_info"]["total_pages"].as_u64().unwrap_or(1) <= page {
            return Ok(items);
        }
    }
    let max = PAGE_ITEMS * PAGES_MAX;
    Err(format!("Cloudflare lists more than {max} entries for one name: remove those that are unused").into())
}

/// Sends a request and returns the body of the response.
async fn call(
    client: &DnsClient,
    headers: &Headers,
    mut request: request::Builder,
    body: String,
) -> Result<Value, Failure> {
    for (name, value) in headers {
        request = request.header(*name, value);
    }
    let response = client.call_api("Cloudflare", request.header("content-type", "application/json"), body).await?;
    let (status, body) = (response.status(), serde_json::from_slice::<Value>(response.body()).unwrap_or_default());
    if status.is_success() && body.is_object() && body["success"].as_bool() != Some(false) {
        return Ok(body);
    }
    let errors = flatten_errors(&body["errors"]);
    let code = |error: &Value| error["code"].as_u64().unwrap_or_default();
    let messages: Vec<String> =
        errors.iter().map(|&error| format!("{} (code {})", string(error, "message"), code(error))).collect();
    let message = if messages.is_empty() { "no error message".to_owned() } else { printable(&messages.join(": ")) };
    let reason = format!("Cloudflare responded with {status}: {message}");
    if is_transient(status) || errors.iter().any(|&error| CONFLICT_CODES.contains(&code(error))) {
        Err(Failure::Transient(reason))
    } else {
        Err(Failure::Permanent(reason))
    }
}

/// Lists each error followed by its `error_chain`, which often has the only specific message. The JSON parser limits
/// the depth of the recursion.
fn flatten_errors(errors: &Value) -> Vec<&Value> {
    let mut flat = Vec::new();
    for error in errors.as_array().into_iter().flatten() {
        flat.push(error);
        flat.extend(flatten_errors(&error["error_chain"]));
    }
    flat
}

/// Returns a field of an object, or an empty string.
fn string<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}
