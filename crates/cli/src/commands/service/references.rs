//! Applies `--secret`, `--config`, `--credential-spec` and `--network`, and resolves their names to the IDs that the
//! daemon requires.

use super::flags::Flags;
use super::removal::{Removals, remove_matching};
use super::spec_fields::container;
use crate::context::Context;
use crate::error::CliError;
use crate::opts;
use deploy::references::{network_id, resolve_secret_and_config_ids};
use docker_api::{ConfigReference, CredentialSpec, Network, NetworkAttachmentConfig, ServiceSpec};
use std::collections::BTreeMap;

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

/// Returns network names by ID, for display. The map is empty if the request fails.
pub(super) async fn network_names(ctx: &Context) -> BTreeMap<String, String> {
    let in_swarm = opts::filters_query(&[("scope".to_owned(), "swarm".to_owned())]);
    let networks: Vec<Network> = ctx.client.get("/networks", &in_swarm).await.unwrap_or_default();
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
