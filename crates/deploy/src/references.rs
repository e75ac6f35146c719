//! Resolves the names of networks, secrets and configs to the IDs that the daemon requires.

use crate::context::Context;
use crate::error::CommandError;
use compact::Collect;
use docker_api::client::{escape, filters_query};
use docker_api::{FileTarget, SecretOrConfig, ServiceSpec};
use std::collections::{BTreeMap, BTreeSet};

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
    #[derive(serde::Deserialize)]
    struct Found {
        #[serde(rename = "Id", default)]
        id: String,
    }
    if let Some(state) = ctx.state() {
        return state
            .networks
            .iter()
            .find(|network| network.name == name)
            .map_or(name, |network| &network.id)
            .to_owned();
    }
    let path = format!("/networks/{}", escape(name));
    let found = ctx.client().get::<Found>(&path, &[("scope", "swarm".to_owned())]).await;
    found.map(|f| f.id).ok().filter(|id| !id.is_empty()).unwrap_or_else(|| name.to_owned())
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
    let names: Vec<(String, String)> =
        references.iter().map(|(name, ..)| ("name".to_owned(), (*name).to_owned())).collect();
    let id_of = |object: &SecretOrConfig| (object.spec.name.clone(), object.id.clone());
    let ids: BTreeMap<String, String> = match ctx.state() {
        Some(state) => if kind == "secret" { &state.secrets } else { &state.configs }.iter().map(id_of).collect_map(),
        None => ctx
            .client()
            .get::<Vec<_>>(&format!("/{kind}s"), &filters_query(&names))
            .await?
            .iter()
            .map(id_of)
            .collect_map(),
    };
    for (name, _, id) in references {
        let Some(known) = ids.get(name) else {
            let advice = crate::grant::hidden_object_advice(ctx, kind, name).await.map(|advice| format!("; {advice}"));
            return Err(CommandError::text(format!("{kind} not found: {name}{}", advice.unwrap_or_default())));
        };
        id.clone_from(known);
    }
    Ok(())
}
