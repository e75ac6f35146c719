//! Changes records through version 2013-04-01 of the Amazon Route 53 API.
//!
//! Route 53 changes only whole record sets. A changed set is built from the listed XML, so that it keeps the elements
//! that this client does not interpret, such as `SetIdentifier`, `Weight` and `HealthCheckId`.

use super::retry::{Failure, is_transient};
use super::sigv4::signed_request;
use super::{AddressChange, Change, DnsClient, POLL_INTERVAL, ZONE_REMEDY, alias_error, printable, record_type};
use control::acme_credentials::Route53Config;
use http::Method;
use model::ChallengeRecord;
use std::collections::BTreeSet;
use std::net::IpAddr;
use tokio::time::{Instant, sleep};

/// The size of a page of record sets. It is small, because a page continues with the sets of other names.
const PAGE_ITEMS: usize = 10;
const PAGES_MAX: usize = 20;
/// The error codes that justify another attempt. An AWS account may send only five requests per second, and a batch is
/// invalid if a record set has changed since it was listed.
const TRANSIENT_CODES: [&str; 5] =
    ["Throttling", "ThrottlingException", "RequestLimitExceeded", "PriorRequestNotComplete", INVALID_BATCH];
const INVALID_BATCH: &str = "InvalidChangeBatch";

/// Adds or removes a challenge record. Returns Route 53's ID for the change, or `None` if no change was needed.
pub(super) async fn apply(
    client: &DnsClient,
    config: &Route53Config,
    change: Change,
    record: &ChallengeRecord,
) -> Result<Option<String>, Failure> {
    let path = sets_path(client, config, &record.zone).await?;
    let sets = record_sets(client, config, &path, &record.name).await?;
    let changes = challenge_changes(&sets, change, record, client.credentials.challenge_ttl())?;
    submit(client, config, &path, &changes).await
}

/// Waits until a change has reached all of Route 53's servers.
pub(super) async fn wait_in_sync(client: &DnsClient, config: &Route53Config, id: &str) -> Result<(), String> {
    let (path, deadline) = (format!("change/{id}"), Instant::now() + client.credentials.propagation_timeout);
    while element(&client.retry(|| call(client, config, &path, "")).await?, "Status") != "INSYNC" {
        if Instant::now() >= deadline {
            return Err("Route 53 did not apply the change in time: raise AWS_PROPAGATION_TIMEOUT in the DNS \
                        provider's secret"
                .into());
        }
        sleep(POLL_INTERVAL * 2).await;
    }
    Ok(())
}

pub(super) async fn addresses(
    client: &DnsClient,
    config: &Route53Config,
    zone: &str,
    name: &str,
) -> Result<BTreeSet<IpAddr>, Failure> {
    let path = sets_path(client, config, zone).await?;
    let sets = record_sets(client, config, &path, name).await?;
    let values = address_sets(&sets, name)?.into_iter().flat_map(|set| elements(set, "Value"));
    Ok(values.filter_map(|value| value.parse().ok()).collect::<BTreeSet<_>>())
}

pub(super) async fn change_addresses(
    client: &DnsClient,
    config: &Route53Config,
    zone: &str,
    name: &str,
    change: &AddressChange,
) -> Result<(), Failure> {
    let path = sets_path(client, config, zone).await?;
    let sets = record_sets(client, config, &path, name).await?;
    let changes = address_changes(&sets, name, change)?;
    submit(client, config, &path, &changes).await.map(drop)
}

/// Encodes the changes that add or remove a challenge's value. With a routing policy, a name has several TXT sets, and
/// the ACME server may receive any of them, so each gets the value.
fn challenge_changes(sets: &[String], change: Change, record: &ChallengeRecord, ttl: u32) -> Result<String, String> {
    let (own, empty) = (format!("\"{}\"", record.value), empty_set(&record.name, "TXT", ttl.into()));
    let mut sets: Vec<&str> = sets.iter().map(String::as_str).filter(|set| element(set, "Type") == "TXT").collect();
    if sets.is_empty() {
        sets.push(&empty);
    }
    let mut changes = String::new();
    for set in sets {
        let mut values = elements(set, "Value");
        match (change, values.iter().position(|value| value.contains(&record.value))) {
            (Change::Add, Some(_)) | (Change::Remove, None) => continue,
            (Change::Remove, Some(position)) => {
                values.remove(position);
            }
            (Change::Add, None) => {
                let is_multivalue = element(set, "MultiValueAnswer") == "true";
                if is_multivalue || has_element(set, "AliasTarget") || has_element(set, "TrafficPolicyInstanceId") {
                    return Err(
                        "Route 53 cannot add a value to a multivalue answer, an alias or a record of a traffic \
                                policy: remove the existing TXT record"
                            .into(),
                    );
                }
                values.push(&own);
            }
        }
        // IAM policies for ACME clients may allow only these two actions.
        let (action, set) =
            if values.is_empty() { ("DELETE", set.to_owned()) } else { ("UPSERT", with_values(set, &values)) };
        changes.push_str(&encode_change(action, &set));
    }
    Ok(changes)
}

/// Selects the A and AAAA sets. Fails if the responses for the name are not simply the values of those sets.
fn address_sets<'a>(sets: &'a [String], name: &str) -> Result<Vec<&'a str>, String> {
    let mut selected = Vec::new();
    for set in sets {
        match element(set, "Type") {
            "CNAME" => return Err(alias_error(name, "a CNAME record")),
            "A" | "AAAA" if has_element(set, "AliasTarget") => return Err(alias_error(name, "an alias record")),
            "A" | "AAAA" if has_element(set, "SetIdentifier") || has_element(set, "TrafficPolicyInstanceId") => {
                return Err(format!(
                    "the address records of {name} have a Route 53 routing policy, which the swarm does not change: \
                     use simple routing, or choose another name"
                ));
            }
            "A" | "AAAA" => selected.push(set.as_str()),
            _ => {}
        }
    }
    Ok(selected)
}

/// Encodes the replacement of the A and AAAA sets. Route 53 applies a batch atomically, and rejects it if a deleted set
/// differs from the current one. Unlike `UPSERT`, this cannot overwrite a concurrent change.
fn address_changes(sets: &[String], name: &str, change: &AddressChange) -> Result<String, String> {
    let (sets, ttl, mut changes) = (address_sets(sets, name)?, change.ttl.as_secs(), String::new());
    for kind in ["A", "AAAA"] {
        let current = sets.iter().copied().find(|set| element(set, "Type") == kind);
        let mut set = current.map_or_else(|| empty_set(name, kind, ttl), str::to_owned);
        let before = elements(current.unwrap_or_default(), "Value");
        let existing: BTreeSet<IpAddr> = before.iter().filter_map(|value| value.parse().ok()).collect();
        let keep: BTreeSet<IpAddr> = change.keep.iter().copied().filter(|ip| record_type(*ip) == kind).collect();
        let added: Vec<String> = keep.difference(&existing).map(IpAddr::to_string).collect();
        let mut values = before.clone();
        values.retain(|value| !value.parse::<IpAddr>().is_ok_and(|ip| change.removes(ip)));
        values.extend(added.iter().map(String::as_str));
        if values == before && (keep.is_empty() || element(&set, "TTL") == ttl.to_string()) {
            continue;
        }
        if let Some(current) = current {
            changes.push_str(&encode_change("DELETE", current));
        }
        if !keep.is_empty() {
            set = with_element(&set, "TTL", &ttl.to_string());
        }
        if !values.is_empty() {
            changes.push_str(&encode_change("CREATE", &with_values(&set, &values)));
        }
    }
    Ok(changes)
}

fn empty_set(name: &str, kind: &str, ttl: u64) -> String {
    let name = escape_name(name);
    format!("<Name>{name}.</Name><Type>{kind}</Type><TTL>{ttl}</TTL><ResourceRecords></ResourceRecords>")
}

fn with_values(set: &str, values: &[&str]) -> String {
    let records: String =
        values.iter().flat_map(|&value| ["<ResourceRecord><Value>", value, "</Value></ResourceRecord>"]).collect();
    with_element(set, "ResourceRecords", &records)
}

fn encode_change(action: &str, set: &str) -> String {
    format!("<Change><Action>{action}</Action><ResourceRecordSet>{set}</ResourceRecordSet></Change>")
}

/// Submits changes as one batch, unless there are none. Returns the ID of the batch.
async fn submit(
    client: &DnsClient,
    config: &Route53Config,
    path: &str,
    changes: &str,
) -> Result<Option<String>, Failure> {
    if changes.is_empty() {
        return Ok(None);
    }
    let batch = format!(
        "<ChangeResourceRecordSetsRequest xmlns=\"https://route53.amazonaws.com/doc/2013-04-01/\">\
         <ChangeBatch><Changes>{changes}</Changes></ChangeBatch></ChangeResourceRecordSetsRequest>"
    );
    let response = call(client, config, &format!("{path}/"), &batch).await?;
    Ok(Some(element(&response, "Id").trim_start_matches("/change/").to_owned()))
}

/// Returns the XML content of all record sets of a name.
async fn record_sets(
    client: &DnsClient,
    config: &Route53Config,
    path: &str,
    name: &str,
) -> Result<Vec<String>, Failure> {
    let first_page = format!("{path}?maxitems={PAGE_ITEMS}&name={}.", text::percent_encode(&escape_name(name)));
    let (mut page, mut sets) = (first_page.clone(), Vec::new());
    for _ in 0..PAGES_MAX {
        // The name is not a filter. The list starts there, and continues through the rest of the zone.
        let list = call(client, config, &page, "").await?;
        let listed = elements(&list, "ResourceRecordSet");
        sets.extend(listed.into_iter().filter(|set| is_name(element(set, "Name"), name)).map(str::to_owned));
        if !is_name(element(&list, "NextRecordName"), name) {
            return Ok(sets);
        }
        page = format!("{first_page}&type={}", text::percent_encode(element(&list, "NextRecordType")));
        if has_element(&list, "NextRecordIdentifier") {
            page = format!(
                "{page}&identifier={}",
                text::percent_encode(&unescape(element(&list, "NextRecordIdentifier")))
            );
        }
    }
    let max = PAGE_ITEMS * PAGES_MAX;
    Err(format!("Route 53 lists more than {max} record sets for {name}: remove those that are unused").into())
}

/// Returns the path of a zone's record sets.
async fn sets_path(client: &DnsClient, config: &Route53Config, zone: &str) -> Result<String, Failure> {
    let id = match &config.hosted_zone_id {
        Some(id) => id.clone(),
        None => client.zone_id(zone, find_zone(client, config, zone)).await?,
    };
    Ok(format!("hostedzone/{}/rrset", id.trim_start_matches("/hostedzone/")))
}

async fn find_zone(client: &DnsClient, config: &Route53Config, zone: &str) -> Result<String, Failure> {
    let list = call(client, config, &format!("hostedzonesbyname?dnsname={zone}"), "").await?;
    let mut zones = elements(&list, "HostedZone");
    zones.retain(|found| {
        is_name(element(found, "Name"), zone) && (element(found, "PrivateZone") == "true") == config.is_private_zone
    });
    // The zones of this name may continue on the next page.
    let is_complete = !is_name(element(&list, "NextDNSName"), zone);
    let reason = match zones[..] {
        [found] if is_complete => return Ok(element(found, "Id").to_owned()),
        [] if is_complete && config.is_private_zone => format!(
            "Route 53 has no private hosted zone {zone}: check AWS_PRIVATE_ZONE and the access key's account, and \
             that the leader's resolvers or --acme-dns-resolvers serve the private zone"
        ),
        [] if is_complete => {
            format!("Route 53 has no public hosted zone {zone}: check the access key's account; {ZONE_REMEDY}")
        }
        _ => format!(
            "Route 53 has several hosted zones named {zone}: set AWS_HOSTED_ZONE_ID in the DNS provider's secret"
        ),
    };
    Err(Failure::Permanent(reason))
}

/// Sends a GET request, or a POST request if there is a body, and returns the XML response.
async fn call(client: &DnsClient, config: &Route53Config, path: &str, body: &str) -> Result<String, Failure> {
    client.pacer.wait().await;
    let url = format!("{}/2013-04-01/{path}", config.endpoint);
    let method = if body.is_empty() { Method::GET } else { Method::POST };
    let request = signed_request(config, "route53", method, &url, body, client.env.clock.unix_now())?;
    let request = request.header("content-type", "application/xml");
    let response = client.call_api("Route 53", request, body.to_owned()).await?;
    let (status, xml) = (response.status(), String::from_utf8_lossy(response.body()).into_owned());
    if status.is_success() {
        return Ok(xml);
    }
    // This error can be the document's root element instead of a code.
    let code = if xml.contains(&format!("<{INVALID_BATCH}")) { INVALID_BATCH } else { element(&xml, "Code") };
    // Omit AWS's message for a signature error, because it can quote the request's session token.
    let message = if code.contains("Signature") {
        "check the AWS access key and the managers' clocks".to_owned()
    } else {
        unescape(&elements(&xml, "Message").join("; "))
    };
    let reason = printable(&format!("Route 53 responded with {status}: {code}: {message}"));
    if is_transient(status) || TRANSIENT_CODES.contains(&code) {
        Err(Failure::Transient(reason))
    } else {
        Err(Failure::Permanent(reason))
    }
}

/// Returns the content, still escaped, of all elements with this name. A string search is enough: the elements that
/// this client reads have no attributes and are never nested in an element of the same name.
fn elements<'a>(xml: &'a str, name: &str) -> Vec<&'a str> {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    xml.split(open.as_str()).skip(1).filter_map(|rest| Some(rest.split_once(close.as_str())?.0.trim())).collect()
}

/// Returns the content of the first element with this name, or an empty string.
fn element<'a>(xml: &'a str, name: &str) -> &'a str {
    elements(xml, name).first().copied().unwrap_or_default()
}

fn has_element(xml: &str, name: &str) -> bool {
    !elements(xml, name).is_empty()
}

/// Replaces the content of the first element with this name, if there is one.
fn with_element(xml: &str, name: &str, content: &str) -> String {
    let (open, close) = (format!("<{name}>"), format!("</{name}>"));
    match xml.split_once(open.as_str()).zip(xml.split_once(close.as_str())) {
        Some(((head, _), (_, tail))) => format!("{head}{open}{content}{close}{tail}"),
        None => xml.to_owned(),
    }
}

/// Replaces the predefined XML entities.
fn unescape(xml: &str) -> String {
    let entities = [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&apos;", "'"), ("&amp;", "&")];
    entities.into_iter().fold(xml.to_owned(), |text, (entity, character)| text.replace(entity, character))
}

/// Returns a name as Route 53 writes it, with an octal escape for the asterisk of a wildcard.
fn escape_name(name: &str) -> String {
    name.replace('*', "\\052")
}

/// Returns whether a name in a response is `name`.
fn is_name(listed: &str, name: &str) -> bool {
    escape_name(listed.trim_end_matches('.')).eq_ignore_ascii_case(&escape_name(name))
}
