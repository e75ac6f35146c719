//! The kernel's settings for links of the ingress network. Others change such settings for all links at once, so they are looked at, too.
#![allow(clippy::disallowed_methods)] // the kernel's own files, in the namespace that the threads are in

use super::{MIN_WATCH_INTERVAL, WATCH_INTERVAL};
use crate::balance::{ChangeListener, MESH_LINK};
use crate::namespace::on_thread;
use crate::overlay::CONTAINER_LINKS;
use std::io;
use std::path::{Path, PathBuf};
use tokio::time::{sleep, timeout};

/// What a link needs: a part of the path, a setting, and its value.
const SETTINGS: [(&str, &str, &str); 4] = [
    ("ipv4/conf", "forwarding", "1"),
    // The machine's own programs reach published ports at 127.0.0.1, too. (A rule keeps others from there.)
    ("ipv4/conf", "route_localnet", "1"),
    // It is an IPv4 network; no container shall find the machine by another address.
    ("ipv6/conf", "disable_ipv6", "1"),
    ("ipv4/conf", "rp_filter", "0"),
];

/// What the tunnel needs, too: who asks another node may be sent back to a container on this one, and comes with an
/// address of this node's.
const TUNNEL_SETTING: (&str, &str, &str) = ("ipv4/conf", "accept_local", "1");

fn path(kind: &str, link: &str, setting: &str) -> String {
    format!("/proc/sys/net/{kind}/{link}/{setting}")
}

/// Clients are behind the machine's other links, while their packets come through the tunnel: so it must not matter where the way back
/// leads. The stricter of a link's setting and that of all holds, but 2, which asks only for any way, goes before 1.
fn value(setting: &str, value: &'static str) -> &'static str {
    let is_strict = || std::fs::read_to_string(path("ipv4/conf", "all", setting)).is_ok_and(|all| all.trim() == "1");
    if setting == "rp_filter" && is_strict() { "2" } else { value }
}

/// Gives a link its settings. What a kernel does not have it does not need.
pub(super) async fn set(link: &str) -> io::Result<()> {
    let link = link.to_owned();
    on_thread(move || set_blocking(&link)).await
}

/// Gives all links of the ingress network theirs.
pub(super) async fn set_all() {
    let set = || {
        for link in std::fs::read_dir("/proc/sys/net/ipv4/conf")? {
            let name = link?.file_name();
            name.to_str().filter(|name| name.starts_with(CONTAINER_LINKS)).map_or(Ok(()), set_blocking)?;
        }
        Ok(())
    };
    if let Err(error) = on_thread(set).await {
        tracing::warn!(%error, "links of published ports do not have their settings");
    }
}

fn set_blocking(link: &str) -> io::Result<()> {
    let of_tunnel = (link == MESH_LINK).then_some(TUNNEL_SETTING);
    for (kind, setting, desired) in SETTINGS.into_iter().chain(of_tunnel) {
        let (path, desired) = (path(kind, link, setting), value(setting, desired));
        // Each change is told to whoever listens, and that is this program, too.
        if std::fs::read_to_string(&path).is_ok_and(|text| text.trim() == desired) {
            continue;
        }
        match std::fs::write(&path, desired) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

/// Sees to it that the links keep their settings, for as long as it is polled. A moment after a link was made, systemd
/// gives it those that the distribution has for any (`net.ipv4.conf.*.rp_filter`).
pub(super) async fn maintain() {
    let changes = ChangeListener::ipv4_settings();
    loop {
        set_all().await;
        match &changes {
            Ok(changes) => drop(timeout(WATCH_INTERVAL, changes.next()).await),
            Err(_) => sleep(WATCH_INTERVAL).await,
        }
        // Whoever insists on others shall not keep a processor busy.
        sleep(MIN_WATCH_INTERVAL).await;
    }
}

/// How many neighbours all containers of a machine may know together before the kernel takes no more, and before it
/// forgets some. Each knows everybody whom it speaks to: Linux has room for 32 containers that all know each other.
const NEIGHBOR_LIMITS: [(&str, u32); 2] = [("gc_thresh3", 65_536), ("gc_thresh2", 49_152)];

/// Has the kernel make room for them, where it has less. It is one table for all namespaces.
pub(super) async fn raise_neighbor_limits() {
    let both = ["ipv4", "ipv6"].map(|kind| PathBuf::from(format!("/proc/sys/net/{kind}/neigh/default")));
    let raised = on_thread(move || both.iter().try_for_each(|limits| raise(limits))).await;
    if let Err(error) = raised {
        tracing::warn!(%error, "containers may know few neighbours");
    }
}

fn raise(limits: &Path) -> io::Result<()> {
    for (limit, desired) in NEIGHBOR_LIMITS {
        let path = limits.join(limit);
        // Only the machine's first namespace has them.
        let Ok(text) = std::fs::read_to_string(&path) else { continue };
        if text.trim().parse().is_ok_and(|now: u32| now < desired) {
            std::fs::write(path, desired.to_string())?;
        }
    }
    Ok(())
}

/// Whether the machine passes on packets that are not for itself. Engines see to it when they start.
pub(super) async fn is_forwarding_enabled() -> bool {
    let is_on = || std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward").is_ok_and(|text| text.trim() != "0");
    on_thread(move || Ok(is_on())).await.unwrap_or(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbor_limits_are_only_raised() {
        let limits = std::env::temp_dir().join(format!("slw-neighbours-{}", std::process::id()));
        std::fs::create_dir_all(&limits).unwrap();
        let raised = |before: [&str; 2]| {
            NEIGHBOR_LIMITS
                .iter()
                .zip(before)
                .for_each(|((name, _), limit)| std::fs::write(limits.join(name), limit).unwrap());
            raise(&limits).unwrap();
            NEIGHBOR_LIMITS.map(|(name, _)| std::fs::read_to_string(limits.join(name)).unwrap())
        };
        assert_eq!(raised(["1024\n", "512\n"]), ["65536", "49152"]);
        assert_eq!(raised(["262144\n", "512\n"]), ["262144\n", "49152"]);
        std::fs::remove_dir_all(&limits).unwrap();
        raise(&limits).unwrap();
    }
}
