//! `migrate export` and `migrate import`, which transfer a Docker swarm's state in an encrypted file.
//!
//! This module also has the hidden commands `migrate save-tasks` and `migrate restore-tasks`. They encrypt and decrypt
//! a copy of a Docker node's task database (`tasks.db`), which `migrate --undo` needs.

use super::host::{Host, MAX_FILE_BYTES};
use super::{Outcome, ask_unlock_key, find_docker_node, find_node, import, prepare, report};
use crate::context::Context;
use crate::error::{cannot_read, with_advice};
use crate::upgrade::health_problem;
use bytes::Bytes;
use deploy::CommandError;
use docker_api::{ClusterInfo, Network, Node, SecretOrConfig};
use migrate::{DockerSwarm, Findings, NodeIds};
use seal::{Key, KeyFormat};
use std::collections::BTreeSet;
use std::path::Path;

/// The encryption context for a copy of a Docker node's task database. Decryption requires the same context.
const TASK_DATABASE_CONTEXT: &[u8] = b"docker task database";

/// The user's choices for an import.
pub struct ImportOptions<'a> {
    /// The exported file.
    pub file: &'a Path,
    /// The file with its key. Without one, the user is asked for the key.
    pub key_file: Option<&'a Path>,
    /// Docker nodes, each with its replacement in this swarm.
    pub nodes: &'a [(String, String)],
    /// Whether the user has copied the data of the tasks.
    pub data_ready: bool,
    /// Whether to stop after the report.
    pub plan: bool,
}

/// Writes this machine's Docker swarm to a new file. Without `key_file`, generates a key and reports it.
pub async fn export(ctx: &dyn Context, file: &Path, key_file: Option<&Path>) -> Result<(), CommandError> {
    if !rustix::process::geteuid().is_root() {
        return Err(CommandError::text("cannot read Docker's state directory: run the command as root"));
    }
    if file.exists() {
        return Err(CommandError::text(format!("{} already exists: specify a new file name", file.display())));
    }
    let key = match key_file {
        Some(path) => read_key(ctx, path).await?,
        None => Key::generate(&seams::real::OsRand),
    };
    let info = Host::Local.manager_info().await?;
    let is_locked = Host::Local.get::<ClusterInfo>("/swarm").await?.spec.encryption_config.auto_lock_managers;
    let unlock_key = if is_locked { Some(ask_unlock_key(ctx).await?) } else { None };
    let mut swarm = Host::Local.read_swarm(&info.state_directory(), unlock_key.as_ref()).await?;
    // Reject unhealthy nodes now. If the export included a lost node that a service needs, the import would require a
    // replacement for that node. By then, it would be too late to remove the node from the Docker swarm.
    prepare::require_healthy(&swarm.nodes).map_err(with_advice("No file was written."))?;
    let mut findings = report::check(ctx, &mut swarm);
    findings
        .differences
        .push("anonymous volumes will be empty after the import; check whether your services use any".into());
    // Nothing on this machine blocks an export, because the import may be for other machines.
    let mut local = Findings::default();
    local.check_node(&swarm, swarm.hostname(&info.swarm.node_id), &Host::Local.inventory().await?);
    findings.warnings.extend([local.blockers, local.warnings, local.firewall_rules].concat());
    if swarm.nodes.len() > 1 {
        let text =
            "the export checked the firewall rules and standalone containers of this node only: check the others";
        findings.warnings.push(text.into());
    }
    report::show(ctx, &swarm, &findings)?;
    report::require_no_blockers(&findings).map_err(with_advice("No file was written."))?;
    let content = migrate::encrypt(&swarm, &key, &seams::real::OsRand);
    write(ctx, file, content.map_err(|error| CommandError::text(format!("cannot create the export: {error}")))?)
        .await?;
    open(ctx, file, &key).await?;
    ctx.step(&format!("Written to {} and verified.", file.display()))?;
    if key_file.is_none() {
        let key = key.to_text(KeyFormat::Backup);
        ctx.step(&format!("\nYou need this key to import the file. It will not be shown again:\n\n    {key}"))?;
    }
    Ok(())
}

/// Runs `migrate import`.
pub async fn import(ctx: &dyn Context, options: &ImportOptions<'_>) -> Result<Outcome, CommandError> {
    let key = match options.key_file {
        Some(path) => read_key(ctx, path).await?,
        None => ctx.ask_key("the encryption key of the export file", KeyFormat::Backup).await?,
    };
    let mut swarm = open(ctx, options.file, &key).await?;
    if !ctx.client().is_swarmlite().await? {
        return Err(CommandError::text(format!("{} is not a Swarmlite daemon: select one with -H", ctx.host())));
    }
    let mut findings = report::check(ctx, &mut swarm);
    let ids = match_nodes(&swarm, &ctx.client().get::<Vec<Node>>("/nodes", &[]).await?, options, &mut findings)?;
    check_is_unused(ctx, &swarm, &mut findings).await?;
    if !findings.data.is_empty() && !options.data_ready && !options.plan {
        let text = "an export never includes volume data: stop Docker's tasks, copy their volumes and bind mounts to \
                    this swarm's nodes, and pass --data-ready";
        findings.blockers.push(text.into());
    }
    report::show(ctx, &swarm, &findings)?;
    report::require_no_blockers(&findings).map_err(with_advice("Nothing was changed."))?;
    if options.plan {
        return Ok(Outcome::Planned);
    }
    let imported = async {
        apply_settings(ctx, &swarm).await?;
        import::dependencies(ctx, &swarm).await?;
        import::services(ctx, &swarm, &ids).await
    };
    let problems =
        imported.await.map_err(with_advice("Correct the problem, and run the same command again to continue."))?;
    ctx.step("The swarm has been imported.")?;
    import::require_started(&problems).map(|()| Outcome::Migrated)
}

/// Finds the node that replaces each node of the Docker swarm.
fn match_nodes(
    swarm: &DockerSwarm,
    nodes: &[Node],
    options: &ImportOptions<'_>,
    findings: &mut Findings,
) -> Result<NodeIds, CommandError> {
    let mut ids = NodeIds::new();
    for (old, new) in options.nodes {
        ids.insert(find_docker_node(swarm, old)?.id.clone(), find_node(nodes, new, "this swarm")?.id.clone());
    }
    for old in &swarm.nodes {
        let name = &old.description.hostname;
        let is_ambiguous = nodes.iter().filter(|node| node.description.hostname == *name).count() > 1;
        match find_node(nodes, ids.get(&old.id).unwrap_or(name), "this swarm") {
            Ok(new) => {
                ids.insert(old.id.clone(), new.id.clone());
                let advise = |problem: String| format!("in the Swarmlite swarm, {problem}: bring the node back");
                findings.blockers.extend(health_problem(new).map(advise));
                if new.spec.role != old.spec.role {
                    findings.differences.push(format!(
                        "Docker node {name} is a {}, but its replacement in this swarm is a {}",
                        old.spec.role, new.spec.role
                    ));
                }
            }
            Err(_) => match swarm.services.iter().find(|service| swarm.needs_node(service, &old.id)) {
                Some(service) if is_ambiguous => findings.blockers.push(format!(
                    "service {} needs node {name}, but several nodes of this swarm have that hostname: choose one \
                     with --node {}=NEW-ID",
                    service.spec.name, old.id
                )),
                Some(service) => findings.blockers.push(format!(
                    "service {} needs node {name}: add that node, or name its replacement with --node {name}=NEW",
                    service.spec.name
                )),
                None if is_ambiguous => findings.differences.push(format!(
                    "Docker node {name} matches several nodes of this swarm, so its labels are not imported: run the \
                     command again with --node {}=NEW-ID (see `swarmlite node ls`)",
                    old.id
                )),
                None => findings
                    .differences
                    .push(format!("Docker node {name} has no match in this swarm, so its labels are not imported")),
            },
        }
    }
    if ids.values().collect::<BTreeSet<_>>().len() < ids.len() {
        let is_shared = |new: &String| ids.values().filter(|other| *other == new).count() > 1;
        let names: Vec<&str> = ids.iter().filter(|(_, new)| is_shared(new)).map(|(id, _)| swarm.hostname(id)).collect();
        findings.blockers.push(format!(
            "several Docker nodes ({}) share a replacement in this swarm: give each its own with --node OLD=NEW",
            names.join(", ")
        ));
    }
    if ids.len() < nodes.len() && swarm.services.iter().any(|service| service.spec.mode.global_job.is_some()) {
        findings
            .differences
            .push("this swarm has nodes that the Docker swarm did not have; global jobs will run on them".into());
    }
    Ok(ids)
}

/// Adds a blocker for each object in the target swarm that does not come from the export file. Such an object could
/// conflict with an imported name, subnet or port.
async fn check_is_unused(ctx: &dyn Context, swarm: &DockerSwarm, findings: &mut Findings) -> Result<(), CommandError> {
    let mut imported: BTreeSet<String> = swarm.dependency_requests().into_iter().map(|request| request.id).collect();
    imported.extend(swarm.services.iter().map(|service| service.id.clone()));
    let networks = ctx.client().get::<Vec<Network>>("/networks", &[]).await?.into_iter();
    let mut existing: Vec<_> =
        networks.filter(|n| n.driver == "overlay" && !n.ingress).map(|n| ("network", n.id, n.name)).collect();
    for kind in ["secret", "config", "service"] {
        // Services, secrets and configs have their ID and name in the same fields, so `SecretOrConfig` can decode all
        // three.
        let objects: Vec<SecretOrConfig> = ctx.client().get(&format!("/{kind}s"), &[]).await?;
        existing.extend(objects.into_iter().map(|object| (kind, object.id, object.spec.name)));
    }
    for (kind, _, name) in existing.iter().filter(|(_, id, _)| !imported.contains(id)) {
        findings.blockers.push(format!(
            "an import needs an empty swarm, but this one has {kind} {name}: remove it, or import into a new swarm"
        ));
    }
    Ok(())
}

/// Applies the Docker swarm's settings to the target swarm. The target keeps its labels and external CAs. Autolock is
/// enabled if either swarm uses it.
async fn apply_settings(ctx: &dyn Context, swarm: &DockerSwarm) -> Result<(), CommandError> {
    let (current, mut spec): (ClusterInfo, _) = (ctx.client().get("/swarm", &[]).await?, swarm.settings());
    spec.labels.extend(current.spec.labels);
    spec.ca_config.external_cas = current.spec.ca_config.external_cas;
    spec.encryption_config.auto_lock_managers |= current.spec.encryption_config.auto_lock_managers;
    ctx.client().post("/swarm/update", &[("version", current.version.index.to_string())], &spec).await?;
    if swarm.cluster.spec.encryption_config.auto_lock_managers { ctx.show_unlock_key().await } else { Ok(()) }
}

/// Runs `migrate save-tasks`. The saved copy of `tasks.db` has its tasks reset to `assigned`, so that Docker starts
/// them again after `migrate --undo`.
pub async fn save_tasks(ctx: &dyn Context, source: &Path, target: &Path) -> Result<(), CommandError> {
    let key = ctx.ask_key("the internal key that `swarmlite migrate` supplies", KeyFormat::Backup).await?;
    let mut database = Vec::from(read(ctx, source).await?);
    migrate::task_db::rewind(&mut database).map_err(|error| cannot_read(source, error))?;
    write(ctx, target, key.seal(&seams::real::OsRand, TASK_DATABASE_CONTEXT, &database)).await
}

/// Runs `migrate restore-tasks`.
pub async fn restore_tasks(ctx: &dyn Context, source: &Path, target: &Path) -> Result<(), CommandError> {
    let key = ctx.ask_key("the internal key that `swarmlite migrate` supplies", KeyFormat::Backup).await?;
    let database = key.open(TASK_DATABASE_CONTEXT, read(ctx, source).await?);
    write(ctx, target, database.map_err(|error| cannot_read(source, error))?.into()).await
}

async fn read_key(ctx: &dyn Context, path: &Path) -> Result<Key, CommandError> {
    Key::parse(KeyFormat::Backup, &ctx.read_text(path).await?).map_err(|error| cannot_read(path, error))
}

async fn open(ctx: &dyn Context, path: &Path, key: &Key) -> Result<DockerSwarm, CommandError> {
    migrate::decrypt(&read(ctx, path).await?, key).map_err(|error| {
        let check_key = if error == migrate::ReadError::WrongKey { "check the key, or " } else { "" };
        cannot_read(path, format_args!("{error}; {check_key}export the swarm to a new file with this release"))
    })
}

async fn read(ctx: &dyn Context, path: &Path) -> Result<Bytes, CommandError> {
    let metadata = path.metadata().map_err(|error| cannot_read(path, error))?;
    if !metadata.is_file() {
        return Err(cannot_read(path, "it is not a regular file"));
    }
    if metadata.len() > MAX_FILE_BYTES as u64 {
        return Err(cannot_read(path, format_args!("it is larger than {} MiB", MAX_FILE_BYTES >> 20)));
    }
    Ok(ctx.disk().read(path).await.map_err(|error| cannot_read(path, error))?.unwrap_or_default())
}

async fn write(ctx: &dyn Context, path: &Path, content: Vec<u8>) -> Result<(), CommandError> {
    let failed = |error: std::io::Error| CommandError::text(format!("cannot write {}: {error}", path.display()));
    ctx.disk().write_atomic(&std::path::absolute(path).map_err(failed)?, content.into(), 0o600).await.map_err(failed)
}
