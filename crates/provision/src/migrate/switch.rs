//! The phase of a migration that stops the Docker swarm and creates the Swarmlite swarm. The services are down during
//! this phase. Each step is idempotent, so an interrupted migration can resume.

use super::migration::{DIRECTORY, MAX_NODES, Member, Migration, Phase, new_node_id};
use super::{Options, import};
use crate::context::Context;
use crate::machine::{Machine, SSH_LABEL, run_all};
use deploy::CommandError;
use docker_api::InitRequest;
use migrate::NodeIds;

/// Replaces the Docker swarm. `ctx` is connected to the Swarmlite daemon on the manager that the user named. Returns a
/// message for each service that did not start, and for each task that now runs on a different node than its local
/// data.
pub(super) async fn run(
    ctx: &dyn Context,
    options: &Options<'_>,
    migration: &Migration,
) -> Result<Vec<String>, CommandError> {
    let swarm = &migration.record.swarm;
    ctx.step("Stopping the Docker swarm")?;
    migration.leave_docker(ctx).await?;

    ctx.step("Creating the Swarmlite swarm")?;
    if new_node_id(migration.manager()).await?.is_none() {
        let first = &migration.record.members[0];
        let request = InitRequest {
            listen_addr: Some(first.listen_addr.clone()),
            advertise_addr: first.advertise_addr.clone(),
            data_path_addr: first.data_path_addr.clone(),
            ..swarm.init_request()
        };
        let created = ctx.client().post("/swarm/init", &[], &request).await;
        created.map_err(|error| migration.manager().error(format!("failed to create the swarm: {error}")))?;
    }
    if migration.unlock_key().is_some() {
        ctx.show_unlock_key().await?;
    }
    import::dependencies(ctx, swarm).await?;
    let with_role = |role: &'static str| migration.nodes().filter(move |(member, _)| member.node.spec.role == role);
    let join_all = |role, limit| run_all(limit, with_role(role).map(|(member, machine)| join(ctx, member, machine)));
    // Each new manager changes the quorum, so they join one at a time.
    let (managers, workers) = tokio::join!(join_all("manager", 1), join_all("worker", MAX_NODES));
    let ids: NodeIds = managers?.into_iter().chain(workers?).collect();

    let managers: Vec<_> = with_role("manager").map(|(_, machine)| machine.destination.clone()).collect();
    let created: docker_api::ClusterInfo = ctx.client().get("/swarm", &[]).await?;
    // Only warn if the CLI context cannot be saved. Stopping here would leave the services down.
    match ctx.save_context(options.new_swarm, &created.id, &managers).await {
        Ok(()) => ctx.step(&format!("Saved the swarm as context {}", options.new_swarm))?,
        Err(error) => ctx.warn(&format!(
            "Warning: {error}\nThe migration continues. You can add a context later with `docker context create`."
        )),
    }
    let problems = import::services(ctx, swarm, &ids).await?;
    migration.enter(Phase::Done).await?;
    ctx.step(&format!("The swarm has been migrated. Every node keeps Docker's state in {DIRECTORY}, for --undo.\n"))?;
    Ok(problems)
}

/// Joins a host to the Swarmlite swarm, unless it has already joined. Waits until the node is healthy, and returns its
/// Docker node ID and its Swarmlite node ID.
async fn join(ctx: &dyn Context, member: &Member, machine: &Machine) -> Result<(String, String), CommandError> {
    let mut id = new_node_id(machine).await?;
    if id.is_none() {
        let flags = [
            format!("--advertise-addr={}", member.advertise_addr),
            format!("--listen-addr={}", member.listen_addr),
            format!("--data-path-addr={}", member.data_path_addr),
        ];
        machine.join(ctx, &member.node.spec.role, &flags).await?;
        id = new_node_id(machine).await?;
    }
    let id = id.ok_or_else(|| machine.error("it did not join the swarm: see `journalctl -u swarmlite` on it"))?;
    let label = [(SSH_LABEL.to_owned(), machine.destination.to_string())];
    import::update_node(ctx, &id, |spec| spec.labels.extend(label.clone())).await?;
    Ok((member.node.id.clone(), id))
}
