//! Repairs the lines in a container's `/etc/hosts` that hold the container's own addresses.
//!
//! The engine writes a line for each network, in random order, and a server that listens on its host name takes the
//! first. If the agent has chosen the host name's address, the lines of the other networks are therefore removed.
//!
//! Docker Engine 28 writes an address from an IPAM plugin as `::ffff:10.0.1.5`, so `hostname -i` returns an IPv6
//! address. The engine writes the line after its `Join` request to the network driver. It then sends `EndpointOperInfo`
//! before it starts the container's process. The driver repairs the line while it handles this second request.

use crate::driver::DriverState;
use crate::namespace::on_thread;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _};
use std::net::Ipv4Addr;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::timeout;

/// The size limit for a hosts file. Larger files are skipped, because a container can make its own file arbitrarily
/// large.
const MAX_FILE_BYTES: u64 = 1 << 20;
/// The timeout for an edit, which limits how long the engine's request is delayed.
const EDIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The repaired hosts files and the address in each, by endpoint id.
#[derive(Default)]
pub(super) struct HostsFiles(Mutex<BTreeMap<String, Option<(PathBuf, Ipv4Addr)>>>);

impl HostsFiles {
    /// Repairs the hosts file line of an endpoint that has joined its network. Further calls for the same endpoint do
    /// nothing. `containers` is the engine's directory of containers.
    pub(super) async fn repair(&self, containers: PathBuf, state: &DriverState, id: &str) {
        let joined = state.endpoints.get(id).filter(|endpoint| endpoint.sandbox.is_some());
        let Some(address) = joined.and_then(|endpoint| Some(endpoint.ingress_container()?.address)) else { return };
        if self.0.lock().contains_key(id) {
            return;
        }
        let is_unwanted = joined.and_then(|endpoint| endpoint.host_address).is_some_and(|host| host != address);
        let path = run(address, move || rewrite(&containers, address, is_unwanted)).await.flatten();
        let path = path.filter(|_| !is_unwanted);
        let mut repaired = self.0.lock();
        repaired.retain(|id, _| state.endpoints.contains_key(id));
        repaired.insert(id.to_owned(), path.map(|path| (path, address)));
    }

    /// Removes the repaired line of an endpoint that leaves its network. The engine would not remove it, because the
    /// line no longer matches the one that the engine wrote.
    pub(super) async fn remove(&self, id: &str) {
        let Some((path, address)) = self.0.lock().remove(id).flatten() else { return };
        run(address, move || edit(&path, &format!("{address}\t"), |_| String::new())).await;
    }
}

/// Runs blocking file operations. A failure does not keep the container from starting or stopping.
async fn run<T: Send + 'static>(address: Ipv4Addr, work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Option<T> {
    let done = timeout(EDIT_TIMEOUT, on_thread(work)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    done.inspect_err(|error| tracing::warn!(%error, "failed to update /etc/hosts in the container at {address}")).ok()
}

/// Replaces `::ffff:ADDRESS` with the plain address in the newest hosts file that has it, and returns that file's path.
/// With `is_unwanted`, removes the line instead, whichever form it has. All containers are searched, because the engine
/// does not tell the driver which container is joining.
fn rewrite(containers: &Path, address: Ipv4Addr, is_unwanted: bool) -> io::Result<Option<PathBuf>> {
    let paths = containers.read_dir()?.filter_map(|entry| Some(entry.ok()?.path().join("hosts")));
    let mut files: Vec<_> = paths.filter_map(|path| Some((path.metadata().ok()?.modified().ok()?, path))).collect();
    files.sort();
    let (mapped, plain) = (format!("::ffff:{address}\t"), format!("{address}\t"));
    for (_, path) in files.into_iter().rev() {
        let is_found = match is_unwanted {
            true => edit(&path, &mapped, |_| String::new())? || edit(&path, &plain, |_| String::new())?,
            false => edit(&path, &mapped, |names| format!("{plain}{names}"))?,
        };
        if is_found {
            return Ok(Some(path));
        }
    }
    Ok(None)
}

/// Finds the last line that starts with `prefix`, and replaces it with `replace(rest)`, where `rest` is the text after
/// the prefix. Returns whether there was such a line. The file is bind-mounted into the container, so it is rewritten
/// in place.
fn edit(path: &Path, prefix: &str, replace: impl Fn(&str) -> String) -> io::Result<bool> {
    let file: File = match OpenOptions::new().read(true).write(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        opened => opened?,
    };
    let mut bytes = Vec::new();
    let size = (&file).take(MAX_FILE_BYTES).read_to_end(&mut bytes)? as u64;
    let Some(text) = std::str::from_utf8(&bytes).ok().filter(|_| size < MAX_FILE_BYTES) else { return Ok(false) };
    let mut lines: Vec<&str> = text.split_inclusive('\n').collect();
    let Some(line) = lines.iter_mut().rfind(|line| line.starts_with(prefix)) else { return Ok(false) };
    let replacement = replace(&line[prefix.len()..]);
    *line = &replacement;
    let text = lines.concat();
    file.write_all_at(text.as_bytes(), 0)?;
    file.set_len(text.len() as u64)?;
    Ok(true)
}
