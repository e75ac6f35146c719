//! A temporary, write-only registry that receives one `docker push` on a loopback port.
//!
//! It implements the push requests of the OCI distribution specification. Other users of the machine can connect to the
//! port, but they cannot read anything. They cannot change the image either, because every upload is stored under the
//! digest of its content. The CLI looks up the manifest by the digest that `docker push` prints, and reads only the
//! blobs that this manifest references.

use super::spool::{Spool, SpoolWriter, SpooledBlob};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use http::{Request, Response, response};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use images::Digest;
use parking_lot::Mutex;
use seams::Listener;
use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::sync::Arc;
use std::time::Duration;

/// The only repository of the registry.
pub(super) const REPOSITORY: &str = "swarmlite-push";
/// How long to wait for the engine's first connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of the registry. Clones share it.
#[derive(Clone)]
pub(super) struct LoopbackRegistry(Arc<Mutex<Contents>>);

struct Contents {
    spool: Spool,
    /// The sizes of the blobs that the engine need not send.
    sizes: BTreeMap<Digest, u64>,
    /// The received blobs and manifests.
    received: BTreeMap<Digest, SpooledBlob>,
    /// The uploads in progress, by ID.
    uploads: BTreeMap<String, SpoolWriter>,
    last_upload_id: u64,
}

impl LoopbackRegistry {
    /// Creates a registry that claims to have the blobs with these digests and sizes.
    pub(super) fn new(spool: Spool, sizes: BTreeMap<Digest, u64>) -> LoopbackRegistry {
        let (received, uploads) = Default::default();
        LoopbackRegistry(Arc::new(Mutex::new(Contents { spool, sizes, received, uploads, last_upload_id: 0 })))
    }

    /// Returns a blob or manifest that the engine has sent.
    pub(super) fn get(&self, digest: &str) -> Option<SpooledBlob> {
        self.0.lock().received.get(digest).cloned()
    }

    /// Serves requests until the future is dropped. Returns an error if the engine does not connect.
    pub(super) async fn serve(&self, listener: &dyn Listener) -> io::Error {
        let (mut connections, mut has_connected) = (FuturesUnordered::new(), false);
        loop {
            tokio::select! {
                biased;
                // Ignore connection errors. Some are expected, because the engine tries TLS before plain HTTP. `docker
                // push` reports the errors that matter.
                Some(_) = connections.next() => {}
                accepted = listener.accept() => match accepted {
                    Ok((stream, _)) => {
                        has_connected = true;
                        let registry = self.clone();
                        let service = hyper::service::service_fn(move |request| registry.clone().respond(request));
                        let http = hyper::server::conn::http1::Builder::new();
                        connections.push(http.serve_connection(TokioIo::new(stream), service));
                    }
                    Err(error) => return error,
                },
                () = tokio::time::sleep(CONNECT_TIMEOUT), if !has_connected => {
                    return io::Error::other("Docker Engine did not connect to the CLI's temporary registry");
                }
            }
        }
    }

    async fn respond(self, request: Request<Incoming>) -> Result<Response<Empty<Bytes>>, http::Error> {
        // Report every failure as 403. After a 5xx status, the engine would keep retrying for a minute.
        let response = self.handle(request).await.unwrap_or_else(|_| status(403));
        response.header("Docker-Distribution-API-Version", "registry/2.0").body(Empty::new())
    }

    async fn handle(&self, request: Request<Incoming>) -> io::Result<response::Builder> {
        let (head, body) = request.into_parts();
        let path: Vec<&str> = head.uri.path().split('/').filter(|part| !part.is_empty()).collect();
        let upload = |id: &str| self.0.lock().uploads.remove(id).ok_or(io::ErrorKind::NotFound);
        let new_upload = || self.0.lock().spool.writer();
        Ok(match (head.method.as_str(), path.as_slice()) {
            ("GET", ["v2"]) => status(200),
            ("HEAD", ["v2", REPOSITORY, "blobs", digest]) => match self.0.lock().sizes.get(*digest) {
                Some(size) => status(200)
                    .header("Content-Length", *size)
                    .header("Content-Type", "application/octet-stream")
                    .header("Docker-Content-Digest", *digest),
                None => status(404),
            },
            ("POST", ["v2", REPOSITORY, "blobs", "uploads"]) => self.suspend(new_upload()),
            ("PATCH", ["v2", REPOSITORY, "blobs", "uploads", id]) => self.suspend(append(upload(id)?, body).await?),
            ("PUT", ["v2", REPOSITORY, "blobs", "uploads", id]) => self.store(append(upload(id)?, body).await?)?,
            ("DELETE", ["v2", REPOSITORY, "blobs", "uploads", id]) => upload(id).map(|_| status(204))?,
            ("PUT", ["v2", REPOSITORY, "manifests", _]) => self.store(append(new_upload(), body).await?)?,
            _ => status(404),
        })
    }

    /// Stores an unfinished upload, and responds with the URL for its next request.
    fn suspend(&self, upload: SpoolWriter) -> response::Builder {
        let mut contents = self.0.lock();
        contents.last_upload_id += 1;
        let (id, last_byte) = (contents.last_upload_id, upload.size().saturating_sub(1));
        contents.uploads.insert(id.to_string(), upload);
        status(202)
            .header("Location", format!("/v2/{REPOSITORY}/blobs/uploads/{id}"))
            .header("Docker-Upload-UUID", id)
            .header("Range", format!("0-{last_byte}"))
    }

    fn store(&self, upload: SpoolWriter) -> io::Result<response::Builder> {
        let (file, mut contents) = (upload.finish()?, self.0.lock());
        let digest = file.blob.digest.clone();
        contents.sizes.insert(digest.clone(), file.blob.size);
        contents.received.insert(digest.clone(), file);
        Ok(status(201).header("Docker-Content-Digest", digest.as_str()))
    }
}

fn status(code: u16) -> response::Builder {
    Response::builder().status(code)
}

async fn append(mut upload: SpoolWriter, mut body: Incoming) -> io::Result<SpoolWriter> {
    while let Some(frame) = body.frame().await {
        upload.write_all(&frame.map_err(io::Error::other)?.into_data().unwrap_or_default())?;
    }
    Ok(upload)
}
