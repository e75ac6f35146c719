//! The gRPC server and client for the data of pushed images.

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream, FuturesUnordered};
use images::{Hold, ImageError, ImagePeer, REPLICATION_TIMEOUT, Repository};
use model::{Digest, NodeId, Platform, Role};
use rpc::Channels;
use rpc::proto::image as pb;
use rpc::proto::image::image_data_client::ImageDataClient;
use rpc::proto::image::image_data_server::ImageData;
use seams::DedicatedRuntime;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use store::{Snapshot, StoreClient};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

/// The timeout for a request that transfers no image data.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for downloading one chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(120);

/// Serves a manager's images.
pub(crate) struct ImageService {
    pub(crate) repository: Arc<Repository>,
    pub(crate) store: Arc<dyn StoreClient>,
}

/// The data that a node asks for.
#[derive(Clone, Copy)]
enum Wanted<'a> {
    Image(&'a Digest),
    Chunk(&'a Digest),
}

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

/// Asks all managers at once for the ID and platforms of the pushed image with this name, and returns the first answer.
pub(crate) async fn find(
    managers: Vec<SocketAddr>,
    channels: &Channels,
    name: &str,
) -> Result<Option<(Digest, Vec<Platform>)>, ImageError> {
    let ask = |addr: SocketAddr| {
        let client = ImageClient {
            addr,
            channels: channels.clone(),
            runtime: DedicatedRuntime::default(),
            channel: Arc::default(),
        };
        let request = pb::FindRequest { name: name.to_owned() };
        async move {
            let call = client.call(LOOKUP_TIMEOUT, |mut client| async move {
                let pb::FindResponse { id, os, architecture, other_platforms } =
                    client.find(request).await?.into_inner();
                let mut platforms = vec![Platform { os, architecture }];
                platforms
                    .extend(other_platforms.into_iter().map(|p| Platform { os: p.os, architecture: p.architecture }));
                Ok(id.as_ref().map(decode).transpose()?.map(|id| (id, platforms)))
            });
            call.await
        }
    };
    let mut responses: FuturesUnordered<_> = managers.into_iter().map(ask).collect();
    let mut errors = Vec::new();
    while let Some(response) = responses.next().await {
        match response {
            Ok(answer) => return Ok(answer),
            Err(error) => errors.push(error.to_string()),
        }
    }
    Err(ImageError::Peer(format!("no manager answered ({})", errors.join("; "))))
}

fn encode(digest: &Digest) -> pb::Digest {
    pb::Digest { value: digest.to_string() }
}

fn decode(digest: &pb::Digest) -> Result<Digest, Status> {
    digest.value.parse().map_err(|error: model::InvalidDigest| Status::invalid_argument(error.to_string()))
}

fn encode_platform(platform: &Platform) -> pb::Platform {
    pb::Platform { os: platform.os.clone(), architecture: platform.architecture.clone() }
}

fn encode_hold(hold: &Hold) -> pb::Hold {
    pb::Hold { manifest: hold.manifest.to_string(), push: hold.push }
}

fn decode_hold(hold: pb::Hold) -> Result<Hold, Status> {
    Ok(Hold { manifest: decode(&pb::Digest { value: hold.manifest })?, push: hold.push })
}

fn status(error: ImageError) -> Status {
    let code = if error == ImageError::Recovering { Code::Aborted } else { Code::FailedPrecondition };
    Status::new(code, error.to_string())
}

// === impl ImageService ===

impl ImageService {
    async fn current(&self) -> Result<Snapshot, Status> {
        self.store.current().await.map_err(|error| Status::unavailable(error.to_string()))
    }

    /// Fails unless the caller is a manager, or a worker that needs the data.
    async fn authorize(&self, caller: &ca::Peer, wanted: Wanted<'_>) -> Result<(), Status> {
        let node = &caller.node_id;
        if caller.role == Role::Manager || self.needs(&self.store.local(), node, wanted).await.unwrap_or(false) {
            return Ok(());
        }
        // The worker may have received its task from a manager whose state is ahead of this one's.
        if self.needs(&self.current().await?, node, wanted).await.map_err(status)? {
            return Ok(());
        }
        Err(Status::permission_denied(format!("permission denied: no task of node {node} needs this image")))
    }

    /// Returns whether the data belongs to an image that the node needs. Fails if a missing manifest leaves that open.
    async fn needs(&self, state: &Snapshot, node: &NodeId, wanted: Wanted<'_>) -> Result<bool, ImageError> {
        let ids = features::image_access::downloadable_images(state, node);
        let chunk = match wanted {
            Wanted::Image(id) => return Ok(ids.contains(id)),
            Wanted::Chunk(chunk) => chunk,
        };
        let manifests: Vec<Digest> = ids.iter().filter_map(|id| Some(state.image(id)?.manifest.clone())).collect();
        let mut result = Ok(false);
        for digest in manifests {
            match self.repository.is_part_of(chunk, &digest).await {
                Ok(true) => return Ok(true),
                Ok(false) => {}
                Err(error) => result = Err(error),
            }
        }
        result
    }
}

#[async_trait]
impl ImageData for ImageService {
    type ReplicateStream = BoxStream<'static, Result<pb::Replicated, Status>>;

    async fn find(&self, request: Request<pb::FindRequest>) -> Result<Response<pb::FindResponse>, Status> {
        let state = self.current().await?;
        let found = control::change::image::find(&state, &request.get_ref().name).map(|image| pb::FindResponse {
            id: Some(encode(&image.id)),
            os: image.platform.os.clone(),
            architecture: image.platform.architecture.clone(),
            other_platforms: image.other_platforms.iter().map(encode_platform).collect(),
        });
        Ok(Response::new(found.unwrap_or_default()))
    }

    async fn resolve(&self, request: Request<pb::Digest>) -> Result<Response<pb::Digest>, Status> {
        let id = decode(request.get_ref())?;
        self.authorize(&rpc::caller(&request)?, Wanted::Image(&id)).await?;
        let manifest = self.repository.resolve(&id).await.map_err(status)?;
        Ok(Response::new(encode(&manifest)))
    }

    async fn get_chunk(&self, request: Request<pb::Digest>) -> Result<Response<pb::Chunk>, Status> {
        let digest = decode(request.get_ref())?;
        self.authorize(&rpc::caller(&request)?, Wanted::Chunk(&digest)).await?;
        let data = self.repository.chunk(&digest).await.map_err(status)?;
        Ok(Response::new(pb::Chunk { data }))
    }

    async fn replicate(&self, request: Request<pb::Hold>) -> Result<Response<Self::ReplicateStream>, Status> {
        let (repository, hold) = (Arc::clone(&self.repository), decode_hold(request.into_inner())?);
        let copy = async move { repository.replicate(&hold).await.map(|()| pb::Replicated {}).map_err(status) };
        Ok(Response::new(stream::once(copy).boxed()))
    }

    async fn release(&self, request: Request<pb::ReleaseRequest>) -> Result<Response<pb::Released>, Status> {
        let pb::ReleaseRequest { hold, is_recorded } = request.into_inner();
        self.repository.release(&decode_hold(hold.unwrap_or_default())?, is_recorded).await.map_err(status)?;
        Ok(Response::new(pb::Released {}))
    }

    async fn list_complete(&self, _: Request<pb::ListCompleteRequest>) -> Result<Response<pb::DigestList>, Status> {
        let digests = self.repository.complete_images().await.map_err(status)?.iter().map(encode).collect();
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
            Ok(Err(status)) if status.code() == Code::Aborted => return Err(ImageError::Recovering),
            // These are the service's own responses. Any other status may come from a manager that is restarting.
            Ok(Err(status))
                if matches!(
                    status.code(),
                    Code::FailedPrecondition | Code::InvalidArgument | Code::PermissionDenied
                ) =>
            {
                return Err(ImageError::Peer(format!("{addr}: {}", rpc::describe(&status))));
            }
            Ok(Err(status)) => rpc::describe(&status),
            Err(_) => format!("no response within {} s", timeout.as_secs()),
        };
        Err(ImageError::Unreachable(format!("{addr}: {reason}")))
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

    async fn replicate(&self, hold: &Hold) -> Result<(), ImageError> {
        let request = encode_hold(hold);
        self.call(REPLICATION_TIMEOUT, |mut client| async move {
            let confirmation = client.replicate(request).await?.into_inner().message().await?;
            confirmation
                .map(drop)
                .ok_or_else(|| Status::unavailable("the manager did not confirm that it stored a copy of the image"))
        })
        .await
    }

    async fn release(&self, hold: &Hold, is_recorded: bool) -> Result<(), ImageError> {
        let request = pb::ReleaseRequest { hold: Some(encode_hold(hold)), is_recorded };
        self.call(LOOKUP_TIMEOUT, |mut client| async move { client.release(request).await.map(drop) }).await
    }

    async fn complete_images(&self) -> Result<BTreeSet<Digest>, ImageError> {
        self.call(LOOKUP_TIMEOUT, |mut client| async move {
            client.list_complete(pb::ListCompleteRequest {}).await?.get_ref().digests.iter().map(decode).collect()
        })
        .await
    }
}
