//! Drops the proxy process's privileges. The proxy parses untrusted input, so it runs as `nobody`.

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{
    CapabilitySet, CapabilitySets, set_capabilities, set_keep_capabilities, set_no_new_privs, set_thread_groups,
    set_thread_res_gid, set_thread_res_uid,
};
use std::io;

/// The conventional UID and GID of `nobody`.
const NOBODY: u32 = 65534;

/// Drops all privileges except `CAP_NET_ADMIN`, which the proxy needs to mark the packets that it sends to containers.
/// The change applies to the calling thread and to threads that it spawns later. Does nothing unless run as root.
///
/// # Errors
/// Fails if the kernel rejects the change.
pub fn drop_privileges() -> io::Result<()> {
    if !geteuid().is_root() {
        return Ok(());
    }
    let (group, user, kept) = (Gid::from_raw(NOBODY), Uid::from_raw(NOBODY), CapabilitySet::NET_ADMIN);
    set_no_new_privs(true)?;
    set_keep_capabilities(true)?;
    set_thread_groups(&[])?;
    set_thread_res_gid(group, group, group)?;
    set_thread_res_uid(user, user, user)?;
    let sets = CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() };
    Ok(set_capabilities(None, sets)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::thread::capabilities;

    // Promise: proxy-privileges
    #[test]
    #[ignore = "requires root"]
    #[allow(clippy::disallowed_methods)] // privileges are per thread
    fn only_cap_net_admin_is_kept() {
        let left = std::thread::spawn(|| {
            drop_privileges().unwrap();
            // A second call succeeds and does nothing.
            drop_privileges().unwrap();
            let user = std::thread::spawn(geteuid).join().unwrap();
            (user.as_raw(), capabilities(None).unwrap().permitted, std::fs::read("/etc/shadow").is_err())
        });
        assert_eq!(left.join().unwrap(), (NOBODY, CapabilitySet::NET_ADMIN, true));
    }
}
