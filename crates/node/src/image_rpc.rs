//! The gRPC server and client for the data of pushed images.

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use images::{ImageError, ImagePeer, REPLICATION_TIMEOUT, Repository};
use model::Digest;
use rpc::Channels;
use rpc::proto::image as pb;
use rpc::proto::image::image_data_client::ImageDataClient;
use rpc::proto::image::image_data_server::ImageData;
use seams::DedicatedRuntime;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

/// The timeout for a request that transfers no image data.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for downloading one chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(120);

/// Serves a manager's images.
pub(crate) struct ImageService(pub(crate) Arc<Repository>);

/// A client for one manager. It opens its own connection on first use, so that image data never delays heartbeats.
#[derive(Clone)]
struct ImageClient {
    addr: SocketAddr,
    channels: Channels,
    runtime: DedicatedRuntime,
    channel: Arc<OnceLock<Channel>>,
}

/// Returns a client for the manager at `addr`. The client's connection runs on `runtime`.
pub(crate) fn client(addr: SocketAddr, channels: &Channels, runtime: &DedicatedRuntime) -> Arc<dyn ImagePeer> {
    Arc::new(ImageClient { addr, channels: channels.clone(), runtime: runtime.clone(), channel: Arc::default() })
}

fn encode(digest: &Digest) -> pb::Digest {
    pb::Digest { value: digest.to_string() }
}

fn decode(digest: &pb::Digest) -> Result<Digest, Status> {
    digest.value.parse().map_err(|error: model::InvalidDigest| Status::invalid_argument(error.to_string()))
}

fn status(error: ImageError) -> Status {
    Status::failed_precondition(error.to_string())
}

// === impl ImageService ===

#[async_trait]
impl ImageData for ImageService {
    type ReplicateStream = BoxStream<'static, Result<pb::Replicated, Status>>;

    async fn resolve(&self, request: Request<pb::Digest>) -> Result<Response<pb::Digest>, Status> {
        let manifest = self.0.resolve(&decode(request.get_ref())?).await.map_err(status)?;
        Ok(Response::new(encode(&manifest)))
    }

    async fn get_chunk(&self, request: Request<pb::Digest>) -> Result<Response<pb::Chunk>, Status> {
        let data = self.0.chunk(&decode(request.get_ref())?).await.map_err(status)?;
        Ok(Response::new(pb::Chunk { data }))
    }

    async fn replicate(&self, request: Request<pb::Digest>) -> Result<Response<Self::ReplicateStream>, Status> {
        let (repository, manifest) = (Arc::clone(&self.0), decode(request.get_ref())?);
        let copy = async move { repository.replicate(&manifest).await.map(|()| pb::Replicated {}).map_err(status) };
        Ok(Response::new(stream::once(copy).boxed()))
    }

    async fn list_complete(&self, _: Request<pb::ListCompleteRequest>) -> Result<Response<pb::DigestList>, Status> {
        let digests = self.0.complete_images().await.map_err(status)?.iter().map(encode).collect();
        Ok(Response::new(pb::DigestList { digests }))
    }
}

// === impl ImageClient ===

impl ImageClient {
    async fn call<T: Send + 'static, F: Future<Output = Result<T, Status>> + Send>(
        &self,
        timeout: Duration,
        call: impl FnOnce(ImageDataClient<Channel>) -> F + Send + 'static,
    ) -> Result<T, ImageError> {
        let ImageClient { addr, channels, runtime, channel } = self.clone();
        let response = runtime.run(async move {
            call(rpc::image_data_client(channel.get_or_init(|| channels.open_for_bulk_data(addr)).clone())).await
        });
        let reason = match tokio::time::timeout(timeout, response).await {
            Ok(Ok(value)) => return Ok(value),
            Ok(Err(status)) => rpc::describe(&status),
            Err(_) => format!("no response within {} s", timeout.as_secs()),
        };
        Err(ImageError::Peer(format!("{addr}: {reason}")))
    }
}

#[async_trait]
impl ImagePeer for ImageClient {
    async fn resolve(&self, image: &Digest) -> Result<Digest, ImageError> {
        let request = encode(image);
        self.call(LOOKUP_TIMEOUT, |mut client| async move { decode(client.resolve(request).await?.get_ref()) }).await
    }

    async fn chunk(&self, digest: &Digest) -> Result<Bytes, ImageError> {
        let request = encode(digest);
        self.call(CHUNK_TIMEOUT, |mut client| async move { Ok(client.get_chunk(request).await?.into_inner().data) })
            .await
    }

    async fn replicate(&self, manifest: &Digest) -> Result<(), ImageError> {
        let request = encode(manifest);
        self.call(REPLICATION_TIMEOUT, |mut client| async move {
            let confirmation = client.replicate(request).await?.into_inner().message().await?;
            confirmation
                .map(drop)
                .ok_or_else(|| Status::unavailable("the manager did not confirm that it stored a copy of the image"))
        })
        .await
    }

    async fn complete_images(&self) -> Result<BTreeSet<Digest>, ImageError> {
        self.call(LOOKUP_TIMEOUT, |mut client| async move {
            client.list_complete(pb::ListCompleteRequest {}).await?.get_ref().digests.iter().map(decode).collect()
        })
        .await
    }
}
