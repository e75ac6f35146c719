//! Applies `--secret`, `--config`, `--credential-spec` and `--network`, and resolves their names to the IDs that the
//! daemon requires.

use super::flags::Flags;
use super::removal::{Removals, remove_matching};
use super::spec_fields::container;
use crate::client::escape;
use crate::context::Context;
use crate::error::CliError;
use crate::opts;
use docker_api::{
    ConfigReference, CredentialSpec, FileTarget, Network, NetworkAttachmentConfig, SecretOrConfig, ServiceSpec,
};
use std::collections::{BTreeMap, BTreeSet};

/// Applies `--secret`. Removals come first, so that one command can replace a reference with `--secret-rm` and
/// `--secret-add`.
pub(super) fn secrets(flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    let secrets = &mut container(spec).secrets;
    removals.remove_each(flags, "secret-rm", |named| {
        remove_matching(secrets, |r| opts::matches_reference(named, [&r.secret_name, &r.secret_id], r.file.as_ref()))
    });
    secrets.extend(flags.many("secret"));
    Ok(())
}

/// Applies `--config`. `--config-rm` never removes a reference that has `runtime` set. That reference supplies the
/// Windows credential spec, and only `--credential-spec` changes it.
pub(super) fn configs(flags: &Flags, removals: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    let configs = &mut container(spec).configs;
    removals.remove_each(flags, "config-rm", |named| {
        remove_matching(configs, |r| {
            r.runtime.is_none() && opts::matches_reference(named, [&r.config_name, &r.config_id], r.file.as_ref())
        })
    });
    configs.extend(flags.many("config"));
    Ok(())
}

/// Applies `--credential-spec`. An empty value removes the credential spec. If the credential spec is stored in a
/// config, the service also gets a reference to that config. The config's name is replaced with its ID later, by
/// [`resolve`].
pub(super) fn credentials(flags: &Flags, _: &mut Removals, spec: &mut ServiceSpec) -> Result<(), CliError> {
    let new = flags.one::<Option<CredentialSpec>>("credential-spec").flatten();
    let c = container(spec);
    c.configs.retain(|r| r.runtime.is_none());
    if let Some(new) = new.as_ref().filter(|new| !new.config.is_empty()) {
        let runtime = Some(serde_json::json!({}));
        c.configs.push(ConfigReference { config_name: new.config.clone(), runtime, ..ConfigReference::default() });
    }
    if new.is_some() || c.privileges.is_some() {
        c.privileges.get_or_insert_default().credential_spec = new;
    }
    Ok(())
}

/// Applies the network flags to the spec, and looks up the IDs of newly added networks, secrets and configs.
pub(crate) async fn resolve(
    ctx: &Context,
    flags: &Flags,
    removals: &mut Removals,
    spec: &mut ServiceSpec,
) -> Result<(), CliError> {
    let added = flags.many::<NetworkAttachmentConfig>("network").into_iter().map(|n| n.target);
    let removed = flags.many::<String>("network-rm").into_iter().map(|named| named_network(&named));
    let mut ids = BTreeMap::new();
    for name in removed.chain(added) {
        let id = network_id(ctx, &name).await;
        ids.insert(name, id);
    }
    networks(flags, removals, &mut spec.task_template.networks, &ids)?;
    resolve_secret_and_config_ids(ctx, spec).await
}

/// Resolves all names in a spec from a Compose file to IDs.
pub(crate) async fn resolve_ids(ctx: &Context, spec: &mut ServiceSpec) -> Result<(), CliError> {
    for network in &mut spec.task_template.networks {
        network.target = network_id(ctx, &network.target).await;
    }
    resolve_secret_and_config_ids(ctx, spec).await
}

/// Resolves the names of secrets and configs to IDs.
async fn resolve_secret_and_config_ids(ctx: &Context, spec: &mut ServiceSpec) -> Result<(), CliError> {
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
async fn network_id(ctx: &Context, name: &str) -> String {
    #[derive(serde::Deserialize)]
    struct Found {
        #[serde(rename = "Id", default)]
        id: String,
    }
    let path = format!("/networks/{}", escape(name));
    let found = ctx.client.get::<Found>(&path, &[("scope", "swarm".to_owned())]).await;
    found.map(|f| f.id).ok().filter(|id| !id.is_empty()).unwrap_or_else(|| name.to_owned())
}

/// Returns network names by ID, for display. The map is empty if the request fails.
pub(super) async fn network_names(ctx: &Context) -> BTreeMap<String, String> {
    let networks: Vec<Network> = ctx.client.get("/networks", &[]).await.unwrap_or_default();
    networks.into_iter().map(|n| (n.id, n.name)).collect()
}

/// Applies `--network`. `ids` maps network names to the known IDs.
pub(super) fn networks(
    flags: &Flags,
    removals: &mut Removals,
    attached: &mut Vec<NetworkAttachmentConfig>,
    ids: &BTreeMap<String, String>,
) -> Result<(), CliError> {
    if !flags.any_given(|flag| ["network", "network-rm"].contains(&flag)) {
        return Ok(());
    }
    let id = |name: &String| ids.get(name).unwrap_or(name).clone();
    removals.remove_each(flags, "network-rm", |named| {
        let name = named_network(named);
        remove_matching(attached, |n| n.target == id(&name) || n.target == name)
    });
    for mut new in flags.many::<NetworkAttachmentConfig>("network") {
        let name = std::mem::take(&mut new.target);
        new.target = id(&name);
        if !flags.is_create() && attached.iter().any(|n| n.target == new.target) {
            return Err(CliError::text(format!("service is already attached to network {name}")));
        }
        attached.push(new);
    }
    attached.sort_by(|a, b| a.target.cmp(&b.target));
    Ok(())
}

/// Parses the network name from `--network-rm`, which accepts a name or the syntax of `--network-add`.
fn named_network(text: &str) -> String {
    opts::network(text).map_or_else(|_| text.to_owned(), |network| network.target)
}

/// A reference to a secret or config: its name, its target file and its ID field.
type Reference<'a> = (&'a str, Option<&'a FileTarget>, &'a mut String);

/// Fills in the missing IDs with a single request.
async fn find_ids(ctx: &Context, kind: &str, mut references: Vec<Reference<'_>>) -> Result<(), CliError> {
    references.retain(|(_, _, id)| id.is_empty());
    let mut targets = BTreeSet::new();
    if let Some((name, ..)) = references.iter().find(|(_, file, _)| file.is_some_and(|f| !targets.insert(&f.name))) {
        return Err(CliError::text(format!("duplicate {kind} target for {name} not allowed")));
    }
    if references.is_empty() {
        return Ok(());
    }
    let names: Vec<(String, String)> =
        references.iter().map(|(name, ..)| ("name".to_owned(), (*name).to_owned())).collect();
    let found: Vec<SecretOrConfig> = ctx.client.get(&format!("/{kind}s"), &opts::filters_query(&names)).await?;
    let ids: BTreeMap<String, String> = found.into_iter().map(|s| (s.spec.name, s.id)).collect();
    for (name, _, id) in references {
        let known = ids.get(name).ok_or_else(|| CliError::text(format!("{kind} not found: {name}")))?;
        id.clone_from(known);
    }
    Ok(())
}
