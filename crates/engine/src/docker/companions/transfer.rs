//! Streams selected files from the archives of one container into another container.
//!
//! A few paths are read one by one. Otherwise, the container's export is filtered, which takes time in proportion to its
//! image. The export also works if the source of a mount is gone.

use crate::companions::Selection;
use crate::docker::archive::{BACKLOG, CHUNK_BYTES, ChunkWriter, data_frame, require_end_marker};
use crate::docker::describe::ContainerRoot;
use crate::docker::raw::{BodyStream, RequestBody};
use crate::docker::{DockerEngine, thread};
use crate::{EngineError, Execs as _};
use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use http::{Method, Request};
use http_body_util::StreamBody;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek as _, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use tar::EntryType;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

/// The most paths that are read one by one. The engine mounts the container for each of them.
const MAX_ROOTS: usize = 32;

/// The destination of a copy.
#[derive(Clone, Copy)]
pub(super) enum Sink<'a> {
    /// A container that has not started.
    Container(&'a str),
    /// A file, which receives a tar archive.
    Archive(&'a File),
}

/// Lets the copy's thread wait for the engine, until nobody reads the thread's output.
struct Waiter {
    runtime: Handle,
    output: mpsc::Sender<Bytes>,
}

/// Reads an archive on the copy's thread.
struct ArchiveReader<'a> {
    waiter: &'a Waiter,
    content: BodyStream,
    chunk: Bytes,
}

/// Writes the selected entries of archives into one archive.
struct Filter<W: Write> {
    selected: BTreeSet<PathBuf>,
    /// The selected paths that no archive has had yet.
    missing: BTreeSet<PathBuf>,
    /// With `userns-remap`, the engine's archives have the host's IDs, but it extracts them as the container's.
    root: ContainerRoot,
    output: tar::Builder<W>,
}

/// Returns a handle that writes the file from its start, after any earlier attempt.
fn restart(file: &File) -> io::Result<File> {
    let mut own = file.try_clone()?;
    own.set_len(0).and_then(|()| own.rewind()).map(|()| own)
}

// === impl DockerEngine ===

impl DockerEngine {
    /// Copies the selected files of the container `from` to their destination.
    pub(super) async fn transfer(&self, from: &str, to: Sink<'_>, selection: &Selection) -> Result<(), EngineError> {
        let roots = selection.roots();
        if roots.len() <= MAX_ROOTS {
            match self.transfer_roots(from, to, selection, roots).await {
                Ok(()) => return Ok(()),
                Err(error) => tracing::debug!(container = from, "reading the container's export instead: {error}"),
            }
        }
        self.transfer_roots(from, to, selection, vec!["/".into()]).await
    }

    /// Reads the archives of these paths. `/` stands for the export.
    async fn transfer_roots(
        &self,
        from: &str,
        to: Sink<'_>,
        selection: &Selection,
        roots: Vec<PathBuf>,
    ) -> Result<(), EngineError> {
        let (output, chunks) = mpsc::channel(BACKLOG);
        let (engine, from) = (self.clone(), from.to_owned());
        let failed = |error: io::Error| EngineError::Failed(format!("failed to copy them: {error}"));
        let writer: Box<dyn Write + Send> = match to {
            Sink::Container(_) => Box::new(ChunkWriter(output.clone())),
            Sink::Archive(file) => Box::new(restart(file).map_err(failed)?),
        };
        let writer = BufWriter::with_capacity(CHUNK_BYTES, writer);
        let mut filter = Filter::new(selection.copied.clone(), self.root().await?, writer);
        let waiter = Waiter { runtime: Handle::current(), output };
        let (_, read) = thread::spawn("swarmlite-copy", move || {
            for root in roots {
                let content = waiter.wait(engine.open_root(&from, &root)).map_err(failed)??;
                filter.add(&root, ArchiveReader { waiter: &waiter, content, chunk: Bytes::new() }).map_err(failed)?;
            }
            filter.output.into_inner().and_then(|mut writer| writer.flush()).map_err(failed)
        })?;
        match to {
            Sink::Container(id) => self.extract(id, chunks, read).await,
            Sink::Archive(_) => read.await,
        }
    }

    /// Extracts the archive that a thread sends into a container.
    pub(super) async fn extract(
        &self,
        id: &str,
        mut chunks: mpsc::Receiver<Bytes>,
        read: thread::Outcome,
    ) -> Result<(), EngineError> {
        let body = RequestBody::new(StreamBody::new(stream::poll_fn(move |cx| chunks.poll_recv(cx)).map(data_frame)));
        // The request ends before the next one starts, even after a failure to read.
        let written = self.send_archive_request(Method::PUT, id, &[("path", "/")], body).await.map(drop);
        match (written, read.await) {
            (Err(written), Err(read)) => Err(EngineError::Failed(format!("{written} ({read})"))),
            (written, read) => written.and(read),
        }
    }

    async fn open_root(&self, id: &str, path: &Path) -> Result<BodyStream, EngineError> {
        if path.parent().is_some() {
            return Ok(self.read_archive(id, &path.to_string_lossy()).await?.content);
        }
        let version = self.client().await?.client_version();
        let request = Request::get(format!("/v{version}/containers/{id}/export"));
        Ok(require_end_marker(self.endpoint.stream_response(request).await?))
    }
}

// === impl Waiter, ArchiveReader ===

impl Waiter {
    fn wait<T>(&self, call: impl Future<Output = T>) -> io::Result<T> {
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                () = self.output.closed() => Err(io::ErrorKind::BrokenPipe.into()),
                result = call => Ok(result),
            }
        })
    }
}

impl Read for ArchiveReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty() {
            let next = self.waiter.wait(self.content.next())?.ok_or(io::ErrorKind::UnexpectedEof)?;
            self.chunk = next.map_err(io::Error::other)?;
        }
        let count = self.chunk.len().min(buffer.len());
        buffer[..count].copy_from_slice(&self.chunk.split_to(count));
        Ok(count)
    }
}

// === impl Filter ===

impl<W: Write> Filter<W> {
    fn new(selected: BTreeSet<PathBuf>, root: ContainerRoot, output: W) -> Filter<W> {
        Filter { missing: selected.clone(), selected, root, output: tar::Builder::new(output) }
    }

    /// Copies the selected entries of a root's archive, except devices. The engine omits sockets.
    fn add(&mut self, root: &Path, archive: impl Read) -> io::Result<()> {
        let base = root.parent().and_then(|parent| parent.strip_prefix("/").ok()).unwrap_or(Path::new(""));
        let mut archive = tar::Archive::new(archive);
        for entry in archive.entries()? {
            let mut entry = entry?;
            let path = base.join(entry.path()?);
            let listed = listed_path(&path);
            let is_device = matches!(entry.header().entry_type(), EntryType::Char | EntryType::Block);
            if self.selected.contains(&listed) && !is_device {
                self.append(base, &path, &mut entry)?;
            }
            // Several names that are not UTF-8 can have the same listed path.
            if path.to_str().is_some() && self.missing.remove(&listed) && self.missing.is_empty() {
                break;
            }
        }
        Ok(())
    }

    fn append(&mut self, base: &Path, path: &Path, entry: &mut tar::Entry<'_, impl Read>) -> io::Result<()> {
        if let Some(extensions) = entry.pax_extensions()? {
            let pairs = extensions.filter_map(|found| found.ok().and_then(|e| Some((e.key().ok()?, e.value_bytes()))));
            self.output.append_pax_extensions(pairs.filter(|(key, _)| key.starts_with("SCHILY.xattr.")))?;
        }
        let (old, mut header) = (entry.header(), tar::Header::new_gnu());
        let kind = old.entry_type();
        header.set_entry_type(kind);
        header.set_mode(old.mode()?);
        let in_container = |id: u64, root: u32| id.checked_sub(root.into()).unwrap_or(id);
        header.set_uid(in_container(old.uid()?, self.root.uid));
        header.set_gid(in_container(old.gid()?, self.root.gid));
        header.set_mtime(old.mtime().unwrap_or_default());
        header.set_size(entry.size());
        let link = entry.link_name()?.map(std::borrow::Cow::into_owned);
        match link {
            Some(target) if kind == EntryType::Link => self.output.append_link(&mut header, path, base.join(target)),
            // `append_link` would normalize a target that fits into the header.
            Some(target) if header.set_link_name_literal(target.as_os_str().as_bytes()).is_ok() => {
                self.output.append_data(&mut header, path, io::empty())
            }
            Some(target) => self.output.append_link(&mut header, path, target),
            None => self.output.append_data(&mut header, path, entry),
        }
    }
}

/// Returns an entry's path as the engine's list of changes has it, where each byte that is not UTF-8 is replaced.
fn listed_path(path: &Path) -> PathBuf {
    let chunks = path.as_os_str().as_bytes().utf8_chunks();
    let text: String = chunks.map(|c| c.valid().to_owned() + &"\u{fffd}".repeat(c.invalid().len())).collect();
    Path::new("/").join(text)
}
