//! Constructors for gRPC clients and servers. Always use these, because they set the message size limits.

use crate::proto::ca::node_ca_client::NodeCaClient;
use crate::proto::ca::node_ca_server::{NodeCa, NodeCaServer};
use crate::proto::cluster::cluster_client::ClusterClient;
use crate::proto::cluster::cluster_server::{Cluster, ClusterServer};
use crate::proto::dispatcher::dispatcher_client::DispatcherClient;
use crate::proto::dispatcher::dispatcher_server::{Dispatcher, DispatcherServer};
use crate::proto::exec::exec_client::ExecClient;
use crate::proto::exec::exec_server::{Exec, ExecServer};
use crate::proto::history::history_client::HistoryClient;
use crate::proto::history::history_server::{History, HistoryServer};
use crate::proto::image::image_data_client::ImageDataClient;
use crate::proto::image::image_data_server::{ImageData, ImageDataServer};
use crate::proto::logs::logs_client::LogsClient;
use crate::proto::logs::logs_server::{Logs, LogsServer};
use crate::proto::raft::raft_client::RaftClient;
use crate::proto::raft::raft_server::{Raft, RaftServer};
use crate::proto::usage::usage_client::UsageClient;
use crate::proto::usage::usage_server::{Usage, UsageServer};
use crate::proto::volume::volume_data_client::VolumeDataClient;
use crate::proto::volume::volume_data_server::{VolumeData, VolumeDataServer};
use model::limits::{RPC_MESSAGE_BYTES_MAX, SESSION_MESSAGE_BYTES_MAX};
use tonic::transport::Channel;

/// The request size limit of the CA service. The limit is small because any client may call this service. A token and a
/// certificate signing request total about 1 KiB.
const CA_REQUEST_BYTES_MAX: usize = 64 * 1024;
/// The size limit for messages to the exec service. The largest message is a container's inspect output, which the
/// sending node already limits in size.
const EXEC_MESSAGE_BYTES_MAX: usize = 2 << 20;
/// The size limit for messages to the volume data service, which is twice the size of a chunk.
const DATA_MESSAGE_BYTES_MAX: usize = 512 << 10;
/// The size limit for requests to the image data and history services, which contain a digest, an address or a mark.
const SMALL_REQUEST_BYTES_MAX: usize = 1024;
/// The size limit for requests to the usage service. The largest is a batch of reports.
const USAGE_REQUEST_BYTES_MAX: usize = 2 << 20;

macro_rules! clients {
    ($($name:ident, $client:ident, $service:literal;)*) => {$(
        #[doc = concat!("Creates a client of the ", $service, " service, with responses limited to [`RPC_MESSAGE_BYTES_MAX`].")]
        // Only the server limits the size of requests, and it rejects an oversized one with `OUT_OF_RANGE`. tonic's
        // client-side limit would break the stream instead, so the caller could not tell whether the call took effect.
        pub fn $name(channel: Channel) -> $client<Channel> {
            $client::new(channel).max_decoding_message_size(RPC_MESSAGE_BYTES_MAX)
        }
    )*};
}

macro_rules! servers {
    ($($name:ident, $handler:ident, $server:ident, $limit:expr, $service:literal $(, $sent:expr)?;)*) => {$(
        #[doc = concat!("Creates a server of the ", $service, " service, with message size limits.")]
        pub fn $name<T: $handler>(handler: T) -> $server<T> {
            $server::new(handler)
                .max_decoding_message_size($limit)
                .max_encoding_message_size(RPC_MESSAGE_BYTES_MAX)
                $(.max_encoding_message_size($sent))?
        }
    )*};
}

clients! {
    raft_client, RaftClient, "Raft";
    node_ca_client, NodeCaClient, "NodeCa";
    cluster_client, ClusterClient, "Cluster";
    dispatcher_client, DispatcherClient, "Dispatcher";
    history_client, HistoryClient, "History";
    logs_client, LogsClient, "Logs";
    exec_client, ExecClient, "Exec";
    image_data_client, ImageDataClient, "ImageData";
    usage_client, UsageClient, "Usage";
    volume_data_client, VolumeDataClient, "VolumeData";
}

servers! {
    raft_server, Raft, RaftServer, RPC_MESSAGE_BYTES_MAX, "Raft";
    node_ca_server, NodeCa, NodeCaServer, CA_REQUEST_BYTES_MAX, "NodeCa";
    cluster_server, Cluster, ClusterServer, RPC_MESSAGE_BYTES_MAX, "Cluster";
    dispatcher_server, Dispatcher, DispatcherServer, RPC_MESSAGE_BYTES_MAX, "Dispatcher", SESSION_MESSAGE_BYTES_MAX;
    history_server, History, HistoryServer, SMALL_REQUEST_BYTES_MAX, "History";
    logs_server, Logs, LogsServer, RPC_MESSAGE_BYTES_MAX, "Logs";
    exec_server, Exec, ExecServer, EXEC_MESSAGE_BYTES_MAX, "Exec";
    image_data_server, ImageData, ImageDataServer, SMALL_REQUEST_BYTES_MAX, "ImageData";
    usage_server, Usage, UsageServer, USAGE_REQUEST_BYTES_MAX, "Usage";
    volume_data_server, VolumeData, VolumeDataServer, DATA_MESSAGE_BYTES_MAX, "VolumeData";
}
