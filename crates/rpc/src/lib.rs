//! gRPC between nodes: generated messages, authorization and connections.
//!
//! **Owns** the following:
//!
//! - The code generated from `proto/`.
//! - The authorization table ([`access::TABLE`]).
//! - The server ([`serve`]), which enforces the table before it reads a request body or runs a handler.
//! - The channels to managers ([`Channels`]), with mutual TLS over [`seams::Net`], keep-alive and limits.
//! - The byte streams that carry volumes between nodes ([`volume_data`]).
//!
//! **Must never** interpret a call or forward a caller's identity. A handler gets the authenticated [`ca::Peer`] from
//! [`caller`]. If the handler calls another node, it authenticates as its own node, not as the caller.

#![forbid(unsafe_code)]

pub mod access;
mod authorize;
mod channels;
mod connector;
mod log_throttle;
mod redacted;
mod server;
mod services;
mod status;
pub mod volume_data;

pub use access::{AccessDenied, Admission, RequiredRole};
pub use channels::{ChannelTimings, Channels, InvalidAddress, JoinError};
pub use connector::ConnectError;
pub use server::{ServeConfig, ServerLimits, serve};
pub use services::{
    cluster_client, cluster_server, dispatcher_client, dispatcher_server, exec_client, exec_server, history_client,
    history_server, image_data_client, image_data_server, logs_client, logs_server, node_ca_client, node_ca_server,
    raft_client, raft_server, usage_client, usage_server, volume_data_client, volume_data_server,
};
pub use status::{RemoteAddr, caller, describe, internal, not_sent, remote_addr};

/// Generated from `proto/`.
#[allow(missing_docs, unreachable_pub, clippy::all)]
pub mod proto {
    /// `proto/raft.proto`
    pub mod raft {
        tonic::include_proto!("swarmlite.raft.v1");
    }
    /// `proto/ca.proto`
    pub mod ca {
        tonic::include_proto!("swarmlite.ca.v1");
    }
    /// `proto/cluster.proto`
    pub mod cluster {
        tonic::include_proto!("swarmlite.cluster.v1");
    }
    /// `proto/dispatcher.proto`
    pub mod dispatcher {
        tonic::include_proto!("swarmlite.dispatcher.v1");

        impl From<HistoryMark> for model::HistoryMark {
            fn from(HistoryMark { epoch, index, hash, changed_epoch, changed_index, signature }: HistoryMark) -> Self {
                Self { epoch, index, hash, changed_epoch, changed_index, signature }
            }
        }

        impl From<model::HistoryMark> for HistoryMark {
            fn from(mark: model::HistoryMark) -> Self {
                let model::HistoryMark { epoch, index, hash, changed_epoch, changed_index, signature } = mark;
                Self { epoch, index, hash, changed_epoch, changed_index, signature }
            }
        }
    }
    /// `proto/history.proto`
    pub mod history {
        tonic::include_proto!("swarmlite.history.v1");
    }
    /// `proto/logs.proto`
    pub mod logs {
        tonic::include_proto!("swarmlite.logs.v1");
    }
    /// `proto/exec.proto`
    pub mod exec {
        tonic::include_proto!("swarmlite.exec.v1");

        impl Call {
            /// Returns true if the call forwards a connection or copies files. Such calls have their own limits.
            pub fn is_transfer(&self) -> bool {
                matches!(self.what, Some(call::What::Connect(_) | call::What::Archive(_)))
            }
        }
    }
    /// `proto/image.proto`
    pub mod image {
        tonic::include_proto!("swarmlite.image.v1");
    }
    /// `proto/usage.proto`
    pub mod usage {
        tonic::include_proto!("swarmlite.usage.v1");
    }
    /// `proto/volume.proto`
    pub mod volume {
        tonic::include_proto!("swarmlite.volume.v1");
    }
}
