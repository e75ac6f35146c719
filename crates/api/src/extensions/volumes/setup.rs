//! `POST /swarmlite/backup/prepare` and `POST /swarmlite/backup/setup`: test a repository from every node, and make it
//! the swarm's.

use super::node_queries::hostname;
use crate::Api;
use crate::state::node_calls::CONCURRENT_CALLS_MAX;
use crate::transport::reply::{Reply, json};
use crate::transport::request::Request;
use convert::backup_setup::{PASSWORD, SESSION_TOKEN, STATE_KEY, Setup};
use docker_api::{BackupPreparation, BackupSetupRequest, BackupSetupResponse, Failure, GoDuration, Secret};
use features::audit::Subject;
use features::volume_operations::settings::may_create_repository;
use futures::{StreamExt as _, stream};
use model::{BackupRepository, NodeId, NodeState, RepositoryProbe, VolumeFailure, VolumeRequest, VolumeResponse};
use seal::{Key, KeyFormat};
use seams::RandExt as _;
use std::time::Duration;
use store::Snapshot;
use tokio::time::{Instant, sleep, timeout_at};

/// The time that the nodes have to test the repository, which includes waiting for a lock.
const PROBE_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause before a node tries a locked repository again.
const LOCK_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The maximum number of nodes that a message names.
const NAMED_NODES_MAX: usize = 10;
/// The advice after a failure that wrong credentials can cause. The node's message names the backup secret.
const CREDENTIALS_ADVICE: &str = "To correct the storage's credentials, run `swarmlite backup setup` again. It takes \
    them from the environment, and asks for any that are missing.";
/// The advice after a failure that a wrong password can cause.
const EXISTING_REPOSITORY_ADVICE: &str = "If the repository already has backups, it needs its password: set \
    RESTIC_PASSWORD, or name its recovery file with --recovery-file. To bring back the swarm that took those backups, \
    use `swarmlite recover` instead.";

type Probed = (NodeId, Result<RepositoryProbe, VolumeFailure>);

/// `POST /swarmlite/backup/prepare`
pub(crate) async fn prepare(api: &Api, request: Request) -> Result<Reply, Failure> {
    let (_, state, mut setup) = read(api, request).await?;
    let missing = setup.missing();
    if !missing.is_empty() {
        return Ok(json(&BackupPreparation { missing, ..BackupPreparation::default() }));
    }
    let rand = &*api.deps().env.rand;
    setup.values.entry(PASSWORD.to_owned()).or_insert_with(|| Secret(hex::encode(Key::generate(rand).as_bytes())));
    setup.values.entry(STATE_KEY.to_owned()).or_insert_with(|| Secret(Key::generate(rand).to_text(KeyFormat::Backup)));
    let repository = setup.credentials()?.repository;
    let may_be_absent = may_create_repository(&state, &repository.location);
    let (nodes, _) = nodes_to_test(api, &state)?;
    for (node, result) in probe_all(api, &nodes, &repository, false).await {
        let Some(error) = result.err().filter(|error| !(error.repository_damaged && may_be_absent)) else { continue };
        let advice = match (error.retryable || error.repository_damaged, setup.has_secret()) {
            (true, _) => String::new(),
            (false, true) => CREDENTIALS_ADVICE.to_owned(),
            (false, false) => format!("{CREDENTIALS_ADVICE}\n{EXISTING_REPOSITORY_ADVICE}"),
        };
        return Err(failed(&state, &node, &error.message, &advice));
    }
    let recovery_file = Secret(setup.recovery_file().to_text());
    let host_paths = match setup.policy(labels::POLICY_BACKUP_HOST_PATHS) {
        "on" => super::stack_backup::host_path_sizes(api, &state).await,
        _ => Vec::new(),
    };
    Ok(json(&BackupPreparation { missing, credentials: setup.values, recovery_file, host_paths }))
}

/// `POST /swarmlite/backup/setup`
pub(crate) async fn setup(api: &Api, request: Request) -> Result<Reply, Failure> {
    let (sent, state, setup) = read(api, request).await?;
    let repository = setup.credentials()?.repository;
    let (nodes, mut warnings) = nodes_to_test(api, &state)?;
    let probes = open_everywhere(api, &state, &nodes, &repository).await?;
    let on_own_disk = Vec::from_iter(probes.iter().filter(|(_, probe)| probe.is_on_own_disk).map(|(node, _)| node));
    warnings.extend((!on_own_disk.is_empty()).then(|| {
        format!(
            "the repository is on the own disk of {}, so the backups are lost with that machine; use storage elsewhere",
            named(&state, &on_own_disk)
        )
    }));
    warnings.extend(setup.values.contains_key(SESSION_TOKEN).then(|| {
        format!("{SESSION_TOKEN} is set, so backups fail once that session expires; use a permanent access key")
    }));
    let secret_id = api.deps().env.rand.id25();
    api.change(|state, now| Setup::new(state, &sent)?.transaction(state, &secret_id, now)).await?;
    Ok(json(&BackupSetupResponse {
        nodes: nodes.iter().map(|node| hostname(&state, node)).collect(),
        secret: setup.secret_name.clone(),
        replaced: setup.replaced(&state),
        volume_schedule: setup.policy(labels::POLICY_BACKUP_VOLUMES).to_owned(),
        state_schedule: setup.policy(labels::POLICY_BACKUP_SCHEDULE).to_owned(),
        check_schedule: setup.policy(labels::POLICY_BACKUP_CHECK).to_owned(),
        warnings,
    }))
}

async fn read(api: &Api, mut request: Request) -> Result<(BackupSetupRequest, Snapshot, Setup), Failure> {
    let (_, state) = api.read_for_write().await?;
    let sent: BackupSetupRequest = request.json().await?;
    let setup = Setup::new(&state, &sent)?;
    // Only a valid location is known to contain no password.
    let detail = format!("repository {}", setup.location());
    api.set_audit_subject(Subject { object: "swarm".to_owned(), stack: String::new(), detail });
    Ok((sent, state, setup))
}

/// Returns the nodes that can test a repository, with this one first, and warnings about the others.
fn nodes_to_test(api: &Api, state: &Snapshot) -> Result<(Vec<NodeId>, Vec<String>), Failure> {
    let own = api.deps().swarm.local().node_id;
    let (mut nodes, mut down) = (Vec::new(), Vec::new());
    for node in state.nodes() {
        if node.status.state != NodeState::Ready {
            down.push(&node.id);
        } else {
            nodes.insert(if own.as_ref() == Some(&node.id) { 0 } else { nodes.len() }, node.id.clone());
        }
    }
    if nodes.is_empty() {
        return Err(Failure::new(409, "cannot test the repository: no node is ready; see `swarmlite node ls`"));
    }
    let warning = (!down.is_empty())
        .then(|| format!("access from {} was not tested (down); run this command again later", named(state, &down)));
    Ok((nodes, Vec::from_iter(warning)))
}

/// Creates the repository if necessary, and fails unless all nodes can write to the same one.
async fn open_everywhere(
    api: &Api,
    state: &Snapshot,
    nodes: &[NodeId],
    repository: &BackupRepository,
) -> Result<Vec<(NodeId, RepositoryProbe)>, Failure> {
    let (first, others) = nodes.split_at(1);
    let mut probes: Vec<(NodeId, RepositoryProbe)> = Vec::new();
    for (nodes, create) in [(first, may_create_repository(state, &repository.location)), (others, false)] {
        for (node, result) in probe_all(api, nodes, repository, create).await {
            let reason = match (result, probes.first()) {
                (Ok(probe), first) if first.is_none_or(|(_, first)| first.id == probe.id) => {
                    probes.push((node, probe));
                    continue;
                }
                (Ok(_) | Err(VolumeFailure { repository_damaged: true, .. }), Some(_))
                    if is_simulated(state, &node) =>
                {
                    "its embedded engine only simulates a repository in its own memory, which no other node can share; \
                     use Docker Engine, or a single node (`swarmlite dev up --managers 1 --workers 0`)"
                        .to_owned()
                }
                (Ok(_) | Err(VolumeFailure { repository_damaged: true, .. }), Some((first, _))) => format!(
                    "it does not see the repository that node {} has at {}; all nodes must share it, so use S3, SFTP, \
                     or a network file system that is mounted at the same path on each",
                    hostname(state, first),
                    repository.location
                ),
                (result, _) => result.err().map(|error| error.message).unwrap_or_default(),
            };
            return Err(failed(state, &node, &reason, ""));
        }
    }
    Ok(probes)
}

fn is_simulated(state: &Snapshot, node: &NodeId) -> bool {
    let description = state.node(node).and_then(|node| node.description.as_ref());
    description.is_some_and(|own| own.engine.version == model::EngineDescription::EMBEDDED_VERSION)
}

async fn probe_all(api: &Api, nodes: &[NodeId], repository: &BackupRepository, create: bool) -> Vec<Probed> {
    let deadline = Instant::now() + PROBE_TIMEOUT;
    let calls = Vec::from_iter(nodes.iter().map(|node| {
        let request = VolumeRequest::ProbeRepository { repository: repository.clone(), create };
        probe(api, node.clone(), request, deadline)
    }));
    stream::iter(calls).buffered(CONCURRENT_CALLS_MAX).collect().await
}

async fn probe(api: &Api, node: NodeId, request: VolumeRequest, deadline: Instant) -> Probed {
    let mut failure = VolumeFailure::transient(format!(
        "the test did not finish within {}; check the location and the node's network",
        GoDuration::from(PROBE_TIMEOUT)
    ));
    loop {
        let result = match timeout_at(deadline, api.deps().swarm.call_volume(&node, request.clone())).await {
            Ok(Ok(VolumeResponse::Repository(probe))) => Ok(probe),
            Ok(Ok(_)) => Err(VolumeFailure::transient("the node sent an unexpected response")),
            Ok(Err(locked)) if locked.repository_locked && Instant::now() < deadline => {
                failure = locked;
                sleep(LOCK_RETRY_DELAY).await;
                continue;
            }
            Ok(Err(error)) => Err(error),
            Err(_) => Err(failure),
        };
        return (node, result);
    }
}

fn failed(state: &Snapshot, node: &NodeId, reason: &str, advice: &str) -> Failure {
    let node = hostname(state, node);
    let message =
        format!("node {node} cannot use the repository: {reason}\nThe swarm's settings were not changed.\n{advice}");
    Failure::new(502, message.trim_end())
}

fn named(state: &Snapshot, nodes: &[&NodeId]) -> String {
    let names = Vec::from_iter(nodes.iter().take(NAMED_NODES_MAX).map(|node| hostname(state, node))).join(", ");
    match nodes.len() {
        1 => format!("node {names}"),
        count if count > NAMED_NODES_MAX => format!("nodes {names} and {} more", count - NAMED_NODES_MAX),
        _ => format!("nodes {names}"),
    }
}
