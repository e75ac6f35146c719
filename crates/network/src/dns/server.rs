//! The UDP and TCP loops of a DNS server, on sockets that the caller has bound. The server resolves swarm names itself
//! and forwards other queries. Queries from a new container are held (delayed) until its load balancing rules exist.

use super::resolvers::{read_message, write_message};
use super::response::error_response;
use super::{DnsState, QueryOutcome, Resolvers, Transport, respond};
use crate::fabric::DnsSockets;
use model::NetworkId;
use seams::{Backoff, BoxStream, DatagramSocket, Listener, Rand, Tasks};
use simple_dns::RCODE;
use sources::ConnectionLimiter;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The maximum size of a UDP query. A name has at most 255 bytes.
const MAX_QUERY_BYTES: usize = 4096;
/// The maximum number of UDP queries being forwarded or held: in total, and from one container.
const MAX_PENDING_QUERIES: (usize, usize) = (1024, 256);
/// The maximum number of open TCP connections: in total, and from one container.
const MAX_CONNECTIONS: (usize, usize) = (256, 32);
/// The timeout for reading or writing a message on a TCP connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const ERROR_BACKOFF: Backoff = Backoff { initial: Duration::from_millis(10), max: Duration::from_secs(1) };

/// Serves the containers of one network.
#[derive(Clone)]
pub struct DnsServer {
    network: NetworkId,
    /// The container's address, if this server runs inside a container. There, queries come from a loopback address,
    /// which does not identify the client.
    client: Option<IpAddr>,
    dns: Arc<DnsState>,
    resolvers: Arc<Resolvers>,
    rand: Arc<dyn Rand>,
    pending: ConnectionLimiter,
    tasks: Tasks,
}

// === impl DnsServer ===

impl DnsServer {
    /// Starts serving on sockets in the network's namespace, until `tasks` stop.
    pub fn start(
        network: NetworkId,
        dns: Arc<DnsState>,
        resolvers: Arc<Resolvers>,
        rand: Arc<dyn Rand>,
        sockets: DnsSockets,
        tasks: &Tasks,
    ) {
        let pending = ConnectionLimiter::new(MAX_PENDING_QUERIES.0, MAX_PENDING_QUERIES.1);
        let server = DnsServer { network, client: None, dns, resolvers, rand, pending, tasks: tasks.clone() };
        server.serve(sockets, tasks);
    }

    /// Starts serving one container on sockets inside it.
    pub(crate) fn start_in_container(
        (network, client): (NetworkId, IpAddr),
        dns: Arc<DnsState>,
        resolvers: Arc<Resolvers>,
        rand: Arc<dyn Rand>,
        sockets: DnsSockets,
        tasks: &Tasks,
    ) {
        let pending = ConnectionLimiter::new(MAX_PENDING_QUERIES.1, MAX_PENDING_QUERIES.1);
        let client = Some(client);
        let server = DnsServer { network, client, dns, resolvers, rand, pending, tasks: tasks.clone() };
        server.serve(sockets, tasks);
    }

    fn serve(self, (datagrams, connections): DnsSockets, tasks: &Tasks) {
        tasks.spawn("DNS over UDP", self.clone().serve_udp(datagrams.into()));
        tasks.spawn("DNS over TCP", self.serve_tcp(connections));
    }

    async fn serve_udp(self, socket: Arc<dyn DatagramSocket>) {
        let mut buffer = vec![0; MAX_QUERY_BYTES];
        let mut failures = 0;
        loop {
            let (length, from) = match socket.recv_from(&mut buffer).await {
                Ok(received) => received,
                Err(error) => {
                    failures += 1;
                    tracing::debug!(network = %self.network, %error, "failed to receive a DNS query");
                    sleep(ERROR_BACKOFF.delay(failures)).await;
                    continue;
                }
            };
            failures = 0;
            let message = &buffer[..length];
            let is_held = self.dns.is_held(&self.network, self.client.unwrap_or(from.ip()));
            // Treat a held query like a forwarded query, so that it waits in a separate task.
            let outcome =
                if is_held { QueryOutcome::Forward } else { self.respond_locally(from.ip(), Transport::Udp, message) };
            match outcome {
                // The client retries if the response is lost.
                QueryOutcome::Reply(bytes) => drop(socket.send_to(&bytes, from).await),
                QueryOutcome::Ignore => {}
                QueryOutcome::Forward => {
                    let (server, socket, message) = (self.clone(), socket.clone(), message.to_vec());
                    let Some(slot) = self.pending.try_acquire(from.ip()) else {
                        if let QueryOutcome::Reply(bytes) = error_response(&message, RCODE::ServerFailure) {
                            drop(socket.send_to(&bytes, from).await);
                        }
                        continue;
                    };
                    self.tasks.isolated().spawn("pending DNS query", async move {
                        if let Some(bytes) = server.resolve(from.ip(), Transport::Udp, &message).await {
                            drop(socket.send_to(&bytes, from).await);
                        }
                        drop(slot);
                    });
                }
            }
        }
    }

    async fn serve_tcp(self, listener: Box<dyn Listener>) {
        let slots = ConnectionLimiter::new(MAX_CONNECTIONS.0, MAX_CONNECTIONS.1);
        let mut failures = 0;
        loop {
            match listener.accept().await {
                Ok((stream, from)) => {
                    failures = 0;
                    // A connection beyond the limit is closed, and the client retries.
                    let Some(slot) = slots.try_acquire(from.ip()) else { continue };
                    let server = self.clone();
                    self.tasks.isolated().spawn("DNS connection", async move {
                        server.serve_connection(stream, from).await;
                        drop(slot);
                    });
                }
                Err(error) => {
                    failures += 1;
                    tracing::debug!(network = %self.network, %error, "failed to accept a DNS connection");
                    sleep(ERROR_BACKOFF.delay(failures)).await;
                }
            }
        }
    }

    async fn serve_connection(&self, mut stream: BoxStream, from: SocketAddr) {
        while let Ok(Ok(message)) = timeout(IDLE_TIMEOUT, read_message(&mut stream)).await {
            let Some(reply) = self.resolve(from.ip(), Transport::Tcp, &message).await else { return };
            if !matches!(timeout(IDLE_TIMEOUT, write_message(&mut stream, &reply)).await, Ok(Ok(()))) {
                return;
            }
        }
    }

    fn respond_locally(&self, from: IpAddr, transport: Transport, message: &[u8]) -> QueryOutcome {
        let from = self.client.unwrap_or(from);
        respond(&self.dns.zones(), &self.network, from, transport, message, &*self.rand)
    }

    /// Waits while the client's queries are held, and then responds locally or forwards the query. Returns `None` if
    /// the message is ignored.
    async fn resolve(&self, from: IpAddr, transport: Transport, message: &[u8]) -> Option<Vec<u8>> {
        let from = self.client.unwrap_or(from);
        self.dns.wait_for_release(&self.network, from).await;
        let outcome = match self.respond_locally(from, transport, message) {
            // The query must go to the container's custom DNS servers. If this server runs outside the container, the
            // Docker engine relayed the query, and SERVFAIL makes the engine try those servers next. If it runs inside,
            // the query bypassed the engine, so the next arm forwards it to the engine.
            QueryOutcome::Forward if self.client.is_none() && self.dns.has_custom_dns(&self.network, from) => {
                error_response(message, RCODE::ServerFailure)
            }
            QueryOutcome::Forward => match self.resolvers.forward(message, transport).await {
                Some(bytes) => QueryOutcome::Reply(bytes),
                None => error_response(message, RCODE::ServerFailure),
            },
            outcome => outcome,
        };
        if let QueryOutcome::Reply(bytes) = outcome { Some(bytes) } else { None }
    }
}
