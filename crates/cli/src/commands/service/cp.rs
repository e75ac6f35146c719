//! The `service cp` command, which copies files between a task's container and this machine, by `docker cp`'s rules.

// The user's files are not state of a node, so they need no `Disk`, and may be read on a thread.
#![allow(clippy::disallowed_methods)]

mod extract;
mod pack;

use super::exec::find_container;
use crate::client::ResponseStream;
use crate::context::{Context, cannot_read};
use crate::error::{CliError, until_interrupted};
use bytes::Bytes;
use clap::Args;
use futures::FutureExt as _;
use std::ffi::{OsStr, OsString};
use std::fs;
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;

/// The size of the chunks of an upload.
const CHUNK_BYTES: usize = 64 << 10;
/// The number of chunks buffered between the connection and the thread that reads or writes the files.
const BACKLOG: usize = 8;

/// Arguments of `service cp`.
#[derive(Args, Debug)]
pub(crate) struct CpArgs {
    /// Make the container's user the owner of the files that are copied to it, instead of root
    #[arg(short, long)]
    archive: bool,
    /// Copy the target of SOURCE if that is a symbolic link
    #[arg(short = 'L', long)]
    follow_link: bool,
    /// SERVICE[.SLOT]:PATH, TASK:PATH, a local path, or - to read a tar archive from STDIN
    #[arg(value_name = "SOURCE")]
    source: String,
    /// SERVICE[.SLOT]:PATH, TASK:PATH, a local path, or - to write a tar archive to STDOUT
    #[arg(value_name = "DESTINATION")]
    destination: String,
}

/// The kind of a source or a destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Missing,
    File,
    Directory,
}

/// The place of the copy.
#[derive(Debug, PartialEq, Eq)]
struct Placement {
    /// The existing directory that receives the copy.
    directory: PathBuf,
    /// The copy's name in that directory. Without one, the directory receives the source's contents.
    name: Option<OsString>,
}

/// Reads the chunks of a channel on a thread.
struct ChunkReader(mpsc::Receiver<io::Result<Bytes>>, Bytes);

/// Sends chunks to a channel from a thread.
struct ChunkWriter(mpsc::Sender<io::Result<Bytes>>);

/// Runs the command.
pub(crate) async fn run(ctx: &Context, args: CpArgs) -> Result<(), CliError> {
    if args.source.is_empty() || args.destination.is_empty() {
        return Err(CliError::text("the source and the destination cannot be empty"));
    }
    match (split_remote(&args.source), split_remote(&args.destination)) {
        (Some((name, path)), None) => download(ctx, &args, &find_container(ctx, name, true).await?, path).await,
        (None, Some((name, path))) => upload(ctx, &args, &find_container(ctx, name, true).await?, path).await,
        _ => Err(CliError::text(
            "exactly one of the source and the destination must be SERVICE:PATH; start a local path that has a colon with ./",
        )),
    }
}

async fn download(ctx: &Context, args: &CpArgs, container: &str, path: String) -> Result<(), CliError> {
    let link = if args.follow_link { ctx.client.stat_path(container, &path).await? } else { None };
    let resolved = link.as_ref().and_then(|stat| stat.link_target()).unwrap_or(&path);
    let (stat, mut archive) = ctx.client.read_archive(container, resolved).await?;
    if args.destination == "-" {
        while let Some(chunk) = archive.next().await? {
            ctx.out_bytes(&chunk)?;
        }
        return Ok(());
    }
    let failed = |e: io::Error| CliError::text(format!("cannot copy {} to {}: {e}", args.source, args.destination));
    let (destination, existing) = match fs::canonicalize(&args.destination) {
        Ok(real) if real.is_dir() => (real, Kind::Directory),
        Ok(real) if real.is_file() => (real, Kind::File),
        Ok(_) => return Err(failed(io::Error::other("the destination must be a directory or a regular file"))),
        Err(e) if e.kind() == io::ErrorKind::NotFound => (PathBuf::from(&args.destination), Kind::Missing),
        Err(e) => return Err(failed(e)),
    };
    let placement = place(last_name(&path), stat.is_directory(), &destination, existing).map_err(failed)?;
    let has_root = last_name(resolved).is_some();
    let (chunks, receiver) = mpsc::channel(BACKLOG);
    let extract = move || extract::extract(ChunkReader(receiver, Bytes::new()), has_root, &placement);
    let extracted = seams::spawn_blocking(extract);
    // After Ctrl-C, the thread still has to remove its incomplete file.
    let fed = until_interrupted(feed(archive, chunks).map(Ok)).await;
    let extracted = extracted.await.map_err(io::Error::other).flatten();
    fed.and(extracted.map_err(failed))
}

/// Passes a response to a channel, until the response ends or fails, or the receiver is dropped.
async fn feed(mut archive: ResponseStream, chunks: mpsc::Sender<io::Result<Bytes>>) {
    while let Some(chunk) = archive.next().await.map_err(io::Error::other).transpose() {
        let has_failed = chunk.is_err();
        if chunks.send(chunk).await.is_err() || has_failed {
            return;
        }
    }
}

async fn upload(ctx: &Context, args: &CpArgs, container: &str, mut path: String) -> Result<(), CliError> {
    let failed = |e: io::Error| CliError::text(format!("cannot copy {} to {}: {e}", args.source, args.destination));
    let mut stat = ctx.client.stat_path(container, &path).await?;
    if let Some(target) = stat.as_ref().and_then(|stat| stat.link_target()).map(str::to_owned) {
        stat = ctx.client.stat_path(container, &target).await?;
        path = target;
    }
    let existing = stat.map_or(Kind::Missing, |stat| if stat.is_directory() { Kind::Directory } else { Kind::File });
    let (source, placement) = if args.source == "-" {
        if existing != Kind::Directory {
            return Err(failed(io::Error::other("the destination of a tar archive must be a directory")));
        }
        (None, Placement { directory: PathBuf::from(&path), name: None })
    } else {
        let given = Path::new(&args.source);
        let unreadable = |e: io::Error| cannot_read(given, e);
        let is_resolved = args.follow_link || given.ends_with("..");
        let source = if is_resolved { fs::canonicalize(given).map_err(unreadable)? } else { given.to_owned() };
        let is_directory = fs::symlink_metadata(&source).map_err(unreadable)?.is_dir();
        let name = if given.ends_with("..") { source.file_name() } else { last_name(&args.source) };
        let placement = place(name, is_directory, Path::new(&path), existing).map_err(failed)?;
        (Some(source), placement)
    };
    let directory = placement.directory.to_string_lossy();
    if existing == Kind::Missing && ctx.client.stat_path(container, &directory).await?.is_none() {
        // Let the daemon say whether the directory or the container is missing.
        ctx.client.read_archive(container, &directory).await?;
    }
    let (chunks, receiver) = mpsc::channel(BACKLOG);
    let (report, mut local_error) = tokio::sync::oneshot::channel();
    let name = placement.name.clone();
    let _detached = seams::spawn_blocking(move || {
        let mut out = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(chunks.clone()));
        let packed = match source {
            Some(source) => pack::pack(&source, Path::new(&name.unwrap_or_default()), &mut out),
            None => io::copy(&mut io::stdin().lock(), &mut out).map(drop),
        };
        // If the channel is closed, the request has failed first.
        if let Err(error) = packed.and_then(|()| out.flush())
            && !chunks.is_closed()
        {
            let _ = report.send(error);
            let _ = chunks.blocking_send(Err(io::Error::other("the archive is incomplete")));
        }
    });
    let extracted = ctx.client.extract_archive(container, &directory, args.archive, receiver).await;
    local_error.try_recv().map_or(extracted.map_err(CliError::from), |error| Err(failed(error)))
}

/// Splits `SERVICE:PATH`. Returns `None` for a local path. The returned path is absolute and has no `..`, but keeps a
/// final `/` or `/.`.
fn split_remote(argument: &str) -> Option<(&str, String)> {
    let (name, path) =
        argument.split_once(':').filter(|(name, _)| !name.is_empty() && !name.starts_with(['/', '.']))?;
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => parts.truncate(parts.len().saturating_sub(1)),
            part => parts.push(part),
        }
    }
    parts.extend(path.rsplit('/').next().filter(|last| matches!(*last, "" | ".")));
    Some((name, format!("/{}", parts.join("/"))))
}

/// Returns the last component of a path, or `None` if the path stands for the contents of a directory.
fn last_name(path: &str) -> Option<&OsStr> {
    Path::new(path).file_name().filter(|_| !path.trim_end_matches('/').ends_with("/."))
}

/// Decides where a source with the name `name` goes.
fn place(name: Option<&OsStr>, is_directory: bool, destination: &Path, existing: Kind) -> io::Result<Placement> {
    let text = destination.to_string_lossy();
    match existing {
        Kind::Directory => Ok(Placement { directory: destination.to_owned(), name: name.map(OsStr::to_owned) }),
        Kind::File if is_directory => Err(io::Error::other("a directory cannot replace a file")),
        Kind::Missing if !is_directory && (text.ends_with('/') || text.ends_with("/.")) => {
            Err(io::Error::other("the destination directory does not exist"))
        }
        Kind::File | Kind::Missing => {
            let name = destination.file_name().ok_or_else(|| io::Error::other("the destination does not exist"))?;
            let parent = destination.parent().filter(|parent| !parent.as_os_str().is_empty());
            Ok(Placement { directory: parent.unwrap_or(Path::new(".")).to_owned(), name: Some(name.to_owned()) })
        }
    }
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.1.is_empty() {
            let Some(chunk) = self.0.blocking_recv() else { return Ok(0) };
            self.1 = chunk?;
        }
        let count = self.1.len().min(buffer.len());
        buffer[..count].copy_from_slice(&self.1.split_to(count));
        Ok(count)
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(Ok(Bytes::copy_from_slice(data))).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_paths_are_recognized_and_cleaned() {
        for (argument, name, path) in [
            ("web:/etc/hosts", "web", "/etc/hosts"),
            ("web.2:etc//a/../b/", "web.2", "/etc/b/"),
            ("web:/etc/.", "web", "/etc/."),
            ("web:/../..", "web", "/"),
            ("web:", "web", "/"),
            ("web:a:b", "web", "/a:b"),
        ] {
            assert_eq!(split_remote(argument), Some((name, path.to_owned())), "{argument}");
        }
        for local in ["-", "file", "./a:b", "../a:b", "/a:b", ":a"] {
            assert_eq!(split_remote(local), None, "{local}");
        }
    }

    #[test]
    fn placement_follows_the_rules_of_docker_cp() {
        for (source, is_directory, destination, existing, expected) in [
            ("/a/f", false, "/d", Kind::Directory, Some(("/d", Some("f")))),
            ("/a/f", false, "/d/g", Kind::File, Some(("/d", Some("g")))),
            ("/a/f", false, "g", Kind::Missing, Some((".", Some("g")))),
            ("/a/f", false, "/d/g/", Kind::Missing, None),
            ("/a/", true, "/d", Kind::Directory, Some(("/d", Some("a")))),
            ("/a/.", true, "/d", Kind::Directory, Some(("/d", None))),
            (".", true, "/d", Kind::Directory, Some(("/d", None))),
            ("/", true, "/d", Kind::Directory, Some(("/d", None))),
            ("/a", true, "/d/new/", Kind::Missing, Some(("/d", Some("new")))),
            ("/a/.", true, "/d/new", Kind::Missing, Some(("/d", Some("new")))),
            ("/a", true, "/d/g", Kind::File, None),
        ] {
            let placed = place(last_name(source), is_directory, Path::new(destination), existing).ok();
            let expected = expected
                .map(|(directory, name)| Placement { directory: directory.into(), name: name.map(OsString::from) });
            assert_eq!(placed, expected, "{source} to {destination}");
        }
    }
}
