//! The requests of `/containers/{id}/archive`, which carry files as tar archives.

use super::{Client, ClientError, RESPONSE_TIMEOUT, RequestBody, ResponseStream, decode, escape, request_head};
use base64::Engine as _;
use bytes::Bytes;
use docker_api::PATH_STAT_HEADER;
use futures::StreamExt as _;
use http_body_util::StreamBody;
use hyper::body::Frame;
use serde::Deserialize;
use std::io;
use tokio::sync::mpsc;

/// The bits of Go's file modes that mark a directory and a symbolic link.
const GO_DIRECTORY_BIT: u32 = 1 << 31;
const GO_SYMLINK_BIT: u32 = 1 << 27;

/// The description of a path in a container.
#[derive(Debug, Deserialize)]
pub(crate) struct PathStat {
    mode: u32,
    #[serde(rename = "linkTarget", default)]
    link_target: String,
}

// === impl PathStat ===

impl PathStat {
    /// Returns whether the path is a directory.
    pub(crate) fn is_directory(&self) -> bool {
        self.mode & GO_DIRECTORY_BIT != 0
    }

    /// If the path is a symbolic link, returns the absolute path to which the engine has resolved it.
    pub(crate) fn link_target(&self) -> Option<&str> {
        (self.mode & GO_SYMLINK_BIT != 0).then_some(self.link_target.as_str())
    }
}

// === impl Client ===

impl Client {
    /// Describes a path. Returns `None` if the path or the container does not exist.
    pub(crate) async fn stat_path(&self, container: &str, path: &str) -> Result<Option<PathStat>, ClientError> {
        match self.request_path("HEAD", container, path).await {
            Ok((stat, _)) => Ok(Some(stat)),
            Err(ClientError::Daemon { status: 404, .. }) => Ok(None),
            // Only the response to `GET` has the error's message.
            Err(ClientError::Daemon { .. }) => Ok(Some(self.read_archive(container, path).await?.0)),
            Err(error) => Err(error),
        }
    }

    /// Describes a path, and streams its archive.
    pub(crate) async fn read_archive(
        &self,
        container: &str,
        path: &str,
    ) -> Result<(PathStat, ResponseStream), ClientError> {
        self.request_path("GET", container, path).await
    }

    /// Extracts an archive into a directory. An error in `chunks` aborts the request. There is no timeout here, because
    /// the duration depends on the archive's size.
    pub(crate) async fn extract_archive(
        &self,
        container: &str,
        directory: &str,
        uses_container_user: bool,
        mut chunks: mpsc::Receiver<io::Result<Bytes>>,
    ) -> Result<(), ClientError> {
        let url = archive_url(container);
        let query = [
            ("path", directory.to_owned()),
            ("noOverwriteDirNonDir", "true".to_owned()),
            ("copyUIDGID", uses_container_user.to_string()),
        ];
        let head = request_head("PUT", &url, &query, &[("Content-Type", "application/x-tar".to_owned())]);
        let frames = futures::stream::poll_fn(move |cx| chunks.poll_recv(cx)).map(|chunk| chunk.map(Frame::data));
        self.send_body(&format!("PUT {url}"), head, RequestBody::new(StreamBody::new(frames))).await.map(drop)
    }

    async fn request_path(
        &self,
        method: &str,
        container: &str,
        path: &str,
    ) -> Result<(PathStat, ResponseStream), ClientError> {
        let url = archive_url(container);
        let operation = format!("{method} {url}");
        let head = request_head(method, &url, &[("path", path.to_owned())], &[]);
        let response =
            self.with_timeout(RESPONSE_TIMEOUT, &operation, self.send(&operation, head, Bytes::new())).await?;
        let encoded = response.headers().get(PATH_STAT_HEADER).map(http::HeaderValue::as_bytes).unwrap_or_default();
        let json = base64::engine::general_purpose::STANDARD.decode(encoded);
        let stat = decode(&operation, &json.map_err(|e| ClientError::invalid(&operation, e))?)?;
        let (content_type, body) = (String::new(), response.into_body());
        Ok((stat, ResponseStream { content_type, is_filtered: false, body, host: self.host(), operation }))
    }
}

fn archive_url(container: &str) -> String {
    format!("/containers/{}/archive", escape(container))
}
