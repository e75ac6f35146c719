//! Forwards connections for TCP routes. A TCP route matches connections on the TLS port by server name (SNI) and sends
//! them to a task of a swarm service. The proxy either terminates TLS or passes it through.

use crate::backend::LoadGuard;
use crate::failover::connect;
use crate::forward::Forwarder;
use crate::pool::BackendWait;
use crate::proxy_protocol;
use crate::record::RequestRecord;
use crate::sticky::Session;
use crate::tls::{POSTGRES_SSL_ACCEPTED, POSTGRES_SSL_REQUEST};
use http::StatusCode;
use routes::{Protocol, TcpRoute};
use seams::{BoxStream, Stream};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{timeout, timeout_at};

/// The timeout for sending the preamble to a task. Depending on the connection, the preamble contains a PROXY protocol
/// header, PostgreSQL's request for TLS, and the bytes that the proxy has already read from the client.
const PREAMBLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A client that a TCP route has admitted.
pub(crate) struct TcpClient {
    pub(crate) stream: BoxStream,
    pub(crate) address: SocketAddr,
    pub(crate) server_name: String,
    /// The bytes that the proxy has consumed and that the task must receive first.
    pub(crate) replay: Vec<u8>,
    /// Whether the task expects PostgreSQL's request for TLS before the bytes in `replay`.
    pub(crate) is_postgres: bool,
}

// === impl Forwarder ===

impl Forwarder {
    /// Connects a client to a task, and copies data until both sides have closed or the task's container is gone.
    pub(crate) async fn forward_tcp(
        &self,
        route: &TcpRoute,
        mut client: TcpClient,
        record: &mut RequestRecord<'_>,
    ) -> io::Result<()> {
        let connected = self.connect_tcp(route, &client.server_name, client.address, record).await;
        record.count_response(connected.is_none());
        record.set_status(if connected.is_some() { 0 } else { StatusCode::SERVICE_UNAVAILABLE.as_u16() });
        let (mut task, _busy) = connected.ok_or_else(|| io::Error::other("failed to connect to any task"))?;
        let header =
            route.proxy_protocol.map(|version| proxy_protocol::header(version, client.address, self.https_port));
        let (header, replay) = (header.transpose()?.unwrap_or_default(), std::mem::take(&mut client.replay));
        timeout(PREAMBLE_TIMEOUT, send_preamble(&mut task, header, client.is_postgres, replay)).await??;
        tokio::io::copy_bidirectional(&mut client.stream, &mut task).await.map(drop)
    }

    async fn connect_tcp(
        &self,
        route: &TcpRoute,
        server_name: &str,
        client: SocketAddr,
        record: &mut RequestRecord<'_>,
    ) -> Option<(BoxStream, LoadGuard)> {
        let (mut wait, mut snapshot) = (BackendWait::begin(), self.snapshot.clone());
        loop {
            let current = Arc::clone(&snapshot.borrow_and_update());
            // Give up if a configuration update has changed the matching route, because the client has passed only the
            // original route's access checks. Only the port may differ, because an update can move it.
            let is_same = |other: &TcpRoute| other == route || *other == TcpRoute { port: other.port, ..route.clone() };
            let found = current.find_tcp(server_name, client.ip()).filter(|found| is_same(found.route))?;
            if record.guards.route.is_none() {
                record.guards.route = found.meter.map(|meter| self.metrics.begin(meter));
            }
            let net = self.connector.for_protocol(Protocol::Http, false);
            let mut candidates = found.backends.candidates(None, Session::default());
            while let Some(first) = candidates.next() {
                record.begin_attempt(&self.metrics, first);
                let _connecting = first.backend.track_request();
                let Ok((task, stream)) = connect(first, &candidates, net, &self.prober).await else {
                    record.fail_attempt(wait.is_task_error(first));
                    continue;
                };
                if task.backend.id != first.backend.id {
                    record.fail_attempt(false);
                    record.begin_attempt(&self.metrics, task);
                }
                return Some((Box::new(stream), task.backend.track_request()));
            }
            let _changed = timeout_at(wait.next_attempt(found.backends, &self.metrics)?, snapshot.changed()).await;
        }
    }
}

async fn send_preamble(task: &mut impl Stream, header: Vec<u8>, is_postgres: bool, replay: Vec<u8>) -> io::Result<()> {
    task.write_all(&header).await?;
    if is_postgres {
        task.write_all(&POSTGRES_SSL_REQUEST).await?;
        if task.read_u8().await? != POSTGRES_SSL_ACCEPTED {
            return Err(io::Error::other("the PostgreSQL server in the service's task does not accept TLS"));
        }
    }
    task.write_all(&replay).await
}
