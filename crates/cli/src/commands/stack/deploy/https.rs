//! Offers HTTPS after a deployment, and reports the missing DNS records and certificates of its URLs.

use crate::commands::stack::status::{self, host_of};
use crate::commands::swarm::update_query;
use crate::context::Context;
use crate::error::CliError;
use docker_api::Swarm;
use futures::future::join_all;
use seams::Net;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

const TERMS: &str = "https://letsencrypt.org/repository/";
/// The number of host names that are looked up.
const LOOKUPS_MAX: usize = 20;
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

fn public_hosts<'a>(urls: impl Iterator<Item = &'a String>) -> BTreeSet<&'a str> {
    let is_public =
        |host: &&str| !routes::is_private_host(host) && host.parse::<IpAddr>().is_err() && !host.contains('*');
    urls.map(|url| host_of(url)).filter(is_public).collect()
}

/// Offers Let's Encrypt for the stack's public host names, unless the swarm's setting exists. A yes or a no stores
/// the setting, so that the question comes once. Returns whether it has turned HTTPS on.
pub(super) async fn offer(ctx: &Context, urls: &[String]) -> Result<bool, CliError> {
    let hosts = Vec::from_iter(public_hosts(urls.iter().filter(|url| url.starts_with("http://"))));
    let is_undecided = |swarm: Swarm| !swarm.spec.labels.contains_key(labels::ACME_SERVER);
    // A user who may not read the swarm's settings may not change them either.
    if hosts.is_empty() || !ctx.client.get("/swarm", &[]).await.is_ok_and(is_undecided) {
        return Ok(false);
    }
    let question = format!(
        "Serve {} over HTTPS, with certificates from Let's Encrypt?\nThis applies to all routes of the swarm, and accepts \
         the terms at {TERMS}",
        hosts.join(", ")
    );
    let Some(is_accepted) = ctx.choose(&question).await? else { return Ok(false) };
    let store_answer = async {
        let mut swarm: Swarm = ctx.client.get("/swarm", &[]).await?;
        let server = if is_accepted { "letsencrypt" } else { "off" };
        swarm.spec.labels.entry(labels::ACME_SERVER.to_owned()).or_insert(server.to_owned());
        ctx.client.post("/swarm/update", &update_query(&swarm, None), &swarm.spec).await
    };
    let stored =
        store_answer.await.inspect_err(|error| ctx.note(format_args!("Warning: failed to store the answer: {error}")));
    let is_on = is_accepted && stored.is_ok();
    if !is_on {
        ctx.note("To turn HTTPS on later, run `swarmlite swarm update --acme-server letsencrypt`.");
    }
    Ok(is_on)
}

/// Notes the `https` URLs without a certificate, and the DNS records that are missing. Only a terminal or a missing
/// certificate causes lookups, because a CI job may have no DNS.
pub(super) async fn note_obstacles(ctx: &Context, stack: &str, urls: &[String]) {
    let has_https = urls.iter().any(|url| url.starts_with("https://"));
    if urls.is_empty() || !has_https && !ctx.is_terminal() {
        return;
    }
    let report = match status::request(ctx, Some(stack)).await {
        Ok(report) => report,
        Err(error) => {
            return ctx.note(format_args!("Note: the certificates and DNS records were not checked: {error}"));
        }
    };
    let lacking = status::hosts_without_certificate(&report);
    let hosts = public_hosts(urls.iter().filter(|url| ctx.is_terminal() || lacking.contains(host_of(url))));
    let unresolved = unresolved(&*seams::real::env().net, hosts).await;
    if !unresolved.is_empty() {
        ctx.note(missing_records(&unresolved, &report.proxy_addresses));
    }
    for host in lacking {
        let next = match unresolved.contains(&host) {
            true => "after you add its DNS record, deploy again",
            false => "an order takes about a minute, and `swarmlite status` says if it fails",
        };
        ctx.note(format_args!("Note: {host} has no certificate yet, so browsers reject https://{host}: {next}"));
    }
}

/// Returns the hosts for which this machine's resolver gives no address. A timeout says nothing about a record.
async fn unresolved<'a>(net: &dyn Net, hosts: BTreeSet<&'a str>) -> Vec<&'a str> {
    let look_up = async |host: &'a str| {
        tokio::time::timeout(LOOKUP_TIMEOUT, net.resolve(host, 0)).await.ok()?.err().map(|_| host)
    };
    join_all(hosts.into_iter().take(LOOKUPS_MAX).map(look_up)).await.into_iter().flatten().collect()
}

fn missing_records(hosts: &[&str], addresses: &[String]) -> String {
    let records = records(hosts, addresses).map(|records| format!(" Add these DNS records:{records}"));
    format!("Note: this machine cannot resolve {}.{}", hosts.join(", "), records.unwrap_or_default())
}

/// Returns the advice on DNS for a swarm whose proxies have these addresses, if it has any.
pub(crate) fn dns_advice(addresses: &[String]) -> Option<String> {
    records(&["HOST"], addresses)
        .map(|records| format!("Add these DNS records for each host name of a route:{records}"))
}

/// Returns one line for each host and address, each after a line break.
fn records(hosts: &[&str], addresses: &[String]) -> Option<String> {
    let addresses = Vec::from_iter(addresses.iter().filter_map(|address| address.parse::<IpAddr>().ok()));
    let mut text = String::new();
    for (host, address) in hosts.iter().flat_map(|host| addresses.iter().map(move |address| (host, address))) {
        text += &format!("\n  {host}  {}  {address}", if address.is_ipv4() { "A" } else { "AAAA" });
    }
    if addresses.iter().any(|address| !model::is_internet_address(*address)) {
        text += "\nFor visitors from the internet, use the servers' public addresses in place of private ones.";
    }
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_the_internet_are_public() {
        let urls = [
            "http://a.org/api",
            "https://a.org",
            "http://b.test",
            "http://box",
            "http://203.0.113.1",
            "http://*.c.org",
        ];
        assert_eq!(Vec::from_iter(public_hosts(urls.map(str::to_owned).iter())), ["a.org"]);
    }

    #[test]
    fn each_host_gets_a_record_for_each_proxy() {
        let text = missing_records(&["a.org"], &["1.2.3.4".into(), "2600::1".into()]);
        assert!(text.ends_with("records:\n  a.org  A  1.2.3.4\n  a.org  AAAA  2600::1"), "{text}");
        assert!(missing_records(&["a.org"], &["10.0.0.1".into()]).ends_with("in place of private ones."));
        assert!(dns_advice(&["1.2.3.4".into()]).unwrap().ends_with("of a route:\n  HOST  A  1.2.3.4"));
        assert_eq!(dns_advice(&[]), None);
    }
}
