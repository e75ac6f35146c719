//! Compiles the schemas in `proto/` with protox, so that no `protoc` has to be installed.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let schemas = ["raft", "ca", "cluster", "dispatcher", "logs", "exec", "volume", "image", "usage", "history"]
        .map(|name| format!("../../proto/{name}.proto"));
    let descriptors = protox::compile(&schemas, ["../../proto"])?;
    // These messages carry keys and secret data, so src/redacted.rs implements their `Debug`.
    let redacted = [
        "dispatcher.v1.AssignmentsMessage",
        "dispatcher.v1.NetworkChange",
        "dispatcher.v1.GossipKey",
        "ca.v1.GossipKey",
        "ca.v1.UnlockKey",
        "ca.v1.IssueNodeCertificateRequest",
        "cluster.v1.ProposeRequest",
        "raft.v1.AppendRequest",
        "raft.v1.SnapshotChunk",
        "exec.v1.Call",
        "exec.v1.Create",
        "exec.v1.ManagerMessage",
        "exec.v1.AgentMessage",
        "volume.v1.DataMessage",
        "image.v1.Chunk",
    ]
    .map(|name| format!(".swarmlite.{name}"));
    tonic_prost_build::configure()
        .skip_debug(redacted)
        // `Bytes` fields let data that is sent to many nodes share one allocation.
        .bytes(".swarmlite.dispatcher.v1.AssignmentsMessage")
        .bytes(".swarmlite.dispatcher.v1.NetworkChange")
        // A manager forwards volume data without copying it out of its receive buffer.
        .bytes(".swarmlite.volume.v1.DataMessage")
        .bytes(".swarmlite.image.v1.Chunk")
        .bytes(".swarmlite.usage.v1")
        // The generated constructor `connect` is unused, and its name would clash with the RPC `VolumeData.Connect`.
        .build_transport(false)
        .compile_fds(descriptors)?;
    println!("cargo:rerun-if-changed=../../proto");
    Ok(())
}
