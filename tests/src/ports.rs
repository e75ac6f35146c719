//! TCP ports for the servers that tests start as separate programs.

use crate::Outcome;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::sync::atomic::{AtomicU32, Ordering};

/// Below the ports that a swarm publishes by itself, and below Linux's ephemeral ports. The kernel could give one of
/// those to any other socket before the server binds it.
const PORTS: Range<u32> = 20_000..30_000;

/// Returns an unused port. Each call continues after the previous one, so concurrent tests get different ports.
///
/// # Errors
/// Fails if no port can be bound.
pub fn free_port() -> Outcome<u16> {
    static TRIED: AtomicU32 = AtomicU32::new(0);
    let count = PORTS.end - PORTS.start;
    // Concurrent processes start at different ports.
    let first = std::process::id() % 100 * 100;
    let next = |_| u16::try_from(PORTS.start + (first + TRIED.fetch_add(1, Ordering::Relaxed)) % count).ok();
    let port = PORTS.filter_map(next).find(|port| TcpListener::bind((Ipv4Addr::UNSPECIFIED, *port)).is_ok());
    port.ok_or_else(|| format!("no TCP port in {PORTS:?} is free"))
}
