//! Lists the host's addresses. The node checks them every few seconds, and a listing makes the kernel describe every
//! interface, including one for each container. The list is therefore kept until the kernel reports a change.

use crate::addr::Interfaces;
use parking_lot::Mutex;
use rustix::io::Errno;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::{AddressFamily, RecvFlags, SocketFlags, SocketType, bind, recv, socket_with};
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::time::Duration;
use tokio::time::Instant;

/// The netlink groups that report changes of interfaces and addresses: `RTMGRP_LINK`, `RTMGRP_IPV4_IFADDR` and
/// `RTMGRP_IPV6_IFADDR`.
const GROUPS: u32 = 0x1 | 0x10 | 0x100;
/// The longest time that a list is kept, in case it was read during a change that the kernel had already reported.
const MAX_AGE: Duration = Duration::from_secs(30);

type Addresses = Vec<(String, IpAddr)>;

/// The interfaces of this process's network namespace.
pub(crate) struct HostInterfaces {
    /// The socket for the kernel's notifications. Without it, no list is kept.
    changes: Option<OwnedFd>,
    last: Mutex<Option<(Instant, Addresses)>>,
}

// === impl HostInterfaces ===

impl HostInterfaces {
    /// Subscribes to the kernel's notifications.
    pub(crate) fn subscribe() -> HostInterfaces {
        // `NETLINK_ROUTE` is protocol 0.
        let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None).ok();
        let changes = socket.filter(|socket| bind(socket, &SocketAddrNetlink::new(0, GROUPS)).is_ok());
        HostInterfaces { changes, last: Mutex::new(None) }
    }

    /// Discards the queued notifications. Returns false if it is certain that there were none.
    fn take_changes(&self) -> bool {
        let Some(socket) = &self.changes else { return true };
        let mut has_changed = false;
        loop {
            match recv(socket, &mut [0_u8; 1], RecvFlags::DONTWAIT) {
                // `ENOBUFS` means that the queue overflowed.
                Ok(_) | Err(Errno::NOBUFS) => has_changed = true,
                Err(error) => return has_changed || error != Errno::AGAIN,
            }
        }
    }

    fn current(&self, list: impl FnOnce() -> io::Result<Addresses>) -> Addresses {
        let mut last = self.last.lock();
        if self.take_changes() || last.as_ref().is_none_or(|(at, _)| at.elapsed() >= MAX_AGE) {
            *last = list().ok().map(|addresses| (Instant::now(), addresses));
        }
        last.as_ref().map(|(_, addresses)| addresses.clone()).unwrap_or_default()
    }
}

impl Interfaces for HostInterfaces {
    fn addresses(&self) -> Addresses {
        self.current(|| {
            let mut found: Addresses =
                if_addrs::get_if_addrs()?.into_iter().map(|i| (i.name.clone(), i.ip())).collect();
            found.sort();
            Ok(found)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::UnixDatagram;

    fn addresses(host: u8) -> Addresses {
        vec![("eth0".into(), IpAddr::from([10, 0, 0, host]))]
    }

    #[tokio::test(start_paused = true)]
    async fn list_is_kept_until_a_change_is_reported() {
        let (kernel, changes) = UnixDatagram::pair().unwrap();
        let interfaces = HostInterfaces { changes: Some(changes.into()), last: Mutex::new(None) };
        let current = |host| interfaces.current(|| Ok(addresses(host)));
        assert!(interfaces.current(|| Err(io::Error::other("no descriptor"))).is_empty());
        assert_eq!([current(1), current(2)], [addresses(1), addresses(1)]);
        kernel.send(b"removed").unwrap();
        kernel.send(b"added").unwrap();
        assert_eq!([current(3), current(4)], [addresses(3), addresses(3)]);
        tokio::time::advance(MAX_AGE).await;
        assert_eq!(current(5), addresses(5));
    }

    #[test]
    fn list_is_not_kept_without_notifications() {
        let interfaces = HostInterfaces { changes: None, last: Mutex::new(None) };
        assert_eq!([1, 2].map(|host| interfaces.current(|| Ok(addresses(host)))), [addresses(1), addresses(2)]);
    }
}
