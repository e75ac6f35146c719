//! `POST /swarmlite/doctor`: collects the evidence for `doctor` from the nodes, and returns the findings.

use super::network_check;
use crate::Api;
use crate::transport::reply::{Reply, json};
use convert::secrets::certificate_scope;
use diagnostics::alerts::AlertInputs;
use diagnostics::doctor::{self, Evidence, Finding, MissingRules, TrafficRound};
use diagnostics::why::connectivity;
use docker_api::{DoctorFinding, DoctorHost, DoctorReport, Failure, FirewallChange, FirewallRule};
use futures::future::join_all;
use model::{HostFacts, NodeId, Protocol, Timestamp};
use seams::RandExt as _;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use store::Snapshot;
use tokio::time::{sleep, timeout};

/// How long to wait for another check on this manager to end. This wait, two rounds of probes and the facts must fit
/// into the minute that the CLI waits.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a node's facts. A node limits its own work to 20 s.
const FACTS_TIMEOUT: Duration = Duration::from_secs(25);
/// The pause before failed test connections are repeated. Both rounds run while the nodes collect their facts.
const TRAFFIC_PAUSE: Duration = Duration::from_secs(1);

/// `POST /swarmlite/doctor`
pub(crate) async fn examine(api: &Api) -> Result<Reply, Failure> {
    let store = api.store()?;
    let permit = timeout(QUEUE_TIMEOUT, api.shared.network_checks.clone().acquire_owned()).await;
    let busy = || Failure::new(503, "another check is still running: wait a few seconds and try again");
    let _permit = permit.ok().and_then(Result::ok).ok_or_else(busy)?;
    let (snapshot, is_leaderless) = match api.current_fail_fast().await {
        Ok(snapshot) => (snapshot, false),
        Err(_no_leader) => (store.local(), true),
    };
    let swarm = &api.deps().swarm;
    let plan = connectivity::plan_probes(&snapshot, &BTreeSet::new(), &api.deps().env.rand.id25());
    // Without a leader, no agent has a session. The probes run first, so that the programs that collect the facts do
    // not delay the readings of the clocks.
    let (probes, asked): (_, Vec<NodeId>) = if is_leaderless {
        (Default::default(), swarm.local().node_id.into_iter().collect())
    } else {
        let mut probes = network_check::probe_all(api, &plan).await;
        if doctor::needs_second_probe(&snapshot, &plan, &probes) {
            let second = connectivity::plan_probes(&snapshot, &BTreeSet::new(), &api.deps().env.rand.id25());
            doctor::merge_probes(&mut probes, network_check::probe_all(api, &second).await);
        }
        (probes, plan.requests.keys().cloned().collect())
    };
    let (managers, load) = (swarm.raft().unwrap_or_default().group(), swarm.load().unwrap_or_default());
    let alerts = AlertInputs { managers, load, parse_certificate: certificate_scope };
    let root_expires_at = root_expiry(&snapshot);
    let mut evidence = Evidence { is_leaderless, alerts, plan, probes, root_expires_at, ..Evidence::default() };
    let hosts = join_all(asked.into_iter().map(|node| host_facts(api, node)));
    let (hosts, traffic) = tokio::join!(hosts, test_traffic(api, &evidence));
    (evidence.hosts, evidence.traffic) = (hosts.into_iter().collect::<BTreeMap<_, _>>(), traffic?);
    let (skipped, now) = (evidence.plan.skipped, api.now());
    let (nodes, services) = (snapshot.nodes().count() as u64, snapshot.services().count() as u64);
    let found = api.compute(move || doctor::examine(&snapshot, &evidence, now)).await?;
    let route_hosts = found.hosts.into_iter();
    Ok(json(&DoctorReport {
        findings: found.findings.into_iter().map(finding).collect(),
        nodes,
        services,
        network: found.connectivity.map(|report| network_check::response(report, skipped)),
        hosts: route_hosts.map(|((host, tls), ports)| DoctorHost { host, tls, ports: Vec::from_iter(ports) }).collect(),
        proxy_addresses: found.proxy_addresses.iter().map(ToString::to_string).collect(),
        unix_time: api.deps().env.clock.unix_now().as_secs(),
    }))
}

async fn test_traffic(api: &Api, evidence: &Evidence) -> Result<Vec<TrafficRound>, Failure> {
    let first = traffic_round(api, evidence.clone()).await?;
    if !first.has_failures() {
        return Ok(vec![first]);
    }
    sleep(TRAFFIC_PAUSE).await;
    Ok(vec![first, traffic_round(api, evidence.clone()).await?])
}

/// Plans from the latest state, because tasks may have stopped since the check began.
async fn traffic_round(api: &Api, evidence: Evidence) -> Result<TrafficRound, Failure> {
    let (snapshot, now) = (api.store()?.local(), api.now());
    let mut round = api.compute(move || TrafficRound::new(&snapshot, &evidence, now)).await?;
    round.responses = network_check::probe_all(api, &round.plan).await;
    Ok(round)
}

async fn host_facts(api: &Api, node: NodeId) -> (NodeId, Result<HostFacts, String>) {
    let facts = match timeout(FACTS_TIMEOUT, api.deps().swarm.host_facts(node.clone())).await {
        Ok(Ok(facts)) => Ok(facts),
        Ok(Err(error)) => Err(error.message),
        Err(_elapsed) => Err(format!("no answer within {} s", FACTS_TIMEOUT.as_secs())),
    };
    (node, facts)
}

fn root_expiry(snapshot: &Snapshot) -> Option<Timestamp> {
    let file = ca::PemFile::parse(snapshot.cluster()?.root_ca.cert_pem.as_bytes()).ok()?;
    let expires_at = ca::expires_at(file.certificates().ok()?.first()?).ok()?;
    Some(Timestamp::from_unix(expires_at))
}

fn finding(found: Finding) -> DoctorFinding {
    DoctorFinding {
        check: found.check,
        severity: found.severity.as_str().to_owned(),
        subject: found.subject,
        message: found.message,
        remedy: found.remedy,
        firewall: found.firewall.map(firewall_change),
        commands: Vec::new(),
    }
}

fn firewall_change(missing: MissingRules) -> FirewallChange {
    let rule = |(port, protocol, source): (u16, Protocol, Option<IpAddr>)| FirewallRule {
        port,
        protocol: protocol.as_str().to_owned(),
        source: source.map(|ip| ip.to_string()).unwrap_or_default(),
    };
    FirewallChange {
        kind: missing.kind.as_str().to_owned(),
        zone: missing.zone.unwrap_or_default(),
        rules: missing.rules.into_iter().map(rule).collect(),
    }
}
