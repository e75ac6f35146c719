//! Adds and removes DNS-01 challenge records through version 2013-04-01 of the Amazon Route 53 API.

use super::sigv4::signed_request;
use super::{Change, DnsSolver, POLL_INTERVAL, ZONE_REMEDY, printable};
use control::acme_credentials::Route53Config;
use http::Method;
use model::ChallengeRecord;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The maximum number of retries for a throttled request. An AWS account may send only five requests per second.
const RETRIES_MAX: u32 = 4;

/// Adds or removes the record's value by rewriting the whole TXT record set. Returns Route 53's ID for the change, or
/// `None` if no change was needed.
pub(super) async fn apply(
    solver: &DnsSolver,
    config: &Route53Config,
    change: Change,
    record: &ChallengeRecord,
) -> Result<Option<String>, String> {
    let zone = hosted_zone(solver, config, &record.zone).await?;
    let path = format!("hostedzone/{}/rrset", zone.trim_start_matches("/hostedzone/"));
    let list = call(solver, config, &format!("{path}?maxitems=1&name={}.&type=TXT", record.name), "").await?;
    let Some(batch) = change_batch(&list, change, record, solver.credentials.ttl) else { return Ok(None) };
    let response = call(solver, config, &format!("{path}/"), &batch).await?;
    Ok(Some(element(&response, "Id").trim_start_matches("/change/").to_owned()))
}

/// Waits until a change has reached all of Route 53's servers.
pub(super) async fn wait_in_sync(solver: &DnsSolver, config: &Route53Config, id: &str) -> Result<(), String> {
    let (path, deadline) = (format!("change/{id}"), Instant::now() + solver.credentials.propagation_timeout);
    while element(&call(solver, config, &path, "").await?, "Status") != "INSYNC" {
        if Instant::now() >= deadline {
            return Err("Route 53 did not apply the change in time: raise AWS_PROPAGATION_TIMEOUT in the DNS \
                        provider's secret"
                .into());
        }
        sleep(POLL_INTERVAL * 2).await;
    }
    Ok(())
}

async fn hosted_zone(solver: &DnsSolver, config: &Route53Config, zone: &str) -> Result<String, String> {
    if let Some(id) = &config.hosted_zone_id {
        return Ok(id.clone());
    }
    let list = call(solver, config, &format!("hostedzonesbyname?dnsname={zone}"), "").await?;
    let mut zones = elements(&list, "HostedZone");
    zones.retain(|found| has_name(found, zone) && element(found, "PrivateZone") != "true");
    match zones[..] {
        [found] => Ok(element(found, "Id").to_owned()),
        [] => Err(format!("Route 53 has no public hosted zone {zone}: check the access key's account; {ZONE_REMEDY}")),
        _ => Err(format!(
            "Route 53 has several hosted zones named {zone}: set AWS_HOSTED_ZONE_ID in the DNS provider's secret"
        )),
    }
}

/// Builds the request body for a change, given the list of record sets. Returns `None` if nothing needs to change.
fn change_batch(list: &str, change: Change, record: &ChallengeRecord, ttl: u32) -> Option<String> {
    // Route 53 lists record sets starting at the requested name. If that name has no TXT record set, the response
    // contains the next record set in the zone, which must be ignored.
    let set = Some(element(list, "ResourceRecordSet"));
    let set = set.filter(|set| has_name(set, &record.name) && element(set, "Type") == "TXT").unwrap_or_default();
    let (own, mut values) = (format!("\"{}\"", record.value), elements(set, "Value"));
    let position = values.iter().position(|value| value.contains(&record.value));
    let action = match (change, position) {
        (Change::Add, Some(_)) | (Change::Remove, None) => return None,
        // Keep `values` unchanged: a `DELETE` request must include the record set's current TTL and values.
        (Change::Remove, Some(_)) if values.len() == 1 => "DELETE",
        (Change::Remove, Some(position)) => {
            values.remove(position);
            "UPSERT"
        }
        (Change::Add, None) => {
            values.push(&own);
            "UPSERT"
        }
    };
    let (name, ttl) = (&record.name, element(set, "TTL").parse().unwrap_or(ttl));
    let values: String =
        values.into_iter().flat_map(|value| ["<ResourceRecord><Value>", value, "</Value></ResourceRecord>"]).collect();
    Some(format!(
        "<ChangeResourceRecordSetsRequest xmlns=\"https://route53.amazonaws.com/doc/2013-04-01/\">\
         <ChangeBatch><Changes><Change><Action>{action}</Action><ResourceRecordSet>\
         <Name>{name}.</Name><Type>TXT</Type><TTL>{ttl}</TTL><ResourceRecords>{values}</ResourceRecords>\
         </ResourceRecordSet></Change></Changes></ChangeBatch></ChangeResourceRecordSetsRequest>"
    ))
}

/// Sends a GET request, or a POST request if there is a body, and returns the XML response.
async fn call(solver: &DnsSolver, config: &Route53Config, path: &str, body: &str) -> Result<String, String> {
    let (url, mut retries) = (format!("{}/2013-04-01/{path}", config.endpoint), 0);
    loop {
        let method = if body.is_empty() { Method::GET } else { Method::POST };
        let request = signed_request(config, "route53", method, &url, body, solver.env.clock.unix_now())?;
        let request = request.header("content-type", "application/xml");
        let response = solver.send("Route 53", request, body.to_owned()).await?;
        let (status, xml) = (response.status(), String::from_utf8_lossy(response.body()).into_owned());
        if status.is_success() {
            return Ok(xml);
        }
        let code = element(&xml, "Code");
        let is_transient = status.is_server_error() || matches!(code, "Throttling" | "PriorRequestNotComplete");
        if !is_transient || retries == RETRIES_MAX {
            // Omit AWS's message for a signature error, because it can quote the request's session token.
            let message = if code.contains("Signature") {
                "check the AWS access key and the managers' clocks"
            } else {
                element(&xml, "Message")
            };
            return Err(printable(&format!("Route 53 responded with {status}: {code}: {message}")));
        }
        sleep(Duration::from_secs(1 << retries)).await;
        retries += 1;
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

fn has_name(xml: &str, name: &str) -> bool {
    element(xml, "Name").trim_end_matches('.').eq_ignore_ascii_case(name)
}
