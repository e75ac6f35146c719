//! Redacted `Debug` implementations, so that logs and errors never print keys or secret data.

use crate::proto::ca::{GossipKey as JoinersGossipKey, IssueNodeCertificateRequest, UnlockKey};
use crate::proto::cluster::ProposeRequest;
use crate::proto::dispatcher::assignments_message::Kind;
use crate::proto::dispatcher::{AssignmentsMessage, GossipKey, NetworkChange};
use crate::proto::exec::{AgentMessage, Call, Create, ManagerMessage, agent_message, call, manager_message};
use crate::proto::image::Chunk;
use crate::proto::raft::{AppendRequest, SnapshotChunk};
use crate::proto::volume::{DataMessage, data_message};
use std::fmt;

impl fmt::Debug for AssignmentsMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AssignmentsMessage")
            .field("position", &self.position)
            .field("kind", &self.kind())
            .field("follows", &self.follows)
            .field("put", &self.put.len())
            .field("remove", &self.remove)
            .field("grant", &self.grant.len())
            .field("revoke", &self.revoke.len())
            .field("more", &self.more)
            .field("networks", &self.networks.len())
            .field("leave", &self.leave)
            .finish()
    }
}

// When prost skips deriving `Debug` for a message, it also skips the message's nested types, such as `Kind`.
impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str_name())
    }
}

impl fmt::Debug for NetworkChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let records = self.services.len() + self.endpoints.len() + self.nodes.len();
        f.debug_struct("NetworkChange")
            .field("network_id", &self.network_id)
            .field("whole", &self.whole)
            .field("records", &records)
            .field("gone", &self.gone)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for GossipKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GossipKey").field("id", &self.id).finish_non_exhaustive()
    }
}

impl fmt::Debug for JoinersGossipKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GossipKey").field("id", &self.id).finish_non_exhaustive()
    }
}

impl fmt::Debug for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnlockKey").field("generation", &self.generation).finish_non_exhaustive()
    }
}

// Contains the join token.
impl fmt::Debug for IssueNodeCertificateRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IssueNodeCertificateRequest").field("availability", &self.availability).finish_non_exhaustive()
    }
}

// The cluster state and its transactions contain all secrets and the root CA key.

impl fmt::Debug for ProposeRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProposeRequest").field("bytes", &self.transaction.len()).finish()
    }
}

impl fmt::Debug for AppendRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AppendRequest").field("bytes", &self.body.len()).finish()
    }
}

impl fmt::Debug for SnapshotChunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotChunk").field("offset", &self.offset).field("bytes", &self.data.len()).finish()
    }
}

// Terminal input and output are confidential.

impl fmt::Debug for Create {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Create").field("container_id", &self.container_id).finish_non_exhaustive()
    }
}

impl fmt::Debug for ManagerMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ManagerMessage").field(&self.body).finish()
    }
}

impl fmt::Debug for manager_message::Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use manager_message::Body;
        match self {
            Body::NodeId(node) => write!(f, "NodeId({node})"),
            Body::Call(call) => write!(f, "Call({})", call.id),
            Body::Input(bytes) => write!(f, "Input({} bytes)", bytes.len()),
            Body::InputEnd(_) => f.write_str("InputEnd"),
        }
    }
}

impl fmt::Debug for AgentMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AgentMessage").field(&self.body).finish()
    }
}

impl fmt::Debug for agent_message::Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use agent_message::Body;
        match self {
            Body::CallId(id) => write!(f, "CallId({id})"),
            Body::Failure(failure) => write!(f, "{failure:?}"),
            Body::Container(json) => write!(f, "Container({} bytes)", json.len()),
            Body::Created(id) => write!(f, "Created({id})"),
            Body::Started(_) => f.write_str("Started"),
            Body::State(state) => write!(f, "State(running {}, {:?})", state.running, state.exit_code),
            Body::PathStat(_) => f.write_str("PathStat"),
            Body::Resized(_) => f.write_str("Resized"),
            Body::Output(bytes) => write!(f, "Output({} bytes)", bytes.len()),
            Body::End(_) => f.write_str("End"),
            Body::SavedLogList(list) => write!(f, "SavedLogList({} bytes)", list.len()),
            Body::AccessLogPage(page) => write!(f, "AccessLogPage({} bytes)", page.len()),
            Body::HostFacts(facts) => write!(f, "HostFacts({} bytes)", facts.len()),
            Body::ProxiesProbed(report) => write!(f, "ProxiesProbed({} bytes)", report.len()),
            Body::RouteAnswers(list) => write!(f, "RouteAnswers({} bytes)", list.len()),
            Body::HasDataChanged(_) => f.write_str("HasDataChanged"),
            Body::ImageAccess(list) => write!(f, "ImageAccess({} bytes)", list.len()),
            Body::Probed(report) => write!(f, "Probed({} bytes)", report.len()),
            Body::VolumeProgress(progress) => write!(f, "VolumeProgress({} bytes)", progress.len()),
            Body::VolumeResult(result) => write!(f, "VolumeResult({} bytes)", result.len()),
        }
    }
}

// A volume request can contain the credentials of a backup repository or a registry.

impl fmt::Debug for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").field("id", &self.id).field("what", &self.what).finish()
    }
}

impl fmt::Debug for call::What {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use call::What;
        match self {
            What::Inspect(inspect) => inspect.fmt(f),
            What::Stats(stats) => write!(f, "Stats({})", stats.container_id),
            What::Create(create) => create.fmt(f),
            What::Start(start) => start.fmt(f),
            What::Connect(connect) => connect.fmt(f),
            What::Archive(archive) => write!(f, "Archive({})", archive.container_id),
            What::Attach(attach) => write!(f, "Attach({})", attach.container_id),
            What::ResizeContainer(resize) => resize.fmt(f),
            What::Look(look) => look.fmt(f),
            What::Resize(resize) => resize.fmt(f),
            What::SavedLogs(query) => write!(f, "SavedLogs({} bytes)", query.len()),
            What::AccessLog(query) => write!(f, "AccessLog({} bytes)", query.len()),
            What::DescribeHost(_) => f.write_str("DescribeHost"),
            What::ProbeProxies(request) => write!(f, "ProbeProxies({} bytes)", request.len()),
            What::ProbeRoutes(request) => write!(f, "ProbeRoutes({} bytes)", request.len()),
            What::FindDataChange(query) => write!(f, "FindDataChange({} bytes)", query.len()),
            What::LookUpImages(query) => write!(f, "LookUpImages({} bytes)", query.len()),
            What::Probe(request) => write!(f, "Probe({} bytes)", request.len()),
            What::Volume(request) => write!(f, "Volume({} bytes)", request.len()),
        }
    }
}

// Tickets (access tokens for volume transfers) and the content of volumes and images are confidential.

impl fmt::Debug for Chunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Chunk({} bytes)", self.data.len())
    }
}

impl fmt::Debug for DataMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DataMessage").field(&self.body).finish()
    }
}

impl fmt::Debug for data_message::Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use data_message::Body;
        match self {
            Body::Ticket(_) => f.write_str("Ticket"),
            Body::Data(data) => write!(f, "Data({} bytes)", data.len()),
            Body::End(_) => f.write_str("End"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // "104, 117" is how `Debug` prints the first two bytes of the test secret, "hunter2".

    #[test]
    fn debug_redacts_terminal_data() {
        let secret = b"hunter2".to_vec();
        let env = vec!["PASSWORD=hunter2".to_owned()];
        let printed = [
            format!("{:?}", Create { env, command: vec!["hunter2".into()], ..Default::default() }),
            format!("{:?}", ManagerMessage { body: Some(manager_message::Body::Input(secret.clone())) }),
            format!("{:?}", AgentMessage { body: Some(agent_message::Body::Output(secret.clone())) }),
            format!("{:?}", AgentMessage { body: Some(agent_message::Body::Container(secret)) }),
        ];
        assert!(printed.iter().all(|s| !s.contains("hunter2") && !s.contains("104, 117")), "{printed:?}");
    }

    #[test]
    fn debug_redacts_volume_requests_tickets_and_data() {
        let secret = b"hunter2".to_vec();
        let printed = [
            format!("{:?}", Call { id: String::new(), what: Some(call::What::Volume(secret.clone())) }),
            format!("{:?}", DataMessage { body: Some(data_message::Body::Ticket("hunter2".into())) }),
            format!("{:?}", DataMessage { body: Some(data_message::Body::Data(secret.into())) }),
        ];
        assert!(printed.iter().all(|s| !s.contains("hunter2") && !s.contains("104, 117")), "{printed:?}");
    }

    // Promise: secret-memory
    #[test]
    fn debug_redacts_secret_data() {
        let secret = b"hunter2".to_vec();
        let bytes = || vec![secret.clone().into()];
        let message = AssignmentsMessage { grant: bytes(), put: bytes(), ..Default::default() };
        let change = NetworkChange { keys: secret.clone().into(), ..Default::default() };
        let printed = format!("{message:?} {change:?} {:?}", GossipKey { id: 7, key: secret.clone() });
        assert!(!printed.contains(&format!("{secret:?}")) && !printed.contains("104, 117"), "{printed}");
        assert!(printed.contains("grant: 1") && printed.contains("id: 7"), "{printed}");
    }

    #[test]
    fn debug_redacts_tokens_keys_and_state() {
        let secret = b"hunter2".to_vec();
        let printed = [
            format!("{:?}", JoinersGossipKey { id: 7, key: secret.clone() }),
            format!("{:?}", IssueNodeCertificateRequest { token: "hunter2".into(), ..Default::default() }),
            format!("{:?}", ProposeRequest { transaction: secret.clone() }),
            format!("{:?}", AppendRequest { body: secret.clone(), more: false }),
            format!("{:?}", SnapshotChunk { data: secret.clone(), header: secret, ..Default::default() }),
        ];
        assert!(printed.iter().all(|s| !s.contains("hunter2") && !s.contains("104, 117")), "{printed:?}");
    }
}
