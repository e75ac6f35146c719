//! Checks whether tasks could start on this node, before a move or a restore stops them on another node.

use crate::runner::substitute_api_socket;
use crate::{AgentContext, names};
use engine::data_search::can_bind;
use model::{Task, TemplateContext, VolumeFailure};

/// Describes each task that could not start. The task's image is not checked.
pub(super) async fn obstacles(context: &AgentContext, tasks: &[Task]) -> Result<Vec<String>, VolumeFailure> {
    let (engine, config) = (&context.engine, &context.config);
    let found = engine.describe().await?;
    let hostname = config.hostname.clone().unwrap_or(found.hostname);
    let node = TemplateContext { id: config.node_id.to_string(), hostname, platform: found.platform };
    let mut obstacles = Vec::new();
    for task in tasks {
        let Some(spec) = task.spec.container() else { continue };
        let obstacle = match node.expand(task, spec) {
            Ok(spec) => {
                let mut container = names::new_container(task, &config.node_id, spec.into_owned());
                substitute_api_socket(task, config.api_socket.as_deref(), &mut container.spec);
                engine.start_obstacle(&container).await?
            }
            Err(error) => Some(error.to_string()),
        };
        obstacles.extend(obstacle.map(|reason| format!("service {}: {reason}", task.service_name)));
    }
    Ok(obstacles)
}

/// Returns the paths that the engine would accept as the source of a bind mount.
pub(super) async fn existing(context: &AgentContext, paths: Vec<String>) -> Result<Vec<String>, VolumeFailure> {
    let mut found = Vec::new();
    for path in paths {
        if can_bind(&*context.engine, &path).await? {
            found.push(path);
        }
    }
    Ok(found)
}
