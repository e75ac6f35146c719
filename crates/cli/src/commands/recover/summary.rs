//! The report at the end of `recover`: the age of the data, and what the user has to do next.

use crate::format::duration::{ago, lowercase_first, whole_seconds};
use docker_api::GoTime;
use model::Recovery;
use provision::recover::{Data, Sites};
use provision::ssh::Destination;
use std::time::Duration;

/// Formats the report. Each paragraph starts with an empty line.
pub(super) fn format(recovery: &Recovery, data: &Data, sites: &Sites, manager: &Destination, now: Duration) -> String {
    let age =
        |name: &str, time: GoTime| format!("{name}\t{}\t{}", whole_seconds(time), lowercase_first(&ago(time, now)));
    let state = age("the swarm's state", GoTime::from_unix_ns(recovery.state_time.0));
    let volumes = data.restored.iter().map(|(name, time)| age(name, *time));
    let mut paragraphs = vec![table("The data is from these backups:", volumes.chain([state]))];
    paragraphs.extend(recovery.notes.iter().cloned());
    if sites.needs_encryption {
        paragraphs.push(
            "The nodes have public addresses, and their traffic is not encrypted. To encrypt it, run \
             `swarmlite swarm update --policy encryption=all`."
                .to_owned(),
        );
    }
    if !sites.ports.is_empty() {
        let ports = sites.ports.iter().map(|(service, address)| format!("{service}\t{address}"));
        paragraphs.push(table("The published ports are now at these addresses:", ports));
    }
    paragraphs.extend(if recovery.is_rehearsal { rehearsal_advice(sites, manager) } else { dns_advice(sites) });
    paragraphs.iter().flat_map(|paragraph| ["\n", paragraph.as_str(), "\n"]).collect()
}

fn table(heading: &str, rows: impl Iterator<Item = String>) -> String {
    let rows: String = rows.map(|row| row + "\n").collect();
    let aligned = text::table::align(&rows, 0, text::table::PADDING);
    aligned.lines().fold(heading.to_owned(), |text, line| format!("{text}\n  {line}"))
}

fn dns_advice(sites: &Sites) -> Vec<String> {
    let hosts = |is_maintained| sites.hosts.iter().filter(move |(_, own)| **own == is_maintained).map(|(host, _)| host);
    let records: Vec<String> = hosts(false)
        .flat_map(|host| sites.addresses.iter().map(move |address| (host, address)))
        .map(|(host, address)| format!("{host}\t{}\t{address}", if address.is_ipv4() { "A" } else { "AAAA" }))
        .collect();
    let mut paragraphs = Vec::new();
    if !records.is_empty() {
        let heading = "Replace the DNS records of these names, or the targets of your load balancer:";
        paragraphs.push(table(heading, records.into_iter()));
    }
    let maintained = Vec::from_iter(hosts(true).map(String::as_str)).join(", ");
    if !maintained.is_empty() {
        paragraphs
            .push(format!("The swarm changes the DNS records of {maintained} itself; see `swarmlite route dns`."));
    }
    paragraphs
}

fn rehearsal_advice(sites: &Sites, manager: &Destination) -> Vec<String> {
    let mut commands = vec![format!("swarmlite -H ssh://{manager} status")];
    if let Some(address) = sites.addresses.first() {
        let address = if address.is_ipv6() { format!("[{address}]") } else { address.to_string() };
        let urls = sites.urls.iter().filter(|url| !url.contains('*'));
        commands.extend(urls.map(|url| format!("curl --connect-to ::{address}: {}", text::shell_word(url))));
    }
    vec![
        table(
            "This is a rehearsal, and your contexts still lead to the live swarm. To look at it:",
            commands.into_iter(),
        ),
        "It has your real data and secrets. When you are done, delete its servers, or run `swarmlite swarm leave \
         --force` on each, and delete the volumes with `docker volume rm`."
            .to_owned(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(is_rehearsal: bool) -> String {
        let data =
            Data { restored: vec![("volume rows".into(), GoTime::from_unix_ns(3_600_000_000_000))], ..Data::default() };
        let sites = Sites {
            urls: ["https://shop.org".to_owned()].into(),
            addresses: ["192.0.2.1".parse().unwrap()].into(),
            hosts: [("shop.org".to_owned(), false), ("www.shop.org".to_owned(), true)].into(),
            ..Sites::default()
        };
        let recovery = Recovery { is_rehearsal, ..Recovery::default() };
        format(&recovery, &data, &sites, &"root@spare".parse().unwrap(), Duration::from_hours(4))
    }

    #[test]
    fn recovery_names_the_age_of_the_data_and_the_dns_records() {
        let expected = "
The data is from these backups:
  volume rows         1970-01-01T01:00:00Z   3 hours ago
  the swarm's state   1970-01-01T00:00:00Z   4 hours ago

Replace the DNS records of these names, or the targets of your load balancer:
  shop.org   A   192.0.2.1

The swarm changes the DNS records of www.shop.org itself; see `swarmlite route dns`.
";
        assert_eq!(report(false), expected);
    }

    #[test]
    fn rehearsal_gives_no_dns_advice() {
        let report = report(true);
        assert!(
            report.contains("curl --connect-to ::192.0.2.1: https://shop.org") && !report.contains("DNS"),
            "{report}"
        );
    }
}
