//! Adds and removes DNS-01 challenge records through version 4 of Cloudflare's API.

use super::{Change, DnsSolver, ZONE_REMEDY, printable};
use control::acme_credentials::CloudflareConfig;
use http::{Request, request};
use model::ChallengeRecord;
use serde_json::{Value, json};

pub(super) async fn apply(
    solver: &DnsSolver,
    config: &CloudflareConfig,
    change: Change,
    record: &ChallengeRecord,
) -> Result<(), String> {
    let ChallengeRecord { name, zone, value, .. } = record;
    let request = Request::get(format!("{}/zones?name={zone}", config.endpoint));
    let zones = call(solver, &config.zone_headers, request, String::new()).await?;
    // Prefer the active zone. The user's other Cloudflare accounts can have a zone with the same name and the status
    // `pending` or `moved`.
    let zone_id = find_id(&zones, |zone| zone["status"] == "active").or(zones[0]["id"].as_str()).ok_or_else(|| {
        format!("Cloudflare lists no zone {zone}: give the API token Zone:Read and DNS:Edit for it; {ZONE_REMEDY}")
    })?;
    let (url, headers) = (format!("{}/zones/{zone_id}/dns_records", config.endpoint), &config.record_headers);
    let request = Request::get(format!("{url}?type=TXT&name={name}&per_page=300"));
    let records = call(solver, headers, request, String::new()).await?;
    let existing =
        find_id(&records, |found| found["content"].as_str().is_some_and(|text| text.trim_matches('"') == value));
    let (request, body) = match (change, existing) {
        (Change::Add, None) => {
            let (content, ttl) = (format!("\"{value}\""), solver.credentials.ttl);
            (Request::post(url), json!({"content": content, "name": name, "ttl": ttl, "type": "TXT"}).to_string())
        }
        (Change::Remove, Some(id)) => (Request::delete(format!("{url}/{id}")), String::new()),
        _ => return Ok(()),
    };
    call(solver, headers, request, body).await.map(drop)
}

fn find_id(list: &Value, matches: impl Fn(&Value) -> bool) -> Option<&str> {
    list.as_array()?.iter().find(|item| matches(item))?["id"].as_str()
}

/// Sends a request and returns the `result` of the response.
async fn call(
    solver: &DnsSolver,
    headers: &[(&'static str, String)],
    mut request: request::Builder,
    body: String,
) -> Result<Value, String> {
    for (name, value) in headers {
        request = request.header(*name, value);
    }
    let response = solver.send("Cloudflare", request.header("content-type", "application/json"), body).await?;
    let body: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    if response.status().is_success() && body.is_object() && body["success"].as_bool() != Some(false) {
        return Ok(body["result"].clone());
    }
    let message = printable(body["errors"][0]["message"].as_str().unwrap_or("no error message"));
    Err(format!("Cloudflare responded with {}: {message}", response.status()))
}
