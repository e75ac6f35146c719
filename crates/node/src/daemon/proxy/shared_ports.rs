//! Leaves the proxy's ports to another server on the host while the swarm has no route.
//!
//! The ports are *shared* once a container outside the swarm, even a stopped one, publishes one of them, or another
//! program is found to listen there. The proxy then runs only while the swarm has routes. A file records this, because
//! `docker compose down` leaves no container. It is deleted when the node is no longer meant to run a proxy.
//! On other hosts the proxy also runs without routes, so that it answers the health checks of load balancers.

use agent::Routing;
use model::ForeignUse;
use seams::Disk;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;

/// Derives the routing that the proxy follows from the one that the managers send.
pub(super) struct SharedPorts {
    pub(super) ports: [u16; 2],
    pub(super) disk: Arc<dyn Disk>,
    /// The file that exists while the ports are shared.
    pub(super) file: PathBuf,
    pub(super) assigned: watch::Receiver<Routing>,
    pub(super) foreign_use: watch::Receiver<Option<ForeignUse>>,
    /// Changes whenever the proxy cannot start because a port is in use.
    pub(super) in_use: watch::Receiver<()>,
}

impl SharedPorts {
    /// Keeps `effective` up to date.
    pub(super) async fn run(mut self, effective: watch::Sender<Routing>) {
        let (mut was_shared, mut is_in_use) = (matches!(self.disk.read(&self.file).await, Ok(Some(_))), false);
        loop {
            let assigned = self.assigned.borrow_and_update().clone();
            let claims = |found: &ForeignUse| self.ports.iter().any(|port| found.claimed_ports.contains(port));
            let is_claimed = self.foreign_use.borrow_and_update().as_ref().map(claims);
            let is_shared = match assigned {
                Routing::Unknown => was_shared,
                Routing::Off => false,
                Routing::On { .. } => was_shared || is_in_use || is_claimed == Some(true),
            };
            let routing = match &assigned {
                Routing::On { services, .. } if services.is_empty() && is_shared => Routing::Off,
                Routing::On { services, .. } if services.is_empty() && is_claimed.is_none() => Routing::Unknown,
                _ => assigned,
            };
            seams::send_if_changed(&effective, routing);
            if std::mem::replace(&mut was_shared, is_shared) != is_shared {
                self.save(is_shared).await;
            }
            is_in_use = tokio::select! {
                biased;
                Ok(()) = self.assigned.changed() => false,
                Ok(()) = self.foreign_use.changed() => false,
                Ok(()) = self.in_use.changed() => true,
                else => return,
            };
        }
    }

    async fn save(&self, is_shared: bool) {
        let saved = if is_shared {
            let [http, https] = self.ports;
            tracing::info!(
                "another server uses port {http} or {https}, so the HTTP proxy runs only while there are routes"
            );
            self.disk.write_atomic(&self.file, bytes::Bytes::new(), 0o600).await
        } else {
            self.disk.remove(&self.file).await
        };
        if let Err(error) = saved {
            tracing::warn!(%error, "failed to record in {} whether the HTTP proxy shares its ports", self.file.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use agent::{NodeNetworks, RoutedService};
    use std::path::Path;

    fn on(routes: usize) -> Routing {
        let (id, name) = (model::testing::id(1), "web".into());
        let service = RoutedService { id, name, labels: [].into(), canary_tasks: [].into(), canary_percent: 0 };
        Routing::On {
            certificates: [].into(),
            acme_challenges: [].into(),
            services: vec![service; routes],
            access_log: false,
            load_balancers: Vec::new(),
            trusted_proxies: Vec::new(),
        }
    }

    /// Returns the routing of a daemon that has just started. `claimed` is the port of a foreign container.
    async fn start(dir: &Path, assigned: Routing, claimed: Option<u16>, is_in_use: bool) -> Routing {
        let (node, (sender, in_use)) = (NodeNetworks::default(), watch::channel(()));
        node.routing.send_replace(assigned);
        node.foreign_use
            .send_replace(claimed.map(|port| ForeignUse { claimed_ports: [port].into(), ..Default::default() }));
        sender.send_if_modified(|()| is_in_use);
        let (assigned, foreign_use) = (node.routing.subscribe(), node.foreign_use.subscribe());
        drop((node, sender));
        let (disk, effective) = (Arc::new(seams::real::FileDisk), watch::Sender::default());
        let shared = SharedPorts { ports: [80, 443], disk, file: dir.join("shared"), assigned, foreign_use, in_use };
        shared.run(effective.clone()).await;
        effective.borrow().clone()
    }

    #[tokio::test]
    async fn proxy_needs_routes_once_another_server_had_its_port() {
        let dir = tempfile::tempdir().unwrap();
        for (step, assigned, claimed, is_in_use, expected) in [
            ("the engine has yet to answer", on(0), None, false, Routing::Unknown),
            ("routes do not wait for it", on(1), None, false, on(1)),
            ("another port is no obstacle", on(0), Some(8080), false, on(0)),
            ("a site has the port", on(0), Some(443), false, Routing::Off),
            ("no manager answers", Routing::Unknown, None, false, Routing::Unknown),
            ("the site is removed", on(0), Some(8080), false, Routing::Off),
            ("a stack has routes", on(1), Some(443), false, on(1)),
            ("the stack is removed", on(0), Some(8080), false, Routing::Off),
            ("the proxy is turned off", Routing::Off, Some(8080), false, Routing::Off),
            ("and on again", on(0), Some(8080), false, on(0)),
            ("a program has the port", on(0), Some(8080), true, Routing::Off),
        ] {
            assert_eq!(start(dir.path(), assigned, claimed, is_in_use).await, expected, "{step}");
        }
    }
}
