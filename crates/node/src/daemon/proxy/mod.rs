//! The node's HTTP proxy for services with routes. It is a separate process, so that it keeps serving while the daemon
//! is upgraded, killed or partitioned.
//!
//! The daemon starts the proxy when the managers assign routes to this node, and sends it every change. If the running
//! proxy is from a different Swarmlite build, the daemon starts a new proxy. The new proxy takes over the listening
//! ports, so no connection is refused during the switch.

mod process;
mod shared_ports;

pub use process::{BoundProxy, ProxyOptions, open_proxy};
pub use proxy::process::drop_privileges;

use crate::daemon::data_path::spawn;
use crate::daemon::error::DaemonError;
use crate::storage::state::Layout;
use agent::{NodeNetworks, ProxyError, RoutedService, Routing, TrafficInbox};
use control::routing::WEB_PORTS;
use futures::future::BoxFuture;
use model::{Data, DependencyId, NetworkId, PackedEndpoint, PayloadId, Protocol, SecretId, ServiceId, ServiceRecord};
use network::{DesiredNetworks, frames};
use proxy::process::{AccessLogReader, ProxyCommand, ResponseCounts, Welcome, handshake, ports, watch_traffic};
use proxy::{Config, Pem, Service, ServiceDetails, TaskAddress, TaskDetails, UsersFile};
use seams::{Disk, Tasks};
use shared_ports::SharedPorts;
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

/// How long a newly started proxy may take to respond.
const START_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between attempts to connect to a newly started proxy.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The minimum interval between two starts of the proxy.
const RESTART_INTERVAL: Duration = Duration::from_secs(5);
/// The interval for polling the request counts.
const COUNT_INTERVAL: Duration = Duration::from_secs(5);
/// The delay before the daemon reconnects to the proxy's stream of traffic samples.
const TRAFFIC_RETRY_DELAY: Duration = Duration::from_millis(100);
/// If no proxy responds within this time, the daemon checks whether the proxy's ports are in use and reports the error.
const CHECK_PORTS_AFTER: Duration = Duration::from_secs(1);

/// The location of a host's proxy. Nodes that share a host also share the proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ProxyConfig {
    /// The options of the proxy process.
    pub options: ProxyOptions,
    /// The command that starts it.
    pub command: Vec<OsString>,
}

/// Stops the proxy that uses `dir`. Call it once the daemons that used the proxy are permanently gone.
pub fn retire_proxy(dir: &Path) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        if let Err(error) = leave(&Layout::new(dir).proxy_socket()).await {
            tracing::warn!(%error, "failed to ask the HTTP proxy to stop; it may still be running");
        }
    })
}

/// Tells the proxy, if one is running, that this node no longer needs it. The proxy exits unless another node on this
/// host still needs it.
async fn leave(socket: &Path) -> io::Result<()> {
    match handshake(socket).await {
        Ok((mut stream, _)) => frames::write(&mut stream, &ProxyCommand::Leave).await,
        Err(_) => Ok(()),
    }
}

/// The daemon's side: keeps the proxy running and forwards the managers' updates to it.
struct ProxySupervisor {
    config: ProxyConfig,
    socket: PathBuf,
    /// Whether this node serves routes.
    routing: watch::Receiver<Routing>,
    desired: watch::Receiver<Option<Arc<DesiredNetworks>>>,
    /// The secret and config data on this node, which includes the certificates.
    payloads: watch::Receiver<Option<Arc<BTreeMap<PayloadId, Data>>>>,
    /// The reason why the proxy serves no requests, which the agent reports to the managers.
    error: watch::Sender<Option<ProxyError>>,
    foreign_use: watch::Receiver<Option<model::ForeignUse>>,
    /// See [`SharedPorts::in_use`].
    in_use: watch::Sender<()>,
}

/// Keeps a proxy running while this node serves routes, until `tasks` stops. The proxy outlives the daemon.
pub(crate) fn supervise(networks: &NodeNetworks, config: ProxyConfig, disk: Arc<dyn Disk>, tasks: &Tasks) {
    let ports = *networks.proxy_ports.get_or_init(|| [config.options.http_port, config.options.https_port]);
    let file = Layout::new(&config.options.dir).shared_proxy_ports();
    let (effective, routing) = watch::channel(Routing::Unknown);
    let supervisor = ProxySupervisor { routing: routing.clone(), ..ProxySupervisor::new(networks, config, tasks) };
    let (assigned, foreign_use) = (networks.routing.subscribe(), networks.foreign_use.subscribe());
    let shared = SharedPorts { ports, disk, file, assigned, foreign_use, in_use: supervisor.in_use.subscribe() };
    tasks.spawn("shared proxy ports", shared.run(effective));
    let socket = supervisor.socket.clone();
    networks.access_log.get_or_init(|| AccessLogReader::new(socket.clone()));
    tasks.spawn("proxy supervisor", supervisor.run());
    tasks.spawn("route traffic", report_traffic(networks.traffic.clone(), socket.clone(), routing.clone()));
    tasks.spawn("route request counts", poll_request_counts(networks.route_requests.clone(), socket, routing));
}

/// Passes the proxy's traffic samples to the agent while this node serves routes.
async fn report_traffic(inbox: TrafficInbox, socket: PathBuf, mut routing: watch::Receiver<Routing>) {
    while routing.wait_for(|routing| matches!(routing, Routing::On { .. })).await.is_ok() {
        tokio::select! {
            biased;
            _ = routing.wait_for(|routing| !matches!(routing, Routing::On { .. })) => {}
            // Ignore the result. If the proxy has exited, the supervisor reports that and restarts it.
            _ = watch_traffic(&socket, |sample| inbox.record(sample)) => {}
        }
        sleep(TRAFFIC_RETRY_DELAY).await;
    }
}

/// Periodically polls the proxy's request counts.
async fn poll_request_counts(
    counts: watch::Sender<Option<[u64; 5]>>,
    socket: PathBuf,
    mut routing: watch::Receiver<Routing>,
) {
    let query = async || -> io::Result<[u64; 5]> {
        let (mut stream, _) = handshake(&socket).await?;
        frames::write(&mut stream, &ProxyCommand::Count).await?;
        Ok(frames::read::<ResponseCounts>(&mut stream).await?.answered)
    };
    loop {
        if !matches!(*routing.borrow_and_update(), Routing::On { .. }) {
            counts.send_replace(None);
        }
        if routing.wait_for(|routing| matches!(routing, Routing::On { .. })).await.is_err() {
            return;
        }
        let answered = timeout(COUNT_INTERVAL, query()).await.ok().and_then(Result::ok);
        counts.send_replace(answered);
        sleep(COUNT_INTERVAL).await;
    }
}

/// Returns the ingress network, if the node is attached to it.
fn ingress(desired: &DesiredNetworks) -> Option<&NetworkId> {
    desired.networks.values().find(|network| network.spec.ingress).map(|network| &network.id)
}

/// Returns the addresses of the starting and running containers on the ingress network. `desired` already omits
/// containers that have exited or whose node is down. Returns `None` if the managers have not sent the ingress network
/// to this node.
fn containers(desired: &DesiredNetworks) -> Option<BTreeSet<IpAddr>> {
    let endpoints = desired.endpoints_on(ingress(desired)?).filter(|endpoint| !endpoint.is_yet_to_start);
    Some(endpoints.flat_map(|endpoint| endpoint.addresses().iter().copied()).collect())
}

/// Builds the proxy's configuration for each service in `routed`, including the service's ready tasks. Also returns the
/// details of each service, keyed by name.
fn services(desired: &DesiredNetworks, routed: &[RoutedService]) -> (Vec<Service>, BTreeMap<String, ServiceDetails>) {
    let ingress = ingress(desired);
    let mut ready: BTreeMap<&ServiceId, Vec<&PackedEndpoint>> = BTreeMap::new();
    let endpoints = ingress.into_iter().flat_map(|ingress| desired.endpoints_on(ingress));
    for endpoint in endpoints.filter(|endpoint| endpoint.is_ready) {
        ready.entry(&endpoint.service).or_default().push(endpoint);
    }
    let records = ingress.into_iter().flat_map(|ingress| desired.services_on(ingress));
    let records: BTreeMap<&ServiceId, &Arc<ServiceRecord>> = records.map(|record| (&record.service, record)).collect();
    let services = routed.iter().map(|service| {
        let tasks = ready.get(&service.id).into_iter().flatten().flat_map(|endpoint| {
            let is_here = endpoint.data_path() == desired.data_path;
            let task = TaskDetails {
                id: endpoint.task(),
                is_canary: service.canary_tasks.contains(&endpoint.task()),
                node: Some(endpoint.node().clone()),
            };
            let addresses = endpoint.addresses().iter().copied();
            addresses.map(move |address| (TaskAddress { address, is_local: is_here }, task.clone()))
        });
        let (addresses, tasks) = tasks.unzip();
        let details = ServiceDetails { id: service.id.clone(), tasks, canary_percent: service.canary_percent };
        let ports = records.get(&service.id).into_iter().flat_map(|record| &record.ports);
        let published = ports.into_iter().find(|port| port.protocol == Protocol::Tcp);
        let default_ports = ready.get(&service.id).into_iter().flatten().filter_map(|task| task.default_route_port);
        let configured = Service {
            name: service.name.clone(),
            labels: service.labels.clone(),
            port: published.map_or_else(|| model::most_common_route_port(default_ports), |port| port.target_port),
            tasks: addresses,
        };
        (configured, (service.name.clone(), details))
    });
    services.unzip()
}

/// Returns an error if a service publishes one of the proxy's ports, and therefore receives the requests meant
/// for the proxy. Only custom ports are checked: the managers already warn about the default ports, but do not know a
/// node's custom ports.
fn port_conflict(desired: &DesiredNetworks, proxy_ports: [u16; 2]) -> Option<ProxyError> {
    proxy_ports.into_iter().filter(|port| !WEB_PORTS.contains(port)).find_map(|port| {
        let is_match = |p: &model::PortConfig| {
            p.fixed() == Some((Protocol::Tcp, port))
                && (p.host_ips.is_empty()
                    || p.host_ips.iter().any(|ip| ip.is_unspecified() || *ip == desired.data_path))
        };
        let name = &desired.services_on(ingress(desired)?).find(|record| record.ports.iter().any(is_match))?.name;
        let message = format!(
            "its port is published by service {name}; change the daemon's --http-port or --https-port from {port}"
        );
        Some(ProxyError { message, is_port_published: true })
    })
}

fn not_running(message: String) -> ProxyError {
    ProxyError { message, is_port_published: false }
}

/// Returns the newest data of the given secrets.
fn certificates(secrets: &BTreeSet<SecretId>, payloads: &BTreeMap<PayloadId, Data>) -> Vec<Pem> {
    let mut newest = BTreeMap::new();
    for (id, data) in payloads {
        if let DependencyId::Secret(secret) = &id.of
            && secrets.contains(secret)
        {
            // The map is ordered by version, so the newest wins.
            newest.insert(secret, data);
        }
    }
    newest.into_values().map(|data| Pem(String::from_utf8_lossy(data.expose()).into_owned())).collect()
}

/// Returns the message that gives the proxy `config`, or `None` if nothing changed. `sent` tracks the last
/// configuration sent. The container addresses change constantly and the rest of the configuration is large, so the
/// addresses are sent alone if nothing else changed.
fn next_update(sent: &mut Option<Config>, config: Config) -> Option<ProxyCommand> {
    let before = sent.as_mut().map(|sent| std::mem::replace(&mut sent.containers, config.containers.clone()));
    if sent.as_ref() != Some(&config) {
        *sent = Some(config.clone());
        return Some(ProxyCommand::Configure(config));
    }
    (before.as_ref() != Some(&config.containers)).then_some(ProxyCommand::Containers(config.containers))
}

// === impl ProxySupervisor ===

impl ProxySupervisor {
    fn new(networks: &NodeNetworks, config: ProxyConfig, tasks: &Tasks) -> ProxySupervisor {
        ProxySupervisor {
            socket: Layout::new(&config.options.dir).proxy_socket(),
            config,
            routing: networks.routing.subscribe(),
            desired: networks.for_data_path(tasks),
            payloads: networks.payloads.subscribe(),
            error: networks.proxy_error.clone(),
            foreign_use: networks.foreign_use.subscribe(),
            in_use: watch::Sender::new(()),
        }
    }

    async fn run(mut self) {
        loop {
            let (routing, since) = (self.routing.borrow_and_update().clone(), Instant::now());
            let done = match routing {
                Routing::On { .. } => self.sync().await,
                Routing::Off => self.release().await,
                Routing::Unknown => Ok(()),
            };
            if let Err(error) = done {
                tracing::warn!(%error, "restarting the HTTP proxy");
                // Limits the restart rate. A proxy that ran for a long time is restarted immediately.
                sleep_until(since + RESTART_INTERVAL).await;
            } else if self.routing.changed().await.is_err() {
                return;
            }
        }
    }

    /// Sends every change to the proxy while this node serves routes.
    async fn sync(&mut self) -> io::Result<()> {
        let connected = self.connect().await;
        self.report(connected.as_ref().err().map(|error| not_running(error.to_string())));
        let Some(mut stream) = connected? else { return Ok(()) };
        let mut sent = None;
        self.desired.mark_changed();
        loop {
            tokio::select! {
                biased;
                // The proxy sends nothing more, so a completed read means that it has exited.
                _ = stream.read_u8() => return Err(io::Error::other("the HTTP proxy has exited")),
                Ok(()) = self.routing.changed() => {}
                Ok(()) = self.desired.changed() => {}
                Ok(()) = self.payloads.changed() => {}
            }
            let routing = self.routing.borrow_and_update().clone();
            let Routing::On {
                certificates: secrets,
                acme_challenges: answers,
                services: routed,
                access_log: is_logged,
                load_balancers: balancers,
                trusted_proxies,
            } = routing
            else {
                self.report(None);
                return frames::write(&mut stream, &ProxyCommand::Leave).await;
            };
            // Sends nothing until the managers have provided both the networks and the secret data.
            let (desired, payloads) =
                (self.desired.borrow_and_update().clone(), self.payloads.borrow_and_update().clone());
            let Some((desired, payloads)) = desired.zip(payloads) else { continue };
            self.report(port_conflict(&desired, [self.config.options.http_port, self.config.options.https_port]));
            let certificates = certificates(&secrets, &payloads);
            let ((services, details), containers) = (services(&desired, &routed), containers(&desired));
            let config = Config {
                users_files: UsersFile::select(&services, &payloads),
                services,
                details,
                containers,
                certificates,
                acme_responses: answers,
                access_log: is_logged,
                balancers,
                trusted_proxies,
            };
            if let Some(update) = next_update(&mut sent, config) {
                frames::write(&mut stream, &update).await?;
            }
        }
    }

    /// Connects to a proxy of this build, starting one if necessary. Returns `None` if none is needed any longer.
    async fn connect(&self) -> io::Result<Option<UnixStream>> {
        let connecting = async {
            let (mut is_started, mut is_told, since) = (false, false, Instant::now());
            loop {
                match handshake(&self.socket).await {
                    Ok((stream, Welcome { name })) if name == self.config.options.name() => return Ok(Some(stream)),
                    _ if !is_started && *self.routing.borrow() == Routing::Off => return Ok(None),
                    // Start a proxy if the ports are free, or if the previous proxy can hand them over. If another
                    // program, such as Traefik, holds the ports, keep polling until they are free.
                    previous if !is_started && (previous.is_ok() || self.port_error().is_none()) => {
                        spawn(&self.config.command)?;
                        is_started = true;
                    }
                    Err(_) if since.elapsed() >= CHECK_PORTS_AFTER => {
                        if let Some(error) = self.port_error() {
                            let is_other_server = !is_started && error.kind() == io::ErrorKind::AddrInUse;
                            self.in_use
                                .send_if_modified(|()| is_other_server && !std::mem::replace(&mut is_told, true));
                            self.report(Some(not_running(error.to_string())));
                        }
                    }
                    _ => {}
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        let timed_out = |_| {
            let unknown = "the new HTTP proxy does not respond; look for its errors in the daemon's log";
            self.port_error().unwrap_or_else(|| io::Error::new(io::ErrorKind::TimedOut, unknown))
        };
        timeout(START_TIMEOUT, connecting).await.map_err(timed_out)?
    }

    /// Checks whether the proxy's ports can be bound. If not, returns the error that a new proxy would get.
    fn port_error(&self) -> Option<io::Error> {
        let error = |port| {
            let source = ports::check(port).err()?;
            let (kind, found) = (source.kind(), self.foreign_use.borrow());
            let mut held = found.iter().flat_map(|found| &found.ports);
            let message = match held.find(|held| (held.protocol, held.port) == (Protocol::Tcp, port)) {
                Some(held) => format!(
                    "cannot listen on port {port} for HTTP routes, because container {} has it; to free the port, run \
                     `{}` on that node",
                    held.container,
                    held.stop_command()
                ),
                None => DaemonError::RoutePort { port, source }.to_string(),
            };
            Some(io::Error::new(kind, message))
        };
        error(self.config.options.http_port).or_else(|| error(self.config.options.https_port))
    }

    fn report(&self, error: Option<ProxyError>) {
        seams::send_if_changed(&self.error, error);
    }

    async fn release(&self) -> io::Result<()> {
        self.report(None);
        leave(&self.socket).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use model::testing::{self, id};

    #[test]
    fn published_custom_port_is_a_conflict() {
        let (mut desired, mut ingress) = (network::testing::no_networks(), testing::network("ingress"));
        ingress.spec.ingress = true;
        desired.networks.insert(ingress.id.clone(), Arc::new(ingress.clone()));
        network::testing::put_service(&mut desired, &ingress.id, 1, "web", "10.0.0.2");
        network::testing::publish(&mut desired, &ingress.id, 1, 8081);
        assert_eq!(port_conflict(&desired, [8080, 8443]), None);
        for ports in [[8081, 443], [80, 8081]] {
            let error = port_conflict(&desired, ports).unwrap();
            assert!(error.is_port_published);
            assert!(error.message.starts_with("its port is published by service web"), "{error:?}");
        }
        for (bound, is_conflict) in [(desired.data_path, true), (IpAddr::from([127, 0, 0, 9]), false)] {
            desired.services.values_mut().for_each(|record| Arc::make_mut(record).ports[0].host_ips = [bound].into());
            assert_eq!(port_conflict(&desired, [8081, 443]).is_some(), is_conflict, "{bound}");
        }
    }

    // Promise: rollout-lost
    #[test]
    fn containers_are_listed_until_they_exit() {
        let mut desired = DesiredNetworks::empty(IpAddr::from([192, 0, 2, 1]), 4789);
        assert_eq!(containers(&desired), None);
        let mut network = testing::network("ingress");
        network.spec.ingress = true;
        let ingress = network.id.clone();
        desired.networks.insert(ingress.clone(), Arc::new(network));
        let address = |number: u8| IpAddr::from([10, 0, 0, number]);
        for (number, is_ready, is_yet_to_start) in [(1_u8, true, false), (2, false, false), (3, false, true)] {
            let endpoint = model::EndpointRecord {
                network: ingress.clone(),
                task: id(number.into()),
                service: id(1),
                is_standalone: false,
                default_route_port: Some(if is_ready { 3000 } else { 80 }),
                name: "web".into(),
                aliases: Vec::new(),
                addresses: vec![address(number)],
                node: id(1),
                data_path: desired.data_path,
                is_ready,
                is_yet_to_start,
                is_starting: false,
                awaits_health_check: false,
                is_confined: false,
                network_order: 0,
            };
            desired.endpoints.insert(endpoint.into());
        }
        assert_eq!(containers(&desired), Some([address(1), address(2)].into()));
        let routed = RoutedService {
            id: id(1),
            name: "web".into(),
            labels: BTreeMap::new(),
            canary_tasks: [id(1)].into(),
            canary_percent: 10,
        };
        let (services, details) = services(&desired, &[routed]);
        assert_eq!(details["web"].tasks, [TaskDetails { id: id(1), is_canary: true, node: Some(id(1)) }]);
        assert_eq!(services[0].tasks, [TaskAddress { address: address(1), is_local: true }]);
        assert_eq!(services[0].port, 3000, "only ready tasks choose the default port");
    }

    // Promise: route-health
    #[tokio::test]
    async fn occupied_port_is_reported_until_routes_are_off() {
        let (directory, occupied) = (tempfile::tempdir().unwrap(), ports::open(0).unwrap());
        let https_port = ports::number(&occupied).unwrap();
        let keep = ProxyOptions { dir: directory.path().to_owned(), http_port: 0, https_port };
        let (networks, tasks) = (NodeNetworks::default(), Tasks::new());
        let config = ProxyConfig { options: keep, command: vec!["false".into()] };
        let mut supervisor = ProxySupervisor::new(&networks, config, &tasks);
        let mut errors = networks.proxy_error.subscribe();
        tokio::select! {
            biased;
            _ = errors.wait_for(Option::is_some) => {}
            _ = supervisor.sync() => {}
        }
        let error = errors.borrow().clone().unwrap().message;
        assert!(error.starts_with(&format!("cannot listen on port {https_port} ")), "{error}");
        supervisor.release().await.unwrap();
        assert_eq!(*errors.borrow(), None);
    }

    #[tokio::test]
    async fn proxy_starts_when_its_port_is_released() {
        let (directory, occupied) = (tempfile::tempdir().unwrap(), ports::open(0).unwrap());
        let (https_port, started) = (ports::number(&occupied).unwrap(), directory.path().join("started"));
        let options = ProxyOptions { dir: directory.path().to_owned(), http_port: 0, https_port };
        let (networks, tasks) = (NodeNetworks::default(), Tasks::new());
        let config = ProxyConfig { options, command: vec!["touch".into(), started.clone().into()] };
        let supervisor = ProxySupervisor::new(&networks, config, &tasks);
        let mut errors = networks.proxy_error.subscribe();
        let releasing = async {
            drop(errors.wait_for(Option::is_some).await);
            assert!(!started.exists());
            drop(occupied);
            while !started.exists() {
                sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = releasing => {}
            _ = supervisor.connect() => panic!("the attempt ended without starting the proxy"),
        }
    }

    #[test]
    fn container_only_changes_send_a_small_update() {
        let (mut sent, no_containers) = (None, Config { containers: Some(BTreeSet::new()), ..Config::default() });
        assert!(
            matches!(next_update(&mut sent, no_containers.clone()), Some(ProxyCommand::Configure(config)) if config == no_containers)
        );
        assert!(next_update(&mut sent, no_containers.clone()).is_none());
        assert!(matches!(next_update(&mut sent, Config::default()), Some(ProxyCommand::Containers(None))));
        let logged = Config { access_log: true, ..no_containers };
        assert!(
            matches!(next_update(&mut sent, logged.clone()), Some(ProxyCommand::Configure(config)) if config == logged)
        );
        assert!(next_update(&mut sent, logged).is_none());
    }
}
