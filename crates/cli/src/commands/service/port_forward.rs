//! The `service port-forward` command. Each local connection is one request, for which the manager chooses a task.

use super::names::find_service;
use crate::client::{ClientError, Hijacked, escape};
use crate::context::Context;
use crate::error::{CliError, until_interrupted};
use clap::Args;
use docker_api::port_forward::{HEADER_BYTES, Header, PAYLOAD_BYTES_MAX, PortForwardRequest};
use futures::{StreamExt as _, stream};
use seams::{BoxStream, accept_with_retry};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::Instant;

/// How long a connection waits for a task or a manager, counted from its first failed attempt.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The first and the longest delay between attempts.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(1);
/// The number of connections that are served at once. Further ones wait. macOS allows 256 open files by default.
const CONNECTIONS_MAX: usize = 100;

/// Arguments of `service port-forward`.
#[derive(Args, Debug)]
pub(crate) struct PortForwardArgs {
    /// Service (uses a running task for each connection), or one of its slots, such as web.2
    #[arg(value_name = "SERVICE[.SLOT]")]
    service: String,
    /// TCP port of the task, after the local port if that differs (0 chooses a free one)
    #[arg(required = true, value_name = "[LOCAL:]REMOTE", value_parser = parse_ports)]
    ports: Vec<Ports>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Ports {
    local: u16,
    remote: u16,
}

/// The remote end of a listener.
struct Destination {
    /// The name in messages, such as `db:5432`.
    name: String,
    url: String,
    request: PortForwardRequest,
}

/// Forwards connections until the user presses Ctrl-C.
pub(crate) async fn run(ctx: &Context, args: PortForwardArgs) -> Result<(), CliError> {
    let (service, slot) = find_slot(ctx, &args.service).await?;
    let destination = |port: u16| Destination {
        name: format!("{}:{port}", args.service),
        url: format!("/swarmlite/services/{}/port-forward", escape(&service)),
        request: PortForwardRequest { port, slot: slot.clone() },
    };
    if let Some(first) = args.ports.first() {
        check(ctx, &destination(first.remote)).await?;
    }
    let (net, mut listeners, mut lines) = (seams::real::env().net, Vec::new(), Vec::new());
    for &Ports { local, remote } in &args.ports {
        let failed = |e: io::Error| {
            CliError::text(format!("cannot listen on 127.0.0.1:{local}: {e}; choose another port, as in 0:{remote}"))
        };
        let listener = net.listen(SocketAddr::from((Ipv4Addr::LOCALHOST, local))).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        listeners.push((listener, destination(remote)));
        // `localhost` may resolve to the IPv6 address first. Not every machine has that address.
        match net.listen(SocketAddr::from((Ipv6Addr::LOCALHOST, address.port()))).await {
            Ok(listener) => listeners.push((listener, destination(remote))),
            Err(e) if e.kind() == io::ErrorKind::AddrInUse => ctx.note(format!(
                "WARNING: another program listens on [::1]:{}, so connect to {address} instead of localhost",
                address.port()
            )),
            Err(_) => {}
        }
        lines.push(format!("Forwarding {address} to {}:{remote}", args.service));
    }
    let accepted = stream::select_all(listeners.iter().map(|(listener, destination)| {
        let accept = move |()| async move {
            let (local, _) = accept_with_retry("a connection", move || listener.accept()).await;
            (local, destination)
        };
        stream::repeat(()).then(accept).boxed_local()
    }));
    let serve = accepted.for_each_concurrent(CONNECTIONS_MAX, |(local, destination)| async move {
        if let Err(reason) = forward(ctx, local, destination).await {
            ctx.note(format!("failed to forward a connection to {}: {reason}", destination.name));
        }
    });
    until_interrupted(async {
        ctx.line(lines.join("\n"))?;
        serve.await;
        Ok(())
    })
    .await
}

fn parse_ports(text: &str) -> Result<Ports, String> {
    let (local, remote) = text.split_once(':').unwrap_or((text, text));
    match (local.parse::<u16>(), remote.parse::<u16>()) {
        (Ok(local), Ok(remote @ 1..)) => Ok(Ports { local, remote }),
        _ => Err("expected a port or LOCAL:REMOTE, such as 5432 or 15432:5432".to_owned()),
    }
}

/// Returns the name of the service, and the slot or an empty string.
async fn find_slot(ctx: &Context, name: &str) -> Result<(String, String), CliError> {
    if let Some(service) = find_service(ctx, name).await? {
        return Ok((service.spec.name, String::new()));
    }
    if let Some((service, slot)) = name.rsplit_once('.')
        && let Some(service) = find_service(ctx, service).await?
    {
        return Ok((service.spec.name, slot.to_owned()));
    }
    Err(CliError::text(format!("no such service: {name}")))
}

/// Fails if the manager would reject every connection.
async fn check(ctx: &Context, destination: &Destination) -> Result<(), CliError> {
    match ctx.client.post(&destination.url, &[], &destination.request).await {
        Ok(_) => Ok(()),
        Err(ClientError::Daemon { status: 503, message }) => {
            ctx.note(format!("WARNING: {message}"));
            Ok(())
        }
        // The service exists, so the daemon lacks the route.
        Err(ClientError::Daemon { status: 404, .. }) => Err(deploy::compat::unsupported("port forwarding", None)),
        Err(error) => Err(error.into()),
    }
}

async fn forward(ctx: &Context, local: BoxStream, destination: &Destination) -> Result<(), String> {
    let remote = connect(ctx, destination).await.map_err(describe)?;
    relay(local, remote).await
}

fn describe(error: ClientError) -> String {
    match error {
        ClientError::Daemon { message, .. } => message,
        error => error.to_string(),
    }
}

/// Connects to a task, and waits for one if necessary. No data has been sent yet, so an attempt is safe to repeat.
async fn connect(ctx: &Context, destination: &Destination) -> Result<Hijacked, ClientError> {
    let (mut deadline, mut delay) = (None, RETRY_DELAY_MIN);
    loop {
        let error = match ctx.client.hijack(&destination.url, &destination.request).await {
            Ok(remote) => return Ok(remote),
            Err(error) => error,
        };
        let is_temporary = match &error {
            // A task that has only just started may not listen yet.
            ClientError::Daemon { status: 502, .. } => deadline.is_some(),
            ClientError::Daemon { status, .. } => matches!(status, 500 | 503),
            ClientError::Denied(_) | ClientError::InvalidResponse { .. } => false,
            _ => true,
        };
        if !is_temporary || Instant::now() >= *deadline.get_or_insert(Instant::now() + WAIT_TIMEOUT) {
            return Err(error);
        }
        // Explain the wait once, unless it is brief.
        if delay < RETRY_DELAY_MAX && delay * 2 >= RETRY_DELAY_MAX {
            ctx.note(format!("a connection to {} is waiting: {}", destination.name, describe(error)));
        }
        tokio::time::sleep(delay).await;
        delay = (delay * 2).min(RETRY_DELAY_MAX);
    }
}

/// Copies both directions until the manager closes the connection or the local client resets its own.
async fn relay(local: BoxStream, remote: Hijacked) -> Result<(), String> {
    let (mut from_local, mut to_local) = tokio::io::split(local);
    let (mut from_remote, mut to_remote) = tokio::io::split(remote);
    let upstream = async {
        let mut frame = vec![0; HEADER_BYTES + PAYLOAD_BYTES_MAX];
        while let Ok(count) = from_local.read(&mut frame[HEADER_BYTES..]).await {
            let header = if count == 0 { Header::End } else { Header::Data(count) };
            frame[..HEADER_BYTES].copy_from_slice(&header.encode());
            let written = to_remote.write_all(&frame[..HEADER_BYTES + count]).await;
            if written.is_err() || to_remote.flush().await.is_err() || count == 0 {
                // The task's last data may still be in flight.
                std::future::pending::<()>().await;
            }
        }
    };
    let downstream = async {
        let lost = |e: io::Error| format!("the connection to the manager was lost: {e}");
        let (mut header, mut payload, mut has_ended) = ([0; HEADER_BYTES], vec![0; PAYLOAD_BYTES_MAX], false);
        loop {
            if let Err(error) = from_remote.read_exact(&mut header).await {
                return if has_ended { Ok(()) } else { Err(lost(error)) };
            }
            let delivered = match Header::decode(header) {
                Some(Header::Data(length)) => {
                    from_remote.read_exact(&mut payload[..length]).await.map_err(lost)?;
                    to_local.write_all(&payload[..length]).await
                }
                Some(Header::End) => {
                    has_ended = true;
                    // Even if the local client has closed its socket, its last data must still reach the task.
                    let _ = to_local.shutdown().await;
                    Ok(())
                }
                Some(Header::Error(length)) => {
                    from_remote.read_exact(&mut payload[..length]).await.map_err(lost)?;
                    return Err(String::from_utf8_lossy(&payload[..length]).into_owned());
                }
                None => return Err("the manager sent an invalid frame".to_owned()),
            };
            if delivered.is_err() {
                return Ok(());
            }
        }
    };
    tokio::select! {
        biased;
        () = upstream => Ok(()),
        result = downstream => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_port_defaults_to_the_remote_one() {
        for (text, local, remote) in [("5432", 5432, 5432), ("15432:5432", 15432, 5432), ("0:80", 0, 80)] {
            assert_eq!(parse_ports(text), Ok(Ports { local, remote }));
        }
        for invalid in ["", "0", "80:0", "65536", "80:", ":80", "http", "0.0.0.0:80:80", "53/udp"] {
            assert!(parse_ports(invalid).is_err(), "{invalid}");
        }
    }
}
