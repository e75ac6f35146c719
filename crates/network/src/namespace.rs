//! Runs code inside network namespaces.
//!
//! Entering a namespace affects the whole calling thread, so it must never happen on a thread of the runtime's pool.
//! Each operation runs on a new thread instead.

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The file system type of namespace files.
const NSFS_MAGIC: u64 = 0x6e73_6673;

/// Opens the namespace at a path, or returns `None` if there is none.
pub(crate) fn open(path: &Path) -> io::Result<Option<Arc<OwnedFd>>> {
    let file = match rustix::fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty()) {
        Ok(file) => file,
        Err(Errno::NOENT) => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    // The path may be a plain file: after a crash, just before the namespace is mounted on it, or when seen from
    // another mount namespace.
    let is_namespace = u64::try_from(rustix::fs::fstatfs(&file)?.f_type).is_ok_and(|kind| kind == NSFS_MAGIC);
    Ok(is_namespace.then(|| Arc::new(file)))
}

/// Moves this thread into a namespace.
pub(crate) fn enter(namespace: &OwnedFd) -> io::Result<()> {
    Ok(move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?)
}

/// Runs `work` in a network namespace.
pub(crate) async fn inside<T: Send + 'static>(
    namespace: &Arc<OwnedFd>,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let namespace = Arc::clone(namespace);
    on_thread(move || enter(&namespace).and_then(|()| work())).await
}

/// Runs `work` on a new thread.
pub(crate) async fn on_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let (done, outcome) = oneshot::channel();
    start_thread(Box::new(move || drop(done.send(work()))))?;
    outcome.await.unwrap_or_else(|_| Err(io::Error::other("internal error: a network setup thread panicked")))
}

fn start_thread(work: Box<dyn FnOnce() + Send>) -> io::Result<()> {
    let runtime = tokio::runtime::Handle::current();
    let thread = std::thread::Builder::new().name("swarmlite-net".into()).spawn(move || {
        // Enter the runtime, so that `work` can create tokio sockets.
        let _runtime = runtime.enter();
        work();
    });
    thread.map(drop)
}
