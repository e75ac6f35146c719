//! What a proxy was told last, in the form in which requests find their task.

use crate::certificates::Certificates;
use crate::config::{Config, TaskAddress};
use crate::headers::Client;
use crate::task::Task;
use ipnet::IpNet;
use routes::{Asked, Judge, Labels, Protocol, Reading, Resolution, Route, Table, Taken};
use rustls::sign::CertifiedKey;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};

/// What tells tasks apart: their port, what they speak there, and whether they are on this node.
type Key = (SocketAddr, Protocol, bool);

/// One state of the routes, and of who is behind them. It never changes: another one takes its place.
#[derive(Default)]
pub(crate) struct Site {
    routes: Arc<Routes>,
    /// By their positions in the table.
    services: Vec<Service>,
    /// All tasks, which keep their connections from one state to the next.
    tasks: BTreeMap<Key, Arc<Task>>,
    /// Those of states before, which get no new requests, as long as something is under way with them. They may come
    /// back.
    leaving: BTreeMap<Key, Weak<Task>>,
    /// Who decides on requests: a service's name, and its tasks.
    judges: BTreeMap<Judge, (String, Vec<Arc<Task>>)>,
    pub(crate) certificates: Certificates,
    /// What authorities want to hear.
    pub(crate) answers: BTreeMap<String, String>,
    /// What they want to be shown over TLS, by host.
    pub(crate) challenges: BTreeMap<String, Arc<CertifiedKey>>,
    /// Each request has a line in the log.
    pub(crate) is_logged: bool,
    /// Who says by the PROXY protocol who the client is.
    pub(crate) balancers: Vec<IpNet>,
    /// Who says the same in headers.
    pub(crate) trusted_proxies: Vec<IpNet>,
}

/// What the labels of all services ask for.
#[derive(Default)]
struct Routes {
    /// Those of each service.
    labels: Vec<Labels>,
    table: Table,
    /// Where the routes of each service end.
    ends: Vec<Vec<End>>,
    /// Who decides on requests.
    judges: BTreeSet<Judge>,
    /// Those that several services have.
    taken: Vec<Taken>,
}

/// A service that has routes.
struct Service {
    /// Its name.
    name: String,
    /// The port for routes that name none.
    port: u16,
    /// Its tasks that take requests, by the port that a route names, and what they speak there.
    tasks: BTreeMap<(u16, Protocol), Vec<Arc<Task>>>,
    /// Its tasks and those of other services, by the routes that they share.
    shared: BTreeMap<String, Vec<Arc<Task>>>,
}

/// Whom a request is for.
pub(crate) struct Found<'a> {
    pub(crate) route: &'a Route,
    /// The service's name.
    pub(crate) service: &'a str,
    /// Its tasks that take requests.
    pub(crate) tasks: &'a [Arc<Task>],
}

/// Tasks by their addresses, and those of the state before.
struct Tasks<'a> {
    before: &'a Site,
    all: BTreeMap<Key, Arc<Task>>,
}

/// Where a route's requests end.
struct End {
    route: String,
    port: Option<u16>,
    protocol: Protocol,
}

/// Has services take the requests of a route together that they share.
fn share(services: &mut [Service], Routes { ends, taken, .. }: &Routes) {
    for Taken { service, route, by_service, by_route, .. } in taken.iter().filter(|taken| taken.is_shared) {
        let tasks = |at: usize, route: &str| {
            let end = ends.get(at)?.iter().find(|end| end.route == route)?;
            Some(services.get(at)?.tasks(end.port, end.protocol).to_vec())
        };
        let (Some(own), Some(more)) = (tasks(*by_service, by_route), tasks(*service, route)) else { continue };
        if let Some(owner) = services.get_mut(*by_service) {
            owner.shared.entry(by_route.clone()).or_insert(own).extend(more);
        }
    }
}

// === impl Tasks ===

impl Tasks<'_> {
    /// Those that there were, and are no more.
    fn leaving(&self) -> BTreeMap<Key, Weak<Task>> {
        let before = self.before.tasks.iter().map(|(key, task)| (*key, Arc::downgrade(task)));
        let earlier = self.before.leaving.iter().map(|(key, task)| (*key, Weak::clone(task)));
        let known = before.chain(earlier.filter(|(_, task)| task.strong_count() > 0));
        known.filter(|(key, _)| !self.all.contains_key(key)).collect()
    }

    /// This port of these tasks.
    fn at(&mut self, port: u16, protocol: Protocol, tasks: &[TaskAddress]) -> Vec<Arc<Task>> {
        let mut one = |at: &TaskAddress| {
            let address = SocketAddr::new(at.address, port);
            let key = (address, protocol, at.is_here);
            let known = self.before.tasks.get(&key).cloned();
            // Its node may have missed a few pulses: what is under way with it still counts.
            let known = known.or_else(|| self.before.leaving.get(&key)?.upgrade());
            let task = known.unwrap_or_else(|| Arc::new(Task::new(address, at.is_here)));
            Arc::clone(self.all.entry(key).or_insert(task))
        };
        tasks.iter().map(&mut one).collect()
    }
}

// === impl Routes ===

impl Routes {
    /// Those that these labels ask for. They are the same as `before` where only tasks have come and gone.
    fn after(before: &Arc<Routes>, labels: Vec<Labels>) -> Arc<Routes> {
        if labels == before.labels {
            return Arc::clone(before);
        }
        // What is wrong with labels, managers tell users.
        let readings = routes::read(&labels);
        let ends = |reading: &Reading| reading.routes.iter().map(End::of).collect();
        let ends: Vec<Vec<End>> = readings.iter().map(ends).collect();
        let routes = readings.iter().flat_map(|reading| &reading.routes);
        let judges: BTreeSet<Judge> = routes.flat_map(|route| route.on_the_way.authenticators()).cloned().collect();
        // Which routes are an older service's alone, managers tell users.
        let (table, taken) = Table::new(readings);
        Arc::new(Routes { labels, table, ends, judges, taken })
    }
}

// === impl End ===

impl End {
    fn of(route: &Route) -> End {
        End { route: route.name.clone(), port: route.port, protocol: route.protocol }
    }
}

// === impl Service ===

impl Service {
    /// Its tasks, as a route wants to have them.
    fn tasks(&self, port: Option<u16>, protocol: Protocol) -> &[Arc<Task>] {
        self.tasks.get(&(port.unwrap_or(self.port), protocol)).map_or(&[], Vec::as_slice)
    }
}

// === impl Site ===

impl Site {
    /// What follows `before`.
    pub(crate) fn after(before: &Site, mut config: Config) -> Site {
        let labels = config.services.iter_mut().map(|service| std::mem::take(&mut service.labels));
        let routes = Routes::after(&before.routes, labels.collect());
        let (mut services, mut tasks) = (Vec::new(), Tasks { before, all: BTreeMap::new() });
        let mut judges = BTreeMap::new();
        for judge in &routes.judges {
            let found = match &judge.resolution {
                Resolution::Service(name) => config.services.iter().find(|service| service.name == *name),
                Resolution::Failed => None,
                Resolution::Unavailable => {
                    // Under an older manager, only tasks of services that have routes can be reached.
                    let candidates = config.services.iter().zip(&routes.ends).filter(|(_, ends)| !ends.is_empty());
                    judge.find(candidates.map(|(service, _)| (service, service.name.as_str())))
                }
            };
            if let Some(service) = found {
                let tasks = tasks.at(judge.port, judge.protocol, &service.tasks);
                judges.insert(judge.clone(), (service.name.clone(), tasks));
            }
        }
        for (service, ends) in std::mem::take(&mut config.services).into_iter().zip(&routes.ends) {
            let mut by_port = BTreeMap::new();
            for End { port, protocol, .. } in ends {
                let (port, protocol) = (port.unwrap_or(service.port), *protocol);
                by_port.entry((port, protocol)).or_insert_with(|| tasks.at(port, protocol, &service.tasks));
            }
            services.push(Service { name: service.name, port: service.port, tasks: by_port, shared: BTreeMap::new() });
        }
        share(&mut services, &routes);
        let certificates = Certificates::after(&before.certificates, &config.certificates);
        let Config { containers, answers, is_logged, balancers, trusted_proxies, .. } = config;
        let challenges = answers.iter().filter_map(|(asked, answer)| {
            let host = asked.strip_suffix(ca::ACME_PORT)?;
            let made = ca::challenge_certificate(host, answer);
            let made = made.inspect_err(|error| tracing::warn!(host, %error, "an authority cannot be answered"));
            Some((host.to_owned(), made.ok()?))
        });
        let challenges = challenges.collect();
        let (leaving, tasks) = (tasks.leaving(), tasks.all);
        let site = Site {
            routes,
            services,
            tasks,
            leaving,
            judges,
            certificates,
            answers,
            challenges,
            is_logged,
            balancers,
            trusted_proxies,
        };
        site.tell(containers.as_ref());
        site
    }

    /// Tells each task whether its container is there: what is under way with others ends.
    pub(crate) fn tell(&self, containers: Option<&BTreeSet<IpAddr>>) {
        let leaving = self.leaving.values().filter_map(Weak::upgrade);
        for task in self.tasks.values().cloned().chain(leaving) {
            task.tell(containers.is_none_or(|there| there.contains(&task.address.ip())));
        }
    }

    /// The service that a request is for, and its tasks; `None` when no route means the request.
    pub(crate) fn find(&self, with_tls: bool, asked: &Asked<'_>) -> Option<Found<'_>> {
        let (at, route) = self.routes.table.find(with_tls, asked)?;
        let service = self.services.get(at)?;
        let shared = service.shared.get(&route.name).map(Vec::as_slice);
        let tasks = shared.unwrap_or_else(|| service.tasks(route.port, route.protocol));
        Some(Found { route, service: &service.name, tasks })
    }

    /// The same for a client. Where a proxy in front has passed its request on, routes without TLS are meant as well: it may have ended there.
    pub(crate) fn find_for(&self, client: Client, asked: &Asked<'_>) -> Option<Found<'_>> {
        let found = self.find(client.with_tls, asked);
        let plain = client.is_behind_proxy.then(|| self.find(false, asked)).flatten();
        // Traefik applies the routers of the port that the request arrives at, so their restrictions still hold.
        let restricts =
            |plain: &Route, secure: &Route| plain.is_stricter_than(secure) && !plain.on_the_way.requires_https();
        match (found, plain) {
            (Some(secure), Some(plain)) if client.is_offloaded && restricts(plain.route, secure.route) => Some(plain),
            (found, plain) => found.or(plain),
        }
    }

    /// Returns true if the route on port 443 for a request is stricter than its route on port 80.
    pub(crate) fn is_stricter_with_tls(&self, plain: &Route, asked: &Asked<'_>) -> bool {
        self.routes.table.stricter_with_tls(plain, asked).is_some()
    }

    /// Who decides on requests: the service's name, and its tasks.
    pub(crate) fn judge(&self, judge: &Judge) -> Option<(&str, &[Arc<Task>])> {
        self.judges.get(judge).map(|(service, tasks)| (service.as_str(), tasks.as_slice()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config;

    /// A service with these tasks, and who is there at all.
    fn told(tasks: &[IpAddr], containers: Option<&[IpAddr]>) -> Config {
        let service = config::Service {
            name: "web".into(),
            labels: [("swarmlite.route".to_owned(), "a.org".to_owned())].into(),
            port: 80,
            tasks: tasks.iter().map(|address| TaskAddress { address: *address, is_here: true }).collect(),
        };
        let containers = containers.map(|all| all.iter().copied().collect());
        Config { services: vec![service], containers, ..Config::default() }
    }

    // Promise: rollout-lost
    #[test]
    fn a_task_that_leaves_may_finish_while_its_container_is_there() {
        let (there, nobody): (&[IpAddr], &[IpAddr]) = (&[IpAddr::from([10, 0, 0, 2])], &[]);
        let mut site = Site::after(&Site::default(), told(there, Some(there)));
        let task = site.tasks.values().next().cloned().unwrap();
        for (containers, is_there) in [
            (None, true),
            (Some(there), true),
            (Some(nobody), false),
            (Some(nobody), false),
            (Some(there), true),
            (Some(nobody), false),
        ] {
            site = Site::after(&site, told(nobody, containers));
            assert_eq!(task.missing.borrow().is_none(), is_there, "{containers:?}");
        }
        drop(task);
        assert!(Site::after(&site, told(nobody, None)).leaving.is_empty(), "nothing is under way with it");
    }

    #[test]
    fn labels_are_read_again_when_they_have_changed() {
        let before = Site::after(&Site::default(), told(&[IpAddr::from([10, 0, 0, 2])], None));
        let mut config = told(&[], None);
        assert!(Arc::ptr_eq(&before.routes, &Site::after(&before, config.clone()).routes));
        config.services[0].labels = [("swarmlite.route".to_owned(), "b.org".to_owned())].into();
        let after = Site::after(&before, config);
        for (host, is_there) in [("a.org", false), ("b.org", true)] {
            let found = after.find(true, &Asked { host, path: "/", method: "GET" });
            assert_eq!(found.is_some(), is_there, "{host}");
        }
    }

    // Promise: proxy-tasks
    #[test]
    fn a_task_that_comes_back_is_as_busy_as_it_was() {
        let (there, nobody): (&[IpAddr], &[IpAddr]) = (&[IpAddr::from([10, 0, 0, 2])], &[]);
        let mut site = Site::after(&Site::default(), told(there, Some(there)));
        let busy = site.tasks.values().next().unwrap().begin();
        for (tasks, containers) in [(nobody, there), (nobody, nobody), (there, there)] {
            site = Site::after(&site, told(tasks, Some(containers)));
        }
        let task = site.tasks.values().next().unwrap();
        assert_eq!((task.under_way(), task.missing.borrow().is_none()), (1, true));
        assert!(site.leaving.is_empty());
        drop(busy);
        assert_eq!(task.under_way(), 0);
    }
}
