//! Tests from this machine whether the host names of the routes resolve and answer.

use super::{ADVICE, NOT_CHECKED, PROBLEM, new_finding};
use crate::format::count;
use docker_api::{DoctorFinding, DoctorHost};
use futures::future::join_all;
use seams::Net;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

/// The maximum number of tested host names.
const HOSTS_MAX: usize = 100;
/// The number of host names that are tested concurrently.
const CONCURRENT_HOSTS: usize = 20;
/// The maximum number of tested addresses of a host name, and of tested ports of an address.
const TARGETS_MAX: usize = 4;
/// The maximum number of host names in one message.
const NAMED_MAX: usize = 5;
/// The time limit for a lookup, and for a connection with its answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// A request that matches no route, so that it does not wake a service that is scaled to zero.
const REQUEST: &[u8] = b"OPTIONS * HTTP/1.1\r\nHost: doctor.invalid\r\nConnection: close\r\n\r\n";

/// Each address of a host name with the result of its test, or the reason why the name has no address.
type Outcome = Result<Vec<(IpAddr, Result<(), ErrorKind>)>, String>;

/// Tests the host names. `proxies` has the addresses of the nodes that run the proxy.
pub(super) async fn check(net: &dyn Net, hosts: &[DoctorHost], proxies: &[String]) -> Vec<DoctorFinding> {
    let proxies: Vec<IpAddr> = proxies.iter().filter_map(|address| address.parse().ok()).collect();
    let (tested, rest) = hosts.split_at(hosts.len().min(HOSTS_MAX));
    let (mut all, mut indirect) = (Vec::new(), Vec::new());
    for batch in tested.chunks(CONCURRENT_HOSTS) {
        let outcomes = join_all(batch.iter().map(|host| test_host(net, host))).await;
        for (host, outcome) in batch.iter().zip(&outcomes) {
            match judge(host, outcome, &proxies) {
                Some(finding) => all.push(finding),
                None => indirect.extend(foreign_address(outcome, &proxies).map(|ip| format!("{} ({ip})", host.host))),
            }
        }
    }
    all.extend(indirect_hosts(&indirect));
    if !rest.is_empty() {
        let message =
            format!("the check left out {}, because it tests only {HOSTS_MAX}", count(rest.len(), "host name"));
        all.push(new_finding(NOT_CHECKED, "limit", "", message, "Test them with `curl`."));
    }
    all
}

async fn test_host(net: &dyn Net, host: &DoctorHost) -> Outcome {
    let resolved = timeout(TIMEOUT, net.resolve(&host.host, 0)).await;
    let resolved = resolved.unwrap_or_else(|_| Err(ErrorKind::TimedOut.into())).map_err(|error| error.to_string())?;
    let (mut addresses, others): (Vec<IpAddr>, Vec<IpAddr>) =
        resolved.iter().map(SocketAddr::ip).partition(IpAddr::is_ipv4);
    addresses.extend(others);
    Ok(join_all(addresses.into_iter().take(TARGETS_MAX).map(|ip| test_address(net, host, ip))).await)
}

async fn test_address(net: &dyn Net, host: &DoctorHost, ip: IpAddr) -> (IpAddr, Result<(), ErrorKind>) {
    let ports = host.ports.iter().take(TARGETS_MAX);
    let results = join_all(ports.map(|port| timeout(TIMEOUT, knock(net, SocketAddr::new(ip, *port), host.tls)))).await;
    let results = results.into_iter().map(|result| match result {
        Ok(answer) => answer.map_err(|error| error.kind()),
        Err(_elapsed) => Err(ErrorKind::TimedOut),
    });
    (ip, results.reduce(Result::or).unwrap_or(Err(ErrorKind::InvalidInput)))
}

/// Connects, and on a port without TLS waits for a reaction to a request. Some servers react to an unknown host name
/// by closing the connection.
async fn knock(net: &dyn Net, to: SocketAddr, is_tls: bool) -> io::Result<()> {
    let mut stream = net.connect(to).await?;
    if !is_tls {
        stream.write_all(REQUEST).await?;
        let _any_reaction = stream.read_u8().await;
    }
    Ok(())
}

fn judge(host: &DoctorHost, outcome: &Outcome, proxies: &[IpAddr]) -> Option<DoctorFinding> {
    const POINT: &str = "Point its DNS record at a node that runs the proxy, or at a load balancer in front of them.";
    const OPEN: &str = "Open the port in the firewalls of the host and of your provider, and see `swarmlite route ls`. \
        If it answers from another network, check this machine's connection and your router's hairpin routing.";
    let name = host.host.as_str();
    let results = match outcome {
        Ok(results) => results,
        Err(reason) => {
            let message = format!("{name} does not resolve on this machine: {reason}");
            return Some(new_finding(PROBLEM, "route-dns", name, message, POINT));
        }
    };
    // This machine may have no route to an address, which is common with IPv6.
    let unroutable = [Err(ErrorKind::NetworkUnreachable), Err(ErrorKind::AddrNotAvailable)];
    let tested: Vec<_> = results.iter().filter(|(_, result)| !unroutable.contains(result)).collect();
    if tested.is_empty() {
        let message = format!("this machine has no route to the addresses of {name}");
        return Some(new_finding(NOT_CHECKED, "route-answer", name, message, "Run the check from another network."));
    }
    let (ip, error) = tested.iter().find_map(|(ip, result)| result.err().map(|error| (*ip, error)))?;
    let ports: Vec<String> = host.ports.iter().map(ToString::to_string).collect();
    let silence = format!("does not answer this machine on port {}: {error}", ports.join(" or "));
    let severity = if tested.iter().any(|(_, result)| result.is_ok()) { ADVICE } else { PROBLEM };
    Some(if proxies.contains(&ip) {
        new_finding(severity, "route-answer", name, format!("{name} resolves to {ip}, which {silence}"), OPEN)
    } else {
        let message = format!("{name} resolves to {ip}, which is not the address of a proxy node and {silence}");
        new_finding(severity, "route-answer", name, message, &format!("{POINT} If the record is correct: {OPEN}"))
    })
}

/// Returns an address of a host name that resolves to no proxy node.
fn foreign_address(outcome: &Outcome, proxies: &[IpAddr]) -> Option<IpAddr> {
    let results = outcome.as_ref().ok().filter(|results| results.iter().all(|(ip, _)| !proxies.contains(ip)))?;
    results.first().map(|(ip, _)| *ip)
}

/// Reports the host names that answer from elsewhere. That may be a load balancer, but also a former server.
fn indirect_hosts(hosts: &[String]) -> Option<DoctorFinding> {
    let (named, rest) = hosts.split_at(hosts.len().min(NAMED_MAX));
    let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
    let message = format!("host names answer at an address that no proxy node has: {}{more}", named.join(", "));
    let remedy = "If that is not a load balancer, NAT router or CDN in front of the swarm, correct the DNS records.";
    (!hosts.is_empty()).then(|| new_finding(ADVICE, "route-dns", "", message, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(port: u16) -> DoctorHost {
        DoctorHost { host: "web.example.org".into(), tls: false, ports: vec![port] }
    }

    #[test]
    fn only_a_host_without_any_answer_is_a_problem() {
        let [node, other] = [[192, 0, 2, 1], [198, 51, 100, 1]].map(IpAddr::from);
        let judged = |outcome: Outcome| judge(&host(80), &outcome, &[node]);
        let kind = |outcome: Outcome| judged(outcome).map(|found| format!("{} {}", found.severity, found.check));
        let (refused, no_route) = (Err(ErrorKind::ConnectionRefused), Err(ErrorKind::NetworkUnreachable));
        assert_eq!(kind(Ok(vec![(other, Ok(()))])), None, "a load balancer answers");
        assert_eq!(kind(Ok(vec![(node, Ok(())), (other, no_route)])), None);
        assert_eq!(kind(Ok(vec![(node, Ok(())), (other, refused)])).unwrap(), "advice route-answer");
        assert_eq!(kind(Ok(vec![(other, refused)])).unwrap(), "problem route-answer");
        assert_eq!(kind(Ok(vec![(node, no_route)])).unwrap(), "not-checked route-answer");
        assert_eq!(kind(Err("unknown name".into())).unwrap(), "problem route-dns");
        assert_eq!(
            judged(Ok(vec![(node, refused)])).unwrap().message,
            "web.example.org resolves to 192.0.2.1, which does not answer this machine on port 80: connection refused"
        );
    }

    #[tokio::test]
    async fn address_answers_a_request_that_names_no_route() {
        let (net, ip) = (seams::real::env().net, IpAddr::from([127, 0, 0, 1]));
        let listener = net.listen(SocketAddr::new(ip, 0)).await.unwrap();
        let host = host(listener.local_addr().unwrap().port());
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut request = vec![0; REQUEST.len()];
            stream.read_exact(&mut request).await.unwrap();
            stream.write_all(b"HTTP/1.1 404 Not Found\r\n\r\n").await.unwrap();
            request
        };
        let (result, request) = tokio::join!(test_address(&*net, &host, ip), serve);
        assert_eq!((result, request.as_slice()), ((ip, Ok(())), REQUEST));
    }

    #[test]
    fn answer_from_another_server_gets_advice() {
        let [node, other] = [[192, 0, 2, 1], [198, 51, 100, 1]].map(IpAddr::from);
        assert_eq!(foreign_address(&Ok(vec![(other, Ok(()))]), &[node]), Some(other));
        assert_eq!(foreign_address(&Ok(vec![(other, Ok(())), (node, Ok(()))]), &[node]), None);
        assert!(indirect_hosts(&[]).is_none());
        let found = indirect_hosts(&["a", "b", "c", "d", "e", "f"].map(str::to_owned)).unwrap();
        assert_eq!(found.severity, ADVICE);
        assert_eq!(found.message, "host names answer at an address that no proxy node has: a, b, c, d, e and 1 more");
    }
}
