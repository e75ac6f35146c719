//! Resolves the names of networks, secrets and configs to the IDs that the daemon requires.

use crate::context::Context;
use crate::error::CommandError;
use docker_api::{FileTarget, ServiceSpec};
use std::collections::BTreeSet;

/// Resolves all names in a spec from a Compose file to IDs.
pub(crate) async fn resolve_ids(ctx: &dyn Context, spec: &mut ServiceSpec) -> Result<(), CommandError> {
    for network in &mut spec.task_template.networks {
        network.target = network_id(ctx, &network.target).await;
    }
    resolve_secret_and_config_ids(ctx, spec).await
}

/// Resolves the names of secrets and configs to IDs.
///
/// # Errors
/// Fails if a secret or config does not exist, or if two of them have the same target.
pub async fn resolve_secret_and_config_ids(ctx: &dyn Context, spec: &mut ServiceSpec) -> Result<(), CommandError> {
    let Some(c) = &mut spec.task_template.container_spec else { return Ok(()) };
    let secrets = c.secrets.iter_mut().map(|r| (r.secret_name.as_str(), r.file.as_ref(), &mut r.secret_id));
    find_ids(ctx, "secret", secrets.collect()).await?;
    let configs = c.configs.iter_mut().map(|r| (r.config_name.as_str(), r.file.as_ref(), &mut r.config_id));
    find_ids(ctx, "config", configs.collect()).await?;
    let credentials = c.privileges.as_mut().and_then(|p| p.credential_spec.as_mut());
    let config = c.configs.iter().find(|r| r.runtime.is_some());
    if let (Some(spec), Some(config)) = (credentials.filter(|s| !s.config.is_empty()), config) {
        spec.config.clone_from(&config.config_id);
    }
    Ok(())
}

/// Returns a network's ID. If the lookup fails, returns the name instead. The daemon then reports an unknown network
/// when it receives the spec.
pub async fn network_id(ctx: &dyn Context, name: &str) -> String {
    ctx.lookup().network_id(name).await.unwrap_or_else(|| name.to_owned())
}

/// A reference to a secret or config: its name, its target file and its ID field.
type Reference<'a> = (&'a str, Option<&'a FileTarget>, &'a mut String);

/// Fills in the missing IDs with a single request.
async fn find_ids(ctx: &dyn Context, kind: &str, mut references: Vec<Reference<'_>>) -> Result<(), CommandError> {
    references.retain(|(_, _, id)| id.is_empty());
    let mut targets = BTreeSet::new();
    if let Some((name, ..)) = references.iter().find(|(_, file, _)| file.is_some_and(|f| !targets.insert(&f.name))) {
        return Err(CommandError::text(format!("duplicate {kind} target for {name} not allowed")));
    }
    if references.is_empty() {
        return Ok(());
    }
    let ids = ctx.lookup().ids(kind, &Vec::from_iter(references.iter().map(|(name, ..)| *name))).await?;
    for (name, _, id) in references {
        let Some(known) = ids.get(name) else {
            let advice = crate::grant::hidden_object_advice(ctx, kind, name).await.map(|advice| format!("; {advice}"));
            return Err(CommandError::text(format!("{kind} not found: {name}{}", advice.unwrap_or_default())));
        };
        id.clone_from(known);
    }
    Ok(())
}
