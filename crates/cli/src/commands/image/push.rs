//! Uploads an exported image to the swarm, in chunks that are identified by their digests.

use super::export::ExportedImage;
use super::spool::{Spool, SpooledBlob};
use crate::client::decode;
use crate::context::Context;
use crate::error::CliError;
use crate::format::{progress_bar, size};
use docker_api::{DigestList, ImageCommitRequest};
use futures::{StreamExt as _, stream};
use images::Digest;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io::IsTerminal as _;
use std::time::Duration;

/// The number of chunks that are uploaded concurrently, to hide the network's latency.
const CONCURRENT_UPLOADS: usize = 3;
/// The timeout for uploading one chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(600);
/// The timeout for the last request, during which the managers copy the image.
const COMMIT_TIMEOUT: Duration = images::REPLICATION_TIMEOUT.saturating_add(Duration::from_secs(60));
/// Moves the cursor to the start of the line, and erases the line.
const CLEAR_LINE: &str = "\r\x1b[K";

/// Uploads the chunks that the manager lacks, and returns once a majority of the managers have the image.
pub(crate) async fn push(ctx: &Context, image: &ExportedImage, quiet: bool) -> Result<(), CliError> {
    let (name, shows_progress) = (&image.name, !quiet && std::io::stderr().is_terminal());
    let show = |text: &str| drop(shows_progress.then(|| ctx.err_bytes(format!("{CLEAR_LINE}{text}").as_bytes())));
    let uploaded = upload(ctx, image, show).await;
    show("");
    let sent = uploaded.map_err(|error| CliError::text(format!("failed to push image {name}: {error}")))?;
    if !quiet {
        let (size, sent) = (size::unsigned(image.manifest.size()), size::unsigned(sent));
        ctx.note(format_args!("Pushed {name} ({size}, sent {sent})"));
    }
    Ok(())
}

/// Returns the number of bytes sent.
async fn upload(ctx: &Context, image: &ExportedImage, show: impl Fn(&str)) -> Result<u64, Box<dyn Error>> {
    let manifest = Spool::new()?.copy_from(image.manifest.encode()?.as_slice())?;
    let mut chunks: BTreeMap<&Digest, (&SpooledBlob, usize)> = BTreeMap::new();
    for file in image.files.iter().chain([&manifest]) {
        chunks.extend(file.blob.chunks.iter().enumerate().map(|(index, digest)| (digest, (file, index))));
    }
    let path = "/swarmlite/images/missing-chunks";
    let request = DigestList { digests: chunks.keys().map(ToString::to_string).collect() };
    let missing: BTreeSet<Digest> = decode(path, &ctx.client.post(path, &[], &request).await?)?;
    chunks.retain(|digest, _| missing.contains(*digest));

    let (mut sent, total) = (0, chunks.values().map(|(file, index)| file.chunk_size(*index)).sum());
    let uploads = stream::iter(chunks).map(|(digest, (file, index))| async move {
        let path = format!("/swarmlite/images/chunks/{digest}");
        ctx.client.send_slow("PUT", &path, file.chunk(index)?, CHUNK_TIMEOUT).await?;
        Ok::<u64, Box<dyn Error>>(file.chunk_size(index))
    });
    let mut uploads = uploads.buffer_unordered(CONCURRENT_UPLOADS);
    while let Some(bytes) = uploads.next().await {
        sent += bytes?;
        show(&format!("{} {}/{}", progress_bar(sent, total), size::unsigned(sent), size::unsigned(total)));
    }

    show("Copying the image to the other managers");
    let request = ImageCommitRequest { name: image.name.clone(), manifest: manifest.blob.digest.to_string() };
    ctx.client.send_slow("POST", "/swarmlite/images", serde_json::to_vec(&request)?.into(), COMMIT_TIMEOUT).await?;
    Ok(sent)
}
