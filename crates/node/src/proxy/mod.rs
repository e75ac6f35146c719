//! The node's HTTP proxy, for services that have routes: a process of its own, so that requests are answered while the daemon is
//! upgraded, killed, or alone.
//!
//! The daemon starts it when managers say that this node takes requests, and tells it what has changed. One of another program is
//! followed by a new one, which takes over its ports: no connection is refused in between.

mod keep;
mod ports;
mod privileges;
mod wire;

pub use keep::{KeepProxy, OpenProxy, open_proxy};
pub use privileges::drop_privileges;

use crate::daemon_error::DaemonError;
use crate::networks::spawn;
use crate::state::Layout;
use agent::{NodeNetworks, RoutedService, Routing};
use model::{Data, DependencyId, EndpointRecord, NetworkId, PayloadId, Protocol, SecretId, ServiceId, ServiceRecord};
use network::{Wanted, frames};
use proxy::{Config, Pem, Service, TaskAddress};
use seams::Tasks;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use wire::{Count, ToProxy, Welcome};

/// For one that was started to answer.
const START_LIMIT: Duration = Duration::from_secs(10);
/// Between two tries to reach it.
const PAUSE: Duration = Duration::from_millis(20);
/// Between two starts.
const START_AGAIN: Duration = Duration::from_secs(5);
/// Between two looks at how many requests were answered.
const COUNT_EVERY: Duration = Duration::from_secs(5);
/// How long a new proxy may take to open its socket before the daemon checks whether the ports are free.
const CHECK_PORTS_AFTER: Duration = Duration::from_secs(1);

/// Where a machine's proxy is. Nodes that share a machine share it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyConfig {
    /// How it is kept.
    pub keep: KeepProxy,
    /// What starts it.
    pub command: Vec<OsString>,
}

/// Ends the proxy of a directory whose daemons are gone for good.
pub async fn retire_proxy(dir: &Path) {
    if let Err(error) = leave(&Layout::new(dir).proxy_socket()).await {
        tracing::warn!(%error, "the proxy does not listen");
    }
}

/// Tells a proxy, where there is one, that a node needs it no more. It ends unless another node of this machine does.
async fn leave(socket: &Path) -> io::Result<()> {
    match welcome(socket).await {
        Ok((mut stream, _)) => frames::write(&mut stream, &ToProxy::Leave).await,
        Err(_) => Ok(()),
    }
}

/// A daemon's part: follows what it hears of managers.
struct Follower {
    config: ProxyConfig,
    socket: PathBuf,
    /// Whether this node takes requests.
    routing: watch::Receiver<Routing>,
    wanted: watch::Receiver<Option<Arc<Wanted>>>,
    /// The data that the node has, that of certificates among it.
    granted: watch::Receiver<Option<Arc<BTreeMap<PayloadId, Data>>>>,
    /// The reason why the proxy does not start, which the agent reports to the managers.
    error: watch::Sender<Option<String>>,
}

/// Has a proxy there while this node takes requests for routes, until `tasks` stop. It goes on without the daemon.
pub(crate) fn follow(networks: &NodeNetworks, config: ProxyConfig, tasks: &Tasks) {
    let socket = Layout::new(&config.keep.dir).proxy_socket();
    let follower = Follower {
        socket: socket.clone(),
        config,
        routing: networks.routing.subscribe(),
        wanted: networks.for_data_path(tasks),
        granted: networks.granted.subscribe(),
        error: networks.proxy_error.clone(),
    };
    tasks.spawn("proxy followed", follower.run());
    tasks.spawn(
        "requests for routes counted",
        count(networks.route_requests.clone(), socket, networks.routing.subscribe()),
    );
}

/// Asks now and then how many requests were answered.
async fn count(told: watch::Sender<Option<[u64; 5]>>, socket: PathBuf, mut routing: watch::Receiver<Routing>) {
    let ask = async || -> io::Result<[u64; 5]> {
        let (mut stream, _) = welcome(&socket).await?;
        frames::write(&mut stream, &ToProxy::Count).await?;
        Ok(frames::read::<Count>(&mut stream).await?.answered)
    };
    loop {
        if !matches!(*routing.borrow_and_update(), Routing::On { .. }) {
            told.send_replace(None);
        }
        if routing.wait_for(|routing| matches!(routing, Routing::On { .. })).await.is_err() {
            return;
        }
        let answered = timeout(COUNT_EVERY, ask()).await.ok().and_then(Result::ok);
        told.send_replace(answered);
        sleep(COUNT_EVERY).await;
    }
}

/// The network of published ports, where the node has a part in it.
fn ingress(wanted: &Wanted) -> Option<&NetworkId> {
    wanted.networks.values().find(|network| network.spec.ingress).map(|network| &network.id)
}

/// The containers there, until they have ended or their nodes are down; `None` while that cannot be known.
fn containers(wanted: &Wanted) -> Option<BTreeSet<IpAddr>> {
    let there = wanted.endpoints_on(ingress(wanted)?).filter(|endpoint| !endpoint.is_yet_to_start);
    Some(there.flat_map(|endpoint| endpoint.addresses.iter().copied()).collect())
}

/// The services that have something to say of requests, and their tasks that take some.
fn services(wanted: &Wanted, routed: &[RoutedService]) -> Vec<Service> {
    let ingress = ingress(wanted);
    let mut ready: BTreeMap<&ServiceId, Vec<&EndpointRecord>> = BTreeMap::new();
    let there = ingress.into_iter().flat_map(|ingress| wanted.endpoints_on(ingress));
    for endpoint in there.filter(|endpoint| endpoint.is_ready) {
        ready.entry(&endpoint.service).or_default().push(endpoint);
    }
    let records = ingress.into_iter().flat_map(|ingress| wanted.services_on(ingress));
    let records: BTreeMap<&ServiceId, &Arc<ServiceRecord>> = records.map(|record| (&record.service, record)).collect();
    let services = routed.iter().map(|service| {
        let tasks = ready.get(&service.id).into_iter().flatten().flat_map(|endpoint| {
            let is_here = endpoint.data_path == wanted.data_path;
            endpoint.addresses.iter().map(move |address| TaskAddress { address: *address, is_here })
        });
        let ports = records.get(&service.id).into_iter().flat_map(|record| &record.ports);
        let published = ports.into_iter().find(|port| port.protocol == Protocol::Tcp);
        let default_ports = ready.get(&service.id).into_iter().flatten().filter_map(|task| task.default_route_port);
        Service {
            name: service.name.clone(),
            labels: service.labels.clone(),
            port: published.map_or_else(|| model::most_common_route_port(default_ports), |port| port.target_port),
            tasks: tasks.collect(),
        }
    });
    services.collect()
}

/// The newest data of these secrets.
fn certificates(secrets: &BTreeSet<SecretId>, granted: &BTreeMap<PayloadId, Data>) -> Vec<Pem> {
    let mut newest = BTreeMap::new();
    for (id, data) in granted {
        if let DependencyId::Secret(secret) = &id.of
            && secrets.contains(secret)
        {
            // In the order of their versions.
            newest.insert(secret, data);
        }
    }
    newest.into_values().map(|data| Pem(String::from_utf8_lossy(data.expose()).into_owned())).collect()
}

/// What a proxy has yet to hear that was `told` something before. Containers come and go all the time, and the rest is
/// long.
fn news(told: &mut Option<Config>, config: Config) -> Option<ToProxy> {
    let before = told.as_mut().map(|told| std::mem::replace(&mut told.containers, config.containers.clone()));
    if told.as_ref() != Some(&config) {
        *told = Some(config.clone());
        return Some(ToProxy::Tell(config));
    }
    (before.as_ref() != Some(&config.containers)).then_some(ToProxy::Containers(config.containers))
}

// === impl Follower ===

impl Follower {
    async fn run(mut self) {
        loop {
            let (routing, since) = (self.routing.borrow_and_update().clone(), Instant::now());
            let done = match routing {
                Routing::On { .. } => self.tell().await,
                Routing::Off => self.give_up().await,
                Routing::Unknown => Ok(()),
            };
            if let Err(error) = done {
                tracing::warn!(%error, "the proxy for services' routes is started again");
                // One that was there for long is missed at once.
                sleep_until(since + START_AGAIN).await;
            } else if self.routing.changed().await.is_err() {
                return;
            }
        }
    }

    /// Tells the proxy of each change, while this node is to have one.
    async fn tell(&mut self) -> io::Result<()> {
        let reached = self.reach().await;
        self.report(reached.as_ref().err().map(ToString::to_string));
        let mut stream = reached?;
        let mut told = None;
        self.wanted.mark_changed();
        loop {
            tokio::select! {
                biased;
                // It says nothing more: this is its end.
                _ = stream.read_u8() => return Err(io::Error::other("the proxy has ended")),
                Ok(()) = self.routing.changed() => {}
                Ok(()) = self.wanted.changed() => {}
                Ok(()) = self.granted.changed() => {}
            }
            let routing = self.routing.borrow_and_update().clone();
            let Routing::On { certificates: secrets, answers, services: routed, is_logged, balancers, trusted_proxies } =
                routing
            else {
                return frames::write(&mut stream, &ToProxy::Leave).await;
            };
            // What managers have yet to say is no news.
            let (wanted, granted) = (self.wanted.borrow_and_update().clone(), self.granted.borrow_and_update().clone());
            let Some((wanted, granted)) = wanted.zip(granted) else { continue };
            let certificates = certificates(&secrets, &granted);
            let (services, containers) = (services(&wanted, &routed), containers(&wanted));
            let config = Config { services, containers, certificates, answers, is_logged, balancers, trusted_proxies };
            if let Some(news) = news(&mut told, config) {
                frames::write(&mut stream, &news).await?;
            }
        }
    }

    /// The proxy of this program, which is started where it is not there.
    async fn reach(&self) -> io::Result<UnixStream> {
        let reaching = async {
            let (mut is_started, since) = (false, Instant::now());
            loop {
                match welcome(&self.socket).await {
                    Ok((stream, Welcome { name })) if name == self.config.keep.name() => return Ok(stream),
                    _ if !is_started => {
                        spawn(&self.config.command)?;
                        is_started = true;
                    }
                    Err(_) if since.elapsed() >= CHECK_PORTS_AFTER => {
                        if let Some(error) = self.port_error() {
                            self.report(Some(error));
                        }
                    }
                    _ => {}
                }
                sleep(PAUSE).await;
            }
        };
        let late = |_| {
            let unknown = || "the proxy was started and does not answer: its log says why".to_owned();
            io::Error::new(io::ErrorKind::TimedOut, self.port_error().unwrap_or_else(unknown))
        };
        timeout(START_LIMIT, reaching).await.map_err(late)?
    }

    /// Returns the error that a new proxy gets when it opens its ports.
    fn port_error(&self) -> Option<String> {
        let error = |port| ports::check(port).err().map(|source| DaemonError::RoutePort { port, source }.to_string());
        error(self.config.keep.http_port).or_else(|| error(self.config.keep.https_port))
    }

    fn report(&self, error: Option<String>) {
        self.error.send_if_modified(|old| std::mem::replace(old, error.clone()) != error);
    }

    async fn give_up(&self) -> io::Result<()> {
        self.report(None);
        leave(&self.socket).await
    }
}

async fn welcome(socket: &Path) -> io::Result<(UnixStream, Welcome)> {
    let mut stream = UnixStream::connect(socket).await?;
    let welcome = frames::read(&mut stream).await?;
    Ok((stream, welcome))
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing::{self, id};

    // Promise: rollout-lost
    #[test]
    fn a_proxy_hears_of_containers_until_they_have_ended() {
        let mut wanted = Wanted::nothing(IpAddr::from([192, 0, 2, 1]), 4789);
        assert_eq!(containers(&wanted), None);
        let mut network = testing::network("ingress");
        network.spec.ingress = true;
        let ingress = network.id.clone();
        wanted.networks.insert(ingress.clone(), Arc::new(network));
        let address = |number: u8| IpAddr::from([10, 0, 0, number]);
        for (number, is_ready, is_yet_to_start) in [(1_u8, true, false), (2, false, false), (3, false, true)] {
            let endpoint = EndpointRecord {
                network: ingress.clone(),
                task: id(number.into()),
                service: id(1),
                is_plain: false,
                default_route_port: Some(if is_ready { 3000 } else { 80 }),
                name: "web".into(),
                aliases: Vec::new(),
                addresses: vec![address(number)],
                node: id(1),
                data_path: wanted.data_path,
                is_ready,
                is_yet_to_start,
                is_starting: false,
                network_order: 0,
            };
            wanted.endpoints.insert((ingress.clone(), endpoint.task.clone()), Arc::new(endpoint));
        }
        assert_eq!(containers(&wanted), Some([address(1), address(2)].into()));
        let routed = RoutedService { id: id(1), name: "web".into(), labels: BTreeMap::new() };
        let services = services(&wanted, &[routed]);
        assert_eq!(services[0].tasks, [TaskAddress { address: address(1), is_here: true }]);
        assert_eq!(services[0].port, 3000, "only ready tasks choose the default port");
    }

    // Promise: route-health
    #[tokio::test]
    async fn occupied_port_is_reported_until_routes_are_off() {
        let (directory, occupied) = (tempfile::tempdir().unwrap(), ports::open(0).unwrap());
        let https_port = ports::number(&occupied).unwrap();
        let keep = KeepProxy { dir: directory.path().to_owned(), http_port: 0, https_port };
        let (networks, tasks) = (NodeNetworks::default(), Tasks::new());
        let mut follower = Follower {
            socket: Layout::new(&keep.dir).proxy_socket(),
            // Exits without opening the socket, as a proxy does that cannot bind its port.
            config: ProxyConfig { keep, command: vec!["false".into()] },
            routing: networks.routing.subscribe(),
            wanted: networks.for_data_path(&tasks),
            granted: networks.granted.subscribe(),
            error: networks.proxy_error.clone(),
        };
        let mut errors = networks.proxy_error.subscribe();
        tokio::select! {
            biased;
            _ = errors.wait_for(Option::is_some) => {}
            _ = follower.tell() => {}
        }
        let error = errors.borrow().clone().unwrap();
        assert!(error.starts_with(&format!("cannot listen on port {https_port} ")), "{error}");
        follower.give_up().await.unwrap();
        assert_eq!(*errors.borrow(), None);
    }

    #[test]
    fn a_proxy_hears_of_containers_alone_where_nothing_else_is_new() {
        let (mut told, nobody) = (None, Config { containers: Some(BTreeSet::new()), ..Config::default() });
        assert!(matches!(news(&mut told, nobody.clone()), Some(ToProxy::Tell(config)) if config == nobody));
        assert!(news(&mut told, nobody.clone()).is_none());
        assert!(matches!(news(&mut told, Config::default()), Some(ToProxy::Containers(None))));
        let logged = Config { is_logged: true, ..nobody };
        assert!(matches!(news(&mut told, logged.clone()), Some(ToProxy::Tell(config)) if config == logged));
        assert!(news(&mut told, logged).is_none());
    }
}
