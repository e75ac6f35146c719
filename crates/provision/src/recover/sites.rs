//! Waits until the services of a recovered swarm run, and its sites answer.
//!
//! Each machine sends the requests to its own proxy, because the DNS records still lead to the old hosts.

use super::requests::{POLL_INTERVAL, get};
use crate::add::{Survey, encrypts_all};
use crate::context::Context;
use crate::facts::Facts;
use crate::machine::{MAX_PARALLEL, Machine, run_all};
use deploy::CommandError;
use docker_api::{ClusterInfo, Node, RouteDns, ServiceReport, StackReport, StatusReport};
use model::{RouteAnswer, is_internet_address};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long the services have to start.
const START_TIMEOUT: Duration = Duration::from_mins(5);
/// How long the wait continues without progress if some services are known to lack their data.
const STALL_TIMEOUT: Duration = Duration::from_secs(45);
/// The interval at which the wait is explained.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// The maximum number of URLs in one command.
const URLS_MAX: usize = 100;

/// The state of the sites at the end of the wait.
#[derive(Debug, Default)]
pub struct Sites {
    /// The URLs of the routes.
    pub urls: BTreeSet<String>,
    /// The published ports, each with its service and an address that has it.
    pub ports: Vec<(String, String)>,
    /// The addresses at which visitors reach the machines that answer.
    pub addresses: BTreeSet<IpAddr>,
    /// The routes' host names, each with whether the swarm maintains its DNS records.
    pub hosts: BTreeMap<String, bool>,
    /// Whether nodes exchange unencrypted traffic at public addresses.
    pub needs_encryption: bool,
    /// Describes each service that does not run, and each site that does not answer.
    pub problems: Vec<String>,
}

fn host_of(url: &str) -> &str {
    url.split('/').nth(2).unwrap_or_default()
}

fn is_up(service: &ServiceReport) -> bool {
    !service.is_down && service.health != "starting"
}

/// Returns the URLs to request for a service. A host that gets its certificate only after the change of its DNS records
/// is asked over HTTP.
fn probed_urls<'a>(stack: &'a StackReport, service: &'a ServiceReport) -> impl Iterator<Item = String> + 'a {
    let lacks_certificate =
        |url: &str| stack.certificates.iter().any(|own| own.host == host_of(url) && own.expires_at.is_none());
    let urls = service.urls.iter().filter(|url| service.serving > 0 && !host_of(url).contains('*'));
    urls.map(move |url| if lacks_certificate(url) { url.replacen("https:", "http:", 1) } else { url.clone() })
}

/// Returns the address at which visitors probably reach a machine: a public one, or else the one that SSH reached.
fn visitor_address(facts: &Facts, nodes: &[Node], machine: &Machine) -> Option<IpAddr> {
    let own = || facts.addresses.iter().map(|(_, address)| *address);
    let destination = machine.destination.to_string();
    let node = nodes.iter().find(|node| node.spec.labels.get(labels::SSH) == Some(&destination));
    let (reached, advertised) = (machine.destination.address(), node.and_then(|node| node.status.addr.parse().ok()));
    let public = reached.into_iter().chain(own()).find(|address| is_internet_address(*address));
    public.or(reached.filter(|address| !address.is_loopback())).or(advertised)
}

/// Returns the answer of the machine's proxy for each URL.
async fn probe(machine: &Machine, urls: &[String]) -> Result<Vec<RouteAnswer>, CommandError> {
    let arguments = Vec::from_iter(["recover-host", "probe", "--"].into_iter().chain(urls.iter().map(String::as_str)));
    let output = machine.swarmlite("request the sites", &arguments, "").await?;
    serde_json::from_slice(output.as_bytes())
        .map_err(|error| machine.error(format!("cannot read its answers: {error}")))
}

/// Waits until everything is up. With `expects_failures`, the wait ends once nothing more comes up.
pub(super) async fn wait(ctx: &dyn Context, survey: &Survey, expects_failures: bool) -> Result<Sites, CommandError> {
    let started = Instant::now();
    let (mut progress_at, mut fewest, mut next_report) = (started, usize::MAX, started + PROGRESS_INTERVAL);
    let mut answered: BTreeSet<String> = BTreeSet::new();
    let (status, problems) = loop {
        let status: StatusReport = get(ctx, "/swarmlite/status").await?;
        let services = || status.stacks.iter().flat_map(|stack| stack.services.iter().map(move |own| (stack, own)));
        let mut problems: Vec<String> =
            services().filter(|(_, own)| !is_up(own)).map(|(_, own)| explain(own)).collect();
        let urls = services().flat_map(|(stack, service)| probed_urls(stack, service)).collect::<BTreeSet<_>>();
        let urls: Vec<String> = urls.difference(&answered).cloned().collect();
        for urls in urls.chunks(URLS_MAX) {
            let answers = run_all(MAX_PARALLEL, survey.machines.iter().map(|machine| probe(machine, urls))).await?;
            for (index, url) in urls.iter().enumerate() {
                let all = answers.iter().filter_map(|own| own.get(index).copied());
                match all.min_by_key(|answer| (!answer.is_answer(), *answer == RouteAnswer::Closed)) {
                    Some(answer) if answer.is_answer() => {
                        ctx.step(&format!("{url} {answer}"))?;
                        answered.insert(url.clone());
                    }
                    Some(RouteAnswer::Closed) | None => {
                        problems.push(format!("no machine accepts a request for {url}; see `swarmlite route ls`"));
                    }
                    Some(answer) => problems.push(format!("{url} {answer}")),
                }
            }
        }
        if problems.len() < fewest {
            (progress_at, fewest) = (Instant::now(), problems.len());
        }
        let has_stalled = expects_failures && progress_at.elapsed() > STALL_TIMEOUT;
        if problems.is_empty() || has_stalled || started.elapsed() > START_TIMEOUT {
            break (status, problems);
        }
        if Instant::now() >= next_report {
            next_report = Instant::now() + PROGRESS_INTERVAL;
            problems.iter().try_for_each(|problem| ctx.step(&format!("Waiting: {problem}")))?;
        }
        sleep(POLL_INTERVAL).await;
    };
    describe(ctx, survey, &status, answered.first()).await.map(|sites| Sites { problems, ..sites })
}

fn explain(service: &ServiceReport) -> String {
    let (name, health) = (&service.name, &service.health);
    match (service.problem.as_str(), service.reason.as_str()) {
        ("", "") => format!("service {name} is {health}"),
        ("", reason) => format!("service {name} is {health} ({reason})"),
        (problem, _) => problem.to_owned(),
    }
}

/// Describes the sites. The machines that respond to `url` run the proxy.
async fn describe(
    ctx: &dyn Context,
    survey: &Survey,
    status: &StatusReport,
    url: Option<&String>,
) -> Result<Sites, CommandError> {
    let (nodes, swarm): (Vec<Node>, ClusterInfo) = (get(ctx, "/nodes").await?, get(ctx, "/swarm").await?);
    let dns: RouteDns = get(ctx, "/swarmlite/routes/dns").await?;
    let mut sites = Sites::default();
    for service in status.stacks.iter().flat_map(|stack| &stack.services) {
        sites.urls.extend(service.urls.iter().cloned());
        sites.ports.extend(service.ports.iter().map(|port| (service.name.clone(), port.clone())));
    }
    let is_maintained = |host: &str| dns.names.iter().any(|own| own.name == host);
    sites.hosts = sites.urls.iter().map(|url| (host_of(url).to_owned(), is_maintained(host_of(url)))).collect();
    if let Some(url) = url {
        let probes = survey.machines.iter().map(|machine| probe(machine, std::slice::from_ref(url)));
        let answers = run_all(MAX_PARALLEL, probes).await?;
        let machines = survey.machines.iter().zip(&survey.facts).zip(answers);
        let proxies = machines.filter(|(_, answers)| matches!(answers[..], [RouteAnswer::Status(_)]));
        sites.addresses.extend(proxies.filter_map(|((machine, facts), _)| visitor_address(facts, &nodes, machine)));
    }
    let is_public = |node: &Node| node.status.addr.parse().is_ok_and(is_internet_address);
    sites.needs_encryption = nodes.len() > 1 && nodes.iter().any(is_public) && !encrypts_all(&swarm.spec.labels);
    Ok(sites)
}

#[cfg(test)]
mod tests {
    use super::*;
    use docker_api::{GoTime, RouteCertificate};

    #[test]
    fn only_serving_hosts_are_requested_and_https_needs_a_certificate() {
        let certificate = |host: &str, expires_at| RouteCertificate { host: host.into(), expires_at };
        let certificates = vec![certificate("a.org", Some(GoTime::from_unix_ns(1))), certificate("b.org", None)];
        let stack = StackReport { certificates, ..StackReport::default() };
        let urls = ["https://a.org", "https://b.org/api", "http://*.c.org"].map(str::to_owned).to_vec();
        let probed = |serving| {
            let service = ServiceReport { urls: urls.clone(), serving, ..ServiceReport::default() };
            Vec::from_iter(probed_urls(&stack, &service))
        };
        assert_eq!(probed(1), ["https://a.org", "http://b.org/api"]);
        assert!(probed(0).is_empty(), "a request would wake a service that is asleep");
    }
}
