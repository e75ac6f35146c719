//! Copies files from and to containers.
//!
//! Docker's archive API works on a separate view of the container, which lacks the contents of every tmpfs, and it
//! locks the container until the client has finished (moby daemon/containerfs_linux.go). The files of a running
//! container are therefore accessed directly. The API remains for the containers that [`Process::of`] cannot enter, and
//! for compressed archives.

mod pack;
mod tree;
mod unpack;

use super::exec::path_segment;
use super::raw::{BodyStream, RequestBody};
use super::{DockerEngine, Endpoint, READ_TIMEOUT, WRITE_TIMEOUT, observe, thread};
use crate::{Archive, ContainerPhase, ContainerState, EngineError, ExtractOptions};
use bollard::models::ContainerInspectResponse;
use bollard::query_parameters::InspectContainerOptions;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use http::{HeaderMap, Method, Request, header};
use http_body_util::{Empty, StreamBody};
use hyper::body::Frame;
use pack::Source;
use std::convert::Infallible;
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tree::{Process, Tree};
use unpack::Destination;

/// The response header that describes the requested path.
const STAT_HEADER: &str = "x-docker-container-path-stat";
/// How long a direct copy waits for its client.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a copy through the engine waits for its client. The container cannot be inspected or stopped meanwhile.
const LOCKED_STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The size of the chunks of an archive.
pub(super) const CHUNK_BYTES: usize = 64 << 10;
/// The number of chunks between a copy's thread and its client.
pub(super) const BACKLOG: usize = 4;
/// The first bytes of gzip, bzip2, xz and zstd data.
const COMPRESSED: [&[u8]; 4] = [b"\x1f\x8b", b"BZh", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd"];

/// The properties of a container that determine how its files are copied.
struct Container {
    state: ContainerState,
    /// Whether it has a configured user.
    has_user: bool,
    /// The targets of its tmpfs mounts.
    tmpfs: Vec<PathBuf>,
    /// `None` if its files cannot be accessed directly.
    process: Option<Process>,
}

/// Sends chunks from a copy's thread.
pub(super) struct ChunkWriter(pub(super) mpsc::Sender<Bytes>);

/// Reads chunks on a copy's thread. Only `None` is their end: a closed channel means that the copy was canceled.
struct ChunkReader(mpsc::Receiver<Option<Bytes>>, Option<Bytes>);

// === impl DockerEngine ===

impl DockerEngine {
    /// Describes a path. With `Method::GET`, also streams its archive.
    pub(super) async fn get_archive(&self, method: Method, id: &str, path: &str) -> Result<Archive, EngineError> {
        let mut container = self.container_for_copy(id).await?;
        let opened = async {
            if let Some(process) = container.process.take() {
                return read_directly(process, container.state.name, path.to_owned(), method == Method::GET).await;
            }
            if method == Method::GET {
                container.reject_tmpfs(path, container.state.phase == ContainerPhase::Running)?;
            }
            let body = RequestBody::new(Empty::new());
            let (headers, content) = self.send_archive_request(method.clone(), id, &[("path", path)], body).await?;
            let content = if method == Method::GET { require_end_marker(content) } else { content };
            let stat = headers.get(STAT_HEADER).and_then(|value| value.to_str().ok()).unwrap_or_default();
            Ok(Archive { stat: stat.to_owned(), content, stall_timeout: LOCKED_STALL_TIMEOUT })
        };
        let timed_out = EngineError::Timeout { call: "open a container's files", after: WRITE_TIMEOUT };
        timeout(WRITE_TIMEOUT, opened).await.unwrap_or(Err(timed_out))
    }

    pub(super) async fn put_archive(
        &self,
        id: &str,
        path: &str,
        options: ExtractOptions,
        content: BoxStream<'static, Bytes>,
    ) -> Result<(), EngineError> {
        let (mut content, mut start) = (content.fuse(), Vec::new());
        while start.len() < size_of::<tar::Header>()
            && let Some(chunk) = next_chunk(&mut content, STALL_TIMEOUT).await?
        {
            start.extend_from_slice(&chunk);
        }
        let is_tar = start.get(257..262) == Some(b"ustar");
        let is_compressed = !is_tar && COMPRESSED.iter().any(|magic| start.starts_with(magic));
        let content = stream::iter([Bytes::from(start)]).chain(content).boxed();
        let mut container = self.container_for_copy(id).await?;
        let (chunks, mut receiver) = mpsc::channel(BACKLOG);
        if let Some(process) = container.process.take().filter(|_| !is_compressed) {
            let (path, archive) = (path.to_owned(), ChunkReader(receiver, Some(Bytes::new())));
            let extract = move || extract_directly(process, &container, &path, options, archive);
            let (_, extracted) = thread::spawn("swarmlite-copy", extract)?;
            return feed(content, chunks, STALL_TIMEOUT, extracted).await;
        }
        container.reject_tmpfs(path, false)?;
        let flag = |is_on: bool| if is_on { "true" } else { "false" };
        let query = [
            ("path", path),
            ("noOverwriteDirNonDir", flag(options.keeps_file_types)),
            ("copyUIDGID", flag(options.uses_container_user)),
        ];
        let body = stream::poll_fn(move |cx| receiver.poll_recv(cx).map(Option::flatten));
        let body = RequestBody::new(StreamBody::new(body.map(data_frame)));
        feed(content, chunks, LOCKED_STALL_TIMEOUT, self.send_archive_request(Method::PUT, id, &query, body))
            .await
            .map(drop)
    }

    async fn container_for_copy(&self, id: &str) -> Result<Container, EngineError> {
        let client = self.client().await?;
        let call = client.inspect_container(path_segment(id)?, None::<InspectContainerOptions>);
        let response = self.call_with_timeout("inspect a container", READ_TIMEOUT, call).await?;
        let has_user = response.config.as_ref().and_then(|config| config.user.as_ref()).is_some_and(|u| !u.is_empty());
        let tmpfs = tmpfs_targets(&response);
        let state = observe::state(response);
        let process = Process::of(&state).filter(|_| matches!(self.endpoint, Endpoint::Unix(_)));
        Ok(Container { state, has_user, tmpfs, process })
    }

    pub(super) async fn send_archive_request(
        &self,
        method: Method,
        id: &str,
        query: &[(&str, &str)],
        body: RequestBody,
    ) -> Result<(HeaderMap, BodyStream), EngineError> {
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(query).finish();
        let version = self.client().await?.client_version();
        let request = Request::builder()
            .method(method)
            .uri(format!("/v{version}/containers/{}/archive?{query}", path_segment(id)?))
            .header(header::HOST, "docker")
            .header(header::CONTENT_TYPE, "application/x-tar")
            .body(body)
            .map_err(|e| EngineError::Rejected(format!("failed to copy files: invalid path ({e})")))?;
        self.endpoint.send_streamed(request).await
    }
}

pub(super) fn data_frame(chunk: Bytes) -> Result<Frame<Bytes>, Infallible> {
    Ok(Frame::data(chunk))
}

async fn next_chunk(
    content: &mut (impl futures::Stream<Item = Bytes> + Unpin),
    stall_timeout: Duration,
) -> Result<Option<Bytes>, EngineError> {
    timeout(stall_timeout, content.next()).await.map_err(|_| Archive::stalled(stall_timeout))
}

/// Passes `content` and then `None` to `chunks`, until `extracted` resolves or the content stalls.
async fn feed<T>(
    mut content: BoxStream<'static, Bytes>,
    chunks: mpsc::Sender<Option<Bytes>>,
    stall_timeout: Duration,
    extracted: impl Future<Output = Result<T, EngineError>>,
) -> Result<T, EngineError> {
    let stalled = async {
        loop {
            let chunk = match next_chunk(&mut content, stall_timeout).await {
                Ok(chunk) => chunk,
                Err(error) => return error,
            };
            let is_last = chunk.is_none();
            if chunks.send(chunk).await.is_err() || is_last {
                return std::future::pending().await;
            }
        }
    };
    tokio::select! {
        biased;
        extracted = extracted => extracted,
        error = stalled => Err(error),
    }
}

// === Copies through the engine ===

/// Fails unless an archive ends with two empty blocks. The engine cannot report an error once it has begun to send.
pub(super) fn require_end_marker(content: BodyStream) -> BodyStream {
    stream::try_unfold((content, 0), |(mut content, zeros)| async move {
        let Some(chunk) = content.next().await.transpose()? else {
            let message = "the Docker Engine sent an incomplete archive; its log has the reason";
            return if zeros < 2 * size_of::<tar::Header>() {
                Err(EngineError::Failed(message.into()))
            } else {
                Ok(None)
            };
        };
        let zeros = chunk.iter().rev().position(|byte| *byte != 0).unwrap_or(zeros + chunk.len());
        Ok(Some((chunk, (content, zeros))))
    })
    .boxed()
}

fn tmpfs_targets(container: &ContainerInspectResponse) -> Vec<PathBuf> {
    let mounts = container.mounts.iter().flatten().filter(|mount| mount.typ.as_deref() == Some("tmpfs"));
    mounts.filter_map(|mount| Some(tree::clean(Path::new(mount.destination.as_ref()?)))).collect()
}

impl Container {
    /// Fails for a path in a tmpfs, where the engine would copy nothing and report success. With `is_recursive`, also
    /// fails for a directory that has a tmpfs mount below it.
    fn reject_tmpfs(&self, path: &str, is_recursive: bool) -> Result<(), EngineError> {
        let (path, name) = (tree::clean(Path::new(path)), &self.state.name);
        let found = self.tmpfs.iter().find(|tmpfs| path.starts_with(tmpfs) || is_recursive && tmpfs.starts_with(&path));
        let Some(tmpfs) = found.map(PathBuf::as_path).or(path.starts_with("/dev").then_some(Path::new("/dev"))) else {
            return Ok(());
        };
        let reason = match self.state.phase {
            ContainerPhase::Running => "which the engine cannot reach; run `tar` with `swarmlite service exec` instead",
            ContainerPhase::Created | ContainerPhase::Exited => "which exists only while the container runs",
        };
        let (path, tmpfs) = (path.display(), tmpfs.display());
        Err(EngineError::Rejected(format!("cannot copy {path} of container {name}: {tmpfs} is a tmpfs, {reason}")))
    }
}

// === Direct copies ===

async fn read_directly(process: Process, name: String, path: String, has_data: bool) -> Result<Archive, EngineError> {
    let ((found, stat), (chunks, receiver)) = (oneshot::channel(), mpsc::channel(BACKLOG));
    let (_, outcome) = thread::spawn("swarmlite-copy", move || {
        let tree = enter(process, &name)?;
        let source = Source::find(&tree, &path).map_err(|error| path_error(&name, &path, &error))?;
        let failed = |error| EngineError::Failed(format!("cannot copy {path} from container {name}: {error}"));
        if has_data {
            source.check_has_data().map_err(|error| path_error(&name, &path, &error))?;
        }
        if found.send(source.stat(&tree).map_err(failed)?).is_ok() && has_data {
            source.pack(&tree, BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(chunks))).map_err(failed)?;
        }
        Ok(())
    })?;
    match stat.await {
        Ok(stat) => Ok(Archive { stat, content: thread::output(receiver, outcome), stall_timeout: STALL_TIMEOUT }),
        Err(_) => outcome.await.and(Err(EngineError::Failed("internal error: a copy ended before it began".into()))),
    }
}

fn extract_directly(
    process: Process,
    container: &Container,
    path: &str,
    options: ExtractOptions,
    archive: ChunkReader,
) -> Result<(), EngineError> {
    let name = &container.state.name;
    let (tree, directory) = (enter(process, name)?, tree::clean(Path::new(path)));
    tree.directory(&directory, false).map_err(|error| match error.kind() {
        io::ErrorKind::NotADirectory => EngineError::Rejected("extraction point is not a directory".into()),
        _ => path_error(name, path, &error),
    })?;
    let failed = |error: io::Error| {
        let message = format!("cannot copy to {path} in container {name}: {error}");
        if unpack::is_rejection(&error) { EngineError::Rejected(message) } else { EngineError::Failed(message) }
    };
    let owner = (options.uses_container_user && container.has_user).then(|| tree.user()).transpose().map_err(failed)?;
    let destination = Destination { tree: &tree, path: directory, keeps_file_types: options.keeps_file_types, owner };
    destination.unpack(archive).map_err(failed)
}

fn enter(process: Process, name: &str) -> Result<Tree, EngineError> {
    process
        .enter()
        .map_err(|error| EngineError::Failed(format!("failed to enter the mounts of container {name}: {error}")))
}

fn path_error(name: &str, path: &str, error: &io::Error) -> EngineError {
    match error.kind() {
        io::ErrorKind::NotFound => EngineError::NotFound(format!("Could not find the file {path} in container {name}")),
        _ => EngineError::Rejected(format!("cannot access {path} in container {name}: {error}")),
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(Bytes::copy_from_slice(data)).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.1.as_ref().is_some_and(Bytes::is_empty) {
            self.1 = self.0.blocking_recv().ok_or(io::ErrorKind::BrokenPipe)?;
        }
        let Some(chunk) = &mut self.1 else { return Ok(0) };
        let count = chunk.len().min(buffer.len());
        buffer[..count].copy_from_slice(&chunk.split_to(count));
        Ok(count)
    }
}
