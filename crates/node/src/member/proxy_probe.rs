//! Probes the proxies of other nodes as a visitor would reach them, and tasks as this node's proxy would.
//!
//! No probe sends a request, so none appears in a log or metric, or wakes a service that is scaled to zero.

use crate::addr::Interfaces;
use futures::future::join_all;
use model::{ProxyProbe, ProxyProbeReport};
use seams::Net;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

/// The time limit of a probe. It allows for one retransmission of a lost SYN.
pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the probes concurrently. `net` is the host's network, and `ingress` leads to the tasks.
pub(crate) async fn run(
    request: &ProxyProbe,
    net: &dyn Net,
    ingress: &dyn Net,
    interfaces: &dyn Interfaces,
) -> ProxyProbeReport {
    if let Some(provider) = &request.provider {
        let reaches_provider = acme::route_dns::reaches_provider(net, provider).await;
        return ProxyProbeReport { reaches_provider, ..ProxyProbeReport::default() };
    }
    let (proxies, tasks) = tokio::join!(
        answering(&request.proxies, |proxy| knock(net, proxy)),
        answering(&request.tasks, |task| ping(ingress, task))
    );
    // Reading the state of the links is expensive on a host with many containers, and needless if the others answer.
    let down = if !proxies.is_empty() || request.own.is_empty() { BTreeSet::new() } else { without_carrier() };
    let local = interfaces.addresses().into_iter().map(|(_, address)| address);
    let own = local.filter(|address| request.own.contains(address));
    let links = own.map(|address| (address, !down.contains(&address))).collect::<BTreeMap<_, _>>();
    ProxyProbeReport { proxies, tasks, links, reaches_provider: false }
}

async fn answering<T: Copy + Ord, F>(targets: &BTreeSet<T>, probe: impl Fn(T) -> F) -> BTreeSet<T>
where
    F: Future<Output = io::Result<()>>,
{
    let results = join_all(targets.iter().map(|target| timeout(TIMEOUT, probe(*target)))).await;
    targets.iter().zip(results).filter(|(_, result)| matches!(result, Ok(Ok(())))).map(|(target, _)| *target).collect()
}

/// Ends a new connection, and waits for the proxy to do the same. The kernel alone accepts for a proxy that hangs.
pub(super) async fn knock(net: &dyn Net, proxy: SocketAddr) -> io::Result<()> {
    let mut stream = net.connect(proxy).await?;
    if stream.shutdown().await.is_ok() {
        let _any_reaction = stream.read_u8().await;
    }
    Ok(())
}

/// Connects to port 0, which the task's kernel refuses whatever the state of the application.
async fn ping(ingress: &dyn Net, task: IpAddr) -> io::Result<()> {
    match ingress.connect(SocketAddr::new(task, 0)).await {
        Err(error) if error.kind() != ErrorKind::ConnectionRefused => Err(error),
        _ => Ok(()),
    }
}

/// Returns the addresses that are only on interfaces that are down or have no carrier.
fn without_carrier() -> BTreeSet<IpAddr> {
    let all = if_addrs::get_if_addrs().unwrap_or_default();
    let addresses = |is_up: bool| -> BTreeSet<IpAddr> {
        all.iter()
            .filter(|interface| interface.is_oper_up() == is_up)
            .map(if_addrs::Interface::ip)
            .collect::<BTreeSet<_>>()
    };
    &addresses(false) - &addresses(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use async_trait::async_trait;
    use parking_lot::Mutex;
    use seams::{BoxStream, DatagramSocket, Listener};

    /// A network in which host 1 closes connections, 2 only accepts them, 3 refuses them, and 4 has no route.
    #[derive(Default)]
    struct FakeNet(Mutex<Vec<tokio::io::DuplexStream>>);

    fn host(number: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, number])
    }

    #[async_trait]
    impl Net for FakeNet {
        async fn connect(&self, to: SocketAddr) -> io::Result<BoxStream> {
            let (near, far) = tokio::io::duplex(1);
            match (1..=4).find(|number| host(*number) == to.ip()) {
                Some(1) => drop(far),
                Some(2) => self.0.lock().push(far),
                Some(3) => return Err(ErrorKind::ConnectionRefused.into()),
                Some(_) => return Err(ErrorKind::HostUnreachable.into()),
                None => std::future::pending().await,
            }
            Ok(Box::new(near))
        }

        async fn listen(&self, _: SocketAddr) -> io::Result<Box<dyn Listener>> {
            Err(ErrorKind::Unsupported.into())
        }

        async fn bind_udp(&self, _: SocketAddr) -> io::Result<Box<dyn DatagramSocket>> {
            Err(ErrorKind::Unsupported.into())
        }
    }

    impl Interfaces for FakeNet {
        fn addresses(&self) -> Vec<(String, IpAddr)> {
            vec![("eth0".into(), host(7)), ("eth1".into(), host(8))]
        }
    }

    #[tokio::test(start_paused = true)]
    async fn proxy_must_react_but_a_task_may_refuse() {
        let (net, port) = (FakeNet::default(), |number| SocketAddr::new(host(number), 80));
        let (proxies, tasks) = ((1..=5).map(port).collect(), (3..=5).map(host).collect());
        let request = ProxyProbe { proxies, tasks, own: [host(8), host(9)].into(), provider: None };
        let report = run(&request, &net, &net, &net).await;
        let (proxies, tasks, links) = ([port(1)].into(), [host(3)].into(), [(host(8), true)].into());
        assert_eq!(report, ProxyProbeReport { proxies, tasks, links, reaches_provider: false });
        for number in 1..=5 {
            let request = ProxyProbe { provider: Some((host(number).to_string(), 53)), ..ProxyProbe::default() };
            assert_eq!(run(&request, &net, &net, &net).await.reaches_provider, number <= 2);
        }
    }
}
